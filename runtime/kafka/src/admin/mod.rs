//! Metadata, and the requests of admin clients: topics, settings, elections and reassignments.
//!
//! ```text
//! request → rights → Kafka's checks → a call on the node → the registry
//! ```
//!
//! Promise: any node serves any of them, and decides about changes on a linearizable read of the registry.
//! Not here: the table of settings (`topic_settings`), consumer groups (`consumers`), records (`log`).

mod alter_configs;
mod brokers;
mod create_partitions;
mod create_topics;
mod delete_topics;
mod describe_configs;
mod elections;
mod failure;
mod metadata;
mod names;
mod reassignments;
mod registry_calls;
mod replica_order;
mod replicas;
#[cfg(test)]
mod tests;
mod topic_draft;

pub use alter_configs::{alter_configs, incremental_alter_configs};
pub use brokers::describe_cluster;
pub use create_partitions::create_partitions;
pub use create_topics::create_topics;
pub use delete_topics::delete_topics;
pub use describe_configs::describe_configs;
pub use elections::elect_leaders;
pub use metadata::metadata;
pub use reassignments::{alter_partition_reassignments, list_partition_reassignments};
