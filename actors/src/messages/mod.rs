//! The messages between actors, by the actor that they concern. Actors import these, and never each other.
//!
//! A *fact* has happened and cannot be refused; a *command* may be; a *question* is answered. Each says whether it is
//! offered, which a full mailbox drops, or delivered, and what then bounds it.

pub mod disk;
pub mod group;
pub mod link;
pub mod reconciler;
pub mod snapshot;
pub mod store_kind;
pub mod supervisor;
pub mod tick;
