//! Member ids: a prefix and a UUID, as in Kafka. The UUID tells which of two ids was given out later.
//!
//! Its bits are the coordinator's term (48), a counter (32), and random ones (48).

use std::sync::atomic::{AtomicU32, Ordering};

use polyraft::Term;

/// Bytes of a UUID with its dashes.
const UUID_BYTES: usize = 36;

/// An id that is later than all of earlier terms, and all that this process has given out in this term.
pub fn fresh(prefix: &str, term: Term) -> String {
    static COUNTER: AtomicU32 = AtomicU32::new(0);
    let count = COUNTER.fetch_add(1, Ordering::Relaxed);
    let hex = format!("{:012x}{count:08x}{:012x}", term.get(), rand::random::<u64>() >> 16);
    [prefix, &hex[..8], &hex[8..12], &hex[12..16], &hex[16..20], &hex[20..]].join("-")
}

/// Whether both ids have the same prefix, and `id` was given out after `other`.
pub fn is_later(id: &str, other: &str) -> bool {
    let prefix = other.get(..other.len().saturating_sub(UUID_BYTES));
    id.len() == other.len() && prefix.is_some_and(|it| id.starts_with(it)) && id > other
}
