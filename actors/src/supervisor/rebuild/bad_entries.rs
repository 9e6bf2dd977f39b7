//! Bad entries: a rebuild takes damaged entries out of the log.
//!
//! ```text
//! a verified state has them ─→ compacted        peers have sent them ─→ the log is written anew from the first one
//! otherwise ─→ the replica stays out of service, and they are fetched (`control::entry_repair`)
//! ```
//!
//! Promise: the log keeps the index and term of every entry that a commit may count on, so no vote or acknowledgement becomes untrue.

use std::ops::Range;

use polyraft_core::entry::{CompactionPoint, LogEntry};
use polyraft_core::ids::{GroupId, LogIndex, Term};
use polyraft_core::ports::{GroupAppend, LogReader, RestoredLog, StorageError};

use super::{RebuildError, append, restore};
use crate::control::maintenance::blocking;
use crate::directory::GroupCell;
use crate::directory::bad_entries::MissingEntries;
use crate::messages::store_kind::{StoreKind, count_damage};
use crate::node::node_parts::{NodeActors, NodeParts};

/// Of the entries that are written anew. A replica with more gets a snapshot.
const REWRITE_BYTES_MAX: usize = 1 << 30;

/// Restores a log behind a state that has `applied` durable.
pub(super) async fn restore_repaired(
    parts: &NodeParts,
    actors: &NodeActors,
    (group, cell): (GroupId, &GroupCell),
    applied: LogIndex,
) -> Result<RestoredLog, RebuildError> {
    if let Some(bad) = cell.compactable().filter(|bad| *bad <= applied) {
        compact(actors, group, bad).await?;
    }
    let restored = match restore(actors, group, applied).await {
        Err(RebuildError::Storage(StorageError::BadEntry { index, .. })) => {
            rewrite(parts, actors, (group, cell), (applied, index)).await?;
            restore(actors, group, applied).await
        }
        restored => restored,
    };
    restored.inspect(|_| cell.forget_bad_entries())
}

/// A member that lacks these entries gets a snapshot.
async fn compact(actors: &NodeActors, group: GroupId, bad: LogIndex) -> Result<(), RebuildError> {
    let log = restore(actors, group, LogIndex::new(u64::MAX)).await?;
    tracing::error!(%group, index = %bad, "an applied entry is damaged, and is compacted; check the disk");
    count_damage(StoreKind::Log, 1);
    let compact = Some(CompactionPoint { index: bad, term: log.term_at(bad) });
    append(actors, GroupAppend { compact, ..GroupAppend::empty(group) }).await
}

/// Writes the entries from `first` on again, in one commit. Fails if some of them are still to be fetched.
async fn rewrite(
    parts: &NodeParts,
    actors: &NodeActors,
    (group, cell): (GroupId, &GroupCell),
    (applied, first): (LogIndex, LogIndex),
) -> Result<(), RebuildError> {
    let log = restore(actors, group, LogIndex::new(u64::MAX)).await?;
    // An append replaces all behind its first entry, so it needs one to drop the others.
    let end = cell.superseded().unwrap_or(log.last.next());
    let (reader, range) = (actors.reader.clone(), first.min(end.prev())..end);
    let read = blocking(parts, move || read_around(&*reader, group, range)).await;
    let (entries, bad) = read.map_err(|_| RebuildError::Interrupted)??;
    let Some(entries) = completed(entries, &bad, cell) else {
        cell.note_stopped_by_entries(MissingEntries {
            terms: bad.iter().map(|index| (*index, log.term_at(*index))).collect(),
            kept: applied.max(log.hard_state.commit).max(log.compacted.index.next()),
            later_term: log.hard_state.term.max(Term::new(log.term_at(log.last).get() + 1)),
            members: log.configuration.members,
        });
        return Err(StorageError::BadEntry { group, index: first }.into());
    };
    if entries.iter().map(LogEntry::charged_bytes).sum::<usize>() > REWRITE_BYTES_MAX {
        let what =
            format!("entry {first} is damaged, and more than {REWRITE_BYTES_MAX} bytes follow");
        return Err(RebuildError::Inconsistent(what));
    }
    append(actors, GroupAppend { entries, ..GroupAppend::empty(group) }).await?;
    tracing::warn!(%group, %first, count = bad.len(), "damaged entries are repaired; check the disk");
    Ok(())
}

/// `entries` with the peers' copies of the `bad` ones between them, if all of those have come. The log has not changed since
/// they were asked for: its replica has not run.
pub(super) fn completed(
    mut entries: Vec<LogEntry>,
    bad: &[LogIndex],
    cell: &GroupCell,
) -> Option<Vec<LogEntry>> {
    for index in bad {
        entries.push(cell.fetched_entry(*index)?);
    }
    entries.sort_unstable_by_key(|entry| entry.index);
    Some(entries)
}

/// The entries of `range` that can be read, and the indexes of the others.
pub(super) fn read_around(
    reader: &dyn LogReader,
    group: GroupId,
    mut range: Range<LogIndex>,
) -> Result<(Vec<LogEntry>, Vec<LogIndex>), StorageError> {
    let (mut entries, mut bad) = (Vec::new(), Vec::new());
    let mut end = range.end;
    while !range.is_empty() {
        match reader.entries(group, range.start..end, usize::MAX) {
            Ok(read) => {
                entries.extend(read);
                range.start = end;
            }
            Err(StorageError::BadEntry { index, .. }) if index == range.start => {
                bad.push(index);
                range.start = index.next();
            }
            Err(StorageError::BadEntry { index, .. }) => {
                end = index;
                continue;
            }
            Err(error) => return Err(error),
        }
        end = range.end;
    }
    Ok((entries, bad))
}
