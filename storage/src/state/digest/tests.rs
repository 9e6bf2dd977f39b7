//! Goal: whichever row a disk hides, renames or brings back, a read is right or fails; and without a fault none fails.
//! Method: a model beside the store, and every single fault of a small state.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::Read;
use std::iter;
use std::ops::Bound::{self, Unbounded};
use std::os::unix::fs::FileExt;

use bytes::Bytes;
use polyraft_core::cluster::cluster_version::WITH_DIGESTS;
use polyraft_core::ids::{LogIndex, Term};
use polyraft_core::limits::STATE_KEY_BYTES_MAX;
use polyraft_core::ports::{GroupState, StateFlush, StateStore};
use polyraft_core::split_mix::mix;

use super::*;
use crate::state::state_store::{STATE_TABLES, TableStateStore};
use crate::table::lmdb::{ADVANCE_TABLE, LmdbOptions, LmdbTable};
use crate::table::memory::MemoryTable;
use crate::table::pages::check_file;
use crate::table::{TableId, TableStore, WriteSize};

const GROUP: GroupId = GroupId::new(7);
const NEIGHBOUR: GroupId = GroupId::new(8);

type Model = BTreeMap<Vec<u8>, Bytes>;

/// Keys that begin with 0 are the runtime's.
fn key(number: u64) -> Vec<u8> {
    (0x100 + number as u16).to_be_bytes().into()
}

fn disk() -> MemoryTable {
    let disk = MemoryTable::new(STATE_TABLES.len());
    disk.set_cluster_version(WITH_DIGESTS);
    disk
}

/// A group, and what it must hold.
struct Subject<T> {
    store: TableStateStore<T>,
    state: Box<dyn GroupState>,
    model: Model,
}

impl<T: TableStore> Subject<T> {
    fn open(disk: T, group: GroupId, model: Model) -> Result<Self, StorageError> {
        let store = TableStateStore::new(disk);
        Ok(Self { state: store.open(group)?, store, model })
    }

    fn new(disk: &T) -> Self {
        Self::open(disk.clone(), GROUP, Model::new()).unwrap()
    }

    /// Applies an entry that gives each key a value of this length, or deletes it.
    fn apply(&mut self, keys: impl Iterator<Item = Vec<u8>>, bytes: Option<usize>) -> StateFlush {
        let index = self.state.applied().0.next();
        for key in keys {
            self.model.remove(&key);
            self.state.delete(&key).unwrap();
            if let Some(value) = bytes.map(|bytes| Bytes::from(vec![index.get() as u8; bytes])) {
                self.state.put(&key, value.clone()).unwrap();
                self.model.insert(key, value);
            }
        }
        self.state.set_applied(index, Term::new(1));
        self.state.freeze().unwrap()
    }

    fn write(&mut self, keys: impl Iterator<Item = Vec<u8>>, bytes: Option<usize>) {
        let flush = self.apply(keys, bytes);
        while self.store.flush_part(&flush).unwrap() {}
        self.state.flushed();
    }

    /// Returns whether it ended without an error.
    fn scan(&self, (from, to): (Bound<&[u8]>, Bound<&[u8]>), reverse: bool) -> bool {
        let mut expected = Vec::from_iter(self.model.range::<[u8], _>((from, to)));
        if reverse {
            expected.reverse();
        }
        let mut rows = expected.iter().map(|(key, value)| (&key[..], *value));
        let mut keys = rows.clone().map(|(key, value)| (key, value.len()));
        let with_values = self.state.scan(from, to, reverse, &mut |key, value| {
            assert_eq!(Some((key, value)), rows.next());
            true
        });
        let without = self.state.scan_keys(from, to, reverse, &mut |key, bytes| {
            assert_eq!(Some((key, bytes)), keys.next());
            true
        });
        assert!(with_values.is_err() || rows.next().is_none());
        assert!(without.is_err() || keys.next().is_none());
        with_values.is_ok() && without.is_ok()
    }

    /// Reads everything, and around each of `numbers`. No answer may be wrong. Returns whether all succeeded.
    fn check(&self, numbers: impl Iterator<Item = u64>) -> bool {
        let is_sound = self.scan((Unbounded, Unbounded), false);
        let mut all = is_sound & self.scan((Unbounded, Unbounded), true);
        for (from, to) in numbers.map(|number| (key(number), key(number + 3))) {
            let value = self.state.get(&from);
            all &= value.map(|value| assert_eq!(value.as_ref(), self.model.get(&from))).is_ok();
            for reverse in [false, true] {
                all &= self.scan((Included(&from), Excluded(&to)), reverse);
                all &= self.scan((Excluded(&from), Included(&to)), reverse);
            }
        }
        match self.store.copies().rows_after(GROUP, b"", usize::MAX) {
            Ok((rows, _)) => {
                assert!(rows.into_iter().map(|(key, it)| (key.to_vec(), it)).eq(self.model.clone()))
            }
            Err(error) => assert!(error.is_damage() && !is_sound),
        }
        all
    }
}

fn stored(disk: &MemoryTable, table: TableId, key: &[u8]) -> Option<Vec<u8>> {
    disk.read().unwrap().get(table, key).unwrap().map(<[u8]>::to_vec)
}

fn set(disk: &MemoryTable, table: TableId, key: &[u8], value: Option<Vec<u8>>) {
    let change = &mut |write: &mut dyn TableWrite| match &value {
        Some(value) => write.put(table, key, value),
        None => write.delete(table, key),
    };
    disk.write(WriteSize::default(), change).unwrap();
}

fn keys_of(disks: [&MemoryTable; 2], table: TableId) -> BTreeSet<Vec<u8>> {
    disks.iter().flat_map(|disk| disk.rows(table)).map(|(key, _)| key).collect()
}

#[test]
fn no_single_fault_changes_an_answer_also_after_further_writes() {
    let sound = disk();
    let mut subject = Subject::new(&sound);
    subject.write((0..160).step_by(2).map(key), Some(3));
    let earlier = sound.copy();
    subject.write((0..160).step_by(6).map(key), Some(3));
    subject.write((30..50).map(key), Some(3_000));
    subject.write((90..150).map(key), None);
    let mut faults = 0;
    for table in [STATE, APPLIED] {
        for place in keys_of([&earlier, &sound], table) {
            let (now, mut renamed) = (stored(&sound, table, &place), place.clone());
            *renamed.last_mut().unwrap() ^= 1;
            let stale = stored(&earlier, table, &place);
            for (value, is_renamed) in [(None, false), (None, true), (stale, false)] {
                let damaged = sound.copy();
                set(&damaged, table, &place, value.clone());
                if is_renamed && now.is_some() {
                    set(&damaged, table, &renamed, now.clone());
                }
                faults += usize::from(value != now);
                let Ok(mut subject) = Subject::open(damaged, GROUP, subject.model.clone()) else {
                    assert_ne!(value, now);
                    continue;
                };
                assert_eq!(subject.check(0..162), value == now, "{table:?} {place:?}");
                subject.write((1..160).step_by(7).map(key), Some(3));
                subject.check(0..162);
            }
        }
    }
    assert!(faults > 150, "{faults}");
}

#[test]
fn a_single_write_beside_a_fault_does_not_cover_it() {
    let sound = disk();
    let mut subject = Subject::new(&sound);
    subject.write((3..150).step_by(3).map(key), Some(3));
    let (full_key, earlier) = (|number| FullKey::new(GROUP, &key(number)), sound.copy());
    subject.write((3..150).step_by(21).map(key), None);
    // To open a state reads its first row.
    for faulty in (9..150).step_by(3) {
        // A row is hidden, or comes back.
        let place = full_key(faulty);
        let is_deleted = stored(&sound, STATE, place.as_slice()).is_none();
        let value = stored(&earlier, STATE, place.as_slice()).filter(|_| is_deleted);
        for written in faulty - 3..=faulty + 3 {
            for bytes in [None, Some(3)] {
                let damaged = sound.copy();
                set(&damaged, STATE, place.as_slice(), value.clone());
                let mut subject = Subject::open(damaged, GROUP, subject.model.clone()).unwrap();
                subject.write(iter::once(key(written)), bytes);
                let is_sound = subject.check(faulty - 3..=faulty + 3);
                assert!(!is_sound || written == faulty, "{faulty}, {written}");
                assert!(written != faulty || !subject.store.take_damage().is_empty(), "{faulty}");
            }
        }
    }
}

/// A key that is changed in place misleads LMDB's binary search. The table in memory would sort it anew.
#[test]
fn a_write_that_a_flipped_key_misleads_is_not_lost_in_silence() {
    for (faulty, flip) in (20..=90).step_by(10).flat_map(|row| [(row, 0x80), (row, 0x20)]) {
        for written in [faulty - 15, faulty - 10, faulty + 20, faulty + 25] {
            let dir = tempfile::tempdir().unwrap();
            let disk =
                LmdbTable::open(dir.path(), &STATE_TABLES, &LmdbOptions::tiny(), None).unwrap();
            disk.set_cluster_version(WITH_DIGESTS);
            let mut subject = Subject::new(&disk);
            subject.write((10..=90).step_by(10).map(key), Some(3));

            let mut file = File::options().read(true).write(true).open(disk.path()).unwrap();
            let (mut pages, full_key) = (vec![0; 128 << 10], FullKey::new(GROUP, &key(faulty)));
            let (bytes, full_key) = (file.read(&mut pages).unwrap(), full_key.as_slice());
            let found = pages[..bytes].windows(full_key.len()).position(|it| it == full_key);
            let last = found.unwrap() + full_key.len() - 1;
            file.write_all_at(&[pages[last] ^ flip], last as u64).unwrap();

            assert!(!subject.check(0..120));
            subject.write(iter::once(key(written)), Some(3));
            assert!(!subject.check(0..120));
        }
    }
}

#[test]
fn rows_that_share_a_hash_are_no_damage() {
    let mut seen = BTreeMap::new();
    let twins = (0u64..)
        .map(|number| [key(10), mix(number).to_be_bytes().into()].concat())
        .find_map(|key| seen.insert(key_hash(&key, 5), key.clone()).map(|other| [other, key]));
    let (twins, mut subject) = (twins.unwrap(), Subject::new(&disk()));
    subject.write((0..20).map(key).chain(twins.clone()), Some(1));
    for bytes in [Some(1), None, Some(1)] {
        for twin in &twins {
            subject.write(iter::once(twin.clone()), bytes);
            assert!(subject.check(0..20) && subject.store.take_damage().is_empty());
            for (edge, reverse) in twins.iter().flat_map(|it| [(it, false), (it, true)]) {
                assert!(subject.scan((Excluded(edge), Unbounded), reverse));
                assert!(subject.scan((Unbounded, Excluded(edge)), reverse));
            }
        }
    }
}

#[test]
fn scattered_writes_keep_ranges_within_their_limits() {
    let disk = disk();
    let mut subject = Subject::new(&disk);
    for step in 0..600 {
        let keys = (0..4).map(|salt| key(mix(step << 8 | salt) % 400));
        subject.write(keys, (step < 300 || step % 8 == 0).then_some(1 + step as usize % 2));
        assert!(subject.check((step..step + 2).map(|salt| mix(salt) % 400)), "step {step}");
        let ranges = disk.rows(APPLIED).into_iter().skip(1);
        let ranges =
            ranges.map(|(key, _)| Range::decode(&key, &stored(&disk, APPLIED, &key).unwrap()));
        let rows = Vec::from_iter(ranges.map(|range| range.unwrap().hashes.unwrap().len()));
        assert!(rows.iter().all(|rows| *rows <= 32), "step {step}: {rows:?}");
        assert!(rows.len() <= 2 + subject.model.len() / 8, "step {step}: {rows:?}");
    }
    assert!(subject.store.take_damage().is_empty());
}

fn changes_at_random<T: TableStore>(disk: &T, seed: u64, raise_version: impl Fn()) {
    let mut subject = Subject::new(disk);
    Subject::open(disk.clone(), NEIGHBOUR, Model::new()).unwrap().write((0..9).map(key), Some(1));
    subject.write((0..6_000).step_by(2).map(key), Some(500));
    for step in 0..30 {
        let dice = |salt: u64| mix(seed << 32 | step << 8 | salt);
        let (first, count) = (dice(0) % 6_000, 1 + dice(1) % (1 << (dice(2) % 12)));
        let bytes = [None, None, Some(0), Some(40), Some(1_500), Some(2_500)][dice(3) as usize % 6];
        subject.write((first..first + count).step_by(1 + dice(4) as usize % 3).map(key), bytes);
        if step == 2 {
            raise_version();
        } else if step % 8 == 0 {
            subject.store.build_digests().unwrap();
        }
        assert!(subject.check((0..40).map(|salt| dice(salt) % 6_100)), "{seed}, step {step}");
    }
    while subject.store.build_digests().unwrap() {}
    let subject = Subject::open(disk.clone(), GROUP, subject.model).unwrap();
    assert!(subject.check(0..50) && subject.store.groups_without_digest() == 0);
}

#[test]
fn a_state_gains_its_digest_between_writes_and_reads() {
    for seed in 0..3 {
        let disk = MemoryTable::new(STATE_TABLES.len());
        changes_at_random(&disk, seed, || {
            assert_eq!(disk.rows(APPLIED).len(), 2, "an earlier release must be able to go on");
            disk.set_cluster_version(WITH_DIGESTS);
        });
    }
}

#[test]
fn lmdb_does_the_same_also_with_the_longest_keys() {
    let dir = tempfile::tempdir().unwrap();
    let disk = LmdbTable::open(dir.path(), &STATE_TABLES, &LmdbOptions::tiny(), None).unwrap();
    changes_at_random(&disk, 9, || disk.set_cluster_version(WITH_DIGESTS));
    TableStateStore::new(disk.clone()).reset(GROUP).unwrap();
    let mut subject = Subject::new(&disk);
    subject.write((0..50).map(|it| [vec![7; STATE_KEY_BYTES_MAX - 2], key(it)].concat()), Some(1));
    assert!(subject.check(0..1) && subject.scan((Included(&[7; 5_000]), Unbounded), false));
    for edge in [&[][..], &[7; 5_000]] {
        assert!(subject.scan((Unbounded, Excluded(edge)), true));
        assert!(subject.scan((Excluded(edge), Unbounded), false));
    }
}

#[test]
fn ranges_go_with_their_rows() {
    let disk = disk();
    let mut subject = Subject::new(&disk);
    for first in (0..3_000).step_by(100) {
        subject.write((first + 100..first + 200).map(key), Some(1));
        subject.write((first..first + 100).map(key), None);
        assert!((4..10).contains(&disk.rows(APPLIED).len()));
    }
    subject.store.reset(GROUP).unwrap();
    assert_eq!((disk.rows(STATE), disk.rows(APPLIED)), (vec![], vec![]));
}

/// Only a new directory mends a tree that is out of order, and the page check asks for one.
#[test]
fn a_stale_page_of_ranges_harms_the_next_state_only_if_the_page_check_finds_it() {
    const PAGE_BYTES: usize = 4_096;
    let open = |dir: &tempfile::TempDir| {
        let disk = LmdbTable::open(dir.path(), &STATE_TABLES, &LmdbOptions::tiny(), None).unwrap();
        disk.set_cluster_version(WITH_DIGESTS);
        disk
    };
    let dir = tempfile::tempdir().unwrap();
    let (disk, ranges) = (open(&dir), FullKey::new(GROUP, &[TAG, 0]));
    let mut subject = Subject::new(&disk);
    subject.write((0..2_000).step_by(2).map(key), Some(1));
    let earlier = std::fs::read(disk.path()).unwrap();
    subject.write((1..2_000).step_by(6).map(key), Some(1));
    let sound = std::fs::read(disk.path()).unwrap();
    let with_ranges = |file: &[u8]| {
        let has_ranges =
            |page: &[u8]| page.windows(PREFIX_BYTES + 2).any(|it| it == ranges.as_slice());
        let pages = (0..).zip(file.chunks(PAGE_BYTES)).filter(|(_, page)| has_ranges(page));
        Vec::from_iter(pages.map(|(number, _)| number * PAGE_BYTES))
    };
    let mut outcomes = BTreeSet::new();
    for (stale, place) in with_ranges(&earlier)
        .into_iter()
        .flat_map(|stale| with_ranges(&sound).into_iter().map(move |place| (stale, place)))
    {
        // A page begins with its number.
        let mut file = sound.clone();
        file[place + 8..place + PAGE_BYTES]
            .copy_from_slice(&earlier[stale + 8..stale + PAGE_BYTES]);
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join(disk.path().file_name().unwrap());
        std::fs::write(&path, file).unwrap();
        let flaw = check_file(&path, &[&STATE_TABLES[..], &[ADVANCE_TABLE]].concat()).unwrap();
        if flaw.as_ref().is_some_and(|flaw| flaw.is_fatal) {
            continue;
        }
        let disk = open(&dir);
        let emptied = TableStateStore::new(disk.clone()).reset(GROUP);
        let next = emptied.and_then(|()| Subject::open(disk, GROUP, Model::new()));
        let is_sound = next.is_ok_and(|mut next| {
            next.write((0..2_000).step_by(3).map(key), Some(2));
            next.check((0..2_000).step_by(50))
        });
        assert!(is_sound || flaw.is_some(), "page {stale} at {place}");
        outcomes.insert((flaw.is_some(), is_sound));
    }
    assert!(outcomes.contains(&(false, true)) && outcomes.contains(&(true, false)), "{outcomes:?}");
}

#[test]
fn a_whole_state_that_goes_back_is_neither_read_nor_written_on() {
    let disk = disk();
    let mut subject = Subject::new(&disk);
    subject.write((0..9).map(key), Some(1));
    disk.hold_syncs(true);
    subject.write((0..9).map(key), Some(2));
    disk.lose_unsynced();
    assert!(subject.state.get(&key(0)).is_err());
    let flush = subject.apply((9..10).map(key), Some(1));
    assert!(subject.store.flush_part(&flush).unwrap_err().is_damage());
    assert!(subject.store.flush(&[flush]).unwrap_err().is_damage());
    assert!(subject.store.copies().applied(GROUP).is_err());
    assert_eq!(Subject::new(&disk).state.applied().0, LogIndex::new(1));
}

#[test]
fn a_hidden_part_of_a_flush_is_missed() {
    let disk = disk();
    let mut subject = Subject::new(&disk);
    let flush = subject.apply((0..1_500).map(key), Some(1));
    assert!((0..3).all(|_| subject.store.flush_part(&flush).unwrap()));
    assert!(TableStateStore::new(disk.copy()).open(GROUP).is_ok());
    set(&disk, APPLIED, &disk.rows(APPLIED)[2].0, None);
    assert!(TableStateStore::new(disk.copy()).open(GROUP).is_err_and(|error| error.is_damage()));
    while subject.store.flush_part(&flush).unwrap() {}
    subject.state.flushed();
    assert!(subject.check(0..1));
}

#[test]
fn damage_that_only_a_flush_meets_is_reported_once() {
    let disk = disk();
    let mut subject = Subject::new(&disk);
    subject.write((0..9).map(key), Some(1));
    assert!(subject.store.take_damage().is_empty());
    set(&disk, STATE, FullKey::new(GROUP, &key(4)).as_slice(), None);
    for expected in [&[GROUP][..], &[]] {
        subject.write((5..8).map(key), Some(1));
        let reported = subject.store.take_damage().into_iter().map(|(group, _)| group);
        assert_eq!(Vec::from_iter(reported), expected);
    }
}

#[test]
fn writes_away_from_the_damage_stay_readable_up_to_a_bound() {
    let disk = disk();
    let mut subject = Subject::new(&disk);
    subject.write((0..9).map(key), Some(1));
    set(&disk, STATE, FullKey::new(GROUP, &key(4)).as_slice(), None);
    for (numbers, is_readable) in [(7..120, true), (120..140, false)] {
        subject.write(numbers.map(key), Some(2));
        assert_eq!(subject.scan((Included(&key(6)), Unbounded), false), is_readable);
        assert_eq!(subject.state.get(&key(1)).is_ok(), is_readable);
        assert!(!subject.check(0..12) && subject.state.get(&key(4)).is_err());
    }
}

#[test]
fn a_damaged_row_is_never_listed() {
    let disk = MemoryTable::new(STATE_TABLES.len());
    let mut subject = Subject::new(&disk);
    subject.write((0..9).map(key), Some(1));
    disk.flip_bit(STATE, FullKey::new(GROUP, &key(4)).as_slice(), 0);
    disk.set_cluster_version(WITH_DIGESTS);
    while subject.store.build_digests().unwrap() {}
    assert_eq!(subject.store.groups_without_digest(), 1);
    subject.write((9..12).map(key), Some(1));
    assert!(!subject.check(0..12));
}

/// The hashes are stored, so they must never change. These are XXH64's published values.
#[test]
fn the_layout_is_as_in_format_md() {
    assert_eq!((key_hash(b"", 0), key_hash(b"a", 0)), (0x51d8_e999, 0xa98c_6e5b));
    let disk = disk();
    Subject::new(&disk).write([b"a".to_vec()].into_iter(), Some(1));
    let range = stored(&disk, APPLIED, b"\0\0\0\0\0\0\0\x07\xff\0").unwrap();
    let row = stored(&disk, STATE, b"\0\0\0\0\0\0\0\x07a").unwrap();
    assert_eq!(range[4..], [&[0; 4], &key_hash(b"a", 5).to_le_bytes(), &row[..4]].concat());
}
