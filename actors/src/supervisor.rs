//! Supervisor: whatever died is rebuilt from storage, and a crash loop is taken out of service.
//!
//! ```text
//! Down, and every interval → supervise: what should run and does not?
//!     log writer  → start again on the journal it left, introduce it to every group
//!     flusher, tick, link, watchdog → start again, introduce it to its users
//!     group, batcher or applier → end the other two, rebuild all three (with backoff)
//! ```
//!
//! It is level-triggered: `Down` only triggers a check. A supervisor's own next incarnation
//! therefore needs to know nothing of the one before, and is started by that one's drop.
//!
//! Promise: a group that was marked `Faulted` stays out until the node restarts, its damage is repaired, or the registry decides
//! about the command that stopped it. Others never notice.
//! Not here: what a group restores (`rebuild`), and when a damaged replica still votes (`witness`).

pub mod actor_target;
pub mod fault_collector;
pub mod rebuild;
mod removal;
mod witness;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use actix::prelude::*;
use polyraft_core::entry::Configuration;
use polyraft_core::error::with_causes;
use polyraft_core::failpoint::{self, Step};
use polyraft_core::ids::{GroupId, Incarnation, LogIndex, NodeId};
use polyraft_core::status::{GroupEvent, Health, initial_status};
use polyraft_core::time::Moment;
use tokio::sync::oneshot;
use tokio::task::JoinSet;

use crate::control::reconciler::Reconciler;
use crate::directory::GroupCell;
use crate::directory::creation::{AskedBy, CreateAndStart};
use crate::disk::log_writer::{LogWriter, LogWriterPorts};
use crate::disk::state_flusher::StateFlusher;
use crate::link::peer_link::PeerLink;
use crate::messages::disk::CreateGroup;
use crate::messages::group::{FlushTick, FlusherReplaced, LogWriterReplaced};
use crate::messages::reconciler::CheckAlive;
use crate::messages::supervisor::{
    BootstrapDue, GroupStored, InstallGroup, RemoveGroup, StorageFailed, Supervise,
};
use crate::messages::tick::{RegisterGroup, RegisterLink};
use crate::node::node_parts::{FaultCollectorMailbox, NodeActors, NodeParts};
use crate::runtime::address::Address;
use crate::runtime::guard::{Down, DownGuard, Kill, KillMode};
use crate::runtime::mailbox::{ActorKind, deliver_fact, messages, offer};
use crate::runtime::spawner::{Place, prepare, start};
use crate::snapshot::transfer::SnapshotTransfer;
use crate::supervisor::fault_collector::FaultCollector;
use crate::supervisor::rebuild::{Installation, RebuildError};
use crate::supervisor::removal::FailedRemoval;
use crate::timer::tick::Tick;
use crate::timer::watchdog::{ArbiterStalls, PING_INTERVAL_DEFAULT, Watchdog};

messages!(Check);

/// To itself: check all actors, behind everything that is already in the mailbox.
struct Check;

/// Deaths in a row, each soon after the last, after which a group is quarantined (RT-5).
const DEATHS_IN_A_ROW_MAX: u32 = 12;
/// A death this long after the one before begins a new row. Well above the longest pause: replicas that
/// die of the same entry keep each other from electing the leader that makes them apply it again.
const HEALTHY_UPTIME: Duration = Duration::from_secs(60);
/// Pause before the second incarnation in a row; doubles up to [`BACKOFF_MAX`].
const BACKOFF_MIN: Duration = Duration::from_millis(10);
/// Between two checks of all groups while none of them changes: deaths are reported, and this is in case one was not.
const FULL_CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// From the report of a death to the second check.
const SECOND_CHECK_DELAY: Duration = Duration::from_millis(5);
/// Longest pause.
const BACKOFF_MAX: Duration = Duration::from_secs(5);

/// The deaths of one group, each without progress since the one before.
#[derive(Debug, Clone, Copy, Default)]
struct Row {
    deaths: u32,
    last: Moment,
    reached: LogIndex,
}

impl Row {
    /// Counts a death of a group that had applied up to `applied`. A machine that panics at an entry
    /// never gets beyond it; an incarnation that got further than any before, or lasted, ends the row.
    fn add(&mut self, now: Moment, applied: LogIndex) -> u32 {
        if applied > self.reached || now.since(self.last) > HEALTHY_UPTIME {
            self.deaths = 0;
        }
        self.reached = self.reached.max(applied);
        self.deaths += 1;
        self.last = now;
        self.deaths
    }
}

/// The actor.
pub struct Supervisor {
    parts: Arc<NodeParts>,
    rows: BTreeMap<GroupId, Row>,
    rebuilding: BTreeMap<GroupId, Incarnation>,
    /// Groups whose replica is being deleted.
    removing: BTreeSet<GroupId>,
    failed_removals: BTreeMap<GroupId, FailedRemoval>,
    /// Groups that died of another actor's death, which is no fault of theirs.
    excused: BTreeSet<GroupId>,
    /// The task of each damaged replica. It must be dropped before anything else writes that replica's log.
    witnesses: BTreeMap<GroupId, JoinSet<()>>,
    next_incarnation: u64,
    flushed_at: Moment,
    will_check: bool,
    /// How often groups had changed when all of them were checked, and when that was.
    seen: (u64, Moment),
}

/// Starts a node's supervisor, which starts everything else.
pub fn start_supervisor(parts: &Arc<NodeParts>) -> Addr<Supervisor> {
    parts.begin_heartbeats();
    parts.heed_node_fence();
    let for_actor = parts.clone();
    let place = Place::Supervisor;
    let addr = start(&*parts.spawner, place, ActorKind::Supervisor, move |_| Supervisor {
        // Incarnations are numbered so that no two supervisors can give the same number.
        next_incarnation: for_actor.entropy.next_u64() >> 1,
        parts: for_actor,
        rows: BTreeMap::new(),
        rebuilding: BTreeMap::new(),
        removing: BTreeSet::new(),
        failed_removals: BTreeMap::new(),
        excused: BTreeSet::new(),
        witnesses: BTreeMap::new(),
        flushed_at: Moment::START,
        will_check: false,
        seen: (0, Moment::START),
    });
    parts.set_supervisor(addr.clone().into());
    if let Some(bootstrapper) = &parts.founder {
        bootstrapper.set_supervisor(addr.clone().recipient());
    }
    addr
}

/// The node's fault collector, started by the first supervisor.
fn collector(parts: &Arc<NodeParts>) -> Address<dyn FaultCollectorMailbox> {
    parts.collector(|| {
        let for_actor = parts.clone();
        let new = move |_: &mut _| FaultCollector::new(for_actor);
        start(&*parts.spawner, Place::Supervisor, ActorKind::Supervisor, new).into()
    })
}

impl Supervisor {
    fn guard(&mut self, actor: ActorKind) -> DownGuard {
        self.next_incarnation += 1;
        let incarnation = Incarnation::new(self.next_incarnation);
        DownGuard::new(actor, None, incarnation, collector(&self.parts).recipient())
    }

    /// One check serves all requests that arrive meanwhile: thousands of groups may be created or end together.
    fn check_soon(&mut self, ctx: &mut Context<Self>) {
        if !std::mem::replace(&mut self.will_check, true) {
            ctx.notify(Check);
        }
    }

    /// Checks the groups only if one of them has changed, or it `is_asked`.
    fn supervise(&mut self, is_asked: bool, ctx: &mut Context<Self>) {
        if self.parts.is_stopping() || self.parts.storage_failure().is_some() {
            return;
        }
        let Some(actors) = self.node_actors() else { return };
        self.check_links(&actors);
        self.check_snapshot_transfer();
        self.check_reconciler();
        self.check_watchdog();
        let (now, changes) = (self.parts.clock.now(), self.parts.directory.changes());
        if !is_asked && self.seen.0 == changes && now.since(self.seen.1) < FULL_CHECK_INTERVAL {
            return;
        }
        for (group, cell) in self.parts.directory.groups() {
            self.check_group(group, &cell, now, &actors, ctx);
        }
        if self.flush_all(now) {
            self.seen = (changes, now);
        }
    }

    /// Takes the next step to the node's first groups, and creates those that may be.
    fn step_bootstrap(&mut self, is_due: bool) {
        let Some(bootstrapper) = self.parts.founder.clone() else { return };
        if self.parts.is_stopping() {
            return;
        }
        for message in bootstrapper.step(&self.parts.bootstrap_ports(), is_due) {
            self.create(message);
        }
    }

    /// What waits for the disk is no part of the supervisor: a group that becomes durable after this
    /// supervisor died is its successor's to start.
    fn create(&mut self, message: CreateAndStart) {
        let CreateAndStart { create, cell, asked_by } = message;
        let group = create.append.group;
        let Some(actors) = self.node_actors() else {
            return self.parts.directory.remove_group(group);
        };
        let CreateGroup { append, reply } = create;
        if cell.is_stored() {
            // An earlier log writer wrote it, and could not say so.
            let _ = reply.send(Ok(()));
            return;
        }
        let promised = (asked_by == AskedBy::Founder).then(|| append.clone());
        let (written, done) = oneshot::channel();
        failpoint::pass(Step::CreateSubmit);
        deliver_fact(&actors.log_writer, CreateGroup { append, reply: written });
        let parts = self.parts.clone();
        actix::spawn(async move {
            let result = done.await;
            if matches!(result, Ok(Ok(()))) {
                failpoint::pass(Step::CreateStored);
                cell.mark_stored();
                if let Some(supervisor) = parts.supervisor() {
                    deliver_fact(&supervisor, GroupStored(group));
                }
            } else if !cell.is_stored() {
                // Else the next log writer found what the one that died had written.
                match (promised, &parts.founder) {
                    (Some(append), Some(bootstrapper)) => bootstrapper.again(append, cell),
                    _ => parts.directory.remove_group(group),
                }
            }
            // An Err means that the creator has stopped waiting.
            let _ = result.map(|result| reply.send(result));
        });
    }

    /// The actors that serve the whole node, each started again if it is gone.
    fn node_actors(&mut self) -> Option<NodeActors> {
        let before = self.parts.actors();
        if before.as_ref().is_some_and(NodeActors::are_all_alive) {
            return before;
        }
        let is_log_writer_alive = before.as_ref().is_some_and(|a| a.log_writer.connected());
        let is_flusher_alive = before.as_ref().is_some_and(|a| a.flusher.connected());
        let is_tick_alive = before.as_ref().is_some_and(|a| a.tick.connected());
        let kept = before.as_ref();
        let (log_writer, reader) = match kept.filter(|_| is_log_writer_alive) {
            Some(actors) => (actors.log_writer.clone(), actors.reader.clone()),
            None => self.start_log_writer()?,
        };
        let flusher = match kept.filter(|_| is_flusher_alive) {
            Some(actors) => actors.flusher.clone(),
            None => self.start_flusher(),
        };
        let tick = match kept.filter(|_| is_tick_alive) {
            Some(actors) => actors.tick.clone(),
            None => self.start_tick(),
        };
        if before.is_some() {
            restarted(ActorKind::LogWriter, !is_log_writer_alive);
            restarted(ActorKind::StateFlusher, !is_flusher_alive);
            restarted(ActorKind::Tick, !is_tick_alive);
        }
        let appends = match kept.filter(|_| is_log_writer_alive) {
            Some(actors) => actors.appends.clone(),
            None => Arc::new(log_writer.clone().recipient()),
        };
        let actors = NodeActors { log_writer, appends, reader, flusher, tick };
        self.parts.set_actors(actors.clone());
        self.introduce(&actors, is_log_writer_alive);
        Some(actors)
    }

    /// Makes the new node-wide actors known to the users of the old ones.
    fn introduce(&self, actors: &NodeActors, is_same_log_writer: bool) {
        for (peer, link) in self.parts.directory.links() {
            deliver_fact(&actors.tick, RegisterLink { peer, to: link.recipient() });
        }
        for (group, cell) in self.parts.directory.groups() {
            let Some(addrs) = cell.addrs() else { continue };
            if !is_same_log_writer {
                let log = actors.appends.clone();
                let reader = actors.reader.clone();
                deliver_fact(&addrs.group, LogWriterReplaced { log, reader });
            }
            let to = actors.flusher.clone().recipient();
            deliver_fact(&addrs.applier, FlusherReplaced { to });
            let to = addrs.group.recipient();
            let next = addrs.next_tick.clone();
            deliver_fact(&actors.tick, RegisterGroup { group, to, next });
        }
    }

    fn start_log_writer(
        &mut self,
    ) -> Option<(Addr<LogWriter>, Arc<dyn polyraft_core::ports::LogReader>)> {
        let store = match self.parts.lend_log() {
            Ok(store) => store,
            Err(error) => {
                let reason = format!("the journal cannot be opened: {}", with_causes(&error));
                self.parts.storage_failed(reason);
                return None;
            }
        };
        let reader = store.reader();
        // What an earlier incarnation of the log writer created, and could not say any more.
        for (group, identity) in store.groups() {
            let status = initial_status(group, &identity, Configuration::default());
            self.parts.directory.insert_group(group, status).0.mark_stored();
        }
        let guard = self.guard(ActorKind::LogWriter);
        let parts = self.parts.clone();
        let ports = LogWriterPorts {
            clock: parts.clock.clone(),
            progress: parts.log_progress.clone(),
            failed: collector(&parts).recipient(),
            refused: collector(&parts).recipient(),
        };
        let writer =
            start(&*self.parts.spawner, Place::LogWriter, ActorKind::LogWriter, move |_| {
                LogWriter::new(store, parts.settings.log_writer, ports, guard)
            });
        Some((writer, reader))
    }

    fn start_flusher(&mut self) -> Addr<StateFlusher> {
        let guard = self.guard(ActorKind::StateFlusher);
        let failed = collector(&self.parts).recipient::<StorageFailed>();
        let refused = collector(&self.parts).recipient();
        let parts = self.parts.clone();
        let place = Place::StateFlusher;
        start(&*self.parts.spawner, place, ActorKind::StateFlusher, move |_| {
            let (store, clock) = (parts.state.clone(), parts.clock.clone());
            StateFlusher::new(store, parts.settings.state_flusher, clock, failed, guard)
                .sharing(&parts.slots.disk)
                .within(parts.settings.memory_bytes)
                .refusing_to(refused)
        })
    }

    fn start_tick(&mut self) -> Addr<Tick> {
        let guard = self.guard(ActorKind::Tick);
        let parts = self.parts.clone();
        start(&*self.parts.spawner, Place::Tick, ActorKind::Tick, move |_| {
            let (tick, heartbeat_ticks) = (parts.settings.tick, parts.settings.heartbeat_ticks);
            let heartbeat =
                tick * u32::try_from(heartbeat_ticks).expect("a heartbeat is a few ticks");
            let (clock, ticks) = (parts.clock.clone(), parts.slots.ticks.clone());
            let pulse = Box::new(move |now, is_heartbeat| parts.pulse(now, is_heartbeat));
            Tick::new(tick, heartbeat, clock, ticks, pulse, guard)
        })
    }

    fn check_links(&mut self, actors: &NodeActors) {
        let peers = self.parts.peers();
        for (peer, _) in self.parts.directory.links() {
            if !peers.contains(&peer)
                && let Some(link) = self.parts.directory.remove_link(peer)
            {
                deliver_fact(&link, Kill { mode: KillMode::Stop });
            }
        }
        for peer in peers {
            let before = self.parts.directory.link(peer);
            if before.as_ref().is_some_and(|link| link.connected()) {
                continue;
            }
            restarted(ActorKind::PeerLink, before.is_some());
            let link = self.start_link(peer);
            self.parts.directory.set_link(peer, link.clone().into());
            let to = link.recipient();
            deliver_fact(&actors.tick, RegisterLink { peer, to });
        }
    }

    fn start_link(&mut self, peer: NodeId) -> Addr<PeerLink> {
        let guard = self.guard(ActorKind::PeerLink);
        let parts = self.parts.clone();
        let spawner = &*self.parts.spawner;
        prepare(ActorKind::PeerLink).start_on(spawner, &spawner.link_arbiter(peer), move |_| {
            let (transport, directory) = (parts.transport.clone(), parts.directory.clone());
            PeerLink::new(peer, parts.settings.outbox, transport, directory, guard)
        })
    }

    fn check_snapshot_transfer(&mut self) {
        let before = self.parts.directory.snapshot_transfer();
        if before.as_ref().is_some_and(|transfer| transfer.connected()) {
            return;
        }
        restarted(ActorKind::Copier, before.is_some());
        let (parts, guard) = (self.parts.clone(), self.guard(ActorKind::Copier));
        let new = move |_: &mut _| SnapshotTransfer::new(parts, guard);
        let transfer = start(&*self.parts.spawner, Place::Supervisor, ActorKind::Copier, new);
        self.parts.directory.set_snapshot_transfer(transfer.into());
    }

    fn check_reconciler(&mut self) {
        let before = self.parts.directory.reconciler();
        if before.as_ref().is_some_and(|reconciler| reconciler.connected()) {
            return;
        }
        restarted(ActorKind::Steward, before.is_some());
        let (parts, guard) = (self.parts.clone(), self.guard(ActorKind::Steward));
        let new = move |_: &mut _| Reconciler::new(parts, guard);
        let reconciler = start(&*self.parts.spawner, Place::Supervisor, ActorKind::Steward, new);
        self.parts.directory.set_reconciler(reconciler.into());
    }

    fn check_watchdog(&mut self) {
        let before = self.parts.watchdog();
        let watched = self.parts.spawner.watched();
        if watched.is_empty() || before.as_ref().is_some_and(|(addr, _)| addr.connected()) {
            return;
        }
        restarted(ActorKind::Watchdog, before.is_some());
        let (labels, arbiters): (Vec<_>, Vec<_>) = watched.into_iter().unzip();
        let stalls = before.map_or_else(|| Arc::new(ArbiterStalls::of(labels)), |(_, s)| s);
        let (guard, clock) = (self.guard(ActorKind::Watchdog), self.parts.clock.clone());
        let for_actor = stalls.clone();
        let addr = start(&*self.parts.spawner, Place::Tick, ActorKind::Watchdog, move |_| {
            Watchdog::new(PING_INTERVAL_DEFAULT, clock, arbiters, for_actor, guard)
        });
        self.parts.set_watchdog(addr, stalls);
    }

    fn check_group(
        &mut self,
        group: GroupId,
        cell: &Arc<GroupCell>,
        now: Moment,
        actors: &NodeActors,
        ctx: &mut Context<Self>,
    ) {
        let dead = cell.addrs().is_none_or(|addrs| !addrs.are_all_alive());
        if !dead || !cell.is_stored() || self.rebuilding.contains_key(&group) {
            return;
        }
        if cell.is_out() && !self.resume(group, cell) {
            if self.parts.has_only_damage(group, cell) && !cell.is_stopped_by_entries() {
                let start = || witness::start(self.parts.clone(), group, cell.clone());
                self.witnesses.entry(group).or_insert_with(start);
            }
            return;
        }
        if self.parts.heed_fence(group, cell.with_status(|status| status.replica)) {
            return;
        }
        let row = self.rows.entry(group).or_default();
        let excused = self.excused.remove(&group) || cell.compactable().is_some();
        let deaths = if excused { row.deaths } else { row.add(now, cell.status().applied) };
        if deaths > DEATHS_IN_A_ROW_MAX {
            let reason = format!("its actors died {deaths} times in a row");
            return self.parts.quarantine(group, reason, false);
        }
        for kind in [ActorKind::Group, ActorKind::Batcher, ActorKind::Applier] {
            restarted(kind, cell.addrs().is_some());
        }
        let pause = backoff(deaths);
        self.rebuild(group, cell.clone(), pause, actors.clone(), None, ctx);
    }

    /// Takes a faulted replica back into service if its bad block or entries are repaired, or its command is skipped or no longer held.
    fn resume(&mut self, group: GroupId, cell: &GroupCell) -> bool {
        let is_faulted = cell.with_status(|status| matches!(status.health, Health::Faulted(_)));
        let is_repaired = is_faulted && (cell.take_repaired() || cell.take_entries_repaired());
        if is_repaired {
            self.parts.fencing.gate(group).forget_stop();
        }
        let resumes = is_repaired
            || is_faulted && !cell.is_damaged() && self.parts.fencing.gate(group).reopen();
        if resumes {
            tracing::info!(%group, "a faulted replica resumes");
            self.rows.remove(&group);
            cell.publish_health(Health::Restarting);
        }
        resumes
    }

    /// Between two incarnations of the group; a group that is between them already takes the next snapshot.
    fn install(&mut self, message: InstallGroup, ctx: &mut Context<Self>) {
        let InstallGroup { group, copy, cut, create, jump, done } = message;
        if self.rebuilding.contains_key(&group) || self.parts.is_stopping() {
            return;
        }
        let cell = match &create {
            Some(identity) => {
                let status = initial_status(group, identity, cut.configuration.clone());
                Some(self.parts.directory.insert_group(group, status).0)
            }
            None => self.parts.directory.group(group),
        };
        let Some(cell) = cell else { return };
        let is_late = match &create {
            Some(_) => cell.is_stored(),
            None => !rebuild::is_ahead(&cut, &cell),
        };
        let is_repair = create.is_none()
            && jump.is_none()
            && cell.repair_from().is_some()
            && self.parts.has_only_damage(group, &cell)
            && !self.parts.store_damage().is_accepted();
        let is_salvage = jump.as_ref().is_some_and(|jump| cell.awaits_salvage(jump.from))
            && self.parts.is_out_for_damage(group, &cell);
        if is_late || cell.is_out() && !is_repair && !is_salvage {
            // The log or an earlier snapshot was faster, or there is no group to serve.
            let _ = done.send(false);
            return;
        }
        let Some(actors) = self.node_actors() else { return };
        let snapshot = Installation { copy, cut, create, jump };
        self.rebuild(group, cell, Duration::ZERO, actors, Some((snapshot, done)), ctx);
    }

    fn rebuild(
        &mut self,
        group: GroupId,
        cell: Arc<GroupCell>,
        pause: Duration,
        actors: NodeActors,
        snapshot: Option<(Installation, oneshot::Sender<bool>)>,
        ctx: &mut Context<Self>,
    ) {
        self.next_incarnation += 1;
        let incarnation = Incarnation::new(self.next_incarnation);
        self.rebuilding.insert(group, incarnation);
        self.witnesses.remove(&group);
        cell.publish_health(Health::Restarting);
        let collector = collector(&self.parts);
        let (snapshot, done) = snapshot.unzip();
        let parts = self.parts.clone();
        let started =
            rebuild::rebuild(parts, actors, cell, group, incarnation, collector, snapshot);
        let rebuilt = async move {
            tokio::time::sleep(pause).await;
            started.await
        };
        let rebuilt = rebuilt.into_actor(self).map(move |result, supervisor, ctx| {
            // An Err means that the transfer actor has died.
            let _ = done.map(|done| done.send(matches!(result, Ok(Some(_)))));
            supervisor.rebuilt(group, result, ctx);
        });
        ctx.spawn(rebuilt);
    }

    fn rebuilt(
        &mut self,
        group: GroupId,
        result: Result<Option<LogIndex>, RebuildError>,
        ctx: &mut Context<Self>,
    ) {
        self.rebuilding.remove(&group);
        tracing::debug!(%group, ?result, "group rebuilt");
        let cell = self.parts.directory.group(group);
        match result {
            // It was taken out of service while it was being rebuilt.
            Ok(_) if cell.as_ref().is_some_and(|cell| cell.is_out()) => {
                cell.expect("it was just checked").retire();
            }
            Ok(Some(applied)) => {
                metrics::counter!("polyraft_group_lives_total").increment(1);
                if let Some(cell) = cell {
                    cell.raise(GroupEvent::CopyInstalled { applied });
                }
            }
            Ok(None) => {
                metrics::counter!("polyraft_group_lives_total").increment(1);
                if let Some((cell, restarted)) =
                    cell.and_then(|c| Some((c.clone(), c.restarted()?)))
                {
                    cell.raise(restarted);
                }
            }
            Err(RebuildError::Interrupted) => {
                self.excused.insert(group);
                ctx.notify(Supervise);
            }
            Err(error) => self.parts.quarantine(group, with_causes(&error), error.is_damage()),
        }
    }

    /// Once an interval, appliers that have something to flush bring their durable state up to date. Returns whether
    /// the interval has passed and every state was durable: a flush that is put off needs the next interval, too.
    fn flush_all(&mut self, now: Moment) -> bool {
        if now.since(self.flushed_at) < self.parts.settings.flush_interval {
            return false;
        }
        self.flushed_at = now;
        let mut is_durable = true;
        for (_, cell) in self.parts.directory.groups() {
            let addrs = cell.addrs().filter(|addrs| addrs.desk.progress.wants_flush());
            if let Some(addrs) = addrs {
                let _ = offer(&addrs.applier, ActorKind::Applier, FlushTick);
                is_durable &= addrs.desk.durable() >= addrs.desk.progress.applied();
            }
        }
        is_durable
    }
}

/// Counts another incarnation of an actor, if there was one before.
fn restarted(actor: ActorKind, again: bool) {
    if again {
        metrics::counter!("polyraft_actor_restarts_total", "actor" => actor.as_str()).increment(1);
    }
}

/// None for a first incarnation, then doubling.
fn backoff(deaths: u32) -> Duration {
    match deaths {
        0 | 1 => Duration::ZERO,
        more => BACKOFF_MIN.saturating_mul(1 << (more - 2).min(16)).min(BACKOFF_MAX),
    }
}

impl Actor for Supervisor {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Self::Context) {
        self.supervise(true, ctx);
        let interval = self.parts.settings.flush_interval;
        ctx.run_interval(interval, |supervisor, ctx| {
            supervisor.supervise(false, ctx);
            supervisor.step_bootstrap(true);
        });
    }
}

impl Drop for Supervisor {
    fn drop(&mut self) {
        if !self.parts.is_stopping() {
            metrics::counter!("polyraft_actor_panics_total", "actor" => "supervisor").increment(1);
            restarted(ActorKind::Supervisor, true);
            start_supervisor(&self.parts);
        }
    }
}

crate::runtime::guard::killable!(Supervisor);

impl Handler<CheckAlive> for Supervisor {
    type Result = ();

    fn handle(&mut self, CheckAlive(reply): CheckAlive, _: &mut Self::Context) {
        let _ = reply.send(());
    }
}

impl Handler<Supervise> for Supervisor {
    type Result = ();

    fn handle(&mut self, _: Supervise, ctx: &mut Self::Context) {
        self.check_soon(ctx);
    }
}

impl Handler<GroupStored> for Supervisor {
    type Result = ();

    fn handle(&mut self, GroupStored(group): GroupStored, ctx: &mut Self::Context) {
        if !self.parts.is_stopping()
            && self.parts.storage_failure().is_none()
            && let Some((cell, actors)) = self.parts.directory.group(group).zip(self.node_actors())
        {
            self.check_group(group, &cell, self.parts.clock.now(), &actors, ctx);
        }
    }
}

impl Handler<Check> for Supervisor {
    type Result = ();

    fn handle(&mut self, _: Check, ctx: &mut Self::Context) {
        self.will_check = false;
        self.supervise(true, ctx);
    }
}

impl Handler<Down> for Supervisor {
    type Result = ();

    fn handle(&mut self, down: Down, ctx: &mut Self::Context) {
        let actor = down.actor.as_str();
        let Down { group, panicked, .. } = down;
        tracing::debug!(actor, ?group, panicked, "actor down");
        metrics::counter!("polyraft_actor_down_total", "actor" => actor).increment(1);
        // Nothing is rebuilt of a deleted group, and thousands may go together.
        if group
            .is_some_and(|group| self.parts.directory.group(group).is_none_or(|cell| cell.is_out()))
        {
            return;
        }
        self.check_soon(ctx);
        // The guard reports while the actor is being dropped; its mailbox closes a moment later.
        ctx.notify_later(Supervise, SECOND_CHECK_DELAY);
    }
}

impl Handler<CreateAndStart> for Supervisor {
    type Result = ();

    fn handle(&mut self, message: CreateAndStart, _: &mut Self::Context) {
        let admitted = match &self.parts.founder {
            Some(bootstrapper) if message.asked_by != AskedBy::Registry => {
                bootstrapper.admit(message, self.parts.clock.now())
            }
            _ => Some(message),
        };
        if let Some(message) = admitted {
            self.create(message);
        }
    }
}

impl Handler<InstallGroup> for Supervisor {
    type Result = ();

    fn handle(&mut self, message: InstallGroup, ctx: &mut Self::Context) {
        self.install(message, ctx);
    }
}

impl Handler<RemoveGroup> for Supervisor {
    type Result = ();

    fn handle(&mut self, message: RemoveGroup, ctx: &mut Self::Context) {
        self.remove(message, ctx);
    }
}

impl Handler<BootstrapDue> for Supervisor {
    type Result = ();

    fn handle(&mut self, _: BootstrapDue, _: &mut Self::Context) {
        self.step_bootstrap(false);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Goal: only deaths without progress make a crash loop. Method: rows of deaths, one a second.
    #[test]
    fn progress_or_a_long_uptime_ends_a_row() {
        let at = |s| Moment::new(Duration::from_secs(s));
        let mut stuck = Row::default();
        let deaths = (20..40).map(|s| stuck.add(at(s), LogIndex::new(7)));
        assert_eq!(deaths.last(), Some(20));
        let mut moving = Row::default();
        assert!((20..40).all(|s| moving.add(at(s), LogIndex::new(s)) == 1));
        assert_eq!(stuck.add(at(100), LogIndex::new(7)), 1);
    }
}
