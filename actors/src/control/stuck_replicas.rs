//! Stuck replicas: finds those that apply nothing, although another replica of their group does.
//!
//! ```text
//! committed, and nothing applied for a while ─→ ask the other members for the next entry ─one has applied it→ wait as long again
//!                                                                                                            └→ stuck
//! ```
//!
//! Promise: a command that is slow on every replica makes none stuck, unless one takes twice as long as another.
//! Not here: what follows from it ([`super::step_aside`]).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use polyraft_core::cluster::cluster_version::WITH_SESSIONS;
use polyraft_core::ids::{GroupId, LogIndex, NodeId};
use polyraft_core::mutation::Mutation;
use polyraft_core::status::Health;
use polyraft_core::time::Moment;
use tokio::task::JoinSet;

use crate::directory::GroupCell;
use crate::directory::router::GroupRouter;
use crate::node::node_parts::NodeParts;

/// Questions that wait for their answers. They share the node's limit with the calls of its clients.
const PROBES_MAX: usize = 2_048;
/// How long a question waits. Then it is asked again.
const PROBE_WAIT: Duration = Duration::from_secs(10);
/// How often the wait doubles after replicas were stuck only briefly, as on starved processors.
const DOUBLINGS_MAX: u32 = 4;
/// Election timeouts without a stuck replica after which the wait is short again.
const CALM_TIMEOUTS: u32 = 60;

/// The replicas of one node that have entries to apply.
#[derive(Default)]
pub(super) struct StuckReplicas {
    waiting: BTreeMap<GroupId, Waiting>,
    /// Each ends with its group, the entry, and the node if that has applied it.
    probes: JoinSet<(GroupId, LogIndex, Option<NodeId>)>,
    doublings: u32,
    /// When a replica was stuck last, and when the wait doubled last.
    stuck_at: Moment,
    doubled_at: Moment,
}

struct Waiting {
    applied: LogIndex,
    /// When that was first seen.
    since: Moment,
    probes: usize,
    /// The nodes that have applied the next entry, each with how long after `since` that was known.
    ahead: BTreeMap<NodeId, Duration>,
}

impl Waiting {
    fn is_outdone(&self, now: Moment) -> bool {
        self.ahead.values().any(|took| now.since(self.since) >= 2 * *took)
    }
}

impl StuckReplicas {
    /// Whether no replica is watched.
    pub fn is_idle(&self) -> bool {
        self.waiting.is_empty() && self.probes.is_empty()
    }

    /// Takes in the answers, and forgets the groups that have left the node.
    pub fn begin_round(&mut self, parts: &NodeParts, now: Moment) {
        while let Some(Ok((group, index, node))) = self.probes.try_join_next() {
            let waiting = self.waiting.get_mut(&group);
            if let Some(waiting) = waiting.filter(|it| it.applied.next() == index) {
                waiting.probes = waiting.probes.saturating_sub(1);
                waiting.ahead.extend(node.map(|node| (node, now.since(waiting.since))));
            }
        }
        self.waiting.retain(|group, _| parts.directory.group(*group).is_some());
        if now.since(self.stuck_at) > CALM_TIMEOUTS * parts.election_timeout() {
            self.doublings = 0;
        }
    }

    /// Looks at one replica. Returns the nodes that do better, if it is stuck.
    pub fn check(
        &mut self,
        parts: &NodeParts,
        (group, cell): (GroupId, &Arc<GroupCell>),
        now: Moment,
    ) -> Vec<NodeId> {
        let (applied, has_work) = cell
            .with_status(|it| (it.applied, it.health == Health::Healthy && it.commit > it.applied));
        let wait = parts.election_timeout() * (1 << self.doublings);
        if self.waiting.get(&group).is_some_and(|it| it.applied != applied || !has_work)
            && let Some(ended) = self.waiting.remove(&group)
            && ended.is_outdone(now)
            && now.since(ended.since) < 4 * wait
            && ended.since >= self.doubled_at
        {
            (self.doublings, self.doubled_at) = (DOUBLINGS_MAX.min(self.doublings + 1), now);
        }
        if !has_work || cell.has_left() || Mutation::StuckReplicaKept.is_on() {
            return Vec::new();
        }
        let new = || Waiting { applied, since: now, probes: 0, ahead: BTreeMap::new() };
        let waiting = self.waiting.entry(group).or_insert_with(new);
        if waiting.is_outdone(now) {
            self.stuck_at = now;
            return waiting.ahead.keys().copied().collect();
        }
        let is_due =
            waiting.probes == 0 && waiting.ahead.is_empty() && now.since(waiting.since) >= wait;
        if is_due && self.probes.len() < PROBES_MAX && parts.cluster_version() >= WITH_SESSIONS {
            let members = cell.with_status(|status| status.configuration.members.clone());
            for node in members.into_iter().map(|it| it.node).filter(|node| *node != parts.node) {
                let (directory, index) = (parts.directory.clone(), applied.next());
                let router = GroupRouter::here(group, cell.clone(), directory, parts.clock.clone());
                waiting.probes += 1;
                self.probes.spawn(async move {
                    let has_applied = router.await_applied_on(node, index, PROBE_WAIT).await;
                    (group, index, has_applied.then_some(node))
                });
            }
        }
        Vec::new()
    }
}
