//! What etcd's `/health` says while a keyspace can be read, but not written.

use std::time::Duration;

use polyraft_server::proto::etcdserverpb::PutRequest;

use crate::cluster::{Cluster, TOKEN};
use crate::process::{DEADLINE, POLL, ask, get, wait_for};

/// Method: the logs of both followers hang. They still answer heartbeats, so reads go on.
#[tokio::test(flavor = "multi_thread")]
async fn a_keyspace_that_takes_no_writes_is_not_healthy() {
    let (mut cluster, all) = (Cluster::new(), [1, 2, 3]);
    all.into_iter().for_each(|node| cluster.start_with_chaos(node, &all));
    let health = |node: u64, query: &str| {
        get(cluster.nodes[node as usize - 1].client, &format!("/health{query}"))
    };
    let faults = |node: u64, method, body| {
        ask((cluster.nodes[node as usize - 1].admin, TOKEN), method, "/chaos/faults", body)
    };
    all.into_iter().for_each(|node| drop(wait_for("health", || health(node, "").ok())));
    let report = cluster.report(1).await.expect("it runs");
    let keyspace = report.groups.iter().find(|group| group.name == "default");
    let leader = keyspace.and_then(|it| it.leader).unwrap_or(1);
    let followers = all.into_iter().filter(|node| *node != leader);
    let mut client = cluster.endpoint(leader);
    let put = PutRequest { key: "key".into(), ..PutRequest::default() };
    let until = std::time::Instant::now() + DEADLINE;
    for node in followers.clone() {
        faults(node, "POST", r#"{"kind":"disk","store":"log","stall":true}"#);
    }
    loop {
        // It shows the leader who is behind.
        let _ = client.put(put.clone(), Duration::from_millis(200)).await;
        let answer = health(leader, "").unwrap_or_else(|error| error.to_string());
        // On a busy machine the group may also have lost its leader.
        if answer.contains("RAFT NO WRITES") || answer.contains("RAFT NO LEADER") {
            break;
        }
        assert!(std::time::Instant::now() < until, "{answer}");
        tokio::time::sleep(POLL).await;
    }
    health(leader, "?serializable=true").expect("its replica answers");
    for node in followers {
        faults(node, "DELETE", "");
    }
    wait_for("health", || health(leader, "").ok());
}
