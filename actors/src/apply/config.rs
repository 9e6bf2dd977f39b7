//! The bounds of an applier and its queue.

use std::time::Duration;

/// The bounds of an applier.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ApplierConfig {
    /// Charged bytes of one slice, never less than one entry.
    pub slice_bytes_max: usize,
    /// After this long a slice ends with its current entry, so that queries get their turn.
    pub slice_duration_max: Duration,
    /// Bytes in the write buffer that start a flush. At twice as many, with a flush outstanding,
    /// applying waits.
    pub flush_bytes: usize,
    /// Queries that may wait for their index, and as many answers to forwarded proposals; an answer
    /// beyond that does not wait.
    pub queries_max: usize,
}

impl Default for ApplierConfig {
    fn default() -> Self {
        Self {
            slice_bytes_max: 1 << 20,
            slice_duration_max: Duration::from_millis(5),
            flush_bytes: 4 << 20,
            queries_max: 65_536,
        }
    }
}
