//! polyraft, the binary: thousands of etcd v3 keyspaces on one small cluster.
//!
//! ```text
//! commands (dev, node, …) → Instance ─┬ Node        the runtime, as any embedder has it
//!                                     ├ etcd        gRPC, a keyspace per group ─→ mvcc
//!                                     ├ admin       HTTP: health, metrics, status page, chaos
//!                                     ├ listener    the TCP port of each of these two
//!                                     └ otlp        traces, to a collector
//!            systemd                  readiness and watchdog, to the service manager
//!                                  chaos          a cluster under load and faults, judged
//! ```
//!
//! Not here: anything about Raft, disks or QUIC; the runtime is used through its public API.

// They panic where nobody reads: see `output`.
#![warn(clippy::print_stdout, clippy::print_stderr)]

#[doc(hidden)]
pub use polyraft_api::messages;
pub use polyraft_api::{access_token, admin_client, proto, report};
pub use polyraft_chaos as chaos;

pub mod access;
pub mod admin;
mod audit_log;
pub mod auto_compaction;
mod change_refusal;
pub mod change_request;
pub mod chaos_routes;
pub mod client_tls;
mod cluster_check;
pub mod cluster_report;
mod cluster_routes;
pub mod cluster_view;
pub mod commands;
mod config_review;
pub mod descriptors;
pub mod etcd;
pub mod etcd_settings;
pub mod event_log;
pub mod event_watch;
mod group_costs;
pub mod group_ranking;
mod group_rates;
mod health_summary;
pub mod http2_authority;
pub mod instance;
mod keyspace_name;
pub mod latency;
pub mod line_writer;
pub mod listener;
pub mod mvcc;
pub mod otlp;
pub mod output;
pub mod page;
mod peer_address;
pub mod recorder;
pub mod request_threads;
pub mod server_config;
pub mod status_report;
pub mod summary;
pub mod systemd;
mod wording;
