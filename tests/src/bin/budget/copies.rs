//! Counts what this program copies, by taking the place of the C library's `memcpy`: for Rust, LMDB and ring alike.

#![allow(unsafe_code)]

use std::ffi::c_void;
use std::hint::black_box;
use std::sync::atomic::{AtomicI64, Ordering::Relaxed};

/// Every byte of a command. A copy counts as one of a payload if it has a word of these in its middle.
pub const PAYLOAD: u8 = 0x5a;
const PAYLOAD_BYTES_MIN: usize = 64;
/// Shorter copies of other data move single values.
const OTHER_BYTES_MIN: usize = 1 << 10;

static PAYLOADS: AtomicI64 = AtomicI64::new(0);
static OTHERS: AtomicI64 = AtomicI64::new(0);

type Copy = unsafe extern "C" fn(*mut c_void, *const c_void, usize) -> *mut c_void;

unsafe extern "C" {
    fn memmove(to: *mut c_void, from: *const c_void, bytes: usize) -> *mut c_void;
}

#[unsafe(no_mangle)]
unsafe extern "C" fn memcpy(to: *mut c_void, from: *const c_void, bytes: usize) -> *mut c_void {
    // SAFETY: the caller has `bytes` at `from`, and the word lies within them.
    let middle = || unsafe { from.byte_add((bytes / 2) & !7).cast::<u64>().read_unaligned() };
    if bytes >= PAYLOAD_BYTES_MIN && middle() == const { u64::from_ne_bytes([PAYLOAD; 8]) } {
        PAYLOADS.fetch_add(bytes as i64, Relaxed);
    } else if bytes >= OTHER_BYTES_MIN {
        OTHERS.fetch_add(bytes as i64, Relaxed);
    }
    // SAFETY: `memmove` asks less of its caller than `memcpy`. The compiler must not see it, or it might call this function instead.
    unsafe { black_box(memmove as Copy)(to, from, bytes) }
}

/// So far: of payloads, and of other data.
pub fn copied_bytes() -> (i64, i64) {
    (PAYLOADS.load(Relaxed), OTHERS.load(Relaxed))
}
