//! Row hashes: what the registry's machine has written, so that it notices a row that is missing or stale.
//!
//! A row's checksum shows neither. Nodes take a missing record for a removed group or topic, and delete its data.
//!
//! Promise: a page of rows that differs from what was written or loaded is never served. From cluster version 11 on, the row
//! of counts has the sum of all other rows' hashes, and rows that do not add up to it are not loaded.

use std::collections::BTreeMap;
use std::ops::Bound;

use bytes::Bytes;
use twox_hash::XxHash64;

use super::REGISTRY_GROUP;
use super::codec::proto::Row;
use super::rows::Key;
use crate::mutation::Mutation;
use crate::ports::StorageError;
use crate::ports::state_machine::StateError;

/// The hash of every row.
#[derive(Debug, Default)]
pub(super) struct RowHashes {
    by_key: BTreeMap<Bytes, u64>,
    sum: u64,
}

/// Part of the stored format.
fn hash(key: &[u8], value: &[u8]) -> u64 {
    XxHash64::oneshot(XxHash64::oneshot(0, key), value)
}

impl RowHashes {
    /// Takes over a row, or its deletion.
    pub fn set(&mut self, Row { key, value }: &Row) {
        let new = value.as_ref().map(|value| hash(key, value));
        let old = match new {
            Some(new) => self.by_key.insert(key.clone(), new),
            None => self.by_key.remove(key),
        };
        if Key::parse(key) != Some(Key::Counts) {
            self.sum = self.sum.wrapping_sub(old.unwrap_or(0)).wrapping_add(new.unwrap_or(0));
        }
    }

    /// The sum over all rows but that of counts.
    pub fn sum(&self) -> u64 {
        self.sum
    }

    /// Checks the rows that were loaded against the revision and the sum in their row of counts.
    pub fn check_loaded(&self, revision: u64, sum: Option<u64>) -> Result<(), StateError> {
        let lacks_counts = revision == 0 && !self.by_key.is_empty();
        let is_whole = !lacks_counts && sum.is_none_or(|sum| sum == self.sum);
        damage_unless(is_whole || Mutation::RegistrySumIgnored.is_on())
    }

    /// Checks that `rows` are the next ones from a key on, and all of them unless the page `has_more`.
    pub fn check_page(
        &self,
        from: Bound<&[u8]>,
        rows: &[Row],
        has_more: bool,
    ) -> Result<(), StateError> {
        let count = if has_more { rows.len() } else { usize::MAX };
        let written = self.by_key.range::<[u8], _>((from, Bound::Unbounded)).take(count);
        let read = rows.iter().map(|row| hash(&row.key, row.value.as_deref().unwrap_or_default()));
        let is_whole = written.map(|(_, hash)| *hash).eq(read);
        damage_unless(is_whole || Mutation::RegistryPageUnchecked.is_on())
    }
}

fn damage_unless(is_whole: bool) -> Result<(), StateError> {
    if is_whole {
        return Ok(());
    }
    let what = "registry: a row is missing or stale".into();
    Err(StorageError::Corrupt { group: REGISTRY_GROUP, what }.into())
}
