//! Repair: has the registry replace this node's damaged replicas, once their sources are verified.
//!
//! ```text
//! reconciler ─request→ the leader reads all of its state → a quorum serves the group → ReplaceReplica → registry
//! ```
//!
//! Promise: a damaged replica keeps its data while the leader's copy is damaged too. It may have the only good copy of a block.
//! Only the leader is verified: it sends the snapshot, and to take another damaged follower out now would cost the quorum.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use polyraft_core::cluster::registry::{Command, REGISTRY_GROUP};
use polyraft_core::ids::{GroupId, NodeId, ReplicaId};
use polyraft_core::maintenance::full_read::FullRead;
use polyraft_core::maintenance::proto::call::Kind;
use polyraft_core::maintenance::proto::{Hash, Hashed};
use polyraft_core::mutation::Mutation;
use tokio::sync::{Mutex, Semaphore};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use crate::control::maintenance::{self, Outcome, Refused, Unavailable};
use crate::control::registry_client::{self, ANSWER_MAX};
use crate::directory::GroupCell;
use crate::directory::router::GroupRouter;
use crate::node::node_parts::NodeParts;

/// Repairs that call other nodes at the same time.
const CALLS_MAX: usize = 32;
/// Between two attempts.
const PAUSE: Duration = Duration::from_secs(1);
/// A read of the source that has ended or paused for longer begins again.
const READ_AGE_MAX: Duration = Duration::from_secs(10 * 60);
/// How the error of the default `OwnStorage::visit_rows` ends, also from a node of release 0.1.2.
const SHOWS_NO_ROWS: &str = "show its rows: it is not implemented";

/// Names the replicas that are to be replaced. A pass of the reconciler repeats those that still are.
pub(super) fn request(parts: &NodeParts, damaged: Vec<(GroupId, ReplicaId)>) {
    if !damaged.is_empty() {
        parts.slots.cluster.damaged.send_replace(damaged);
    }
}

/// Runs one repair for each replica that is requested.
pub(super) async fn run(parts: Arc<NodeParts>) {
    let mut requested = parts.slots.cluster.damaged.subscribe();
    let limits = Arc::new(Limits { calls: Semaphore::new(CALLS_MAX), rate: Mutex::new(()) });
    let (mut repairs, mut begun) = (JoinSet::new(), BTreeSet::new());
    while requested.changed().await.is_ok() {
        while let Some(Ok(ended)) = repairs.try_join_next() {
            begun.remove(&ended);
        }
        for &(group, replica) in requested.borrow_and_update().iter() {
            if begun.insert((group, replica)) {
                let (parts, limits) = (parts.clone(), limits.clone());
                let (read, last_read) = Default::default();
                repairs.spawn(Repair { parts, limits, group, replica, read, last_read }.run());
            }
        }
    }
}

/// What the repairs of a node share.
struct Limits {
    calls: Semaphore,
    /// Held during the pause that a range costs.
    rate: Mutex<()>,
}

struct Repair {
    parts: Arc<NodeParts>,
    limits: Arc<Limits>,
    group: GroupId,
    replica: ReplicaId,
    read: FullRead,
    /// The node whose copy is read, and when it answered last.
    last_read: Option<(NodeId, Instant)>,
}

impl Repair {
    /// Tries until the registry has agreed, or the replica is gone.
    async fn run(mut self) -> (GroupId, ReplicaId) {
        let mut logged = String::new();
        while let Some(cell) = self.cell() {
            let Err(why) = self.attempt(cell).await.map_err(|why| why.to_string()) else { break };
            if why != logged {
                tracing::warn!(group = %self.group, why, "a damaged replica is kept for now");
                logged = why;
            }
            sleep(PAUSE).await;
        }
        (self.group, self.replica)
    }

    /// The damaged replica, while it is here. The id of an unreadable one is 0.
    fn cell(&self) -> Option<Arc<GroupCell>> {
        let cell = self.parts.directory.group(self.group).filter(|cell| cell.is_damaged())?;
        let stored = cell.with_status(|status| status.replica);
        (stored == self.replica || stored.get() == 0).then_some(cell)
    }

    fn leader(&self) -> Option<NodeId> {
        self.parts.directory.leaders.of(self.group).map(|led| led.leader)
    }

    async fn attempt(&mut self, cell: Arc<GroupCell>) -> Outcome<()> {
        let leader = self.leader().ok_or_else(|| Unavailable("no leader is reported".into()))?;
        if !Mutation::SourceUnverified.is_on() {
            self.verify(leader).await?;
        }
        let (parts, group, replica) = (&self.parts, self.group, self.replica);
        let any = GroupRouter::here(group, cell, parts.directory.clone(), parts.clock.clone());
        let _turn = self.limits.calls.acquire().await;
        // The registry shows its quorum by taking the command.
        if group != REGISTRY_GROUP && !any.is_served(ANSWER_MAX).await {
            return Err(Unavailable("the other replicas have no quorum".into()));
        }
        if self.leader() != Some(leader) {
            return Err(Unavailable("the leader has changed".into()));
        }
        registry_client::tell(parts, Command::ReplaceReplica { group, replica }).await?;
        Ok(())
    }

    /// Has a node read its copy, or the rest of it. Damage takes that replica out of service.
    async fn verify(&mut self, source: NodeId) -> Outcome<()> {
        let group = self.group;
        if group == REGISTRY_GROUP {
            return registry_client::read_all_of(&self.parts, source).await.map_err(Unavailable);
        }
        if self.last_read.is_none_or(|(node, at)| node != source || at.elapsed() > READ_AGE_MAX) {
            tracing::info!(%group, %source, "verifying the source of a repair");
            (self.read, self.last_read) = (FullRead::default(), Some((source, Instant::now())));
        }
        while let Some(question) = self.read.question(group) {
            self.cell().ok_or_else(|| Unavailable("it is being deleted".into()))?;
            match self.ask(source, question).await {
                Err(Refused(why)) if why.ends_with(SHOWS_NO_ROWS) => {
                    tracing::warn!(%group, why, "the source of a repair cannot be verified");
                    break;
                }
                range => self.read.take(range?),
            }
            self.last_read = Some((source, Instant::now()));
        }
        Ok(())
    }

    /// One range, at the rate of snapshots.
    async fn ask(&self, source: NodeId, question: Hash) -> Outcome<Hashed> {
        let _turn = self.limits.calls.acquire().await;
        let answer = maintenance::call(&self.parts, source, Kind::Hash(question)).await?;
        let other = || Unavailable(format!("node {source} answers something else"));
        let range = answer.hashed.ok_or_else(other)?;
        let rate = self.parts.settings.balance.bytes_per_second.max(1);
        let _paying = self.limits.rate.lock().await;
        sleep(Duration::from_secs_f64(range.bytes as f64 / rate as f64)).await;
        Ok(range)
    }
}
