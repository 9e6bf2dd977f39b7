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

    /// Counts what a watcher has read to catch up. Its client may never take that, so it keeps only the first revisions, up to an
    /// eighth of what is free, or of the bytes that it has `sent`: a client that reads is spared repeated reads.
    ///
    /// It always keeps one revision, and adds to `sent`. Also returns the first revision that was dropped.
    pub fn keep_first(&self, events: &mut Vec<Event>, sent: &mut usize) -> (Charge, Option<i64>) {
        let revision = |event: &Event| event.kv.as_ref().map(|kv| kv.mod_revision);
        let bytes_max = (self.free_bytes().max(*sent) / 8).max(CATCH_UP_BYTES_MIN);
        let (mut bytes, mut len) = (0, 0);
        for transaction in events.chunk_by(|a, b| revision(a) == revision(b)) {
            let more = bytes + transaction.iter().map(bytes_of).sum::<usize>();
            if more > bytes_max && len > 0 {
                break;
            }
            (bytes, len) = (more, len + transaction.len());
        }
        let dropped = events.get(len).and_then(revision);
        events.truncate(len);
        events.shrink_to_fit();
        *sent = sent.saturating_add(bytes);
        (self.charge(bytes), dropped)
    }

    fn charge(&self, bytes: usize) -> Charge {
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

impl Drop for Charge {
    fn drop(&mut self) {
        self.total.fetch_sub(self.bytes, Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::messages::mvccpb::KeyValue;

    #[test]
    fn watchers_that_catch_up_keep_fewer_revisions_while_others_hold_the_memory() {
        let event = |mod_revision| {
            let value = vec![0; 10_000].into();
            let kv = KeyValue { value, mod_revision, ..KeyValue::default() };
            Event { kv: Some(kv), ..Event::default() }
        };
        let memory = EventMemory::new(1 << 20);
        let keep = |sent: &mut usize| {
            let mut events = Vec::from([3, 3, 5, 6, 6].map(event));
            let (charge, dropped) = memory.keep_first(&mut events, sent);
            (charge, (events.len(), dropped))
        };
        let (charges, mut kept): (Vec<_>, Vec<_>) =
            std::iter::repeat_with(|| keep(&mut 0)).take(50).unzip();
        kept.dedup();
        assert_eq!(kept, [(5, None), (3, Some(6)), (2, Some(5))]);
        let mut sent = 0;
        assert!((0..20).any(|_| keep(&mut sent).1 == (5, None)), "a client that reads gets more");
        drop(charges);
        assert_eq!(keep(&mut 0).1, (5, None));
    }
}
