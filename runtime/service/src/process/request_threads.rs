//! Request threads: the runtime on which the binary serves its clients.

use std::io;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use tokio::runtime::{Builder, Runtime};

/// With this many calls in progress, the next one is worth waiting for.
const BUSY_CALLS: usize = 8;

static CALLS: AtomicUsize = AtomicUsize::new(0);

/// A call in progress, until it is dropped.
pub struct Call(());

impl Call {
    /// Counts a call as in progress.
    #[inline]
    pub fn begin() -> Self {
        CALLS.fetch_add(1, Relaxed);
        Self(())
    }
}

impl Drop for Call {
    #[inline]
    fn drop(&mut self) {
        CALLS.fetch_sub(1, Relaxed);
    }
}

/// Between the steps of a large request: yields the core, and lets the runtime read its sockets. While tasks are ready, tokio
/// does that only after 61 polls.
pub async fn yield_to_others() {
    polyraft::yield_core();
    tokio::task::yield_now().await;
}

/// Half of the cores that the process may use, rounded up.
pub fn half_of_the_cores() -> usize {
    std::thread::available_parallelism().map_or(1, |cores| cores.get().div_ceil(2))
}

/// Starts the threads. Half of the cores serve requests, and leave the others to the node's own threads. On few cores a
/// thread more only wakes up to find that another has taken the request.
///
/// # Errors
/// The system has no descriptors left.
pub fn start() -> io::Result<Runtime> {
    Builder::new_multi_thread()
        .worker_threads(half_of_the_cores())
        .thread_name("requests")
        .on_thread_park(before_sleep)
        .enable_all()
        .build()
}

/// Where all cores are busy, a thread that sleeps is woken for every single answer. One that yields finds many.
fn before_sleep() {
    if CALLS.load(Relaxed) >= BUSY_CALLS {
        std::thread::yield_now();
    }
}
