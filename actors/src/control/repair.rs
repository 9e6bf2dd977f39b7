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
use polyraft_core::maintenance::comparison::{RANGE_BYTES, ROWS_MAX};
use polyraft_core::maintenance::proto::Hash;
use polyraft_core::maintenance::proto::call::Kind;
use polyraft_core::mutation::Mutation;
use tokio::sync::{Mutex, Semaphore};
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::control::maintenance::{self, Outcome, Refused, Unavailable, positions};
use crate::control::registry_client::{self, ANSWER_MAX};
use crate::directory::GroupCell;
use crate::directory::router::GroupRouter;
use crate::node::node_parts::NodeParts;

/// Repairs that call other nodes at the same time.
const CALLS_MAX: usize = 32;
/// Between two attempts.
const PAUSE: Duration = Duration::from_secs(1);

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
                repairs.spawn(Repair { parts, limits, group, replica, verified: None }.run());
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
    /// The node whose copy has been read to its end.
    verified: Option<NodeId>,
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
        [self.replica, ReplicaId::NONE].contains(&stored).then_some(cell)
    }

    fn leader(&self) -> Option<NodeId> {
        self.parts.directory.leaders.of(self.group).map(|led| led.leader)
    }

    async fn attempt(&mut self, cell: Arc<GroupCell>) -> Outcome<()> {
        let leader = self.leader().ok_or_else(|| Unavailable("no leader is reported".into()))?;
        if self.verified != Some(leader) && !Mutation::SourceUnverified.is_on() {
            self.verify(leader).await?;
        }
        self.verified = Some(leader);
        let (parts, group, replica) = (&self.parts, self.group, self.replica);
        let any = GroupRouter::here(group, cell, parts.directory.clone(), parts.clock.clone());
        // The registry shows its quorum by taking the command.
        if group != REGISTRY_GROUP && !any.is_served(ANSWER_MAX).await {
            return Err(Unavailable("the other replicas have no quorum".into()));
        }
        let _turn = self.limits.calls.acquire().await;
        if self.leader() != Some(leader) {
            return Err(Unavailable("the leader has changed".into()));
        }
        registry_client::tell(parts, Command::ReplaceReplica { group, replica }).await?;
        Ok(())
    }

    /// Has a node read its copy. Damage takes that replica out of service before the node answers.
    async fn verify(&self, source: NodeId) -> Outcome<()> {
        let (parts, group) = (&self.parts, self.group);
        if group == REGISTRY_GROUP {
            return registry_client::read_all_of(parts, source).await.map_err(Unavailable);
        }
        let why = match self.read_state(source).await {
            Err(Refused(why)) => why,
            read => return read,
        };
        let (replicas, _) = positions::of_group(parts, group, false).await;
        if !replicas.serving().any(|(node, _)| node == source) {
            return Err(Refused(why));
        }
        // A machine with its own storage need not show its rows.
        tracing::warn!(%group, why, "a damaged replica is replaced from a source that cannot be verified");
        Ok(())
    }

    /// All rows and state files, at the rate of snapshots.
    async fn read_state(&self, source: NodeId) -> Outcome<()> {
        let rate = self.parts.settings.balance.bytes_per_second.max(1);
        let mut question = Hash { group: self.group.get(), rows_max: ROWS_MAX, ..Hash::default() };
        while self.cell().is_some() {
            let _turn = self.limits.calls.acquire().await;
            let answer = maintenance::call(&self.parts, source, Kind::Hash(question.clone())).await;
            let other = || Unavailable(format!("node {source} answers something else"));
            let range = answer?.hashed.ok_or_else(other)?;
            let _paying = self.limits.rate.lock().await;
            sleep(Duration::from_secs_f64(range.bytes as f64 / rate as f64)).await;
            if range.rows < ROWS_MAX && range.bytes < RANGE_BYTES {
                return Ok(());
            }
            question.after = range.last;
        }
        Err(Unavailable("it is being deleted".into()))
    }
}
