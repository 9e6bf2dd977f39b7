//! Gateway: the whole API as JSON over HTTP, on the port and by the services that gRPC uses.
//!
//! ```text
//! POST /v3/kv/range {…}    ─→ Range's request ─→ gRPC service ─→ Range's response ─→ {…}
//! POST /v3/watch    {…}{…} ─→ requests, as they come             responses ─→ {"result":{…}} a line
//! ```
//!
//! Names and forms are those of etcd's own gateway. A call needs one line in [`calls`].

mod bodies;
pub(super) mod calls;
pub(super) mod json;
mod json_answers;
mod metadata;
mod websocket;

use std::convert::Infallible;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use axum::Router;
use axum::body::{Body, to_bytes};
use axum::extract::{Path, Request, State};
use axum::http::header::{CONTENT_LENGTH, CONTENT_TYPE};
use axum::http::request::Parts;
use axum::response::{IntoResponse, Response};
use axum::routing::post;
use bytes::Bytes;
use futures_core::Stream;
use polyraft_service::listener::Place;
use prost_reflect::MethodDescriptor;
use serde_json::json;
use tokio::time::Instant;
use tonic::codegen::Service;
use tonic::{Code, Status};

use self::bodies::{Frames, Objects, REQUEST_BYTES_MAX};
use self::json::Translator;
use crate::limits::line_room::LineRoom;
use crate::limits::room::{Room, in_pieces};
use crate::limits::statuses::{self, http_status};
use crate::wire::received::{Received, produced};

/// Responses that wait for a client that reads slowly.
const QUEUE_MAX: usize = 1;

/// The gateway to `services`, which speak gRPC.
pub(super) fn gateway(services: Router) -> Router {
    Router::new()
        .route("/v3/{*call}", post(call).get(websocket::upgrade))
        .route("/v3beta/{*call}", post(call).get(websocket::upgrade))
        .with_state(Gateway { services, translator: Translator::new() })
}

#[derive(Clone)]
struct Gateway {
    services: Router,
    translator: Translator,
}

/// The JSON of a call that has not failed at once.
enum Answer {
    /// With its room, if it is large.
    One(Bytes, Option<Arc<Room>>),
    Lines(Received<Result<Bytes, Status>>),
}

async fn call(
    State(gateway): State<Gateway>,
    Path(call): Path<String>,
    request: Request,
) -> Response {
    let (parts, body) = request.into_parts();
    let answer = async { gateway.answer(&method_at(&call)?, &parts, body).await };
    match answer.await {
        Ok(Answer::One(text, None)) => as_json(text.into()),
        Ok(Answer::One(text, Some(room))) => {
            ([(CONTENT_LENGTH, text.len())], as_json(Body::from_stream(in_pieces([text], room))))
                .into_response()
        }
        Ok(Answer::Lines(lines)) => as_json(Body::from_stream(WithFailure(lines))),
        Err(status) => refusal(&status),
    }
}

fn method_at(call: &str) -> Result<MethodDescriptor, Status> {
    calls::method(call)
        .ok_or_else(|| Status::not_found(format!("polyraft: /v3/{call} is not served")))
}

impl Gateway {
    async fn answer(
        self,
        method: &MethodDescriptor,
        from: &Parts,
        body: Body,
    ) -> Result<Answer, Status> {
        let deadline = metadata::timeout_in(&from.headers)?.map(|timeout| Instant::now() + timeout);
        let (translator, kind) = (self.translator.clone(), method.output());
        let (mut head, body) = until(deadline, self.ask(method, from, body)).await?.into_parts();
        let mut frames = Frames::new(body);
        if method.is_server_streaming() {
            // Scripts judge a single keep-alive by the HTTP status. The other streams may have nothing to say for long.
            let is_prompt = method.name() == "LeaseKeepAlive";
            let mut first =
                if is_prompt { until(deadline, frames.next_len()).await? } else { None };
            let room = head.extensions.remove::<LineRoom>();
            let connection = from.extensions.get::<Place>().cloned();
            return Ok(Answer::Lines(produced(QUEUE_MAX, |out| {
                until(deadline, async move {
                    while let Some(len) = match first.take() {
                        None => frames.next_len().await?,
                        first => first,
                    } {
                        let line = async {
                            let around = ["{\"result\":", "}\n"];
                            translator.text_of(frames.take(len).await?, kind.clone(), around).await
                        };
                        let line = match &room {
                            Some(room) => room.charge(len, connection.clone(), line).await?,
                            None => line.await?,
                        };
                        out.send(line).await?;
                    }
                    Ok(())
                })
            })));
        }
        let len =
            frames.next_len().await?.ok_or_else(|| Status::internal("polyraft: no answer"))?;
        let message = frames.take(len).await?;
        let text = translator.text_of(message, kind, ["", ""]).await?;
        Ok(Answer::One(text, head.extensions.remove()))
    }

    /// Calls a method as a gRPC client does.
    async fn ask(
        mut self,
        method: &MethodDescriptor,
        from: &Parts,
        body: Body,
    ) -> Result<Response, Status> {
        let request =
            metadata::call_of(method, from, requests(self.translator, method, body).await?)?;
        let response = self.services.call(request).await.unwrap_or_else(|never| match never {});
        match Status::from_header_map(response.headers()) {
            Some(status) if status.code() != Code::Ok => Err(status),
            _ => Ok(response),
        }
    }
}

/// The body for gRPC. Of a stream, only the first request is waited for.
async fn requests(
    translator: Translator,
    method: &MethodDescriptor,
    body: Body,
) -> Result<Body, Status> {
    let kind = method.input();
    if !method.is_client_streaming() {
        let text = to_bytes(body, REQUEST_BYTES_MAX).await.map_err(|_| statuses::too_large())?;
        return translator.framed(text, kind).await.map(Body::from);
    }
    let mut objects = Objects::new(body);
    let first = translator.framed(objects.next().await?.unwrap_or_default(), kind.clone()).await?;
    Ok(Body::from_stream(produced(1, |out| async move {
        out.send(first).await?;
        while let Some(text) = objects.next().await? {
            out.send(translator.framed(text, kind.clone()).await?).await?;
        }
        Ok(())
    })))
}

async fn until<T>(
    deadline: Option<Instant>,
    work: impl Future<Output = Result<T, Status>>,
) -> Result<T, Status> {
    let Some(deadline) = deadline else { return work.await };
    let late = |_| Status::deadline_exceeded("context deadline exceeded");
    tokio::time::timeout_at(deadline, work).await.map_err(late)?
}

fn as_json(body: Body) -> Response {
    ([(CONTENT_TYPE, "application/json")], body).into_response()
}

fn refusal(status: &Status) -> Response {
    (http_status(status.code()), as_json(failure_text(status).into())).into_response()
}

/// What went wrong. Clients of etcd up to 3.5 read `error`.
fn failure_text(status: &Status) -> String {
    let (message, code) = (status.message(), status.code() as i32);
    json!({ "error": message, "message": message, "code": code }).to_string()
}

/// The last line of a stream that fails. Clients of etcd up to 3.5 read `grpc_code`.
fn failure_line(status: &Status) -> Bytes {
    let (code, http) = (status.code() as i32, http_status(status.code()));
    let failure = json!({
        "code": code,
        "grpc_code": code,
        "http_code": http.as_u16(),
        "message": status.message(),
        "http_status": http.canonical_reason().unwrap_or_default(),
    });
    format!("{{\"error\":{failure}}}\n").into()
}

/// Lines, of which the last may say what went wrong.
struct WithFailure(Received<Result<Bytes, Status>>);

impl Stream for WithFailure {
    type Item = Result<Bytes, Infallible>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let line = |line: Result<_, _>| Ok(line.unwrap_or_else(|status| failure_line(&status)));
        Pin::new(&mut self.0).poll_next(context).map(|next| next.map(line))
    }
}
