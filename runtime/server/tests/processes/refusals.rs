//! What commands say when they cannot do what was asked, or when it costs more than it seems to.

use std::net::TcpListener;
use std::time::{Duration, Instant};

use crate::cluster::Cluster;

/// Method: a listener that never answers stands in for the node. A request's own limit is 25 s or more.
#[test]
fn the_timeout_bounds_the_first_request() {
    let cluster = Cluster::new();
    let _silent = TcpListener::bind(cluster.nodes[0].admin).unwrap();
    for (line, part) in [
        ("keyspace create a", "the change may be made all the same"),
        ("cluster add 2 127.0.0.1:7400", "the change may be made all the same"),
        ("cluster drain 1 --end", "the change may be made all the same"),
        ("keyspace create a b", "nothing has changed"),
        ("keyspace move a", "nothing has changed"),
        ("keyspace remove a", "nothing has changed"),
        ("cluster remove 2", "nothing has changed"),
        ("cluster drain 1", "nothing has changed"),
        ("cluster check", "no answer from"),
    ] {
        let began = Instant::now();
        cluster.fails(1, &format!("{line} --timeout 100ms"), part);
        assert!(began.elapsed() < Duration::from_secs(20), "{line}");
    }
}

#[test]
fn drains_and_removals_name_every_keyspace_that_they_concern() {
    let mut cluster = Cluster::of_three();
    cluster.with_keyspace("app", "1,2,3");
    cluster.succeeds(1, "keyspace create a b --nodes 3", "created");
    let shrunk = "keyspace \"app\": 2 of 3 replicas, on nodes 1,2";
    let said = cluster.succeeds(1, "cluster remove 3 --dry-run", shrunk);
    assert!(!said.contains("keyspace \"a\""), "it gets another node: {said}");

    cluster.succeeds(1, "cluster drain 1", "leads nothing");
    cluster.succeeds(1, "cluster drain 2", "leads nothing");
    let said = cluster.fails(1, "cluster drain 3", "other nodes are all draining");
    assert!(said.contains("nothing has changed") && cluster.state_of(3) == "member", "{said}");
    let said =
        cluster.fails(1, "cluster remove 3 --accept-data-loss", "end the drain of nodes 1,2");
    assert!(said.contains("keyspace \"a\"") && said.contains("keyspace \"b\""), "{said}");
    cluster.succeeds(1, "cluster drain 1 --end", "may lead again");
    cluster.succeeds(1, "cluster drain 2 --end", "may lead again");

    cluster.stop(3);
    let removal = "cluster remove 3 --dead --accept-data-loss --timeout 10s";
    let said = cluster.fails(1, removal, "have no quorum: bring node 3 back");
    assert!(said.contains("keyspace \"a\"") && said.contains("keyspace \"b\""), "{said}");
    cluster.succeeds(1, "keyspace remove a", "");
    cluster.succeeds(1, "keyspace remove b", "");
    cluster.succeeds(1, removal, "node 3 is removed");
    cluster.succeeds(1, "cluster status", "stops:\n  keyspace \"app\": nodes 1,2");
}

#[test]
fn a_drain_that_times_out_says_that_it_lasts() {
    let mut cluster = Cluster::new();
    cluster.start(1, &[1]);
    // The keyspace is meant for node 2 as well, which never starts.
    cluster.succeeds(1, &format!("cluster add 2 {}", cluster.layout.nodes[1].quic), "may join");
    cluster.fails(1, "cluster drain 1 --timeout 2s", "`polyraft cluster drain 1 --end`");
    assert_eq!(cluster.state_of(1), "draining");
}

#[test]
fn a_node_that_has_not_joined_calls_no_peer_down() {
    let mut cluster = Cluster::new();
    cluster.start(1, &[1]);
    cluster.succeeds(1, "cluster check --wait", "safe");
    cluster.start(2, &[1, 2]);
    let status = cluster.succeeds(2, "cluster status", "node 1: refused by the peer");
    assert!(status.contains("node 2 has not joined") && status.contains("a new id"), "{status}");
    assert!(status.contains("unknown") && !status.contains("down"), "{status}");
}
