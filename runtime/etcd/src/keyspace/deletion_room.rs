//! Deletion room: how a node counts what deletions take of its disk.
//!
//! Not here: which deletions are admitted ([`super::deletions`]).

use std::collections::HashMap;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Mutex, PoisonError};

use polyraft::GroupId;

/// The room is counted in this many parts. A deletion that needs one of them at most waits for no other.
pub(super) const PARTS: u64 = 64;
/// The parts that deletions take at once, for a keyspace and for all.
pub(super) const UNITS: (usize, usize) = (PARTS as usize / 2, PARTS as usize / 2);

/// The least size of each keyspace since its disk ran short of space.
#[derive(Default)]
pub(super) struct Growth {
    sizes: Mutex<HashMap<GroupId, u64>>,
    /// Spares every write the lock while there is room.
    has_sizes: AtomicBool,
}

impl Growth {
    /// How much a keyspace has grown, which has `bytes` now.
    pub fn of(&self, keyspace: GroupId, bytes: u64) -> u64 {
        let mut sizes = self.sizes.lock().unwrap_or_else(PoisonError::into_inner);
        self.has_sizes.store(true, Relaxed);
        let least = sizes.entry(keyspace).or_insert(bytes);
        *least = bytes.min(*least);
        bytes - *least
    }

    /// The keyspace has room.
    pub fn forget(&self, keyspace: GroupId) {
        if self.has_sizes.load(Relaxed) {
            let mut sizes = self.sizes.lock().unwrap_or_else(PoisonError::into_inner);
            sizes.remove(&keyspace);
            self.has_sizes.store(!sizes.is_empty(), Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn growth_counts_from_a_keyspaces_least_size() {
        let (growth, [a, b]) = (Growth::default(), [1, 2].map(GroupId::new));
        assert_eq!([growth.of(a, 50), growth.of(a, 53), growth.of(b, 53)], [0, 3, 0]);
        assert_eq!([growth.of(a, 40), growth.of(a, 43)], [0, 3]);
        growth.forget(a);
        assert_eq!([growth.of(a, 43), growth.of(b, 54)], [0, 1]);
    }
}
