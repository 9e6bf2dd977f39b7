//! Log writer: many groups' appends, one durable commit.
//!
//! ```text
//! Group ─Append→ [queue] ─batch→ LogStore::commit ─sync→ AppendPersisted → Group
//! ```
//!
//! The commit blocks this actor's thread; whatever arrives meanwhile waits in the mailbox and makes
//! up the next batch, up to a byte cap. No timer, no linger: a lone append is committed at once,
//! and many share one sync (ST-2).
//!
//! Promise: `AppendPersisted { upto: n }` follows the sync that covers `n`, in order. A `Restore`
//! sees every append that was queued before it. After a failed commit nothing is acknowledged again
//! (ST-12). A full disk is no failure: the queue is kept, nothing is acknowledged, the commit is
//! retried, and the node serves reads meanwhile. Before each attempt, compactions that wait in the queue
//! are committed ahead of it, and a piece of garbage is collected, for which the map keeps room.
//!
//! Not here: what is in the journal (`LogStore`), and the recent entries in memory (core).
//! Source: Raft thesis §10.2.1.

use std::cmp::Reverse;
use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use actix::prelude::*;
use polyraft_core::error::with_causes;
use polyraft_core::failpoint::{self, Step};
use polyraft_core::ids::{GroupId, Incarnation, ReadyNumber};
use polyraft_core::log_tally::LogTally;
use polyraft_core::ports::{GroupAppend, LogStore, StorageError};
use polyraft_core::prefetch;
use polyraft_core::time::Moment;
use tokio::sync::oneshot;

use crate::disk::commit_metrics::CommitMetrics;
use crate::disk::log_scrub::{FIRST_ROUND_AFTER, LogScrub};
use crate::disk::log_writer_progress::LogWriterProgress;
use crate::messages::disk::{Append, AppendPersisted, Appends, CreateGroup, Restore};
use crate::messages::reconciler::CheckAlive;
use crate::messages::store_kind::{StoreKind, note_damage, record_failed};
use crate::messages::supervisor::{GroupRefused, StorageFailed};
use crate::runtime::address::Receives;
use crate::runtime::clock::Clock;
use crate::runtime::guard::{DownGuard, killable};
use crate::runtime::mailbox::{ActorKind, Turn, deliver_fact, messages};

messages!(Flush, CollectGarbage);

/// To itself: commit what is queued.
struct Flush;

/// To itself: one piece of garbage collection, if there is nothing better to do.
struct CollectGarbage;

/// How the log writer batches and retries.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LogWriterConfig {
    /// Charged bytes that end a batch, never before its first append. More amortises the sync over
    /// more groups; less bounds the latency of those that wait for the next one.
    pub commit_bytes_max: usize,
    /// Pause before a commit is tried again on a full disk.
    pub full_retry: Duration,
    /// Under constant load, bytes written between two pieces of garbage collection, each commit
    /// counting as a 64th at least; when idle there are as many pieces as it takes. More costs
    /// throughput; less than a piece collects lets the journal outgrow its cap.
    pub collection_bytes: u64,
}

impl Default for LogWriterConfig {
    fn default() -> Self {
        Self {
            commit_bytes_max: 4 << 20,
            full_retry: Duration::from_millis(200),
            collection_bytes: 1 << 20,
        }
    }
}

/// From a commit to the garbage collection that is not overdue: a timer per commit would wake the
/// thread once more for each.
const COLLECTION_DELAY: Duration = Duration::from_millis(100);
/// Between two pieces of garbage collection while there is nothing else to do.
const COLLECTION_PAUSE: Duration = Duration::from_millis(1);

/// What waits, in order of arrival.
#[expect(clippy::large_enum_variant, reason = "nearly all are appends; a box each would cost more")]
enum Queued {
    Append(GroupAppend, Acknowledge),
    Restore(Restore),
}

/// Whom a durable append is reported to.
enum Acknowledge {
    Group {
        incarnation: Incarnation,
        number: ReadyNumber,
        done: Arc<dyn Receives<AppendPersisted>>,
    },
    Creator(oneshot::Sender<Result<(), StorageError>>),
}

/// Whether commits are possible.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Mode {
    Writing,
    Full,
    Poisoned,
}

/// Whom the log writer works with.
pub struct LogWriterPorts {
    /// Measures commits.
    pub clock: Arc<dyn Clock>,
    /// Where its progress is published.
    pub progress: Arc<LogWriterProgress>,
    /// Who stops the process.
    pub failed: Recipient<StorageFailed>,
    /// Who quarantines a group.
    pub refused: Recipient<GroupRefused>,
}

/// The actor.
pub struct LogWriter {
    store: Box<dyn LogStore>,
    config: LogWriterConfig,
    ports: LogWriterPorts,
    queue: VecDeque<Queued>,
    /// Groups whose appends were dropped. Later ones would leave a gap, so they go too, until the group is restored.
    refused: BTreeSet<GroupId>,
    mode: Mode,
    flush_notified: bool,
    garbage_notified: bool,
    /// Bytes written that no garbage collection has followed yet.
    uncollected_bytes: u64,
    no_room: LogTally,
    scrub: LogScrub,
    metrics: CommitMetrics,
    turn: Turn,
    _guard: DownGuard,
}

impl LogWriter {
    /// A writer that owns `store`.
    pub fn new(
        store: Box<dyn LogStore>,
        config: LogWriterConfig,
        ports: LogWriterPorts,
        guard: DownGuard,
    ) -> Self {
        Self {
            store,
            config,
            ports,
            queue: VecDeque::new(),
            refused: BTreeSet::new(),
            mode: Mode::Writing,
            flush_notified: false,
            garbage_notified: false,
            uncollected_bytes: 0,
            no_room: LogTally::default(),
            scrub: LogScrub::default(),
            metrics: CommitMetrics::new(),
            turn: Turn::of(ActorKind::LogWriter),
            _guard: guard,
        }
    }

    fn enqueue(&mut self, queued: Queued, ctx: &mut Context<Self>) {
        self.turn.message();
        match (self.mode, queued) {
            (Mode::Poisoned, queued) => refuse(queued),
            (Mode::Writing | Mode::Full, queued) => {
                self.queue.push_back(queued);
                self.notify_flush(ctx);
            }
        }
    }

    /// One dirty flag: the notification is handled after the mailbox is drained, so a batch is
    /// everything that arrived during the commit before.
    fn notify_flush(&mut self, ctx: &mut Context<Self>) {
        if self.mode == Mode::Writing && !self.flush_notified {
            self.flush_notified = true;
            ctx.notify(Flush);
        }
    }

    /// Takes appends from the queue's front, up to the byte cap or the first `Restore`.
    fn take_batch(&mut self) -> (Vec<GroupAppend>, Vec<Acknowledge>) {
        let (len, mut bytes) = (self.queue.len(), 0);
        let (mut appends, mut acknowledgements) =
            (Vec::with_capacity(len), Vec::with_capacity(len));
        while let Some(Queued::Append(append, _)) = self.queue.front() {
            bytes += append.charged_bytes();
            if bytes > self.config.commit_bytes_max && !appends.is_empty() {
                break;
            }
            let Some(Queued::Append(append, acknowledge)) = self.queue.pop_front() else {
                unreachable!("the front was an append a moment ago");
            };
            appends.push(append);
            acknowledgements.push(acknowledge);
        }
        (appends, acknowledgements)
    }

    fn commit_one_batch(&mut self, ctx: &mut Context<Self>) {
        let (appends, acknowledgements) = self.take_batch();
        if appends.is_empty() {
            return;
        }
        let undurable = self.queue.len() + appends.len();
        self.ports.progress.commit_started(self.ports.clock.now(), undurable);
        // Before the commit: while it stalls, this is what there is to see.
        self.metrics.queued(undurable);
        let result = self.store.commit(&appends);
        let now = self.ports.clock.now();
        let took = self.ports.progress.commit_ended(now, self.queue.len());
        match result {
            Ok(stats) => {
                let stored = self.store.stats();
                self.ports.progress.commit_is_durable(stored.sequence);
                self.uncollected_bytes += stats.bytes.max(self.config.collection_bytes / 64);
                self.metrics.committed(stats, took, appends.len());
                self.metrics.queued(self.queue.len());
                self.metrics.stored(stored);
                acknowledge_all(&appends, acknowledgements, now);
            }
            Err(StorageError::Full { what }) => {
                self.put_back(appends, acknowledgements);
                self.retry_when_not_full(&what, ctx);
            }
            Err(error) => match refused_group(&error) {
                Some(group) => {
                    self.put_back(appends, acknowledgements);
                    self.refuse_group(group, error);
                }
                None => {
                    refuse_all(acknowledgements);
                    self.poison(error);
                }
            },
        }
    }

    /// The store checks a batch before it writes any of it; the batch is tried again without the
    /// group that it stumbled over. Should it have been poisoned after all, that attempt says so.
    fn refuse_group(&mut self, group: GroupId, error: StorageError) {
        tracing::error!(%group, %error, "the log refuses this group");
        note_damage(StoreKind::Log, &error);
        self.queue.retain(|queued| !matches!(queued, Queued::Append(a, _) if a.group == group));
        self.refused.insert(group);
        deliver_fact(&self.ports.refused, GroupRefused { group, error });
    }

    fn put_back(&mut self, appends: Vec<GroupAppend>, acknowledgements: Vec<Acknowledge>) {
        for (append, acknowledge) in appends.into_iter().zip(acknowledgements).rev() {
            self.queue.push_front(Queued::Append(append, acknowledge));
        }
    }

    fn retry_when_not_full(&mut self, what: &str, ctx: &mut Context<Self>) {
        if !self.ports.progress.is_full() {
            tracing::error!(
                what,
                "the log is full: this node persists no entries until it has room"
            );
        }
        self.mode = Mode::Full;
        self.ports.progress.found_full(self.ports.clock.now());
        metrics::gauge!("polyraft_log_full").set(1.0);
        ctx.run_later(self.config.full_retry, |writer, ctx| {
            if writer.mode == Mode::Full {
                writer.mode = Mode::Writing;
                // What is queued behind the appends for which there is no room may make it.
                writer.compact_ahead();
            }
            if writer.mode == Mode::Writing {
                writer.collect_one_piece(ctx);
                writer.notify_flush(ctx);
            }
        });
    }

    fn leave_full(&self) {
        if self.mode == Mode::Writing && self.ports.progress.is_full() {
            tracing::info!("the log has room again");
            self.ports.progress.found_room();
            metrics::gauge!("polyraft_log_full").set(0.0);
        }
    }

    /// Nothing is acknowledged from here on; the node stops the process.
    fn poison(&mut self, error: StorageError) {
        tracing::error!(
            error = with_causes(&error),
            "the log failed: nothing is acknowledged any more"
        );
        self.mode = Mode::Poisoned;
        record_failed(StoreKind::Log, true);
        self.ports.progress.set_poisoned();
        self.queue.drain(..).for_each(refuse);
        deliver_fact(&self.ports.failed, StorageFailed { store: StoreKind::Log, error });
    }

    fn serve_restores(&mut self) {
        while let Some(Queued::Restore(_)) = self.queue.front() {
            let Some(Queued::Restore(restore)) = self.queue.pop_front() else {
                unreachable!("the front was a restore a moment ago");
            };
            // One that wants no entries at all starts no replica.
            if restore.applied.get() != u64::MAX {
                self.refused.remove(&restore.group);
            }
            let restored = self.store.restore(restore.group, restore.applied);
            let _ = restored.as_ref().inspect_err(|error| note_damage(StoreKind::Log, error));
            // An Err means that the supervisor has stopped waiting.
            let _ = restore.reply.send(restored);
        }
    }

    fn is_collection_overdue(&self) -> bool {
        self.uncollected_bytes >= self.config.collection_bytes
    }

    /// After a while, so that appends come first and the thread is not held.
    fn collect_after(&mut self, pause: Duration, ctx: &mut Context<Self>) {
        if self.mode == Mode::Writing && !self.garbage_notified {
            self.garbage_notified = true;
            ctx.notify_later(CollectGarbage, pause);
        }
    }

    /// Compactions do not wait for appends: they are committed here, and once more in their turn.
    fn compact_ahead(&mut self) {
        let points = self.queue.iter().filter_map(|queued| match queued {
            Queued::Append(append, _) => Some((append.group, append.compact?)),
            Queued::Restore(_) => None,
        });
        let points: Vec<_> = points.collect();
        self.ports.progress.write_started(self.ports.clock.now());
        let compacted = self.store.compact(&points);
        self.ports.progress.write_ended();
        match compacted {
            Ok(()) | Err(StorageError::Full { .. }) => {}
            Err(error) => self.poison(error),
        }
    }

    /// One step of the scrub, and the timer for the next. The log itself notes a bad entry; other damage quarantines its group.
    fn scrub_one_step(&mut self, ctx: &mut Context<Self>) {
        if self.mode == Mode::Poisoned {
            return;
        }
        if let Err(error) = self.scrub.step(&*self.store) {
            tracing::error!(error = with_causes(&error), "the scrub cannot read a group's log");
            note_damage(StoreKind::Log, &error);
            if let StorageError::Corrupt { group, .. } = error {
                deliver_fact(&self.ports.refused, GroupRefused { group, error });
            }
        }
        ctx.run_later(self.scrub.pause(), Self::scrub_one_step);
    }

    /// One bounded piece, however much garbage there is.
    fn collect_one_piece(&mut self, ctx: &mut Context<Self>) {
        self.uncollected_bytes =
            self.uncollected_bytes.saturating_sub(self.config.collection_bytes);
        let before = self.store.stats();
        self.ports.progress.write_started(self.ports.clock.now());
        let collected = self.store.collect_garbage();
        self.ports.progress.write_ended();
        let after = self.store.stats();
        metrics::counter!("polyraft_journal_collections_total").increment(1);
        metrics::counter!("polyraft_journal_collected_bytes_total")
            .increment(after.collected_bytes.saturating_sub(before.collected_bytes));
        self.metrics.stored(after);
        match collected {
            Ok(true) => self.collect_after(COLLECTION_PAUSE, ctx),
            Ok(false) => self.uncollected_bytes = 0,
            // Collecting needs a little room itself; the next commit finds out and waits.
            Err(StorageError::Full { what }) => {
                if let Some(since_last_line) = self.no_room.add(self.ports.clock.now()) {
                    tracing::warn!(what, since_last_line, "no room to collect garbage");
                }
            }
            Err(error) => self.poison(error),
        }
    }
}

/// The one group that an error is about.
fn refused_group(error: &StorageError) -> Option<GroupId> {
    match error {
        StorageError::UnknownGroup { group }
        | StorageError::Compacted { group, .. }
        | StorageError::Corrupt { group, .. } => Some(*group),
        _ => None,
    }
}

/// One fact per group and incarnation, with the highest number; creators one by one.
fn acknowledge_all(appends: &[GroupAppend], acknowledgements: Vec<Acknowledge>, at: Moment) {
    failpoint::pass(Step::AppendTold);
    if appends.iter().any(|append| append.compact.is_some()) {
        failpoint::pass(Step::CompactionTold);
    }
    let mut facts = Vec::with_capacity(appends.len());
    for (append, acknowledge) in appends.iter().zip(acknowledgements) {
        match acknowledge {
            Acknowledge::Group { incarnation, number, done } => {
                prefetch::shared(&done);
                let fact = AppendPersisted { group: append.group, incarnation, upto: number, at };
                facts.push((fact, done));
            }
            Acknowledge::Creator(reply) => {
                failpoint::pass(Step::CreateTold);
                // An Err means that the creator has stopped waiting.
                let _ = reply.send(Ok(()));
            }
        }
    }
    facts.sort_unstable_by_key(|(fact, _)| (fact.group, fact.incarnation, Reverse(fact.upto)));
    facts.dedup_by_key(|(fact, _)| (fact.group, fact.incarnation));
    facts.iter().for_each(|(_, done)| done.prefetch());
    facts.into_iter().for_each(|(fact, done)| deliver_fact(&*done, fact));
}

/// Groups hear nothing, ever; those who hold a oneshot are told.
fn refuse(queued: Queued) {
    match queued {
        Queued::Append(_, acknowledge) => refuse_all([acknowledge]),
        Queued::Restore(restore) => {
            let _ = restore.reply.send(Err(StorageError::Poisoned));
        }
    }
}

fn refuse_all(acknowledgements: impl IntoIterator<Item = Acknowledge>) {
    for acknowledge in acknowledgements {
        if let Acknowledge::Creator(reply) = acknowledge {
            let _ = reply.send(Err(StorageError::Poisoned));
        }
    }
}

impl Actor for LogWriter {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Self::Context) {
        // Exported from the start: an alert on a series that is absent never fires.
        let is_full = self.ports.progress.is_full();
        metrics::gauge!("polyraft_log_full").set(f64::from(u8::from(is_full)));
        record_failed(StoreKind::Log, false);
        let stats = self.store.stats();
        metrics::gauge!("polyraft_journal_limit_bytes").set(stats.bytes_max as f64);
        self.metrics.stored(stats);
        self.metrics.queued(0);
        ctx.run_later(FIRST_ROUND_AFTER, Self::scrub_one_step);
    }
}

killable!(LogWriter);

impl Handler<CheckAlive> for LogWriter {
    type Result = ();

    fn handle(&mut self, CheckAlive(reply): CheckAlive, _: &mut Self::Context) {
        drop(reply);
    }
}

impl Handler<Appends> for LogWriter {
    type Result = ();

    fn handle(&mut self, Appends(appends): Appends, ctx: &mut Self::Context) {
        appends.iter().for_each(|Append { append, .. }| prefetch::value(&*append.entries));
        for Append { append, incarnation, number, done } in appends {
            if !self.refused.contains(&append.group) {
                let acknowledge = Acknowledge::Group { incarnation, number, done };
                self.enqueue(Queued::Append(append, acknowledge), ctx);
            }
        }
    }
}

impl Handler<CreateGroup> for LogWriter {
    type Result = ();

    fn handle(&mut self, message: CreateGroup, ctx: &mut Self::Context) {
        let acknowledge = Acknowledge::Creator(message.reply);
        self.enqueue(Queued::Append(message.append, acknowledge), ctx);
    }
}

impl Handler<Restore> for LogWriter {
    type Result = ();

    fn handle(&mut self, restore: Restore, ctx: &mut Self::Context) {
        self.enqueue(Queued::Restore(restore), ctx);
    }
}

impl Handler<Flush> for LogWriter {
    type Result = ();

    fn handle(&mut self, _: Flush, ctx: &mut Self::Context) {
        self.flush_notified = false;
        self.turn.end();
        if self.mode != Mode::Writing {
            return;
        }
        self.commit_one_batch(ctx);
        self.leave_full();
        if self.mode == Mode::Writing {
            self.serve_restores();
        }
        if self.mode == Mode::Writing && self.is_collection_overdue() {
            self.collect_one_piece(ctx);
        }
        if !self.queue.is_empty() {
            self.notify_flush(ctx);
        }
        self.collect_after(COLLECTION_DELAY, ctx);
    }
}

impl Handler<CollectGarbage> for LogWriter {
    type Result = ();

    fn handle(&mut self, _: CollectGarbage, ctx: &mut Self::Context) {
        self.garbage_notified = false;
        if self.mode == Mode::Writing && self.queue.is_empty() {
            self.collect_one_piece(ctx);
        }
    }
}

#[cfg(test)]
mod tests;
