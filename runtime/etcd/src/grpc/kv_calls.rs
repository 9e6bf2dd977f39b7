//! KV calls: gRPC's framing for the most frequent requests, without tonic's.
//!
//! ```text
//! body ─one message→ KvService ─one message→ body, then `grpc-status: 0`
//!                        └ a Status ─→ headers alone
//! ```
//!
//! tonic treats every call as a stream, with a buffer of 8 KiB for each direction. A put has some hundred bytes, and those
//! buffers and wrappers cost about as much as the service does.
//!
//! Large answers are encoded beside the threads that serve requests, and keep their room until they are sent. So the routes
//! frame these calls here, too.
//!
//! Promise: a call gets the answer and the code that tonic gives it, and is counted in the same way.
//! Not here: traces. A server that exports them serves KV through its routes.

use std::io::Read as _;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use axum::http::header::CONTENT_TYPE;
use axum::http::{HeaderMap, HeaderName, HeaderValue, Request};
use axum::response::Response;
use bytes::{Buf, Bytes, BytesMut};
use flate2::read::GzDecoder;
use http_body_util::BodyExt;
use hyper::body::{Body, Frame, Incoming};
use polyraft_service::listener::{Answer, Shortcut};
use prost::Message;
use tonic::Status;
use tonic::metadata::MetadataMap;

use super::grpc_gate::{check_len, is_grpc};
use super::request_metrics::RequestMetrics;
use super::services::kv::KvService;
use super::services::lease::LeaseService;
use crate::limits::room::{Room, in_pieces};
use crate::limits::shares::blocking;
use crate::messages::etcdserverpb::kv_server::Kv;
use crate::messages::etcdserverpb::lease_server::Lease;
use crate::routing::keyspaces::Keyspaces;
use crate::wire::framing::{PREFIX_BYTES, RESPONSE_BYTES_MAX, prefix_for, prefix_of, put_message};
use crate::wire::parts::InParts;
use crate::wire::received::Received;

/// Larger answers are measured on another thread.
const INLINE_BYTES_MAX: u64 = 512 << 10;

/// The answer of a method of a service.
type Answering<'a, T> =
    Pin<Box<dyn Future<Output = Result<tonic::Response<T>, Status>> + Send + 'a>>;
type Method<Q, A> = for<'a> fn(&'a KvCalls, tonic::Request<Q>) -> Answering<'a, A>;

/// Marks a call from this process. It gets its answer in one frame, and the answer's room as an extension.
#[derive(Clone, Copy)]
pub(crate) struct Internal;

/// Serves calls of `Range`, `Put`, `DeleteRange` and `Txn`, and the two of leases whose answers may be large.
pub struct KvCalls {
    kv: KvService,
    leases: LeaseService,
    /// Unless somebody else counts.
    metrics: Option<Arc<RequestMetrics>>,
}

impl KvCalls {
    /// Serves `keyspaces`, and counts its requests.
    pub fn new(keyspaces: Keyspaces) -> Arc<Self> {
        Self::counted_in(keyspaces, Some(RequestMetrics::new()))
    }

    /// For routes, which count their requests themselves.
    pub(crate) fn uncounted(keyspaces: Keyspaces) -> Arc<Self> {
        Self::counted_in(keyspaces, None)
    }

    fn counted_in(keyspaces: Keyspaces, metrics: Option<Arc<RequestMetrics>>) -> Arc<Self> {
        let leases = LeaseService(keyspaces.clone());
        Arc::new(Self { kv: KvService(keyspaces), leases, metrics })
    }

    /// Begins to answer `request`, or gives it back.
    pub(crate) fn take<B: RequestBody>(
        self: Arc<Self>,
        request: Request<B>,
    ) -> Result<Answer, Box<Request<B>>> {
        let is_call = request.method() == axum::http::Method::POST
            && is_grpc(request.headers())
            && matches!(encoding_of(request.headers()), b"identity" | b"gzip");
        Ok(match request.uri().path().strip_prefix("/etcdserverpb.").filter(|_| is_call) {
            Some("KV/Range") => self.call(request, |it, request| it.kv.range(request)),
            Some("KV/Put") => self.call(request, |it, request| it.kv.put(request)),
            Some("KV/DeleteRange") => self.call(request, |it, request| it.kv.delete_range(request)),
            Some("KV/Txn") => self.call(request, |it, request| it.kv.txn(request)),
            Some("Lease/LeaseTimeToLive") => {
                self.call(request, |it, request| it.leases.lease_time_to_live(request))
            }
            Some("Lease/LeaseLeases") => {
                self.call(request, |it, request| it.leases.lease_leases(request))
            }
            _ => return Err(Box::new(request)),
        })
    }

    fn call<Q, A>(
        self: Arc<Self>,
        request: Request<impl RequestBody>,
        method: Method<Q, A>,
    ) -> Answer
    where
        Q: Message + Default + 'static,
        A: InParts,
    {
        let counted = self.metrics.clone().map(|metrics| metrics.begin(request.uri().path()));
        let (head, body) = request.into_parts();
        let (is_gzip, max) =
            (encoding_of(&head.headers) == b"gzip", self.kv.0.commons.bounds.frame_bytes_max());
        let is_internal = head.extensions.get::<Internal>().is_some();
        let (metadata, extensions) = (MetadataMap::from_headers(head.headers), head.extensions);
        Box::pin(async move {
            let answered = async {
                let message = read_message(body, is_gzip, max).await?;
                let request = tonic::Request::from_parts(metadata, extensions, message);
                let (_, answer, mut extensions) = method(&self, request).await?.into_parts();
                match extensions.remove::<Arc<Room>>() {
                    Some(room) => Box::pin(respond_in(room, answer, is_internal)).await,
                    None => Ok(respond(Some(framed(&answer)?.into()), None)),
                }
            };
            let response = answered.await.unwrap_or_else(Status::into_http);
            counted.into_iter().for_each(|counted| counted(&response));
            Ok(response)
        })
    }
}

impl Shortcut for KvCalls {
    fn serve(
        self: Arc<Self>,
        request: Request<Incoming>,
    ) -> Result<Answer, Box<Request<Incoming>>> {
        self.take(request)
    }
}

/// The body of a request, from a connection or from the routes.
pub(crate) trait RequestBody:
    Body<Data = Bytes, Error: Into<axum::BoxError> + Send> + Unpin + Send + 'static
{
}

impl RequestBody for Incoming {}
impl RequestBody for axum::body::Body {}

fn encoding_of(headers: &HeaderMap) -> &[u8] {
    headers.get("grpc-encoding").map_or(b"identity", HeaderValue::as_bytes)
}

/// Reads a request's body to its end, and decodes its only message. One that is too large is refused by its prefix.
async fn read_message<Q: Message + Default>(
    mut body: impl RequestBody,
    is_gzip: bool,
    max: usize,
) -> Result<Q, Status> {
    let (mut read, mut len) = (Bytes::new(), None);
    while let Some(frame) = body.frame().await {
        let frame = frame.map_err(|error| Status::from_error(error.into()))?;
        if let Ok(data) = frame.into_data() {
            read = joined(read, data);
            len = prefix_of(&read).map(|(_, len)| check_len(len, max).map(|()| len)).transpose()?;
        }
        if len.is_some_and(|len| PREFIX_BYTES + len < read.len()) {
            return Err(Status::internal("polyraft: bytes follow the one message of this call"));
        }
    }
    if len.is_none_or(|len| read.len() < PREFIX_BYTES + len) {
        let bytes = read.len();
        return Err(Status::internal(format!("polyraft: a request of {bytes} bytes is cut short")));
    }
    let flag = read[0];
    read.advance(PREFIX_BYTES);
    let message = match flag {
        0 => read,
        1 if is_gzip => inflated(&read, max)?,
        _ => {
            let rule =
                format!("polyraft: a message has the flag {flag}, which its grpc-encoding has not");
            return Err(Status::internal(rule));
        }
    };
    Q::decode(message).map_err(|error| Status::internal(error.to_string()))
}

/// A body in one frame is not copied. Later frames are appended to the copy that the second one made.
fn joined(read: Bytes, more: Bytes) -> Bytes {
    if read.is_empty() {
        return more;
    }
    let mut all = BytesMut::from(read);
    all.extend_from_slice(&more);
    all.freeze()
}

fn inflated(compressed: &[u8], max: usize) -> Result<Bytes, Status> {
    let mut message = Vec::new();
    let read = GzDecoder::new(compressed).take(max as u64 + 1).read_to_end(&mut message);
    let len = read.map_err(|error| Status::internal(format!("polyraft: gzip: {error}")))?;
    check_len(len, max).map(|()| message.into())
}

fn checked_len(message: &impl Message) -> Result<usize, Status> {
    let len = message.encoded_len();
    if len > RESPONSE_BYTES_MAX {
        return Err(Status::out_of_range(format!(
            "polyraft: an answer of {len} bytes; at most {RESPONSE_BYTES_MAX} are sent"
        )));
    }
    Ok(len)
}

fn framed(message: &impl Message) -> Result<Vec<u8>, Status> {
    let mut data = Vec::with_capacity(PREFIX_BYTES + checked_len(message)?);
    put_message(&mut data, message);
    Ok(data)
}

fn respond(data: Option<Bytes>, pieces: Option<Received<Result<Bytes, Status>>>) -> Response {
    let body = OneMessage { data, pieces, is_over: false };
    let mut response = Response::new(axum::body::Body::new(body));
    *response.headers_mut() = one_header(CONTENT_TYPE, "application/grpc");
    response
}

async fn respond_in(
    room: Arc<Room>,
    answer: impl InParts,
    is_internal: bool,
) -> Result<Response, Status> {
    let is_inline = room.bytes() <= INLINE_BYTES_MAX;
    // The room stays taken until the work ends, even if the client has gone.
    let begin = move || {
        if is_internal {
            let mut response = respond(Some(framed(&answer)?.into()), None);
            response.extensions_mut().insert(room);
            return Ok(response);
        }
        let prefix = Bytes::copy_from_slice(&prefix_for(checked_len(&answer)?));
        Ok(respond(None, Some(in_pieces([prefix].into_iter().chain(answer.into_parts()), room))))
    };
    if is_inline { begin() } else { blocking((), begin).await? }
}

fn one_header(name: HeaderName, value: &'static str) -> HeaderMap {
    let mut headers = HeaderMap::with_capacity(1);
    headers.insert(name, HeaderValue::from_static(value));
    headers
}

/// The body of a call that has succeeded. It has no size hint, unlike `Full`, so hyper adds no `content-length`.
struct OneMessage {
    /// The message, whole or in pieces.
    data: Option<Bytes>,
    pieces: Option<Received<Result<Bytes, Status>>>,
    is_over: bool,
}

impl Body for OneMessage {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        if let Some(pieces) = &mut self.pieces {
            match ready!(pieces.0.poll_recv(context)).transpose() {
                Ok(piece) => self.data = piece,
                Err(status) => {
                    let mut trailers = HeaderMap::new();
                    (self.pieces, self.is_over) = (None, true);
                    return Poll::Ready(Some(
                        status.add_header(&mut trailers).map(|()| Frame::trailers(trailers)),
                    ));
                }
            }
        }
        let frame = self.data.take().map(Frame::data).or_else(|| {
            let was_over = std::mem::replace(&mut self.is_over, true);
            (!was_over).then(|| Frame::trailers(one_header(Status::GRPC_STATUS, "0")))
        });
        Poll::Ready(frame.map(Ok))
    }
}

#[cfg(test)]
mod tests {
    use tonic::Code;

    use super::*;
    use crate::grpc::tests::api::Lone;
    use crate::messages::etcdserverpb::{PutRequest, RangeRequest};

    fn framed(message: &impl Message) -> Vec<u8> {
        let len = message.encoded_len() as u32;
        [&[0][..], &len.to_be_bytes(), &message.encode_to_vec()].concat()
    }

    /// The status and the body of the answer to a request in these frames.
    async fn ask(node: &Lone, method: &str, frames: &[&[u8]], encoding: &str) -> (Status, Vec<u8>) {
        let stream = tokio::net::TcpStream::connect(node.instance.client_address()).await.unwrap();
        let (mut client, connection) = h2::client::handshake(stream).await.unwrap();
        tokio::spawn(connection);
        let request = Request::post(format!("http://node/etcdserverpb.KV/{method}"));
        let request = request.header("grpc-encoding", encoding);
        let request = request.header(CONTENT_TYPE, "application/grpc").body(()).unwrap();
        let (response, mut body) = client.send_request(request, false).unwrap();
        // A server that refuses early ends the stream.
        for frame in frames {
            let _ = body.send_data(Bytes::copy_from_slice(frame), false);
        }
        let _ = body.send_data(Bytes::new(), true);
        let (head, mut body) = response.await.unwrap().into_parts();
        assert_eq!(head.headers[CONTENT_TYPE], "application/grpc");
        if let Some(status) = Status::from_header_map(&head.headers) {
            return (status, Vec::new());
        }
        let mut answer = Vec::new();
        while let Some(data) = body.data().await {
            let data = data.unwrap();
            body.flow_control().release_capacity(data.len()).unwrap();
            answer.extend(data);
        }
        let trailers = body.trailers().await.unwrap().unwrap();
        (Status::from_header_map(&trailers).unwrap(), answer)
    }

    fn compressed(message: &[u8]) -> Vec<u8> {
        let mut data = Vec::new();
        flate2::read::GzEncoder::new(message, flate2::Compression::fast())
            .read_to_end(&mut data)
            .unwrap();
        [&[1][..], &(data.len() as u32).to_be_bytes(), &data].concat()
    }

    /// Goal: both ways give the same code. Method: whole, split and broken requests as `Range`, which is framed here, and
    /// as `RangeStream`, which tonic frames.
    #[tokio::test]
    async fn calls_end_as_they_do_through_tonic() {
        let node = Lone::start(1).await;
        let value = Bytes::from_iter((0..100_000).map(|n| (n % 251) as u8));
        let put =
            framed(&PutRequest { key: "a".into(), value: value.clone(), ..Default::default() });
        assert_eq!(ask(&node, "Put", &[&put], "identity").await.0.code(), Code::Ok);
        let get = framed(&RangeRequest { key: "a".into(), ..RangeRequest::default() });
        let max = crate::limits::Bounds::DEFAULT.frame_bytes_max();
        let too_large = [&[0][..], &(max as u32 + 1).to_be_bytes()].concat();
        let (small, inflating) = (compressed(&get[PREFIX_BYTES..]), compressed(&vec![0; max + 1]));
        let cases: [(&str, &str, Vec<&[u8]>, Code); 15] = [
            ("whole", "identity", vec![&get], Code::Ok),
            ("byte by byte", "identity", get.chunks(1).collect(), Code::Ok),
            ("twice", "identity", vec![&get, &get], Code::Internal),
            ("with half a prefix more", "identity", vec![&get, &get[..3]], Code::Internal),
            ("without a key", "identity", vec![&[0; PREFIX_BYTES]], Code::InvalidArgument),
            ("nothing", "identity", vec![], Code::Internal),
            ("half a prefix", "identity", vec![&get[..3]], Code::Internal),
            ("half a message", "identity", vec![&get[..PREFIX_BYTES + 1]], Code::Internal),
            ("compressed", "identity", vec![&small], Code::Internal),
            ("no message", "identity", vec![&[0, 0, 0, 0, 1, 0xff]], Code::Internal),
            ("too large", "identity", vec![&too_large], Code::ResourceExhausted),
            ("compressed", "gzip", vec![&small], Code::Ok),
            ("not compressed", "gzip", vec![&get], Code::Ok),
            ("too large once inflated", "gzip", vec![&inflating], Code::ResourceExhausted),
            ("whole", "snappy", vec![&get], Code::Unimplemented),
        ];
        for (name, encoding, frames, code) in cases {
            for method in ["Range", "RangeStream"] {
                let (status, body) = ask(&node, method, &frames, encoding).await;
                assert_eq!(status.code(), code, "{method}, {name}, {encoding}: {status}");
                assert_eq!(body.windows(value.len()).any(|part| part == value), code == Code::Ok);
            }
        }
    }
}
