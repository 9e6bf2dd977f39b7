//! Finds a record by its timestamp within one stored batch.
//!
//! Not here: which batch to look in (`partition`).

use std::ops::ControlFlow;

use super::header::{BatchHeader, HEADER_BYTES};
use super::record::walk;

/// The offset and the timestamp of the first record that has at least `timestamp` and at least
/// `offset_min`. `None` if the batch has no such record or cannot be read.
///
/// `batch` begins with a batch that once passed `check`, so no limit on its inflated size applies.
pub fn first_at_or_after(batch: &[u8], timestamp: i64, offset_min: i64) -> Option<(i64, i64)> {
    let header = BatchHeader::parse(batch)?;
    if header.max_timestamp < timestamp || header.last_offset() < offset_min {
        return None;
    }
    if header.has_log_append_time() {
        return Some((header.base_offset.max(offset_min), header.max_timestamp));
    }
    let found = walk(&header, batch.get(HEADER_BYTES..header.bytes)?, usize::MAX, |record| {
        let offset = header.base_offset.saturating_add(record.offset_delta.into());
        if record.timestamp >= timestamp && offset >= offset_min {
            return ControlFlow::Break((offset, record.timestamp));
        }
        ControlFlow::Continue(())
    });
    found.ok()?
}
