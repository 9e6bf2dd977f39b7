//! Turn end: what the actors of a thread have for other threads, handed over together.
//!
//! ```text
//! actors ─at_turn_end→ [this turn's] ─nothing else is ready on this thread→ log writer, workers, links
//! ```
//!
//! Whatever is handed over wakes another thread. If each of many busy groups did so by itself, the log writer would
//! commit, and a link send, a few entries at a time. With one busy group nothing else is ready, and the turn ends at once.

use std::any::Any;
use std::cell::RefCell;
use std::rc::{Rc, Weak};
use std::sync::Arc;

use tokio::sync::Notify;

/// Rounds of the scheduler that a turn lasts while each brings more. In one round tokio runs up to 61 tasks and polls the
/// sockets, so a frame for many groups takes several. The limit keeps a busy thread from holding anything back for long.
const ROUNDS_MAX: usize = 8;

/// The piles that this thread hands over at the end of its turn.
#[derive(Default)]
struct Turn {
    piles: RefCell<Vec<Box<dyn AnyPile>>>,
    begun: Notify,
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
        Some(pile) => pile.items.extend(items),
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
        let items = || self.piles.borrow().iter().map(|pile| pile.len()).sum::<usize>();
        loop {
            self.begun.notified().await;
            for _ in 0..ROUNDS_MAX {
                let before = items();
                tokio::task::yield_now().await;
                if items() == before {
                    break;
                }
            }
            self.piles.take().into_iter().for_each(AnyPile::deliver);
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

    /// Goal: a turn lasts while it brings more, but not for ever. Method: a task with an item in each round.
    #[test]
    fn a_turn_goes_on_for_some_rounds() {
        let got = Arc::<Got>::default();
        System::new().block_on(async {
            for n in 0..4 * ROUNDS_MAX {
                at_turn_end(&got, [n], note);
                tokio::task::yield_now().await;
            }
            end_turn().await;
        });
        let lens: Vec<_> = got.lock().unwrap().iter().map(Vec::len).collect();
        assert!((ROUNDS_MAX..2 * ROUNDS_MAX).contains(&lens[0]), "{lens:?}");
        assert_eq!(lens.iter().sum::<usize>(), 4 * ROUNDS_MAX);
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
