//! Obstacles: tells the runtime when this node can serve no client of Kafka's.
//!
//! Clients must reach the leaders of partitions and of consumer groups. So a node should lead none if it has no listener, or has not
//! read the brokers and users since its start. Nor is a client served whose internal topic cannot be created.

use std::time::Duration;

use polyraft::Obstacle;
use tokio::time::{Instant, sleep};

use super::internal_topics::READY_MAX;
use super::{Cluster, GROUPS_KIND, PARTITION_KIND, TRANSACTIONS_KIND, Unavailable};

const KINDS: [&str; 3] = [PARTITION_KIND, GROUPS_KIND, TRANSACTIONS_KIND];
/// Between two checks, until the shared state is read.
const POLL: Duration = Duration::from_millis(250);

impl Cluster {
    /// Ends once it has a listener, and the shared state is read: the node keeps its copy from then on.
    pub(super) async fn report_obstacles(&self) {
        // The first client has it created.
        self.await_metadata(|| self.has_shared_topic().then_some(())).await;
        let fitness = self.node.fitness();
        if self.own.borrow().host.is_empty() {
            let mut own = self.own.subscribe();
            KINDS.iter().for_each(|kind| fitness.set_obstacle(kind, Obstacle::NoListener, true));
            // A listener on all interfaces gets its host from the node's address, which may come later.
            let _ = own.wait_for(|it| !it.host.is_empty()).await;
            KINDS.iter().for_each(|kind| fitness.set_obstacle(kind, Obstacle::NoListener, false));
        }
        tokio::select! {
            biased;
            () = self.in_use() => {}
            () = self.report_refusals() => {}
        }
        KINDS.iter().for_each(|kind| fitness.set_refusal(kind, None));
    }

    /// The first client has the internal topics created, which needs the registry's quorum. Never returns.
    pub(super) async fn report_missing_topics(&self) {
        sleep(READY_MAX).await;
        let why = "Kafka's internal topics cannot be created: no quorum of the registry answers";
        loop {
            let has_listener = !self.own.borrow().host.is_empty();
            let is_blocked =
                has_listener && self.node.has_registry() && !self.has_recent_registry();
            let lacks_shared = is_blocked && !self.has_shared_topic();
            let lacks_groups = is_blocked && self.existing_groups_topic().is_none();
            for (kind, lacks) in
                [(PARTITION_KIND, lacks_shared), (GROUPS_KIND, lacks_shared || lacks_groups)]
            {
                self.node.fitness().set_refusal_by("internal topics", kind, lacks.then_some(why));
            }
            sleep(if is_blocked { POLL } else { 4 * POLL }).await;
        }
    }

    /// Never returns.
    async fn report_refusals(&self) {
        let (mut began, mut reported) = (Instant::now(), None);
        loop {
            // The next client creates a deleted topic again.
            if !self.has_shared_topic() {
                began = Instant::now();
            }
            // Until then, clients wait and are not refused.
            let is_overdue = began.elapsed() >= READY_MAX;
            let refusal = self.check_not_lost().err().or(is_overdue.then(Unavailable::unread));
            let why = refusal.map(|why| format!("this node serves no client of Kafka's: {why}"));
            if why != reported {
                why.iter().for_each(|why| tracing::warn!("{why}"));
                KINDS.iter().for_each(|kind| self.node.fitness().set_refusal(kind, why.as_deref()));
                reported = why;
            }
            sleep(POLL).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use polyraft::backup::BackupOptions;
    use polyraft::{Change, LocalCluster, NodeId, TopicSpec};

    use super::super::testing::{TestCluster, until};
    use super::super::{CLUSTER_KIND, ClusterMachine};
    use super::*;
    use crate::settings::KafkaSettings;

    #[tokio::test]
    async fn a_kind_whose_internal_topic_cannot_be_created_is_refused() {
        let mut cluster = TestCluster::start(2, |_, _| Box::new(ClusterMachine)).await;
        let node = cluster.local.node(1).clone();
        cluster.lose_quorum().await;
        until(async || node.fitness().refusal(GROUPS_KIND)).await;
        assert_eq!(node.fitness().refusal(PARTITION_KIND), None, "producers have their topic");
        cluster.local.restart(2).await.unwrap();
        until(async || node.fitness().refusal(GROUPS_KIND).is_none().then_some(())).await;
    }

    /// Goal: a node that cannot learn the brokers says so, and is unready while another one may serve. Method: the only
    /// replica of the shared state is given up before the service starts.
    #[tokio::test]
    async fn a_node_that_starts_while_the_shared_state_is_lost_steps_aside_until_that_is_back() {
        let local = LocalCluster::start(3, || ClusterMachine).await.unwrap();
        let (node, dead, dir) = (local.node(1), NodeId::new(3), tempfile::tempdir().unwrap());
        let spec = TopicSpec::new("__kafka_cluster", CLUSTER_KIND).voters(1).pin(0, [dead]);
        let topic = node.create_topic(spec).await.unwrap();
        until(async || node.partition(&topic, 0)?.read("").await.ok()).await;
        let spec =
            TopicSpec::new("orders", PARTITION_KIND).voters(2).pin(0, [1, 2].map(NodeId::new));
        let orders = node.create_topic(spec).await.unwrap();
        let orders = until(async || Some(node.partition(&orders, 0)?.id())).await;
        let led_by =
            |id| node.leadership(orders).filter(|it| it.leader == NodeId::new(id)).map(drop);
        until(async || led_by(1)).await;
        node.backup(&dir, BackupOptions::default()).await.unwrap();
        local.node(3).stop().await;
        let removal = Change::RemoveNode { node: dead, is_dead: true };
        until(async || node.force_change(removal.clone()).await.ok()).await;
        until(async || node.metadata().lost_partitions().next().map(drop)).await;

        let start = |id| {
            let address = Some((format!("node-{id}"), 9092));
            let broker = Cluster::new(local.node(id).clone(), KafkaSettings::default(), address);
            tokio::spawn(broker.clone().run());
            broker
        };
        let is_unready =
            || node.unready().iter().any(|why| why.contains("__kafka_cluster is lost"));
        let first = start(1);
        until(async || is_unready().then_some(())).await;
        until(async || led_by(2)).await;
        assert!(first.ready().await.unwrap_err().to_string().contains("is lost"));
        start(2);
        until(async || (!is_unready()).then_some(())).await;
        assert!(!node.fitness().impairments().is_empty(), "no node does better");
        assert!(node.fitness().refusal(PARTITION_KIND).is_some_and(|why| why.contains("is lost")));

        until(async || node.restore(&dir, Default::default()).await.ok()).await;
        until(async || first.ready().await.ok()).await;
        until(async || node.fitness().impairments().is_empty().then_some(())).await;
        local.stop().await;
    }
}
