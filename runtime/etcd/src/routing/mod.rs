//! From a request to its keyspace, and what a node keeps for all requests of a port.

pub(crate) mod client_urls;
pub(crate) mod first_root;
pub(crate) mod keyspaces;
mod operators;
mod port;
mod stream_ends;
