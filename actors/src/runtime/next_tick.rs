//! Next tick: how many ticks this node has had, and which one a group needs next.
//!
//! ```text
//! Tick ─counts→ Ticks ←reads─ Group, before it feeds its replica
//! Group ─set→ NextTick ←take─ Tick, at each tick: whose turn is it?
//!                └ needs one again after it needed none → Ticks.woken → Tick
//! ```
//!
//! Most ticks change nothing in a group, and are left out. Tick skips a group that needs none until it needs one again.

use std::mem::take;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, Mutex, PoisonError};

use polyraft_core::ids::GroupId;

/// What is due of a group that needs no tick.
const NEVER: u64 = u64::MAX;
/// While a tick is on its way to the group.
const TAKEN: u64 = u64::MAX - 1;

/// The ticks that a node has had. Intervals that were missed in a pause are none.
#[derive(Debug, Default)]
pub struct Ticks {
    count: AtomicU64,
    woken: Mutex<Vec<GroupId>>,
}

impl Ticks {
    /// One more; returns its number.
    pub(crate) fn next(&self) -> u64 {
        self.count.fetch_add(1, SeqCst) + 1
    }

    /// The groups that need ticks again.
    pub(crate) fn take_woken(&self) -> Vec<GroupId> {
        take(&mut self.woken.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

/// When one incarnation of a replica needs its next tick. The incarnation counts from its own start.
#[derive(Debug)]
pub struct NextTick {
    group: GroupId,
    ticks: Arc<Ticks>,
    began: u64,
    /// Of the node's count.
    due: AtomicU64,
    /// Whether Tick checks this group at each tick.
    is_awake: AtomicBool,
}

impl NextTick {
    /// For an incarnation that begins now, and needs the next tick.
    pub fn new(group: GroupId, ticks: Arc<Ticks>) -> Self {
        let began = ticks.count.load(SeqCst);
        Self { group, ticks, began, due: AtomicU64::new(began), is_awake: AtomicBool::new(true) }
    }

    /// The ticks since this incarnation began.
    pub fn now(&self) -> u64 {
        self.since_began(self.ticks.count.load(SeqCst))
    }

    /// The same at the node's tick `tick`.
    pub fn since_began(&self, tick: u64) -> u64 {
        tick.saturating_sub(self.began)
    }

    /// The next tick is needed at `due` of this incarnation; never, if that is the largest number.
    pub fn set(&self, due: u64) {
        self.due.store(due.saturating_add(self.began), SeqCst);
        if due != NEVER && !self.is_awake.swap(true, SeqCst) {
            let mut woken = self.ticks.woken.lock().unwrap_or_else(PoisonError::into_inner);
            woken.push(self.group);
        }
    }

    /// Whether the node's tick `tick` is needed; the next one is not before it was set again.
    pub(crate) fn take(&self, tick: u64) -> bool {
        let is_due = self.due.load(SeqCst) <= tick;
        if is_due {
            self.due.store(TAKEN, SeqCst);
        }
        is_due
    }

    /// Whether the next tick that is needed comes after `tick`.
    pub(crate) fn waits(&self, tick: u64) -> bool {
        (tick + 1..TAKEN).contains(&self.due.load(SeqCst))
    }

    /// The tick that was taken did not reach the group.
    pub(crate) fn give_back(&self, tick: u64) {
        self.due.fetch_min(tick, SeqCst);
    }

    /// Whether no tick is needed; from then on the group says when one is.
    pub(crate) fn falls_asleep(&self) -> bool {
        if self.due.load(SeqCst) != NEVER {
            return false;
        }
        self.is_awake.store(false, SeqCst);
        // It may have set it meanwhile, and have assumed that Tick still checks it.
        self.due.load(SeqCst) == NEVER || self.is_awake.swap(true, SeqCst)
    }

    /// Tick checks this group, whatever it needs.
    pub(crate) fn wake(&self) {
        self.is_awake.store(true, SeqCst);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GROUP: GroupId = GroupId::new(3);

    #[test]
    fn a_tick_is_taken_once_it_is_due_and_then_no_other_until_it_is_set_again() {
        let ticks = Arc::<Ticks>::default();
        let tick = (0..7).map(|_| ticks.next()).max().expect("seven");
        let next = NextTick::new(GROUP, ticks.clone());
        assert!(next.take(tick) && !next.take(ticks.next()));
        assert_eq!(next.now(), 1);
        next.set(3);
        let taken: Vec<_> = (0..4).map(|_| ticks.next()).filter(|tick| next.take(*tick)).collect();
        assert_eq!(taken, [10], "the third tick of this incarnation");
        assert!(!next.falls_asleep(), "a tick is on its way");
        next.give_back(10);
        assert!(next.take(ticks.next()));
    }

    #[test]
    fn a_group_that_needs_no_tick_says_when_it_does_again() {
        let ticks = Arc::<Ticks>::default();
        ticks.next();
        let next = NextTick::new(GROUP, ticks.clone());
        assert!(!next.falls_asleep());
        next.set(NEVER);
        assert!(next.falls_asleep() && !next.take(TAKEN - 1));
        next.set(NEVER);
        assert_eq!(ticks.take_woken(), []);
        next.set(5);
        next.set(6);
        assert_eq!(ticks.take_woken(), [GROUP]);
        assert!(!next.falls_asleep());
    }
}
