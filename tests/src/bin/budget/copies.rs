//! Counts what this program copies, by taking the place of the C library's `memcpy`: for Rust, LMDB and ring alike.

#![allow(unsafe_code)]

use std::ffi::c_void;
use std::hint::black_box;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// Shorter copies move values and headers, not payloads.
const COUNTED_BYTES_MIN: usize = 1 << 10;

static COPIED: AtomicU64 = AtomicU64::new(0);

type Copy = unsafe extern "C" fn(*mut c_void, *const c_void, usize) -> *mut c_void;

unsafe extern "C" {
    fn memmove(to: *mut c_void, from: *const c_void, bytes: usize) -> *mut c_void;
}

#[unsafe(no_mangle)]
unsafe extern "C" fn memcpy(to: *mut c_void, from: *const c_void, bytes: usize) -> *mut c_void {
    if bytes >= COUNTED_BYTES_MIN {
        COPIED.fetch_add(bytes as u64, Relaxed);
    }
    // SAFETY: `memmove` asks less of its caller than `memcpy`. The compiler must not see it, or it might call this function instead.
    unsafe { black_box(memmove as Copy)(to, from, bytes) }
}

/// So far.
pub fn copied_bytes() -> u64 {
    COPIED.load(Relaxed)
}
