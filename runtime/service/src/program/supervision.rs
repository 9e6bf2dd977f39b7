//! Supervision: what becomes of a service that fails, panics or blocks.
//!
//! Promise: an error or a panic stops the node gracefully. A service that blocks its thread fails the probes, and a second signal still
//! ends the process.

use std::future::{pending, poll_fn};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::pin;
use std::task::Poll;
use std::time::Duration;

use tokio::sync::mpsc;
use tokio::task::JoinError;
use tokio::time::{sleep, timeout};

use crate::node_command::BoxError;

/// Between two signs of life of the service's thread.
const BEAT_INTERVAL: Duration = Duration::from_secs(1);
/// As for the node's own threads.
const SILENCE_MAX: Duration = Duration::from_secs(15);

/// The service's ends of its supervision.
pub(super) struct Supervision {
    /// Of the service's tasks.
    pub panics: mpsc::Receiver<JoinError>,
    pub beats: mpsc::Sender<()>,
}

impl Supervision {
    /// Runs `service`. Returns only once it, or one of its tasks, has failed.
    pub async fn run(mut self, service: impl Future<Output = Result<(), BoxError>>) -> BoxError {
        let mut service = pin!(service);
        let contained = poll_fn(|context| {
            let polled = catch_unwind(AssertUnwindSafe(|| service.as_mut().poll(context)));
            polled.unwrap_or_else(|_| Poll::Ready(Err("the service has panicked".into())))
        });
        let beat = async {
            while self.beats.send(()).await.is_ok() {
                sleep(BEAT_INTERVAL).await;
            }
            pending().await
        };
        tokio::select! {
            Err(error) = contained => error,
            Some(panic) = self.panics.recv() => panic.into(),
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

    fn supervision() -> (Supervision, mpsc::Sender<JoinError>, mpsc::Receiver<()>) {
        let ((panicked, panics), (beats, heard)) = (mpsc::channel(1), mpsc::channel(1));
        (Supervision { panics, beats }, panicked, heard)
    }

    #[tokio::test(start_paused = true)]
    async fn errors_and_panics_end_a_service_and_success_does_not() {
        let failed = supervision().0.run(async { Err("no stamps".into()) }).await;
        assert_eq!(failed.to_string(), "no stamps");
        let panicked = supervision().0.run(async { panic!("out of ink") }).await;
        assert_eq!(panicked.to_string(), "the service has panicked");
        assert!(timeout(10 * SILENCE_MAX, supervision().0.run(async { Ok(()) })).await.is_err());

        let (supervision, panicked, _heard) = supervision();
        let task = tokio::spawn(async { panic!("out of paper") });
        panicked.send(task.await.unwrap_err()).await.unwrap();
        assert!(supervision.run(pending()).await.to_string().contains("out of paper"));
    }

    #[tokio::test(start_paused = true)]
    async fn a_thread_that_is_not_heard_refuses_clients_until_it_is() {
        let ((supervision, _, heard), is_refusing) = (supervision(), RefCell::new(Vec::new()));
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
