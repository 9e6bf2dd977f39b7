//! A channel as the stream of a response, and the task that fills it.

use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_core::Stream;
use polyraft_service::process::request_threads::yield_to_others;
use tokio::sync::mpsc;
use tonic::Status;

/// Longest that the client of a stream with an end, or of a WebSocket, may read nothing.
pub(crate) const PAUSE_MAX: Duration = Duration::from_secs(300);

/// What arrives in a channel.
pub(crate) struct Received<T>(pub mpsc::Receiver<T>);

impl<T> Stream for Received<T> {
    type Item = T;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<T>> {
        self.0.poll_recv(context)
    }
}

/// The other end of a [`produced`] stream.
pub(crate) struct Sender<T>(mpsc::Sender<Result<T, Status>>);

/// The stream of what `produce` sends, of which `queue_max` items wait at most. An error of `produce` is the last item, also
/// behind a full queue. It runs as a task, and is dropped when the stream is.
pub(crate) fn produced<T: Send + 'static, F>(
    queue_max: usize,
    produce: impl FnOnce(Sender<T>) -> F,
) -> Received<Result<T, Status>>
where
    F: Future<Output = Result<(), Status>> + Send + 'static,
{
    let (out, items) = mpsc::channel(queue_max + 1);
    let last = out.clone().try_reserve_owned().expect("the channel is new");
    let work = produce(Sender(out.clone()));
    tokio::spawn(async move {
        tokio::select! {
            biased;
            ended = work => ended.unwrap_or_else(|status| drop(last.send(Err(status)))),
            () = out.closed() => {}
        }
    });
    Received(items)
}

impl<T> Sender<T> {
    /// Waits for room in the queue. Fails if the client has gone.
    pub async fn send(&self, item: T) -> Result<(), Status> {
        self.0.send(Ok(item)).await.map_err(|_| Status::cancelled("polyraft: the client has gone"))
    }

    /// The same for one of many large items: lets others go first, and fails after [`PAUSE_MAX`].
    pub async fn send_in_time(&self, item: T) -> Result<(), Status> {
        yield_to_others().await;
        tokio::time::timeout(PAUSE_MAX, self.send(item)).await.map_err(|_| unread())?
    }

    /// Waits until the client has taken everything, for [`PAUSE_MAX`] at most.
    pub async fn taken(&self) -> Result<(), Status> {
        let all = self.0.reserve_many(self.0.max_capacity() - 1);
        tokio::time::timeout(PAUSE_MAX, all).await.map(drop).map_err(|_| unread())
    }
}

fn unread() -> Status {
    Status::deadline_exceeded(format!("polyraft: the stream was not read for {PAUSE_MAX:?}"))
}
