//! Tasks: the service's work that runs beside it, and that a stop waits for.
//!
//! Promise: a task's error or panic is the program's, during a stop too. No task outlives the host.

use std::sync::{Arc, Weak};
use std::time::Duration;

use polyraft::with_causes;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::time::timeout;

use super::supervision::{Failure, contained};
use crate::listener::DRAIN_MAX;
use crate::node_command::{BoxError, LOG_TARGET};

/// What a task gets beyond the listeners' own bound.
const DRAIN_SLACK: Duration = Duration::from_millis(500);

pub(super) struct Tasks {
    runtime: Handle,
    /// Each task has a receiver, and is dropped when the sender is.
    running: Weak<watch::Sender<()>>,
    failure: Failure,
}

impl Tasks {
    /// The future waits for `stopped`, and then for the tasks. They are dropped with it.
    pub fn new(
        failure: Failure,
        stopped: impl Future<Output = ()> + Send + 'static,
    ) -> (Self, impl Future<Output = ()> + Send + 'static) {
        let running = Arc::new(watch::Sender::new(()));
        let tasks = Self { runtime: Handle::current(), running: Arc::downgrade(&running), failure };
        (tasks, async move {
            stopped.await;
            if timeout(DRAIN_MAX + DRAIN_SLACK, running.closed()).await.is_err() {
                let tasks = running.receiver_count();
                tracing::warn!(target: LOG_TARGET, tasks, "tasks of the service do not end, and are dropped");
            }
        })
    }

    /// After the stop nothing runs any more.
    pub fn spawn(&self, task: impl Future<Output = Result<(), BoxError>> + Send + 'static) {
        let Some(mut running) = self.running.upgrade().map(|it| it.subscribe()) else { return };
        let failure = self.failure.clone();
        self.runtime.spawn(async move {
            let ended = tokio::select! {
                ended = contained("a task of the service", task) => ended,
                _ = running.changed() => return,
            };
            if let Err(error) = ended {
                let error = with_causes(&*error);
                tracing::error!(target: LOG_TARGET, error, "a task of the service has failed");
                failure.set(error);
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use tokio::sync::oneshot;
    use tokio::time::{Instant, sleep};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_stop_waits_for_a_task_and_keeps_its_panic() {
        let failure = Failure::default();
        let (tasks, drained) = Tasks::new(failure.clone(), async {});
        tasks.spawn(async {
            sleep(DRAIN_MAX / 2).await;
            panic!("out of paper")
        });
        drained.await;
        let failure = failure.first().unwrap().to_string();
        assert_eq!(failure, "a task of the service has panicked: out of paper");
    }

    #[tokio::test(start_paused = true)]
    async fn a_task_that_does_not_end_is_dropped() {
        let (tasks, drained) = Tasks::new(Failure::default(), async {});
        let ((held, dropped), start) = (oneshot::channel::<()>(), Instant::now());
        tasks.spawn(async move {
            let _held = held;
            pending().await
        });
        drained.await;
        assert!(dropped.await.is_err());
        assert_eq!(start.elapsed(), DRAIN_MAX + DRAIN_SLACK);
    }
}
