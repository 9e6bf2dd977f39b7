//! Supervision: what becomes of a service that fails, panics or blocks.
//!
//! Promise: an error or a panic stops the node gracefully. A service that blocks its thread fails the probes, and a signal still ends
//! the process.

use std::future::{pending, poll_fn};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::pin;
use std::task::Poll;
use std::time::Duration;

use tokio::sync::{mpsc, watch};
use tokio::time::{sleep, timeout};

use crate::admin::probes::SILENCE_MAX;
use crate::node_command::BoxError;

/// Between two signs of life of the service's thread.
const BEAT_INTERVAL: Duration = Duration::from_secs(1);

/// The first failure of a service's tasks. The log has the others. Clones share it.
#[derive(Clone, Default)]
pub(super) struct Failure(watch::Sender<Option<String>>);

impl Failure {
    pub fn set(&self, why: String) {
        self.0.send_modify(|first| *first = first.take().or(Some(why)));
    }

    pub fn first(&self) -> Option<BoxError> {
        self.0.borrow().clone().map(BoxError::from)
    }

    async fn wait(&self) -> Option<BoxError> {
        drop(self.0.subscribe().wait_for(Option::is_some).await);
        self.first()
    }
}

/// Runs `work`, and makes an error of its panic. `what` begins that error.
pub(super) async fn contained(
    what: &str,
    work: impl Future<Output = Result<(), BoxError>>,
) -> Result<(), BoxError> {
    let mut work = pin!(work);
    poll_fn(|context| {
        let polled = catch_unwind(AssertUnwindSafe(|| work.as_mut().poll(context)));
        polled.unwrap_or_else(|panic| {
            let text = polyraft::panic_text(&*panic);
            Poll::Ready(Err(format!("{what} has panicked: {text}").into()))
        })
    })
    .await
}

/// The service's ends of its supervision.
pub(super) struct Supervision {
    pub failure: Failure,
    pub beats: mpsc::Sender<()>,
}

impl Supervision {
    /// Runs `service`. Returns only once it, or one of its tasks, has failed.
    pub async fn run(self, service: impl Future<Output = Result<(), BoxError>>) -> BoxError {
        let beat = async {
            while self.beats.send(()).await.is_ok() {
                sleep(BEAT_INTERVAL).await;
            }
            pending().await
        };
        tokio::select! {
            Err(error) = contained("the service", service) => error,
            Some(error) = self.failure.wait() => error,
            never = beat => never,
        }
    }
}

/// Tells `refuse` whether the service's thread is blocked, until the service is dropped.
pub(super) async fn watch_thread(mut beats: mpsc::Receiver<()>, refuse: impl Fn(Option<String>)) {
    loop {
        match timeout(SILENCE_MAX, beats.recv()).await {
            Ok(Some(())) => refuse(None),
            Ok(None) => return,
            Err(_) => refuse(Some("its service blocks the main thread".to_owned())),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use super::*;

    fn supervision() -> (Supervision, mpsc::Receiver<()>) {
        let (beats, heard) = mpsc::channel(1);
        (Supervision { failure: Failure::default(), beats }, heard)
    }

    #[tokio::test(start_paused = true)]
    async fn errors_and_panics_end_a_service_and_success_does_not() {
        let failed = supervision().0.run(async { Err("no stamps".into()) }).await;
        assert_eq!(failed.to_string(), "no stamps");
        let panicked = supervision().0.run(async { panic!("out of ink") }).await;
        assert_eq!(panicked.to_string(), "the service has panicked: out of ink");
        assert!(timeout(10 * SILENCE_MAX, supervision().0.run(async { Ok(()) })).await.is_err());

        let (supervision, _heard) = supervision();
        supervision.failure.set("out of paper".into());
        supervision.failure.set("a consequence".into());
        assert_eq!(supervision.run(pending()).await.to_string(), "out of paper");
    }

    #[tokio::test(start_paused = true)]
    async fn a_thread_that_is_not_heard_refuses_clients_until_it_is() {
        let ((supervision, heard), is_refusing) = (supervision(), RefCell::new(Vec::new()));
        let service = async {
            sleep(2 * SILENCE_MAX).await;
            assert!(timeout(3 * SILENCE_MAX, supervision.run(pending())).await.is_err());
        };
        tokio::join!(
            service,
            watch_thread(heard, |why| is_refusing.borrow_mut().push(why.is_some()))
        );
        is_refusing.borrow_mut().dedup();
        assert_eq!(is_refusing.into_inner(), [true, false]);
    }
}
