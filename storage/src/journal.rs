//! The journal: every group's log on this node, one appended record per group commit.
//!
//! ```text
//! commit ─→ journal table: sequence → record      (one append, one sync, however many groups)
//!              │ garbage collection, oldest first
//!              ├─→ cold table: group, index → entry (what lagging groups still need)
//!              └─→ meta table: group → identity, hard state, configuration, compaction
//! ```
//!
//! Promise: a record is the unit of atomicity: truncation, append and compaction of all its groups
//! become durable together (ST-11). The cost of an append does not depend on the log's length (ST-4).
//! After a failed commit nothing is acknowledged again (ST-12); `Full` wrote nothing and may be retried.
//! From cluster version 12 on, damage within a row costs only the entries there. Before that it quarantines its own group,
//! which is never truncated (ST-7). A journal that lacks a record or a meta row does not open: any group may have voted there.
//! Not here: the record's bytes (`record`), what is where (`index`), reads (`reading`).

pub(crate) mod block;
mod entry;
mod gc;
mod index;
mod meta;
mod reading;
mod record;
mod record_writer;
mod spans;
mod summary;
mod sweep;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};
use std::time::Instant;

use polyraft_core::cluster::cluster_version::WITH_DIGESTS;
use polyraft_core::entry::CompactionPoint;
use polyraft_core::failpoint::{self, Step};
use polyraft_core::ids::{GroupId, LogIndex};
use polyraft_core::ports::{
    CommitStats, GroupAppend, GroupIdentity, LogReader, LogStats, LogStore, RestoredLog,
    StorageError,
};
use polyraft_core::wire::ORDINAL_MAX;

use crate::data_dir::log_end::LogEnd;
use crate::journal::block::Compaction;
use crate::journal::index::{GroupIndex, JournalIndex, LogShape};
use crate::journal::meta::{decode_meta, sound_copies};
use crate::journal::record::{Header, Version, encode_record, has_both_headers};
use crate::journal::record_writer::RecordWriter;
use crate::journal::summary::{SUMMARY_KEY, Summary};
use crate::redo::log_damage;
use crate::table::{TableId, TableRead, TableStore, TableWrite, WriteSize, is_full};

/// Tables of the log's store, in the order of these ids.
pub const LOG_TABLES: [&str; 4] = ["journal", "cold", "meta", "redo"];
/// sequence (u64 big-endian) → record.
pub const JOURNAL: TableId = TableId(0);
/// group, index (u64 big-endian each) → entry.
pub const COLD: TableId = TableId(1);
/// group (u64 big-endian) → meta row.
pub const META: TableId = TableId(2);
/// Key of a meta row that is no group's: a record was lost whose groups nobody knows.
pub(crate) const LOST_RECORD_KEY: &[u8] = b"lost";
/// The redo log's own rows, and the journal's summary.
pub const REDO: TableId = TableId(3);

/// How a journal is kept.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JournalOptions {
    /// Garbage is collected beyond this many bytes of records: what a start has to scan.
    pub journal_bytes_max: u64,
    /// Bytes of records that one piece of garbage collection deletes, but at least one record. It deletes as many
    /// bytes of dead rows from the cold table.
    pub gc_step_bytes: u64,
    /// Records that one piece deletes at most.
    pub gc_step_rows: usize,
}

impl Default for JournalOptions {
    fn default() -> Self {
        Self { journal_bytes_max: 128 << 20, gc_step_bytes: 2 << 20, gc_step_rows: 256 }
    }
}

impl JournalOptions {
    /// Limits that are hit within ten entries.
    pub fn tiny() -> Self {
        Self { journal_bytes_max: 1 << 10, gc_step_bytes: 256, gc_step_rows: 2 }
    }
}

/// The durable log of every group on a node.
#[derive(Debug)]
pub struct Journal<T> {
    pub(crate) shared: Arc<Shared<T>>,
    pub(crate) options: JournalOptions,
    pub(crate) next_sequence: u64,
    /// Sequence and bytes of every record, oldest first.
    pub(crate) records: VecDeque<(u64, u64)>,
    pub(crate) record_bytes: u64,
    /// Of the records that garbage collection removed.
    pub(crate) collected_bytes: u64,
    /// Appended since dead records were last looked for. A record counts at least as one row's share of a step.
    pub(crate) unchecked_bytes: u64,
    /// Only that of a data directory has one.
    pub(crate) end: Option<LogEnd>,
    summary: Summary,
    is_summary_stored: bool,
    buffer: RecordWriter,
}

/// What the writer and the readers share.
#[derive(Debug)]
pub(crate) struct Shared<T> {
    pub table: T,
    /// A write failed: what the tables hold may not be what the index says.
    is_poisoned: AtomicBool,
    /// Held by garbage collection: meanwhile the tables may be ahead of the index.
    moving: Mutex<()>,
    index: RwLock<JournalIndex>,
}

impl<T: TableStore> Shared<T> {
    pub fn index(&self) -> RwLockReadGuard<'_, JournalIndex> {
        self.index.read().unwrap_or_else(PoisonError::into_inner)
    }

    /// Waits for garbage collection that is under way.
    fn moving(&self) -> MutexGuard<'_, ()> {
        self.moving.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn is_poisoned(&self) -> bool {
        self.is_poisoned.load(Ordering::Acquire)
    }

    pub fn index_mut(&self) -> RwLockWriteGuard<'_, JournalIndex> {
        self.index.write().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<T: TableStore> Journal<T> {
    /// Opens the journal in `table`, a store with the tables of [`LOG_TABLES`]: scans it once.
    /// Damaged groups are quarantined, not fatal.
    ///
    /// # Errors
    /// [`StorageError::Io`] if the tables cannot be read. Its source has the kind [`std::io::ErrorKind::InvalidData`] if rows
    /// are lost whose groups nobody knows.
    pub fn open(table: T, options: JournalOptions) -> Result<Self, StorageError> {
        let mut index = JournalIndex::default();
        let mut records = VecDeque::new();
        let mut summary = Summary::default();
        let stored_summary = {
            let read = table.read()?;
            let is_told = load_meta(&read, &mut index, &mut summary)?;
            replay(&read, is_told, &mut index, &mut records)?;
            read.get(REDO, SUMMARY_KEY)?.map(<[u8]>::to_vec)
        };
        let known = index.groups.values().map(|group| group.meta_sequence).max().unwrap_or(0);
        let last = records.back().map_or(0, |(sequence, _)| *sequence);
        let next_sequence = known.max(last) + 1;
        summary.first_sequence = records.front().map_or(next_sequence, |(sequence, _)| *sequence);
        let doing = "opening the journal";
        if stored_summary.as_ref().is_some_and(|stored| *stored != summary.encode()) {
            return Err(log_damage(doing, "a meta row or the first record is missing or stale"));
        }
        if index.is_loss_unrecorded && table.cluster_version() >= WITH_DIGESTS {
            return Err(log_damage(doing, "a record of unknown groups is missing or damaged"));
        }
        // Only now: a later record may have replaced a damaged replica.
        let damaged = index.groups.iter().filter_map(|(id, it)| Some((*id, it.damage.as_ref()?)));
        damaged.for_each(|(group, reason)| log_quarantine(group, reason));
        let record_bytes = records.iter().map(|(_, bytes)| bytes).sum();
        Ok(Self {
            shared: Arc::new(Shared {
                table,
                is_poisoned: AtomicBool::new(false),
                moving: Mutex::default(),
                index: RwLock::new(index),
            }),
            options,
            next_sequence,
            records,
            record_bytes,
            collected_bytes: 0,
            unchecked_bytes: 0,
            end: None,
            summary,
            is_summary_stored: stored_summary.is_some(),
            buffer: RecordWriter::default(),
        })
    }

    /// A function that opens this journal again after its owner has died. It fails as [`Journal::open`] does.
    pub fn reopener(&self) -> impl Fn() -> Result<Self, StorageError> + use<T>
    where
        T: Clone,
    {
        let (table, options, end) = (self.table().clone(), self.options.clone(), self.end.clone());
        move || Ok(Self { end: end.clone(), ..Self::open(table.clone(), options.clone())? })
    }

    /// The table under the journal.
    pub fn table(&self) -> &T {
        &self.shared.table
    }

    /// The quarantined groups and why, ascending.
    pub fn quarantined(&self) -> Vec<(GroupId, String)> {
        let index = self.shared.index();
        let damaged =
            index.groups.iter().filter_map(|(id, group)| Some((id, group.damage.clone()?)));
        damaged.map(|(id, reason)| (*id, reason)).collect()
    }

    /// The last entry that a group's log has dropped; 0 if it has no log, and `None` if that is damaged.
    pub(crate) fn compacted(&self, group: GroupId) -> Option<LogIndex> {
        match healthy(&self.shared.index(), group) {
            Ok(log) => Some(log.shape.compacted.index),
            Err(error) => (!error.is_damage()).then_some(LogIndex::ZERO),
        }
    }

    /// Bytes of the records in the journal.
    pub fn journal_bytes(&self) -> u64 {
        self.record_bytes
    }

    /// Whether all that must not be forgotten is written twice. Earlier releases cannot read that.
    fn has_copies(&self) -> bool {
        self.shared.table.cluster_version() >= WITH_DIGESTS
    }

    /// Runs a write transaction, whose `body` keeps the summary up to date; any failure but `Full` poisons.
    fn write(
        &mut self,
        mut size: WriteSize,
        mut body: impl FnMut(&mut dyn TableWrite, &mut Summary) -> Result<(), StorageError>,
    ) -> Result<(), StorageError> {
        let stores = self.is_summary_stored || self.has_copies();
        let mut summary = self.summary;
        size.add(SUMMARY_KEY, &summary.encode());
        let result = self.shared.table.write(size, &mut |write| {
            // The transaction may run more than once.
            summary = self.summary;
            body(write, &mut summary)?;
            if stores { write.put(REDO, SUMMARY_KEY, &summary.encode()) } else { Ok(()) }
        });
        self.poison_on_failure(&result);
        result?;
        self.summary = summary;
        self.is_summary_stored = stores;
        Ok(())
    }

    fn poison_on_failure(&self, result: &Result<(), StorageError>) {
        if matches!(result, Err(error) if !is_full(error)) {
            self.shared.is_poisoned.store(true, Ordering::Release);
        }
    }

    fn commit_record(
        &mut self,
        plan: &[(&GroupAppend, bool)],
        makes_room: bool,
    ) -> Result<CommitStats, StorageError> {
        let sequence = self.next_sequence;
        let mut record = std::mem::take(&mut self.buffer);
        let version = if self.has_copies() { Version::Two } else { Version::One };
        let blocks = encode_record(&mut record, (version, sequence), plan);
        let key = sequence.to_be_bytes();
        let started = Instant::now();
        let table = &self.shared.table;
        let written = if makes_room {
            let size = WriteSize::MAKES_ROOM.with_parts(&key, &record.parts());
            table.write(size, &mut |write| write.append_parts(JOURNAL, &key, &record.parts()))
        } else {
            table.append_parts(JOURNAL, &key, &record.parts())
        };
        let sync = started.elapsed();
        self.poison_on_failure(&written);
        let bytes = record.len() as u64;
        record.clear();
        self.buffer = record;
        written?;
        failpoint::pass(Step::JournalAppended);
        if let Some(end) = &self.end {
            end.advance(sequence);
        }
        let mut index = self.shared.index_mut();
        index.prefetch(blocks.iter().map(|block| block.group));
        blocks.iter().for_each(|block| index.apply(block, sequence));
        if version == Version::One {
            index.last_weak_record = sequence;
        }
        drop(index);
        self.next_sequence += 1;
        self.records.push_back((sequence, bytes));
        self.record_bytes += bytes;
        let JournalOptions { gc_step_bytes, gc_step_rows, .. } = self.options;
        self.unchecked_bytes += bytes.max(gc_step_bytes / gc_step_rows.max(1) as u64);
        let entries = plan.iter().map(|(append, _)| append.entries.len() as u64).sum();
        Ok(CommitStats { bytes, entries, sync })
    }
}

impl<T: TableStore> LogStore for Journal<T> {
    fn commit(&mut self, appends: &[GroupAppend]) -> Result<CommitStats, StorageError> {
        if self.shared.is_poisoned() {
            return Err(StorageError::Poisoned);
        }
        let plan = plan_commit(&self.shared.index(), appends)?;
        if plan.is_empty() {
            return Ok(CommitStats::default());
        }
        self.commit_record(&plan, false)
    }

    fn compact(&mut self, points: &[(GroupId, CompactionPoint)]) -> Result<(), StorageError> {
        if self.shared.is_poisoned() {
            return Err(StorageError::Poisoned);
        }
        let index = self.shared.index();
        let is_reached = |group: GroupId, point: CompactionPoint| {
            let Ok(GroupIndex { shape, .. }) = healthy(&index, group) else { return false };
            point.index > shape.compacted.index && !shape.resets_at(point)
        };
        let reached = points.iter().filter(|(group, point)| is_reached(*group, *point));
        let appends: Vec<_> = reached
            .map(|(group, point)| GroupAppend {
                compact: Some(*point),
                ..GroupAppend::empty(*group)
            })
            .collect();
        drop(index);
        if appends.is_empty() {
            return Ok(());
        }
        let plan: Vec<_> = appends.iter().map(|append| (append, false)).collect();
        self.commit_record(&plan, true).map(|_| ())
    }

    fn restore(&self, group: GroupId, applied: LogIndex) -> Result<RestoredLog, StorageError> {
        let mut restored = {
            let index = self.shared.index();
            let group_index = healthy(&index, group)?;
            let shape = &group_index.shape;
            RestoredLog {
                identity: group_index.identity.clone().expect("a healthy group has an identity"),
                hard_state: group_index.hard_state,
                configuration: group_index.configuration.clone(),
                compacted: shape.compacted,
                last: shape.last,
                term_runs: shape.runs.iter().copied().collect(),
                entries: Vec::new(),
            }
        };
        let start = applied.min(restored.last).max(restored.compacted.index).next();
        restored.entries = self.shared.entries(group, start..restored.last.next(), usize::MAX)?;
        Ok(restored)
    }

    fn groups(&self) -> Vec<(GroupId, GroupIdentity)> {
        let index = self.shared.index();
        let present = index.groups.iter().filter(|(_, group)| !group.is_removed());
        let identity = |group: &GroupIndex| match (&group.identity, &group.damage) {
            (None, Some(_)) => Some(GroupIdentity::unreadable()),
            (identity, _) => identity.clone(),
        };
        present.filter_map(|(id, group)| Some((*id, identity(group)?))).collect()
    }

    fn collect_garbage(&mut self) -> Result<bool, StorageError> {
        if self.shared.is_poisoned() {
            return Err(StorageError::Poisoned);
        }
        let shared = Arc::clone(&self.shared);
        let _moving = shared.moving();
        let has_more = gc::collect(self)?;
        // Records were collected before an upgrade, and the next piece may be far off.
        let lacks_summary = !self.is_summary_stored && self.summary.first_sequence > 1;
        if lacks_summary && self.has_copies() {
            self.write(WriteSize::MAKES_ROOM, |_, _| Ok(()))?;
        }
        Ok(has_more)
    }

    fn reader(&self) -> Arc<dyn LogReader> {
        Arc::clone(&self.shared) as Arc<dyn LogReader>
    }

    fn stats(&self) -> LogStats {
        LogStats {
            bytes: self.record_bytes,
            bytes_max: self.options.journal_bytes_max,
            collected_bytes: self.collected_bytes,
            sequence: self.next_sequence - 1,
        }
    }
}

pub(crate) fn log_quarantine(group: GroupId, reason: &str) {
    tracing::error!(group = group.get(), reason, "group quarantined: its log is damaged");
}

pub(crate) fn cold_key(group: GroupId, index: u64) -> [u8; 16] {
    let mut key = [0; 16];
    key[..8].copy_from_slice(&group.get().to_be_bytes());
    key[8..].copy_from_slice(&index.to_be_bytes());
    key
}

/// Checks what a commit asks for, before anything is written, and decides its compactions.
fn plan_commit<'a>(
    index: &JournalIndex,
    appends: &'a [GroupAppend],
) -> Result<Vec<(&'a GroupAppend, bool)>, StorageError> {
    let mut plan = Vec::with_capacity(appends.len());
    let mut staged: BTreeMap<GroupId, LogShape> = BTreeMap::new();
    let mut groups: Vec<_> = appends.iter().map(|append| append.group).collect();
    groups.sort_unstable();
    let is_repeated = groups.windows(2).any(|pair| pair[0] == pair[1]);
    let fresh = LogShape::default();
    for append in appends {
        let group = append.group;
        if *append == GroupAppend::empty(group) {
            continue;
        }
        let shape = match (&append.create, staged.get(&group)) {
            (Some(identity), _) => {
                check_create(index, group, identity);
                &fresh
            }
            (None, Some(shape)) => shape,
            (None, None) => &healthy(index, group)?.shape,
        };
        check_entries(append, shape);
        if !is_repeated && append.compact.is_none() {
            plan.push((append, false));
            continue;
        }
        let (after, resets) = after_append(append, shape.clone());
        staged.insert(group, after);
        plan.push((append, resets));
    }
    Ok(plan)
}

/// The log after `append`, and whether its compaction drops the whole log.
fn after_append(append: &GroupAppend, mut shape: LogShape) -> (LogShape, bool) {
    if let (Some(first), Some(last)) = (append.entries.first(), append.entries.last()) {
        let terms: Vec<_> = append.entries.iter().map(|entry| (entry.index, entry.term)).collect();
        shape.append(&(first.index..last.index.next()), &terms);
    }
    let Some(point) = append.compact else { return (shape, false) };
    let resets = shape.resets_at(point);
    shape.compact(Compaction { point, resets });
    (shape, resets)
}

/// A replica is created once: again under the same id, it would forget its vote. It may be removed twice, and a recovery
/// creates a quarantined one again.
fn check_create(index: &JournalIndex, group: GroupId, identity: &GroupIdentity) {
    if identity.name.is_empty() {
        return;
    }
    let sound = index.groups.get(&group).filter(|group| group.damage.is_none());
    let existing = sound.and_then(|group| group.identity.as_ref());
    let is_new = existing.is_none_or(|existing| existing.replica != identity.replica);
    assert!(is_new, "group {group}: replica {} was created before", identity.replica);
}

fn check_entries(append: &GroupAppend, shape: &LogShape) {
    let Some(first) = append.entries.first().map(|entry| entry.index) else { return };
    let group = append.group;
    assert!(
        first >= shape.first() && first <= shape.last.next(),
        "group {group}: entry {first} appended to a log of {} to {}",
        shape.first(),
        shape.last
    );
    for (offset, entry) in append.entries.iter().enumerate() {
        let expected = first.get() + offset as u64;
        assert!(
            entry.index.get() == expected,
            "group {group}: entry {} after {expected}",
            entry.index
        );
    }
}

pub(crate) fn healthy(index: &JournalIndex, group: GroupId) -> Result<&GroupIndex, StorageError> {
    match index.groups.get(&group) {
        Some(GroupIndex { damage: Some(what), .. }) => {
            Err(StorageError::Corrupt { group, what: what.clone() })
        }
        Some(removed) if removed.is_removed() => Err(StorageError::UnknownGroup { group }),
        Some(healthy) => Ok(healthy),
        None if index.lost_record => {
            Err(StorageError::Corrupt { group, what: "a record of unknown groups".into() })
        }
        None => Err(StorageError::UnknownGroup { group }),
    }
}

/// Returns whether every row can be read: then they tell what garbage collection deleted.
fn load_meta(
    read: &impl TableRead,
    index: &mut JournalIndex,
    summary: &mut Summary,
) -> Result<bool, StorageError> {
    let mut is_told = true;
    read.scan(META, Bound::Unbounded, Bound::Unbounded, false, &mut |key, value| {
        summary.count_meta(key, value);
        if key == LOST_RECORD_KEY {
            index.lost_record = true;
            return true;
        }
        let Ok(group) = key.try_into().map(u64::from_be_bytes).map(GroupId::new) else {
            index.quarantine_all("a meta row of an unknown group");
            is_told = false;
            return true;
        };
        match decode_meta(group, value) {
            Ok(group_index) => {
                if group_index.cold_garbage().is_some() {
                    index.garbage.insert(group);
                }
                index.groups.insert(group, group_index);
                if let [copy] = Vec::from_iter(sound_copies(group, value))[..] {
                    index.single_meta.insert(group);
                    if copy.len() < value.len() {
                        tracing::error!(%group, "one copy of a meta row is damaged; check the disk");
                    }
                }
            }
            Err(rule) => {
                index.quarantine(group, format!("meta row: {rule}"));
                is_told = false;
            }
        }
        true
    })?;
    Ok(is_told)
}

fn replay(
    read: &impl TableRead,
    is_told: bool,
    index: &mut JournalIndex,
    records: &mut VecDeque<(u64, u64)>,
) -> Result<(), StorageError> {
    let known = index.groups.values().map(|group| group.meta_sequence).max().unwrap_or(0);
    let mut expected = None;
    read.scan(JOURNAL, Bound::Unbounded, Bound::Unbounded, false, &mut |key, record| {
        let sequence = key.try_into().ok().map(u64::from_be_bytes);
        let Some(sequence) = sequence.filter(|sequence| *sequence <= ORDINAL_MAX) else {
            index.quarantine_all("a journal key that no record has");
            return true;
        };
        if expected.map_or(is_told && sequence > known + 1, |expected| expected != sequence) {
            index.quarantine_all("a record is missing from the journal");
        }
        expected = Some(sequence + 1);
        records.push_back((sequence, record.len() as u64));
        replay_record(index, sequence, record);
        true
    })?;
    // The last record outlives all others, and no meta row knows of a later one.
    if records.back().is_some_and(|(last, _)| *last < known) {
        index.quarantine_all("a record is missing from the end of the journal");
    }
    Ok(())
}

fn replay_record(index: &mut JournalIndex, sequence: u64, record: &[u8]) {
    let header = match Header::of(record, sequence) {
        Ok(header) => header,
        Err(rule) => return index.quarantine_all(&format!("record {sequence}: {rule}")),
    };
    let is_whole = has_both_headers(record);
    if !is_whole {
        tracing::error!(sequence, "one copy of a record's header is damaged; check the disk");
    }
    if !is_whole || header.version == Version::One {
        index.last_weak_record = sequence;
    }
    for frame in header.frames {
        let bad = frame.entries(record).filter_map(|(at, entry)| entry.is_none().then_some(at));
        let (group, bad) = (frame.group, Vec::from_iter(bad));
        match frame.block(record) {
            Ok(block) => index.apply(&block, sequence),
            Err(rule) => index.quarantine(group, format!("record {sequence}: {rule}")),
        }
        if !bad.is_empty() {
            index.note_bad_entries(group, bad);
        }
    }
}
