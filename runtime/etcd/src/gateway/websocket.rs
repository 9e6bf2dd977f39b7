//! The gateway over WebSocket: a message for each request, and one for each answer.
//!
//! A browser cannot set headers here. It may give its token as the subprotocols `Bearer, TOKEN`, as with etcd.

use std::time::Duration;

use axum::body::Body;
use axum::extract::{Path, Request, State};
use axum::http::header::{ALLOW, AUTHORIZATION, SEC_WEBSOCKET_PROTOCOL, UPGRADE};
use axum::http::request::Parts;
use axum::http::{HeaderValue, StatusCode};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use futures_util::{SinkExt, StreamExt};
use hyper::upgrade::Upgraded;
use hyper_util::rt::TokioIo;
use polyraft_service::listener::Place;
use prost_reflect::MethodDescriptor;
use tokio::sync::mpsc;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::handshake::server::create_response_with_body;
use tokio_tungstenite::tungstenite::protocol::frame::Frame;
use tokio_tungstenite::tungstenite::protocol::frame::coding::{Data, OpCode};
use tokio_tungstenite::tungstenite::protocol::{Role, WebSocketConfig};
use tokio_tungstenite::tungstenite::{Error, Message};
use tonic::Status;

use super::bodies::REQUEST_BYTES_MAX;
use super::{Answer, Gateway, failure_line, failure_text, method_at, refusal};
use crate::limits::line_room::charged;
use crate::wire::received::{PAUSE_MAX, Received, Sender, produced};

/// Between two pings, which find a client that has vanished.
const PING_INTERVAL: Duration = Duration::from_secs(30);
/// Longest that a client gets to take the last message and to close.
const CLOSE_MAX: Duration = Duration::from_secs(5);
/// Size of the read buffer, which every open socket keeps.
const READ_BYTES: usize = 8 << 10;
/// A longer message is sent in several frames: a socket keeps a send buffer as large as its largest one.
const FRAME_BYTES_MAX: usize = 64 << 10;

type WebSocket = WebSocketStream<TokioIo<Upgraded>>;

/// Answers a `GET`.
pub(super) async fn upgrade(
    State(gateway): State<Gateway>,
    Path(call): Path<String>,
    mut request: Request,
) -> Response {
    if !request.headers().contains_key(UPGRADE) {
        let rule = "polyraft: a call is a POST, or a WebSocket\n";
        return (StatusCode::METHOD_NOT_ALLOWED, [(ALLOW, "POST")], rule).into_response();
    }
    let (method, mut response) =
        match (method_at(&call), create_response_with_body(&request, Body::empty)) {
            (Err(status), _) => return refusal(&status),
            (_, Err(error)) => {
                return (StatusCode::BAD_REQUEST, format!("polyraft: {error}\n")).into_response();
            }
            (Ok(method), Ok(response)) => (method, response),
        };
    let upgraded = hyper::upgrade::on(&mut request);
    let (mut parts, _) = request.into_parts();
    let protocols =
        parts.headers.get_all(SEC_WEBSOCKET_PROTOCOL).iter().filter_map(|it| it.to_str().ok());
    if protocols.flat_map(|list| list.split(',')).any(|name| name.trim() == "Bearer") {
        response.headers_mut().insert(SEC_WEBSOCKET_PROTOCOL, HeaderValue::from_static("Bearer"));
    }
    if let Some(token) = token_in(&parts) {
        parts.headers.entry(AUTHORIZATION).or_insert(token);
    }
    // The connection leaves its listener, and must go on counting there.
    let place = parts.extensions.get::<Place>().cloned();
    let config = WebSocketConfig::default()
        .read_buffer_size(READ_BYTES)
        .max_message_size(Some(REQUEST_BYTES_MAX));
    tokio::spawn(async move {
        // An error means that the client has gone.
        let Ok(upgraded) = upgraded.await else { return };
        let socket =
            WebSocket::from_raw_socket(TokioIo::new(upgraded), Role::Server, Some(config)).await;
        let (requests, asked) = mpsc::channel(1);
        let answers = produced(1, |out| answer(gateway, method, parts, asked, out));
        let closed = async {
            match &place {
                Some(place) => place.closed().await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            () = serve(socket, requests, answers) => {}
            () = closed => {}
        }
    });
    response
}

fn token_in(parts: &Parts) -> Option<HeaderValue> {
    let protocols = parts.headers.get(SEC_WEBSOCKET_PROTOCOL)?.to_str().ok()?;
    protocols.strip_prefix("Bearer,")?.trim().parse().ok()
}

/// Makes the call, and sends the text of each answer.
async fn answer(
    gateway: Gateway,
    method: MethodDescriptor,
    parts: Parts,
    mut asked: mpsc::Receiver<Result<Bytes, Status>>,
    out: Sender<Bytes>,
) -> Result<(), Status> {
    let body = match method.is_client_streaming() {
        true => Body::from_stream(Received(asked)),
        false => Body::from(asked.recv().await.transpose()?.unwrap_or_default()),
    };
    match gateway.answer(&method, &parts, body).await {
        Ok(Answer::One(text, None)) => out.send(text).await,
        Ok(Answer::One(text, Some(room))) => {
            let connection = parts.extensions.get::<Place>().cloned();
            out.send(charged(text, connection, move || room.is_wanted())).await
        }
        Ok(Answer::Lines(mut lines)) => {
            while let Some(line) = lines.0.recv().await {
                out.send(line?).await?;
            }
            Ok(())
        }
        Err(status) => out.send(failure_text(&status).into()).await,
    }
}

/// Carries messages both ways until the call or the socket ends.
async fn serve(
    mut socket: WebSocket,
    requests: mpsc::Sender<Result<Bytes, Status>>,
    mut answers: Received<Result<Bytes, Status>>,
) {
    let (mut pings, mut waiting) = (tokio::time::interval(PING_INTERVAL), None);
    pings.reset();
    let failure = loop {
        let line = tokio::select! {
            message = socket.next(), if waiting.is_none() => {
                match message {
                    Some(Ok(Message::Close(_))) | None => break None,
                    Some(Ok(Message::Ping(_) | Message::Pong(_))) => {}
                    Some(Ok(message)) => waiting = Some(message.into_data()),
                    Some(Err(error)) => break Some(Status::invalid_argument(format!("polyraft: {error}"))),
                }
                continue;
            }
            room = requests.reserve(), if waiting.is_some() => {
                // A call with one request takes no more.
                if let (Some(request), Ok(room)) = (waiting.take(), room) {
                    room.send(Ok(request));
                }
                continue;
            }
            answer = answers.0.recv() => match answer {
                Some(Ok(text)) => Some(text),
                Some(Err(status)) => break Some(status),
                None => break None,
            },
            _ = pings.tick() => None,
        };
        if !tokio::time::timeout(PAUSE_MAX, send(&mut socket, line))
            .await
            .is_ok_and(|it| it.is_ok())
        {
            return;
        }
    };
    drop(answers);
    let _ = tokio::time::timeout(CLOSE_MAX, close(socket, failure)).await;
}

async fn close(mut socket: WebSocket, failure: Option<Status>) -> Result<(), Error> {
    if let Some(status) = failure {
        send(&mut socket, Some(failure_line(&status))).await?;
    }
    socket.send(Message::Close(None)).await?;
    // Unread bytes would make the system reset the connection, and drop what was sent last.
    while socket.next().await.transpose()?.is_some() {}
    Ok(())
}

/// Sends a line as one message of text, or else a ping.
async fn send(socket: &mut WebSocket, line: Option<Bytes>) -> Result<(), Error> {
    let Some(line) = line else { return socket.send(Message::Ping(Bytes::new())).await };
    let mut rest = line.slice_ref(line.trim_ascii_end());
    let mut kind = Data::Text;
    while !rest.is_empty() {
        let data = rest.split_to(rest.len().min(FRAME_BYTES_MAX));
        socket
            .send(Message::Frame(Frame::message(data, OpCode::Data(kind), rest.is_empty())))
            .await?;
        kind = Data::Continue;
    }
    Ok(())
}
