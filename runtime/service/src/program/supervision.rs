//! Supervision: what becomes of a service that fails, panics or blocks.
//!
//! Promise: an error or a panic stops the node gracefully. A service that blocks the main thread, or all threads for tasks, counts as
//! refusing its clients, and a signal still ends the process.

use std::future::{pending, poll_fn};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::pin;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::task::Poll;
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::time::sleep;

use crate::node_command::BoxError;

/// Between two signs of life of the service's threads.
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
    pub beats: mpsc::SyncSender<()>,
}

impl Supervision {
    /// Runs `service`. Returns only once it, or one of its tasks, has failed.
    pub async fn run(self, service: impl Future<Output = Result<(), BoxError>>) -> BoxError {
        let beat = async {
            loop {
                // If the channel is full, the watcher has a beat to take.
                let _ = self.beats.try_send(());
                // As a task, so that the next beat needs a thread of the runtime too.
                if tokio::spawn(sleep(BEAT_INTERVAL)).await.is_err() {
                    return pending().await;
                }
            }
        };
        tokio::select! {
            Err(error) = contained("the service", service) => error,
            Some(error) = self.failure.wait() => error,
            never = beat => never,
        }
    }
}

/// Tells `refuse` whether the service has been silent for `silence_max`, until it is dropped. Blocks: a task could not run then.
pub(super) fn watch_threads(
    beats: &mpsc::Receiver<()>,
    (runtime, silence_max): (&Handle, Duration),
    refuse: impl Fn(Option<String>),
) {
    // Counted in intervals, so that a pause of the whole process is not the service's.
    let mut silence = Duration::ZERO;
    loop {
        silence = match beats.recv_timeout(BEAT_INTERVAL) {
            Ok(()) => Duration::ZERO,
            Err(RecvTimeoutError::Timeout) => silence + BEAT_INTERVAL,
            Err(RecvTimeoutError::Disconnected) => return,
        };
        // The thread that last read the sockets and timers may be blocked. The others sleep until a task wakes one to take that over.
        runtime.spawn(async {});
        let why = "its service blocks the main thread, or all threads for tasks";
        refuse((silence >= silence_max).then(|| why.to_owned()));
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::timeout;

    use super::*;

    fn supervision() -> (Supervision, mpsc::Receiver<()>) {
        let (beats, heard) = mpsc::sync_channel(1);
        (Supervision { failure: Failure::default(), beats }, heard)
    }

    #[tokio::test(start_paused = true)]
    async fn errors_and_panics_end_a_service_and_success_does_not() {
        let failed = supervision().0.run(async { Err("no stamps".into()) }).await;
        assert_eq!(failed.to_string(), "no stamps");
        let panicked = supervision().0.run(async { panic!("out of ink") }).await;
        assert_eq!(panicked.to_string(), "the service has panicked: out of ink");
        assert!(timeout(100 * BEAT_INTERVAL, supervision().0.run(async { Ok(()) })).await.is_err());

        let (supervision, _heard) = supervision();
        supervision.failure.set("out of paper".into());
        supervision.failure.set("a consequence".into());
        assert_eq!(supervision.run(pending()).await.to_string(), "out of paper");
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn a_blocked_thread_refuses_clients_until_it_runs_again() {
        for is_task in [false, true] {
            let (supervision, heard) = supervision();
            let (verdict, verdicts) = mpsc::channel();
            let refuse = move |why: Option<String>| verdict.send(why.is_some()).unwrap_or(());
            let runtime = Handle::current();
            let watcher = std::thread::spawn(move || {
                watch_threads(&heard, (&runtime, 2 * BEAT_INTERVAL), refuse)
            });
            let block_until = |is_refusing: bool, verdicts: mpsc::Receiver<bool>| {
                assert!(verdicts.iter().take(120).any(|it| it == is_refusing));
                verdicts
            };
            let service = async {
                let verdicts = match is_task {
                    true => tokio::spawn(async move { block_until(true, verdicts) }).await?,
                    false => block_until(true, verdicts),
                };
                tokio::task::spawn_blocking(move || block_until(false, verdicts)).await?;
                Err("both are seen".into())
            };
            assert_eq!(supervision.run(service).await.to_string(), "both are seen");
            watcher.join().unwrap();
        }
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn one_blocked_thread_of_two_stops_no_timer() {
        let ((_beats, heard), runtime) = (mpsc::sync_channel(1), Handle::current());
        std::thread::spawn(move || watch_threads(&heard, (&runtime, Duration::MAX), drop));
        let ((fire, fired), (block, blocks)) = (mpsc::channel(), tokio::sync::oneshot::channel());
        let blocked = tokio::spawn(async move {
            // A timer wakes it on the thread that reads the timers.
            sleep(BEAT_INTERVAL / 4).await;
            block.send(()).unwrap();
            fired.recv_timeout(60 * BEAT_INTERVAL)
        });
        blocks.await.unwrap();
        sleep(BEAT_INTERVAL / 4).await;
        let _ = fire.send(());
        assert_eq!(blocked.await.unwrap(), Ok(()));
    }
}
