//! State flusher: many groups' write buffers, one durable transaction.
//!
//! ```text
//! Applier ─Flush→ [queue] ─batch→ StateStore::flush ─sync→ Flushed → Applier
//!                    └ a large buffer, a full disk → [aside] ─one part between two batches→ StateStore::flush_part
//! ```
//!
//! The flush blocks this actor's thread; what arrives meanwhile makes up the next batch. Nobody
//! waits for it but compaction: the log has already made every entry durable.
//!
//! Promise: state and applied index become durable together (AP-8). An `OpenState` is served behind
//! every flush of its group that was queued before it: a new incarnation of a group never starts on a base that an
//! earlier incarnation's flush would still change under it. The flusher reports any failed write to the node
//! and then stops flushing. On a full disk it retries. A flush that is large, or finds no room, holds up only its own group.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use actix::prelude::*;
use polyraft_core::error::with_causes;
use polyraft_core::failpoint::{self, Step};
use polyraft_core::ids::GroupId;
use polyraft_core::log_tally::LogTally;
use polyraft_core::ports::{StateFlush, StateStore, StorageError};
use polyraft_core::time::Moment;

use crate::disk::handle::DiskHandle;
use crate::disk::panic_limit::PanicLimit;
use crate::disk::snapshot_sessions::SnapshotSessions;
use crate::messages::disk::{Flush, Flushed, OpenState, RemoveState};
use crate::messages::reconciler::CheckAlive;
use crate::messages::snapshot::{
    BeginPass, EndPasses, EndSnapshot, InstallSnapshot, ReadSnapshot, ReceiveSnapshot,
    RenewSnapshots,
};
use crate::messages::store_kind::{StoreKind, count_damage, note_damage, record_failed};
use crate::messages::supervisor::{GroupRefused, StorageFailed};
use crate::runtime::clock::Clock;
use crate::runtime::guard::{DownGuard, killable};
use crate::runtime::mailbox::{ActorKind, Turn, deliver_fact, messages};

messages!(FlushQueued, CleanUp, BuildDigests);

/// To itself: flush what is queued.
struct FlushQueued;

/// To itself: delete a piece of what snapshots have left.
struct CleanUp;

/// To itself: list some rows of states that have no digest.
struct BuildDigests;

/// Rows that one transaction changes at most. Each may copy a page.
const ROWS_MAX: usize = 1 << 16;
/// The most memory for the changes that outgoing snapshots and backups track.
const SNAPSHOT_BYTES_MAX: usize = 1 << 30;
/// Between two pieces that are deleted.
const CLEAN_UP_PAUSE: Duration = Duration::from_millis(10);
/// Between two checks for something to delete.
const CLEAN_UP_INTERVAL: Duration = Duration::from_secs(10);
/// Between two steps that build digests.
const BUILD_PAUSE: Duration = Duration::from_millis(10);
/// Between two checks for digests to build.
const BUILD_INTERVAL: Duration = Duration::from_secs(1);

/// How the flusher batches and retries.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StateFlusherConfig {
    /// Bytes of keys and values in one transaction; a larger buffer is flushed in parts. LMDB holds
    /// the pages that it dirties in memory.
    pub flush_bytes_max: usize,
    /// Pause before a flush is tried again on a full disk.
    pub full_retry: Duration,
}

impl Default for StateFlusherConfig {
    fn default() -> Self {
        Self { flush_bytes_max: 64 << 20, full_retry: Duration::from_millis(500) }
    }
}

enum Queued {
    Flush(Flush),
    Open(OpenState),
    Install(InstallSnapshot),
    Remove(RemoveState),
    Read(ReadSnapshot),
    Pass(BeginPass),
}

impl Queued {
    fn group(&self) -> GroupId {
        match self {
            Self::Flush(flush) => flush.flush.group,
            Self::Open(OpenState { group, .. })
            | Self::Install(InstallSnapshot { group, .. })
            | Self::Remove(RemoveState { group, .. })
            | Self::Pass(BeginPass { group, .. })
            | Self::Read(ReadSnapshot { group, .. }) => *group,
        }
    }
}

/// A flush that goes in parts.
struct Aside {
    flush: Flush,
    /// What else its group has asked for since.
    behind: Vec<Queued>,
    /// Whether its last try found no room.
    is_full: bool,
}

/// The actor.
pub struct StateFlusher {
    store: Arc<dyn StateStore>,
    config: StateFlusherConfig,
    clock: Arc<dyn Clock>,
    failed: Recipient<StorageFailed>,
    refused: Option<Recipient<GroupRefused>>,
    queue: VecDeque<Queued>,
    snapshots: SnapshotSessions,
    snapshot_bytes_max: usize,
    aside: BTreeMap<GroupId, Aside>,
    /// Those of them that go on now, in turn.
    going: VecDeque<GroupId>,
    /// Those that wait for the next try on a full disk.
    waiting: Vec<GroupId>,
    is_full: Arc<AtomicBool>,
    panics: Arc<PanicLimit>,
    is_poisoned: bool,
    /// As last reported.
    groups_without_digest: usize,
    notified: bool,
    full: LogTally,
    turn: Turn,
    _guard: DownGuard,
}

impl StateFlusher {
    /// A flusher into `store` that reports failure to `failed`.
    pub fn new(
        store: Arc<dyn StateStore>,
        config: StateFlusherConfig,
        clock: Arc<dyn Clock>,
        failed: Recipient<StorageFailed>,
        guard: DownGuard,
    ) -> Self {
        Self {
            store,
            config,
            clock,
            failed,
            refused: None,
            queue: VecDeque::new(),
            snapshots: SnapshotSessions::default(),
            snapshot_bytes_max: SNAPSHOT_BYTES_MAX,
            aside: BTreeMap::new(),
            going: VecDeque::new(),
            waiting: Vec::new(),
            is_full: Arc::default(),
            panics: Arc::default(),
            is_poisoned: false,
            groups_without_digest: 0,
            notified: false,
            full: LogTally::default(),
            turn: Turn::of(ActorKind::StateFlusher),
            _guard: guard,
        }
    }

    /// The same, keeping in `disk` what must outlive it.
    #[must_use]
    pub(crate) fn sharing(self, disk: &DiskHandle) -> Self {
        Self { is_full: disk.is_state_full.clone(), panics: disk.state_panics.clone(), ..self }
    }

    /// The same, on a node with this much memory.
    #[must_use]
    pub(crate) fn within(self, memory_bytes: usize) -> Self {
        Self { snapshot_bytes_max: SNAPSHOT_BYTES_MAX.min(memory_bytes / 8), ..self }
    }

    /// The same, reporting the damage of one group to `refused` instead of failing.
    #[must_use]
    pub(crate) fn refusing_to(self, refused: Recipient<GroupRefused>) -> Self {
        Self { refused: Some(refused), ..self }
    }

    fn enqueue(&mut self, queued: Queued, ctx: &mut Context<Self>) {
        self.turn.message();
        if self.is_poisoned {
            refuse(queued);
        } else {
            self.queue.push_back(queued);
            self.notify(ctx);
        }
    }

    fn notify(&mut self, ctx: &mut Context<Self>) {
        let has_work = !self.queue.is_empty() || !self.going.is_empty();
        if has_work && !self.is_poisoned && !self.notified {
            self.notified = true;
            ctx.notify(FlushQueued);
        }
    }

    /// Takes the queue's front. What must wait for a flush in parts is put behind that instead.
    fn next(&mut self) -> Option<Queued> {
        loop {
            let next = self.queue.pop_front()?;
            match self.aside.get_mut(&next.group()) {
                // A removal makes room, and needs no flush before it.
                Some(_) if matches!(next, Queued::Remove(_)) => {
                    self.aside.remove(&next.group());
                    self.record_full();
                    return Some(next);
                }
                Some(aside) => aside.behind.push(next),
                None => return Some(next),
            }
        }
    }

    fn set_aside(&mut self, flush: Flush) {
        let group = flush.flush.group;
        match self.aside.get_mut(&group) {
            Some(aside) => aside.behind.push(Queued::Flush(flush)),
            None => {
                self.snapshots
                    .before_flush(std::slice::from_ref(&flush.flush), self.store.copies());
                self.aside.insert(group, Aside { flush, behind: Vec::new(), is_full: false });
                self.going.push_back(group);
            }
        }
    }

    /// Takes buffers from the queue's front, up to the caps or the first request of another kind.
    fn take_batch(&mut self) -> Vec<Flush> {
        let bytes_max = self.config.flush_bytes_max;
        let fits = |rows, bytes| rows <= ROWS_MAX && bytes <= bytes_max;
        let (mut batch, mut rows, mut bytes) = (Vec::new(), 0, 0);
        while let Some(next) = self.next() {
            let Queued::Flush(next) = next else {
                self.queue.push_front(next);
                break;
            };
            let more = (next.flush.writes.len(), write_bytes(&next.flush));
            if !fits(more.0, more.1) {
                self.set_aside(next);
            } else if fits(rows + more.0, bytes + more.1) {
                (rows, bytes) = (rows + more.0, bytes + more.1);
                batch.push(next);
            } else {
                self.queue.push_front(Queued::Flush(next));
                break;
            }
        }
        batch
    }

    fn flush_one_batch(&mut self) {
        let batch = self.take_batch();
        if batch.is_empty() {
            return;
        }
        let started = self.clock.now();
        let flushes: Vec<StateFlush> = batch.iter().map(|f| f.flush.clone()).collect();
        self.snapshots.before_flush(&flushes, self.store.copies());
        match self.panics.call("flushing", None, || self.store.flush(&flushes)) {
            Ok(damaged) => {
                note_mended(damaged);
                self.record_transaction(started, flushes.len());
                self.tell_flushed(batch, &flushes);
            }
            // Each may find room alone, or in parts.
            Err(StorageError::Full { .. }) => batch.into_iter().for_each(|f| self.set_aside(f)),
            Err(error @ StorageError::Corrupt { group, .. })
                if flushes.iter().any(|it| it.group == group) =>
            {
                let others = batch.into_iter().filter(|it| it.flush.group != group);
                others.rev().for_each(|it| self.queue.push_front(Queued::Flush(it)));
                self.refuse_group(group, error);
            }
            Err(error) => self.poison(error),
        }
    }

    fn flush_one_part(&mut self, ctx: &mut Context<Self>) {
        let Some(group) = self.going.pop_front() else { return };
        let Some(aside) = self.aside.get_mut(&group) else { return };
        let started = self.clock.now();
        let flushed =
            self.panics.call("flushing", Some(group), || self.store.flush_part(&aside.flush.flush));
        aside.is_full = flushed.is_err();
        match flushed {
            Ok(true) => {
                self.record_transaction(started, 1);
                self.going.push_back(group);
            }
            Ok(false) => {
                self.record_transaction(started, 1);
                let Aside { flush, behind, .. } = self.aside.remove(&group).expect("it was there");
                behind.into_iter().rev().for_each(|queued| self.queue.push_front(queued));
                let flushes = [flush.flush.clone()];
                self.tell_flushed(vec![flush], &flushes);
            }
            Err(StorageError::Full { what }) => self.retry_later(group, &what, ctx),
            Err(error @ StorageError::Corrupt { .. }) => {
                let Aside { behind, .. } = self.aside.remove(&group).expect("it was there");
                behind.into_iter().rev().for_each(|queued| self.queue.push_front(queued));
                self.refuse_group(group, error);
            }
            Err(error) => self.poison(error),
        }
        self.record_full();
    }

    fn record_transaction(&self, started: Moment, groups: usize) {
        let took = self.clock.now().since(started);
        metrics::histogram!("polyraft_state_flush_duration_seconds").record(took);
        metrics::histogram!("polyraft_state_flush_groups").record(groups as f64);
    }

    fn record_full(&self) {
        let is_full = self.aside.values().any(|aside| aside.is_full);
        self.is_full.store(is_full, Ordering::Relaxed);
        metrics::gauge!("polyraft_state_full").set(f64::from(u8::from(is_full)));
    }

    fn tell_flushed(&mut self, batch: Vec<Flush>, flushes: &[StateFlush]) {
        self.snapshots.flushed(flushes, self.snapshot_bytes_max);
        let bytes = flushes.iter().map(write_bytes).sum::<usize>();
        metrics::counter!("polyraft_state_flush_bytes_total").increment(bytes as u64);
        failpoint::pass(Step::FlushTold);
        for Flush { flush, done } in batch {
            let StateFlush { group, applied, .. } = flush;
            deliver_fact(&done, Flushed { group, applied });
        }
    }

    fn retry_later(&mut self, group: GroupId, what: &str, ctx: &mut Context<Self>) {
        if let Some(since_last_line) = self.full.add(self.clock.now()) {
            tracing::error!(
                what,
                since_last_line,
                "the state store is full: applied state stays in memory"
            );
        }
        if self.waiting.is_empty() {
            ctx.run_later(self.config.full_retry, |flusher, ctx| {
                flusher.going.extend(flusher.waiting.drain(..));
                flusher.notify(ctx);
            });
        }
        self.waiting.push(group);
    }

    /// The group's flush was dropped. Its applier never gets `Flushed`, and so sends no later one.
    fn refuse_group(&mut self, group: GroupId, error: StorageError) {
        note_damage(StoreKind::State, &error);
        match &self.refused {
            Some(refused) => deliver_fact(refused, GroupRefused { group, error }),
            None => self.poison(error),
        }
    }

    fn poison(&mut self, error: StorageError) {
        tracing::error!(error = with_causes(&error), "the state store failed");
        self.is_poisoned = true;
        record_failed(StoreKind::State, true);
        let behind = std::mem::take(&mut self.aside).into_values().flat_map(|aside| aside.behind);
        self.queue.drain(..).chain(behind).for_each(refuse);
        deliver_fact(&self.failed, StorageFailed { store: StoreKind::State, error });
    }

    /// Reports a store that failed outside a flush. A replica that waits for a snapshot has no next flush to notice it.
    fn checked<T>(&mut self, result: Result<T, StorageError>) -> Result<T, StorageError> {
        match result {
            Err(error @ (StorageError::Io { .. } | StorageError::Poisoned))
                if !self.is_poisoned =>
            {
                self.poison(error);
                Err(StorageError::Poisoned)
            }
            other => other,
        }
    }

    fn count_groups_without_digest(&mut self) {
        self.groups_without_digest = self.store.groups_without_digest();
        metrics::gauge!("polyraft_groups_without_digest").set(self.groups_without_digest as f64);
    }

    /// Serves what waits at the queue's front, up to the next flush. Large states are deleted in pieces, with flushes in
    /// between.
    fn serve_opens(&mut self) {
        for _ in 0..self.queue.len() {
            let Some(next) = self.next() else { return };
            match next {
                Queued::Flush(_) => return self.queue.push_front(next),
                Queued::Open(open) => {
                    let opened = self
                        .panics
                        .call("opening a state", Some(open.group), || self.store.open(open.group));
                    let _ =
                        opened.as_ref().inspect_err(|error| note_damage(StoreKind::State, error));
                    // Zero must not be shown until the next count.
                    if self.groups_without_digest == 0 {
                        self.count_groups_without_digest();
                    }
                    // An Err means that the supervisor has stopped waiting.
                    let _ = open.reply.send(opened);
                }
                Queued::Read(read) => self.read_snapshot(read),
                Queued::Pass(pass) => self.begin_pass(pass),
                Queued::Install(install) => self.install(install),
                Queued::Remove(RemoveState { group, reply }) => {
                    self.snapshots.ended(group);
                    match self.checked(
                        self.panics
                            .call("deleting a state", Some(group), || self.store.remove(group)),
                    ) {
                        Ok(true) => {
                            self.queue.push_back(Queued::Remove(RemoveState { group, reply }));
                        }
                        // As above.
                        removed => drop(reply.send(removed.map(|_| ()))),
                    }
                }
            }
        }
    }

    fn install(&mut self, InstallSnapshot { group, copy, cut, jump, reply }: InstallSnapshot) {
        if jump.is_none() && !self.snapshots.has_taken(group, copy) {
            return;
        }
        let installed = self.panics.call("installing a snapshot", Some(group), || match &jump {
            Some(jump) => self.store.copies().jump(group, jump),
            None => self.store.copies().install(group, &cut).map(|()| true),
        });
        let installed = self.checked(installed);
        self.snapshots.ended(group);
        if !matches!(installed, Ok(false)) {
            // An Err means that the supervisor has stopped waiting.
            let _ = reply.send(installed.map(drop));
        }
    }

    fn read_snapshot(&mut self, read: ReadSnapshot) {
        if let Some(aside) = self.aside.get_mut(&read.group) {
            // The snapshot transfer has given up on those that have waited for long.
            aside.behind.retain(|it| !matches!(it, Queued::Read(read) if read.reply.is_closed()));
            return aside.behind.push(Queued::Read(read));
        }
        let ReadSnapshot { copy, group, is_first, files, reply } = read;
        let (now, store) = (self.clock.now(), self.store.copies());
        // An Err means that the transfer actor has died.
        let _ = reply.send(self.snapshots.read(copy, group, is_first.then_some(files), now, store));
    }

    fn begin_pass(&mut self, pass: BeginPass) {
        self.snapshots.begin_pass(pass, self.clock.now(), self.store.copies());
    }

    fn receive_snapshot(&mut self, message: ReceiveSnapshot, ctx: &mut Context<Self>) {
        let ReceiveSnapshot { group, copy, chunk, reply } = message;
        if chunk.is_some() && !self.snapshots.has_taken(group, copy) {
            return;
        }
        let now = self.clock.now();
        let received =
            self.snapshots.receive((group, copy), chunk.as_ref(), now, self.store.copies());
        match self.checked(received) {
            // Flushes that wait come first.
            Ok(true) => ctx.notify(ReceiveSnapshot { group, copy, chunk, reply }),
            received => {
                // An Err means that the transfer actor has died.
                let _ = reply.send(received.map(|_| ()));
            }
        }
    }
}

fn write_bytes(flush: &StateFlush) -> usize {
    flush.writes.iter().map(|(key, value)| key.len() + value.as_ref().map_or(0, |v| v.len())).sum()
}

/// Appliers hear nothing: their state stays in memory, and the process is about to stop.
fn refuse(queued: Queued) {
    match queued {
        Queued::Flush(_) => {}
        Queued::Read(read) => drop(read.reply.send(Err(StorageError::Poisoned))),
        Queued::Pass(pass) => drop(pass.reply.send(Err(StorageError::Poisoned))),
        Queued::Open(open) => drop(open.reply.send(Err(StorageError::Poisoned))),
        Queued::Install(install) => drop(install.reply.send(Err(StorageError::Poisoned))),
        Queued::Remove(remove) => drop(remove.reply.send(Err(StorageError::Poisoned))),
    }
}

/// The state lost nothing, but its disk lies.
fn note_mended(damaged: usize) {
    if damaged > 0 {
        tracing::error!(damaged, "applied indexes were damaged on the disk, and are written anew");
        count_damage(StoreKind::State, damaged);
    }
}

impl Actor for StateFlusher {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Self::Context) {
        ctx.notify_later(CleanUp, CLEAN_UP_INTERVAL);
        ctx.notify(BuildDigests);
        // Exported from the start: an alert on a series that is absent never fires.
        self.record_full();
        record_failed(StoreKind::State, false);
    }
}

killable!(StateFlusher);

impl Handler<CheckAlive> for StateFlusher {
    type Result = ();

    fn handle(&mut self, CheckAlive(reply): CheckAlive, _: &mut Self::Context) {
        drop(reply);
    }
}

impl Handler<Flush> for StateFlusher {
    type Result = ();

    fn handle(&mut self, flush: Flush, ctx: &mut Self::Context) {
        self.enqueue(Queued::Flush(flush), ctx);
    }
}

impl Handler<OpenState> for StateFlusher {
    type Result = ();

    fn handle(&mut self, open: OpenState, ctx: &mut Self::Context) {
        self.enqueue(Queued::Open(open), ctx);
    }
}

impl Handler<InstallSnapshot> for StateFlusher {
    type Result = ();

    fn handle(&mut self, install: InstallSnapshot, ctx: &mut Self::Context) {
        self.enqueue(Queued::Install(install), ctx);
    }
}

impl Handler<RemoveState> for StateFlusher {
    type Result = ();

    fn handle(&mut self, remove: RemoveState, ctx: &mut Self::Context) {
        self.enqueue(Queued::Remove(remove), ctx);
    }
}

impl Handler<EndSnapshot> for StateFlusher {
    type Result = ();

    fn handle(&mut self, EndSnapshot(group): EndSnapshot, _: &mut Self::Context) {
        self.snapshots.given_up(group, self.clock.now(), self.store.copies());
    }
}

impl Handler<RenewSnapshots> for StateFlusher {
    type Result = ();

    fn handle(&mut self, message: RenewSnapshots, _: &mut Self::Context) {
        self.snapshots.renew(&message, self.clock.now());
    }
}

impl Handler<ReadSnapshot> for StateFlusher {
    type Result = ();

    fn handle(&mut self, message: ReadSnapshot, _: &mut Self::Context) {
        self.read_snapshot(message);
    }
}

impl Handler<BeginPass> for StateFlusher {
    type Result = ();

    fn handle(&mut self, pass: BeginPass, ctx: &mut Self::Context) {
        // In the queue it ends a batch of flushes, so it waits there only for its own group.
        let is_queued = self.queue.iter().any(|queued| queued.group() == pass.group);
        match is_queued || self.aside.contains_key(&pass.group) {
            true => self.enqueue(Queued::Pass(pass), ctx),
            false => self.begin_pass(pass),
        }
    }
}

impl Handler<EndPasses> for StateFlusher {
    type Result = ();

    fn handle(&mut self, EndPasses(sessions): EndPasses, _: &mut Self::Context) {
        self.snapshots.end_passes(&sessions);
    }
}

impl Handler<ReceiveSnapshot> for StateFlusher {
    type Result = ();

    fn handle(&mut self, message: ReceiveSnapshot, ctx: &mut Self::Context) {
        self.receive_snapshot(message, ctx);
    }
}

impl Handler<CleanUp> for StateFlusher {
    type Result = ();

    fn handle(&mut self, _: CleanUp, ctx: &mut Self::Context) {
        // A full disk is tried again at the next check.
        let has_more = !self.is_poisoned && {
            let cleaned = self.panics.call("deleting a snapshot", None, || {
                self.snapshots.clean_up(self.clock.now(), self.store.copies())
            });
            matches!(self.checked(cleaned), Ok(true))
        };
        ctx.notify_later(CleanUp, if has_more { CLEAN_UP_PAUSE } else { CLEAN_UP_INTERVAL });
    }
}

impl Handler<BuildDigests> for StateFlusher {
    type Result = ();

    fn handle(&mut self, _: BuildDigests, ctx: &mut Self::Context) {
        self.count_groups_without_digest();
        let has_built = self.groups_without_digest > 0 && !self.is_poisoned && {
            let built = self.panics.call("building a digest", None, || self.store.build_digests());
            matches!(self.checked(built), Ok(true))
        };
        ctx.notify_later(BuildDigests, if has_built { BUILD_PAUSE } else { BUILD_INTERVAL });
    }
}

impl Handler<FlushQueued> for StateFlusher {
    type Result = ();

    fn handle(&mut self, _: FlushQueued, ctx: &mut Self::Context) {
        self.notified = false;
        self.turn.end();
        self.flush_one_batch();
        self.flush_one_part(ctx);
        self.serve_opens();
        self.notify(ctx);
    }
}

#[cfg(test)]
mod tests;
