//! Which records of a pass survive. It works on whole batches in memory, and knows nothing of files.

use std::ops::ControlFlow;

use polyraft_service::mutation::Mutation;

use super::key_map::KeyMap;
use super::plan::Plan;
use crate::partition::{Aborts, Checkpoint, batches};
use crate::records::{self, BatchHeader, Keyed, Unreadable};

pub struct Filter {
    keys: KeyMap,
    dirty_from: i64,
    /// What the pass will have done. A full map lowers its limit.
    pub checkpoint: Checkpoint,
}

impl Filter {
    pub fn new(plan: &Plan, memory_bytes: usize) -> Self {
        let Plan { dirty_from, limit, ripe_until, .. } = *plan;
        let keys = KeyMap::new((limit - dirty_from) as u64, memory_bytes);
        Self {
            keys,
            dirty_from,
            checkpoint: Checkpoint { limit, ripe_until, has_tombstones: false },
        }
    }

    /// Notes the keys of the next batches of the log.
    pub fn map(&mut self, data: &[u8], aborts: &Aborts) -> Result<(), Unreadable> {
        let Self { keys, dirty_from, checkpoint } = self;
        for (at, header) in batches(data).filter(|(_, it)| it.last_offset() + 1 >= *dirty_from) {
            // Markers become ripe as tombstones do.
            checkpoint.has_tombstones |= header.is_marker();
            if header.is_marker() && !Mutation::MarkersAreKeys.is_on()
                || aborts.has(&header) && !Mutation::AbortedKeysMapped.is_on()
            {
                continue;
            }
            let note = |Keyed { offset, key, is_tombstone }: Keyed<'_>| {
                // The pass before may have spared it as its last.
                checkpoint.has_tombstones |= is_tombstone && offset + 1 == *dirty_from;
                if let Some(key) = key.filter(|_| offset >= *dirty_from) {
                    if offset >= checkpoint.limit || !keys.put(key, offset) {
                        return ControlFlow::Break(offset);
                    }
                    checkpoint.has_tombstones |= is_tombstone;
                }
                ControlFlow::Continue(())
            };
            if let Some(unmapped) = records::each_key(&header, &data[at..at + header.bytes], note)?
            {
                checkpoint.limit = checkpoint.limit.min(unmapped);
                break;
            }
        }
        Ok(())
    }

    /// Whether [`Self::survivors`] would differ from `data`.
    pub fn changes(&self, data: &[u8], aborts: &Aborts) -> Result<bool, Unreadable> {
        for (at, header) in batches(data) {
            if self.judge(&header, &data[at..at + header.bytes], aborts)?.contains(&false) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// What is left of the batches in `data`.
    pub fn survivors(&self, data: &[u8], aborts: &Aborts) -> Result<Vec<u8>, Unreadable> {
        let mut out = Vec::new();
        for (at, header) in batches(data) {
            let batch = &data[at..at + header.bytes];
            let stays = self.judge(&header, batch, aborts)?;
            if stays.contains(&true) {
                match stays.contains(&false) {
                    true => records::rewrite(&header, batch, &stays, &mut out)?,
                    false => out.extend_from_slice(batch),
                }
            }
        }
        Ok(out)
    }

    /// The last record of a pass stays, since it may be the log's last: some clients reach the end only by a record.
    fn is_spared(&self, offset: i64) -> bool {
        offset + i64::from(!Mutation::LastBatchDropped.is_on()) >= self.checkpoint.limit
    }

    /// Whether each record stays.
    fn judge(
        &self,
        header: &BatchHeader,
        batch: &[u8],
        aborts: &Aborts,
    ) -> Result<Vec<bool>, Unreadable> {
        if header.is_marker() {
            let offset = header.base_offset;
            return Ok(vec![self.is_spared(offset) || offset >= self.checkpoint.ripe_until]);
        }
        let is_aborted = aborts.has(header);
        let mut stays = Vec::new();
        records::each_key::<()>(header, batch, |record| {
            stays.push(self.is_spared(record.offset) || !is_aborted && self.is_needed(record));
            ControlFlow::Continue(())
        })?;
        Ok(stays)
    }

    fn is_needed(&self, Keyed { offset, key, is_tombstone }: Keyed<'_>) -> bool {
        let is_ripe = is_tombstone && offset < self.checkpoint.ripe_until;
        let is_latest = |key| self.keys.get(key).is_none_or(|last| last <= offset);
        !is_ripe && key.is_some_and(is_latest)
    }
}
