//! Reply slots: where the proposals of a thread's callers get their outcomes, and their timeouts.
//!
//! ```text
//! caller ─slot→ [block: 16 slots, one alarm] ←─outcome─ worker; group or batcher, with an error
//!                              └ rings → each caller that still waits sets a timer of its own
//! ```
//!
//! A channel and a timer for each call would cost several cache misses. Calls that follow each other on a thread
//! share one allocation instead, and one timer that is due no later than any of their own. Most end before it rings.
//!
//! Promise: a call ends with its outcome, or at its own time, whatever becomes of the other calls of its block.

use std::cell::RefCell;
use std::fmt;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::task::{Context, Poll, Wake, Waker};

use polyraft_core::error::ProposeError;
use polyraft_core::ids::{LogIndex, Term};
use polyraft_core::ports::state_machine::Response;
use polyraft_core::prefetch;
use polyraft_core::wire::message::AppliedUnit;
use tokio::runtime::{self, Handle};
use tokio::time::{Instant, Sleep, sleep_until};

/// More would save little, and a call that waits for long keeps its whole block.
const SLOTS: usize = 16;
/// About what the futures of a call keep on either side of its [`Answer`].
const CALL_BYTES: usize = 512;

struct Block {
    slots: [Mutex<Slot>; SLOTS],
    /// The address at which each call waits; zero before it does.
    places: [AtomicUsize; SLOTS],
    /// Set before the slots are woken; their locks order it.
    has_rung: AtomicBool,
    alarm: Mutex<Pin<Box<Sleep>>>,
}

enum Slot {
    Waiting(Option<Waker>),
    Filled(Outcome),
}

/// How a proposal has ended.
pub(super) enum Outcome {
    /// A single command, with its position in the entry. Its response needs no allocation on the worker.
    One(LogIndex, Term, u32, Response),
    Any(Result<AppliedUnit, ProposeError>),
    Dropped,
}

/// The block that a thread hands out slots of. It lives only as long as one of its calls does.
struct OpenBlock {
    block: Weak<Block>,
    used: usize,
    fires_at: Instant,
    /// Whose timer the alarm is: another runtime of the thread may not be running.
    runtime: runtime::Id,
}

thread_local! {
    static OPEN: RefCell<Option<OpenBlock>> = const { RefCell::new(None) };
}

/// A slot for a caller that waits until `until`.
///
/// # Panics
/// Outside a tokio runtime with time enabled.
pub(crate) fn slot(until: Instant) -> (CallerReply, Answer) {
    let runtime = Handle::current().id();
    let next = OPEN.with_borrow_mut(|open| open.as_mut()?.next_slot(runtime, until));
    let (block, at) = next.unwrap_or_else(|| {
        let block = Block::new(until);
        OPEN.set(Some(OpenBlock {
            block: Arc::downgrade(&block),
            used: 1,
            fires_at: until,
            runtime,
        }));
        (block, 0)
    });
    (CallerReply { block: Some(block.clone()), at }, Answer { block, at, until, timer: None })
}

impl OpenBlock {
    fn next_slot(&mut self, runtime: runtime::Id, until: Instant) -> Option<(Arc<Block>, usize)> {
        if self.used == SLOTS || self.runtime != runtime || until < self.fires_at {
            return None;
        }
        self.used += 1;
        Some((self.block.upgrade()?, self.used - 1))
    }
}

impl Block {
    fn new(fires_at: Instant) -> Arc<Self> {
        let block = Arc::new(Self {
            slots: [const { Mutex::new(Slot::Waiting(None)) }; SLOTS],
            places: Default::default(),
            has_rung: AtomicBool::new(false),
            alarm: Mutex::new(Box::pin(sleep_until(fires_at))),
        });
        let waker = Waker::from(Arc::new(TimerWaker(Arc::downgrade(&block))));
        if locked(&block.alarm).as_mut().poll(&mut Context::from_waker(&waker)).is_ready() {
            waker.wake();
        }
        block
    }

    /// Calls that were made one after the other mostly end in that order, on one thread.
    fn prefetch_call(&self, at: usize) {
        if let Some((slot, place)) = self.slots.get(at).zip(self.places.get(at)) {
            prefetch::value(slot);
            prefetch::around(place.load(Relaxed), CALL_BYTES);
        }
    }
}

fn locked<T>(value: &Mutex<T>) -> MutexGuard<'_, T> {
    value.lock().unwrap_or_else(PoisonError::into_inner)
}

/// What the alarm wakes. To ring too early does no harm.
struct TimerWaker(Weak<Block>);

impl Wake for TimerWaker {
    fn wake(self: Arc<Self>) {
        let Some(block) = self.0.upgrade() else { return };
        block.has_rung.store(true, Relaxed);
        let waiting = block.slots.iter().filter_map(|slot| match &mut *locked(slot) {
            Slot::Waiting(waker) => waker.take(),
            Slot::Filled(_) => None,
        });
        waiting.for_each(Waker::wake);
    }
}

/// The end where the outcome goes in. If it is dropped, the caller learns that none will come.
pub struct CallerReply {
    /// `None` once the slot is filled.
    block: Option<Arc<Block>>,
    at: usize,
}

impl CallerReply {
    pub(super) fn prefetch(&self) {
        self.block.iter().for_each(|block| prefetch::value(&block.slots[self.at]));
    }

    /// Fills the slot. Returns the caller, if it has to be woken.
    #[must_use]
    pub(super) fn fill(&mut self, outcome: Outcome) -> Option<Waker> {
        let block = self.block.take()?;
        let before = std::mem::replace(&mut *locked(&block.slots[self.at]), Slot::Filled(outcome));
        let Slot::Waiting(waker) = before else { unreachable!("a slot has one reply") };
        waker
    }

    pub(super) fn send(&mut self, outcome: Outcome) {
        if let Some(caller) = self.fill(outcome) {
            caller.wake();
        }
    }
}

impl Drop for CallerReply {
    fn drop(&mut self) {
        self.send(Outcome::Dropped);
    }
}

impl fmt::Debug for CallerReply {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("CallerReply")
    }
}

/// The caller's end.
pub(crate) struct Answer {
    block: Arc<Block>,
    at: usize,
    until: Instant,
    /// Once the alarm has rung.
    timer: Option<Pin<Box<Sleep>>>,
}

/// Why a caller has no outcome.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum NoAnswer {
    Dropped,
    TimedOut,
}

impl Answer {
    /// Goes on waiting after [`NoAnswer::TimedOut`].
    pub fn extend(&mut self, until: Instant) {
        (self.until, self.timer) = (until, None);
    }
}

impl Future for Answer {
    type Output = Result<Result<AppliedUnit, ProposeError>, NoAnswer>;

    fn poll(self: Pin<&mut Self>, task: &mut Context<'_>) -> Poll<Self::Output> {
        let place = std::ptr::from_ref(&*self).addr();
        let Self { block, at, until, timer } = self.get_mut();
        let mut slot = locked(&block.slots[*at]);
        if let Slot::Filled(outcome) = &mut *slot {
            block.prefetch_call(*at + 1);
            return Poll::Ready(std::mem::replace(outcome, Outcome::Dropped).into_answer());
        }
        let before = std::mem::replace(&mut *slot, Slot::Waiting(Some(task.waker().clone())));
        drop(slot);
        drop(before);
        block.places[*at].store(place, Relaxed);
        if !block.has_rung.load(Relaxed) {
            return Poll::Pending;
        }
        let timer = timer.get_or_insert_with(|| Box::pin(sleep_until(*until)));
        timer.as_mut().poll(task).map(|()| Err(NoAnswer::TimedOut))
    }
}

impl Outcome {
    fn into_answer(self) -> Result<Result<AppliedUnit, ProposeError>, NoAnswer> {
        match self {
            Self::One(index, term, first_sub_index, response) => {
                Ok(Ok(AppliedUnit { index, term, first_sub_index, responses: vec![response] }))
            }
            Self::Any(outcome) => Ok(outcome),
            Self::Dropped => Err(NoAnswer::Dropped),
        }
    }
}

#[cfg(test)]
mod tests;
