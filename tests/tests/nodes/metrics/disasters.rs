//! Goal: the metrics of backups, comparisons and scrubs move for their causes.
//! Method: a machine that stores its own node's id; and older copies of disks.

use std::time::Duration;

use bytes::Bytes;
use polyraft::{ApplyContext, ApplyError, LocalCluster, NodeId, Response, State, StateMachine};
use polyraft_tests::harness::cluster::{Cluster, Shape};
use polyraft_tests::harness::stale_disks;

use super::Scraper;

struct OwnId(NodeId);

impl StateMachine for OwnId {
    fn apply(
        &mut self,
        state: &mut dyn State,
        _: &ApplyContext,
        key: &[u8],
    ) -> Result<Response, ApplyError> {
        state.put(key, self.0.to_string().into())?;
        Ok(Response::Accepted(Bytes::new()))
    }

    fn query(&self, _: &dyn State, _: &[u8]) -> Result<Bytes, ApplyError> {
        Ok(Bytes::new())
    }
}

pub(crate) async fn disturb(scraper: &mut Scraper) {
    let cluster = LocalCluster::start_with(2, |config, _| Box::new(OwnId(config.node_id())));
    let (cluster, dir) = (cluster.await.expect("free ports"), tempfile::tempdir().expect("room"));
    let mut groups = Vec::new();
    for node in cluster.nodes() {
        let group = node.ensure_group("ids").await.expect("a healthy cluster");
        group.propose("id").await.expect("a healthy cluster");
        groups.push(group);
    }
    groups[0].read("").await.expect("both have applied it");
    let compared = cluster.node(1).compare_replicas(groups[0].id()).await.expect("it runs");
    let difference = compared.difference.expect("each has its own id");
    assert!(difference.key == "id" && difference.minority.is_empty(), "{difference}");
    let families = ["polyraft_comparisons_total", "polyraft_replica_differences_total"];
    scraper.expect("replicas that differ", &families).await;
    cluster.node(2).backup(&dir, Default::default()).await.expect("a healthy cluster");
    scraper.expect("a backup", &["polyraft_backup_timestamp_seconds"]).await;
    cluster.stop().await;
}

/// A node comes back with an older copy of its data; and one has committed what the others have not.
pub(crate) async fn restore_backups(scraper: &mut Scraper) {
    let mut cluster = Cluster::start(Shape::new(3, 1)).await;
    stale_disks::diverge(&mut cluster).await;
    scraper.expect("two histories", &["polyraft_replicas_diverged"]).await;
    cluster.stop(2).await;
    scraper.expect("one voter of three", &["polyraft_cluster_groups_without_quorum"]).await;
    cluster.stop_all().await;
    let mut cluster = Cluster::start(Shape::new(3, 1)).await;
    stale_disks::restore_an_older_copy(&mut cluster).await;
    cluster.start_node(3).await;
    scraper.expect("an older copy", &["polyraft_node_fenced"]).await;
    cluster.stop_all().await;
}

/// No other node may run: all nodes of a process set the same gauge.
pub(crate) async fn scrub(scraper: &mut Scraper) {
    let shape = Shape::new(1, 1).settings(|it| it.compare.interval = Duration::from_secs(1));
    let mut cluster = Cluster::start(shape).await;
    scraper.expect("a round of the scrub", &["polyraft_scrub_up_to_date"]).await;
    cluster.stop_all().await;
}
