//! Memory budget: bytes that all groups of a node hold together, for one purpose. Their logs on disk are counted in the same way.
//!
//! Promise: while they are within the budget, each group has its usual limits. Beyond it, each is held to an even share.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

/// A smaller change is not counted at once, so that small entries touch nothing that threads share.
const STEP_BYTES: usize = 4 << 10;

/// The bytes that are held, and by how many groups.
#[derive(Debug, Default)]
pub struct MemoryBudget {
    bytes: AtomicUsize,
    holders: AtomicUsize,
}

/// One group's part, until it is dropped. The default one has no limit.
#[derive(Debug)]
pub struct Charge {
    budget: Arc<MemoryBudget>,
    bytes_max: usize,
    bytes: usize,
}

impl MemoryBudget {
    /// For one more group. All of them together may hold `bytes_max`.
    pub fn charge(self: &Arc<Self>, bytes_max: usize) -> Charge {
        self.holders.fetch_add(1, Relaxed);
        Charge { budget: self.clone(), bytes_max, bytes: 0 }
    }
}

impl Charge {
    /// The group holds `bytes` now. Returns how many it should hold at most: its share, or [`usize::MAX`].
    pub fn hold(&mut self, bytes: usize) -> usize {
        let MemoryBudget { bytes: total, holders } = &*self.budget;
        if bytes.abs_diff(self.bytes) >= STEP_BYTES {
            total.fetch_add(bytes.wrapping_sub(std::mem::replace(&mut self.bytes, bytes)), Relaxed);
        }
        match self.is_exceeded() {
            true => (self.bytes_max / holders.load(Relaxed)).max(1),
            false => usize::MAX,
        }
    }

    /// The bytes that all groups hold together.
    pub(crate) fn total_bytes(&self) -> usize {
        self.budget.bytes.load(Relaxed)
    }

    /// Whether all groups together hold more than the budget.
    pub fn is_exceeded(&self) -> bool {
        self.total_bytes() > self.bytes_max
    }

    /// Whether more than half of the budget is free. Only then should a group keep what it can read again: it may fall idle,
    /// and hold that for long.
    pub fn has_spare(&self) -> bool {
        self.total_bytes() < self.bytes_max / 2
    }
}

impl Default for Charge {
    fn default() -> Self {
        Arc::<MemoryBudget>::default().charge(usize::MAX)
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.budget.bytes.fetch_sub(self.bytes, Relaxed);
        self.budget.holders.fetch_sub(1, Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn groups_are_held_to_their_shares_only_beyond_the_budget() {
        let budget = Arc::<MemoryBudget>::default();
        let [mut busy, mut other] = [(); 2].map(|()| budget.charge(10 * STEP_BYTES));
        assert!(other.has_spare());
        assert_eq!((busy.hold(10 * STEP_BYTES), other.has_spare()), (usize::MAX, false));
        assert_eq!([other.hold(STEP_BYTES), busy.hold(10 * STEP_BYTES)], [5 * STEP_BYTES; 2]);
        assert_eq!(busy.hold(9 * STEP_BYTES), usize::MAX);
        drop(busy);
        assert_eq!(other.hold(10 * STEP_BYTES), usize::MAX);
        assert_eq!(other.hold(11 * STEP_BYTES), 10 * STEP_BYTES);
    }
}
