//! State flusher: many groups' write buffers, one durable transaction.
//!
//! ```text
//! Applier ─Flush→ [queue] ─batch→ StateStore::flush ─sync→ Flushed → Applier
//! ```
//!
//! The flush blocks this actor's thread; what arrives meanwhile makes up the next batch. Nobody
//! waits for it but compaction: the log has already made every entry durable.
//!
//! Promise: state and applied index become durable together (AP-8). An `OpenState` is served behind
//! every flush that was queued before it: a new life of a group never starts on a base that an
//! earlier life's flush would still change under it. The flusher reports any failed write to the node
//! and then stops flushing. On a full disk it retries.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use actix::prelude::*;
use polyraft_core::error::with_causes;
use polyraft_core::failpoint::{self, Step};
use polyraft_core::log_tally::LogTally;
use polyraft_core::ports::{StateFlush, StateStore, StorageError};

use crate::node::copy_desk::CopyDesk;
use crate::node::messages::{
    EndCopy, Flush, Flushed, InstallCopy, OpenState, ReadCopy, ReceiveCopy, RemoveState,
    StorageFailed,
};
use crate::node::store_kind::{StoreKind, count_damage, note_damage, record_failed};
use crate::runtime::clock::Clock;
use crate::runtime::guard::{DownGuard, killable};
use crate::runtime::mailbox::{ActorKind, Turn, deliver_fact, messages};

messages!(FlushQueued, CleanUp);

/// To itself: flush what is queued.
struct FlushQueued;

/// To itself: delete a piece of what copies have left.
struct CleanUp;

/// Between two pieces that are deleted.
const CLEAN_UP_PAUSE: Duration = Duration::from_millis(10);
/// Between two looks for something to delete.
const CLEAN_UP_INTERVAL: Duration = Duration::from_secs(10);

/// How the flusher batches and retries.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StateFlusherConfig {
    /// Bytes of keys and values that end a transaction, never before its first buffer. LMDB holds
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
    Install(InstallCopy),
    Remove(RemoveState),
}

/// Whether flushes are possible.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Mode {
    Flushing,
    Full,
    Poisoned,
}

/// The actor.
pub struct StateFlusher {
    store: Arc<dyn StateStore>,
    config: StateFlusherConfig,
    clock: Arc<dyn Clock>,
    failed: Recipient<StorageFailed>,
    queue: VecDeque<Queued>,
    copies: CopyDesk,
    mode: Mode,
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
            queue: VecDeque::new(),
            copies: CopyDesk::default(),
            mode: Mode::Flushing,
            notified: false,
            full: LogTally::default(),
            turn: Turn::of(ActorKind::StateFlusher),
            _guard: guard,
        }
    }

    fn enqueue(&mut self, queued: Queued, ctx: &mut Context<Self>) {
        self.turn.message();
        if self.mode == Mode::Poisoned {
            refuse(queued);
        } else {
            self.queue.push_back(queued);
            self.notify(ctx);
        }
    }

    fn notify(&mut self, ctx: &mut Context<Self>) {
        if self.mode == Mode::Flushing && !self.notified && !self.queue.is_empty() {
            self.notified = true;
            ctx.notify(FlushQueued);
        }
    }

    /// Takes buffers from the queue's front, up to the byte cap or the first `OpenState`.
    fn take_batch(&mut self) -> Vec<Flush> {
        let (mut batch, mut bytes) = (Vec::new(), 0);
        while let Some(Queued::Flush(next)) = self.queue.front() {
            bytes += write_bytes(&next.flush);
            if bytes > self.config.flush_bytes_max && !batch.is_empty() {
                break;
            }
            if let Some(Queued::Flush(next)) = self.queue.pop_front() {
                batch.push(next);
            }
        }
        batch
    }

    fn flush_one_batch(&mut self, ctx: &mut Context<Self>) {
        let batch = self.take_batch();
        if batch.is_empty() {
            return;
        }
        let started = self.clock.now();
        let flushes: Vec<StateFlush> = batch.iter().map(|f| f.flush.clone()).collect();
        match self.store.flush(&flushes) {
            Ok(damaged) => {
                note_mended(damaged);
                self.copies.flushed(&flushes);
                let took = self.clock.now().since(started);
                metrics::histogram!("polyraft_state_flush_duration_seconds").record(took);
                let bytes = flushes.iter().map(write_bytes).sum::<usize>();
                metrics::counter!("polyraft_state_flush_bytes_total").increment(bytes as u64);
                record_full(false);
                metrics::histogram!("polyraft_state_flush_groups").record(flushes.len() as f64);
                failpoint::pass(Step::FlushTold);
                for Flush { flush, done } in batch {
                    let StateFlush { group, applied, .. } = flush;
                    deliver_fact(&done, Flushed { group, applied });
                }
            }
            Err(StorageError::Full { what }) => {
                if let Some(since_last_line) = self.full.add(self.clock.now()) {
                    tracing::error!(
                        what,
                        since_last_line,
                        "the state store is full: applied state stays in memory"
                    );
                }
                batch.into_iter().rev().for_each(|f| self.queue.push_front(Queued::Flush(f)));
                self.retry_when_not_full(ctx);
            }
            Err(error) => self.poison(error),
        }
    }

    fn retry_when_not_full(&mut self, ctx: &mut Context<Self>) {
        self.mode = Mode::Full;
        record_full(true);
        ctx.run_later(self.config.full_retry, |flusher, ctx| {
            if flusher.mode == Mode::Full {
                flusher.mode = Mode::Flushing;
                flusher.notify(ctx);
            }
        });
    }

    fn poison(&mut self, error: StorageError) {
        tracing::error!(error = with_causes(&error), "the state store failed");
        self.mode = Mode::Poisoned;
        record_failed(StoreKind::State, true);
        self.queue.drain(..).for_each(refuse);
        deliver_fact(&self.failed, StorageFailed { store: StoreKind::State, error });
    }

    /// Reports a store that failed outside a flush. A replica that waits for a copy has no next flush to notice it.
    fn checked<T>(&mut self, result: Result<T, StorageError>) -> Result<T, StorageError> {
        match result {
            Err(error @ (StorageError::Io { .. } | StorageError::Poisoned))
                if self.mode != Mode::Poisoned =>
            {
                self.poison(error);
                Err(StorageError::Poisoned)
            }
            other => other,
        }
    }

    /// Serves what waits at the queue's front, up to the next flush. Large states are deleted in pieces, with flushes in
    /// between.
    fn serve_opens(&mut self) {
        for _ in 0..self.queue.len() {
            let Some(next) = self.queue.pop_front() else { return };
            match next {
                Queued::Flush(_) => return self.queue.push_front(next),
                Queued::Open(open) => {
                    let opened = self.store.open(open.group);
                    let _ =
                        opened.as_ref().inspect_err(|error| note_damage(StoreKind::State, error));
                    // An Err means that the supervisor has stopped waiting.
                    let _ = open.reply.send(opened);
                }
                Queued::Install(InstallCopy { group, copy, cut, reply }) => {
                    if self.copies.has_taken(group, copy) {
                        let installed = self.checked(self.store.copies().install(group, &cut));
                        self.copies.ended(group);
                        // As above.
                        let _ = reply.send(installed);
                    }
                }
                Queued::Remove(RemoveState { group, reply }) => {
                    self.copies.ended(group);
                    match self.checked(self.store.remove(group)) {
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

    fn receive_copy(&mut self, message: ReceiveCopy, ctx: &mut Context<Self>) {
        let ReceiveCopy { group, copy, chunk, reply } = message;
        if chunk.is_some() && !self.copies.has_taken(group, copy) {
            return;
        }
        let now = self.clock.now();
        let received = self.copies.receive((group, copy), chunk.as_ref(), now, self.store.copies());
        match self.checked(received) {
            // Flushes that wait come first.
            Ok(true) => ctx.notify(ReceiveCopy { group, copy, chunk, reply }),
            received => {
                // An Err means that the copier has died.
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

fn record_full(is_full: bool) {
    metrics::gauge!("polyraft_state_full").set(f64::from(u8::from(is_full)));
}

impl Actor for StateFlusher {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Self::Context) {
        ctx.notify_later(CleanUp, CLEAN_UP_INTERVAL);
        // Exported from the start: an alert on a series that is absent never fires.
        record_full(false);
        record_failed(StoreKind::State, false);
    }
}

killable!(StateFlusher);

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

impl Handler<InstallCopy> for StateFlusher {
    type Result = ();

    fn handle(&mut self, install: InstallCopy, ctx: &mut Self::Context) {
        self.enqueue(Queued::Install(install), ctx);
    }
}

impl Handler<RemoveState> for StateFlusher {
    type Result = ();

    fn handle(&mut self, remove: RemoveState, ctx: &mut Self::Context) {
        self.enqueue(Queued::Remove(remove), ctx);
    }
}

impl Handler<EndCopy> for StateFlusher {
    type Result = ();

    fn handle(&mut self, EndCopy(group): EndCopy, _: &mut Self::Context) {
        self.copies.ended(group);
    }
}

impl Handler<ReadCopy> for StateFlusher {
    type Result = ();

    fn handle(&mut self, message: ReadCopy, _: &mut Self::Context) {
        let ReadCopy { copy, group, is_first, reply } = message;
        let (now, store) = (self.clock.now(), self.store.copies());
        // An Err means that the copier has died.
        let _ = reply.send(self.copies.read(copy, group, is_first, now, store));
    }
}

impl Handler<ReceiveCopy> for StateFlusher {
    type Result = ();

    fn handle(&mut self, message: ReceiveCopy, ctx: &mut Self::Context) {
        self.receive_copy(message, ctx);
    }
}

impl Handler<CleanUp> for StateFlusher {
    type Result = ();

    fn handle(&mut self, _: CleanUp, ctx: &mut Self::Context) {
        // A full disk is tried again at the next look.
        let has_more = self.mode == Mode::Flushing && {
            let cleaned = self.copies.clean_up(self.clock.now(), self.store.copies());
            matches!(self.checked(cleaned), Ok(true))
        };
        ctx.notify_later(CleanUp, if has_more { CLEAN_UP_PAUSE } else { CLEAN_UP_INTERVAL });
    }
}

impl Handler<FlushQueued> for StateFlusher {
    type Result = ();

    fn handle(&mut self, _: FlushQueued, ctx: &mut Self::Context) {
        self.notified = false;
        self.turn.end();
        if self.mode != Mode::Flushing {
            return;
        }
        self.flush_one_batch(ctx);
        if self.mode == Mode::Flushing {
            self.serve_opens();
        }
        self.notify(ctx);
    }
}

#[cfg(test)]
mod tests {
    use polyraft_core::copy::Cut;
    use polyraft_core::copy::chunk::Chunk;
    use polyraft_core::entry::Configuration;
    use polyraft_core::ids::{GroupId, LogIndex, Term};
    use tokio::sync::oneshot;

    use super::*;
    use crate::runtime::clock::SystemClock;
    use crate::runtime::mailbox::ActorKind;
    use crate::testing::{FakeStateStore, Probe, guard, paused};

    type Failures = tokio::sync::mpsc::UnboundedReceiver<StorageFailed>;

    fn start(store: &Arc<FakeStateStore>) -> (Addr<StateFlusher>, Failures) {
        let (to, failed) = Probe::start();
        let clock = Arc::new(SystemClock::start());
        let (config, guard) = (StateFlusherConfig::default(), guard(ActorKind::StateFlusher));
        (StateFlusher::new(store.clone(), config, clock, to, guard).start(), failed)
    }

    fn flush(group: u64, applied: u64, done: &Recipient<Flushed>) -> Flush {
        let flush = StateFlush {
            group: GroupId::new(group),
            applied: LogIndex::new(applied),
            applied_term: Term::new(1),
            writes: Arc::default(),
        };
        Flush { flush, done: done.clone() }
    }

    async fn open(flusher: &Addr<StateFlusher>, group: u64) -> Result<LogIndex, StorageError> {
        let (reply, opened) = oneshot::channel();
        flusher.send_now(OpenState { group: GroupId::new(group), reply });
        opened.await.expect("answered").map(|state| state.applied().0)
    }

    /// Keeps the tests readable: a send that has room.
    trait SendNow<M> {
        fn send_now(&self, message: M);
    }

    impl<M> SendNow<M> for Addr<StateFlusher>
    where
        M: Message<Result = ()> + Send + 'static,
        StateFlusher: Handler<M>,
    {
        fn send_now(&self, message: M) {
            assert!(self.try_send(message).is_ok(), "the mailbox has room");
        }
    }

    #[test]
    fn groups_share_a_flush_and_an_open_waits_for_it() {
        paused(async {
            let store = Arc::new(FakeStateStore::default());
            let (flusher, _failed) = start(&store);
            let (done, mut flushed) = Probe::start();
            for group in 1..=10 {
                flusher.send_now(flush(group, 5, &done));
            }
            assert_eq!(open(&flusher, 10).await.expect("opened"), LogIndex::new(5));
            for group in (1..=10).map(GroupId::new) {
                let fact = flushed.recv().await.expect("told");
                assert_eq!(fact, Flushed { group, applied: LogIndex::new(5) });
            }
            assert_eq!(store.flushes(), 1);
        });
    }

    /// Goal: no copy with a gap is installed. Method: a flusher that never heard the beginning of one.
    #[test]
    fn a_copy_that_an_earlier_flusher_began_is_not_gone_on_with() {
        paused(async {
            let store = Arc::new(FakeStateStore::default());
            let (flusher, _failed) = start(&store);
            let group = GroupId::new(1);
            let (applied, term) = (LogIndex::new(5), Term::new(1));
            let cut = Cut { applied, term, configuration: Configuration::default() };
            let receive = |copy, chunk| {
                let (reply, kept) = oneshot::channel();
                flusher.send_now(ReceiveCopy { group, copy, chunk, reply });
                kept
            };
            let install = |copy| {
                let (reply, installed) = oneshot::channel();
                flusher.send_now(InstallCopy { group, copy, cut: cut.clone(), reply });
                installed
            };
            assert!(receive(7, Some(Chunk::default())).await.is_err());
            assert!(install(7).await.is_err());
            assert!(matches!(receive(8, None).await, Ok(Ok(()))));
            assert!(receive(7, Some(Chunk::default())).await.is_err(), "another one has begun");
            assert!(install(7).await.is_err());
            assert!(matches!(receive(8, Some(Chunk::default())).await, Ok(Ok(()))));
            assert!(matches!(install(8).await, Ok(Ok(()))));
        });
    }

    #[test]
    fn a_write_that_fails_outside_a_flush_is_reported_too() {
        let (group, copy) = (GroupId::new(1), 7);
        for write in ["receive", "install", "remove", "clean up"] {
            paused(async move {
                let store = Arc::new(FakeStateStore::default());
                let (flusher, mut failed) = start(&store);
                for chunk in [None, Some(Chunk::default())] {
                    let (reply, kept) = oneshot::channel();
                    flusher.send_now(ReceiveCopy { group, copy, chunk, reply });
                    assert!(matches!(kept.await, Ok(Ok(()))));
                }
                store.fail_next(StorageError::Io { doing: write, source: "a bad sector".into() });
                let (applied, term) = (LogIndex::new(5), Term::new(1));
                let cut = Cut { applied, term, configuration: Configuration::default() };
                let (chunk, reply) = (Some(Chunk::default()), oneshot::channel().0);
                match write {
                    "receive" => flusher.send_now(ReceiveCopy { group, copy, chunk, reply }),
                    "install" => flusher.send_now(InstallCopy { group, copy, cut, reply }),
                    "remove" => flusher.send_now(RemoveState { group, reply }),
                    _ => flusher.send_now(EndCopy(group)),
                }
                tokio::time::sleep(2 * CLEAN_UP_INTERVAL).await;
                let error = failed.try_recv().expect(write).error;
                assert!(matches!(error, StorageError::Io { doing, .. } if doing == write));
            });
        }
    }

    #[test]
    fn a_full_disk_is_waited_out_and_a_failed_one_is_not() {
        paused(async {
            let store = Arc::new(FakeStateStore::default());
            let (flusher, mut failed) = start(&store);
            let (done, mut flushed) = Probe::start();
            store.fail_next(StorageError::Full { what: "test".into() });
            flusher.send_now(flush(1, 1, &done));
            assert_eq!(flushed.recv().await.expect("told").applied, LogIndex::new(1));
            store.fail_next(StorageError::Poisoned);
            flusher.send_now(flush(1, 2, &done));
            assert_eq!(failed.recv().await.expect("reported").store, StoreKind::State);
            flusher.send_now(flush(1, 3, &done));
            assert!(matches!(open(&flusher, 1).await, Err(StorageError::Poisoned)));
            assert!(flushed.try_recv().is_err());
        });
    }
}
