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
//! Changes of members concern all keyspaces: see `members`.

#[cfg(test)]
mod access_tests;
mod additions;
#[cfg(test)]
mod api_tests;
mod auth;
mod client_urls;
mod cluster;
mod compactor;
#[cfg(test)]
mod deletion_tests;
mod deletions;
mod election;
mod etcd_metrics;
pub(crate) mod framing;
mod grpc_gate;
mod health_service;
mod http_routes;
mod keyspace_handle;
mod keyspaces;
mod kv;
pub(crate) mod kv_calls;
mod lease;
mod lessor;
mod limits;
pub(crate) mod line_room;
mod lock;
mod long_polls;
mod maintenance;
#[cfg(test)]
mod member_tests;
mod members;
mod page_counts;
mod parts;
mod probes;
mod queue;
mod range_stream;
mod reads;
pub(crate) mod received;
mod request_metrics;
pub(crate) mod room;
mod routes;
mod routing;
mod runs;
pub(crate) mod shares;
#[cfg(test)]
mod size_tests;
mod snapshot;
mod spaces;
pub(crate) mod statuses;
mod stream_ends;
#[cfg(test)]
mod stream_tests;
#[cfg(test)]
mod tls_tests;
mod traced_calls;
mod validate;
mod watch;
#[cfg(test)]
mod wire_tests;

pub use client_urls::advertised;
pub use compactor::Compactor;
pub(crate) use http_routes::http_routes;
pub use keyspaces::Keyspaces;
pub use keyspaces::PROGRESS_INTERVAL;
pub use kv_calls::KvCalls;
pub use lessor::Lessor;
pub use limits::Bounds;
pub use polyraft_api::etcd_words::{DEFAULT_KEYSPACE, KEYSPACE_METADATA};
pub use routes::routes;
pub(crate) use routes::routes_until;
#[cfg(feature = "fuzzing")]
#[doc(hidden)]
pub use validate::{check_delete_range, check_put, check_range, check_txn, is_read_only};
