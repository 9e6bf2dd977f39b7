//! Finds records by their timestamps within one stored batch.
//!
//! Such a batch once passed `check`, so no limit on its inflated size applies.
//! Not here: which batch to look in (`partition`).

use std::ops::ControlFlow;

use super::header::{BatchHeader, HEADER_BYTES};
use super::record::walk;

/// The offset and the timestamp of the first record that has at least `timestamp` and at least
/// `offset_min`. `None` if the batch has no such record or cannot be read.
pub fn first_at_or_after(batch: &[u8], timestamp: i64, offset_min: i64) -> Option<(i64, i64)> {
    let header = BatchHeader::parse(batch)?;
    if header.max_timestamp < timestamp || header.last_offset() < offset_min {
        return None;
    }
    if header.has_log_append_time() && header.records - 1 == header.last_offset_delta {
        return Some((header.base_offset.max(offset_min), header.max_timestamp));
    }
    each_from(&header, batch, offset_min, |offset, own| match own >= timestamp {
        true => ControlFlow::Break((offset, own)),
        false => ControlFlow::Continue(()),
    })
}

/// The largest timestamp of the records from `offset_min` on; -1 if they have none.
pub fn latest_from(batch: &[u8], offset_min: i64) -> i64 {
    let mut latest = -1;
    if let Some(header) = BatchHeader::parse(batch) {
        each_from::<()>(&header, batch, offset_min, |_, timestamp| {
            latest = latest.max(timestamp);
            ControlFlow::Continue(())
        });
    }
    latest
}

/// `visit` gets the offset and the timestamp of each record.
fn each_from<T>(
    header: &BatchHeader,
    batch: &[u8],
    offset_min: i64,
    mut visit: impl FnMut(i64, i64) -> ControlFlow<T>,
) -> Option<T> {
    let found = walk(header, batch.get(HEADER_BYTES..header.bytes)?, usize::MAX, |record| {
        match header.base_offset.saturating_add(record.offset_delta.into()) {
            offset if offset >= offset_min => visit(offset, header.timestamp_of(&record)),
            _ => ControlFlow::Continue(()),
        }
    });
    found.ok()?
}
