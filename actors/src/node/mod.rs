//! The actors that serve every group of a node, and what outlives them.

pub mod any_group;
pub mod beats;
pub mod cluster_memory;
mod commit_figures;
pub mod copier;
pub mod copy_desk;
pub mod creation;
pub mod directory;
pub mod elsewhere;
pub mod fault_desk;
pub mod founder;
pub mod lent_log;
pub mod log_writer;
pub mod log_writer_progress;
pub mod lost_data;
pub mod messages;
pub mod next_tick;
pub mod node_parts;
pub mod registry_client;
pub mod stall;
pub mod state_flusher;
pub mod steward;
pub mod store_kind;
pub mod supervisor;
pub mod tick;
pub mod watchdog;
