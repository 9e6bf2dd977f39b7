//! Messages from and to peers.

pub mod link_events;
pub mod messages;
pub(crate) mod outgoing;
pub mod peer_link;
