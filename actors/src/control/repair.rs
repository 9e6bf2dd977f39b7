//! Repair: gives this node's damaged replicas a new state, once their sources are verified.
//!
//! ```text
//! the source reads all of its state ─┬─ a registry, and a quorum without this replica ─ReplaceReplica→ a new replica
//!                                    └─ otherwise, if its log is sound ─→ a snapshot replaces its state (`in_place`)
//! ```
//!
//! Promise: a damaged replica keeps its data while the source's copy is damaged too. It may have the only good copy of a block.
//! Only the source is verified: it sends the snapshot. The quorum may include another damaged replica, as a witness.

mod in_place;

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
/// Election timeouts for which a group must have needed a replica, before that is repaired in place. A witness votes by then.
const NEEDED_ELECTIONS: u32 = 7;
const NOT_NEEDED: &str = "it is being deleted, or its bad block is repaired";

/// Names the replicas that are to be replaced. A pass of the reconciler repeats those that still are.
pub(super) fn request(parts: &NodeParts, damaged: Vec<(GroupId, ReplicaId)>) {
    if !damaged.is_empty() {
        parts.slots.cluster.damaged.send_replace(damaged.into_iter().collect());
    }
}

/// Has a repair run for each damaged replica, with or without a registry.
pub(super) fn wake(parts: &NodeParts) {
    if parts.directory.damaged().iter().any(|(_, cell)| needs_repair(cell)) {
        parts.slots.cluster.damaged.send_modify(|_| {});
    }
}

fn needs_repair(cell: &GroupCell) -> bool {
    cell.is_damaged() && cell.supports_snapshots()
}

/// Runs one repair for each damaged replica.
pub(super) async fn run(parts: Arc<NodeParts>) {
    let mut woken = parts.slots.cluster.damaged.subscribe();
    let pace = Mutex::new(Pace::new(parts.settings.balance.bytes_per_second));
    let limits = Arc::new(Limits { calls: Semaphore::new(CALLS_MAX), pace });
    let mut repairs = JoinSet::<()>::new();
    let mut begun = BTreeMap::<GroupId, AbortHandle>::new();
    while woken.changed().await.is_ok() {
        while let Some(ended) = repairs.try_join_next() {
            if let Err(error) = ended {
                tracing::error!(%error, "a repair has failed, and begins again");
            }
        }
        begun.retain(|_, task| !task.is_finished());
        for (group, cell) in parts.directory.damaged() {
            if needs_repair(&cell) {
                begun.entry(group).or_insert_with(|| {
                    repairs.spawn(Repair::new(parts.clone(), limits.clone(), group, cell).run())
                });
            }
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
    cell: Arc<GroupCell>,
    /// Since when the group has had no quorum without this replica.
    needed_since: Option<Instant>,
    /// The next step of the source's scrub; `None` at its end.
    next: Option<Scrub>,
    /// The node whose copy is read, and when it answered last.
    last_read: Option<(NodeId, Instant)>,
}

impl Repair {
    fn new(
        parts: Arc<NodeParts>,
        limits: Arc<Limits>,
        group: GroupId,
        cell: Arc<GroupCell>,
    ) -> Self {
        Self { parts, limits, group, cell, needed_since: None, next: None, last_read: None }
    }

    /// Tries until the replica is repaired or gone.
    async fn run(mut self) {
        let mut logged = None;
        let mut pause = PAUSE;
        // The leader's lease may rest on this replica's last answer.
        sleep(self.parts.settings.read_lease).await;
        // Damage that keeps coming back must not keep the disks busy.
        sleep((PAUSE * ((1 << self.cell.repairs().min(16)) - 1)).min(PAUSE_MAX)).await;
        while self.is_due() {
            let leader = self.leader();
            let outcome = self.attempt().await;
            let is_refused = matches!(outcome, Err(Refused(_)));
            pause = if is_refused { (2 * pause).min(PAUSE_MAX) } else { PAUSE };
            if let Err(why) = outcome
                && logged.as_ref() != Some(&why)
            {
                tracing::warn!(group = %self.group, %why, "a damaged replica is kept for now");
                logged = Some(why);
            }
            let until = Instant::now() + pause;
            sleep(PAUSE).await;
            while Instant::now() < until && self.leader() == leader && self.is_due() {
                sleep(PAUSE).await;
            }
        }
    }

    /// Whether the replica is still here, and damaged.
    fn is_due(&self) -> bool {
        let here = self.parts.directory.group(self.group);
        here.is_some_and(|it| Arc::ptr_eq(&it, &self.cell)) && self.cell.is_damaged()
    }

    fn check_due(&self) -> Outcome<()> {
        if self.is_due() { Ok(()) } else { Err(Unavailable(NOT_NEEDED.into())) }
    }

    /// The replica's id, if the reconciler has asked to replace it. The cell of an unreadable one has 0.
    fn requested(&self) -> Option<ReplicaId> {
        let stored = self.cell.with_status(|status| status.replica);
        let requested = self.parts.slots.cluster.damaged.borrow();
        let replica = *requested.get(&self.group)?;
        (stored == replica || stored.get() == 0).then_some(replica)
    }

    fn leader(&self) -> Option<NodeId> {
        self.parts.directory.leaders.of(self.group).map(|led| led.leader)
    }

    fn check_store(&self, replica: ReplicaId) -> Outcome<()> {
        if self.parts.storage_failure().is_some() {
            return Err(Unavailable("its store has failed".into()));
        }
        let admitted =
            self.parts.store_damage().admit_repair(self.group, replica, self.cell.repairs());
        admitted.map_err(|why| Unavailable(why.into()))
    }

    /// `Ok` also if there is nothing to do but wait.
    async fn attempt(&mut self) -> Outcome<()> {
        let parts = &self.parts;
        let is_needed = !parts.directory.leaders.has_quorum_without(self.group, parts.node);
        self.needed_since = is_needed.then(|| self.needed_since.unwrap_or_else(Instant::now));
        let needed_for = self.needed_since.map(|since| since.elapsed());
        let is_irreplaceable = !parts.cluster.map().has_registry()
            || needed_for >= Some(parts.election_timeout() * NEEDED_ELECTIONS);
        if is_irreplaceable && self.may_repair_in_place() {
            return self.repair_in_place().await;
        }
        match self.requested() {
            Some(replica) => self.replace(replica).await,
            None if parts.cluster.map().has_registry() => Ok(()),
            None => Err(Refused("only a cluster with a registry can replace it".into())),
        }
    }

    async fn replace(&mut self, replica: ReplicaId) -> Outcome<()> {
        self.check_store(replica)?;
        let leader = self.leader().ok_or_else(|| Unavailable("no leader is reported".into()))?;
        self.verify(leader).await?;
        let (parts, group) = (&self.parts, self.group);
        let _turn = self.limits.calls.acquire().await;
        if !self.is_spared(&self.cell).await {
            return Err(Unavailable("the other replicas have no quorum".into()));
        }
        if self.leader() != Some(leader) {
            return Err(Unavailable("the leader has changed".into()));
        }
        self.check_due()?;
        // The verification may have taken hours.
        self.check_store(replica)?;
        registry_client::tell(parts, Command::ReplaceReplica { group, replica }).await?;
        parts.slots.cluster.damaged.send_modify(|requested| _ = requested.remove(&group));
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
        if Mutation::SourceUnverified.is_on() {
            return Ok(());
        }
        if self.last_read.is_none_or(|(node, at)| node != source || at.elapsed() > READ_AGE_MAX) {
            tracing::info!(%group, %source, "verifying the source of a repair");
            self.next = Some(scrub::first_step(group));
            self.last_read = Some((source, Instant::now()));
        }
        while let Some(step) = self.next.clone() {
            self.check_due()?;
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
