//! How a partition applies the cleaner's commands. It reads only the headers of the survivors, and no file.

use std::sync::Arc;

use polyraft::{ApplyError, State};
use polyraft_service::mutation::Mutation;
use prost::Message;

use super::{PartitionMachine, is_indexed, refusal};
use crate::partition::cleaning::{Checkpoint, Clean, Close};
use crate::partition::commands::{AppendMode, Outcome};
use crate::partition::rows::{CLEANED, INDEX, IndexRow, SEGMENTS, Segment};
use crate::partition::{aborts, batches};
use crate::protocol::ErrorCode;

/// The answer to a command that does not fit the log.
const OUTDATED: ErrorCode = ErrorCode::OFFSET_OUT_OF_RANGE;

impl PartitionMachine {
    pub(super) fn clean(
        &mut self,
        state: &mut dyn State,
        clean: &Clean,
        survivors: &[u8],
    ) -> Result<Outcome, ApplyError> {
        let at = self.closed.segments.partition_point(|it| it.base < clean.from);
        let source = self.closed.segments.get(at).copied();
        let Some(source) = source.filter(|it| fits(clean, it, survivors)) else {
            return Ok(refusal(OUTDATED));
        };
        // Every file so far is named by an offset below the end.
        let mut next_file = self.head.next_file.unwrap_or(self.head.end as u64);
        for (offset, _) in INDEX.first::<IndexRow>(state, clean.from..clean.to, usize::MAX)? {
            INDEX.delete(state, offset)?;
        }
        SEGMENTS.delete(state, source.base)?;
        if clean.from < self.head.aborts_end {
            let markers = batches(survivors).filter(|(_, it)| it.is_marker());
            let stay = markers.map(|(_, it)| it.base_offset).collect();
            aborts::remove(state, clean.from..clean.to, usize::MAX, &stay)?;
        }
        let (mut replaced, mut segments) = (at..at + 1, Vec::new());
        if !survivors.is_empty() {
            let preceding = self.closed.before(source.base).copied();
            let preceding = preceding.filter(|it| clean.joins(it, &source, survivors.len() as u64));
            replaced.start -= usize::from(preceding.is_some());
            let target = preceding.unwrap_or_else(|| {
                next_file += 1;
                let (end, own_file) = (source.base, Some(next_file - 1));
                Segment { end, own_file, bytes: 0, front: 0, max_timestamp: -1, ..source }
            });
            let appended_ms = target.appended_ms.max(source.appended_ms);
            segments.push(extend(state, Segment { appended_ms, ..target }, survivors)?);
        }
        if clean.to == source.end {
            state.remove_file(clean.file)?;
        } else {
            let row = IndexRow { position: clean.next_front, max_timestamp_before: -1 };
            INDEX.put(state, clean.to, &row)?;
            let (base, own_file, front) = (clean.to, Some(clean.file), clean.next_front);
            segments.push(Segment { base, own_file, front, ..source });
        }
        segments.iter().try_for_each(|it| SEGMENTS.put(state, it.base, it))?;

        self.head.next_file = Some(next_file);
        self.bytes = self.bytes + survivors.len() as u64 - (clean.next_front - clean.front);
        let all = &mut Arc::make_mut(&mut self.closed).segments;
        all.drain(replaced.clone());
        segments.into_iter().rev().for_each(|segment| all.insert(replaced.start, segment));
        self.store_head(state)
    }

    pub(super) fn checkpoint(
        &mut self,
        state: &mut dyn State,
        checkpoint: Checkpoint,
        time_ms: u64,
    ) -> Result<Outcome, ApplyError> {
        if checkpoint.limit > self.head.end {
            return Ok(refusal(OUTDATED));
        }
        Arc::make_mut(&mut self.closed).cleaned.add(checkpoint, time_ms);
        state.put(CLEANED, self.closed.cleaned.encode_to_vec().into())?;
        self.store_head(state)
    }

    pub(super) fn close(
        &mut self,
        state: &mut dyn State,
        close: Close,
    ) -> Result<Outcome, ApplyError> {
        let can_roll = self.summary().can_roll;
        if let Some(active) = self.head.active.take_if(|it| it.file() == close.file && can_roll) {
            self.add_closed(state, active)?;
        }
        self.store_head(state)
    }
}

/// Whether `clean` begins where `source` does, ends within it, and has whole, ascending batches of that range.
fn fits(clean: &Clean, source: &Segment, survivors: &[u8]) -> bool {
    let (mut offset, mut bytes) = (clean.from, 0);
    let are_ascending = batches(survivors).all(|(_, header)| {
        let follows = header.base_offset >= offset && header.last_offset_delta >= 0;
        (offset, bytes) = (header.last_offset().saturating_add(1), bytes + header.bytes);
        follows
    });
    (clean.file, clean.from, clean.front) == (source.file(), source.base, source.front)
        && (clean.from + 1..=source.end).contains(&clean.to)
        && (clean.front + 1..=source.bytes).contains(&clean.next_front)
        && (clean.to == source.end) == (clean.next_front == source.bytes)
        && (are_ascending && offset <= clean.to && bytes == survivors.len())
}

/// Appends `survivors` to a segment. An index row is under the end of the batch before its own, so an offset in a gap finds the next batch.
fn extend(
    state: &mut dyn State,
    mut segment: Segment,
    survivors: &[u8],
) -> Result<Segment, ApplyError> {
    let last_row = INDEX.last::<IndexRow>(state, segment.base..segment.end)?;
    let mut indexed = last_row.map_or(0, |(_, row)| row.position);
    let begin = state.append_to_file(segment.file(), &[survivors])?;
    debug_assert_eq!(begin, segment.bytes, "a segment's row and its file differ");
    for (at, header) in batches(survivors) {
        let position = begin + at as u64;
        if is_indexed(position, indexed, AppendMode { indexes_blocks: true, ..Default::default() })
        {
            let is_own = Mutation::IndexedByOwnOffset.is_on();
            let row = IndexRow { position, max_timestamp_before: segment.max_timestamp };
            INDEX.put(state, if is_own { header.base_offset } else { segment.end }, &row)?;
            indexed = position;
        }
        segment.end = header.last_offset() + 1;
        segment.max_timestamp = segment.max_timestamp.max(header.max_timestamp);
    }
    Ok(Segment { bytes: begin + survivors.len() as u64, ..segment })
}
