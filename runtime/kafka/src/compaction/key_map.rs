//! The last offset of each key, in a fixed amount of memory.
//!
//! A key is stored as 128 bits of its SHA-256. With a weaker hash, a producer could choose a key that removes the records of another.

use ring::digest::{SHA256, digest};

/// A key's hash, and its offset plus one; zeros if it is free.
type Slot = [u64; 3];

pub struct KeyMap {
    slots: Vec<Slot>,
    /// Keys that may still be added. A tenth of the slots stay free, so searches end soon.
    room: usize,
}

impl KeyMap {
    /// For up to `keys`, or as many as fit into `memory_bytes`, but one at least.
    pub fn new(keys: u64, memory_bytes: usize) -> Self {
        let wanted = usize::try_from(keys.saturating_mul(2)).unwrap_or(usize::MAX);
        let slots = wanted.min(memory_bytes / size_of::<Slot>()).max(2);
        Self { slots: vec![[0; 3]; slots], room: slots * 9 / 10 }
    }

    /// Returns false, and does nothing, if the key is new and the map is full.
    pub fn put(&mut self, key: &[u8], offset: i64) -> bool {
        let (at, [high, low]) = self.find(key);
        if self.slots[at][2] == 0 {
            let Some(room) = self.room.checked_sub(1) else { return false };
            self.room = room;
        }
        self.slots[at] = [high, low, offset as u64 + 1];
        true
    }

    pub fn get(&self, key: &[u8]) -> Option<i64> {
        self.slots[self.find(key).0][2].checked_sub(1).map(|offset| offset as i64)
    }

    /// The key's slot, or the free one that it would get, and its hash.
    fn find(&self, key: &[u8]) -> (usize, [u64; 2]) {
        let sum = digest(&SHA256, key);
        let words = sum.as_ref().as_chunks().0;
        let hash = [u64::from_le_bytes(words[0]), u64::from_le_bytes(words[1])];
        let mut at = (hash[0] % self.slots.len() as u64) as usize;
        while self.slots[at][2] != 0 && self.slots[at][..2] != hash {
            at = if at + 1 == self.slots.len() { 0 } else { at + 1 };
        }
        (at, hash)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_map_takes_only_known_keys() {
        let mut map = KeyMap::new(u64::MAX, 100 * size_of::<Slot>());
        let taken = (0..200).filter(|key| map.put(&[*key], i64::from(*key))).count();
        assert_eq!(
            (taken, map.get(&[0]), map.get(&[89]), map.get(&[90])),
            (90, Some(0), Some(89), None)
        );
        assert!(map.put(&[0], 500));
        assert_eq!(map.get(&[0]), Some(500));
    }
}
