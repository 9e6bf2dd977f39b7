//! Long polls: a stream's large message is measured while another thread serves the other requests, and sent in parts.
//!
//! tonic encodes a message within one poll of the response's body, and keeps a buffer of that size until the stream ends.

use std::pin::Pin;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll};

use axum::body::Body;
use axum::response::Response;
use bytes::Bytes;
use hyper::body::Frame;
use tokio::runtime::{Handle, RuntimeFlavor};

use super::parts::Parts;

/// What the next poll of a stream's body does. The stream shares it with its response, as an extension.
#[derive(Clone, Default)]
pub(crate) struct NextPoll(Arc<Next>);

#[derive(Default)]
struct Next {
    is_long: AtomicBool,
    parts: Mutex<Option<Parts>>,
}

impl NextPoll {
    fn parts(&self) -> MutexGuard<'_, Option<Parts>> {
        self.0.parts.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Ends this poll, and has framed messages sent behind the stream's earlier items.
    pub fn send<T>(&self, parts: Parts) -> Poll<T> {
        *self.parts() = Some(parts);
        Poll::Pending
    }

    /// Whether those are under way. The stream must stay pending meanwhile, and is polled again afterwards.
    pub fn is_sending(&self) -> bool {
        self.parts().is_some()
    }

    /// Ends this poll, and asks for a long one.
    pub fn ask_for_long<T>(&self, context: &Context<'_>) -> Poll<T> {
        self.0.is_long.store(true, Relaxed);
        context.waker().wake_by_ref();
        Poll::Pending
    }
}

/// Middleware for responses with a [`NextPoll`].
pub(crate) async fn allow(mut response: Response) -> Response {
    match response.extensions_mut().remove() {
        Some(next) => response.map(|body| Body::new(LongPolls { body, next, has_sent: false })),
        None => response,
    }
}

struct LongPolls {
    body: Body,
    next: NextPoll,
    /// Whether the last poll gave a part: other tasks run before the next one.
    has_sent: bool,
}

impl hyper::body::Body for LongPolls {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let is_long = self.next.0.is_long.swap(false, Relaxed);
        let mut poll = || Pin::new(&mut self.body).poll_frame(context);
        let polled =
            match is_long && Handle::current().runtime_flavor() == RuntimeFlavor::MultiThread {
                true => tokio::task::block_in_place(poll),
                false => poll(),
            };
        // tonic gives out what it has buffered before it is pending.
        if polled.is_ready() || !self.next.is_sending() {
            return polled;
        }
        self.has_sent = !self.has_sent;
        if self.has_sent {
            let mut parts = self.next.parts();
            match parts.as_mut().and_then(Iterator::next) {
                Some(part) => return Poll::Ready(Some(Ok(Frame::data(part)))),
                None => *parts = None,
            }
        }
        context.waker().wake_by_ref();
        Poll::Pending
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

    /// Gives its items, but sends the letters of longer ones as parts.
    struct Letters(NextPoll, std::vec::IntoIter<&'static str>);

    impl futures_core::Stream for Letters {
        type Item = Result<Bytes, RecvTimeoutError>;

        fn poll_next(mut self: Pin<&mut Self>, _: &mut Context) -> Poll<Option<Self::Item>> {
            if self.0.is_sending() {
                return Poll::Pending;
            }
            match self.1.next().map(str::as_bytes) {
                Some(item) if item.len() > 1 => {
                    self.0.send(Box::new(item.chunks(1).map(Bytes::from)))
                }
                item => Poll::Ready(item.map(|item| Ok(item.into()))),
            }
        }
    }

    #[tokio::test]
    async fn parts_keep_their_place_among_the_items() {
        let (next, items) = (NextPoll::default(), vec!["a", "bc", "de", "f", "gh"].into_iter());
        let mut response = Response::new(Body::from_stream(Letters(next.clone(), items)));
        response.extensions_mut().insert(next);
        assert_eq!(
            allow(response).await.into_body().collect().await.unwrap().to_bytes(),
            "abcdefgh"
        );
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
