//! Thread pings: show that every actor which was woken before a ping has been polled.
//!
//! ```text
//! ping ─wakes→ a task on the thread ─spawns→ another one, which answers
//! ```
//!
//! An arbiter has one queue for the tasks that other threads have woken, and one for the rest. A ping passes both.
//! The watchdog's pings pass only the second, and overtake a backlog in the first.

use actix::ArbiterHandle;
use tokio::sync::mpsc;
use tokio::sync::oneshot::{self, error::TryRecvError};

/// Its tasks end with it.
pub(super) struct ThreadPings {
    threads: Vec<mpsc::Sender<oneshot::Sender<()>>>,
    /// Each is given by dropping its sender.
    answers: Vec<oneshot::Receiver<()>>,
    is_sent: bool,
}

impl ThreadPings {
    pub fn of(arbiters: impl IntoIterator<Item = ArbiterHandle>) -> Self {
        let listen = |arbiter: ArbiterHandle| {
            let (thread, mut pings) = mpsc::channel::<oneshot::Sender<()>>(1);
            arbiter.spawn(async move {
                while let Some(reply) = pings.recv().await {
                    actix::spawn(async move { drop(reply) });
                }
            });
            thread
        };
        Self {
            threads: arbiters.into_iter().map(listen).collect(),
            answers: Vec::new(),
            is_sent: false,
        }
    }

    /// Pings all threads, unless the last ping is still out.
    pub fn send(&mut self) {
        if !std::mem::replace(&mut self.is_sent, true) {
            for thread in &self.threads {
                let (reply, answer) = oneshot::channel();
                self.answers.extend(thread.try_send(reply).ok().map(|()| answer));
            }
        }
    }

    /// True once for each ping, when all threads have answered it.
    pub fn take_answer(&mut self) -> bool {
        self.answers.retain_mut(|answer| answer.try_recv() == Err(TryRecvError::Empty));
        self.answers.is_empty() && std::mem::take(&mut self.is_sent)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
    use std::task::Poll;
    use std::time::Duration;

    use actix::{Arbiter, System};

    use super::*;

    /// Method: a task that is always ready keeps the thread from the tasks that this one wakes, as a load does.
    #[test]
    fn a_ping_does_not_overtake_the_tasks_that_were_woken_before() {
        const TASKS: usize = 5_000;
        System::new().block_on(async {
            let (arbiter, steps) = (Arbiter::new(), Arc::new(AtomicUsize::new(0)));
            let mut pings = ThreadPings::of([arbiter.handle()]);
            let start = |_| {
                let ((wake, woken), steps) = (oneshot::channel::<()>(), steps.clone());
                arbiter.spawn(async move {
                    steps.fetch_add(1, SeqCst);
                    let _ = woken.await;
                    steps.fetch_add(1, SeqCst);
                });
                wake
            };
            let wakes: Vec<_> = (0..TASKS).map(start).collect();
            while steps.load(SeqCst) < TASKS {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
            arbiter.spawn(std::future::poll_fn(|task| {
                task.waker().wake_by_ref();
                Poll::Pending
            }));
            assert!(!pings.take_answer(), "none was sent");
            drop(wakes);
            pings.send();
            while !pings.take_answer() {
                tokio::task::yield_now().await;
            }
            assert_eq!(steps.load(SeqCst), 2 * TASKS);
            arbiter.stop();
        });
    }
}
