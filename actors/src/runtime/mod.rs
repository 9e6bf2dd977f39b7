//! What actors run on: threads, mailboxes, time and randomness.

pub mod address;
pub mod clock;
pub mod entropy;
pub(crate) mod factory_permits;
pub mod gauge_share;
pub mod guard;
pub mod inbox;
pub mod mailbox;
pub mod memory_budget;
pub mod next_tick;
pub mod spawner;
pub mod stall;
pub mod tally;
pub(crate) mod turn_end;
pub mod workers;
mod yield_before_park;

#[doc(hidden)]
pub use crate::deprecated::runtime::*;
