//! Goal: a held cluster version rises only at an operator's request. Method: scripted runs in virtual time. The workload
//! `topics` holds the version under faults.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use polyraft::recovery::Fate;
use polyraft::{NodeId, RegistryRefusal};
use polyraft_actors::control::registry_client;
use polyraft_core::cluster::cluster_version::{NEWEST, WITH_DIGESTS};
use polyraft_core::cluster::registry::Command;
use polyraft_core::wire::heartbeat_wire::{HeartbeatFrame, is_heartbeat_frame};
use polyraft_tests::harness::ledger::command;
use polyraft_tests::harness::memory_node::{
    MemoryCluster, MemoryOptions, Threads, settings, simulate, wait_until,
};

const DEADLINE: Duration = Duration::from_secs(90);
const HELD: u32 = NEWEST - 1;

fn held() -> MemoryOptions {
    let mut options = MemoryOptions::new(Threads::One, 1);
    options.settings = settings(Duration::from_millis(100), 2, 10);
    options.settings.hold_version = Some(HELD);
    options
}

/// All nodes reach this version, and still have it a while later.
async fn settles_at(cluster: &MemoryCluster, version: u32) {
    let all_have_it = || cluster.nodes.iter().all(|node| node.api.cluster_version() == version);
    wait_until("the cluster version", DEADLINE, all_have_it).await;
    tokio::time::sleep(Duration::from_secs(20)).await;
    assert!(all_have_it(), "it has not stayed at {version}");
}

#[test]
fn a_single_node_holds_the_version_before_and_after_it_has_a_registry() {
    simulate(async {
        let mut cluster = MemoryCluster::start(1, held());
        let node = cluster.node(1).started().await.clone();
        settles_at(&cluster, HELD).await;
        assert!(!node.has_registry());
        node.ensure_group("orders").await.unwrap();
        settles_at(&cluster, HELD).await;
        for _repeated in 0..2 {
            assert_eq!(node.upgrade().raise_version().await, Ok(NEWEST));
        }
        settles_at(&cluster, NEWEST).await;
        // The setting is still there, and lowers nothing.
        let remains = cluster.crash_node(1).await;
        cluster.restart(1, remains);
        settles_at(&cluster, NEWEST).await;
        cluster.stop().await;
    });
}

#[test]
fn the_version_rises_by_itself_when_the_last_hold_is_gone() {
    simulate(async {
        let mut cluster = MemoryCluster::start(3, held());
        cluster.node(1).started().await.ensure_group("orders").await.unwrap();
        cluster.options.settings.hold_version = None;
        for id in 1..=3 {
            settles_at(&cluster, HELD).await;
            let holders = (id..=3).map(|id| (NodeId::new(id), HELD));
            assert_eq!(cluster.node(1).api.upgrade().holds(), holders.collect());
            let remains = cluster.crash_node(id).await;
            cluster.restart(id, remains);
        }
        settles_at(&cluster, NEWEST).await;
        cluster.stop().await;
    });
}

/// The node may have gone back to an earlier release.
#[test]
fn a_restarted_node_counts_as_upgraded_only_after_a_new_heartbeat() {
    simulate(async {
        let restarted = NodeId::new(3);
        let is_muted = Arc::new(AtomicBool::new(false));
        let mut options = held();
        let mutes = is_muted.clone();
        options.rewrite = Arc::new(move |from, _, frame| {
            let is_lost = mutes.load(Relaxed) && from == restarted && is_heartbeat_frame(&frame);
            (!is_lost).then_some(frame)
        });
        let mut cluster = MemoryCluster::start(3, options);
        let node = cluster.node(1).started().await.clone();
        node.ensure_group("orders").await.unwrap();
        settles_at(&cluster, HELD).await;
        is_muted.store(true, Relaxed);
        let remains = cluster.crash_node(3).await;
        cluster.restart(3, remains);
        settles_at(&cluster, HELD).await;
        assert!(node.links().iter().all(|link| link.connected));
        let refusal = RegistryRefusal::OlderNode(restarted);
        assert_eq!(node.upgrade().raise_version().await, Err(refusal.into()));
        is_muted.store(false, Relaxed);
        settles_at(&cluster, HELD).await;
        assert_eq!(node.upgrade().raise_version().await, Ok(NEWEST));
        cluster.stop().await;
    });
}

#[test]
fn a_node_stops_serving_in_a_cluster_of_a_later_version() {
    simulate(async {
        let cluster = MemoryCluster::start(1, held());
        let node = cluster.node(1).started().await;
        let orders = node.ensure_group("orders").await.unwrap();
        let raise = Command::RaiseVersion { version: NEWEST + 1, nodes: [node.id()].into() };
        registry_client::insist(&cluster.node(1).parts, raise).await.unwrap();
        let says_why = || node.unready().iter().any(|why| why.ends_with("upgrade this node"));
        wait_until("the node to leave service", DEADLINE, says_why).await;
        orders.read("").await.expect_err("it may misread the rows");
        cluster.stop().await;
    });
}

/// Node 2 announces a release without the scrub. Nodes 1 and 2 are each the last survivor of one group.
#[test]
fn a_quorum_that_is_lost_during_an_upgrade_is_recovered_unverified() {
    simulate(async {
        let [new, old, dead] = [1, 2, 3].map(NodeId::new);
        let version = WITH_DIGESTS - 1;
        let mut options = held();
        options.settings.hold_version = Some(version);
        options.rewrite = Arc::new(move |from, _, frame| {
            if from != old || !is_heartbeat_frame(&frame) {
                return Some(frame);
            }
            Some(HeartbeatFrame { version, ..HeartbeatFrame::decode(frame).unwrap() }.encode())
        });
        let mut cluster = MemoryCluster::start(3, options);
        let node = cluster.node(1).started().await.clone();
        node.ensure_group("orders").await.unwrap();
        settles_at(&cluster, version).await;
        node.add_group("on-new", [new, dead]).await.unwrap();
        node.add_group("on-old", [old, dead]).await.unwrap();
        settles_at(&cluster, version).await;
        cluster.crash_node(dead.get()).await;
        settles_at(&cluster, version).await;

        let plan = node.plan_recovery([dead], []).await.unwrap();
        let done = node.recover(&plan).await.unwrap();
        for told in [plan, done] {
            let survivors = told.groups.iter().map(|group| match &group.fate {
                Fate::Recovered(survivor) => (survivor.node, survivor.is_unverified),
                other => panic!("{other:?}"),
            });
            assert_eq!(Vec::from_iter(survivors), [(1, false), (2, true)]);
        }
        settles_at(&cluster, version).await;
        node.group("on-old").unwrap().with_deadline(DEADLINE).propose(command(1)).await.unwrap();
        cluster.stop().await;
    });
}
