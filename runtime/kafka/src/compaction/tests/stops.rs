//! A pass on a real node, and what ends it early.

use std::sync::Arc;

use futures_util::FutureExt;
use polyraft::{Node, StateMachine, TopicSpec};

use crate::cluster::testing::{TestCluster, until};
use crate::cluster::{Cluster, PARTITION_KIND};
use crate::compaction::pass::{self, Stopped};
use crate::partition::{AppendMode, PartitionMachine, Roll, Tail, Tails};
use crate::records::testing::{Codec, keyed_batch};

/// A compacted topic with many segments of one key, and no cleaner.
async fn dirty_partition() -> (TestCluster, Arc<Tail>) {
    let tails = Arc::new(Tails::default());
    let opened = tails.clone();
    let cluster = TestCluster::start_with(1, false, move |_, group| -> Box<dyn StateMachine> {
        let name = group.partition().unwrap();
        Box::new(PartitionMachine::new(opened.open(group.id(), name.topic, name.index)))
    });
    let cluster = cluster.await;
    let node = &cluster.brokers[0].node;
    let spec = TopicSpec::new("t", PARTITION_KIND).voters(1).setting("cleanup.policy", "compact");
    let group = node.partition(&node.create_topic(spec).await.unwrap(), 0).unwrap();
    let batch = keyed_batch(Codec::None, &[(1, Some(b"k"), Some(&[7; 1_000]))]);
    let append = Roll { bytes: 1, ms: u64::MAX }.append(&batch, AppendMode::default());
    for _ in 0..100 {
        group.propose(append.clone()).await.unwrap();
    }
    (cluster, tails.all().remove(0))
}

async fn end_compaction(node: &Node) {
    let topic = node.metadata().topic("t").cloned().unwrap();
    let mut config = topic.config().clone();
    config.settings.insert("cleanup.policy".into(), "delete".into());
    node.alter_topic(topic.id(), topic.epoch(), config).await.unwrap();
}

#[tokio::test]
async fn a_pass_removes_nothing_more_once_its_topic_is_no_longer_compacted() {
    let (cluster, tail) = dirty_partition().await;
    let broker: &Cluster = &cluster.brokers[0];
    let all_bytes = tail.summary().bytes;
    let mut pass = std::pin::pin!(pass::run(broker, &tail));
    // One poll at a time, so that the pass stands still while the topic is altered.
    until(async || {
        let has_begun = tail.summary().bytes < all_bytes;
        assert!(has_begun || pass.as_mut().now_or_never().is_none());
        has_begun.then_some(())
    })
    .await;
    end_compaction(&broker.node).await;
    assert!(matches!(pass.await, Err(Stopped::Waits("the topic's settings have changed"))));
    assert!(tail.summary().bytes >= all_bytes * 98 / 100);
}
