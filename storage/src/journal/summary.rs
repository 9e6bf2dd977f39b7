//! Summary: which rows the meta table has, and where the journal begins.
//!
//! A row's checksum shows neither that the row is the newest nor that another one is missing. The summary does. It is kept in
//! another table, so that no stale page holds old rows together with their old summary.
//! Promise: once it is stored, a start notices a hidden, stale or key-flipped meta row, and hidden first records.
//! Not here: the journal's end (`redo`).

use polyraft_core::crc;
use polyraft_core::ids::GroupId;
use polyraft_core::ports::StorageError;
use polyraft_core::split_mix;

use crate::journal::{META, meta};
use crate::table::TableWrite;

/// Its key in the table `redo`.
pub(super) const SUMMARY_KEY: &[u8] = b"summary";

/// A summary of the meta rows and records that garbage collection has left.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Summary {
    /// Of the hashes of all meta rows, wrapping.
    meta_sum: u64,
    /// Of the oldest record; of the next one if there is none.
    pub first_sequence: u64,
}

impl Summary {
    /// Counts a row that the meta table has.
    pub fn count_meta(&mut self, key: &[u8], row: &[u8]) {
        self.meta_sum = self.meta_sum.wrapping_add(hash(key, row));
    }

    /// Writes a meta row, or deletes it. If the old row was hidden or stale, the sum stays wrong, and the next start says so.
    pub fn set_meta(
        &mut self,
        write: &mut dyn TableWrite,
        key: &[u8],
        row: Option<&[u8]>,
    ) -> Result<(), StorageError> {
        if let Some(old) = write.get(META, key)? {
            self.meta_sum = self.meta_sum.wrapping_sub(hash(key, old));
        }
        let Some(row) = row else { return write.delete(META, key) };
        self.count_meta(key, row);
        write.put(META, key, row)
    }

    pub fn encode(self) -> Vec<u8> {
        [self.meta_sum.to_le_bytes(), self.first_sequence.to_le_bytes()].concat()
    }
}

/// The row's stored checksum stands for its value, so that a damaged value harms only its own group.
fn hash(key: &[u8], value: &[u8]) -> u64 {
    let group = key.try_into().ok().map(u64::from_be_bytes).map(GroupId::new);
    let row = group.and_then(|group| meta::sound_copies(group, value).next()).unwrap_or(value);
    let checksum = row.get(1..).and_then(|rest| rest.first_chunk::<4>());
    let checksum = checksum.map_or(0, |bytes| u32::from_le_bytes(*bytes));
    split_mix::mix((u64::from(crc::of(key)) << 32) | u64::from(checksum))
}
