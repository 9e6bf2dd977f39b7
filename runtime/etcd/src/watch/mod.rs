//! The events of keyspaces, for watchers, locks and elections.
//!
//! Not here: the Watch service (`grpc::services::watch`).

mod delivery;
pub(crate) mod feed;
pub(crate) mod feeds;
pub(crate) mod interest;
pub(crate) mod large_revision;
pub(crate) mod notice;
pub(crate) mod outbox;
mod past;
pub(crate) mod permit;
