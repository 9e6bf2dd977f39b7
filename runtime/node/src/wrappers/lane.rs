//! A delayed lane: the frames under way on one lane of one link.
//!
//! Promise: frames are delivered one at a time, in order. Not here: a bound, and the choice of faults. Chaos drops what
//! exceeds its bound and ends a delay with its fault; the tests' network pushes back and has one seed for all links.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};

use bytes::Bytes;
use tokio::runtime::Handle;
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};
use tokio::time::Instant;

/// The sending end of a delayed lane.
pub struct DelayedLane {
    frames: UnboundedSender<(Instant, Bytes)>,
    waiting: Arc<AtomicUsize>,
    last_due: Instant,
}

impl DelayedLane {
    /// Starts its task. `deliver` waits until a frame is due and hands it on; `on_room` runs once the frame has left.
    pub fn start<F: Future<Output = ()> + Send>(
        runtime: &Handle,
        deliver: impl Fn(Instant, Bytes) -> F + Send + 'static,
        on_room: impl Fn() + Send + 'static,
    ) -> Self {
        let (frames, mut arriving) = unbounded_channel();
        let lane = Self { frames, waiting: Arc::default(), last_due: Instant::now() };
        let waiting = lane.waiting.clone();
        runtime.spawn(async move {
            while let Some((due, frame)) = arriving.recv().await {
                deliver(due, frame).await;
                waiting.fetch_sub(1, SeqCst);
                on_room();
            }
        });
        lane
    }

    /// Adds a frame, which is due no earlier than those before it.
    pub fn push(&mut self, due: Instant, frame: Bytes) {
        self.last_due = self.last_due.max(due);
        self.waiting.fetch_add(1, SeqCst);
        // An Err means that the runtime is going down.
        let _ = self.frames.send((self.last_due, frame));
    }

    /// Frames not yet delivered.
    pub fn waiting(&self) -> usize {
        self.waiting.load(SeqCst)
    }
}
