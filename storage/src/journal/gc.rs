//! Garbage collection: the journal's oldest records go, what is still needed of them is kept.
//!
//! ```text
//! oldest records ─┬─ live entries ─────────→ cold table
//!                 ├─ every group in them ──→ meta row
//!                 └─ deleted, in the same transaction
//! ```
//!
//! Promise: work is done in small pieces, each atomic, so that no commit waits long; a group that is
//! quarantined stays so after its damaged record is gone. Once a record is lost, what shows it (the gap,
//! the record of which nothing can be read) is about to go too: every group's meta row is then written, once.
//! A removed replica is forgotten together with its last record. A record goes early if a start could find it
//! damaged, or one more fault could make it forget something.
//! Not here: when to collect, which the log writer does between commits; dead rows of the cold table (`sweep`).

use std::collections::BTreeSet;

use polyraft_core::failpoint::{self, Step};
use polyraft_core::ids::{GroupId, LogIndex};
use polyraft_core::ports::StorageError;

use crate::journal::index::{JournalIndex, Place};
use crate::journal::meta::{self, encode_meta};
use crate::journal::record::Header;
use crate::journal::spans::{cold_value, visit_span};
use crate::journal::{COLD, JOURNAL, Journal, JournalOptions, LOST_RECORD_KEY, cold_key, sweep};
use crate::table::{TableRead, TableStore, WriteSize};

/// A piece of dead records may be this many steps long: nothing of them is copied.
const DEAD_STEPS: u64 = 16;
/// Records count as dead while at most one of this many bytes is live, as the entries of idle groups stay.
const LIVE_SHARE: u64 = 16;

/// Does one piece of work; returns whether more is waiting.
pub(crate) fn collect<T: TableStore>(journal: &mut Journal<T>) -> Result<bool, StorageError> {
    let JournalOptions { journal_bytes_max, gc_step_bytes, .. } = journal.options;
    if journal.unchecked_bytes >= DEAD_STEPS / 2 * gc_step_bytes {
        journal.unchecked_bytes = 0;
        collect_records(journal, dead_records(journal)?)?;
    }
    if journal.record_bytes > journal_bytes_max {
        collect_records(journal, step_records(journal))?;
    }
    if weak_records(journal) > 0 {
        collect_records(journal, weak_records(journal).min(step_records(journal)))?;
    }
    sweep::sweep(journal)?;
    Ok(sweep::is_due(journal)
        || journal.record_bytes > journal_bytes_max
        || weak_records(journal) > 0)
}

/// How many records reach up to the last one that is damaged, or weaker than the cluster version allows. The newest record stays.
/// They wait until no damaged entry is live.
fn weak_records<T: TableStore>(journal: &Journal<T>) -> usize {
    let (has_copies, index) = (journal.has_copies(), journal.shared.index());
    if index.bad_entries().next().is_some() {
        return 0;
    }
    let last = index.last_damaged_record.max(if has_copies { index.last_weak_record } else { 0 });
    let count = journal.records.partition_point(|(sequence, _)| *sequence <= last);
    count.min(journal.records.len().saturating_sub(1))
}

/// What one piece writes.
#[derive(Debug, Default)]
struct Piece {
    /// Records to delete, oldest first.
    records: Vec<u64>,
    record_bytes: u64,
    /// Rows for the cold table.
    cold: Vec<([u8; 16], Vec<u8>)>,
    /// Groups that had a part in the records: their meta rows take over.
    groups: BTreeSet<GroupId>,
    /// Removed groups of which nothing is left to tell.
    forgotten: BTreeSet<GroupId>,
    /// Whether a record was lost of which not even the groups are known, and nothing says so yet.
    lost_record: bool,
    /// Live entries that cannot be read, and get no cold row.
    bad_entries: Vec<(GroupId, LogIndex)>,
}

/// How many of the oldest records one step takes.
fn step_records<T>(journal: &Journal<T>) -> usize {
    let (JournalOptions { gc_step_bytes, gc_step_rows, .. }, mut sum) = (&journal.options, 0);
    let fitting = journal.records.iter().take(*gc_step_rows).take_while(|(_, bytes)| {
        sum += bytes;
        sum <= *gc_step_bytes
    });
    fitting.count().max(1)
}

/// How many of the oldest records go although the journal is below its limit. Their pages are then written again while they are
/// in the page cache, where a growing file would have the kernel allocate and clear new ones.
fn dead_records<T: TableStore>(journal: &Journal<T>) -> Result<usize, StorageError> {
    let JournalOptions { gc_step_bytes, gc_step_rows, .. } = journal.options;
    let (read, index) = (journal.shared.table.read()?, journal.shared.index());
    let rows_max =
        (DEAD_STEPS as usize * gc_step_rows).min(journal.records.len().saturating_sub(1));
    let (mut bytes, mut live_bytes, mut dead) = (0, 0, 0);
    for (count, &(sequence, record_bytes)) in (1..).zip(journal.records.iter().take(rows_max)) {
        let record = read.get(JOURNAL, &sequence.to_be_bytes())?.unwrap_or_default();
        let Ok(Header { frames, .. }) = Header::of(record, sequence) else { break };
        let is_live = |group| index.groups.get(group).is_some_and(|it| it.needs_record(sequence));
        live_bytes += frames
            .iter()
            .filter(|it| is_live(&it.group))
            .map(|it| it.place.len() as u64)
            .sum::<u64>();
        bytes += record_bytes;
        if live_bytes > gc_step_bytes || bytes > DEAD_STEPS * gc_step_bytes {
            break;
        }
        if live_bytes * LIVE_SHARE <= bytes {
            dead = count;
        }
    }
    Ok(dead)
}

/// Deletes the `count` oldest records. If they have a damaged live entry, they stay until the journal needs the space: the fault
/// may be in memory, and the disk may have the only copy.
fn collect_records<T: TableStore>(
    journal: &mut Journal<T>,
    count: usize,
) -> Result<(), StorageError> {
    let piece = plan_piece(journal, count)?;
    let Some(&upto) = piece.records.last() else { return Ok(()) };
    if let Some((group, index)) = piece.bad_entries.first() {
        journal.shared.table.note_damage();
        for (group, bad) in &piece.bad_entries {
            journal.shared.index_mut().note_bad_entries(*group, [*bad]);
        }
        if journal.record_bytes <= journal.options.journal_bytes_max {
            return Ok(());
        }
        let count = piece.bad_entries.len();
        tracing::error!(%group, %index, count, "the full journal drops the bytes of damaged entries");
    }
    let (sequence, is_twice) = (journal.next_sequence - 1, journal.has_copies());
    let rows = meta_rows(&journal.shared.index(), &piece.groups, (upto, sequence), is_twice);
    let operations = piece.records.len() as u64;
    let mut size = WriteSize { operations, ..WriteSize::MAKES_ROOM };
    size.add(LOST_RECORD_KEY, &[]);
    piece.cold.iter().for_each(|(key, value)| size.add(key, value));
    rows.iter().for_each(|(key, value)| size.add(key, value));
    size.operations += piece.forgotten.len() as u64;
    let first_kept = journal.records.get(piece.records.len()).map_or(sequence + 1, |(at, _)| *at);
    journal.write(size, |write, summary| {
        failpoint::hit(Step::CollectStart)?;
        piece.cold.iter().try_for_each(|(key, value)| write.put(COLD, key, value))?;
        rows.iter()
            .try_for_each(|(key, value)| summary.set_meta(write, key, Some(value.as_slice())))?;
        if piece.lost_record {
            summary.set_meta(write, LOST_RECORD_KEY, Some(&[]))?;
        }
        let mut forgotten = piece.forgotten.iter().map(|group| group.get().to_be_bytes());
        forgotten.try_for_each(|key| summary.set_meta(write, &key, None))?;
        failpoint::hit(Step::CollectInside)?;
        summary.first_sequence = first_kept;
        piece.records.iter().try_for_each(|at| write.delete(JOURNAL, &at.to_be_bytes()))
    })?;
    failpoint::pass(Step::CollectCommitted);
    journal.records.drain(..piece.records.len());
    journal.record_bytes -= piece.record_bytes;
    journal.collected_bytes += piece.record_bytes;
    let mut index = journal.shared.index_mut();
    index.is_loss_unrecorded &= !piece.lost_record;
    for group in &piece.forgotten {
        index.groups.remove(group);
        index.garbage.remove(group);
        index.single_meta.remove(group);
    }
    for group in &piece.groups {
        if let Some(log) = index.groups.get_mut(group) {
            log.moved_to_cold(upto);
            index.note_meta(*group, sequence, is_twice);
        }
    }
    Ok(())
}

fn plan_piece<T: TableStore>(journal: &Journal<T>, count: usize) -> Result<Piece, StorageError> {
    let mut piece = Piece::default();
    let read = journal.shared.table.read()?;
    let index = journal.shared.index();
    if index.is_loss_unrecorded {
        piece.lost_record = true;
        piece.groups.extend(index.groups.keys());
    }
    for &(sequence, bytes) in journal.records.iter().take(count) {
        let record = read.get(JOURNAL, &sequence.to_be_bytes())?.unwrap_or_default();
        match Header::of(record, sequence) {
            Ok(header) => piece.groups.extend(header.frames.iter().map(|frame| frame.group)),
            Err(_) => piece.groups.extend(index.groups.keys()),
        }
        piece.records.push(sequence);
        piece.record_bytes += bytes;
    }
    let Some(&upto) = piece.records.last() else { return Ok(piece) };
    let forgotten = index.groups.iter().filter(|(_, group)| group.is_forgotten(upto));
    let forgotten: BTreeSet<GroupId> = forgotten.map(|(id, _)| *id).collect();
    // Some row must tell how far the deleted records went, or the next start misses them.
    if !piece.groups.is_subset(&forgotten) {
        piece.groups.retain(|group| !forgotten.contains(group));
        piece.forgotten = forgotten;
    }
    for group in piece.groups.clone() {
        copy_live(&read, &index, group, upto, &mut piece)?;
    }
    Ok(piece)
}

/// Copies a group's live entries of the records up to `upto`.
fn copy_live(
    read: &impl TableRead,
    index: &JournalIndex,
    group: GroupId,
    upto: u64,
    piece: &mut Piece,
) -> Result<(), StorageError> {
    let Some(group_index) = index.groups.get(&group) else { return Ok(()) };
    let between = |from: u64, to: LogIndex| (from..to.get()).map(|at| (group, LogIndex::new(at)));
    for span in group_index.journal_prefix(upto).filter(|span| span.place != Place::Cold) {
        let mut next = span.range.start.get();
        visit_span(read, group, span, &mut |entry| {
            piece.bad_entries.extend(between(next, entry.index));
            piece.cold.push((cold_key(group, entry.index.get()), cold_value(entry)));
            next = entry.index.get() + 1;
            true
        })?;
        piece.bad_entries.extend(between(next, span.range.end));
    }
    Ok(())
}

/// The meta rows of `groups` once the records up to `upto` are gone.
fn meta_rows(
    index: &JournalIndex,
    groups: &BTreeSet<GroupId>,
    (upto, sequence): (u64, u64),
    is_twice: bool,
) -> Vec<([u8; 8], Vec<u8>)> {
    let known = groups.iter().filter_map(|group| Some((*group, index.groups.get(group)?)));
    let rows = known.map(|(group, group_index)| {
        let (live, rows) = group_index.cold_after(upto);
        let row = encode_meta(group, group_index, sequence, live.end, &rows);
        (group.get().to_be_bytes(), meta::stored(row, is_twice))
    });
    rows.collect()
}
