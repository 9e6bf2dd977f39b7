//! Tally: how many messages the actors of this process get, and how many turns they take.
//!
//! A benchmark turns it on. Otherwise it costs one load of a flag.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Mutex, MutexGuard, PoisonError};

static IS_ON: AtomicBool = AtomicBool::new(false);
static TALLY: Mutex<Tally> =
    Mutex::new(Tally { messages: BTreeMap::new(), turns: BTreeMap::new() });

/// What was counted.
#[derive(Debug, Default)]
pub struct Tally {
    /// Messages to mailboxes, by their type. An actor's timers and notes to itself pass no mailbox.
    pub messages: BTreeMap<&'static str, u64>,
    /// How often actors ran, by their kind.
    pub turns: BTreeMap<&'static str, u64>,
}

/// Begins to count.
pub fn begin() {
    IS_ON.store(true, Relaxed);
}

/// Stops counting, and returns the counts since [`begin`].
pub fn end() -> Tally {
    IS_ON.store(false, Relaxed);
    std::mem::take(&mut *tally())
}

pub(super) fn count_message<M>() {
    if IS_ON.load(Relaxed) {
        *tally().messages.entry(std::any::type_name::<M>()).or_default() += 1;
    }
}

pub(super) fn count_turn(actor: &'static str) {
    if IS_ON.load(Relaxed) {
        *tally().turns.entry(actor).or_default() += 1;
    }
}

fn tally() -> MutexGuard<'static, Tally> {
    TALLY.lock().unwrap_or_else(PoisonError::into_inner)
}
