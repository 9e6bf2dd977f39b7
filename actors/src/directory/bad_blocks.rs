//! Bad blocks: those of a replica's state files that reads have met, until they are repaired. Also the damaged rows of a
//! replica that stays in service, and the repair of one that does not.
//!
//! They are kept in memory. The disk only names their groups, which are read again after a restart (`control::earlier_damage`).

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::sync::atomic::Ordering;
use std::sync::{Arc, MutexGuard, PoisonError};
use std::time::Duration;

use polyraft_core::ids::{GroupId, LogIndex};
use polyraft_core::ports::StorageError;
use polyraft_core::ports::files::Block;
use tokio::time::Instant;

use super::{Directory, GroupCell};
use crate::messages::store_kind::{StoreKind, count_damage};

/// Of one replica. Beyond these only one block of each file is noted, so that a lost folder is repaired whole.
const BLOCKS_MAX: usize = 1_024;

/// Those of one replica.
#[derive(Default)]
pub(super) struct BadBlocks {
    /// Each with the times at which its repair failed first and last. The wait for the next attempt is no failure.
    blocks: BTreeMap<Block, Option<(Instant, Instant)>>,
    /// The one for which the replica is out of service: its machine needed it in `open` or `apply`.
    stopped_by: Option<Block>,
    /// Whether one was repaired since the replica last resumed. If not, it would only stop again.
    has_progress: bool,
    /// The first damage of another kind with which it stays in service.
    other: Option<String>,
    /// Set while a snapshot may replace its damaged state: the index that the snapshot must reach, for the log to go on from it.
    repair_from: Option<LogIndex>,
    /// How many snapshots have.
    repairs: u32,
}

fn blocks_of(file: u64) -> RangeInclusive<Block> {
    Block::new(file, 0)..=Block::new(file, u64::MAX)
}

/// The later blocks of the same file.
fn behind(block: Block) -> RangeInclusive<Block> {
    Block::new(block.file, block.number + 1)..=*blocks_of(block.file).end()
}

impl GroupCell {
    fn blocks(&self) -> MutexGuard<'_, BadBlocks> {
        self.bad_blocks.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether the replica stays in service after a read has met this damage, which is then noted. A block is repaired in place.
    /// A sole voter has no successor, and what is sound of it is still worth serving.
    pub(crate) fn tolerates(&self, damage: &StorageError) -> bool {
        match Block::of(damage) {
            Some(block) => self.note_bad_block(block),
            None if self.is_sole_voter() => self.note_tolerated(damage),
            None => return false,
        }
        true
    }

    /// Whether no other replica votes.
    pub(crate) fn is_sole_voter(&self) -> bool {
        self.with_status(|it| {
            it.configuration.voters == [it.replica] && it.configuration.voters_outgoing.is_empty()
        })
    }

    /// Call it after the damage is noted, and without the lock.
    pub(super) fn list_as_damaged(&self) {
        self.news.damaged.lock().unwrap_or_else(PoisonError::into_inner).insert(self.group);
    }

    /// Whether it has damage of any kind that is not repaired yet.
    pub(crate) fn has_known_damage(&self) -> bool {
        let known = self.blocks();
        self.is_damaged() || known.other.is_some() || !known.blocks.is_empty()
    }

    /// From now on only a snapshot that reaches `compacted` repairs the replica. Returns `false` if it is repaired already.
    pub(crate) fn await_repair(&self, compacted: LogIndex) -> bool {
        let mut known = self.blocks();
        known.repair_from = self.is_damaged().then_some(compacted);
        known.repair_from.is_some()
    }

    /// Undoes [`Self::await_repair`]. Returns whether the replica was still waiting.
    pub(crate) fn end_wait_for_repair(&self) -> bool {
        self.blocks().repair_from.take().is_some()
    }

    /// What [`Self::await_repair`] has set.
    pub(crate) fn repair_from(&self) -> Option<LogIndex> {
        self.blocks().repair_from
    }

    /// A snapshot has replaced the state. It may share its files with the old one, so their bad blocks stay. Returns whether
    /// that was a repair.
    pub(crate) fn note_repaired(&self) -> bool {
        let mut known = self.blocks();
        let is_repair = known.repair_from.take().is_some();
        known.other = None;
        if is_repair {
            known.repairs += 1;
            known.stopped_by = None;
            self.note_log_repaired();
        }
        is_repair
    }

    /// How often a snapshot has replaced its damaged state since the node started.
    pub(crate) fn repairs(&self) -> u32 {
        self.blocks().repairs
    }

    /// Notes damage that is no bad block. It is logged and counted once.
    pub(crate) fn note_tolerated(&self, damage: &StorageError) {
        let mut known = self.blocks();
        if known.other.is_none() {
            known.other = Some(damage.to_string());
            drop(known);
            self.list_as_damaged();
            tracing::error!(group = %self.group, %damage, "no other replica can take over: reads that meet the damage fail");
            count_damage(StoreKind::State, 1);
        }
    }

    /// What was [noted](Self::note_tolerated).
    pub(crate) fn tolerated(&self) -> Option<String> {
        self.blocks().other.clone()
    }

    /// The blocks that wait for their repair.
    pub(crate) fn bad_blocks(&self) -> BTreeSet<Block> {
        self.blocks().blocks.keys().copied().collect()
    }

    /// For how long the repair of a file has been failing; `None` if it has no known bad block.
    pub(crate) fn unrepaired_for(&self, file: u64) -> Option<Duration> {
        let known = self.blocks();
        let failures = known.blocks.range(blocks_of(file)).map(|(_, failed)| *failed);
        failures.map(|failed| failed.map_or(Duration::ZERO, |(first, last)| last - first)).max()
    }

    /// Whether peers may still repair a later block of the same file.
    pub fn is_repairing_behind(&self, block: Block) -> bool {
        let is_pending =
            self.blocks().blocks.range(behind(block)).any(|(_, failed)| failed.is_none());
        is_pending && !self.is_sole_voter()
    }

    /// No peer has repaired this block.
    pub(crate) fn note_unrepaired(&self, block: Block) {
        self.note_bad_block(block);
        if let Some(failed) = self.blocks().blocks.get_mut(&block) {
            let now = Instant::now();
            *failed = Some((failed.map_or(now, |(first, _)| first), now));
        }
    }

    /// A block of this file was repaired, so its repair is not failing.
    pub(crate) fn forget_failures(&self, file: u64) {
        self.blocks().blocks.range_mut(blocks_of(file)).for_each(|(_, failed)| *failed = None);
    }

    /// Has a block repaired. It is logged and counted once, however many reads meet it.
    pub(crate) fn note_bad_block(&self, block: Block) {
        let mut known = self.blocks();
        let has_room = known.blocks.len() < BLOCKS_MAX
            || known.blocks.range(blocks_of(block.file)).next().is_none();
        let is_new = has_room && !known.blocks.contains_key(&block);
        if is_new {
            known.blocks.insert(block, None);
            drop(known);
            self.list_as_damaged();
            tracing::error!(group = %self.group, %block, "a state file is damaged");
            count_damage(StoreKind::State, 1);
            self.news.bad_block.notify_one();
        }
    }

    /// The same for a block that is about to take the replica out of service.
    pub(crate) fn note_stopped_by(&self, block: Block) {
        self.note_bad_block(block);
        // A replica that is out for another reason must stay so.
        if !self.is_out() {
            self.blocks().stopped_by = Some(block);
        }
    }

    /// Whether it waits for the repair of the block that has stopped it.
    pub(crate) fn is_stopped_by_block(&self) -> bool {
        let known = self.blocks();
        known.stopped_by.is_some_and(|block| known.blocks.contains_key(&block))
    }

    /// The block is sound, or its file is gone.
    pub(crate) fn forget_bad_block(&self, block: Block, is_repaired: bool) {
        let mut known = self.blocks();
        known.has_progress |= is_repaired;
        if known.blocks.remove(&block).is_some() {
            self.news.changed();
        }
    }

    /// Whether the block that has stopped the replica is repaired. If so, the replica no longer counts as damaged.
    pub(crate) fn take_repaired(&self) -> bool {
        let mut known = self.blocks();
        let is_repaired = known.has_progress
            && known.repair_from.is_none()
            && known.stopped_by.is_some_and(|block| !known.blocks.contains_key(&block));
        if is_repaired {
            (known.stopped_by, known.has_progress) = (None, false);
            self.is_damaged.store(false, Ordering::Release);
        }
        is_repaired
    }
}

impl Directory {
    /// The replicas with known damage of any kind. It visits no other.
    pub(crate) fn damaged(&self) -> Vec<(GroupId, Arc<GroupCell>)> {
        let mut cells = Vec::new();
        self.news.damaged.lock().unwrap_or_else(PoisonError::into_inner).retain(|group| {
            let cell = self.group(*group).filter(|cell| cell.has_known_damage());
            cell.map(|cell| cells.push((*group, cell))).is_some()
        });
        cells
    }

    /// Waits until a block has been noted since the last call.
    pub(crate) async fn next_bad_block(&self) {
        self.news.bad_block.notified().await;
    }
}
