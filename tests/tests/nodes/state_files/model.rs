//! Two replicas of one log against a model: flushes fail at every step, nodes crash, and snapshots are interrupted.

use std::io::ErrorKind;
use std::panic::catch_unwind;
use std::sync::Arc;

use bytes::Bytes;
use polyraft::{Configuration, GroupId, LogIndex, NodeId, StorageError, Term};
use polyraft_core::apply::executor::Executor;
use polyraft_core::cluster::cluster_version::WITH_DIGESTS;
use polyraft_core::entry::{EntryKind, LogEntry};
use polyraft_core::mutation::Mutation;
use polyraft_core::ports::files::{BLOCK_BYTES, Block, DATA_BYTES, FileEnd, StateFiles, piece_of};
use polyraft_core::ports::{Chunk, Cut, StateSnapshots, StateStore};
use polyraft_core::proposals::batch::{self, Unit};
use polyraft_core::snapshot::sender::SnapshotSender;
use polyraft_storage::MemoryDisks;
use polyraft_storage::file_store::{FileStore, Folder};
use polyraft_storage::state::state_store::TableStateStore;
use polyraft_storage::table::memory::{FailedCommit, MemoryTable};
use polyraft_tests::sim::core::Dice;

use super::segments::{APPEND, Files, REGRET, REMOVE, SIGN, Segments, command, data, digest};

const GROUP: GroupId = GroupId::new(1);
const SEEDS: u64 = 40;

/// The committed entries, and the files after each.
#[derive(Default)]
struct Log {
    entries: Vec<(LogEntry, Bytes)>,
    files: Files,
    highest: Option<u64>,
}

impl Log {
    fn push(&mut self, kind: u8, file: u64, data: &[u8]) {
        let is_allowed = self.files.contains_key(&file) || Some(file) > self.highest;
        match kind {
            APPEND if is_allowed && !data.is_empty() => {
                self.files.entry(file).or_default().extend_from_slice(data);
                self.highest = self.highest.max(Some(file));
            }
            REMOVE => drop(self.files.remove(&file)),
            _ => {}
        }
        let data = batch::encode(1, [Unit::single(command(kind, file, data))].iter());
        let (index, term) = (LogIndex::new(self.entries.len() as u64 + 1), Term::new(1));
        self.entries
            .push((LogEntry { index, term, kind: EntryKind::Normal, data }, digest(&self.files)));
    }

    fn push_any(&mut self, dice: &mut Dice) {
        let kind = dice.pick(&[APPEND, APPEND, APPEND, APPEND, REMOVE, REGRET]);
        let file = (self.highest.unwrap_or(0) + 1).saturating_sub(dice.below(4));
        let bytes = dice.pick(&[0, 1, 100, 5_000, 65_531, 65_532, 140_000]);
        self.push(kind, file, &data(dice.below(256), bytes));
    }
}

struct Replica {
    disks: MemoryDisks,
    store: TableStateStore<MemoryTable>,
    executor: Executor,
    /// The snapshot that it sends.
    sender: Option<SnapshotSender>,
}

impl Replica {
    fn start(disks: MemoryDisks, number: u8) -> Self {
        disks.state.heal();
        disks.state.files().heal();
        let store = TableStateStore::with_files(disks.state.clone(), Arc::new(disks.state.files()));
        let executor = open(&store, number);
        Self { disks, store, executor, sender: None }
    }

    fn apply(&mut self, log: &Log) {
        for (entry, _) in &log.entries[self.executor.applied().get() as usize..] {
            self.executor.apply(entry).expect("it applies");
        }
    }

    fn check(&self, log: &Log) {
        let expected = log.entries[..self.executor.applied().get() as usize].last();
        let expected = expected.map(|(_, digest)| digest.clone()).unwrap_or_default();
        assert_eq!(self.executor.query(b"").expect("nothing is damaged"), expected);
    }

    /// Returns false if the store has failed.
    fn flush(&mut self, is_in_parts: bool) -> bool {
        let Some(flush) = self.executor.state().freeze() else { return true };
        self.sender.iter_mut().for_each(|it| it.before_flush(&flush, &self.store));
        loop {
            let step = match is_in_parts {
                true => self.store.flush_part(&flush),
                false => self.store.flush(std::slice::from_ref(&flush)).map(|_| false),
            };
            match step {
                Ok(false) => break,
                Ok(true) | Err(StorageError::Full { .. }) => {}
                Err(_) => return false,
            }
        }
        self.sender.iter_mut().for_each(|sender| sender.flushed(flush.writes.keys()));
        self.executor.flushed();
        true
    }

    fn flush_or_crash(&mut self, dice: &mut Dice, log: &Log) {
        match dice.below(8) {
            0 => self
                .disks
                .state
                .fail_next_commit(dice.pick(&[FailedCommit::Lost, FailedCommit::Written])),
            1 => self
                .disks
                .state
                .files()
                .fail_next_write(dice.below(100_000) as usize, ErrorKind::Other),
            2 => self
                .disks
                .state
                .files()
                .fail_next_write(dice.below(100_000) as usize, ErrorKind::StorageFull),
            _ => {}
        }
        if !self.flush(dice.per_mille(300)) || dice.per_mille(50) {
            *self = Self::start(self.disks.clone(), 0);
        }
        self.disks.state.heal();
        self.disks.state.files().heal();
        self.check(log);
    }

    fn begin_snapshot(&mut self, to: &Self) {
        while to.store.prepare(GROUP).expect("there is room") {}
        self.sender = Some(SnapshotSender::to(to.store.received(GROUP)));
    }

    /// Returns the bytes of the chunk's pieces. After the last chunk there is no sender.
    fn send_chunk(&mut self, to: &mut Self) -> usize {
        let sender = self.sender.as_mut().expect("a snapshot was begun");
        let (chunk, cut) = sender.next(GROUP, &self.store).expect("nothing is damaged");
        let member =
            polyraft::Member { replica: polyraft::ReplicaId::new(1), node: NodeId::new(1) };
        let cut = cut.map(|(applied, term)| Cut {
            applied,
            term,
            configuration: Configuration::initial(vec![member]),
        });
        let chunk = Chunk { cut, ..chunk };
        to.store.receive(GROUP, &chunk).expect("the chunk fits");
        if let Some(cut) = &chunk.cut {
            self.sender = None;
            if cut.applied > to.executor.applied() {
                to.store.install(GROUP, cut).expect("it is whole");
                to.executor = open(&to.store, 0);
            }
        }
        let pieces = chunk.rows.iter().filter(|(key, _)| piece_of(key).is_some());
        pieces.flat_map(|(_, piece)| piece).map(Bytes::len).sum()
    }

    fn send_snapshot(&mut self, to: &mut Self) -> usize {
        self.begin_snapshot(to);
        std::iter::from_fn(|| self.sender.is_some().then(|| self.send_chunk(to))).sum()
    }

    /// The disk has the files of the durable state, and nothing else.
    fn check_tidy(&mut self) {
        while self.store.clear(GROUP).expect("it works") {}
        self.executor = open(&self.store, 0);
        let ends = self.store.ends(GROUP).expect("nothing is damaged");
        assert_eq!(
            self.disks.state.files().bytes(),
            ends.values().map(|end| end.stored).sum::<u64>()
        );
    }
}

fn open(store: &dyn StateStore, number: u8) -> Executor {
    let state = store.open(GROUP).expect("nothing is damaged");
    assert!(store.take_damage().is_empty());
    let mut executor = Executor::new(GROUP, Box::new(Segments(number)), state);
    executor.open().expect("it opens");
    executor
}

fn pair() -> (Log, Replica, Replica) {
    (
        Log::default(),
        Replica::start(MemoryDisks::default(), 1),
        Replica::start(MemoryDisks::default(), 2),
    )
}

fn play(seed: u64) {
    let ((mut log, mut leader, mut follower), mut dice) = (pair(), Dice::new(seed));
    for step in 0..80 {
        // Files get masked checksums behind plain ones, at another place on each replica.
        for (replica, raised_at) in [(&leader, seed), (&follower, 3 * seed)] {
            if step == raised_at {
                replica.disks.state.set_cluster_version(WITH_DIGESTS);
            }
        }
        match dice.below(10) {
            0..=3 => {
                (0..=dice.below(3)).for_each(|_| log.push_any(&mut dice));
                leader.apply(&log);
                leader.check(&log);
            }
            4 | 5 => leader.flush_or_crash(&mut dice, &log),
            6 if dice.per_mille(300) => {
                follower.apply(&log);
                follower.flush_or_crash(&mut dice, &log);
                leader.sender = None;
            }
            _ if leader.sender.is_none() || dice.per_mille(100) => leader.begin_snapshot(&follower),
            _ => drop(leader.send_chunk(&mut follower)),
        }
        follower.check(&log);
    }
    leader.check_tidy();
    follower.check_tidy();
}

#[test]
fn files_equal_their_model_whatever_fails() {
    (1..=SEEDS).for_each(play);
}

#[test]
fn broken_variants_are_caught() {
    for broken in
        [Mutation::FileEndCommittedFirst, Mutation::FileDeletedFirst, Mutation::FileTailOmitted]
    {
        Mutation::set(Some(broken));
        assert!((1..=SEEDS).any(|seed| catch_unwind(|| play(seed)).is_err()), "{broken:?}");
    }
}

#[test]
fn a_snapshot_sends_only_tails_and_goes_on_where_the_last_one_ended() {
    let (mut log, mut leader, mut follower) = pair();
    (1..=3).for_each(|file| log.push(APPEND, file, &data(file, 500_000)));
    follower.apply(&log);
    log.push(REMOVE, 1, b"");
    log.push(APPEND, 3, &data(4, 3_000_000));
    leader.apply(&log);
    assert!(follower.flush(false) && leader.flush(false));
    leader.begin_snapshot(&follower);
    let (first, rest) = (leader.send_chunk(&mut follower), leader.send_snapshot(&mut follower));
    assert!(
        first >= 1 << 20 && (3_000_000..3_000_200).contains(&(first + rest)),
        "{first} + {rest}"
    );
    assert_eq!(follower.executor.applied(), leader.executor.applied());
    follower.check(&log);
    follower.check_tidy();
}

#[test]
fn a_file_that_differs_is_sent_whole_and_the_others_are_not() {
    for tail in [0, 10, 2 * BLOCK_BYTES as usize] {
        let (mut log, mut leader, mut follower) = pair();
        (1..=2).for_each(|file| log.push(APPEND, file, &data(file, 1_000)));
        log.push(SIGN, 2, b"");
        follower.apply(&log);
        log.push(APPEND, 2, &data(3, tail));
        leader.apply(&log);
        assert!(follower.flush(false) && leader.flush(false));
        let sent = leader.send_snapshot(&mut follower);
        assert!((1_001 + tail..1_010 + tail).contains(&sent), "{sent}");
        assert_eq!(follower.executor.query(b"").unwrap(), leader.executor.query(b"").unwrap());
    }
}

#[test]
fn a_flush_in_parts_writes_its_files_first_and_a_group_has_a_limit() {
    let (mut log, mut replica, _) = pair();
    let unit = Unit {
        atomic: false,
        commands: (0..=16_384).map(|file| command(APPEND, file, b"x")).collect(),
    };
    log.push(REMOVE, 0, b"");
    let entry = LogEntry { data: batch::encode(1, [unit].iter()), ..log.entries[0].0.clone() };
    let refused = replica.executor.apply(&entry).unwrap().pop().unwrap();
    assert_eq!(refused.body(), "state file 16384: a group has at most 16384 files");
    let flush = replica.executor.state().freeze().unwrap();
    while replica.store.applied(GROUP).is_ok() {
        assert!(replica.store.flush_part(&flush).unwrap());
    }
    let restarted = Replica::start(replica.disks.clone(), 0);
    assert_eq!(restarted.executor.query(b"").unwrap(), replica.executor.query(b"").unwrap());
}

#[test]
fn a_snapshot_that_does_not_fit_gives_its_room_back() {
    let (mut log, mut leader, mut follower) = pair();
    log.push(APPEND, 1, &data(1, 3_000_000));
    leader.apply(&log);
    assert!(leader.flush(false));
    leader.begin_snapshot(&follower);
    leader.send_chunk(&mut follower);
    let (chunk, _) = leader.sender.take().unwrap().next(GROUP, &leader.store).unwrap();
    follower.disks.state.files().fail_next_write(10, ErrorKind::StorageFull);
    assert!(matches!(follower.store.receive(GROUP, &chunk), Err(StorageError::Full { .. })));
    leader.begin_snapshot(&follower);
    assert_eq!(follower.store.file_bytes(), 0);
}

#[test]
fn a_snapshot_ends_although_the_group_appends_faster() {
    let (mut log, mut leader, follower) = pair();
    // More files than one chunk takes.
    let commands = Vec::from_iter((0..300).map(|file| command(APPEND, file, b"x")));
    let data = batch::encode(1, [Unit { atomic: false, commands }].iter());
    log.push(REMOVE, 0, b"");
    leader.begin_snapshot(&follower);
    let cut = (1..400).find_map(|index| {
        let (index, data) = (LogIndex::new(index), data.clone());
        leader.executor.apply(&LogEntry { index, data, ..log.entries[0].0.clone() }).unwrap();
        assert!(leader.flush(false));
        leader.sender.as_mut().unwrap().next(GROUP, &leader.store).unwrap().1
    });
    assert!(cut.is_some_and(|(index, _)| index.get() < 20), "{cut:?}");
}

/// Pins a pass to the last entry of `log`, and then removes the files 1 to 3, as Kafka's compaction would.
fn pin_and_remove(log: &mut Log, leader: &mut Replica, follower: &Replica, is_flushed_first: bool) {
    (1..=2).for_each(|file| log.push(APPEND, file, &data(file, 1_500_000)));
    leader.apply(log);
    assert!(leader.flush(false));
    // The first file is durable, the second in part, and the third not at all.
    (2..=3).for_each(|file| log.push(APPEND, file, &data(file + 2, 1_200_000)));
    leader.apply(log);
    leader.begin_snapshot(follower);
    let (_, unflushed) = leader.executor.state().unflushed().expect("it has a buffer");
    let sender = leader.sender.as_mut().expect("it was begun");
    sender.begin_pass(GROUP, Some(&unflushed), &leader.store).expect("nothing is damaged");
    assert!(!is_flushed_first || leader.flush(false));
    (1..=3).for_each(|file| log.push(REMOVE, file, b""));
    leader.apply(log);
    assert!(leader.flush(false));
    assert_eq!(leader.store.file_bytes(), 0);
}

#[test]
fn a_pinned_pass_sends_the_files_that_are_removed_meanwhile() {
    for is_flushed_first in [false, true] {
        let (mut log, mut leader, mut follower) = pair();
        leader.disks.state.set_cluster_version(WITH_DIGESTS);
        pin_and_remove(&mut log, &mut leader, &follower, is_flushed_first);
        while leader.sender.is_some() {
            leader.send_chunk(&mut follower);
        }
        assert_eq!(follower.executor.applied().get(), 4);
        follower.check(&log);
    }
}

#[test]
fn damage_in_a_removed_file_costs_only_another_pass() {
    let (mut log, mut leader, mut follower) = pair();
    log.push(APPEND, 0, &data(0, 10));
    log.push(APPEND, 1, &data(1, 1_500_000));
    leader.apply(&log);
    assert!(leader.flush(false));
    let folder = Folder { group: GROUP, is_second: false };
    leader.disks.state.files().overwrite(folder, 1, 1_400_000, b"damage").unwrap();
    log.push(REMOVE, 0, b"");
    pin_and_remove(&mut log, &mut leader, &follower, true);
    while leader.sender.is_some() {
        leader.send_chunk(&mut follower);
    }
    assert_eq!(follower.executor.applied(), leader.executor.applied());
    follower.check(&log);
    follower.check_tidy();
}

/// Gives a group a file 0 of four blocks, and returns that as it is on the disk.
fn flushed_file(store: &TableStateStore<MemoryTable>, group: GroupId) -> Vec<u8> {
    let mut log = Log::default();
    log.push(APPEND, 0, &data(group.get(), 200_000));
    let state = store.open(group).expect("it is new");
    let mut executor = Executor::new(group, Box::new(Segments(0)), state);
    executor.open().expect("it opens");
    executor.apply(&log.entries[0].0).expect("it applies");
    store.flush(&[executor.state().freeze().expect("it has applied")]).expect("there is room");
    store.stored(group, 0, 0..200_012).expect("it is there")
}

#[test]
fn a_file_of_another_group_is_reported_and_mended_and_with_masks_never_read() {
    for is_masked in [false, true] {
        let Replica { disks, store, .. } = Replica::start(MemoryDisks::default(), 0);
        disks.state.set_cluster_version(if is_masked { WITH_DIGESTS } else { WITH_DIGESTS - 1 });
        let own = flushed_file(&store, GROUP);
        let foreign = flushed_file(&store, GroupId::new(2));
        while store.build_digests().unwrap() {}
        assert_eq!(
            FileEnd::empty(0).after(&own).is_none(),
            is_masked,
            "as earlier versions read it"
        );
        let folder = Folder { group: GROUP, is_second: false };
        disks.state.files().overwrite(folder, 0, 0, &foreign).unwrap();

        drop(store.open(GROUP).unwrap());
        assert_eq!(Block::of(&store.take_damage()[0].1), Some(Block::new(0, 3)));
        let end = store.end(GROUP, 0).unwrap().unwrap();
        let stored = |range| store.stored(GROUP, 0, range);
        let is_refused =
            |number: u64| end.read((GROUP, 0), (number * DATA_BYTES, 1), stored).is_err();
        assert_eq!((0..4).all(is_refused), is_masked);
        for block in (0..4).rev().map(|number| Block::new(0, number)) {
            let span = block.span(end).unwrap();
            assert!(
                store.mend(GROUP, block, &own[span.start as usize..span.end as usize]).unwrap()
            );
        }
        assert!(stored(0..end.stored).unwrap() == own);
    }
}
