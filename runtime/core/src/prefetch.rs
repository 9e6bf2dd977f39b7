//! Prefetch: asks the processor for memory that is about to be used.
//!
//! The state of hundreds of groups does not fit a core's cache. A turn that meets its memory piece by piece waits for
//! each piece in turn; asked for at once, all of them arrive in little more than the time of one.
//!
//! Promise: these are hints. They change no result, and do nothing on a processor without such an instruction.

use std::collections::VecDeque;
use std::sync::Arc;
use std::task::Waker;

const LINE_BYTES: usize = 64;
/// Of one value. The processor finds the rest of a larger one by itself.
const BYTES_MAX: usize = 4 << 10;
/// An `Arc` keeps its two counts in front of its value.
const COUNTS_BYTES: usize = 2 * size_of::<usize>();

/// Asks for a value that is about to be changed, without what it points to.
#[inline]
pub fn value<T: ?Sized>(value: &T) {
    bytes(std::ptr::from_ref(value).cast(), size_of_val(value));
}

/// Asks for bytes that are only read: other cores keep their copies.
#[inline]
pub fn read(data: &[u8]) {
    lines(data.as_ptr(), data.len()).for_each(branches::prefetch_read_data::<_, 0>);
}

/// Asks for a shared value and its counts.
#[inline]
pub fn shared<T: ?Sized>(shared: &Arc<T>) {
    let counts = Arc::as_ptr(shared).cast::<u8>().wrapping_sub(COUNTS_BYTES);
    bytes(counts, COUNTS_BYTES + size_of_val(&**shared));
}

/// Asks for the ends of a queue; for all of its buffer if it is empty and short.
#[inline]
pub fn queue<T>(queue: &VecDeque<T>) {
    match queue.front().zip(queue.back()) {
        Some((front, back)) => {
            value(front);
            bytes(std::ptr::from_ref(back).cast(), 2 * size_of::<T>());
        }
        None => {
            bytes(queue.as_slices().0.as_ptr().cast(), queue.capacity().min(4) * size_of::<T>())
        }
    }
}

/// Asks for the place of a vector's next item.
#[inline]
pub fn room<T>(items: &Vec<T>) {
    if items.len() < items.capacity() {
        bytes(items.as_ptr_range().end.cast(), size_of::<T>());
    }
}

/// Asks for what is changed when a task is woken.
#[inline]
pub fn waker(waker: &Waker) {
    bytes(waker.data().cast(), LINE_BYTES);
}

/// Asks for `len` bytes on either side of an address, as [`read`] does. It need not be valid any more.
#[inline]
pub fn around(address: usize, len: usize) {
    if let Some(start) = address.checked_sub(len) {
        let start = std::ptr::without_provenance(start);
        lines(start, 2 * len).for_each(branches::prefetch_read_data::<_, 0>);
    }
}

#[inline]
fn bytes(start: *const u8, len: usize) {
    lines(start, len).for_each(branches::prefetch_write_data::<_, 0>);
}

/// Returns one address per cache line of the `len` bytes at `start`, up to [`BYTES_MAX`].
#[inline]
fn lines(start: *const u8, len: usize) -> impl Iterator<Item = *const u8> {
    let before = if len == 0 { 0 } else { start.addr() % LINE_BYTES };
    let lines = (before + len.min(BYTES_MAX)).div_ceil(LINE_BYTES);
    (0..lines).map(move |line| start.wrapping_add(line * LINE_BYTES))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lines_of(address: usize, len: usize) -> Vec<usize> {
        let lines = lines(std::ptr::without_provenance(address), len);
        lines.map(|line| line.addr() / LINE_BYTES).collect()
    }

    #[test]
    fn each_line_of_a_value_is_asked_for_once() {
        assert_eq!(lines_of(64, 64), [1]);
        assert_eq!(lines_of(120, 8), [1]);
        assert_eq!(lines_of(120, 9), [1, 2]);
        assert_eq!(lines_of(65, 128), [1, 2, 3]);
        assert_eq!(lines_of(65, 0), [0; 0]);
        assert_eq!(lines_of(0, 4 << 20).len(), BYTES_MAX / LINE_BYTES);
    }
}
