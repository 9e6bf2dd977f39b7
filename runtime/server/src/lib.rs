//! polyraft, the binary: thousands of etcd v3 keyspaces and Kafka partitions on one small cluster.
//!
//! ```text
//! commands (dev, node, …) → Instance ─┬ Node        the runtime, as any embedder has it
//!                                     ├ etcd        gRPC, a keyspace per group ─→ mvcc
//!                                     ├ kafka       Kafka's protocol, a partition per group
//!                                     ├ admin       HTTP: health, metrics, console, chaos
//!                                     ├ listener    the TCP port of each of these
//!                                     └ otlp        traces, to a collector
//!            systemd                  readiness and watchdog, to the service manager
//!                                  chaos          a cluster under load and faults, judged
//! ```
//!
//! This crate has the commands, the settings and [`instance::Instance`]. It re-exports the rest from `polyraft-service`,
//! `polyraft-etcd` and `polyraft-kafka`.
//!
//! Not here: anything about Raft, disks or QUIC; the runtime is used through its public API.

// They panic where nobody reads: see `output`.
#![warn(clippy::print_stdout, clippy::print_stderr)]

#[doc(hidden)]
pub use polyraft_api::messages;
pub use polyraft_api::{access_token, admin_client, proto, report};
pub use polyraft_chaos as chaos;
pub use polyraft_etcd::{auto_compaction, mvcc};
pub use polyraft_service::access;
pub use polyraft_service::admin::{
    chaos_routes, event_log, event_watch, group_ranking, latency, page, status_report, summary,
};
pub use polyraft_service::cluster::{change_request, cluster_report};
pub use polyraft_service::listener::http2_authority;
pub use polyraft_service::process::{line_writer, output};
pub use polyraft_service::systemd;

pub mod commands;
mod config_review;
pub mod etcd_settings;
pub mod instance;
pub mod metric_catalogue;
pub mod server_config;

// Of the following modules only the named items are stable.

/// The admin HTTP interface. [`polyraft_service::admin`] lists its routes.
pub mod admin {
    pub use polyraft_service::admin::Admin;
}

/// TLS on the client ports.
pub mod client_tls {
    pub use polyraft_service::listener::client_tls::{ClientTlsConfig, ClientTlsError};
}

/// The cluster's records and health, as one node sees them.
pub mod cluster_view {
    pub use polyraft_service::cluster::cluster_view::{
        ClusterView, GroupView, HealthView, NodeView,
    };
}

/// The process's limit of open files.
pub mod descriptors {
    pub use polyraft_service::process::descriptors::raise_limit;
}

/// The etcd v3 API, one keyspace per Raft group.
pub mod etcd {
    pub use polyraft_etcd::{
        DEFAULT_KEYSPACE, KEYSPACE_METADATA, Keyspaces, Lessor, client_routes, routes,
    };
    #[cfg(feature = "fuzzing")]
    #[doc(hidden)]
    pub use polyraft_etcd::{check_delete_range, check_put, check_range, check_txn, is_read_only};
}

/// The settings of the listener for Kafka's clients.
pub mod kafka {
    pub use polyraft_kafka::{KafkaListener, KafkaSettings, SettingsError};
}

/// A TCP port that serves HTTP/1.1 and HTTP/2.
pub mod listener {
    pub use polyraft_service::listener::{DRAIN_MAX, Listener};
}

/// Traces to an OpenTelemetry collector, with the feature `otlp`.
pub mod otlp {
    pub use polyraft_service::otlp::{Otlp, OtlpError};
}

/// The process's metrics, kept for Prometheus.
pub mod recorder {
    pub use crate::instance::install_metrics;
}

/// The runtime on which the binary serves its clients.
pub mod request_threads {
    pub use polyraft_service::process::request_threads::start;
}
