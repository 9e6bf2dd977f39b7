//! Gateway: the whole API as JSON over HTTP, on the port and by the services that gRPC uses.
//!
//! ```text
//! POST /v3/kv/range {…} ─→ Range's request ─→ gRPC service ─→ Range's response ─→ {…}
//! POST /v3/watch    {…} ─→ …                                  responses ─→ {"result":{…}} a line
//! ```
//!
//! Messages are translated by their descriptors, so that a call needs one line in [`CALLS`]. Names and forms are
//! those of etcd's own gateway. Metadata comes as headers: `polyraft-keyspace`, `authorization`.

use std::net::SocketAddr;
use std::sync::{Arc, LazyLock};

use axum::Router;
use axum::body::{Body, to_bytes};
use axum::extract::{ConnectInfo, Path, Request, State};
use axum::http::header::{AUTHORIZATION, CONTENT_TYPE, TE};
use axum::http::request::Parts;
use axum::http::{HeaderValue, Method, StatusCode};
use axum::response::{IntoResponse, Response};
use axum::routing::post;
use bytes::{Buf, Bytes, BytesMut};
use http_body_util::BodyExt;
use prost_reflect::{
    DescriptorPool, DeserializeOptions, DynamicMessage, MessageDescriptor, MethodDescriptor,
    SerializeOptions,
};
use serde::Serialize;
use tokio::sync::{Semaphore, mpsc};
use tonic::codegen::Service;
use tonic::{Code, Status};

use super::KEYSPACE_METADATA;
use super::framing::{PREFIX_BYTES, prefix_of, put_message};
use super::received::Received;
use super::room::Room;
use super::shares;
use crate::request_threads::half_of_the_cores;

/// Largest body of a request. More than the largest request takes in base64.
const BODY_BYTES_MAX: usize = 8 << 20;
/// Objects, lists and commas in a body. Each takes some hundred bytes once it is parsed.
const VALUES_MAX: usize = 1 << 17;
/// Bodies and messages above this are translated beside the threads that serve requests.
const INLINE_BYTES_MAX: usize = 32 << 10;
/// Responses that wait for a client that reads slowly.
const QUEUE_MAX: usize = 8;

/// Paths below `/v3/` and `/v3beta/`, and the methods that they stand for.
const CALLS: [(&str, &str); 51] = [
    ("kv/range", "etcdserverpb.KV/Range"),
    ("kv/put", "etcdserverpb.KV/Put"),
    ("kv/deleterange", "etcdserverpb.KV/DeleteRange"),
    ("kv/txn", "etcdserverpb.KV/Txn"),
    ("kv/compaction", "etcdserverpb.KV/Compact"),
    ("watch", "etcdserverpb.Watch/Watch"),
    ("lease/grant", "etcdserverpb.Lease/LeaseGrant"),
    ("lease/revoke", "etcdserverpb.Lease/LeaseRevoke"),
    ("kv/lease/revoke", "etcdserverpb.Lease/LeaseRevoke"),
    ("lease/keepalive", "etcdserverpb.Lease/LeaseKeepAlive"),
    ("lease/timetolive", "etcdserverpb.Lease/LeaseTimeToLive"),
    ("kv/lease/timetolive", "etcdserverpb.Lease/LeaseTimeToLive"),
    ("lease/leases", "etcdserverpb.Lease/LeaseLeases"),
    ("kv/lease/leases", "etcdserverpb.Lease/LeaseLeases"),
    ("auth/enable", "etcdserverpb.Auth/AuthEnable"),
    ("auth/disable", "etcdserverpb.Auth/AuthDisable"),
    ("auth/status", "etcdserverpb.Auth/AuthStatus"),
    ("auth/authenticate", "etcdserverpb.Auth/Authenticate"),
    ("auth/user/add", "etcdserverpb.Auth/UserAdd"),
    ("auth/user/get", "etcdserverpb.Auth/UserGet"),
    ("auth/user/list", "etcdserverpb.Auth/UserList"),
    ("auth/user/delete", "etcdserverpb.Auth/UserDelete"),
    ("auth/user/changepw", "etcdserverpb.Auth/UserChangePassword"),
    ("auth/user/grant", "etcdserverpb.Auth/UserGrantRole"),
    ("auth/user/revoke", "etcdserverpb.Auth/UserRevokeRole"),
    ("auth/role/add", "etcdserverpb.Auth/RoleAdd"),
    ("auth/role/get", "etcdserverpb.Auth/RoleGet"),
    ("auth/role/list", "etcdserverpb.Auth/RoleList"),
    ("auth/role/delete", "etcdserverpb.Auth/RoleDelete"),
    ("auth/role/grant", "etcdserverpb.Auth/RoleGrantPermission"),
    ("auth/role/revoke", "etcdserverpb.Auth/RoleRevokePermission"),
    ("cluster/member/add", "etcdserverpb.Cluster/MemberAdd"),
    ("cluster/member/remove", "etcdserverpb.Cluster/MemberRemove"),
    ("cluster/member/update", "etcdserverpb.Cluster/MemberUpdate"),
    ("cluster/member/list", "etcdserverpb.Cluster/MemberList"),
    ("cluster/member/promote", "etcdserverpb.Cluster/MemberPromote"),
    ("maintenance/alarm", "etcdserverpb.Maintenance/Alarm"),
    ("maintenance/status", "etcdserverpb.Maintenance/Status"),
    ("maintenance/defragment", "etcdserverpb.Maintenance/Defragment"),
    ("maintenance/hash", "etcdserverpb.Maintenance/Hash"),
    ("maintenance/hashkv", "etcdserverpb.Maintenance/HashKV"),
    ("maintenance/snapshot", "etcdserverpb.Maintenance/Snapshot"),
    ("maintenance/transfer-leadership", "etcdserverpb.Maintenance/MoveLeader"),
    ("maintenance/downgrade", "etcdserverpb.Maintenance/Downgrade"),
    ("lock/lock", "v3lockpb.Lock/Lock"),
    ("lock/unlock", "v3lockpb.Lock/Unlock"),
    ("election/campaign", "v3electionpb.Election/Campaign"),
    ("election/proclaim", "v3electionpb.Election/Proclaim"),
    ("election/leader", "v3electionpb.Election/Leader"),
    ("election/observe", "v3electionpb.Election/Observe"),
    ("election/resign", "v3electionpb.Election/Resign"),
];

static DESCRIPTORS: LazyLock<DescriptorPool> = LazyLock::new(|| {
    DescriptorPool::decode(crate::proto::DESCRIPTORS).expect("they were made by the compiler")
});

/// The gateway to `services`, which speak gRPC.
pub(super) fn gateway(services: Router) -> Router {
    Router::new()
        .route("/v3/{*call}", post(call))
        .route("/v3beta/{*call}", post(call))
        .with_state((services, Translator(Arc::new(Semaphore::new(half_of_the_cores())))))
}

/// The threads on which one port's large messages are translated.
#[derive(Clone)]
struct Translator(Arc<Semaphore>);

impl Translator {
    async fn run<T: Send + 'static>(
        &self,
        input: Bytes,
        translate: impl FnOnce(Bytes) -> Result<T, Status> + Send + 'static,
    ) -> Result<T, Status> {
        if input.len() <= INLINE_BYTES_MAX {
            return translate(input);
        }
        shares::blocking(self.0.clone().acquire_owned().await, || translate(input)).await?
    }

    async fn text_of(&self, message: Bytes, kind: MessageDescriptor) -> Result<String, Status> {
        self.run(message, |message| text_of(message, kind)).await
    }
}

/// What went wrong, in the form of etcd's gateway.
#[derive(Serialize)]
struct Failure<'s> {
    error: &'s str,
    message: &'s str,
    code: i32,
}

async fn call(
    State((services, translator)): State<(Router, Translator)>,
    Path(call): Path<String>,
    request: Request,
) -> Response {
    let answered = answer(services, translator, &call, request).await;
    answered.unwrap_or_else(|status| {
        let (message, code) = (status.message(), status.code() as i32);
        let failure = axum::Json(Failure { error: message, message, code });
        (http_status(status.code()), failure).into_response()
    })
}

async fn answer(
    services: Router,
    translator: Translator,
    call: &str,
    request: Request,
) -> Result<Response, Status> {
    let method = method(call)
        .ok_or_else(|| Status::not_found(format!("polyraft: /v3/{call} is not served")))?;
    let (parts, body) = request.into_parts();
    let body = to_bytes(body, BODY_BYTES_MAX).await;
    let body = body.map_err(|_| Status::invalid_argument("etcdserver: request is too large"))?;
    let kind = method.input();
    let framed = translator.run(body, move |body| {
        let mut framed = Vec::new();
        messages_of(&body, &kind)?.iter().for_each(|message| put_message(&mut framed, message));
        Ok(framed)
    });
    let mut response = ask(services, &method, &parts, framed.await?).await?;
    if method.is_server_streaming() {
        let lines = stream(response.into_body(), method.output(), translator);
        return Ok(json(Body::from_stream(lines)));
    }
    let mut frames = Frames::new(std::mem::take(response.body_mut()));
    match frames.next().await? {
        Some(message) => {
            let text = translator.text_of(message.clone(), method.output()).await?;
            // The message keeps the answer's room.
            Ok(json(Body::from(Room::around(message, text.into_bytes()))))
        }
        None => Err(Status::internal("polyraft: no answer")),
    }
}

fn method(call: &str) -> Option<MethodDescriptor> {
    let (_, full) = CALLS.iter().find(|(path, _)| *path == call)?;
    let (service, name) = full.split_once('/')?;
    let service = DESCRIPTORS.get_service_by_name(service)?;
    service.methods().find(|method| method.name() == name)
}

fn json(body: Body) -> Response {
    ([(CONTENT_TYPE, "application/json")], body).into_response()
}

/// The messages that a body holds, one JSON object each; an empty body is an empty message.
fn messages_of(body: &[u8], kind: &MessageDescriptor) -> Result<Vec<DynamicMessage>, Status> {
    if body.trim_ascii().is_empty() {
        return Ok(vec![DynamicMessage::new(kind.clone())]);
    }
    let values = body.iter().filter(|byte| matches!(byte, b'{' | b'[' | b',')).count();
    if values > VALUES_MAX {
        let rule =
            format!("polyraft: the body has {values} values; at most {VALUES_MAX} are allowed");
        return Err(Status::invalid_argument(rule));
    }
    let options = DeserializeOptions::new().deny_unknown_fields(false);
    let values = serde_json::Deserializer::from_slice(body).into_iter::<serde_json::Value>();
    let message = |value: serde_json::Result<serde_json::Value>| {
        DynamicMessage::deserialize_with_options(kind.clone(), value?, &options)
    };
    let messages: serde_json::Result<Vec<_>> = values.map(message).collect();
    messages.map_err(|error| Status::invalid_argument(error.to_string()))
}

fn text_of(message: Bytes, kind: MessageDescriptor) -> Result<String, Status> {
    let failed = |error: String| Status::internal(format!("polyraft: {error}"));
    let message = DynamicMessage::decode(kind, message).map_err(|e| failed(e.to_string()))?;
    let options = SerializeOptions::new().use_proto_field_name(true);
    let mut text = serde_json::Serializer::new(Vec::new());
    message
        .serialize_with_options(&mut text, &options)
        .map_err(|error| failed(error.to_string()))?;
    String::from_utf8(text.into_inner()).map_err(|error| failed(error.to_string()))
}

/// Calls a method as a gRPC client does.
async fn ask(
    mut services: Router,
    method: &MethodDescriptor,
    from: &Parts,
    body: Vec<u8>,
) -> Result<Response, Status> {
    let path = format!("/{}/{}", method.parent_service().full_name(), method.name());
    let mut request = Request::new(Body::from(body));
    *request.method_mut() = Method::POST;
    *request.uri_mut() = path.parse().map_err(|_| Status::internal("polyraft: no path"))?;
    if let Some(client) = from.extensions.get::<ConnectInfo<SocketAddr>>() {
        request.extensions_mut().insert(*client);
    }
    let own = request.headers_mut();
    own.insert(CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
    own.insert(TE, HeaderValue::from_static("trailers"));
    for name in [KEYSPACE_METADATA, AUTHORIZATION.as_str()] {
        if let Some(value) = from.headers.get(name)
            && let Ok(name) = axum::http::HeaderName::try_from(name)
        {
            own.insert(name, value.clone());
        }
    }
    let response = match services.call(request).await {
        Ok(response) => response,
        Err(never) => match never {},
    };
    match Status::from_header_map(response.headers()) {
        Some(status) if status.code() != Code::Ok => Err(status),
        _ => Ok(response),
    }
}

/// The messages of a gRPC body.
struct Frames {
    body: Body,
    read: BytesMut,
}

impl Frames {
    fn new(body: Body) -> Self {
        Self { body, read: BytesMut::new() }
    }

    /// The next message; `None` at a good end.
    async fn next(&mut self) -> Result<Option<Bytes>, Status> {
        loop {
            if let Some((_, len)) = prefix_of(&self.read) {
                let whole = PREFIX_BYTES + len;
                if self.read.len() >= whole {
                    let mut frame = self.read.split_to(whole);
                    frame.advance(PREFIX_BYTES);
                    return Ok(Some(frame.freeze()));
                }
            }
            match self.body.frame().await {
                None => return Ok(None),
                Some(Err(error)) => return Err(Status::unavailable(error.to_string())),
                Some(Ok(frame)) => match frame.into_data() {
                    // One whole message is not copied.
                    Ok(data)
                        if self.read.is_empty()
                            && prefix_of(&data)
                                .is_some_and(|(_, len)| PREFIX_BYTES + len == data.len()) =>
                    {
                        return Ok(Some(data.slice(PREFIX_BYTES..)));
                    }
                    Ok(data) => self.read.extend_from_slice(&data),
                    Err(frame) => {
                        let trailers = frame.into_trailers().unwrap_or_default();
                        match Status::from_header_map(&trailers) {
                            Some(status) if status.code() != Code::Ok => return Err(status),
                            _ => {}
                        }
                    }
                },
            }
        }
    }
}

#[derive(Serialize)]
struct StreamFailure<'s> {
    grpc_code: i32,
    http_code: u16,
    message: &'s str,
    http_status: &'s str,
}

/// A line for each message, as it comes; the last one may say what went wrong.
fn stream(
    body: Body,
    kind: MessageDescriptor,
    translator: Translator,
) -> Received<Result<String, std::convert::Infallible>> {
    let (lines, received) = mpsc::channel(QUEUE_MAX);
    tokio::spawn(async move {
        let mut frames = Frames::new(body);
        loop {
            let next = tokio::select! {
                next = frames.next() => next,
                () = lines.closed() => return,
            };
            let text = match next {
                Ok(None) => return,
                Ok(Some(message)) => translator.text_of(message, kind.clone()).await,
                Err(status) => Err(status),
            };
            let (line, is_last) = match text {
                Ok(text) => (format!("{{\"result\":{text}}}\n"), false),
                Err(status) => {
                    let http = http_status(status.code());
                    let failure = StreamFailure {
                        grpc_code: status.code() as i32,
                        http_code: http.as_u16(),
                        message: status.message(),
                        http_status: http.canonical_reason().unwrap_or_default(),
                    };
                    let text = serde_json::to_string(&failure).unwrap_or_default();
                    (format!("{{\"error\":{text}}}\n"), true)
                }
            };
            if lines.send(Ok(line)).await.is_err() || is_last {
                return;
            }
        }
    });
    Received(received)
}

/// As etcd's gateway says it.
pub(super) fn http_status(code: Code) -> StatusCode {
    match code {
        Code::Ok => StatusCode::OK,
        Code::Cancelled => StatusCode::REQUEST_TIMEOUT,
        Code::InvalidArgument | Code::FailedPrecondition | Code::OutOfRange => {
            StatusCode::BAD_REQUEST
        }
        Code::DeadlineExceeded => StatusCode::GATEWAY_TIMEOUT,
        Code::NotFound => StatusCode::NOT_FOUND,
        Code::AlreadyExists | Code::Aborted => StatusCode::CONFLICT,
        Code::PermissionDenied => StatusCode::FORBIDDEN,
        Code::Unauthenticated => StatusCode::UNAUTHORIZED,
        Code::ResourceExhausted => StatusCode::TOO_MANY_REQUESTS,
        Code::Unimplemented => StatusCode::NOT_IMPLEMENTED,
        Code::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
        Code::Unknown | Code::Internal | Code::DataLoss => StatusCode::INTERNAL_SERVER_ERROR,
    }
}

#[cfg(test)]
mod tests {
    use prost::Message as _;

    use super::*;

    #[test]
    fn every_call_stands_for_a_method() {
        for (path, full) in CALLS {
            assert!(method(path).is_some(), "{path}: there is no {full}");
        }
    }

    #[test]
    fn requests_may_be_written_in_every_way_that_clients_do() {
        let kind = method("kv/range").unwrap().input();
        let read = |text: &str| messages_of(text.as_bytes(), &kind).unwrap();
        let wanted =
            read(r#"{"key":"YQ==","range_end":"Yg==","limit":"5","sort_order":"DESCEND"}"#);
        let other = read(r#"{"key":"YQ==","rangeEnd":"Yg==","limit":5,"sort_order":2,"new":[1]}"#);
        assert_eq!(wanted, other);
        assert_eq!((read("").len(), read(" {} \n{}").len()), (1, 2));
        assert_eq!(read(""), read("{}"));
        assert!(messages_of(b"{\"key\":1", &kind).is_err());
    }

    #[test]
    fn a_body_of_too_many_values_is_refused_before_it_is_parsed() {
        let kind = method("kv/txn").unwrap().input();
        let long_list = format!("{{\"success\":[{}", "{},".repeat(VALUES_MAX));
        for body in ["{}".repeat(VALUES_MAX + 1), long_list] {
            let refused = messages_of(body.as_bytes(), &kind).unwrap_err();
            assert!(refused.message().ends_with("values; at most 131072 are allowed"), "{refused}");
        }
    }

    #[tokio::test]
    async fn large_messages_are_translated_on_another_thread() {
        let (translator, own) =
            (Translator(Arc::new(Semaphore::new(1))), std::thread::current().id());
        for (bytes, is_inline) in [(INLINE_BYTES_MAX, true), (INLINE_BYTES_MAX + 1, false)] {
            let thread = translator.run(vec![0; bytes].into(), |_| Ok(std::thread::current().id()));
            assert_eq!(thread.await.unwrap() == own, is_inline);
        }
    }

    #[test]
    fn answers_leave_defaults_out_and_write_long_numbers_as_strings() {
        use crate::proto::etcdserverpb::{RangeResponse, ResponseHeader};
        use crate::proto::mvccpb::KeyValue;
        let kv = KeyValue { key: "a".into(), mod_revision: 1 << 60, ..KeyValue::default() };
        let header = Some(ResponseHeader { revision: 7, ..ResponseHeader::default() });
        let response = RangeResponse { header, kvs: vec![kv], more: false, count: 1 };
        let kind = method("kv/range").unwrap().output();
        let text = text_of(response.encode_to_vec().into(), kind).unwrap();
        let wanted = r#"{"header":{"revision":"7"},"kvs":[{"key":"YQ==","mod_revision":"1152921504606846976"}],"count":"1"}"#;
        assert_eq!(text, wanted);
    }
}
