//! One group's part of the bytes that a node has applied and not flushed.

use std::mem;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

/// Keeps a group's two buffers counted in the node's total, until it is dropped.
#[derive(Debug)]
pub(super) struct Unflushed {
    total: Arc<AtomicUsize>,
    active: usize,
    frozen: usize,
}

impl Unflushed {
    pub fn of(total: Arc<AtomicUsize>) -> Self {
        Self { total, active: 0, frozen: 0 }
    }

    /// The active buffer has `bytes` now, which may be fewer than before.
    pub fn applied(&mut self, bytes: usize) {
        let more = bytes.wrapping_sub(mem::replace(&mut self.active, bytes));
        if more != 0 {
            self.total.fetch_add(more, Relaxed);
        }
    }

    pub fn freeze(&mut self) {
        self.frozen += mem::take(&mut self.active);
    }

    pub fn flushed(&mut self) {
        self.total.fetch_sub(mem::take(&mut self.frozen), Relaxed);
    }
}

impl Drop for Unflushed {
    fn drop(&mut self) {
        self.total.fetch_sub(self.active + self.frozen, Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_count_until_they_are_flushed_or_dropped() {
        let total = Arc::new(AtomicUsize::new(1));
        let mut group = Unflushed::of(total.clone());
        [300, 200].into_iter().for_each(|bytes| group.applied(bytes));
        group.freeze();
        group.applied(40);
        assert_eq!(total.load(Relaxed), 241);
        group.flushed();
        assert_eq!(total.load(Relaxed), 41);
        drop(group);
        assert_eq!(total.load(Relaxed), 1);
    }
}
