//! Stuck replicas: finds those that apply nothing, although another replica of their group does.
//!
//! ```text
//! committed, and nothing applied for a while ─→ ask the other members for the next entry ─one has applied it→ wait as long again
//!                                                                                                            └→ stuck
//! ```
//!
//! Without entries, the same holds for a replica whose queries wait for a slice that does not end, while another one answers.
//!
//! Promise: a command that is slow on every replica makes none stuck, unless one takes twice as long as another.
//! Not here: what follows from it ([`super::step_aside`]).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use polyraft_core::cluster::cluster_version::WITH_SESSIONS;
use polyraft_core::cluster::leadership::Leadership;
use polyraft_core::ids::{GroupId, LogIndex, NodeId};
use polyraft_core::mutation::Mutation;
use polyraft_core::status::{Health, Role};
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
/// Election timeouts after which a machine's task is an outage.
const HUNG_TIMEOUTS: u32 = 5;
/// Election timeouts for which a leader must have reported a replica as unreachable.
const SILENT_TIMEOUTS: u32 = 2;

/// The replicas of one node that have entries to apply, or queries that wait.
#[derive(Default)]
pub(super) struct StuckReplicas {
    waiting: BTreeMap<GroupId, Waiting>,
    /// Each ends with its group, the task, and the node if that does better.
    probes: JoinSet<(GroupId, Task, Option<NodeId>)>,
    /// Since when their leaders report these as unreachable.
    silent: BTreeMap<GroupId, Moment>,
    doublings: u32,
    /// When a replica was stuck last, and when the wait doubled last.
    stuck_at: Moment,
    doubled_at: Moment,
    /// When one was last seen stuck for too long to be merely slow. Those that go on together with it were not slow either.
    hung_at: Moment,
}

/// The entry or the slice that a replica has yet to finish.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Task {
    applied: LogIndex,
    /// The slice for which queries wait; 0 for the entry after `applied`.
    slice: u64,
}

impl Task {
    /// `known` stays the task for as long as it has not ended, whatever has come behind it.
    fn of(cell: &GroupCell, known: Option<Self>) -> Option<Self> {
        let (applied, commit) = cell
            .with_status(|it| (it.health == Health::Healthy).then_some((it.applied, it.commit)))?;
        let slice = cell.awaited_slice.load(Relaxed);
        let has_queries = slice != 0 && !Mutation::WaitingQueriesIgnored.is_on();
        let of_queries = has_queries.then_some(Self { applied, slice });
        let of_entries = (commit > applied).then_some(Self { applied, slice: 0 });
        of_queries.filter(|task| known == Some(*task)).or(of_entries).or(of_queries)
    }

    /// The entry that a replica has applied if it does better.
    fn index(self) -> LogIndex {
        if self.slice == 0 { self.applied.next() } else { self.applied }
    }
}

struct Waiting {
    task: Task,
    /// When that was first seen.
    since: Moment,
    probes: usize,
    /// The nodes that do better, each with how long after `since` that was known.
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
        self.waiting.is_empty() && self.probes.is_empty() && self.silent.is_empty()
    }

    /// Takes in the answers, and forgets the groups that have left the node.
    pub fn begin_round(&mut self, parts: &NodeParts, now: Moment) {
        while let Some(Ok((group, task, node))) = self.probes.try_join_next() {
            let waiting = self.waiting.get_mut(&group);
            if let Some(waiting) = waiting.filter(|it| it.task == task) {
                waiting.probes = waiting.probes.saturating_sub(1);
                waiting.ahead.extend(node.map(|node| (node, now.since(waiting.since))));
            }
        }
        self.waiting.retain(|group, _| parts.directory.group(*group).is_some());
        self.silent.retain(|group, _| parts.directory.group(*group).is_some());
        if now.since(self.stuck_at) > CALM_TIMEOUTS * parts.election_timeout() {
            self.doublings = 0;
        }
    }

    /// The groups whose machines have been at one task for long, whatever other replicas do.
    pub fn hung(&self, parts: &NodeParts, now: Moment) -> Vec<GroupId> {
        let wait = HUNG_TIMEOUTS * parts.election_timeout();
        let hung = self.waiting.iter().filter(|(_, waiting)| now.since(waiting.since) >= wait);
        hung.map(|(group, _)| *group).collect()
    }

    /// Whether a replica that seems healthy has not answered its leader for a while. It learns of no commit, and so has no task.
    pub fn is_silent(
        &mut self,
        parts: &NodeParts,
        (group, cell): (GroupId, &GroupCell),
        led: Option<&Leadership>,
        now: Moment,
    ) -> bool {
        let is_silent = led.is_some_and(|led| {
            led.is_unreachable(parts.node)
                && parts.directory.fitness.conditions().reaches(led.leader)
                && !cell.has_left()
                && cell.with_status(|it| it.health == Health::Healthy && it.term <= led.term && it.configuration.is_voter(it.replica))
                // Nor is it a new replica beside a lost one.
                && led.replicas.iter().filter(|it| it.node == parts.node).count() == 1
        });
        if !is_silent {
            self.silent.remove(&group);
            return false;
        }
        now.since(*self.silent.entry(group).or_insert(now))
            >= SILENT_TIMEOUTS * parts.election_timeout()
    }

    /// A leader waits longer only if other nodes have trouble too. Otherwise it moves once, and its successor stays.
    fn doublings_of(&self, parts: &NodeParts, cell: &GroupCell) -> u32 {
        let calm = CALM_TIMEOUTS * parts.election_timeout();
        let leads_among_sound_nodes = self.doublings > 0
            && cell.with_status(|status| status.role == Role::Leader)
            && !parts.directory.fitness.conditions().has_peer_bypassed(calm);
        if leads_among_sound_nodes { 0 } else { self.doublings }
    }

    /// Looks at one replica. Returns the nodes that do better, if it is stuck.
    pub fn check(
        &mut self,
        parts: &NodeParts,
        (group, cell): (GroupId, &Arc<GroupCell>),
        now: Moment,
    ) -> Vec<NodeId> {
        let known = self.waiting.get(&group).map(|waiting| waiting.task);
        let task = Task::of(cell, known);
        if task != known
            && let Some(ended) = self.waiting.remove(&group)
            && ended.is_outdone(now)
            && ended.since > self.hung_at
            && ended.since >= self.doubled_at
        {
            (self.doublings, self.doubled_at) = (DOUBLINGS_MAX.min(self.doublings + 1), now);
        }
        let Some(task) = task.filter(|_| !cell.has_left() && !Mutation::StuckReplicaKept.is_on())
        else {
            return Vec::new();
        };
        let doublings = self.doublings_of(parts, cell);
        let wait = parts.election_timeout() * (1 << doublings);
        let new = || Waiting { task, since: now, probes: 0, ahead: BTreeMap::new() };
        let waiting = self.waiting.entry(group).or_insert_with(new);
        if waiting.is_outdone(now) {
            self.stuck_at = now;
            // The others have not had its query, which may be as slow there.
            if task.slice == 0 && now.since(waiting.since) >= 4 * wait {
                self.hung_at = now;
            }
            return waiting.ahead.keys().copied().collect();
        }
        // Machines often hang together, and clients write to some of them only once others have been bypassed.
        let has_company = self.stuck_at > Moment::START && now.since(self.stuck_at) < wait;
        let wait = if has_company && doublings == 0 { wait / 8 } else { wait };
        let is_due =
            waiting.probes == 0 && waiting.ahead.is_empty() && now.since(waiting.since) >= wait;
        if is_due && self.probes.len() < PROBES_MAX && parts.cluster_version() >= WITH_SESSIONS {
            let members = cell.with_status(|status| status.configuration.members.clone());
            for node in members.into_iter().map(|it| it.node).filter(|node| *node != parts.node) {
                let directory = parts.directory.clone();
                let router = GroupRouter::here(group, cell.clone(), directory, parts.clock.clone());
                waiting.probes += 1;
                self.probes.spawn(async move {
                    let has_applied = router.await_applied_on(node, task.index(), PROBE_WAIT).await;
                    (group, task, has_applied.then_some(node))
                });
            }
        }
        Vec::new()
    }
}
