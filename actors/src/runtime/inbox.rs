//! Inbox: where an actor gets the messages that come with every proposal and every read.
//!
//! ```text
//! senders ─offer, deliver_fact→ [mail] ─all at once→ one turn of the actor ─→ what can wait from now on
//!                                  └ wakes the actor, unless the message can wait
//! ```
//!
//! A message in actix's mailbox costs two allocations, and a turn. Here it costs a place in a vector, and a turn only
//! if the actor needs it now. Rare messages stay in the mailbox, which is emptied before each turn.
//!
//! Promise: mail is taken in order. A message that can wait is taken with the next one that cannot, or when the actor
//! runs for another reason. A stalled actor takes nothing; one that is gone drops what it has not taken.

use std::cell::Cell;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{self, Poll, Waker};

use actix::dev::SendError;
use actix::{Actor, ActorFuture, AsyncContext, Context, Message};
use polyraft_core::ids::GroupId;
use polyraft_core::prefetch;

use crate::runtime::address::Mailbox;
use crate::runtime::mailbox::{ActorKind, Port, capacity, note_turn};

/// Places of a buffer that is used again. A larger one costs little for each message, and an idle actor would keep it.
const SPARE_LEN_MAX: usize = 32;

/// The messages of an inbox.
pub trait Mail: Send + 'static {
    /// Whose inbox it is. That actor's mailbox has the same capacity.
    const ACTOR: ActorKind;

    /// Says which messages can wait. The default lets none wait.
    type Patience: Default + Send;

    /// Whether the actor can sleep on.
    fn can_wait(&self, wake_filter: &Self::Patience) -> bool;
}

/// The inboxes of groups whose actors were woken, each once until [`Inbox::owed_after`] has found it served.
#[derive(Debug, Default)]
pub(crate) struct WokenInboxes(Mutex<Vec<(GroupId, ActorKind)>>);

impl WokenInboxes {
    fn list(&self) -> MutexGuard<'_, Vec<(GroupId, ActorKind)>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn take(&self) -> Vec<(GroupId, ActorKind)> {
        std::mem::take(&mut self.list())
    }
}

/// The end where messages go in.
pub struct Inbox<M: Mail>(Mutex<State<M>>);

struct State<M: Mail> {
    mail: Vec<M>,
    /// Messages in the last buffer that was too large to be used again. A full buffer grows to as many at once.
    last_burst: usize,
    wake_filter: M::Patience,
    /// Set while the actor sleeps.
    waker: Option<Waker>,
    is_closed: bool,
    /// How often the actor has taken its mail. It wraps around.
    turns: u32,
    is_listed: bool,
    listed_in: Option<(Arc<WokenInboxes>, GroupId)>,
}

impl<M: Mail> Inbox<M> {
    fn state(&self) -> MutexGuard<'_, State<M>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Sends if there is room.
    ///
    /// # Errors
    /// The inbox is full or closed; the message comes back.
    pub fn try_send<T: Into<M>>(&self, message: T) -> Result<(), SendError<T>> {
        self.put(message, capacity(M::ACTOR))
    }

    /// The turns that the actor has had, if mail waits for the next one. Otherwise the next such mail lists the inbox again.
    pub(crate) fn owed_after(&self) -> Option<u32> {
        let mut state = self.state();
        state.is_listed = state.waker.is_none() && !state.mail.is_empty();
        state.is_listed.then_some(state.turns)
    }

    fn put<T: Into<M>>(&self, message: T, len_max: usize) -> Result<(), SendError<T>> {
        let mut state = self.state();
        if state.is_closed {
            return Err(SendError::Closed(message));
        }
        if state.mail.len() >= len_max {
            return Err(SendError::Full(message));
        }
        let mail = message.into();
        let is_urgent = !mail.can_wait(&state.wake_filter);
        let waker = if is_urgent { state.waker.take() } else { None };
        if is_urgent
            && !std::mem::replace(&mut state.is_listed, true)
            && let Some((woken, group)) = &state.listed_in
        {
            woken.list().push((*group, M::ACTOR));
        }
        if state.mail.len() == state.mail.capacity() {
            let more = state.last_burst.saturating_sub(state.mail.len());
            state.mail.reserve(more);
        }
        state.mail.push(mail);
        drop(state);
        if let Some(waker) = waker {
            waker.wake();
        }
        Ok(())
    }
}

impl<M: Mail, T: Message + Into<M>> Port<T> for Inbox<M> {
    fn try_to(&self, message: T) -> Result<(), SendError<T>> {
        self.try_send(message)
    }

    fn force(&self, message: T) {
        let _ = self.put(message, usize::MAX);
    }
}

impl<M: Mail> Mailbox for Inbox<M> {
    fn connected(&self) -> bool {
        !self.state().is_closed
    }

    fn prefetch(&self) {
        let state = self.state();
        prefetch::room(&state.mail);
        if let Some(waker) = &state.waker {
            prefetch::waker(waker);
        }
    }
}

/// The actor's end. Dropping it closes the inbox.
pub struct OwnInbox<M: Mail> {
    inbox: Arc<Inbox<M>>,
    /// An empty buffer, for the mail of the next turn.
    spare: Cell<Vec<M>>,
}

impl<M: Mail> Default for OwnInbox<M> {
    fn default() -> Self {
        let state = State {
            mail: Vec::new(),
            last_burst: 0,
            wake_filter: M::Patience::default(),
            waker: None,
            is_closed: false,
            turns: 0,
            is_listed: false,
            listed_in: None,
        };
        Self { inbox: Arc::new(Inbox(Mutex::new(state))), spare: Cell::default() }
    }
}

impl<M: Mail> OwnInbox<M> {
    /// That of one of a group's actors, which is watched for hangs.
    pub(crate) fn listed_in(woken: Arc<WokenInboxes>, group: GroupId) -> Self {
        let own = Self::default();
        own.inbox.state().listed_in = Some((woken, group));
        own
    }

    /// The other end.
    pub fn address(&self) -> Arc<Inbox<M>> {
        self.inbox.clone()
    }

    pub(crate) fn prefetch(&self) {
        prefetch::shared(&self.inbox);
    }

    /// All that has come, in order.
    pub(crate) fn take(&self) -> Vec<M> {
        let mut state = self.inbox.state();
        state.turns = state.turns.wrapping_add(1);
        let mail = if state.mail.is_empty() { Vec::new() } else { std::mem::take(&mut state.mail) };
        if mail.capacity() > SPARE_LEN_MAX {
            state.last_burst = mail.len();
        }
        drop(state);
        prefetch::value(&*mail);
        note_turn(M::ACTOR, mail.len() as u64);
        mail
    }

    /// Takes back the emptied buffer of [`Self::take`], for the next turn.
    pub(crate) fn reuse(&self, buffer: Vec<M>) {
        if buffer.capacity() <= SPARE_LEN_MAX {
            self.spare.set(buffer);
        }
    }

    /// Frees the buffer that waits for the next mail.
    pub(crate) fn shrink_to_fit(&self) {
        self.spare.take();
        self.inbox.state().mail.shrink_to_fit();
    }

    /// Gives the actor a turn. Its timers need this: they may run after the turn.
    pub(crate) fn ring(&self) {
        let waker = self.inbox.state().waker.take();
        if let Some(waker) = waker {
            waker.wake();
        }
    }

    /// Ends a turn. If mail has come meanwhile, the next turn is behind all else that is ready on this thread, so that a
    /// flooded actor does not hold it (RT-3).
    fn sleep(&self, wake_filter: Option<M::Patience>, waker: &Waker) {
        let mut state = self.inbox.state();
        if state.mail.capacity() == 0 {
            state.mail = self.spare.take();
        }
        if let Some(wake_filter) = wake_filter {
            state.wake_filter = wake_filter;
        }
        if state.mail.iter().all(|mail| mail.can_wait(&state.wake_filter)) {
            state.waker.get_or_insert_with(|| waker.clone());
            return;
        }
        state.waker = None;
        drop(state);
        waker.wake_by_ref();
    }
}

impl<M: Mail> Drop for OwnInbox<M> {
    fn drop(&mut self) {
        let mut state = self.inbox.state();
        state.is_closed = true;
        let left = (std::mem::take(&mut state.mail), state.waker.take());
        drop(state);
        drop(left);
    }
}

/// An actor with an inbox.
pub(crate) trait TakesTurns: Actor<Context = Context<Self>> {
    /// What its inbox takes.
    type Mail: Mail;

    /// Its inbox.
    fn inbox(&self) -> &OwnInbox<Self::Mail>;

    /// Takes the mail and acts on it, and on what the handlers have left to do. Returns what can wait from now on;
    /// `None` if nothing has changed.
    fn turn(&mut self, ctx: &mut Context<Self>) -> Option<<Self::Mail as Mail>::Patience>;

    /// From now on the actor has a turn whenever it runs, after the messages of its mailbox.
    fn begin_turns(ctx: &mut Context<Self>) {
        ctx.spawn(Turns);
    }
}

struct Turns;

impl<A: TakesTurns> ActorFuture<A> for Turns {
    type Output = ();

    fn poll(
        self: Pin<&mut Self>,
        actor: &mut A,
        ctx: &mut Context<A>,
        task: &mut task::Context<'_>,
    ) -> Poll<()> {
        let wake_filter = actor.turn(ctx);
        actor.inbox().sleep(wake_filter, task.waker());
        Poll::Pending
    }
}

/// Declares the messages of an inbox as an enum, with a variant of the same name for each.
macro_rules! mail {
    ($(#[$doc:meta])* $name:ident: $($message:ident),+ $(,)?) => {
        $(#[$doc])*
        #[derive(Debug)]
        #[allow(clippy::large_enum_variant)] // The largest are the most frequent.
        pub enum $name {
            $(#[doc = concat!("See [`", stringify!($message), "`].")] $message($message)),+
        }

        $(impl From<$message> for $name {
            fn from(message: $message) -> Self {
                Self::$message(message)
            }
        })+
    };
}
pub(crate) use mail;

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use actix::Addr;
    use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

    use super::*;
    use crate::runtime::guard::{Kill, KillMode, killable};
    use crate::runtime::mailbox::{deliver_fact, messages};
    use crate::runtime::stall::Stall;
    use crate::testing::paused;

    /// Can wait if it is below the filter's threshold.
    struct Number(u32);

    messages!(Number);

    impl Mail for Number {
        const ACTOR: ActorKind = ActorKind::Applier;
        type Patience = u32;

        fn can_wait(&self, wake_filter: &u32) -> bool {
            self.0 < *wake_filter
        }
    }

    /// Tells the numbers of each turn, and lets those below the last one wait.
    struct Teller(OwnInbox<Number>, UnboundedSender<Vec<u32>>);

    impl Actor for Teller {
        type Context = Context<Self>;

        fn started(&mut self, ctx: &mut Self::Context) {
            Self::begin_turns(ctx);
        }
    }

    killable!(Teller);

    impl TakesTurns for Teller {
        type Mail = Number;

        fn inbox(&self) -> &OwnInbox<Number> {
            &self.0
        }

        fn turn(&mut self, _: &mut Context<Self>) -> Option<u32> {
            let numbers: Vec<_> = self.0.take().iter().map(|number| number.0).collect();
            let last = *numbers.last()?;
            self.1.send(numbers).unwrap();
            Some(last)
        }
    }

    fn start() -> (Addr<Teller>, Arc<Inbox<Number>>, UnboundedReceiver<Vec<u32>>) {
        let (own, (tell, turns)) = (OwnInbox::default(), unbounded_channel());
        let inbox = own.address();
        (Teller(own, tell).start(), inbox, turns)
    }

    async fn next(turns: &mut UnboundedReceiver<Vec<u32>>) -> Option<Vec<u32>> {
        tokio::time::timeout(Duration::from_secs(1), turns.recv()).await.ok().flatten()
    }

    #[test]
    fn mail_that_can_wait_comes_with_the_next_that_cannot() {
        paused(async {
            let (_teller, inbox, mut turns) = start();
            deliver_fact(&*inbox, Number(5));
            assert_eq!(next(&mut turns).await, Some(vec![5]));
            for number in [3, 4] {
                deliver_fact(&*inbox, Number(number));
                assert_eq!(next(&mut turns).await, None);
            }
            deliver_fact(&*inbox, Number(6));
            assert_eq!(next(&mut turns).await, Some(vec![3, 4, 6]));
        });
    }

    #[test]
    fn mail_that_came_during_a_turn_is_judged_by_the_new_wake_filter() {
        let own = OwnInbox::<Number>::default();
        own.sleep(Some(5), Waker::noop());
        deliver_fact(&*own.address(), Number(3));
        assert!(own.inbox.state().waker.is_some());
        own.sleep(Some(2), Waker::noop());
        assert!(own.inbox.state().waker.is_none(), "it was woken");
    }

    #[test]
    fn a_small_buffer_is_used_again_and_that_of_a_burst_is_not() {
        let own = OwnInbox::<Number>::default();
        let room_after = |messages| {
            (0..messages).for_each(|number| deliver_fact(&*own.address(), Number(number)));
            let mut mail = own.take();
            mail.clear();
            own.reuse(mail);
            own.sleep(None, Waker::noop());
            assert!(own.take().is_empty());
            own.inbox.state().mail.capacity()
        };
        assert!(room_after(3) >= 3);
        assert_eq!(room_after(1_000), 0);
    }

    #[test]
    fn shrinking_frees_the_buffer_and_keeps_the_mail() {
        let own = OwnInbox::<Number>::default();
        for waiting in [0, 1] {
            own.reuse(Vec::with_capacity(SPARE_LEN_MAX));
            (0..waiting).for_each(|_| deliver_fact(&*own.address(), Number(1)));
            own.shrink_to_fit();
            own.sleep(None, Waker::noop());
            assert_eq!(own.inbox.state().mail.capacity(), waiting);
            assert_eq!(own.take().len(), waiting);
        }
    }

    #[test]
    fn a_stalled_actor_takes_nothing_and_its_inbox_refuses_offers_only() {
        paused(async {
            let (teller, inbox, mut turns) = start();
            let (stall, handle, ..) = Stall::new(Duration::MAX);
            teller.send(stall).await.unwrap();
            let taken = (0..).take_while(|_| inbox.try_send(Number(1)).is_ok()).count();
            assert_eq!(taken, capacity(Number::ACTOR));
            deliver_fact(&*inbox, Number(1));
            assert_eq!(next(&mut turns).await, None);
            drop(handle);
            assert_eq!(next(&mut turns).await.unwrap().len(), taken + 1);
        });
    }

    #[test]
    fn an_inbox_is_listed_once_until_it_is_found_served() {
        let (woken, group) = (Arc::<WokenInboxes>::default(), GroupId::new(7));
        let own = OwnInbox::<Number>::listed_in(woken.clone(), group);
        let inbox = own.address();
        for turns in 0..2 {
            own.sleep(Some(5), Waker::noop());
            deliver_fact(&*inbox, Number(1));
            assert_eq!((inbox.owed_after(), woken.take()), (None, vec![]), "it can wait");
            (5..8).for_each(|number| deliver_fact(&*inbox, Number(number)));
            assert_eq!(woken.take(), [(group, Number::ACTOR)]);
            assert_eq!(inbox.owed_after(), Some(turns));
            assert_eq!(own.take().len(), 4);
        }
    }

    #[test]
    fn the_inbox_closes_with_its_actor() {
        paused(async {
            let (teller, inbox, mut turns) = start();
            teller.send(Kill { mode: KillMode::Stop }).await.unwrap();
            assert_eq!(turns.recv().await, None);
            assert!(!inbox.connected());
            assert!(matches!(inbox.try_send(Number(1)), Err(SendError::Closed(_))));
        });
    }
}
