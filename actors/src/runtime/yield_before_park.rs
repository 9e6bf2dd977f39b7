//! Yield before park: a shard with many callers lets other threads run before it sleeps.
//!
//! Where all cores are busy, a thread that wakes takes the core from the one that woke it. Shard and caller would then
//! take turns for every single message. A shard that yields instead finds many messages afterwards. On a free core the
//! yield returns at once. A lone caller would only wait for other programs, so nobody yields for it.

use std::cell::Cell;

/// Messages in one turn of an actor that show many callers.
const BUSY_MESSAGES: u64 = 8;
/// How often the thread yields after such a turn.
const YIELDS: u32 = 32;

thread_local! {
    static YIELDS_LEFT: Cell<u32> = const { Cell::new(0) };
}

/// Records how many messages an actor of this thread took in one turn.
pub(super) fn note_turn(messages: u64) {
    if messages >= BUSY_MESSAGES {
        YIELDS_LEFT.set(YIELDS);
    }
}

/// Yields the core if a recent turn was busy. The runtime calls it before the thread parks.
pub(super) fn before_sleep() {
    if take_yield() {
        std::thread::yield_now();
    }
}

fn take_yield() -> bool {
    YIELDS_LEFT.replace(YIELDS_LEFT.get().saturating_sub(1)) > 0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_thread_yields_only_for_a_while_after_a_busy_turn() {
        let yields = [3, 8, 1].map(|messages| {
            note_turn(messages);
            (0..100).filter(|_| take_yield()).count()
        });
        assert_eq!(yields, [0, 32, 0]);
    }
}
