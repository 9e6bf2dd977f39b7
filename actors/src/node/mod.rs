//! The actors that serve every group of a node, and what outlives them.

pub mod beats;
pub mod callers;
pub mod checked_change;
pub mod cluster_memory;
mod commit_metrics;
pub mod copier;
mod copy_sessions;
pub mod creation;
pub mod directory;
pub mod fault_collector;
pub mod fencing;
pub mod founder;
pub mod lent_log;
pub mod log_writer;
pub mod log_writer_progress;
pub mod lost_data;
pub mod messages;
pub mod next_tick;
pub mod node_parts;
pub mod readiness;
pub mod reconciler;
pub mod registry_client;
pub mod registry_view;
pub mod route_table;
pub mod router;
pub mod stall;
pub mod state_flusher;
pub mod store_kind;
pub mod supervisor;
pub mod survey;
pub mod tick;
pub mod watchdog;

#[doc(hidden)]
pub use crate::deprecated::node::*;
