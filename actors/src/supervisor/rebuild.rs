//! Rebuild: starts one group's three actors from storage.
//!
//! ```text
//! end the old ones → OpenState (behind their flushes) → a pending import → Restore (behind their appends)
//!     → Replica → Applier, Group, Batcher → registered, published
//! ```
//!
//! Promise: nothing of an earlier incarnation can change the state or the log after a new incarnation has read
//! them: both reads queue behind whatever the earlier one left with the flusher and the log writer.

mod bad_entries;
mod new_machine;
mod own_storage;
mod salvage;

use std::sync::Arc;

use polyraft_core::apply::executor::ApplyFault;
use polyraft_core::entry::CompactionPoint;
use polyraft_core::failpoint::{self, Step};
use polyraft_core::ids::{GroupId, Incarnation, LogIndex, ReplicaId};
use polyraft_core::mutation::Mutation;
use polyraft_core::ports::state_machine::ApplyError;
use polyraft_core::ports::{
    Cut, GroupAppend, GroupIdentity, GroupState, Jump, RestoredLog, StateFlush, StorageError,
};
use polyraft_core::raft::replica::{Replica, ReplicaConfig};
use polyraft_core::status::GroupStatus;
use tokio::sync::oneshot;

use self::new_machine::NewMachine;
use crate::apply::machine_lease::MachineLease;
use crate::apply::scheduler::ApplyScheduler;
use crate::directory::{GroupAddrs, GroupCell};
use crate::group::applier::{Applier, ApplierPorts};
use crate::group::batcher::{Batcher, BatcherPorts};
use crate::group::{Group, GroupPorts, GroupReplica};
use crate::messages::disk::{CreateGroup, Flush, OpenState, RemoveState, Restore};
use crate::messages::group::{BatcherMail, GroupMail};
use crate::messages::snapshot::InstallSnapshot;
use crate::messages::tick::RegisterGroup;
use crate::node::node_parts::{FaultCollectorMailbox, NodeActors, NodeParts};
use crate::proposals::proposal_trace::TraceOutlet;
use crate::runtime::address::Address;
use crate::runtime::guard::DownGuard;
use crate::runtime::inbox::OwnInbox;
use crate::runtime::mailbox::{ActorKind, deliver_fact};
use crate::runtime::next_tick::NextTick;
use crate::runtime::spawner::{Place, Prepared, prepare};

/// Why a group has no new incarnation.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RebuildError {
    /// The log writer, the flusher or the supervisor died meanwhile: try again.
    #[error("interrupted by the death of another actor")]
    Interrupted,
    /// What is on disk cannot be used.
    #[error(transparent)]
    Storage(#[from] StorageError),
    /// What is on disk contradicts itself.
    #[error("the log and the state do not fit together: {0}")]
    Inconsistent(String),
    /// The machine's own storage could not be imported or destroyed.
    #[error("the machine's own storage cannot be imported or destroyed")]
    OwnStorage(#[source] ApplyError),
    /// A recovery could not apply what is left of a damaged log.
    #[error("the rest of its damaged log cannot be applied")]
    Salvage(#[from] ApplyFault),
}

impl RebuildError {
    /// Whether the group's data is damaged.
    pub(crate) fn is_damage(&self) -> bool {
        match self {
            Self::Interrupted | Self::OwnStorage(_) => false,
            Self::Storage(error) => error.is_damage(),
            Self::Inconsistent(_) | Self::Salvage(_) => true,
        }
    }
}

/// A snapshot that was received, to be installed between two incarnations.
#[derive(Debug, Clone)]
pub(crate) struct Installation {
    /// Its number.
    pub copy: u64,
    pub cut: Cut,
    /// Set if the snapshot creates the replica.
    pub create: Option<GroupIdentity>,
    /// Set by a recovery, in the place of a snapshot.
    pub jump: Option<Box<Jump>>,
}

/// Ends the group's earlier incarnation, if any, and starts the next one: from a snapshot if there is one that is
/// ahead, whose last entry is then returned.
pub(crate) async fn rebuild(
    parts: Arc<NodeParts>,
    actors: NodeActors,
    cell: Arc<GroupCell>,
    group: GroupId,
    incarnation: Incarnation,
    collector: Address<dyn FaultCollectorMailbox>,
    snapshot: Option<Installation>,
) -> Result<Option<LogIndex>, RebuildError> {
    cell.retire();
    cell.until_unused().await;
    let (installed, create) = match snapshot {
        Some(snapshot) => install_if_ahead(&parts, &actors, (group, &cell), snapshot).await?,
        None => (None, None),
    };
    if cell.is_damaged() && !cell.is_out() {
        return Err(RebuildError::Inconsistent("its repair was interrupted".into()));
    }
    let state = open_state(&actors, group).await?;
    // Before the first command, which could append to a bad block.
    parts.heed_store_damage();
    if let Some(cut) = state.cut() {
        begin_log_at(&actors, group, cut, create).await?;
        cell.mark_stored();
    }
    let (state, clean_up) = own_storage::import(&parts, &cell, group, state).await?;
    failpoint::hit(Step::GroupRestore).map_err(StorageError::from)?;
    let applied = state.durable_applied();
    let restored = bad_entries::restore_repaired(&parts, &actors, (group, &cell), applied).await?;
    failpoint::pass(Step::GroupRestored);
    let mut replica = replica(&parts, group, restored, applied)?;
    let machine = new_machine::make(&parts, &cell, group).await?;
    replica.track_in_sync(parts.settings.in_sync, parts.settings.tick);
    // A leader's lease may rest on the last answer of an earlier incarnation, or of a witness.
    let has_voted = cell.witness().sent_at.is_some();
    if cell.has_run() || has_voted {
        replica.resume(&cell.status_to_resume(parts.node));
    }
    // Those that die after this will find the new incarnation in its cell, and be replaced there.
    if !actors.are_all_alive() {
        return Err(RebuildError::Interrupted);
    }
    let start = GroupStart { parts, actors, cell, group, incarnation, collector };
    start.start_actors(replica, machine, state, clean_up);
    Ok(installed)
}

/// Whether a snapshot has entries that the replica has not committed. One that repairs its state need only reach its log.
pub(crate) fn is_ahead(cut: &Cut, cell: &GroupCell) -> bool {
    let first_useful = cell.repair_from().unwrap_or(cell.status().commit.next());
    cut.applied >= first_useful || Mutation::OldSnapshotInstalled.is_on()
}

/// Deletes all that a group stored, once its actors are gone: its log last, by which the next start would still know
/// of it.
pub(crate) async fn remove(
    parts: &Arc<NodeParts>,
    actors: &NodeActors,
    cell: &Arc<GroupCell>,
    group: GroupId,
    replica: ReplicaId,
) -> Result<(), RebuildError> {
    cell.until_unused().await;
    let (reply, removed) = oneshot::channel();
    deliver_fact(&actors.flusher, RemoveState { group, reply });
    removed.await.map_err(|_| RebuildError::Interrupted)??;
    own_storage::destroy(parts, cell, group).await?;
    append(actors, GroupAppend::removal(group, replica)).await
}

/// Returns the last entry of what was installed, and the replica to create, if any.
async fn install_if_ahead(
    parts: &Arc<NodeParts>,
    actors: &NodeActors,
    (group, cell): (GroupId, &Arc<GroupCell>),
    Installation { copy, cut, mut create, jump }: Installation,
) -> Result<(Option<LogIndex>, Option<GroupIdentity>), RebuildError> {
    let from = jump.as_ref().map(|jump| jump.from);
    let salvaged = from.filter(|last| cell.awaits_salvage(*last));
    if !is_ahead(&cut, cell)
        || salvaged.is_none() && from.is_some_and(|it| it != cell.status().last)
    {
        return Ok((None, create));
    }
    if let Some(last) = salvaged {
        salvage::apply_up_to(parts, actors, (group, cell), last).await?;
        create = identity_if_quarantined(actors, group, cell).await?;
    }
    if Mutation::LogDroppedFirst.is_on() {
        begin_log_at(actors, group, cut.clone(), create.clone()).await?;
    }
    let installed = cut.applied;
    install(actors, group, copy, cut, jump).await?;
    // A recovery's jump keeps the rows.
    if from.is_none() && cell.note_repaired() {
        parts.fencing.gate(group).forget_stop();
        cell.forget_bad_entries();
    } else if salvaged.is_some() {
        // A snapshot that is on its way would be of the group as it was.
        cell.end_wait_for_repair();
        cell.note_log_repaired();
    }
    Ok((Some(installed), create))
}

async fn install(
    actors: &NodeActors,
    group: GroupId,
    copy: u64,
    cut: Cut,
    jump: Option<Box<Jump>>,
) -> Result<(), RebuildError> {
    let (reply, installed) = oneshot::channel();
    deliver_fact(&actors.flusher, InstallSnapshot { group, copy, cut, jump, reply });
    Ok(installed.await.map_err(|_| RebuildError::Interrupted)??)
}

/// The log of a group whose state came from a snapshot begins behind its cut, unless it reaches further. To say
/// so twice is harmless.
async fn begin_log_at(
    actors: &NodeActors,
    group: GroupId,
    cut: Cut,
    create: Option<GroupIdentity>,
) -> Result<(), RebuildError> {
    let compact = Some(CompactionPoint { index: cut.applied, term: cut.term });
    let configuration = Some(cut.configuration);
    append(actors, GroupAppend { create, configuration, compact, ..GroupAppend::empty(group) })
        .await
}

/// A quarantined log takes appends only once it is created again.
async fn identity_if_quarantined(
    actors: &NodeActors,
    group: GroupId,
    cell: &GroupCell,
) -> Result<Option<GroupIdentity>, RebuildError> {
    match restore(actors, group, LogIndex::new(u64::MAX)).await {
        Err(error) if error.is_damage() => {
            let GroupStatus { name, replica, .. } = cell.status();
            Ok(Some(GroupIdentity { name: name.to_string(), replica }))
        }
        restored => restored.map(|_| None),
    }
}

async fn append(actors: &NodeActors, append: GroupAppend) -> Result<(), RebuildError> {
    let (reply, written) = oneshot::channel();
    deliver_fact(&actors.log_writer, CreateGroup { append, reply });
    Ok(written.await.map_err(|_| RebuildError::Interrupted)??)
}

async fn open_state(
    actors: &NodeActors,
    group: GroupId,
) -> Result<Box<dyn GroupState>, RebuildError> {
    let (reply, opened) = oneshot::channel();
    deliver_fact(&actors.flusher, OpenState { group, reply });
    Ok(opened.await.map_err(|_| RebuildError::Interrupted)??)
}

pub(super) async fn restore(
    actors: &NodeActors,
    group: GroupId,
    applied: LogIndex,
) -> Result<RestoredLog, RebuildError> {
    let (reply, restored) = oneshot::channel();
    deliver_fact(&actors.log_writer, Restore { group, applied, reply });
    Ok(restored.await.map_err(|_| RebuildError::Interrupted)??)
}

pub(super) fn replica(
    parts: &NodeParts,
    group: GroupId,
    restored: RestoredLog,
    applied: LogIndex,
) -> Result<GroupReplica, RebuildError> {
    if applied < restored.compacted.index || applied > restored.last {
        let (from, to) = (restored.compacted.index, restored.last);
        let what = format!("applied {applied} is not within the log ({from}, {to}]");
        return Err(RebuildError::Inconsistent(what));
    }
    let settings = &parts.settings;
    let config = ReplicaConfig {
        group,
        election_ticks: settings.election_ticks,
        heartbeat_ticks: settings.heartbeat_ticks,
        seed: parts.entropy.next_u64(),
        tail_bytes_max: settings.tail_bytes_max,
        apply_in_flight_bytes_max: settings.apply_in_flight_bytes_max,
        apply_backlog_bytes_max: settings.apply_backlog_bytes_max,
        append_in_flight_bytes_max: settings.append_in_flight_bytes_max,
        retention: settings.retention,
        read_lease: settings.read_lease,
        stands_first: campaigns_first(&restored, group),
    };
    Replica::new(config, restored, applied)
        .map_err(|error| RebuildError::Inconsistent(error.to_string()))
}

/// Spreads first leaders over the members: the group's id picks one. The registry gives a preferred leader that place.
fn campaigns_first(restored: &RestoredLog, group: GroupId) -> bool {
    let voters = &restored.configuration.voters;
    let len = voters.len().max(1) as u64;
    voters.get((group.get() % len) as usize) == Some(&restored.identity.replica)
}

/// What the three actors of one incarnation share.
struct GroupStart {
    parts: Arc<NodeParts>,
    actors: NodeActors,
    cell: Arc<GroupCell>,
    group: GroupId,
    incarnation: Incarnation,
    collector: Address<dyn FaultCollectorMailbox>,
}

impl GroupStart {
    /// The three know each other, so their addresses are made before any of them starts.
    fn start_actors(
        self,
        replica: GroupReplica,
        machine: NewMachine,
        state: Box<dyn GroupState>,
        clean_up: Option<StateFlush>,
    ) {
        let group = prepare::<Group>(ActorKind::Group);
        let batcher = prepare::<Batcher>(ActorKind::Batcher);
        let applier = prepare::<Applier>(ActorKind::Applier);
        let woken = &self.parts.slots.woken_inboxes;
        let group_inbox = OwnInbox::listed_in(woken.clone(), self.group);
        let batcher_inbox = OwnInbox::listed_in(woken.clone(), self.group);
        let identity = (self.group, self.incarnation);
        let addrs = GroupAddrs {
            group_inbox: group_inbox.address(),
            batcher_inbox: batcher_inbox.address(),
            group: group.addr.clone().into(),
            batcher: batcher.addr.clone().into(),
            applier: applier.addr.clone().into(),
            next_tick: Arc::new(NextTick::new(self.group, self.parts.slots.ticks.clone())),
            desk: ApplyScheduler::new(
                identity,
                &*state,
                self.parts.settings.applier,
                self.parts.slots.write_buffers.charge(self.parts.settings.memory_bytes / 8),
            ),
            machine: MachineLease::default(),
        };
        if let Some(flush) = clean_up {
            let done = applier.addr.clone().recipient();
            deliver_fact(&self.actors.flusher, Flush { flush, done });
        }
        self.start_applier(applier, &addrs, machine, state, &replica.status());
        self.start_batcher(batcher, batcher_inbox, &addrs);
        self.start_group(group, group_inbox, &addrs, replica);
        let to = addrs.group.recipient();
        let next = addrs.next_tick.clone();
        let register = RegisterGroup { group: self.group, to, next };
        deliver_fact(&self.actors.tick, register);
        self.cell.set_addrs(Some(addrs));
    }

    fn guard(&self, actor: ActorKind) -> DownGuard {
        let down = self.collector.recipient();
        DownGuard::new(actor, Some(self.group), self.incarnation, down)
    }

    fn start_applier(
        &self,
        prepared: Prepared<Applier>,
        addrs: &GroupAddrs,
        new: NewMachine,
        state: Box<dyn GroupState>,
        restored: &GroupStatus,
    ) {
        let (last, fence) =
            (restored.last, self.parts.fencing.of_replica(self.group, restored.replica));
        let (parts, group, guard) =
            (self.parts.clone(), self.group, self.guard(ActorKind::Applier));
        let lease = addrs.machine.clone();
        let ports = ApplierPorts {
            workers: parts.workers.clone(),
            clock: parts.clock.clone(),
            flusher: self.actors.flusher.clone().recipient(),
            cell: self.cell.clone(),
            applied: addrs.group.recipient(),
            failed: self.collector.recipient(),
            metrics: parts.slots.metrics.clone(),
        };
        let scheduler = addrs.desk.clone();
        prepared.start(&*self.parts.spawner, Place::Shard(group), move |ctx| {
            let machine = lease.lend(new.machine);
            drop(new.in_use); // The lease has taken its place.
            let executor = parts.new_executor((group, &ports.cell), state, machine);
            let executor = executor.behind_log(last, fence);
            Applier::new(scheduler, executor, ports, guard, ctx)
        });
    }

    fn start_batcher(
        &self,
        prepared: Prepared<Batcher>,
        inbox: OwnInbox<BatcherMail>,
        addrs: &GroupAddrs,
    ) {
        let (parts, group, guard) =
            (self.parts.clone(), self.group, self.guard(ActorKind::Batcher));
        let ports = BatcherPorts {
            group: addrs.group_inbox.clone(),
            hold: addrs.applier.recipient(),
            directory: parts.directory.clone(),
            cell: self.cell.clone(),
            clock: parts.clock.clone(),
            traces: self.traces(),
            batching: parts.new_batching(),
            compression: parts.settings.compression,
            metrics: parts.slots.metrics.clone(),
        };
        prepared.start(&*self.parts.spawner, Place::Shard(group), move |_| {
            let first_request = parts.entropy.next_u64() >> 1;
            Batcher::new(group, parts.batching(), ports, inbox, first_request, guard)
        });
    }

    fn traces(&self) -> Option<TraceOutlet> {
        let parts = &self.parts;
        parts.traces.clone().map(|sink| TraceOutlet {
            sink,
            clock: parts.clock.clone(),
            node: parts.node,
            group: self.group,
        })
    }

    fn start_group(
        &self,
        prepared: Prepared<Group>,
        inbox: OwnInbox<GroupMail>,
        addrs: &GroupAddrs,
        replica: GroupReplica,
    ) {
        let (parts, group, guard) = (self.parts.clone(), self.group, self.guard(ActorKind::Group));
        let ports = GroupPorts {
            log: self.actors.appends.clone(),
            reader: self.actors.reader.clone(),
            workers: parts.workers.clone(),
            clock: parts.clock.clone(),
            log_progress: parts.log_progress.clone(),
            next_tick: addrs.next_tick.clone(),
            desk: addrs.desk.clone(),
            directory: parts.directory.clone(),
            log_share: parts.settings.log_share,
            log_budget: parts.slots.logs.charge(parts.settings.log_share.bytes as usize),
            memory: parts.slots.entries.charge(parts.settings.memory_bytes / 8),
            cell: self.cell.clone(),
            leader_changed: addrs.batcher.recipient(),
            in_sync_changed: addrs.batcher.recipient(),
            refused: addrs.batcher.recipient(),
            failed: self.collector.recipient(),
            stale: Some(self.collector.recipient()),
            metrics: parts.slots.metrics.clone(),
        };
        prepared.start(&*self.parts.spawner, Place::Shard(group), move |_| {
            Group::new(
                (parts.node, group),
                replica,
                ports,
                inbox,
                parts.settings.read_deadline,
                guard,
            )
        });
    }
}
