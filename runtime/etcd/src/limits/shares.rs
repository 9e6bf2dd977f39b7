//! Shares: costly work that keyspaces take turns at.
//!
//! ```text
//! a request ─waits behind those of its keyspace→ the keyspace's share ─waits behind other keyspaces→ runs
//! ```
//!
//! Promise: a keyspace has only its share in the common queue, however many of its requests wait. A request that is dropped
//! while it waits costs nothing.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::Duration;

use polyraft::GroupId;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tonic::Status;

use super::Limit;

/// The limits of one kind of work on a node.
pub(crate) struct Shares {
    limit: Limit,
    /// The work in messages, as in "snapshots".
    what: &'static str,
    /// Units in use at once, for one keyspace and for all.
    units: (usize, usize),
    /// Turns that run or wait for one keyspace.
    admitted_max: usize,
    all: Arc<Semaphore>,
    by_keyspace: Mutex<HashMap<GroupId, Weak<Semaphore>>>,
}

/// The right to run, until it is dropped.
#[derive(Debug)]
pub(crate) struct Turn([OwnedSemaphorePermit; 2]);

impl Turn {
    /// Adds the units of another turn of the same keyspace.
    pub fn merge(&mut self, other: Self) {
        self.0.iter_mut().zip(other.0).for_each(|(own, other)| own.merge(other));
    }

    /// Whether others may be waiting for these units: one that waits has taken all that were free.
    pub fn is_wanted(&self) -> bool {
        self.0.iter().any(|permit| permit.semaphore().available_permits() == 0)
    }

    /// Gives back all units beyond the given number.
    pub fn shrink_to(&mut self, units: u32) {
        for permit in &mut self.0 {
            drop(permit.split(permit.num_permits().saturating_sub(units as usize)));
        }
    }
}

impl Shares {
    pub fn new(
        limit: Limit,
        what: &'static str,
        units: (usize, usize),
        admitted_max: usize,
    ) -> Self {
        let (all, by_keyspace) = (Arc::new(Semaphore::new(units.1)), Mutex::default());
        Self { limit, what, units, admitted_max, all, by_keyspace }
    }

    /// Waits for a turn. Refuses at once if too many of this keyspace wait.
    pub async fn turn(&self, keyspace: GroupId) -> Result<Turn, Status> {
        self.turn_of(keyspace, 1).await
    }

    /// The same for a turn of several units.
    async fn turn_of(&self, keyspace: GroupId, units: u32) -> Result<Turn, Status> {
        let own = self.share_of(keyspace);
        // Every request that runs or waits holds one reference.
        if Arc::strong_count(&own) > self.admitted_max {
            let Self { limit, what, admitted_max, .. } = self;
            return Err(limit.refuse(format!(
                "polyraft: a keyspace has at most {admitted_max} {what} at once on a node"
            )));
        }
        let open = "nobody closes it";
        let own = own.acquire_many_owned(units).await.expect(open);
        Ok(Turn([own, self.all.clone().acquire_many_owned(units).await.expect(open)]))
    }

    /// The same, but it waits only for the given time, and is then refused with this message.
    pub async fn turn_within(
        &self,
        keyspace: GroupId,
        (units, wait): (u32, Duration),
        refusal: impl FnOnce() -> String,
    ) -> Result<Turn, Status> {
        let turn = tokio::time::timeout(wait, self.turn_of(keyspace, units)).await;
        turn.unwrap_or_else(|_| Err(self.limit.refuse(refusal())))
    }

    /// A turn, if enough units are free now.
    pub fn try_turn(&self, keyspace: GroupId, units: u32) -> Option<Turn> {
        let own = self.share_of(keyspace).try_acquire_many_owned(units).ok()?;
        Some(Turn([own, self.all.clone().try_acquire_many_owned(units).ok()?]))
    }

    /// The same for what lasts too long to be waited for.
    pub fn turn_now(&self, keyspace: GroupId, units: u32) -> Result<Turn, Status> {
        let Self { limit, what, units: (each, all), .. } = self;
        self.try_turn(keyspace, units).ok_or_else(|| {
            limit.refuse(format!(
                "polyraft: a node serves at most {each} {what} of a keyspace, and {all} in all"
            ))
        })
    }

    /// Runs `work` on a thread that may block, in this keyspace's turn.
    pub async fn run<T: Send + 'static>(
        &self,
        keyspace: GroupId,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Status> {
        blocking(self.turn(keyspace).await?, work).await
    }

    fn share_of(&self, keyspace: GroupId) -> Arc<Semaphore> {
        let mut shares = self.by_keyspace.lock().unwrap_or_else(PoisonError::into_inner);
        shares.get(&keyspace).and_then(Weak::upgrade).unwrap_or_else(|| {
            let share = Arc::new(Semaphore::new(self.units.0));
            shares.retain(|_, other| other.strong_count() > 0);
            shares.insert(keyspace, Arc::downgrade(&share));
            share
        })
    }
}

/// Runs `work` on a thread that may block. `turn` is held until the work ends, even if its client has gone.
pub(crate) async fn blocking<T: Send + 'static>(
    turn: impl Send + 'static,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Status> {
    let done = tokio::task::spawn_blocking(move || {
        let _turn = turn;
        work()
    });
    done.await.map_err(|_| Status::internal("polyraft: the request was interrupted"))
}

#[cfg(test)]
mod tests {
    use std::pin::{Pin, pin};
    use std::task::{Context, Poll, Waker};

    use super::*;

    fn poll<F: Future>(future: Pin<&mut F>) -> Poll<F::Output> {
        future.poll(&mut Context::from_waker(Waker::noop()))
    }

    #[test]
    fn a_greedy_keyspace_waits_for_itself_and_is_refused_by_name() {
        let (shares, [a, b]) =
            (Shares::new(Limit::Reads, "tests", (1, 1), 10), [1, 2].map(GroupId::new));
        let Poll::Ready(Ok(first)) = poll(pin!(shares.turn(a))) else { panic!("nothing runs") };
        let mut waiting: Vec<_> = (1..10).map(|_| Box::pin(shares.turn(a))).collect();
        assert!(waiting.iter_mut().all(|turn| poll(turn.as_mut()).is_pending()));
        let Poll::Ready(Err(refused)) = poll(pin!(shares.turn(a))) else { panic!("it is let in") };
        assert_eq!(
            refused.message(),
            "polyraft: a keyspace has at most 10 tests at once on a node"
        );
        let mut other = pin!(shares.turn(b));
        assert!(poll(other.as_mut()).is_pending());
        drop(first);
        assert!(poll(waiting[0].as_mut()).is_pending());
        assert!(
            matches!(poll(other), Poll::Ready(Ok(_))),
            "it is next, before nine that came earlier"
        );
        drop(waiting);
        assert!(
            matches!(poll(pin!(shares.turn(a))), Poll::Ready(Ok(_))),
            "those that left cost nothing"
        );
    }
}
