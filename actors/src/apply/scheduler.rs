//! Apply scheduler: what waits for one group's state machine. Group, applier and workers meet here.
//!
//! ```text
//! Group ─entries, queries→ [scheduler] ←─takes a slice, brings it back─ worker: Executor ─→ waiters, readers
//! stale reads ──────────────┘│ └─Flush→ StateFlusher
//!                            └─Applied→ Group, only if that waits for it
//! ```
//!
//! An entry gets from its group to a worker without a message, and wakes nobody on the way back. The lock is held to
//! move work in and out, never while the machine runs.
//!
//! Promise: index order, exactly once per incarnation, one slice at a time (AP-1). A fault stops applying for good,
//! without advancing; queries are then answered `Faulted` (AP-5). A closed scheduler starts no slice and no flush.
//!
//! Bounds: the group keeps its unapplied bytes below a credit, which [`Applied`] gives back; the write buffer is bounded
//! by not applying while a flush is outstanding and the buffer is full.
//! Not here: timers, stalls and panics ([`crate::group::applier`]).

use std::any::Any;
use std::mem::take;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use actix::Recipient;
use polyraft_core::apply::executor::{self, ApplyFault, Executor};
use polyraft_core::error::{ProposeError, ReadError};
use polyraft_core::ids::{GroupId, Incarnation, LogIndex};
use polyraft_core::ports::{GroupState, StateFlush, StorageError};
use polyraft_core::prefetch;

use crate::apply::backlog::{Backlog, Queries};
use crate::apply::config::ApplierConfig;
use crate::apply::flush_progress::FlushProgress;
use crate::apply::progress::ApplyProgress;
use crate::apply::slice::ApplySlice;
use crate::messages::disk::{Flush, Flushed};
use crate::messages::group::{Applied, ApplyFailed, Query};
use crate::messages::store_kind::{StoreKind, note_damage};
use crate::proposals::entry_metrics::EntryMetrics;
use crate::proposals::held_answers::{HeldAnswer, HeldAnswers};
use crate::proposals::proposal::CommittedEntry;
use crate::runtime::clock::Clock;
use crate::runtime::mailbox::{deliver_fact, messages};
use crate::runtime::memory_budget::Charge;
use crate::runtime::turn_end::at_turn_end;
use crate::runtime::workers::{Job, Workers};

messages!(Panicked);

/// Fact from a worker: a slice has panicked. At most one per incarnation.
pub(crate) struct Panicked(pub Box<dyn Any + Send>);

/// Jobs that wait for the end of a slice. More are dropped.
const JOBS_MAX: usize = 8;

/// Publishes what a group's machine has done. The group's cell in the directory implements it.
pub trait ApplyStatus: Send + Sync + 'static {
    /// Publishes an applied index ahead of the group's next turn.
    fn publish_applied(&self, applied: LogIndex);

    /// Publishes the size that the machine reports.
    fn publish_state_bytes(&self, bytes: Option<u64>);

    /// Publishes the time of the last applied batch. By default nobody learns it.
    fn publish_time(&self, _time_ms: u64) {}

    /// Publishes the number of the slice for whose end a query waits; 0 once none does. By default nobody learns it.
    fn publish_awaited_slice(&self, _slice: u64) {}

    /// Publishes damage that a query has met, and returns whether the replica stays in service. By default it does not.
    fn stays_despite(&self, _damage: &StorageError) -> bool {
        false
    }

    /// Whether what is appended to its state files is likely to be read on this node soon. By default it is.
    fn has_file_readers(&self) -> bool {
        true
    }

    /// Adds the time of one slice to the machine's busy time.
    fn add_busy_time(&self, time: Duration);
}

/// The scheduler of one incarnation of a group. It publishes to a `C`.
pub struct ApplyScheduler<C> {
    /// How far the machine is.
    pub(crate) progress: ApplyProgress,
    work: Mutex<Work<C>>,
}

/// What an applier brings to its scheduler, and takes away when it goes.
pub(crate) struct ApplyPorts<C> {
    pub workers: Arc<dyn Workers>,
    pub clock: Arc<dyn Clock>,
    pub flusher: Recipient<Flush>,
    pub cell: Arc<C>,
    pub applied: Recipient<Applied>,
    pub failed: Recipient<ApplyFailed>,
    pub metrics: Arc<EntryMetrics>,
    pub flushed: Recipient<Flushed>,
    pub panicked: Recipient<Panicked>,
}

struct Work<C> {
    group: GroupId,
    incarnation: Incarnation,
    config: ApplierConfig,
    /// Counts the write buffers.
    memory: Charge,
    /// The configuration's, or less while the node's write buffers are too large.
    flush_bytes: usize,
    apply_ports: Option<ApplyPorts<C>>,
    executor: ExecutorSlot,
    /// Whether a worker has a job of this scheduler, or is about to get one.
    is_called: bool,
    is_paused: bool,
    /// How many slices a query has waited for, and whether one still waits for the last.
    awaited_slices: u64,
    is_slice_awaited: bool,
    opened: bool,
    backlog: Backlog,
    held: HeldAnswers,
    applied: LogIndex,
    durable: LogIndex,
    has_own_storage: bool,
    flush: FlushProgress,
    jobs: Vec<(executor::Job, JobTime)>,
    reported: Option<Applied>,
}

/// When in the next slice a job runs.
#[derive(Clone, Copy, PartialEq, Eq)]
enum JobTime {
    Before,
    After,
    /// The machine's own storage persists first.
    AfterPersist,
}

/// Where the executor is.
enum ExecutorSlot {
    Here(Box<Executor>),
    /// With a slice on a worker, or with an applier that has not started.
    Away,
    /// Dropped after a fault.
    Faulted,
    /// Dropped with the applier.
    Closed,
}

impl<C: ApplyStatus> ApplyScheduler<C> {
    /// A scheduler for what follows the applied index of `state`. Nothing is applied before an applier has opened it.
    pub fn new(
        (group, incarnation): (GroupId, Incarnation),
        state: &dyn GroupState,
        config: ApplierConfig,
        memory: Charge,
    ) -> Arc<Self> {
        let (applied, durable) = (state.applied().0, state.durable_applied());
        let work = Work {
            group,
            incarnation,
            config,
            apply_ports: None,
            executor: ExecutorSlot::Away,
            is_called: false,
            is_paused: false,
            awaited_slices: 0,
            is_slice_awaited: false,
            opened: false,
            backlog: Backlog::new(group, applied),
            held: HeldAnswers::default(),
            applied,
            durable,
            has_own_storage: false,
            flush: FlushProgress::default(),
            memory,
            flush_bytes: config.flush_bytes,
            jobs: Vec::new(),
            reported: None,
        };
        Arc::new(Self { progress: ApplyProgress::default(), work: Mutex::new(work) })
    }

    fn work(&self) -> MutexGuard<'_, Work<C>> {
        self.work.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Takes committed entries, right after those before, and queries. For an actor's thread.
    pub(crate) fn enqueue(self: &Arc<Self>, entries: Vec<CommittedEntry>, queries: Queries) {
        self.change(|work| {
            work.add_entries(entries);
            queries.urgent.into_iter().for_each(|query| work.add_query(query, true));
            queries.others.into_iter().for_each(|query| work.add_query(query, false));
        });
    }

    /// Takes a query from any thread, and calls a worker at once if its index is applied. A query that is refused gets
    /// its error.
    pub fn ask(self: &Arc<Self>, query: Query) {
        self.change_now(|work| work.add_query(query, false));
    }

    /// As [`Self::change`], from any thread.
    fn change_now(self: &Arc<Self>, change: impl FnOnce(&mut Work<C>)) {
        let mut work = self.work();
        change(&mut work);
        let workers = work.calls_worker(&self.progress).cloned();
        drop(work);
        if let Some(workers) = workers {
            workers.run(self.job());
        }
    }

    /// Has the next slice persist, and then run `job`. The job is dropped if applying ends first.
    pub(crate) fn after_persist(self: &Arc<Self>, job: executor::Job) {
        self.add_job(job, JobTime::AfterPersist);
    }

    /// The same, without persisting.
    pub(crate) fn between_slices(self: &Arc<Self>, job: executor::Job) {
        self.add_job(job, JobTime::After);
    }

    /// The same, but before any entry that has not been handed to a worker yet. The machine must be open.
    pub(crate) fn before_slice(self: &Arc<Self>, job: executor::Job) {
        self.add_job(job, JobTime::Before);
    }

    fn add_job(self: &Arc<Self>, job: executor::Job, time: JobTime) {
        self.change_now(|work| {
            if !work.has_ended() && work.jobs.len() < JOBS_MAX {
                work.jobs.push((job, time));
            }
        });
    }

    /// Whether it is faulted or closed.
    pub(crate) fn has_ended(&self) -> bool {
        self.work().has_ended()
    }

    /// The applied index of the durable state.
    pub fn durable(&self) -> LogIndex {
        self.work().durable
    }

    /// Whether the state is durable up to `index`. If not, the next flush is not put off.
    pub(crate) fn request_durable(&self, index: LogIndex) -> bool {
        let mut work = self.work();
        if work.durable < index {
            work.flush.await_next();
        }
        work.durable >= index
    }

    /// Whether a flush of the state is under way.
    pub fn is_flushing(&self) -> bool {
        self.work().flush.is_outstanding()
    }

    /// The machine opens its state at once, before the first entry.
    pub(crate) fn open(self: &Arc<Self>, executor: Box<Executor>, apply_ports: ApplyPorts<C>) {
        self.change(|work| {
            (work.executor, work.apply_ports) = (ExecutorSlot::Here(executor), Some(apply_ports))
        });
    }

    /// Drops all that waits. A slice that runs ends, and is dropped then.
    pub(crate) fn close(&self) {
        let mut work = self.work();
        let executor = std::mem::replace(&mut work.executor, ExecutorSlot::Closed);
        work.jobs.clear();
        work.set_slice_awaited(false);
        let left = (work.backlog.clear(), take(&mut work.held), executor, work.apply_ports.take());
        drop(work);
        drop(left);
    }

    /// Starts no slice while it is paused.
    pub(crate) fn pause(self: &Arc<Self>, is_paused: bool) {
        self.change(|work| work.is_paused = is_paused);
    }

    /// Keeps the answers whose entries are not applied yet, and sends the others. Returns whether any wait.
    pub(crate) fn hold(&self, mut answers: Vec<HeldAnswer>) -> bool {
        let mut work = self.work();
        let is_faulted = matches!(work.executor, ExecutorSlot::Faulted);
        let room = work.config.queries_max.saturating_sub(work.held.len());
        let applied = work.applied;
        let ahead = answers.extract_if(.., |answer| !is_faulted && answer.at().0 > applied);
        ahead.take(room).for_each(|answer| work.held.hold(answer));
        work.held.len() > 0
    }

    /// Sends the answers that have waited long enough. Returns whether any wait on.
    pub(crate) fn sweep_held(&self) -> bool {
        let Work { apply_ports, held, .. } = &mut *self.work();
        if let Some(apply_ports) = apply_ports {
            held.expire(apply_ports.clock.now());
        }
        held.len() > 0
    }

    /// A flush interval has passed.
    pub(crate) fn on_interval(self: &Arc<Self>) {
        self.change(|work| {
            if let Some(apply_ports) = &work.apply_ports {
                work.backlog.end_old_queries(apply_ports.clock.now(), work.config.queries_max);
            }
            work.flush.on_interval(work.durable < work.applied);
            work.turn_flush();
        });
    }

    /// The state is durable up to `applied`.
    pub(crate) fn on_flushed(self: &Arc<Self>, applied: LogIndex) {
        self.change(|work| {
            if work.flush.on_flushed(applied) {
                work.durable = applied;
                work.turn_flush();
                work.report(&self.progress);
            }
        });
    }

    /// Sends the outstanding flush again, to the flusher's successor.
    pub(crate) fn on_flusher_replaced(&self, flusher: Recipient<Flush>) {
        let mut work = self.work();
        if let Some(apply_ports) = &mut work.apply_ports {
            apply_ports.flusher = flusher;
        }
        work.submit_flush();
    }

    /// Calls a worker at the end of this thread's turn, if `change` leaves work for one.
    fn change(self: &Arc<Self>, change: impl FnOnce(&mut Work<C>)) {
        let mut work = self.work();
        change(&mut work);
        if let Some(workers) = work.calls_worker(&self.progress) {
            at_turn_end(workers, [self.job()], Workers::run_all);
        }
    }

    /// A panic drops the slice with its state, and is raised again in the applier.
    fn job(self: &Arc<Self>) -> Job {
        let scheduler = self.clone();
        Box::new(move || {
            if let Err(panic) = catch_unwind(AssertUnwindSafe(|| scheduler.run_slice()))
                && let Some(apply_ports) = &scheduler.work().apply_ports
            {
                deliver_fact(&apply_ports.panicked, Panicked(panic));
            }
        })
    }

    /// On a worker. What comes meanwhile is the next job, behind those of other groups.
    fn run_slice(self: &Arc<Self>) {
        prefetch::shared(self);
        let mut work = self.work();
        let mut slice = work.take_slice();
        let mut jobs = if slice.is_some() { take(&mut work.jobs) } else { Vec::new() };
        drop(work);
        if let Some(slice) = &mut slice {
            slice.persist |= jobs.iter().any(|(_, time)| *time == JobTime::AfterPersist);
            for (job, _) in jobs.extract_if(.., |(_, time)| *time == JobTime::Before) {
                job(&mut slice.executor);
            }
            slice.run();
            if slice.fault.is_none() {
                jobs.into_iter().for_each(|(job, _)| job(&mut slice.executor));
            }
        }
        let mut work = self.work();
        // Answers and a failed slice are dropped after the lock: answers wake threads, and a machine may close slowly.
        let answers = work.take_back(&mut slice, &self.progress);
        work.is_called = false;
        if let Some(workers) = work.calls_worker(&self.progress) {
            workers.run(self.job());
        }
        drop(work);
        drop(answers);
    }
}

impl<C: ApplyStatus> Work<C> {
    fn has_ended(&self) -> bool {
        matches!(self.executor, ExecutorSlot::Faulted | ExecutorSlot::Closed)
    }

    fn add_entries(&mut self, entries: Vec<CommittedEntry>) {
        match self.executor {
            ExecutorSlot::Here(_) | ExecutorSlot::Away => self.backlog.add_entries(entries),
            ExecutorSlot::Faulted | ExecutorSlot::Closed => give_up(self.group, entries),
        }
    }

    fn add_query(&mut self, query: Query, is_urgent: bool) {
        let group = self.group;
        let ports = self.apply_ports.as_ref().filter(|_| self.backlog.is_poll(&query));
        let polled_at = ports.map(|ports| ports.clock.now());
        if let Some(now) = polled_at {
            self.backlog.make_room_for_poll(now, self.config.queries_max);
        }
        let waiting =
            if is_urgent { self.backlog.urgent_len() } else { self.backlog.queries_like(&query) };
        let refusal = match self.executor {
            ExecutorSlot::Faulted => ReadError::Faulted { group },
            ExecutorSlot::Closed => ReadError::Stopped { group },
            _ if waiting >= self.config.queries_max => {
                ReadError::Overloaded { group, what: "queries" }
            }
            _ if is_urgent => return self.backlog.add_urgent(query),
            _ => return self.backlog.add_query(query, polled_at),
        };
        query.reply.send(Err(refusal));
    }

    /// Who is to get a job now, if there is a slice and nobody was called for it.
    fn calls_worker(&mut self, progress: &ApplyProgress) -> Option<&Arc<dyn Workers>> {
        progress.set_wants_flush(self.durable < self.applied || self.backlog.queries_len() > 0);
        let is_busy = self.is_called || self.is_paused;
        // It stays so when that query's caller gives up: the next one would wait too.
        self.set_slice_awaited(
            is_busy && (self.is_slice_awaited || self.backlog.has_query_within(self.applied)),
        );
        if self.is_called || !self.has_slice() {
            return None;
        }
        self.is_called = true;
        self.apply_ports.as_ref().map(|apply_ports| &apply_ports.workers)
    }

    /// Without entries, only waiting queries show that a machine hangs.
    fn set_slice_awaited(&mut self, is_awaited: bool) {
        if std::mem::replace(&mut self.is_slice_awaited, is_awaited) != is_awaited
            && let Some(ports) = &self.apply_ports
        {
            self.awaited_slices += u64::from(is_awaited);
            ports.cell.publish_awaited_slice(if is_awaited { self.awaited_slices } else { 0 });
        }
    }

    fn has_slice(&self) -> bool {
        let ExecutorSlot::Here(executor) = &self.executor else { return false };
        let may_apply = !self.flush.is_buffer_full(self.flush_bytes);
        let has_work = !self.opened
            || !self.jobs.is_empty()
            || may_apply && self.backlog.entries_len() > 0
            || self.backlog.has_query_within(self.applied)
            || executor.must_persist() && self.flush.may_begin();
        has_work && !self.is_paused
    }

    fn take_slice(&mut self) -> Option<ApplySlice> {
        if let (ExecutorSlot::Here(executor), Some(apply_ports)) =
            (&self.executor, &self.apply_ports)
        {
            prefetch::value(&**executor);
            prefetch::shared(&apply_ports.cell);
            self.backlog.prefetch();
            executor.prefetch();
        }
        let ports = self.apply_ports.as_ref().filter(|_| self.has_slice())?;
        let ExecutorSlot::Here(executor) =
            std::mem::replace(&mut self.executor, ExecutorSlot::Away)
        else {
            unreachable!("a slice needs the executor");
        };
        let entries = match self.flush.is_buffer_full(self.flush_bytes) {
            true => Default::default(),
            false => self.backlog.take_entries(self.config.slice_bytes_max),
        };
        let reach = entries.back().map_or(self.applied, |committed| committed.entry.index);
        Some(ApplySlice {
            group: self.group,
            queries: self.backlog.take_queries(reach),
            entries,
            fault: None,
            damage: Vec::new(),
            took: Duration::ZERO,
            open_first: !std::mem::replace(&mut self.opened, true),
            persist: executor.must_persist() && self.flush.may_begin(),
            executor,
            duration_max: self.config.slice_duration_max,
            clock: ports.clock.clone(),
            metrics: ports.metrics.clone(),
        })
    }

    /// Takes back the executor, and what the slice had no time for, unless it failed or the scheduler was closed meanwhile.
    /// Returns the answers that need not wait any longer.
    fn take_back(
        &mut self,
        slice: &mut Option<ApplySlice>,
        progress: &ApplyProgress,
    ) -> HeldAnswers {
        let Some(ended) = slice.as_mut().filter(|_| matches!(self.executor, ExecutorSlot::Away))
        else {
            return HeldAnswers::default();
        };
        for damage in take(&mut ended.damage) {
            let stays = self.apply_ports.iter().any(|ports| ports.cell.stays_despite(&damage));
            if !stays && ended.fault.is_none() {
                note_damage(StoreKind::State, &damage);
                ended.fault = Some((ended.executor.applied().next(), ApplyFault::Damaged(damage)));
            }
        }
        if let Some((index, reason)) = ended.fault.take() {
            self.backlog.put_back(take(&mut ended.entries), take(&mut ended.queries));
            self.fault(index, reason);
            return take(&mut self.held);
        }
        let ApplySlice { executor, entries, queries, took, open_first, .. } =
            slice.take().expect("it was just seen");
        if let Some(ApplyPorts { cell, .. }) = &self.apply_ports {
            cell.add_busy_time(took);
            cell.publish_time(executor.time_ms());
        }
        (self.applied, self.has_own_storage) = (executor.applied(), executor.has_own_storage());
        self.executor = ExecutorSlot::Here(executor);
        self.backlog.put_back(entries, queries);
        if open_first {
            self.publish_state_bytes();
        }
        self.turn_flush();
        self.report(progress);
        self.held.take_applied(self.applied)
    }

    /// Ends a flush that became durable and starts the next if it is due, while the executor is here.
    fn turn_flush(&mut self) {
        let ExecutorSlot::Here(executor) = &mut self.executor else { return };
        // A group holds three times as much: one buffer is flushed, and the next may be twice as large.
        let share = self.memory.hold(self.flush.frozen_bytes() + executor.buffered_bytes());
        self.flush_bytes = self.config.flush_bytes.min(share.div_ceil(3));
        if self.flush.turn(executor, self.flush_bytes, self.memory.total_bytes()) {
            self.submit_flush();
            self.publish_state_bytes();
        }
    }

    fn publish_state_bytes(&self) {
        if let (Some(ports), ExecutorSlot::Here(executor)) = (&self.apply_ports, &self.executor) {
            let bytes = catch_unwind(AssertUnwindSafe(|| executor.state_bytes()));
            ports.cell.publish_state_bytes(bytes.ok().flatten());
        }
    }

    fn submit_flush(&self) {
        if let (Some(apply_ports), Some(flush)) = (&self.apply_ports, self.flush.to_submit()) {
            let flush = StateFlush { is_unread: !apply_ports.cell.has_file_readers(), ..flush };
            deliver_fact(&apply_ports.flusher, Flush { flush, done: apply_ports.flushed.clone() });
        }
    }

    /// Wakes the group only if it waits for the machine, or may compact its log.
    fn report(&mut self, progress: &ApplyProgress) {
        let Some(ports) = &self.apply_ports else { return };
        let applied = Applied {
            group: self.group,
            incarnation: self.incarnation,
            index: self.applied,
            durable: self.durable,
            backlog_entries: self.backlog.entries_len(),
            backlog_bytes: self.backlog.entry_bytes(),
            has_own_storage: self.has_own_storage,
        };
        let is_awaited = progress.reach(self.applied);
        match self.reported.replace(applied) {
            Some(before) if before == applied => {} // The slice answered queries only.
            Some(before) if before.durable == self.durable && !is_awaited => {
                ports.cell.publish_applied(self.applied);
            }
            _ => deliver_fact(&ports.applied, applied),
        }
    }

    /// The end of applying: what waits is answered.
    fn fault(&mut self, index: LogIndex, reason: ApplyFault) {
        let (group, incarnation) = (self.group, self.incarnation);
        tracing::error!(%group, %index, %reason, "cannot apply: the group is faulted");
        metrics::counter!("polyraft_apply_faults_total").increment(1);
        (self.executor, self.applied) = (ExecutorSlot::Faulted, index.prev());
        let (entries, queries) = self.backlog.clear();
        give_up(group, entries);
        queries.into_all().for_each(|query| query.reply.send(Err(ReadError::Faulted { group })));
        if let Some(apply_ports) = &self.apply_ports {
            deliver_fact(&apply_ports.failed, ApplyFailed { group, incarnation, index, reason });
        }
    }
}

/// The entries are committed, so their effect is real elsewhere; the result is unknown here.
fn give_up(group: GroupId, entries: impl IntoIterator<Item = CommittedEntry>) {
    for waiters in entries.into_iter().filter_map(|committed| committed.waiters) {
        waiters.fail_all(&ProposeError::Unknown { group });
    }
}
