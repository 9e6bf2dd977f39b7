//! The etcd v3 API as a service of a polyraft server: one keyspace per Raft group.
//!
//! ```text
//! client_port ─┬→ gateway ─┐
//!              └───────────┴→ grpc ─→ mvcc ─→ auth
//! ```
//!
//! | module | content |
//! |---|---|
//! | `gateway` | JSON and WebSockets, translated to gRPC calls |
//! | `grpc` | etcd's services and their limits; the tasks that end leases and compact |
//! | [`mvcc`] | the state machine: keys, revisions, leases, users and roles |
//! | `auth` | passwords, tokens and permissions |
//!
//! This crate is internal to `polyraft-server`, which re-exports the stable part. Log filters know its modules as
//! `polyraft_server::etcd::…`, so every log call names its target.

// They panic where nobody reads: see `polyraft_service::process::output`.
#![warn(clippy::print_stdout, clippy::print_stderr)]

mod auth;
pub mod auto_compaction;
mod client_port;
mod gateway;
mod grpc;
pub mod metric_catalogue;
pub mod mvcc;

pub use client_port::client_routes;
pub use grpc::{
    Bounds, Compactor, DEFAULT_KEYSPACE, KEYSPACE_METADATA, Keyspaces, KvCalls, Lessor,
    PROGRESS_INTERVAL, advertised, routes,
};
#[cfg(feature = "fuzzing")]
#[doc(hidden)]
pub use grpc::{check_delete_range, check_put, check_range, check_txn, is_read_only};
use polyraft_api::messages;
