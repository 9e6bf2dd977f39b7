//! DescribeCluster, and what it shares with Metadata: the controller and the caller's authorized operations.
//!
//! Not here: which nodes are brokers (`cluster`).

use std::collections::BTreeSet;

use polyraft::NodeId;

use crate::cluster::{Broker, Cluster};
use crate::protocol::ErrorCode;
use crate::protocol::describe_cluster::{
    DescribeClusterBroker, DescribeClusterRequest, DescribeClusterResponse,
};
use crate::security::{Caller, Operation, Resource};

/// The operations of a client that has not asked for them.
pub const OPERATIONS_OMITTED: i32 = i32::MIN;

// Kafka's types of endpoints.
const BROKERS: i8 = 1;
const CONTROLLERS: i8 = 2;

/// Lists the brokers. It needs no grant.
pub async fn describe_cluster(
    cluster: &Cluster,
    caller: &Caller,
    _version: i16,
    request: DescribeClusterRequest,
) -> DescribeClusterResponse {
    if request.endpoint_type != BROKERS {
        let error_code = match request.endpoint_type {
            CONTROLLERS => ErrorCode::MISMATCHED_ENDPOINT_TYPE,
            _ => ErrorCode::UNSUPPORTED_ENDPOINT_TYPE,
        };
        let why =
            format!("endpoint type {}: there are only brokers ({BROKERS})", request.endpoint_type);
        return DescribeClusterResponse {
            error_code,
            error_message: Some(why),
            ..Default::default()
        };
    }
    learn_addresses(cluster).await;
    // Metadata still names the brokers, since clients need them to find a better one.
    if !cluster.has_recent_registry() && cluster.confirmed_registry().await.is_none() {
        return DescribeClusterResponse {
            error_code: ErrorCode::REQUEST_TIMED_OUT,
            error_message: Some("the registry does not answer".into()),
            ..Default::default()
        };
    }
    let listener = caller.listener.as_deref();
    let brokers = cluster.brokers(listener);
    let describe = |is_fenced| {
        move |Broker { id, host, port, rack }| DescribeClusterBroker {
            broker_id: id,
            host,
            port,
            rack,
            is_fenced,
        }
    };
    let members = cluster.members().into_iter().filter(|_| request.include_fenced_brokers);
    let down = members
        .filter_map(|node| cluster.broker(node, listener))
        .filter(|it| !brokers.contains(it));
    DescribeClusterResponse {
        cluster_id: cluster.id(),
        controller_id: controller(cluster, &brokers),
        brokers: brokers
            .iter()
            .cloned()
            .map(describe(false))
            .chain(down.map(describe(true)))
            .collect(),
        cluster_authorized_operations: match request.include_cluster_authorized_operations {
            true => cluster_operations(caller),
            false => OPERATIONS_OMITTED,
        },
        ..Default::default()
    }
}

/// Waits until this node has read the addresses of the others once. If that fails it knows only itself, and clients ask again.
pub async fn learn_addresses(cluster: &Cluster) {
    if let Err(error) = cluster.ready().await {
        tracing::debug!(%error, "the other brokers are not known yet");
    }
}

/// The broker to which clients send admin requests. Any would do, but all nodes should name the same, and one that can call the others.
pub fn controller(cluster: &Cluster, brokers: &[Broker]) -> i32 {
    let fitness = cluster.node.fitness();
    let ids = brokers.iter().map(|broker| broker.id);
    best_linked(ids, &fitness.unheard_peers(), &fitness.faulty_links())
}

fn best_linked(
    brokers: impl Iterator<Item = i32>,
    unheard: &BTreeSet<NodeId>,
    faulty_links: &[(NodeId, NodeId)],
) -> i32 {
    let rank = |id: &i32| {
        let node = NodeId::new(*id as u64);
        let faults = faulty_links.iter().filter(|(one, other)| [*one, *other].contains(&node));
        (unheard.contains(&node), faults.count(), *id)
    };
    brokers.min_by_key(rank).unwrap_or(-1)
}

/// What the caller may do with the cluster.
pub fn cluster_operations(caller: &Caller) -> i32 {
    use Operation::*;
    let all =
        [Create, Alter, Describe, ClusterAction, DescribeConfigs, AlterConfigs, IdempotentWrite];
    caller.bits_of(&all, Resource::Cluster)
}

/// What the caller may do with a topic.
pub fn topic_operations(caller: &Caller, name: &str) -> i32 {
    use Operation::*;
    let all = [Read, Write, Create, Delete, Alter, Describe, DescribeConfigs, AlterConfigs];
    caller.bits_of(&all, Resource::Topic(name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_controller_is_a_broker_that_is_heard_if_there_is_one() {
        for (unheard, controller) in [(&[][..], 1), (&[1], 2), (&[1, 2, 3], 1)] {
            let unheard = unheard.iter().copied().map(NodeId::new).collect();
            assert_eq!(best_linked(1..=3, &unheard, &[]), controller);
        }
    }

    #[test]
    fn the_controller_has_the_fewest_faulty_links() {
        let faulty = [2, 3].map(|peer| (NodeId::new(1), NodeId::new(peer)));
        assert_eq!(best_linked(1..=3, &BTreeSet::new(), &faulty), 2);
        assert_eq!(best_linked(1..=3, &BTreeSet::new(), &faulty[..1]), 3);
    }
}
