//! Goal: an operator's commands cannot leave a topic of Kafka's clients in a state that its service does not understand.
//! Method: one walk through the slips, on one node.

use crate::cluster::Cluster;

#[tokio::test]
async fn slips_with_topics_and_restores_are_refused_or_named() {
    let mut cluster = Cluster::new();
    cluster.start(1, &[1]);
    cluster.succeeds(1, "kafka user set ada", "");
    let create = "topic create t --voters 1 --kind kafka";
    cluster.fails(1, &format!("{create} --set cleanup.policy=shred"), "cleanup.policy");
    cluster.fails(1, &format!("{create}-groups"), "internal");
    cluster.fails(
        1,
        "topic alter __kafka_cluster --set retention.ms=1",
        "cannot be set for the cluster",
    );
    cluster.succeeds(1, create, "");

    let dir = cluster.path("backups").display().to_string();
    cluster.succeeds(1, &format!("cluster backup {dir}"), "");
    let restore = format!("cluster restore {dir} --group t/0");
    cluster.fails(1, &format!("{restore} --as t2"), "only under its own name");
    cluster.succeeds(1, &format!("{restore} --replace --yes"), "retention waits");
    cluster.fails(1, "topic delete __kafka_cluster --yes", "--accept-data-loss");
    cluster.fails(1, "topic delete __kafka_cluster --dry-run", "--accept-data-loss");
    cluster.succeeds(1, "topic delete __kafka_cluster --dry-run --accept-data-loss", "would be");
}

/// Goal: no topic loses its endless retention with the cluster's default that gave it, whichever cluster a backup meets.
#[test]
fn the_clusters_defaults_follow_a_restored_topic_and_keep_their_holder() {
    let (mut old, mut other, mut new) = (Cluster::new(), Cluster::new(), Cluster::new());
    let backups = old.path("backups").display().to_string();
    for cluster in [&mut old, &mut other, &mut new] {
        cluster.start(1, &[1]);
    }
    old.succeeds(1, "kafka user set ada", "");
    old.succeeds(1, "topic create t --voters 1 --kind kafka", "");
    old.fails(1, "topic alter __kafka_cluster --set log.retention.ms=never", "must be");
    old.fails(1, "topic alter __kafka_cluster --set default.replication.factor=2", "has 1");
    old.succeeds(1, "topic alter __kafka_cluster --set log.retention.ms=-1", "");
    old.fails(1, "topic delete __kafka_cluster --accept-data-loss", "defaults log.retention.ms");
    old.succeeds(1, &format!("cluster backup {backups}"), "");

    other.succeeds(1, &format!("cluster restore {backups} --group t"), "");
    other.succeeds(1, "topic describe t --json", r#""retention.ms":"-1""#);
    new.succeeds(1, &format!("cluster restore {backups}"), "");
    new.succeeds(1, "topic describe __kafka_cluster --json", r#""log.retention.ms":"-1""#);

    old.succeeds(1, "topic alter __kafka_cluster --set log.retention.ms=1000", "");
    old.succeeds(1, &format!("cluster restore {backups} --replace --yes"), "");
    old.succeeds(1, "topic describe t --json", r#""retention.ms":"-1""#);

    old.succeeds(1, &format!("cluster backup {backups}-own"), "");
    old.succeeds(1, "topic alter t --unset retention.ms", "");
    old.succeeds(1, &format!("cluster restore {backups}-own --group t --replace --yes"), "");
    old.succeeds(1, "topic describe t --json", r#""retention.ms":"-1""#);

    let mut busy = Cluster::new();
    busy.start(1, &[1]);
    busy.succeeds(1, "kafka user set bob", "");
    busy.succeeds(1, "topic create other --voters 1 --kind kafka", "");
    busy.succeeds(1, "topic alter __kafka_cluster --set log.retention.bytes=-7", "");
    busy.succeeds(1, &format!("cluster restore {backups} --replace --yes"), "");
    for kept in [r#""log.retention.bytes":"-7""#, r#""log.retention.ms":"604800000""#] {
        busy.succeeds(1, "topic describe __kafka_cluster --json", kept);
    }
    busy.succeeds(1, "topic describe t --json", r#""retention.ms":"-1""#);
}
