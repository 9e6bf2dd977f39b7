//! The etcd v3 API as a service of a polyraft server: one keyspace per Raft group.
//!
//! ```text
//! client_port → { gateway, http } → grpc → background → routing → watch → keyspace ─┬→ limits → wire
//!                                                                                   └→ mvcc → auth
//! ```
//!
//! | module | content |
//! |---|---|
//! | `admin_routes` | a new password for root, over the admin interface |
//! | `gateway` | JSON and WebSockets, translated to gRPC calls |
//! | `http` | health, probes, version and metrics over plain HTTP |
//! | `grpc` | etcd's services, and the routes to them |
//! | `background` | the tasks that end leases and compact |
//! | `routing` | from a request to its keyspace |
//! | `watch` | a keyspace's events, for all who watch it |
//! | `keyspace` | one keyspace's reads and writes |
//! | `limits` | what keyspaces may take of a node, and the words of refusals |
//! | `wire` | frames, parts and streams of answers |
//! | [`mvcc`] | the state machine: keys, revisions, leases, users and roles |
//! | `auth` | passwords, tokens and permissions |
//!
//! This crate is internal to `polyraft-server`, which re-exports the stable part. Log filters know its modules as
//! `polyraft_server::etcd::…`, so every log call names its target.

// They panic where nobody reads: see `polyraft_service::process::output`.
#![warn(clippy::print_stdout, clippy::print_stderr)]

mod admin_routes;
mod auth;
pub mod auto_compaction;
mod background;
mod client_port;
mod gateway;
mod grpc;
mod http;
mod keyspace;
mod limits;
pub mod metric_catalogue;
pub mod mvcc;
mod routing;
mod watch;
mod wire;

pub use admin_routes::admin_routes;
pub use background::compactor::Compactor;
pub use background::lessor::Lessor;
pub use client_port::client_routes;
#[cfg(feature = "fuzzing")]
#[doc(hidden)]
pub use gateway::json::translate_request;
pub use grpc::kv_calls::KvCalls;
pub use grpc::routes;
#[cfg(feature = "fuzzing")]
#[doc(hidden)]
pub use keyspace::validate::{check_delete_range, check_put, check_range, check_txn, is_read_only};
pub use limits::Bounds;
pub use polyraft_api::etcd_words::{DEFAULT_KEYSPACE, KEYSPACE_METADATA};
use polyraft_api::messages;
pub use routing::client_urls::advertised;
pub use routing::first_root::{FirstRoot, FirstRootError};
pub use routing::keyspaces::{Keyspaces, PROGRESS_INTERVAL};
