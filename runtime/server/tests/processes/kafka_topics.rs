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
    cluster.fails(1, "topic alter __kafka_cluster --set retention.ms=1", "no other");
    cluster.succeeds(1, create, "");

    let dir = cluster.path("backups").display().to_string();
    cluster.succeeds(1, &format!("cluster backup {dir}"), "");
    let restore = format!("cluster restore {dir} --group t/0");
    cluster.fails(1, &format!("{restore} --as t2"), "only under its own name");
    cluster.succeeds(1, &format!("{restore} --replace --yes"), "retention waits");
    cluster.fails(1, "topic delete __kafka_cluster --yes", "--accept-data-loss");
}
