//! The handlers against a cluster of real nodes.

use super::*;
use crate::cluster::Cluster;
use crate::security::Caller;

/// Connections are spawned, so this must compile.
fn _handlers_can_be_spawned(cluster: &Cluster, caller: &Caller) {
    fn is_send(_: impl Send) {}
    is_send(metadata(cluster, caller, 0, Default::default()));
    is_send(describe_cluster(cluster, caller, 0, Default::default()));
    is_send(create_topics(cluster, caller, 0, Default::default()));
    is_send(delete_topics(cluster, caller, 0, Default::default()));
    is_send(create_partitions(cluster, caller, 0, Default::default()));
    is_send(describe_configs(cluster, caller, 0, Default::default()));
    is_send(alter_configs(cluster, caller, 0, Default::default()));
    is_send(incremental_alter_configs(cluster, caller, 0, Default::default()));
    is_send(elect_leaders(cluster, caller, 0, Default::default()));
    is_send(alter_partition_reassignments(cluster, caller, 0, Default::default()));
    is_send(list_partition_reassignments(cluster, caller, 0, Default::default()));
}
