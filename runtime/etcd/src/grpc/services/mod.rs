//! etcd's gRPC services, one module each, and what only they need.

mod audited_change;
pub(crate) mod auth;
pub(crate) mod cluster;
pub(crate) mod election;
pub(crate) mod health;
pub(crate) mod kv;
pub(crate) mod lease;
pub(crate) mod lock;
pub(crate) mod maintenance;
pub(crate) mod members;
mod queue;
mod range_stream;
mod snapshot;
pub(crate) mod watch;
