//! Feed: the changes that a machine has emitted, as rows of its state.
//!
//! ```text
//! State::emit → a row under (entry, position) → the oldest rows are trimmed      Cursor → Page
//! ```
//!
//! Promise: a page has every change from its cursor up to its end, or says that some are gone. The rows are part of the
//! state, so flushes and snapshots have them.

use std::ops::Bound::{Excluded, Included};

use bytes::Bytes;
use prost::Message;

use crate::apply::rows::{self, Kind};
use crate::ids::LogIndex;
use crate::ports::state_machine::Restore;
use crate::ports::state_machine::{State, StateError};

/// Charged for a change beside its bytes.
const ROW_BYTES: u64 = 64;
/// A page ends with the change that reaches this size.
const PAGE_BYTES: u64 = 256 << 10;
/// What one entry trims at most beyond what it adds, after the limit was lowered.
const TRIM_BYTES: u64 = 256 << 10;
/// Earlier restores that are remembered one by one.
const GAPS_MAX: usize = 64;

/// Where a reader goes on.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct Cursor {
    /// The first entry of which it lacks changes.
    #[prost(uint64, tag = "1")]
    pub index: u64,
    /// How many of that entry's changes it has.
    #[prost(uint64, tag = "2")]
    pub position: u64,
}

/// The answer to a [`Cursor`].
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Page {
    /// The changes, in order.
    #[prost(bytes = "bytes", repeated, tag = "1")]
    pub changes: Vec<Bytes>,
    /// The entry of each.
    #[prost(uint64, repeated, tag = "2")]
    pub indexes: Vec<u64>,
    /// `None` if changes at the cursor are gone.
    #[prost(message, optional, tag = "3")]
    pub next: Option<Cursor>,
    /// Changes after this entry are kept.
    #[prost(uint64, tag = "4")]
    pub floor: u64,
    /// Of the last restore or recovery. Release 0.1.2 leaves it out.
    #[prost(message, optional, tag = "5")]
    pub last_gap: Option<Gap>,
}

/// A [`Restore`] as it is stored.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct Gap {
    #[prost(uint64, tag = "1")]
    kept_upto: u64,
    #[prost(uint64, tag = "2")]
    resumed_after: u64,
    #[prost(bool, tag = "3")]
    is_of_other_group: bool,
}

impl From<Gap> for Restore {
    fn from(Gap { kept_upto, resumed_after, is_of_other_group }: Gap) -> Self {
        Self {
            is_of_other_group,
            ..Self::new(LogIndex::new(kept_upto), LogIndex::new(resumed_after))
        }
    }
}

impl From<Restore> for Gap {
    fn from(Restore { kept_upto, resumed_after, is_of_other_group }: Restore) -> Self {
        Self { kept_upto: kept_upto.get(), resumed_after: resumed_after.get(), is_of_other_group }
    }
}

/// The row that describes a group's feed.
#[derive(Message)]
pub(super) struct Feed {
    #[prost(uint64, tag = "1")]
    bytes: u64,
    /// The entry of the last row that was trimmed.
    #[prost(uint64, tag = "2")]
    trimmed: u64,
    /// The last entry whose changes this replica may lack.
    #[prost(uint64, tag = "3")]
    missed: u64,
    /// The last entry before a restore or a recovery.
    #[prost(uint64, tag = "4")]
    kept_upto: u64,
    /// The entry behind which the log went on. A reader in between has seen changes that are lost.
    #[prost(uint64, tag = "5")]
    resumed_after: u64,
    /// The same of earlier restores, the oldest first.
    #[prost(message, repeated, tag = "6")]
    earlier: Vec<Gap>,
    /// The value of `missed` before a restore raised it for release 0.1.2, which does not know `earlier`.
    #[prost(uint64, tag = "7")]
    missed_before: u64,
    /// Of the last restore.
    #[prost(bool, tag = "8")]
    is_of_other_group: bool,
}

impl Feed {
    pub fn load(state: &dyn State) -> Result<Self, StateError> {
        Ok(rows::get(state, &rows::key(Kind::Feed, &[]))?.unwrap_or_default())
    }

    /// Adds an entry's changes, and trims earlier ones down to `bytes_max`.
    pub fn append(
        &mut self,
        state: &mut dyn State,
        index: LogIndex,
        changes: Vec<Bytes>,
        bytes_max: u64,
    ) -> Result<(), StateError> {
        let bytes_max = bytes_max.max(self.bytes.saturating_sub(TRIM_BYTES));
        for (position, change) in (0..).zip(changes) {
            self.bytes += change.len() as u64 + ROW_BYTES;
            state.put(&key(index.get(), position), change)?;
        }
        if self.bytes > bytes_max {
            let (from, to, mut old) = (key(self.trimmed, 0), key(index.get(), 0), Vec::new());
            state.scan_keys(Included(&from), Excluded(&to), false, &mut |key, bytes| {
                old.push(key.to_vec());
                self.trimmed = cursor_of(key).index;
                self.bytes -= bytes as u64 + ROW_BYTES;
                self.bytes > bytes_max
            })?;
            old.iter().try_for_each(|key| state.delete(key))?;
        }
        rows::put(state, &rows::key(Kind::Feed, &[]), self)
    }

    /// The machine's own storage has this entry already, so that it does not emit its changes again.
    pub fn miss(&mut self, state: &mut dyn State, index: LogIndex) -> Result<(), StateError> {
        self.missed = index.get();
        rows::put(state, &rows::key(Kind::Feed, &[]), self)
    }

    /// The log has jumped.
    pub fn lose(&mut self, state: &mut dyn State, restore: Restore) -> Result<(), StateError> {
        if self.resumed_after > 0 {
            (self.missed_before, self.missed) =
                (self.missed_beside_gaps(), self.missed.max(self.resumed_after));
        }
        self.earlier.extend(self.last_restore().map(Gap::from));
        if self.earlier.len() > GAPS_MAX {
            // Readers between the two oldest begin anew, although they have lost nothing.
            self.earlier[0].resumed_after = self.earlier.remove(1).resumed_after;
        }
        self.kept_upto = restore.kept_upto.get();
        self.resumed_after = restore.resumed_after.get();
        self.is_of_other_group = restore.is_of_other_group;
        rows::put(state, &rows::key(Kind::Feed, &[]), self)
    }

    fn missed_beside_gaps(&self) -> u64 {
        let is_raised = self.earlier.last().is_some_and(|gap| gap.resumed_after == self.missed);
        if is_raised { self.missed_before } else { self.missed }
    }

    pub fn last_restore(&self) -> Option<Restore> {
        let Self { kept_upto, resumed_after, is_of_other_group, .. } = *self;
        (resumed_after > 0).then(|| Gap { kept_upto, resumed_after, is_of_other_group }.into())
    }

    /// `untold` is a restore after which no entry was applied yet.
    pub fn page(
        &self,
        state: &dyn State,
        at: Cursor,
        applied: LogIndex,
        untold: Option<Restore>,
    ) -> Result<Page, StateError> {
        let mut page =
            Page { floor: self.trimmed.max(self.missed_beside_gaps()), ..Page::default() };
        let latest = self.last_restore().into_iter().chain(untold).map(Gap::from);
        for gap in self.earlier.iter().copied().chain(latest) {
            if (at.index, at.position) > (gap.kept_upto + 1, 0) && at.index <= gap.resumed_after {
                page.floor = page.floor.max(gap.resumed_after);
            }
            page.last_gap = Some(gap);
        }
        if at.index <= page.floor {
            return Ok(page);
        }
        if at.index > applied.get() {
            return Ok(Page { next: Some(at), ..page });
        }
        let (mut next, mut bytes) = (Cursor { index: applied.next().get(), position: 0 }, 0);
        let (from, to) = (key(at.index, at.position), key(next.index, 0));
        state.scan(Included(&from), Excluded(&to), false, &mut |key, change| {
            if bytes >= PAGE_BYTES {
                next = cursor_of(key);
                return false;
            }
            bytes += change.len() as u64 + ROW_BYTES;
            page.changes.push(change.clone());
            page.indexes.push(cursor_of(key).index);
            true
        })?;
        Ok(Page { next: Some(next), ..page })
    }
}

fn key(index: u64, position: u64) -> Vec<u8> {
    rows::key(Kind::Change, &[&index.to_be_bytes(), &position.to_be_bytes()])
}

fn cursor_of(key: &[u8]) -> Cursor {
    Cursor { index: rows::number_at(key, 2), position: rows::number_at(key, 10) }
}
