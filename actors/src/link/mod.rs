//! Messages from and to peers.

pub mod link_events;
pub(crate) mod outgoing;
pub mod peer_link;

#[doc(hidden)]
pub use crate::deprecated::link::*;
