//! The control plane: the registry's client, the reconciler, and checks of the cluster's health.

mod applied_entries;
pub mod balancing;
mod block_repair;
mod caller_check;
pub mod checked_change;
mod earlier_damage;
mod entry_repair;
pub mod fixed_groups;
mod holds;
mod last_copy;
pub mod leader_calls;
pub mod lone_start;
pub mod machine_calls;
pub mod maintenance;
pub mod metadata_calls;
pub mod other_copies;
mod own_stores;
pub mod readiness;
pub mod reconciler;
pub mod registry_client;
mod repair;
pub mod scrub;
mod step_aside;
mod steps;
mod stuck_replicas;
pub mod survey;
pub mod version_raise;
