//! Goal: the flusher keeps each group's order, and no group holds up another. Method: a store in memory that fails when told to.

use polyraft_core::entry::Configuration;
use polyraft_core::ids::{LogIndex, Term};
use polyraft_core::ports::{Chunk, Cut, GroupState, StateSnapshots};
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
        is_unread: false,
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

/// Goal: no snapshot with a gap is installed. Method: a flusher that never heard the beginning of one.
#[test]
fn a_snapshot_that_an_earlier_flusher_began_is_not_continued() {
    paused(async {
        let store = Arc::new(FakeStateStore::default());
        let (flusher, _failed) = start(&store);
        let group = GroupId::new(1);
        let (applied, term) = (LogIndex::new(5), Term::new(1));
        let cut = Cut { applied, term, configuration: Configuration::default() };
        let receive = |copy, chunk| {
            let (reply, kept) = oneshot::channel();
            flusher.send_now(ReceiveSnapshot { group, copy, chunk, reply });
            kept
        };
        let install = |copy| {
            let (reply, installed) = oneshot::channel();
            flusher.send_now(InstallSnapshot { group, copy, cut: cut.clone(), jump: None, reply });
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
                flusher.send_now(ReceiveSnapshot { group, copy, chunk, reply });
                assert!(matches!(kept.await, Ok(Ok(()))));
            }
            store.fail_next(StorageError::Io { doing: write, source: "a bad sector".into() });
            let (applied, term) = (LogIndex::new(5), Term::new(1));
            let cut = Cut { applied, term, configuration: Configuration::default() };
            let (chunk, reply) = (Some(Chunk::default()), oneshot::channel().0);
            match write {
                "receive" => flusher.send_now(ReceiveSnapshot { group, copy, chunk, reply }),
                "install" => {
                    flusher.send_now(InstallSnapshot { group, copy, cut, jump: None, reply })
                }
                "remove" => flusher.send_now(RemoveState { group, reply }),
                _ => flusher.send_now(EndSnapshot(group)),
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

/// A store that never has room for group 1.
struct NearlyFull(FakeStateStore);

impl StateStore for NearlyFull {
    fn open(&self, group: GroupId) -> Result<Box<dyn GroupState>, StorageError> {
        self.0.open(group)
    }

    fn flush(&self, flushes: &[StateFlush]) -> Result<usize, StorageError> {
        match flushes.iter().any(|flush| flush.group == GroupId::new(1)) {
            true => Err(StorageError::Full { what: "test".into() }),
            false => self.0.flush(flushes),
        }
    }

    fn remove(&self, group: GroupId) -> Result<bool, StorageError> {
        self.0.remove(group)
    }

    fn copies(&self) -> &dyn StateSnapshots {
        &self.0
    }
}

#[test]
fn a_flush_without_room_holds_up_no_other_group_and_not_its_own_removal() {
    paused(async {
        let (store, is_full) =
            (Arc::new(NearlyFull(FakeStateStore::default())), Arc::<AtomicBool>::default());
        let (clock, (to, _failed)) = (Arc::new(SystemClock::start()), Probe::start());
        let (config, guard) = (StateFlusherConfig::default(), guard(ActorKind::StateFlusher));
        let flusher = StateFlusher::new(store, config, clock, to, guard)
            .sharing(&DiskHandle { is_state_full: is_full.clone(), ..DiskHandle::default() })
            .start();
        let (done, mut flushed) = Probe::start();
        (1..=3).for_each(|group| flusher.send_now(flush(group, 5, &done)));
        let (reply, mut opened) = oneshot::channel();
        flusher.send_now(OpenState { group: GroupId::new(1), reply });
        assert_eq!(open(&flusher, 3).await.expect("opened"), LogIndex::new(5));
        for group in [2, 3] {
            assert_eq!(flushed.recv().await.expect("told").group, GroupId::new(group));
        }
        assert!(is_full.load(Ordering::Relaxed) && opened.try_recv().is_err());
        let (reply, removed) = oneshot::channel();
        flusher.send_now(RemoveState { group: GroupId::new(1), reply });
        assert!(matches!(removed.await, Ok(Ok(()))));
        assert!(!is_full.load(Ordering::Relaxed));
    });
}
