//! Event memory: the bytes of the events that wait for a node's watchers, each counted once however many streams share it.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use super::room::SMALL_BYTES;
use crate::messages::mvccpb::Event;

/// Of a node without a limit on its memory.
pub(crate) const BYTES_MAX: usize = 1 << 30;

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

struct Charge {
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
        let bytes = bytes_of(&event);
        self.bytes.fetch_add(bytes, Relaxed);
        Arc::new(CountedEvent { event, _charge: Charge { total: self.bytes.clone(), bytes } })
    }

    /// The bytes behind which a stream gets no further events: as many as are still free. So stalled streams leave some for
    /// the next slow one, and one that keeps up is never refused.
    pub fn backlog_max(&self) -> usize {
        self.bytes_max.saturating_sub(self.bytes.load(Relaxed)).max(SMALL_BYTES as usize)
    }
}

impl Default for EventMemory {
    fn default() -> Self {
        Self::new(BYTES_MAX)
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.total.fetch_sub(self.bytes, Relaxed);
    }
}
