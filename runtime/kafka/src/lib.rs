//! Kafka's protocol as a service of a polyraft server.
//!
//! ```text
//! service → connection ─┬→ log ───┬→ transactions → consumers ─┬→ partition → records → protocol
//!                       └→ admin ─┘                            └→ cluster → security
//! ```
//!
//! This crate is internal to `polyraft-server`, which re-exports the stable part. It uses only the public API of `polyraft`.

// They panic where nobody reads: see `polyraft_service::process::output`.
#![warn(clippy::print_stdout, clippy::print_stderr)]

mod admin;
mod audit;
mod cluster;
mod compaction;
mod connection;
mod consumers;
mod disk;
mod log;
pub mod metric_catalogue;
mod metrics;
mod participant;
mod partition;
mod protocol;
mod records;
mod restored_defaults;
mod retention;
pub mod security;
mod service;
mod settings;
#[cfg(feature = "simulation")]
pub mod simulation;
mod topic_settings;
mod transactions;
mod user_routes;
mod warning_limit;

pub use cluster::{
    CLUSTER_KIND, GROUPS_KIND, PARTITION_KIND, TRANSACTIONS_KIND, WITH_TRANSACTIONS,
};
pub use restored_defaults::restored_settings;
pub use service::{BoundPort, KafkaPort, services};
pub use settings::{KafkaListener, KafkaSettings, SettingsError};
pub use topic_settings::{RETENTION_HOLD_SETTING, WITH_COMPACTION};
