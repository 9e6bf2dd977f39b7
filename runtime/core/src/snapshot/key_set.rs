//! Key set: the rows that a snapshot has yet to read, in bounded memory.

use std::collections::BTreeSet;

use bytes::Bytes;

/// Single keys, and a range that reaches to the last key.
#[derive(Debug, Default)]
pub(super) struct KeySet {
    pub single: BTreeSet<Bytes>,
    /// It has every key behind this one.
    pub after: Option<Bytes>,
}

impl KeySet {
    pub fn all() -> Self {
        Self { single: BTreeSet::new(), after: Some(Bytes::new()) }
    }

    pub fn is_empty(&self) -> bool {
        self.single.is_empty() && self.after.is_none()
    }

    pub fn contains(&self, key: &[u8]) -> bool {
        self.after.as_deref().is_some_and(|after| key > after) || self.single.contains(key)
    }

    pub fn insert(&mut self, key: &[u8]) {
        if !self.contains(key) {
            self.single.insert(Bytes::copy_from_slice(key));
        }
    }

    pub fn merge(&mut self, mut other: Self) {
        self.single.append(&mut other.single);
        self.after = self.after.take().into_iter().chain(other.after).min();
        if let Some(after) = &self.after {
            self.single.retain(|key| key <= after);
        }
    }

    /// Frees memory: the range grows over the upper half of the single keys.
    pub fn coarsen(&mut self) {
        let after = self.single.iter().rev().nth(self.single.len().div_ceil(2)).cloned();
        self.merge(Self { single: BTreeSet::new(), after: Some(after.unwrap_or_default()) });
    }
}
