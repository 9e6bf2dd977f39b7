//! Goal: no operator's step loses data, and no signal misleads. Method: real nodes over QUIC and LMDB, with directories that
//! are copied, restored and wiped.

use std::fs;
use std::sync::Arc;

use polyraft::{
    Change, ClusterConfig, ClusterConfigBuilder, GroupId, GroupSpec, Health, Node, NodeConfig,
    NodeId, REGISTRY_GROUP, RegistryError, RegistryRefusal, Risk,
};
use polyraft_actors::link::link_events::LinkEvents;
use polyraft_core::cluster::bootstrap::LISTEN;
use polyraft_core::cluster::fence::NodeFence;
use polyraft_core::ports::{Caller, TransportEvents};
use polyraft_tests::harness::cluster::{
    Cluster, DEADLINE, Machines, Shape, insist, wait_for, wait_until,
};
use polyraft_tests::harness::machines::{Ledger, add, count_of, number};
use polyraft_tests::harness::memory_node::{MemoryCluster, MemoryOptions, Threads, simulate};
use polyraft_tests::harness::stale_disks::{
    back_up, diverge, meet_all, restore, restore_an_older_copy,
};

fn ledgers() -> Machines {
    Arc::new(|_, _| Box::new(Ledger::new(Arc::default())))
}

async fn ready(node: &Node) {
    let until = tokio::time::Instant::now() + DEADLINE;
    while let Some(why) = node.unready().first() {
        assert!(tokio::time::Instant::now() < until, "node {}: {why}", node.id());
        tokio::time::sleep(std::time::Duration::from_millis(5)).await;
    }
}

/// Whether a linearizable read through this node finds the key in group 1.
async fn has(node: &Node, key: &str) -> bool {
    let read = || async { node.group("g1")?.read(count_of(key)).await.ok() };
    number(&wait_for(DEADLINE, "a read", read).await) > 0
}

/// Node 3 finds out that it is stale, serves nothing, and returns at its next start with what it had lost.
async fn is_fenced_and_returns(cluster: &mut Cluster) {
    wait_until(DEADLINE, "a fence", || cluster.node(3).fenced().is_some()).await;
    assert!(cluster.node(3).unready()[0].contains("older copy"));
    let risks = cluster.node(3).health().await.risks_without(&[NodeId::new(9)].into());
    assert_eq!(risks, [Risk::NotJoined { node: NodeId::new(3) }], "it knows only the past");
    let is_out = || cluster.group(3, 1).status().health != Health::Healthy;
    wait_until(DEADLINE, "its group to leave service", is_out).await;
    assert!(cluster.group(3, 1).read_stale(count_of("late")).await.is_err());
    wait_until(DEADLINE, "the fence's file", || cluster.data_dir(3).join("fenced").exists()).await;
    cluster.stop(3).await;
    cluster.start_node(3).await;
    wait_for(DEADLINE, "a registry", || async { cluster.node(1).found_registry().await.ok() })
        .await;
    ready(cluster.node(3)).await;
    let status = cluster.group(3, 1).status();
    assert!(status.configuration.voters.contains(&status.replica), "ready before it votes");
    assert!(has(cluster.node(3), "late").await);
    assert!(cluster.data_dir(3).join("stale-1/identity").exists(), "nothing is deleted");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_older_copy_is_refused_however_often_it_was_started() {
    let mut cluster = Cluster::start(Shape::new(3, 1).with_proxies()).await;
    restore_an_older_copy(&mut cluster).await;
    cluster.isolate(3, true);
    for _ in 0..3 {
        cluster.start_node(3).await;
        cluster.stop(3).await;
    }
    cluster.isolate(3, false);
    cluster.start_node(3).await;
    is_fenced_and_returns(&mut cluster).await;
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_snapshot_of_a_node_in_its_first_incarnation_is_refused() {
    let mut cluster = Cluster::start(Shape::new(3, 1)).await;
    meet_all(&cluster, 3).await;
    // The copy below is not atomic, so it must not meet the change of formats.
    cluster.wait_for_digests().await;
    insist(&cluster.group(3, 1), add("early")).await;
    let heard = |cluster: &Cluster| {
        cluster.node(1).parts().register.seen(NodeId::new(3)).map_or(0, |seen| seen.sequence)
    };
    back_up(&cluster, 3);
    // Far enough that node 1 has heard of records from after the snapshot.
    let before = heard(&cluster);
    while heard(&cluster) < before + 30 {
        insist(&cluster.group(3, 1), add("late")).await;
    }
    cluster.stop(3).await;
    restore(&cluster, 3);
    cluster.start_node(3).await;
    is_fenced_and_returns(&mut cluster).await;
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_that_contradicts_its_leader_leaves_service_and_keeps_its_data() {
    let mut cluster = Cluster::start(Shape::new(3, 1)).await;
    diverge(&mut cluster).await;
    let is_told =
        |cluster: &Cluster| cluster.node(3).unready().iter().any(|why| why.contains("contradicts"));
    wait_until(DEADLINE, "the divergence", || is_told(&cluster)).await;
    assert!(cluster.group(3, 1).read_stale(count_of("lost")).await.is_err());
    wait_until(DEADLINE, "the fence's file", || cluster.data_dir(3).join("fenced").exists()).await;
    let replica = cluster.group(3, 1).status().replica;
    cluster.stop_all().await;
    cluster.start_node(3).await;
    wait_until(DEADLINE, "the same without its leader", || is_told(&cluster)).await;
    assert_eq!(cluster.group(3, 1).status().replica, replica);
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_whose_files_are_deleted_acknowledges_no_more() {
    let mut cluster = Cluster::start(Shape::new(1, 1)).await;
    fs::remove_dir_all(cluster.data_dir(1).join("log")).expect("it is there");
    let names_it = |why: &String| why.contains("faulted: ") && why.contains("data.mdb was deleted");
    let is_told = || cluster.node(1).unready().iter().any(names_it);
    wait_until(DEADLINE, "the loss to be noticed", is_told).await;
    assert!(cluster.group(1, 1).propose(add("into nothing")).await.is_err());
    cluster.stop_all().await;
}

/// Starts a node of `cluster` with a file that lists `listed`, and these groups.
async fn start_with(cluster: &Cluster, node: u64, listed: &[u64], groups: &[GroupSpec]) -> Node {
    let mut file = ClusterConfig::builder("test").profile(polyraft::Profile::Dev);
    for other in listed {
        file = file.node(NodeId::new(*other), cluster.address(*other).to_string());
    }
    start_from(cluster, node, groups.iter().cloned().fold(file, |file, group| file.group(group)))
        .await
}

async fn start_from(cluster: &Cluster, node: u64, file: ClusterConfigBuilder) -> Node {
    let config = NodeConfig::builder()
        .cluster(file)
        .node_id(NodeId::new(node))
        .data_dir(cluster.data_dir(node))
        .listen(cluster.address(node))
        .tls(cluster.tls(node));
    let machine = |_: &GroupSpec| Box::new(Ledger::new(Arc::default())) as _;
    Node::start(config.build().expect("a valid file"), machine).await.expect("it starts")
}

fn first_group() -> [GroupSpec; 1] {
    [GroupSpec::new(GroupId::new(1), "g1")]
}

/// One node that has grown to three; its file still lists nobody else. Node 1 is stopped and wiped. Returns the others.
async fn grow_and_wipe_the_first(cluster: &Cluster) -> Vec<Node> {
    let first = start_with(cluster, 1, &[1], &first_group()).await;
    ready(&first).await;
    insist(&first.group("g1").expect("it is configured"), add("early")).await;
    let mut others = Vec::new();
    for node in [2, 3] {
        first
            .add_node(NodeId::new(node), cluster.address(node).to_string())
            .await
            .expect("a new id");
        others.push(start_with(cluster, node, &[1, node], &[]).await);
    }
    let is_spare = || async {
        first.health().await.risks_without(&[first.id()].into()).is_empty().then_some(())
    };
    wait_for(DEADLINE, "the check to pass", is_spare).await;
    assert!(others[0].health().await.nodes[&first.id()].would_bootstrap);
    first.stop().await;
    fs::remove_dir_all(cluster.data_dir(1)).expect("it has stopped");
    others
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_blank_node_that_has_bootstrapped_beside_its_cluster_stops_serving() {
    let cluster = Cluster::prepare(Shape::new(3, 1), ledgers()).await;
    for other in grow_and_wipe_the_first(&cluster).await {
        other.stop().await;
    }
    let first = start_with(&cluster, 1, &[1], &first_group()).await;
    ready(&first).await;
    let others =
        [start_with(&cluster, 2, &[1, 2], &[]).await, start_with(&cluster, 3, &[1, 3], &[]).await];
    wait_until(DEADLINE, "a fence", || first.fenced().is_some()).await;
    assert!(first.unready()[0].contains("bootstrapped a second cluster"));
    assert!(has(&others[0], "early").await);
    first.stop().await;
    let again = start_with(&cluster, 1, &[1], &first_group()).await;
    assert!(again.fenced().is_some(), "a restart changes nothing");
    for node in others.into_iter().chain([again]) {
        node.stop().await;
    }
}

/// Node 1, whose file lists nobody else, and sets `explicit_bootstrap`.
async fn start_explicit(cluster: &Cluster) -> Node {
    let [group] = first_group();
    let file = ClusterConfig::builder("test").profile(polyraft::Profile::Dev).group(group);
    let file = file.node(NodeId::new(1), cluster.address(1).to_string());
    start_from(cluster, 1, file.explicit_bootstrap(true)).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_blank_node_with_an_explicit_bootstrap_waits_for_its_cluster() {
    let cluster = Cluster::prepare(Shape::new(3, 1), ledgers()).await;
    let word = cluster.data_dir(1).join("serve-alone");
    fs::create_dir_all(cluster.data_dir(1)).and_then(|()| fs::write(&word, "")).expect("space");
    for _ in 0..2 {
        let first = start_explicit(&cluster).await;
        wait_until(DEADLINE, "the newest formats", || first.has_digests()).await;
        assert!(!word.exists());
        first.stop().await;
    }
    for other in grow_and_wipe_the_first(&cluster).await {
        other.stop().await;
    }
    let mut starting = Box::pin(start_explicit(&cluster));
    assert!(tokio::time::timeout(2 * LISTEN, &mut starting).await.is_err(), "it has bootstrapped");
    let others =
        [start_with(&cluster, 2, &[1, 2], &[]).await, start_with(&cluster, 3, &[1, 3], &[]).await];
    let first = starting.await;
    assert!(has(&first, "early").await && first.fenced().is_none());
    for node in others.into_iter().chain([first]) {
        node.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_copy_from_before_the_cluster_grew_is_fenced_by_those_that_call() {
    let cluster = Cluster::prepare(Shape::new(3, 1), ledgers()).await;
    let alone = start_with(&cluster, 1, &[1], &first_group()).await;
    ready(&alone).await;
    alone.stop().await;
    back_up(&cluster, 1);
    let others = grow_and_wipe_the_first(&cluster).await;
    fs::create_dir(cluster.data_dir(1)).expect("it was wiped");
    restore(&cluster, 1);
    let first = start_with(&cluster, 1, &[1], &first_group()).await;
    wait_until(DEADLINE, "a fence", || first.fenced().is_some()).await;
    assert!(first.unready()[0].contains("older copy"), "{:?}", first.unready());
    for node in others.into_iter().chain([first]) {
        node.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_could_serve_a_group_alone_waits_for_its_cluster_at_the_start() {
    let mut cluster = Cluster::start(Shape::new(3, 1)).await;
    cluster.node(1).add_group("s", [NodeId::new(3)]).await.expect("a new name");
    let is_there = || {
        cluster.node(3).group("s").is_some_and(|it| it.is_here() && it.status().leader.is_some())
    };
    wait_until(DEADLINE, "its replica", is_there).await;
    cluster.stop_all().await;
    let began = std::time::Instant::now();
    cluster.start_node(3).await;
    assert!(began.elapsed() >= LISTEN, "the cluster may have removed it");
    let group = cluster.node(3).group("s").expect("it is stored");
    let brief = group.with_deadline(LISTEN / 4);
    assert!(brief.propose(add("early")).await.is_err_and(|error| !error.may_have_committed()));
    assert!(brief.read(count_of("early")).await.is_err());
    assert!(cluster.node(3).unready().iter().any(|why| why.contains("`serve-alone`")));
    assert!(cluster.node(3).fitness().outage(group.id()).is_some());
    let word = cluster.data_dir(3).join("serve-alone");
    fs::write(&word, "").expect("the folder is there");
    insist(&group, add("alone")).await;
    assert!(!word.exists(), "it counts once");

    cluster.stop_all().await;
    cluster.start_node(3).await;
    cluster.start_node(1).await;
    insist(&cluster.node(3).group("s").expect("it is stored"), add("with a peer")).await;
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_minority_of_the_nodes_does_not_let_a_group_be_served_alone() {
    let mut cluster = Cluster::start(Shape::new(4, 1)).await;
    cluster.node(1).add_group("s", [NodeId::new(4)]).await.expect("a new name");
    let is_whole = || async {
        let health = cluster.node(4).health().await;
        let is_there = cluster.node(4).group("s").is_some_and(|it| it.is_here());
        (is_there && health.groups.get(&REGISTRY_GROUP)?.live.len() == 4).then_some(())
    };
    wait_for(DEADLINE, "a registry on all nodes", is_whole).await;
    cluster.stop_all().await;
    cluster.start_node(3).await;
    cluster.start_node(4).await;
    let is_linked = || cluster.node(4).links().iter().any(|link| link.connected);
    wait_until(DEADLINE, "a link", is_linked).await;
    let group = cluster.node(4).group("s").expect("it is stored");
    assert!(group.with_deadline(LISTEN).propose(add("early")).await.is_err());
    cluster.start_node(2).await;
    insist(&group, add("with most nodes")).await;
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_blank_node_listens_longer_while_packets_come_for_an_earlier_process() {
    let cluster = Cluster::prepare(Shape::new(1, 1), ledgers()).await;
    let (peer, to) =
        (std::net::UdpSocket::bind("127.0.0.1:0").expect("a port"), cluster.address(1));
    // The first byte is that of a QUIC packet of an established connection.
    let sending = tokio::spawn(async move {
        while peer.send_to(&[0x41; 64], to).is_ok() {
            tokio::time::sleep(std::time::Duration::from_millis(20)).await;
        }
    });
    let began = std::time::Instant::now();
    let node = start_with(&cluster, 1, &[1], &first_group()).await;
    assert!(began.elapsed() > 2 * LISTEN);
    sending.abort();
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_removal_is_refused_with_what_it_would_cost() {
    let mut cluster = Cluster::start(Shape::new(3, 1)).await;
    cluster.node(1).found_registry().await.expect("all nodes answer");
    // While the registry still takes voters in, one of them is behind now and then.
    let is_whole = || async {
        let health = cluster.node(1).health().await;
        let whole = health.groups.values().filter(|group| group.live.len() == 3).count();
        (whole == 2 && health.registry?.open_changes() == 0).then_some(())
    };
    wait_for(DEADLINE, "the registry on every node", is_whole).await;
    let node = NodeId::new(3);
    let only_runs = || async {
        let risks = cluster.node(1).risks_of(&Change::RemoveNode { node, is_dead: true }).await;
        (risks.ok()? == [Risk::NodeRuns { node }]).then_some(())
    };
    wait_for(DEADLINE, "no risk but that the node runs", only_runs).await;
    cluster.stop(2).await;
    let is_missed =
        || async { (!cluster.node(1).health().await.nodes[&NodeId::new(2)].is_up).then_some(()) };
    wait_for(DEADLINE, "node 2 to be missed", is_missed).await;
    let refused = cluster.node(1).remove_node(node, false).await.expect_err("node 2 is down");
    assert!(matches!(refused, RegistryError::AtRisk(_)), "{refused}");
    assert!(refused.to_string().contains("\"g1\" would have no quorum"), "{refused}");
    cluster.stop(3).await;
    let unconfirmed =
        || async { Some(cluster.node(1).health().await).filter(|it| !it.is_confirmed) };
    let health = wait_for(DEADLINE, "the leader's lease to end", unconfirmed).await;
    assert!(health.age.is_some());
    assert!(health.groups.values().all(|group| !group.has_quorum) && health.groups.len() == 2);
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_name_is_not_given_again_while_its_removed_group_could_serve() {
    let (mut cluster, third) = (Cluster::start(Shape::new(3, 1)).await, NodeId::new(3));
    let group = cluster.node(1).add_group("s", [third]).await.expect("a new name");
    let is_whole = || async {
        cluster.node(1).health().await.groups.values().all(|g| g.live == g.asked).then_some(())
    };
    wait_for(DEADLINE, "every replica", is_whole).await;
    cluster.stop(3).await;
    wait_for(DEADLINE, "its removal", || async { cluster.node(1).remove_group(group).await.ok() })
        .await;
    let refused = RegistryRefusal::BeingDeleted(third).into();
    assert_eq!(cluster.node(2).add_group("s", []).await, Err(refused));
    cluster.start_node(3).await;
    wait_for(DEADLINE, "the name", || async { cluster.node(1).add_group("s", []).await.ok() })
        .await;
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_without_groups_get_a_registry_and_add_one() {
    for nodes in [1, 3] {
        let mut cluster = Cluster::start(Shape::new(nodes, 0)).await;
        cluster.node(nodes).add_group("g1", []).await.expect("no group is needed for it");
        let group = cluster.node(1).find_group("g1").await.expect("the registry answers");
        insist(&group.expect("every node knows it at once"), add("first")).await;
        assert!(cluster.node(1).find_group("g2").await.expect("it answers").is_none());
        cluster.stop_all().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_holds_no_group_serves_those_of_others() {
    let cluster = Cluster::prepare(Shape::new(3, 0), ledgers()).await;
    let groups = [GroupSpec::new(GroupId::new(1), "g1").on([2, 3].map(NodeId::new))];
    let mut nodes = Vec::new();
    for node in 1..=3 {
        nodes.push(start_with(&cluster, node, &[1, 2, 3], &groups).await);
    }
    wait_for(DEADLINE, "a registry", || async { nodes[0].found_registry().await.ok() }).await;
    let found = || async { nodes[0].find_group("g1").await.ok().flatten() };
    insist(&wait_for(DEADLINE, "the group", found).await, add("through node 1")).await;
    ready(&nodes[0]).await;
    for node in nodes {
        node.stop().await;
    }
}

/// Goal: new members do not fence a first member that has missed their addition. Method: nodes in memory, and two callers.
#[test]
fn callers_that_know_nothing_of_a_node_count_only_while_it_reaches_its_own_peers() {
    simulate(async {
        let cluster = MemoryCluster::start(3, MemoryOptions::new(Threads::One, 1));
        cluster.create_group(GroupId::new(1)).await;
        let (first, parts) = (NodeId::new(1), cluster.node(3).parts.clone());
        cluster.network.disconnect(first, parts.node);
        let events = LinkEvents::new(parts.node, parts.directory.clone(), parts.clock.clone());
        for node in [4, 5].map(NodeId::new) {
            let (address, has_groups) = ("n:1".to_owned(), true);
            events.on_caller(Caller { node, address, has_groups, knows: None, knows_later: false });
        }
        tokio::time::sleep(10 * LISTEN).await;
        assert_eq!(parts.fencing.of_node(), None, "node 1 may have added them");
        cluster.network.reconnect(first, parts.node);
        tokio::time::sleep(10 * LISTEN).await;
        let fence = NodeFence::FoundedBeside { by: NodeId::new(4) };
        assert_eq!(parts.fencing.of_node(), Some(fence), "no peer knows of them");
        cluster.stop().await;
    });
}
