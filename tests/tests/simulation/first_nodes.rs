//! Goal: a new cluster that is ready survives the loss of any disk, and a node that was left out stays out until it is added.
//! Method: scripted runs in virtual time.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use polyraft::backup::{self, BackupOptions, RestoreOptions};
use polyraft::test_hooks::{Step, StoreHooks};
use polyraft::{Bytes, GroupId, Node, NodeId, REGISTRY_GROUP};
use polyraft_core::ports::StorageError;
use polyraft_tests::harness::ledger::{command, counts};
use polyraft_tests::harness::memory_node::{
    MemoryCluster, MemoryOptions, NodeRemains, Threads, address, settings, simulate, wait_until,
};
use tokio::time::sleep;

const DEADLINE: Duration = Duration::from_secs(90);
const GROUP: GroupId = GroupId::new(1);

/// These nodes start with files that list nodes 1 to 3, and ask for one group.
async fn start(nodes: &[u64]) -> MemoryCluster {
    let mut options = MemoryOptions::new(Threads::One, 1);
    options.settings = settings(Duration::from_millis(100), 2, 10);
    options.weather.delay = Duration::from_millis(20);
    options.bootstraps_by_consent = true;
    let mut cluster = MemoryCluster::start(0, options);
    cluster.list(3);
    nodes.iter().for_each(|id| cluster.restart(*id, NodeRemains::default()));
    cluster.create_group(GROUP).await;
    cluster
}

/// Asks for a registry as the binary does.
async fn bootstrap_registry(node: Node) {
    while node.found_registry().await.is_err() {
        sleep(Duration::from_millis(500)).await;
    }
}

#[test]
fn the_first_node_may_be_lost_as_soon_as_any_node_is_ready() {
    simulate(async {
        let mut cluster = start(&[1, 2, 3]).await;
        for node in &cluster.nodes {
            actix::spawn(bootstrap_registry(node.api.clone()));
        }
        let is_ready = || cluster.nodes.iter().any(|node| node.api.unready().is_empty());
        wait_until("a ready node", DEADLINE, is_ready).await;
        cluster.crash_node(1).await;
        sleep(Duration::from_secs(10)).await;
        cluster.node(2).api.ensure_group("later").await.expect("the registry has a quorum");
        cluster.stop().await;
    });
}

/// A disk that takes no commit while this is set.
struct IsFull(AtomicBool);

impl StoreHooks for IsFull {
    fn before(&self, step: Step, _: &dyn Fn() -> GroupId) -> Result<(), StorageError> {
        let is_refused = step == Step::Commit && self.0.load(Relaxed);
        if is_refused { Err(StorageError::Full { what: "the test's disk".into() }) } else { Ok(()) }
    }
}

#[test]
fn a_first_node_that_is_slow_to_store_its_group_keeps_its_replica() {
    simulate(async {
        let (mut cluster, is_full) = (start(&[1, 2]).await, Arc::new(IsFull(true.into())));
        let hooks = is_full.clone();
        cluster.options.stores = Arc::new(move |_| hooks.clone());
        cluster.restart(3, NodeRemains::default());
        let slow = cluster.node(3);
        slow.create_group(GROUP, &[1, 2, 3].map(NodeId::new)).await.unwrap();
        for node in &cluster.nodes {
            actix::spawn(bootstrap_registry(node.api.clone()));
        }
        sleep(Duration::from_secs(20)).await;
        assert!(!slow.cell(GROUP).is_stored());
        assert!(slow.api.metadata().groups().contains_key(&GROUP));
        is_full.0.store(false, Relaxed);
        slow.api.ready(DEADLINE).await.expect("its disk has room");
        slow.propose(GROUP, command(1), DEADLINE).await.unwrap();
        sleep(DEADLINE).await;
        let (metadata, own) = (slow.api.metadata(), slow.status(GROUP).unwrap().replica);
        assert!(
            slow.parts.apart().is_empty() && metadata.groups()[&GROUP].replicas.contains_key(&own)
        );
        let changed_at = cluster.node(1).status(GROUP).unwrap().configuration.index;
        assert_eq!(changed_at.get(), 0, "a member was replaced");
        cluster.stop().await;
    });
}

#[test]
fn a_registry_that_is_lost_before_it_has_grown_is_reported_and_the_data_is_saved() {
    simulate(async {
        backup::transfer::block_in_place();
        let (mut cluster, dir) = (start(&[1, 2, 3]).await, tempfile::tempdir().unwrap());
        for node in &cluster.nodes {
            actix::spawn(bootstrap_registry(node.api.clone()));
        }
        wait_until("news of a registry", DEADLINE, || cluster.node(2).api.has_registry()).await;
        cluster.crash_node(1).await;
        cluster.node(2).propose(GROUP, command(1), DEADLINE).await.unwrap();
        // It forgets what it has read of the registry.
        let remains = cluster.crash_node(2).await;
        cluster.restart(2, remains);
        sleep(Duration::from_secs(15)).await;
        let survivor = cluster.node(2).api.clone();
        let health = survivor.health().await;
        assert!(health.registry.is_none() && !health.groups[&REGISTRY_GROUP].has_quorum);
        assert!(!survivor.unready().is_empty());
        let taken = survivor.backup(&dir, BackupOptions::default()).await.unwrap();
        assert_eq!(taken.manifest.missing[0].title, "(registry)");
        let refused = survivor.restore(&dir, RestoreOptions::default()).await.unwrap_err();
        assert!(refused.to_string().contains("no replica of the registry"), "{refused}");
        cluster.stop().await;

        let cluster = start(&[1, 2, 3]).await;
        for node in &cluster.nodes {
            actix::spawn(bootstrap_registry(node.api.clone()));
        }
        let new = cluster.node(1);
        new.api.ready(DEADLINE).await.unwrap();
        let mut pruning = BackupOptions::default();
        pruning.keep = 1.try_into().ok();
        let hiding = new.api.backup(&dir, pruning.clone()).await.unwrap_err();
        assert!(hiding.to_string().contains("is not restored"), "{hiding}");
        let mut options = RestoreOptions::default();
        options.accept_missing = true;
        new.api.restore(&dir, options).await.unwrap();
        assert_eq!(counts(&new.read(GROUP, Bytes::new(), DEADLINE).await.unwrap()), [(1, 1)]);
        // Backups are named by their time, and this cluster's clock has begun anew.
        sleep(Duration::from_secs(60)).await;
        new.api.backup(&dir, pruning).await.unwrap();
        assert!(taken.dir.exists());
        cluster.stop().await;
    });
}

#[test]
fn a_left_out_node_is_remembered_and_joins_when_it_is_added() {
    simulate(async {
        let (mut cluster, lowest) = (start(&[2]).await, NodeId::new(1));
        cluster.node(2).api.found_without([lowest]).expect("it has not answered");
        sleep(Duration::from_secs(1)).await;
        let remains = cluster.crash_node(2).await;
        cluster.restart(2, remains);
        cluster.restart(3, NodeRemains::default());
        cluster.node(3).create_group(GROUP, &[1, 2, 3].map(NodeId::new)).await.unwrap();
        let second = cluster.node(2).started().await.clone();
        second.ready(DEADLINE).await.expect("the registry needs no left-out node");
        assert!(!second.metadata().nodes().contains_key(&lowest));

        cluster.restart(1, NodeRemains::default());
        second.add_node(lowest, address(lowest)).await.unwrap();
        cluster.node(1).started().await.ready(DEADLINE).await.expect("it was added");
        let votes = |group| {
            cluster.node(1).status(group).is_some_and(|it| it.configuration.voters.len() == 3)
        };
        wait_until("its replicas", DEADLINE, || votes(GROUP) && votes(REGISTRY_GROUP)).await;
        cluster.node(1).propose(GROUP, command(1), DEADLINE).await.unwrap();
        cluster.stop().await;
    });
}
