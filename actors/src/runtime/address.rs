//! Address: the way to an actor, typed by the messages that it takes instead of by the actor.
//!
//! Senders so import messages only, and the compiler still checks that the receiver handles each of them.

use std::sync::Arc;

use actix::dev::SendError;
use actix::{Actor, Addr, Context, Handler, Message, Recipient};

use crate::runtime::mailbox::Port;

/// The mailbox of one incarnation of an actor.
pub trait Mailbox: Send + Sync {
    /// Whether the actor still runs.
    fn connected(&self) -> bool;

    /// Asks the processor for the memory that the next message will need.
    fn prefetch(&self) {}
}

/// A mailbox that takes messages of type `M`.
pub trait Takes<M: Message<Result = ()> + Send>: Mailbox + Port<M> {
    /// The same mailbox, for these messages alone.
    fn to_recipient(&self) -> Recipient<M>;
}

/// A mailbox or an inbox that takes messages of type `M`.
pub trait Receives<M: Message>: Mailbox + Port<M> {}

impl<M: Message, T: Mailbox + Port<M>> Receives<M> for T {}

impl<M: Message<Result = ()> + Send> Mailbox for Recipient<M> {
    fn connected(&self) -> bool {
        Recipient::connected(self)
    }
}

impl<A: Actor> Mailbox for Addr<A> {
    fn connected(&self) -> bool {
        Addr::connected(self)
    }
}

impl<A, M> Takes<M> for Addr<A>
where
    A: Actor<Context = Context<A>> + Handler<M>,
    M: Message<Result = ()> + Send + 'static,
{
    fn to_recipient(&self) -> Recipient<M> {
        self.clone().recipient()
    }
}

/// The address of a mailbox of kind `T`, made from an actor's `Addr`. A cheap clone.
pub struct Address<T: ?Sized>(pub(crate) Arc<T>);

impl<T: ?Sized> Clone for Address<T> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<T: Mailbox + ?Sized> Address<T> {
    /// Whether the actor still runs.
    pub fn connected(&self) -> bool {
        self.0.connected()
    }

    /// Sends if there is room.
    ///
    /// # Errors
    /// The mailbox is full or closed; the message comes back.
    pub fn try_send<M: Message>(&self, message: M) -> Result<(), SendError<M>>
    where
        T: Port<M>,
    {
        self.0.try_to(message)
    }

    /// The same address, for messages of type `M` alone.
    pub fn recipient<M: Message<Result = ()> + Send>(&self) -> Recipient<M>
    where
        T: Takes<M>,
    {
        self.0.to_recipient()
    }
}

impl<M: Message, T: Port<M> + ?Sized> Port<M> for Address<T> {
    fn try_to(&self, message: M) -> Result<(), SendError<M>> {
        self.0.try_to(message)
    }

    fn force(&self, message: M) {
        self.0.force(message);
    }
}

/// Declares a kind of mailbox by the messages that other actors may send to it.
macro_rules! mailbox {
    ($(#[$doc:meta])* $name:ident: $($message:ty),+ $(,)?) => {
        $(#[$doc])*
        pub trait $name: $($crate::runtime::address::Takes<$message> +)+ 'static {}

        impl<T: $($crate::runtime::address::Takes<$message> +)+ 'static> $name for T {}

        impl<A: actix::Actor> From<actix::Addr<A>> for $crate::runtime::address::Address<dyn $name>
        where
            actix::Addr<A>: $name,
        {
            fn from(addr: actix::Addr<A>) -> Self {
                Self(std::sync::Arc::new(addr))
            }
        }
    };
}
pub(crate) use mailbox;
