//! The gate before the gRPC services: refuses what is no call, and messages that are too large, as etcd does.

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use axum::extract::{Request, State};
use axum::http::header::{ALLOW, CONTENT_TYPE};
use axum::http::{HeaderMap, Method, StatusCode};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use hyper::body::{Body, Frame};
use tonic::Status;

use crate::wire::framing::{PREFIX_BYTES, prefix_of};

/// Whether a request says that its body is gRPC's.
pub(super) fn is_grpc(headers: &HeaderMap) -> bool {
    let rest = headers
        .get(CONTENT_TYPE)
        .and_then(|kind| kind.as_bytes().strip_prefix(b"application/grpc"));
    matches!(rest, Some([] | [b'+' | b';', ..]))
}

/// Refuses a message of `len` bytes if that is more than `max`, in the words of etcd's gRPC library.
pub(super) fn check_len(len: usize, max: usize) -> Result<(), Status> {
    let words = || format!("grpc: received message larger than max ({len} vs. {max})");
    if len > max { Err(Status::resource_exhausted(words())) } else { Ok(()) }
}

/// Passes calls on. A page in a browser can send other methods and types of content to any address.
pub(super) async fn admit(State(max): State<usize>, request: Request, next: Next) -> Response {
    if request.method() != Method::POST {
        let rule = "polyraft: a gRPC call is a POST\n";
        return (StatusCode::METHOD_NOT_ALLOWED, [(ALLOW, "POST")], rule).into_response();
    }
    if !is_grpc(request.headers()) {
        let rule =
            "polyraft: a gRPC call has the content type application/grpc; JSON is below /v3/\n";
        return (StatusCode::UNSUPPORTED_MEDIA_TYPE, rule).into_response();
    }
    let bounded = |body| axum::body::Body::new(Bounded { body, max, prefix: Vec::new(), left: 0 });
    next.run(request.map(bounded)).await
}

/// A body that fails at the prefix of a message that is too large.
struct Bounded {
    body: axum::body::Body,
    max: usize,
    /// What has come of the next prefix.
    prefix: Vec<u8>,
    /// Bytes of the present message that are still to come.
    left: usize,
}

impl Bounded {
    fn pass(&mut self, mut data: &[u8]) -> Result<(), Status> {
        while let Some(rest) = data.get(self.left..).filter(|rest| !rest.is_empty()) {
            let (part, behind) = rest.split_at(rest.len().min(PREFIX_BYTES - self.prefix.len()));
            self.prefix.extend_from_slice(part);
            (self.left, data) = (0, behind);
            if let Some((_, len)) = prefix_of(&self.prefix) {
                check_len(len, self.max)?;
                self.left = len;
                self.prefix.clear();
            }
        }
        self.left -= data.len();
        Ok(())
    }
}

impl Body for Bounded {
    type Data = Bytes;
    type Error = axum::BoxError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        let frame = ready!(Pin::new(&mut self.body).poll_frame(context));
        Poll::Ready(frame.map(|frame| {
            let frame = frame?;
            frame.data_ref().map_or(Ok(()), |data| self.pass(data))?;
            Ok(frame)
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_that_is_too_large_is_found_however_the_body_is_cut() {
        let message = |len: u8| [&[0, 0, 0, 0, len][..], &vec![0xFF; len.into()]].concat();
        let good = [message(9), message(0), message(3)].concat();
        for chunk in 1..30 {
            let body = axum::body::Body::empty();
            let mut bounded = Bounded { body, max: 9, prefix: Vec::new(), left: 0 };
            good.chunks(chunk).try_for_each(|data| bounded.pass(data)).unwrap();
            let refused = message(10).chunks(chunk).try_for_each(|data| bounded.pass(data));
            assert!(refused.unwrap_err().message().ends_with("(10 vs. 9)"), "{chunk}");
        }
    }
}
