//! Goal: placement and metadata work in large, full and partly lost clusters. Method: scripted runs in virtual time.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use polyraft::{
    Change, MetadataError, NodeId, Placement, ProposeError, REGISTRY_GROUP, Registry, Topic,
    TopicSpec,
};
use polyraft_actors::control::maintenance;
use polyraft_core::cluster::cluster_version::WITH_MOMENTS;
use polyraft_core::maintenance::proto::call::Kind;
use polyraft_core::wire::heartbeat_wire::{HeartbeatFrame, is_heartbeat_frame};
use polyraft_tests::harness::ledger::command;
use polyraft_tests::harness::memory_node::{
    MemoryCluster, MemoryNode, MemoryOptions, NodeRemains, Threads, settings, simulate, wait_until,
};
use polyraft_tests::sim::scale::Scale;

const DEADLINE: Duration = Duration::from_secs(90);

/// A node in each of these zones, one letter each, and a settled registry.
async fn start(zones: &str) -> MemoryCluster {
    start_with(zones, |_| ()).await
}

/// The same, with other options.
async fn start_with(zones: &str, change: impl FnOnce(&mut MemoryOptions)) -> MemoryCluster {
    let mut options = MemoryOptions::new(Threads::One, 1);
    options.settings = settings(Duration::from_millis(100), 2, 10);
    change(&mut options);
    options.settings.balance.interval = Duration::from_secs(1);
    let mut cluster = MemoryCluster::start(0, options);
    cluster.list(zones.len() as u64);
    for (id, zone) in (1..).zip(zones.chars()) {
        cluster.options.settings.profile.labels.zone = zone.into();
        cluster.restart(id, NodeRemains::default());
    }
    let node = cluster.node(1).started().await;
    node.resume_balancing().await.expect("all nodes run");
    wait_until("a settled registry", DEADLINE, || node.open_changes() == 0).await;
    cluster
}

fn spec(name: &str) -> TopicSpec {
    TopicSpec::new(name, "ledger")
}

#[test]
fn the_bytes_of_one_change_do_not_grow_with_the_partitions() {
    assert_eq!(Scale { nodes: 8, partitions: vec![4, 160], voters: 3 }.run(), Ok(()));
}

#[test]
fn the_registry_survives_the_zone_of_its_first_nodes() {
    simulate(async {
        let mut cluster = start("aaaabbcc").await;
        let holders = || (1..=4).filter(|id| cluster.node(*id).status(REGISTRY_GROUP).is_some());
        let has_moved =
            || cluster.node(8).status(REGISTRY_GROUP).is_some() && holders().count() == 3;
        wait_until("a replica of the registry to move", DEADLINE, has_moved).await;
        for node in &cluster.nodes {
            node.api.read_metadata().await.unwrap();
        }
        for id in 1..=4 {
            cluster.crash_node(id).await;
        }
        cluster.node(8).api.read_metadata().await.unwrap();
        cluster.stop().await;
    });
}

#[test]
fn a_node_that_restarts_without_the_registrys_quorum_writes_to_partitions() {
    simulate(async {
        let mut cluster = start("aaaaaaaa").await;
        let [here, elsewhere, short] =
            [[6, 7, 8], [5, 6, 7], [7, 8, 4]].map(|it| it.map(NodeId::new));
        let spec = spec("t").partitions(3).min_in_sync(3).pin(0, here).pin(1, elsewhere);
        let topic = cluster.node(8).api.create_topic(spec.pin(2, short)).await.unwrap();
        let write = async |cluster: &MemoryCluster, index, in_sync| {
            let partition = || cluster.node(8).api.partition(&topic, index);
            let count = || Some(partition()?.leadership()?.in_sync().count());
            wait_until("the partition's replicas", DEADLINE, || count() == Some(in_sync)).await;
            partition().unwrap().propose(command(1)).await
        };
        for index in 0..3 {
            write(&cluster, index, 3).await.unwrap();
        }
        for id in 1..=4 {
            cluster.crash_node(id).await;
        }
        let remains = cluster.crash_node(8).await;
        let is_noticed =
            || (5..=7).all(|id| cluster.node(id).api.leadership(REGISTRY_GROUP).is_none());
        wait_until("the registry to lose its leader", DEADLINE, is_noticed).await;
        cluster.restart(8, remains);
        write(&cluster, 0, 3).await.unwrap();
        write(&cluster, 1, 3).await.unwrap();
        let refused = write(&cluster, 2, 2).await;
        assert!(matches!(refused, Err(ProposeError::NotEnoughReplicas { .. })), "{refused:?}");
        cluster.stop().await;
    });
}

/// The registry names five replicas. Two of them are on nodes that are down, and have never voted.
#[test]
fn replicas_that_do_not_vote_hold_no_write_without_the_registrys_quorum() {
    simulate(async {
        let mut cluster = start("aaaaaaaa").await;
        let spec = spec("t").pin(0, [5, 6, 7].map(NodeId::new));
        let topic = cluster.node(8).api.create_topic(spec).await.unwrap();
        tokio::time::sleep(DEADLINE).await;
        for id in [1, 2] {
            cluster.crash_node(id).await;
        }
        let group = cluster.node(8).api.partition(&topic, 0).unwrap().id();
        let placement = Placement::Nodes([1, 2, 7].map(NodeId::new).into());
        cluster.node(8).api.force_change(Change::MoveGroup { group, placement }).await.unwrap();
        tokio::time::sleep(DEADLINE / 9).await;
        for id in [3, 4, 6] {
            cluster.crash_node(id).await;
        }
        let remains = cluster.crash_node(8).await;
        tokio::time::sleep(DEADLINE).await;
        cluster.restart(8, remains);
        tokio::time::sleep(DEADLINE).await;
        cluster.node(8).api.partition(&topic, 0).unwrap().propose(command(1)).await.unwrap();
        cluster.stop().await;
    });
}

#[test]
fn a_restarted_node_that_reaches_only_the_leader_writes_without_the_registrys_quorum() {
    simulate(async {
        let mut cluster = start("aaaaaaaa").await;
        let spec = spec("t").pin(0, [5, 6, 7].map(NodeId::new));
        let topic = cluster.node(8).api.create_topic(spec).await.unwrap();
        tokio::time::sleep(DEADLINE).await;
        for id in 1..=4 {
            cluster.crash_node(id).await;
        }
        let remains = cluster.crash_node(8).await;
        tokio::time::sleep(DEADLINE).await;
        cluster.restart(8, remains);
        for follower in [6, 7].map(NodeId::new) {
            cluster.network.cut(NodeId::new(8), follower);
            cluster.network.cut(follower, NodeId::new(8));
        }
        tokio::time::sleep(DEADLINE).await;
        let partition = cluster.node(8).api.partition(&topic, 0).unwrap();
        assert_eq!(partition.leadership().unwrap().leader, NodeId::new(5));
        partition.propose(command(1)).await.unwrap();
        cluster.stop().await;
    });
}

/// Node 5 is away while the minimum changes. Of the registry's five replicas, only node 4's is left to tell it.
#[test]
fn a_node_learns_a_topics_minimum_without_the_registrys_quorum() {
    for (before, after) in [(3, 2), (2, 3)] {
        simulate(async {
            let mut cluster = start("aaaaa").await;
            let spec = spec("t").min_in_sync(before).pin(0, [3, 4, 5].map(NodeId::new));
            let topic = cluster.node(5).api.create_topic(spec).await.unwrap();
            tokio::time::sleep(DEADLINE).await;
            let remains = cluster.crash_node(5).await;
            let mut config = topic.config().clone();
            config.min_in_sync = Some(after);
            cluster.node(4).api.alter_topic(topic.id(), topic.epoch(), config).await.unwrap();
            for id in 1..=3 {
                cluster.crash_node(id).await;
            }
            tokio::time::sleep(DEADLINE).await;
            cluster.node(4).transport.set_delay(Duration::from_millis(80));
            cluster.restart(5, remains);
            let node = cluster.node(5).started().await;
            let partition = || Some(node.partition(&topic, 0)?.with_deadline(DEADLINE));
            wait_until("its own registry", DEADLINE, || partition().is_some()).await;
            let outcome = partition().unwrap().propose(command(1)).await;
            let is_refused = matches!(outcome, Err(ProposeError::NotEnoughReplicas { .. }));
            assert!(if after == 3 { is_refused } else { outcome.is_ok() }, "{outcome:?}");
            cluster.stop().await;
        });
    }
}

/// Node 1 has missed the change too, and is the only peer of node 5 at first.
#[test]
fn a_peer_with_an_old_registry_lets_no_write_pass_below_the_minimum() {
    simulate(async {
        let mut cluster = start("aaaaa").await;
        let spec = spec("t").pin(0, [3, 4, 5].map(NodeId::new));
        let topic = cluster.node(5).api.create_topic(spec).await.unwrap();
        tokio::time::sleep(DEADLINE).await;
        let behind = [(1, cluster.crash_node(1).await), (5, cluster.crash_node(5).await)];
        let mut config = topic.config().clone();
        config.min_in_sync = Some(3);
        cluster.node(4).api.alter_topic(topic.id(), topic.epoch(), config).await.unwrap();
        tokio::time::sleep(DEADLINE).await;
        let ahead = cluster.crash_node(4).await;
        for id in [2, 3] {
            cluster.crash_node(id).await;
        }
        behind.into_iter().for_each(|(id, remains)| cluster.restart(id, remains));
        tokio::time::sleep(DEADLINE).await;
        cluster.crash_node(1).await;
        cluster.restart(4, ahead);
        let partition = cluster.node(5).api.partition(&topic, 0).unwrap();
        let refused = partition.with_deadline(DEADLINE).propose(command(1)).await;
        assert!(matches!(refused, Err(ProposeError::NotEnoughReplicas { .. })), "{refused:?}");
        cluster.stop().await;
    });
}

/// Node 5 has read the changes from node 3, but no replica that is left has them. Node 4 hears of them only from node 5.
#[test]
fn a_recovery_keeps_the_changes_of_topics_that_any_survivor_has_read() {
    simulate(async {
        let mut cluster = start("aaaaa").await;
        let (node, pins) = (cluster.node(3).api.clone(), [3, 4, 5].map(NodeId::new));
        let create = |name| node.create_topic(spec(name).pin(0, pins));
        let [altered, deleted] = [create("a").await.unwrap(), create("d").await.unwrap()];
        let grown = create("g").await.unwrap();
        tokio::time::sleep(DEADLINE).await;
        let remains = [cluster.crash_node(4).await, cluster.crash_node(5).await];
        let mut config = altered.config().clone();
        (config.min_in_sync, config.spread.voters) = (Some(3), 4);
        node.alter_topic(altered.id(), altered.epoch(), config).await.unwrap();
        node.add_partitions(grown.id(), grown.epoch(), [1]).await.unwrap();
        node.delete_topic(deleted.id(), deleted.epoch()).await.unwrap();
        node.create_topic(spec("n")).await.unwrap();
        drop(node);
        leave_to_fifth(&mut cluster, remains).await;
        let survivor = &cluster.node(4).api;
        let plan = survivor.plan_recovery((1..=3).map(NodeId::new), []).await.unwrap();
        survivor.recover(&plan).await.unwrap();
        let registry = survivor.read_metadata().await.unwrap();
        assert_eq!(
            Vec::from_iter(registry.topics().map(|it| (
                it.name(),
                it.min_in_sync(),
                it.partitions()
            ))),
            [("a", 3, 1), ("g", 2, 2), ("n", 2, 1)]
        );
        let lost = registry.lost_partitions().map(|(topic, index)| (topic.name(), index));
        assert_eq!(Vec::from_iter(lost), [("g", 1), ("n", 0)]);
        cluster.stop().await;
    });
}

/// Nodes 1 to 3 are lost at an earlier cluster version. Only node 5 has read the settings of 80 topics, 1.3 MB in all, and no replica that is left has them.
async fn lose_settings(options: impl FnOnce(&mut MemoryOptions)) -> MemoryCluster {
    let mut cluster = start_with("aaaaa", |it| {
        it.settings.hold_version = Some(WITH_MOMENTS);
        options(it);
    })
    .await;
    let (node, pins) = (cluster.node(3).api.clone(), [3, 4, 5].map(NodeId::new));
    let specs = (0..80).map(|number| spec(&format!("t{number}")).pin(0, pins));
    let topics = node.create_topics(Vec::from_iter(specs)).await.expect("all nodes run");
    tokio::time::sleep(DEADLINE).await;
    let remains = [cluster.crash_node(4).await, cluster.crash_node(5).await];
    for topic in topics {
        let mut config = topic.config().clone();
        config.settings.insert("retention".into(), "for ever".into());
        (config.min_in_sync, config.metadata) = (Some(3), vec![7; 16_000].into());
        node.alter_topic(topic.id(), topic.epoch(), config).await.expect("a quorum runs");
    }
    drop(node);
    leave_to_fifth(&mut cluster, remains).await;
    cluster
}

/// Nodes 4 and 5 are down. Node 5 returns to read what node 3 knows, when that has no quorum any more. Node 4 returns after node 3's end.
async fn leave_to_fifth(cluster: &mut MemoryCluster, [fourth, fifth]: [NodeRemains; 2]) {
    fifth.records.lock().registry_failures = 3;
    for id in 1..=2 {
        cluster.crash_node(id).await;
    }
    tokio::time::sleep(DEADLINE).await;
    cluster.restart(5, fifth);
    tokio::time::sleep(DEADLINE).await;
    cluster.crash_node(3).await;
    cluster.restart(4, fourth);
    tokio::time::sleep(DEADLINE).await;
}

fn later_topics(registry: &Registry) -> usize {
    let is_later =
        |it: &&Topic| it.config().settings.contains_key("retention") && it.min_in_sync() == 3;
    registry.topics().filter(is_later).count()
}

#[test]
fn a_recovered_registry_never_shows_older_settings_than_a_survivor_has_read() {
    simulate(async {
        let cluster = lose_settings(|_| ()).await;
        let survivor = &cluster.node(4).api;
        let plan = survivor.plan_recovery((1..=3).map(NodeId::new), []).await.unwrap();
        let is_recovered = || survivor.metadata().revision() > u64::from(u32::MAX);
        tokio::select! {
            biased;
            () = wait_until("the registry", DEADLINE, is_recovered) => {}
            outcome = survivor.recover(&plan) => panic!("it must be interrupted: {outcome:?}"),
        }
        assert_eq!(later_topics(&survivor.metadata()), 80);
        survivor.recover(&plan).await.unwrap();
        tokio::time::sleep(DEADLINE).await;
        let registry = cluster.node(5).api.read_metadata().await.unwrap();
        assert_eq!((registry.version(), later_topics(&registry)), (WITH_MOMENTS, 80));
        cluster.stop().await;
    });
}

#[test]
fn survivors_keep_the_settings_that_they_have_read_across_a_restart() {
    simulate(async {
        let mut cluster = lose_settings(|_| ()).await;
        let remains = [(4, cluster.crash_node(4).await), (5, cluster.crash_node(5).await)];
        let records = remains.each_ref().map(|(_, remains)| remains.records.clone());
        records[0].lock().registry = None;
        remains.into_iter().for_each(|(id, remains)| cluster.restart(id, remains));
        tokio::time::sleep(DEADLINE).await;
        let survivor = &cluster.node(4).api;
        let plan = survivor.plan_recovery((1..=3).map(NodeId::new), []).await.unwrap();
        survivor.recover(&plan).await.unwrap();
        assert_eq!(later_topics(&survivor.read_metadata().await.unwrap()), 80);
        tokio::time::sleep(DEADLINE).await;
        assert!(records.iter().all(|it| it.lock().registry.is_none()), "a quorum has them");
        cluster.stop().await;
    });
}

#[test]
fn a_node_without_a_replica_of_the_registry_saves_it_beside_a_quorum_and_at_its_stop() {
    simulate(async {
        let mut cluster = start("aaaaaaaa").await;
        let has_none = |it: &&MemoryNode| it.status(REGISTRY_GROUP).is_none();
        let id = cluster.nodes.iter().find(has_none).expect("it has seven at most").id.get();
        let remains = cluster.crash_node(id).await;
        let records = remains.records.clone();
        cluster.restart(id, remains);
        let is_saved = |name: &str| {
            let copy = records.lock().registry.clone().unwrap_or_default();
            copy.windows(name.len()).any(|it| it == name.as_bytes())
        };
        let node = cluster.node(id).started().await;
        tokio::time::sleep(Duration::from_secs(10)).await;
        node.create_topic(spec("first-topic")).await.unwrap();
        wait_until("a copy", Duration::from_secs(1), || is_saved("first-topic")).await;

        records.lock().registry_failures = u32::MAX;
        node.create_topic(spec("second-topic")).await.unwrap();
        tokio::time::sleep(Duration::from_secs(1)).await;
        records.lock().registry_failures = 0;
        node.stop().await;
        assert!(is_saved("second-topic"));
        cluster.stop().await;
    });
}

#[test]
fn a_recovery_takes_the_settings_of_a_survivor_that_has_only_just_returned() {
    simulate(async {
        let mut cluster = lose_settings(|_| ()).await;
        let [fourth, fifth] = [cluster.crash_node(4).await, cluster.crash_node(5).await];
        fourth.records.lock().registry = None;
        cluster.restart(4, fourth);
        tokio::time::sleep(DEADLINE).await;
        cluster.restart(5, fifth);
        let survivor = &cluster.node(4).api;
        let plan = loop {
            match survivor.plan_recovery((1..=3).map(NodeId::new), []).await {
                Ok(plan) => break plan,
                Err(_) => tokio::time::sleep(Duration::from_millis(1)).await,
            }
        };
        survivor.recover(&plan).await.unwrap();
        assert_eq!(later_topics(&survivor.read_metadata().await.unwrap()), 80);
        cluster.stop().await;
    });
}

#[test]
fn a_plan_is_refused_once_the_survivors_have_forgotten_its_changes() {
    simulate(async {
        let mut cluster = lose_settings(|_| ()).await;
        let plan = cluster.node(4).api.plan_recovery((1..=3).map(NodeId::new), []).await.unwrap();
        let remains = [(4, cluster.crash_node(4).await), (5, cluster.crash_node(5).await)];
        let [fourth, fifth] = remains.each_ref().map(|(_, remains)| &remains.records);
        let foreign = fifth.lock().registry.replace(b"damaged".into());
        fourth.lock().registry = foreign;
        remains.into_iter().for_each(|(id, remains)| cluster.restart(id, remains));
        tokio::time::sleep(DEADLINE).await;
        let why = cluster.node(4).api.recover(&plan).await.unwrap_err().to_string();
        assert!(why.contains("have forgotten changes"), "{why}");
        cluster.stop().await;
    });
}

#[test]
fn deletions_wait_for_ten_minutes_after_a_recovery() {
    for version in [None, Some(WITH_MOMENTS)] {
        simulate(async {
            let mut cluster = start_with("aaa", |it| it.settings.hold_version = version).await;
            let waits = |cluster: &MemoryCluster| cluster.node(1).api.fitness().is_just_recovered();
            for id in [2, 3] {
                cluster.crash_node(id).await;
            }
            // A restarted node's clock begins anew, which must be far from the recovery.
            tokio::time::sleep(Duration::from_secs(900)).await;
            assert!(!waits(&cluster));
            let survivor = &cluster.node(1).api;
            let plan = survivor.plan_recovery([2, 3].map(NodeId::new), []).await.unwrap();
            survivor.recover(&plan).await.unwrap();
            tokio::time::sleep(Duration::from_secs(590)).await;
            assert!(waits(&cluster));
            tokio::time::sleep(Duration::from_secs(10)).await;
            assert!(!waits(&cluster));
            let remains = cluster.crash_node(1).await;
            cluster.restart(1, remains);
            tokio::time::sleep(DEADLINE).await;
            assert_eq!(waits(&cluster), version.is_some(), "that version stores no time");
            cluster.stop().await;
        });
    }
}

#[test]
fn a_registry_with_topics_is_not_recovered_beside_an_earlier_release() {
    simulate(async {
        let rewrite = |from: NodeId, _, frame: Bytes| {
            Some(if from.get() == 5 { as_of_earlier_release(frame) } else { frame })
        };
        let cluster = lose_settings(|options| options.rewrite = Arc::new(rewrite)).await;
        let planned = cluster.node(4).api.plan_recovery((1..=3).map(NodeId::new), []).await;
        let why = planned.unwrap_err().to_string();
        assert!(why.contains("an earlier release runs on nodes [5]"), "{why}");
        cluster.stop().await;
    });
}

/// A heartbeat then announces the cluster version before this release's.
fn as_of_earlier_release(frame: Bytes) -> Bytes {
    if !is_heartbeat_frame(&frame) {
        return frame;
    }
    let heartbeat = HeartbeatFrame::decode(frame).expect("a node has encoded it");
    HeartbeatFrame { version: WITH_MOMENTS, ..heartbeat }.encode()
}

/// Its first step is the call `GiveUp`, without `keeps_topics`.
#[test]
fn an_earlier_release_may_recover_groups_but_no_registry_with_topics() {
    simulate(async {
        let mut cluster = start("aaa").await;
        cluster.node(1).api.create_topic(spec("t")).await.unwrap();
        let parts = cluster.node(1).parts.clone();
        let give_up =
            || maintenance::call(&parts, NodeId::new(1), Kind::GiveUp(Default::default()));
        give_up().await.unwrap();
        for id in [2, 3] {
            cluster.crash_node(id).await;
        }
        tokio::time::sleep(DEADLINE).await;
        let why = give_up().await.unwrap_err().to_string();
        assert!(why.contains("plan and apply the recovery at this node"), "{why}");
        cluster.stop().await;
    });
}

#[test]
fn two_survivors_of_five_take_writes_and_are_a_majority_after_a_recovery() {
    simulate(async {
        let mut cluster = start("aaaaa").await;
        let topic = cluster.node(5).api.create_topic(spec("t").voters(5)).await.unwrap();
        tokio::time::sleep(DEADLINE).await;
        for id in 1..=3 {
            cluster.crash_node(id).await;
        }
        tokio::time::sleep(DEADLINE).await;
        let has_majority =
            |cluster: &MemoryCluster, id| cluster.node(id).api.fitness().expiry_time_ms().is_some();
        assert!(!has_majority(&cluster, 5));
        let survivor = &cluster.node(5).api;
        let plan = survivor.plan_recovery((1..=3).map(NodeId::new), []).await.unwrap();
        survivor.recover(&plan).await.unwrap();
        tokio::time::sleep(DEADLINE).await;
        survivor.partition(&topic, 0).unwrap().propose(command(1)).await.unwrap();
        let led = survivor.partition(&topic, 0).unwrap().leadership().unwrap();
        assert!(!led.is_under_replicated() && led.is_short_of(5), "{led:?}");
        assert!(has_majority(&cluster, 4) && has_majority(&cluster, 5));
        let remains = cluster.crash_node(4).await;
        tokio::time::sleep(DEADLINE).await;
        assert!(!has_majority(&cluster, 5));
        cluster.restart(4, remains);
        tokio::time::sleep(DEADLINE).await;
        assert!(has_majority(&cluster, 4) && has_majority(&cluster, 5));
        cluster.stop().await;
    });
}

#[test]
fn new_partitions_avoid_full_disks() {
    simulate(async {
        let cluster = start("aaa").await;
        cluster.node(1).parts.note_disk(81, 100);
        cluster.node(2).parts.note_disk(951, 1_000);
        tokio::time::sleep(Duration::from_secs(1)).await; // Node heartbeats, in virtual time.
        let node = &cluster.node(1).api;
        let topic = node.create_topic(spec("t").partitions(3).voters(1)).await.unwrap();
        let registry = node.metadata();
        for group in (0..3).map(|index| registry.partition(&topic, index).unwrap()) {
            assert_eq!(registry.assignment(group).unwrap().voters, [NodeId::new(3)].into());
        }
        let why = node.create_topic(spec("u")).await.unwrap_err().to_string();
        assert!(why.contains("nodes [2] are over 95 % full"), "{why}");
        cluster.stop().await;
    });
}

#[test]
fn an_identical_alter_keeps_the_epoch_and_still_checks_it() {
    simulate(async {
        let cluster = start("aaa").await;
        let topic = cluster.node(1).api.create_topic(spec("t")).await.unwrap();
        let alter =
            |id, config| cluster.node(id).api.alter_topic(topic.id(), topic.epoch(), config);
        let mut config = topic.config().clone();
        assert_eq!(alter(2, config.clone()).await.as_ref(), Ok(&topic));
        config.min_in_sync = Some(3);
        assert!(alter(1, config).await.unwrap().epoch() > topic.epoch());
        let stale = alter(2, topic.config().clone()).await;
        assert!(matches!(stale, Err(MetadataError::StaleEpoch { .. })), "{stale:?}");
        cluster.stop().await;
    });
}
