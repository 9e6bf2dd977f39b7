//! The etcd v3 API, one keyspace per Raft group.
//!
//! ```text
//! gRPC ─→ validate ─→ KeyspaceHandle ─propose / read→ group ─→ answer ─→ header, status
//! ```
//!
//! A client picks its keyspace with the metadata `polyraft-keyspace`; none means `default`. Requests
//! may go to any node: the runtime forwards them to the leader.
//!
//! Promise: codes and messages of refusals are etcd's. A write whose outcome is unknown says so.
//! Changes of members concern all keyspaces: see `services::members`.

pub(crate) mod etcd_version;
mod grpc_gate;
pub(crate) mod kv_calls;
mod request_metrics;
mod routes;
pub(crate) mod services;
#[cfg(test)]
pub(crate) mod tests;
mod traced_calls;

pub use routes::routes;
pub(crate) use routes::routes_until;
