//! Turn end: what the actors of a thread have for other threads, handed over together.
//!
//! ```text
//! actors ─at_turn_end→ [this turn's] ─nothing else is ready on this thread→ log writer, workers, links
//! ```
//!
//! Whatever is handed over wakes another thread. If each of many busy groups did so by itself, the log writer would
//! commit, and a link send, a few entries at a time. So a thread with several busy actors polls its sockets for more before
//! it ends a turn. A thread with one busy group does not: each poll would only delay that group.

use std::any::Any;
use std::cell::{Cell, RefCell};
use std::rc::{Rc, Weak};
use std::sync::Arc;

use tokio::sync::Notify;

/// Rounds of the scheduler that a turn lasts while each brings more. In one round tokio runs up to 61 tasks and polls the
/// sockets, so a frame for many groups takes several. The limit keeps a busy thread from holding anything back for long.
const ROUNDS_MAX: usize = 8;
/// Turns that wait for more after two senders have met in one pile. Under load, many turns begin with one sender only.
const WAITING_TURNS: u32 = 16;

/// The piles that this thread hands over at the end of its turn.
#[derive(Default)]
struct Turn {
    piles: RefCell<Vec<Box<dyn AnyPile>>>,
    begun: Notify,
    waiting_turns_left: Cell<u32>,
}

thread_local! {
    /// Kept by the task that ends the turns, so that nothing is left of an arbiter that has stopped.
    static TURN: RefCell<Weak<Turn>> = const { RefCell::new(Weak::new()) };
}

/// What one receiver gets at the end of this turn.
struct Pile<R: ?Sized, T> {
    to: Arc<R>,
    items: Vec<T>,
    deliver: fn(&R, Vec<T>),
}

trait AnyPile: Any {
    fn len(&self) -> usize;

    fn deliver(self: Box<Self>);
}

impl<R: ?Sized + 'static, T: 'static> AnyPile for Pile<R, T> {
    fn len(&self) -> usize {
        self.items.len()
    }

    fn deliver(self: Box<Self>) {
        (self.deliver)(&self.to, self.items);
    }
}

/// Keeps `items` until the end of this thread's turn. Then one call of `deliver` takes all items of this type for the
/// same `to`, in order. If the arbiter stops first, they are dropped.
///
/// # Panics
/// Outside an arbiter.
pub(crate) fn at_turn_end<R: ?Sized + 'static, T: 'static>(
    to: &Arc<R>,
    items: impl IntoIterator<Item = T, IntoIter: ExactSizeIterator>,
    deliver: fn(&R, Vec<T>),
) {
    let items = items.into_iter();
    if items.len() == 0 {
        return;
    }
    let turn = TURN.with_borrow(Weak::upgrade).unwrap_or_else(begin_turns);
    let mut piles = turn.piles.borrow_mut();
    if piles.is_empty() {
        turn.begun.notify_one();
    }
    let mut alike = piles
        .iter_mut()
        .filter_map(|pile| (&mut **pile as &mut dyn Any).downcast_mut::<Pile<R, T>>());
    match alike.find(|pile| Arc::ptr_eq(&pile.to, to)) {
        Some(pile) => {
            pile.items.extend(items);
            turn.waiting_turns_left.set(WAITING_TURNS);
        }
        None => piles.push(Box::new(Pile { to: to.clone(), items: items.collect(), deliver })),
    }
}

fn begin_turns() -> Rc<Turn> {
    let turn = Rc::<Turn>::default();
    TURN.set(Rc::downgrade(&turn));
    actix::spawn(turn.clone().end_each());
    turn
}

impl Turn {
    async fn end_each(self: Rc<Self>) {
        loop {
            self.begun.notified().await;
            if let Some(left) = self.waiting_turns_left.get().checked_sub(1) {
                self.waiting_turns_left.set(left);
                self.wait_for_more().await;
            }
            self.piles.take().into_iter().for_each(AnyPile::deliver);
        }
    }

    /// Lets the scheduler run until a round brings nothing.
    async fn wait_for_more(&self) {
        let items = || self.piles.borrow().iter().map(|pile| pile.len()).sum::<usize>();
        for _ in 0..ROUNDS_MAX {
            let before = items();
            tokio::task::yield_now().await;
            if items() == before {
                break;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;

    use actix::System;

    use super::*;

    type Got = Mutex<Vec<Vec<usize>>>;

    fn note(got: &Got, items: Vec<usize>) {
        got.lock().unwrap().push(items);
    }

    async fn end_turn() {
        for _ in 0..2 * ROUNDS_MAX {
            tokio::task::yield_now().await;
        }
    }

    /// Goal: each receiver gets the items of a turn at once, in order. Method: tasks that are ready together.
    #[test]
    fn all_that_is_ready_is_handed_over_together() {
        let got: [Arc<Got>; 2] = Default::default();
        System::new().block_on(async {
            for n in 0..5 {
                let to = got[n % 2].clone();
                actix::spawn(async move { at_turn_end(&to, [n], note) });
            }
            end_turn().await;
            at_turn_end(&got[0], [9], note);
            end_turn().await;
        });
        assert_eq!(*got[0].lock().unwrap(), [vec![0, 2, 4], vec![9]]);
        assert_eq!(*got[1].lock().unwrap(), [vec![1, 3]]);
    }

    /// Goal: a turn lasts while it brings more, but not for ever. Method: a task with two items in each round.
    #[test]
    fn a_turn_goes_on_for_some_rounds() {
        let got = Arc::<Got>::default();
        System::new().block_on(async {
            for n in 0..4 * ROUNDS_MAX {
                at_turn_end(&got, [n], note);
                at_turn_end(&got, [n], note);
                tokio::task::yield_now().await;
            }
            end_turn().await;
        });
        let rounds: Vec<_> = got.lock().unwrap().iter().map(|items| items.len() / 2).collect();
        assert!((ROUNDS_MAX..2 * ROUNDS_MAX).contains(&rounds[0]), "{rounds:?}");
        assert_eq!(rounds.iter().sum::<usize>(), 4 * ROUNDS_MAX);
    }

    /// Goal: the turn of a lone sender ends at once, unless two senders have met shortly before.
    /// Method: a task that was spawned after the turn began checks whether the turn has ended.
    #[test]
    fn a_turn_waits_only_for_a_while_after_two_senders_have_met() {
        let got = Arc::<Got>::default();
        let waits = async |senders| {
            got.lock().unwrap().clear();
            (0..senders).for_each(|n| at_turn_end(&got, [n], note));
            let seen = got.clone();
            let waits = actix::spawn(async move { seen.lock().unwrap().is_empty() }).await.unwrap();
            end_turn().await;
            waits
        };
        System::new().block_on(async {
            assert!(!waits(1).await);
            assert!(waits(2).await);
            for _ in 1..WAITING_TURNS {
                assert!(waits(1).await);
            }
            assert!(!waits(1).await);
        });
    }

    /// A simulation runs many systems on one thread.
    #[test]
    fn a_turn_that_was_cut_short_leaves_nothing_behind() {
        let got = Arc::<Got>::default();
        System::new().block_on(async { at_turn_end(&got, [1], note) });
        System::new().block_on(async {
            at_turn_end(&got, [2], note);
            end_turn().await;
        });
        assert_eq!(*got.lock().unwrap(), [vec![2]]);
    }
}
