//! One node's ports and shared state, from which the supervisor builds every actor.

pub mod fencing;
mod fitness;
mod heartbeat_round;
pub mod node_parts;
pub(crate) mod transfers;

#[doc(hidden)]
pub use crate::deprecated::node::*;
