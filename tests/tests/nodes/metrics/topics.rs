//! Goal: the metrics of topics, in-sync replicas, datacentres and the balancer move for their causes.
//! Method: a topic gains voters while a node cannot store them; then a node stops.

use std::time::Duration;

use polyraft::{REGISTRY_GROUP, Spread, Topic, TopicSpec};
use polyraft_tests::harness::cluster::{Cluster, Shape, insist};
use polyraft_tests::harness::machines::add;

use super::{Scraper, inject};

const OF_TOPICS: [&str; 2] = ["polyraft_partitions", "polyraft_topics"];
const OF_STUCK_MOVES: [&str; 4] = [
    "polyraft_balance_moves_abandoned_total",
    "polyraft_balance_moves_running",
    "polyraft_balance_moves_total",
    "polyraft_balance_moves_waiting",
];
const OF_A_STOPPED_NODE: [&str; 9] = [
    "polyraft_balance_warnings",
    "polyraft_cluster_groups_refusing_writes",
    "polyraft_datacenter_lag_max_entries",
    "polyraft_datacenter_lag_max_seconds",
    "polyraft_groups_off_preferred_leader",
    "polyraft_groups_under_replicated",
    "polyraft_in_sync_changes_total",
    "polyraft_learners_out_of_sync",
    "polyraft_partitions_below_min_in_sync",
];

pub(crate) async fn disturb(scraper: &mut Scraper) {
    let shape = Shape::new(3, 1).with_chaos().settings(|settings| {
        settings.profile.labels.datacenter = "east".into();
        settings.balance.interval = Duration::from_millis(200);
        settings.balance.move_timeout = Duration::from_millis(400);
        settings.balance.moves_max = 1;
        settings.balance.check_disk = false;
    });
    let mut cluster = Cluster::start(shape).await;
    stall_moves(&cluster, scraper).await;
    stop_a_node(&mut cluster, scraper).await;
    cluster.node(cluster.running()[0]).pause_balancing().await.expect("a quorum runs");
    scraper.expect("a pause", &["polyraft_balance_paused"]).await;
    let sent = &scraper.scrape().samples["polyraft_datacenter_sent_bytes_total"];
    assert!(sent.keys().any(|series| series.ends_with(r#"{peer_datacenter="east"}"#)), "{sent:?}");
}

/// Returns once every partition has taken a write.
async fn create(cluster: &Cluster, spec: TopicSpec) -> Topic {
    let topic = cluster.node(1).create_topic(spec).await.expect("three nodes are enough");
    for index in 0..topic.partitions() {
        insist(&cluster.node(1).partition(&topic, index).expect("it exists"), add("first")).await;
    }
    topic
}

async fn stall_moves(cluster: &Cluster, scraper: &mut Scraper) {
    let topic = create(cluster, TopicSpec::new("growing", "log").partitions(3).voters(1)).await;
    scraper.expect("a topic", &OF_TOPICS).await;
    let balancer = cluster.node(1).replication(REGISTRY_GROUP).await.expect("it has a leader");
    let (node, other) = (cluster.node(balancer.leader.get()), balancer.leader.get() % 3 + 1);
    let end = inject(cluster, other, r#"{"kind":"disk","store":"state","stall":true}"#);
    let mut config = topic.config().clone();
    config.spread.voters = 3;
    let topic = node.alter_topic(topic.id(), topic.epoch(), config).await.expect("a quorum runs");
    scraper.expect("moves to a stalled disk", &OF_STUCK_MOVES).await;
    end();
    node.delete_topic(topic.id(), topic.epoch()).await.expect("a quorum runs");
}

/// The node has a learner of one partition, and is the preferred leader of another that needs all its voters.
async fn stop_a_node(cluster: &mut Cluster, scraper: &mut Scraper) {
    let spec = |name: &str| TopicSpec::new(name, "log").partitions(1);
    let strict = create(cluster, spec("strict").voters(3).min_in_sync(3)).await;
    let spread = Spread::voters(1).learners_in("east", 2);
    let copied = create(cluster, spec("copied").spread(spread)).await;
    let registry = cluster.node(1).metadata();
    let [strict, copied] =
        [strict, copied].map(|it| registry.partition(&it, 0).expect("it exists"));
    let away = registry.assignment(copied).and_then(|mut nodes| nodes.learners.pop_first());
    cluster.node(1).set_preferred_leader(strict, away).await.expect("every node has a voter");
    cluster.stop(away.expect("it has learners").get()).await;
    insist(&cluster.leading(1).await, add("while one is away")).await;
    scraper.expect("a stopped node", &OF_A_STOPPED_NODE).await;
}
