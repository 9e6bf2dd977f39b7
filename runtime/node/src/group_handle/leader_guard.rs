//! Leader guard: one term of this node's leadership of a group.

use std::time::Duration;

use polyraft_core::ids::Term;
use polyraft_core::status::{GroupStatus, Role};
use tokio::sync::broadcast::error::RecvError;
use tokio::time::timeout;

use crate::group_handle::GroupHandle;

/// How often a waiting call checks whether the cluster has removed this node, which no event of the group tells.
const GONE_POLL: Duration = Duration::from_secs(2);

/// Held while this node leads a group in one term. It ends with a new term, a lost quorum, a fault or rebuild of the
/// replica, the group's removal and the node's stop. Dropping it changes nothing.
///
/// A node that is paused or cut off learns of that late, so two guards may be held for a moment. Proposals through
/// [`LeaderGuard::group`] are safe all the same. For other systems, use [`LeaderGuard::term`] as a fencing token.
#[derive(Debug, Clone)]
pub struct LeaderGuard {
    group: GroupHandle,
    term: Term,
}

impl GroupHandle {
    /// Waits, without a deadline, until this node leads the group and has applied all that earlier leaders committed. It
    /// starts no election. `None` once the group is removed or this node serves it no more. A node whose disk has failed still
    /// serves through others, and waits on.
    ///
    /// # Cancellation
    /// Dropping the future is safe.
    ///
    /// # Examples
    /// Run this on every node. For the partitions of a topic, see [`TopicHandle::lead_in_rounds`](crate::TopicHandle::lead_in_rounds).
    ///
    /// ```
    /// # async fn run(group: polyraft::GroupHandle) {
    /// while let Some(leader) = group.lead().await {
    ///     let duty = async {
    ///         loop {
    ///             tokio::time::sleep(std::time::Duration::from_secs(1)).await;
    ///             if let Err(error) = leader.group().propose("expire old jobs").await {
    ///                 eprintln!("{error}");
    ///             }
    ///         }
    ///     };
    ///     leader.run(duty).await;
    /// }
    /// # }
    /// ```
    pub async fn lead(&self) -> Option<LeaderGuard> {
        let mut events = self.subscribe();
        while !self.group.is_gone() && !events.is_closed() {
            let status = self.status();
            if status.role != Role::Leader {
                let _ = timeout(GONE_POLL, events.recv()).await; // The status says what was missed.
                continue;
            }
            if let Some(guard) = self.lead_in(&status).await {
                return Some(guard);
            }
        }
        None
    }

    /// The guard for the term of a leader's `status`, once its log is applied; `None` if the leadership ends first.
    pub(crate) async fn lead_in(&self, status: &GroupStatus) -> Option<LeaderGuard> {
        let mut guard = LeaderGuard { group: self.clone(), term: status.term };
        guard.group.group.term = Some(status.term);
        guard.run(self.await_applied(status.last)).await?;
        Some(guard)
    }
}

impl LeaderGuard {
    /// The term. Each later leader of the group has a higher one.
    pub fn term(&self) -> Term {
        self.term
    }

    /// A handle whose proposals count only in this term: each is applied before anything that a later leader proposes, or
    /// never. They then get [`ProposeError::Deposed`](crate::ProposeError::Deposed).
    pub fn group(&self) -> &GroupHandle {
        &self.group
    }

    /// Whether this node still leads in this term, as far as it knows. Never waits.
    pub fn is_held(&self) -> bool {
        let status = self.group.status();
        (status.role, status.term) == (Role::Leader, self.term) && self.group.is_known()
    }

    /// Waits until the leadership has ended.
    ///
    /// # Cancellation
    /// Dropping the future is safe.
    pub async fn ended(&self) {
        let mut events = self.group.subscribe();
        while self.is_held() && events.recv().await != Err(RecvError::Closed) {}
    }

    /// Runs `duty` to its end, or drops it and returns `None` when the leadership ends first.
    ///
    /// # Cancellation
    /// Dropping the future drops `duty`.
    pub async fn run<T>(&self, duty: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            biased;
            () = self.ended() => None,
            done = duty => Some(done),
        }
    }
}
