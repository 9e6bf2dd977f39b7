//! Repair: has the registry replace this node's damaged replicas, once their sources are verified.
//!
//! ```text
//! reconciler ─request→ the leader reads all of its state → a quorum without this replica → ReplaceReplica → registry
//! ```
//!
//! Promise: a damaged replica keeps its data while the leader's copy is damaged too. It may have the only good copy of a block.
//! Only the leader is verified: it sends the snapshot. The quorum may include another damaged replica, as a witness.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use polyraft_core::cluster::registry::{Command, REGISTRY_GROUP};
use polyraft_core::ids::{GroupId, NodeId, ReplicaId};
use polyraft_core::maintenance::proto::Scrub;
use polyraft_core::mutation::Mutation;
use polyraft_core::snapshot::pace::Pace;
use tokio::sync::{Mutex, Semaphore};
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{Instant, sleep};

use crate::control::maintenance::{Outcome, Refused, Unavailable};
use crate::control::registry_client::{self, ANSWER_MAX};
use crate::control::scrub;
use crate::directory::GroupCell;
use crate::directory::router::GroupRouter;
use crate::node::node_parts::NodeParts;

/// Repairs that call other nodes at the same time.
const CALLS_MAX: usize = 32;
/// Between two attempts.
const PAUSE: Duration = Duration::from_secs(1);
/// The pause doubles with each refusal, up to this. A refusal ends with another leader, an upgrade, or a repair of the source.
const PAUSE_MAX: Duration = Duration::from_secs(5 * 60);
/// A read of the source that has ended or paused for longer begins again.
const READ_AGE_MAX: Duration = Duration::from_secs(10 * 60);
const NOT_NEEDED: &str = "it is being deleted, or its bad block is repaired";

/// Names the replicas that are to be replaced. A pass of the reconciler repeats those that still are.
pub(super) fn request(parts: &NodeParts, damaged: Vec<(GroupId, ReplicaId)>) {
    if !damaged.is_empty() {
        parts.slots.cluster.damaged.send_replace(damaged);
    }
}

/// Runs one repair for each replica that is requested.
pub(super) async fn run(parts: Arc<NodeParts>) {
    let mut requested = parts.slots.cluster.damaged.subscribe();
    let pace = Mutex::new(Pace::new(parts.settings.balance.bytes_per_second));
    let limits = Arc::new(Limits { calls: Semaphore::new(CALLS_MAX), pace });
    let mut repairs = JoinSet::<()>::new();
    let mut begun = BTreeMap::<(GroupId, ReplicaId), AbortHandle>::new();
    while requested.changed().await.is_ok() {
        while let Some(ended) = repairs.try_join_next() {
            if let Err(error) = ended {
                tracing::error!(%error, "a repair has failed, and begins again");
            }
        }
        begun.retain(|_, task| !task.is_finished());
        for &(group, replica) in requested.borrow_and_update().iter() {
            begun.entry((group, replica)).or_insert_with(|| {
                let (parts, limits) = (parts.clone(), limits.clone());
                let repair = Repair { parts, limits, group, replica, next: None, last_read: None };
                repairs.spawn(repair.run())
            });
        }
    }
}

/// What the repairs of a node share.
struct Limits {
    calls: Semaphore,
    /// Held during the pause that a step costs.
    pace: Mutex<Pace>,
}

struct Repair {
    parts: Arc<NodeParts>,
    limits: Arc<Limits>,
    group: GroupId,
    replica: ReplicaId,
    /// The next step of the source's scrub; `None` at its end.
    next: Option<Scrub>,
    /// The node whose copy is read, and when it answered last.
    last_read: Option<(NodeId, Instant)>,
}

impl Repair {
    /// Tries until the registry has agreed, or the replica is gone.
    async fn run(mut self) {
        let mut logged = None;
        let mut pause = PAUSE;
        // The leader's lease may rest on this replica's last answer.
        sleep(self.parts.settings.read_lease).await;
        while let Some(cell) = self.cell() {
            let leader = self.leader();
            let Err(why) = self.attempt(cell).await else { return };
            pause = if matches!(why, Refused(_)) { (2 * pause).min(PAUSE_MAX) } else { PAUSE };
            if logged.as_ref() != Some(&why) {
                tracing::warn!(group = %self.group, %why, "a damaged replica is kept for now");
                logged = Some(why);
            }
            let until = Instant::now() + pause;
            sleep(PAUSE).await;
            while Instant::now() < until && self.leader() == leader && self.cell().is_some() {
                sleep(PAUSE).await;
            }
        }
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

    fn check_store(&self) -> Outcome<()> {
        if self.parts.storage_failure().is_some() {
            return Err(Unavailable("its store has failed".into()));
        }
        let admitted = self.parts.store_damage().admit_repair(self.group, self.replica);
        admitted.map_err(|why| Unavailable(why.into()))
    }

    async fn attempt(&mut self, cell: Arc<GroupCell>) -> Outcome<()> {
        self.check_store()?;
        let leader = self.leader().ok_or_else(|| Unavailable("no leader is reported".into()))?;
        if !Mutation::SourceUnverified.is_on() {
            self.verify(leader).await?;
        }
        let (parts, group, replica) = (&self.parts, self.group, self.replica);
        let _turn = self.limits.calls.acquire().await;
        if !self.is_spared(&cell).await {
            return Err(Unavailable("the other replicas have no quorum".into()));
        }
        if self.leader() != Some(leader) {
            return Err(Unavailable("the leader has changed".into()));
        }
        self.cell().ok_or_else(|| Unavailable(NOT_NEEDED.into()))?;
        // The verification may have taken hours.
        self.check_store()?;
        registry_client::tell(parts, Command::ReplaceReplica { group, replica }).await?;
        Ok(())
    }

    /// Whether a quorum confirms a read while this replica is silent. Of two witnesses that need each other, only one can pass.
    async fn is_spared(&self, cell: &Arc<GroupCell>) -> bool {
        let (parts, group) = (&self.parts, self.group);
        let asked = parts.clock.now();
        // The read runs even while this replica votes: it wakes an idle leader, which then contacts its witnesses.
        let is_served = if group == REGISTRY_GROUP {
            registry_client::follow(parts).await.is_ok()
        } else {
            let (directory, clock) = (parts.directory.clone(), parts.clock.clone());
            GroupRouter::here(group, cell.clone(), directory, clock).is_served(ANSWER_MAX).await
        };
        let sent_at = cell.witness().sent_at;
        let was_silent = sent_at.is_none_or(|at| asked.since(at) > parts.election_timeout());
        // A witness that lacks compacted entries confirms reads too, but can commit nothing.
        is_served && was_silent && parts.directory.leaders.has_quorum_without(group, parts.node)
    }

    /// Has a node scrub its copy, or the rest of it, at the rate of snapshots.
    async fn verify(&mut self, source: NodeId) -> Outcome<()> {
        let group = self.group;
        if self.last_read.is_none_or(|(node, at)| node != source || at.elapsed() > READ_AGE_MAX) {
            tracing::info!(%group, %source, "verifying the source of a repair");
            self.next = Some(scrub::first_step(group));
            self.last_read = Some((source, Instant::now()));
        }
        while let Some(step) = self.next.clone() {
            self.cell().ok_or_else(|| Unavailable(NOT_NEEDED.into()))?;
            let _turn = self.limits.calls.acquire().await;
            let read = scrub::ask(&self.parts, source, step).await?;
            let mut pace = self.limits.pace.lock().await;
            scrub::pay(&self.parts, &mut pace, read.bytes).await;
            self.next = scrub::verdict(source, group, read)?;
            self.last_read = Some((source, Instant::now()));
        }
        Ok(())
    }
}
