//! Tests of a real node's client port.

mod access;
pub(crate) mod api;
mod deletions;
mod members;
mod revoked;
mod sizes;
mod stalled;
mod streams;
mod tls;
mod wire;
