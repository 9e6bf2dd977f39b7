//! Event memory: the bytes of the events that wait for a node's watchers, each counted once however many streams share it.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use super::room::SMALL_BYTES;
use crate::messages::mvccpb::Event;

/// Of a node without a limit on its memory.
pub(crate) const BYTES_MAX: usize = 1 << 30;
/// What a watcher that catches up may always hold.
const CATCH_UP_BYTES_MIN: usize = 16 << 10;

/// The budget of one node.
#[derive(Clone)]
pub(crate) struct EventMemory {
    bytes: Arc<AtomicUsize>,
    bytes_max: usize,
}

/// An event that counts until it is dropped or taken.
pub(crate) struct CountedEvent {
    pub event: Event,
    _charge: Charge,
}

/// Bytes that count until it is dropped.
pub(crate) struct Charge {
    total: Arc<AtomicUsize>,
    bytes: usize,
}

/// The memory that an event takes.
pub(crate) fn bytes_of(event: &Event) -> usize {
    let pairs = event.kv.iter().chain(&event.prev_kv);
    size_of::<Event>() + pairs.map(|pair| pair.key.len() + pair.value.len()).sum::<usize>()
}

impl EventMemory {
    pub fn new(bytes_max: usize) -> Self {
        Self { bytes: Arc::default(), bytes_max }
    }

    pub fn count(&self, event: Event) -> Arc<CountedEvent> {
        Arc::new(CountedEvent { _charge: self.charge(bytes_of(&event)), event })
    }

    /// Bytes that a watcher may read at once to catch up. Its client may never take that, so it is an eighth of what is free, or of the
    /// bytes that the client has taken so far: one that reads is spared many small slices.
    pub fn slice_bytes_max(&self, taken_bytes: usize) -> usize {
        (self.free_bytes().max(taken_bytes) / 8).max(CATCH_UP_BYTES_MIN)
    }

    pub fn charge(&self, bytes: usize) -> Charge {
        self.bytes.fetch_add(bytes, Relaxed);
        Charge { total: self.bytes.clone(), bytes }
    }

    fn free_bytes(&self) -> usize {
        self.bytes_max.saturating_sub(self.bytes.load(Relaxed))
    }

    /// The bytes behind which a stream gets no further events: as many as are still free. So stalled streams leave some for
    /// the next slow one, and one that keeps up is never refused.
    pub fn backlog_max(&self) -> usize {
        self.free_bytes().max(SMALL_BYTES as usize)
    }
}

impl Default for EventMemory {
    fn default() -> Self {
        Self::new(BYTES_MAX)
    }
}

impl Charge {
    pub fn bytes(&self) -> usize {
        self.bytes
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.total.fetch_sub(self.bytes, Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn watchers_that_catch_up_read_less_while_others_hold_the_memory() {
        let memory = EventMemory::new(1 << 20);
        let held = memory.charge(2 << 20);
        assert_eq!(memory.slice_bytes_max(0), CATCH_UP_BYTES_MIN);
        assert_eq!(memory.slice_bytes_max(8 << 20), 1 << 20, "a client that reads gets more");
        drop(held);
        assert_eq!(memory.slice_bytes_max(0), 128 << 10);
    }
}
