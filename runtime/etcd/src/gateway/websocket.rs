//! The gateway over WebSocket: a message for each request, and one for each answer.
//!
//! A browser cannot set headers here. It may give its token as the subprotocols `Bearer, TOKEN`, as with etcd.

use std::time::Duration;

use axum::body::Body;
use axum::extract::ws::{Message, WebSocket};
use axum::extract::{FromRequestParts, Path, Request, State, WebSocketUpgrade};
use axum::http::header::{ALLOW, AUTHORIZATION, SEC_WEBSOCKET_PROTOCOL, UPGRADE};
use axum::http::request::Parts;
use axum::http::{HeaderValue, StatusCode};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use polyraft_service::listener::Place;
use prost_reflect::MethodDescriptor;
use tokio::sync::mpsc;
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

/// Answers a `GET`.
pub(super) async fn upgrade(
    State(gateway): State<Gateway>,
    Path(call): Path<String>,
    request: Request,
) -> Response {
    let (mut parts, _) = request.into_parts();
    if !parts.headers.contains_key(UPGRADE) {
        let rule = "polyraft: a call is a POST, or a WebSocket\n";
        return (StatusCode::METHOD_NOT_ALLOWED, [(ALLOW, "POST")], rule).into_response();
    }
    let (method, upgrade) =
        match (method_at(&call), WebSocketUpgrade::from_request_parts(&mut parts, &()).await) {
            (Err(status), _) => return refusal(&status),
            (_, Err(rejection)) => return rejection.into_response(),
            (Ok(method), Ok(upgrade)) => (method, upgrade),
        };
    if let Some(token) = token_in(&parts) {
        parts.headers.entry(AUTHORIZATION).or_insert(token);
    }
    // The connection leaves its listener, and must go on counting there.
    let place = parts.extensions.get::<Place>().cloned();
    let upgrade = upgrade.protocols(["Bearer"]).read_buffer_size(READ_BYTES);
    upgrade.max_message_size(REQUEST_BYTES_MAX).on_upgrade(async move |socket| {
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
    })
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
        // Keeps the line's room until the socket has sent its copy.
        let mut line = None;
        let message = tokio::select! {
            message = socket.recv(), if waiting.is_none() => {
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
                Some(Ok(text)) => text_of(&line.insert(text)[..]),
                Some(Err(status)) => break Some(status),
                None => break None,
            },
            _ = pings.tick() => Message::Ping(Bytes::new()),
        };
        if !tokio::time::timeout(PAUSE_MAX, socket.send(message)).await.is_ok_and(|it| it.is_ok()) {
            return;
        }
    };
    drop(answers);
    let _ = tokio::time::timeout(CLOSE_MAX, close(socket, failure)).await;
}

async fn close(mut socket: WebSocket, failure: Option<Status>) -> Result<(), axum::Error> {
    if let Some(status) = failure {
        socket.send(text_of(&failure_line(&status))).await?;
    }
    socket.send(Message::Close(None)).await?;
    // Unread bytes would make the system reset the connection, and drop what was sent last.
    while socket.recv().await.transpose()?.is_some() {}
    Ok(())
}

fn text_of(line: &[u8]) -> Message {
    Message::text(String::from_utf8_lossy(line.trim_ascii_end()).into_owned())
}
