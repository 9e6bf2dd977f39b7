//! Metadata, and the requests of admin clients: topics, settings, elections, reassignments and users.
//!
//! ```text
//! request → rights → Kafka's checks → a call on the node → the registry
//! ```
//!
//! Promise: any node serves any of them, and decides about changes on a linearizable read of the registry.
//! Not here: the table of settings (`topic_settings`), consumer groups (`consumers`), records (`log`).

mod acl_filter;
mod acls;
mod alter_configs;
mod brokers;
mod coordinators;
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
mod scram_users;
#[cfg(test)]
mod tests;
mod topic_draft;
mod user_calls;

pub use acls::{create_acls, delete_acls, describe_acls};
pub use alter_configs::{alter_configs, incremental_alter_configs};
pub use brokers::describe_cluster;
pub use coordinators::{find_coordinator, older_clients_id};
pub use create_partitions::create_partitions;
pub use create_topics::create_topics;
pub use delete_topics::delete_topics;
pub use describe_configs::describe_configs;
pub use elections::elect_leaders;
pub use metadata::metadata;
pub use reassignments::{alter_partition_reassignments, list_partition_reassignments};
pub use scram_users::{
    alter_user_scram_credentials, describe_client_quotas, describe_user_scram_credentials,
};
