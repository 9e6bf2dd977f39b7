//! Long polls: a stream's very large message is encoded while another thread serves the other requests.
//!
//! tonic encodes a message within one poll of the response's body. For half a million events that takes a quarter of a second.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::task::{Context, Poll};

use axum::body::Body;
use axum::response::Response;
use bytes::Bytes;
use hyper::body::Frame;
use tokio::runtime::{Handle, RuntimeFlavor};

/// Says that the next poll takes long. A stream shares it with its response, as an extension.
#[derive(Clone, Default)]
pub(super) struct NextPoll(Arc<AtomicBool>);

impl NextPoll {
    /// Ends this poll, and asks for a long one.
    pub fn ask_for_long<T>(&self, context: &Context<'_>) -> Poll<T> {
        self.0.store(true, Relaxed);
        context.waker().wake_by_ref();
        Poll::Pending
    }
}

/// Middleware for responses with a [`NextPoll`].
pub(super) async fn allow(mut response: Response) -> Response {
    match response.extensions_mut().remove() {
        Some(next) => response.map(|body| Body::new(LongPolls { body, next })),
        None => response,
    }
}

struct LongPolls {
    body: Body,
    next: NextPoll,
}

impl hyper::body::Body for LongPolls {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let is_long = self.next.0.swap(false, Relaxed);
        let mut poll = || Pin::new(&mut self.body).poll_frame(context);
        match is_long && Handle::current().runtime_flavor() == RuntimeFlavor::MultiThread {
            true => tokio::task::block_in_place(poll),
            false => poll(),
        }
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::{self, RecvTimeoutError};
    use std::time::Duration;

    use http_body_util::BodyExt;

    use super::*;

    /// Its second poll blocks until a task has run.
    struct Blocking(Option<NextPoll>);

    impl futures_core::Stream for Blocking {
        type Item = Result<Bytes, RecvTimeoutError>;

        fn poll_next(mut self: Pin<&mut Self>, context: &mut Context) -> Poll<Option<Self::Item>> {
            if let Some(next) = self.0.take() {
                return next.ask_for_long(context);
            }
            let (ran, told) = mpsc::channel();
            tokio::spawn(async move { ran.send(Bytes::new()) });
            Poll::Ready(Some(told.recv_timeout(Duration::from_secs(60))))
        }
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn other_tasks_run_during_a_long_poll() {
        let next = NextPoll::default();
        let mut response = Response::new(Body::from_stream(Blocking(Some(next.clone()))));
        response.extensions_mut().insert(next);
        let read = tokio::spawn(async { allow(response).await.into_body().frame().await });
        read.await.unwrap().unwrap().expect("the task has run");
    }
}
