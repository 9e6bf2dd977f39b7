//! Goal: one sound replica repairs two whose rows are damaged, with or without a registry. Without such a replica, a group stops and keeps its data.
//! Method: scripted runs of three nodes in virtual time. A row is overwritten on their disks, and a scrub meets it.

use std::ops::Bound::Unbounded;
use std::time::Duration;

use polyraft::{GroupId, Health, NodeId};
use polyraft_actors::control::other_copies;
use polyraft_actors::control::scrub::verify_replica;
use polyraft_core::cluster::cluster_map::ClusterMap;
use polyraft_core::cluster::cluster_version::NEWEST;
use polyraft_core::cluster::registry::REGISTRY_GROUP;
use polyraft_core::ids::ReplicaId;
use polyraft_storage::state::state_store::{APPLIED, STATE, STATE_2};
use polyraft_storage::table::{TableId, TableRead, TableStore, WriteSize};
use polyraft_tests::harness::ledger::{command, counts};
use polyraft_tests::harness::memory_node::{
    MemoryCluster, MemoryNode, MemoryOptions, Threads, keep_short_logs, settings, simulate,
    wait_until,
};
use tokio::time::sleep;

const DEADLINE: Duration = Duration::from_secs(180);
/// All that was applied is on the disk by then.
const FLUSHED: Duration = Duration::from_secs(6);
const NODES: [u64; 3] = [1, 2, 3];

/// Runs `test` with several seeds, on a group that has applied the number 1.
fn with_group(test: impl AsyncFn(&mut MemoryCluster, GroupId)) {
    for seed in 1..=5 {
        simulate(async {
            println!("seed {seed}");
            let mut options = MemoryOptions::new(Threads::One, seed);
            options.settings = settings(Duration::from_millis(100), 2, 10);
            let mut cluster = MemoryCluster::start(3, options);
            let created = cluster.node(1).started().await.ensure_group("orders").await;
            let group = created.expect("all nodes run").id();
            let is_ready = |node: &MemoryNode| {
                node.api.cluster_version() == NEWEST
                    && serves(node, group)
                    && serves(node, REGISTRY_GROUP)
            };
            wait_until("the start", DEADLINE, || cluster.nodes.iter().all(is_ready)).await;
            write(&cluster, group, 1).await;
            test(&mut cluster, group).await;
            cluster.stop().await;
        });
    }
}

/// The same without a registry, and with logs that keep this many bytes for a replica that is away.
fn with_fixed_group(log_bytes: u64, test: impl AsyncFn(&mut MemoryCluster, GroupId)) {
    for seed in 1..=5 {
        simulate(async {
            println!("seed {seed}");
            let mut options = MemoryOptions::new(Threads::One, seed);
            options.settings = settings(Duration::from_millis(100), 2, 10);
            keep_short_logs(&mut options.settings, log_bytes);
            let (mut cluster, group) = (MemoryCluster::start(3, options), GroupId::new(1));
            cluster.create_group(group).await;
            write(&cluster, group, 1).await;
            test(&mut cluster, group).await;
            assert!(!cluster.node(1).parts.cluster.map().has_registry());
            cluster.stop().await;
        });
    }
}

fn serves(node: &MemoryNode, group: GroupId) -> bool {
    node.status(group).is_some_and(|status| {
        status.health == Health::Healthy && status.configuration.voters.contains(&status.replica)
    })
}

fn replicas(cluster: &MemoryCluster, group: GroupId) -> [Option<ReplicaId>; 3] {
    NODES.map(|id| cluster.node(id).status(group).map(|status| status.replica))
}

async fn write(cluster: &MemoryCluster, group: GroupId, number: u64) {
    let leader = cluster.node(cluster.leader(group, DEADLINE).await);
    leader.group(group).propose(command(number)).await.expect("it has a quorum");
    sleep(FLUSHED).await;
}

/// Where a node stores the rows of a group's machine. The runtime's own keys begin with 0, behind the group's id.
fn rows(node: &MemoryNode, group: GroupId) -> Vec<(TableId, Vec<u8>)> {
    let read = node.remains.disks.state.read().expect("it is in memory");
    let mut rows = Vec::new();
    for table in [STATE, STATE_2] {
        let mut take = |key: &[u8], _: &[u8]| {
            if key.starts_with(&group.get().to_be_bytes()) && key.get(8) > Some(&0) {
                rows.push((table, key.to_vec()));
            }
            true
        };
        read.scan(table, Unbounded, Unbounded, false, &mut take).expect("it is in memory");
    }
    rows
}

fn overwrite_row(cluster: &MemoryCluster, group: GroupId, nodes: &[u64]) {
    for node in nodes.iter().map(|id| cluster.node(*id)) {
        let (table, key) = rows(node, group).pop().expect("it was written to");
        let disk = &node.remains.disks.state;
        disk.write(WriteSize::default(), &mut |write| write.put(table, &key, b"no checksum fits"))
            .expect("it is in memory");
    }
}

async fn damage(cluster: &MemoryCluster, group: GroupId, nodes: &[u64]) {
    overwrite_row(cluster, group, nodes);
    scrub(cluster, group, nodes).await;
}

async fn scrub(cluster: &MemoryCluster, group: GroupId, nodes: &[u64]) {
    for node in nodes.iter().map(|id| cluster.node(*id)) {
        verify_replica(&node.parts, node.id, group).await.expect_err("it is damaged");
    }
}

async fn restart(cluster: &mut MemoryCluster, nodes: &[u64]) {
    for id in nodes {
        let remains = cluster.crash_node(*id).await;
        cluster.restart(*id, remains);
    }
    sleep(Duration::from_secs(1)).await;
}

/// Waits until the nodes 1 and 2 have new replicas or new states. Node 3 must keep its own.
async fn heals(cluster: &MemoryCluster, group: GroupId, before: [Option<ReplicaId>; 3]) {
    wait_until("both repairs", DEADLINE, || {
        let now = replicas(cluster, group);
        assert_eq!(now[2], before[2], "the sound replica was deleted");
        cluster.nodes.iter().all(|node| serves(node, group) && node.api.damage(group).is_none())
    })
    .await;
    for node in &cluster.nodes {
        assert_eq!(verify_replica(&node.parts, node.id, group).await, Ok(()));
    }
}

async fn all_have(cluster: &MemoryCluster, group: GroupId, expected: &[(u64, u64)]) {
    for node in &cluster.nodes {
        assert_eq!(counts(&node.group(group).read("").await.expect("it has healed")), expected);
    }
}

#[test]
fn two_damaged_replicas_heal_from_the_third() {
    with_group(async |cluster, group| {
        let before = replicas(cluster, group);
        damage(cluster, group, &[1, 2]).await;
        heals(cluster, group, before).await;
        write(cluster, group, 2).await;
        all_have(cluster, group, &[(1, 1), (2, 1)]).await;
    });
}

#[test]
fn two_damaged_replicas_heal_after_a_restart() {
    with_group(async |cluster, group| {
        let before = replicas(cluster, group);
        damage(cluster, group, &[1, 2]).await;
        sleep(Duration::from_secs(1)).await;
        // No read and no scrub meets the damage after this.
        restart(cluster, &NODES).await;
        heals(cluster, group, before).await;
        all_have(cluster, group, &[(1, 1)]).await;
    });
}

#[test]
fn a_sound_replica_gets_the_entries_that_only_damaged_ones_have() {
    with_group(async |cluster, group| {
        let before = replicas(cluster, group);
        let remains = cluster.crash_node(3).await;
        write(cluster, group, 2).await;
        damage(cluster, group, &[1, 2]).await;
        // Both vote by then, so one of them has to fall silent again.
        sleep(Duration::from_secs(10)).await;
        cluster.restart(3, remains);
        sleep(Duration::from_secs(1)).await;
        heals(cluster, group, before).await;
        all_have(cluster, group, &[(1, 1), (2, 1)]).await;
    });
}

#[test]
fn two_damaged_replicas_of_the_registry_heal() {
    with_group(async |cluster, group| {
        let before = replicas(cluster, REGISTRY_GROUP);
        damage(cluster, REGISTRY_GROUP, &[1, 2]).await;
        heals(cluster, REGISTRY_GROUP, before).await;
        all_have(cluster, group, &[(1, 1)]).await;
    });
}

#[test]
fn three_damaged_replicas_stop_and_say_so_and_keep_their_rows() {
    with_group(async |cluster, group| {
        let before = replicas(cluster, group);
        damage(cluster, group, &NODES).await;
        sleep(DEADLINE).await;
        assert_eq!(replicas(cluster, group), before);
        for node in &cluster.nodes {
            assert!(node.api.damage(group).is_some());
            assert!(!node.api.health().await.groups[&group].has_quorum);
            assert!(node.group(group).propose(command(2)).await.is_err());
            assert!(node.group(group).read_stale("").await.is_err());
            assert_eq!(rows(node, group).len(), 1);
        }
    });
}

#[test]
fn a_group_shrinks_to_one_replica_only_when_that_is_sound() {
    with_group(async |cluster, group| {
        let before = replicas(cluster, group);
        let last = cluster.leader(group, DEADLINE).await;
        let node = cluster.node(last);
        overwrite_row(cluster, group, &[last]);
        node.api.move_group(group, [node.id]).await.expect("the registry has a quorum");
        sleep(Duration::from_secs(30)).await;
        assert_eq!(replicas(cluster, group), before, "a sound replica was deleted");
        assert!(node.api.damage(group).is_some());

        node.api.move_group(group, []).await.expect("the registry has a quorum");
        wait_until("the repair", DEADLINE, || serves(node, group)).await;
        node.api.move_group(group, [node.id]).await.expect("the registry has a quorum");
        wait_until("the move", DEADLINE, || {
            serves(node, group) && replicas(cluster, group).iter().flatten().count() == 1
        })
        .await;
        assert_eq!(counts(&node.group(group).read("").await.expect("it has healed")), [(1, 1)]);
    });
}

#[test]
fn nothing_is_repaired_in_a_store_that_has_failed() {
    with_group(async |cluster, group| {
        let before = replicas(cluster, group);
        damage(cluster, group, &[1]).await;
        cluster.node(1).parts.storage_failed("a page is damaged".into());
        sleep(Duration::from_secs(15)).await;
        assert_eq!(replicas(cluster, group), before);
        assert_eq!(rows(cluster.node(1), group).len(), 1);
    });
}

#[test]
fn accepted_damage_is_not_repaired() {
    with_group(async |cluster, group| {
        let before = replicas(cluster, group);
        let node = cluster.node(1);
        node.parts.store_damage().set_accepted(true);
        damage(cluster, group, &[1]).await;
        sleep(Duration::from_secs(30)).await;
        assert_eq!(replicas(cluster, group), before);
        node.parts.store_damage().set_accepted(false);
        wait_until("the repair", DEADLINE, || serves(node, group)).await;
    });
}

#[test]
fn an_earlier_directory_is_needed_unless_two_other_copies_are_sound() {
    with_group(async |cluster, group| {
        let parts = cluster.node(1).parts.clone();
        let map = parts.cluster.map();
        assert_eq!(other_copies::verify(&parts, &map).await, Ok(()));
        other_copies::verify(&parts, &ClusterMap::default()).await.expect_err("another cluster");
        // This keeps the damage there.
        cluster.node(3).parts.store_damage().set_accepted(true);
        overwrite_row(cluster, group, &[3]);
        other_copies::verify(&parts, &map).await.expect_err("it meets the damage");
        other_copies::verify(&parts, &map).await.expect_err("one other copy serves");
    });
}

#[test]
fn a_restart_does_not_hide_damage_and_forgets_what_is_gone() {
    with_group(async |cluster, group| {
        let node = cluster.node(1);
        let (table, key) = rows(node, group).pop().expect("it was written to");
        let disk = node.remains.disks.state.clone();
        let read = disk.read().expect("it is in memory");
        let sound = read.get(table, &key).expect("it is in memory").expect("a row").to_vec();
        drop(read);
        node.parts.store_damage().set_accepted(true);
        damage(cluster, group, &[1]).await;
        sleep(Duration::from_secs(1)).await;
        let remains = cluster.crash_node(1).await;
        // The fault was in a cable.
        let disk = &remains.disks.state;
        disk.write(WriteSize::default(), &mut |write| write.put(table, &key, &sound))
            .expect("it is in memory");
        let before = [2, 3].map(|id| cluster.node(id).status(group).map(|it| it.configuration));
        cluster.isolate(1, true);
        cluster.restart(1, remains);
        cluster.isolate(1, true);
        let node = cluster.node(1);
        node.started().await;
        assert!(node.api.damage(group).is_some());
        assert_eq!(node.api.health().await.nodes[&node.id].bad_blocks, 1);
        cluster.isolate(1, false);
        wait_until("the verification", DEADLINE, || node.api.damage(group).is_none()).await;
        assert!(serves(node, group));
        assert_eq!(
            [2, 3].map(|id| cluster.node(id).status(group).map(|it| it.configuration)),
            before
        );
        sleep(Duration::from_secs(1)).await;
        restart(cluster, &[1]).await;
        assert_eq!(cluster.node(1).api.damage(group), None);
    });
}

#[test]
fn replicas_heal_in_place_without_a_registry() {
    for damaged in [&[1][..], &[1, 2]] {
        with_fixed_group(1 << 20, async |cluster, group| {
            let before = replicas(cluster, group);
            damage(cluster, group, damaged).await;
            heals(cluster, group, before).await;
            assert_eq!(replicas(cluster, group), before);
            write(cluster, group, 2).await;
            all_have(cluster, group, &[(1, 1), (2, 1)]).await;
        });
    }
}

#[test]
fn a_state_without_a_readable_index_heals_in_place() {
    with_fixed_group(1 << 20, async |cluster, group| {
        let before = replicas(cluster, group);
        for number in 2..=12 {
            write(cluster, group, number).await;
        }
        let remains = cluster.crash_node(1).await;
        let (disk, key) = (&remains.disks.state, group.get().to_be_bytes());
        disk.write(WriteSize::default(), &mut |write| {
            write.put(APPLIED, &key, b"no checksum fits")
        })
        .expect("it is in memory");
        cluster.restart(1, remains);
        wait_until("the fault", DEADLINE, || cluster.node(1).api.damage(group).is_some()).await;
        heals(cluster, group, before).await;
        all_have(cluster, group, &Vec::from_iter((1..=12).map(|number| (number, 1)))).await;
    });
}

/// Method: logs without a share. A damaged replica then stops voting, or lacks entries that the leader has compacted.
#[test]
fn a_replica_that_cannot_commit_repairs_the_others() {
    let leaderless = std::cell::Cell::new(0);
    with_fixed_group(1, async |cluster, group| {
        let before = replicas(cluster, group);
        let accept = |is_accepted| {
            cluster.nodes.iter().for_each(|it| it.parts.store_damage().set_accepted(is_accepted))
        };
        accept(true);
        damage(cluster, group, &[1, 2]).await;
        sleep(Duration::from_secs(30)).await;
        let sound = cluster.node(3);
        // A damaged replica acknowledges one entry before it stops, and an idle leader does not notice that.
        for _ in 0..3 {
            let _ = sound.group(group).propose(command(2)).await;
            sleep(Duration::from_secs(10)).await;
        }
        assert!(sound.group(group).propose(command(2)).await.is_err());
        leaderless.update(|runs| runs + u32::from(sound.api.leadership(group).is_none()));
        accept(false);
        heals(cluster, group, before).await;
        // The outcome of the second number is unknown.
        let known = counts(&sound.group(group).read("").await.expect("it has healed"));
        assert_eq!(known[0], (1, 1));
        all_have(cluster, group, &known).await;
    });
    assert!(leaderless.get() > 0, "every source was a leader");
}

#[test]
fn damage_that_was_found_while_cut_off_is_repaired_afterwards() {
    with_group(async |cluster, group| {
        let before = replicas(cluster, group);
        let peers = [(2, cluster.crash_node(2).await), (3, cluster.crash_node(3).await)];
        sleep(Duration::from_secs(30)).await;
        damage(cluster, group, &[1]).await;
        assert!(serves(cluster.node(1), group));
        peers.into_iter().for_each(|(id, remains)| cluster.restart(id, remains));
        sleep(Duration::from_secs(1)).await;
        heals(cluster, group, before).await;
    });
}

#[test]
fn a_group_does_not_shrink_to_two_damaged_replicas() {
    with_group(async |cluster, group| {
        let leader = cluster.leader(group, DEADLINE).await;
        let staying = [leader, leader % 3 + 1];
        overwrite_row(cluster, group, &staying);
        let moved = cluster.node(1).api.move_group(group, staying.map(NodeId::new)).await;
        moved.expect("the registry has a quorum");
        let is_done = |id| serves(cluster.node(id), group);
        wait_until("the move", DEADLINE, || {
            replicas(cluster, group).iter().flatten().count() == 2
                && staying.into_iter().all(is_done)
        })
        .await;
        let read = || async { cluster.node(leader).group(group).read("").await };
        let mut tries = 0;
        while read().await.is_err() {
            tries += 1;
            assert!(tries < 30, "the only sound replica was deleted");
            sleep(Duration::from_secs(1)).await;
        }
        assert_eq!(counts(&read().await.expect("it has healed")), [(1, 1)]);
    });
}

#[test]
fn accepted_damage_on_all_replicas_leaves_them_in_service_after_a_restart() {
    with_group(async |cluster, group| {
        damage(cluster, group, &NODES).await;
        sleep(Duration::from_secs(1)).await;
        for id in NODES {
            let remains = cluster.crash_node(id).await;
            cluster.restart(id, remains);
            cluster.node(id).started().await;
            cluster.node(id).parts.store_damage().set_accepted(true);
        }
        sleep(Duration::from_secs(30)).await;
        assert!(cluster.nodes.iter().all(|it| serves(it, group) && it.api.damage(group).is_some()));
    });
}

#[test]
fn the_growth_of_a_damaged_sole_replica_can_be_cancelled() {
    with_group(async |cluster, group| {
        let node = cluster.node(1);
        let is_settled =
            || node.api.open_changes() == 0 && replicas(cluster, group)[1..] == [None; 2];
        node.api.move_group(group, [node.id]).await.expect("the registry has a quorum");
        wait_until("the shrink", DEADLINE, is_settled).await;
        sleep(FLUSHED).await;
        overwrite_row(cluster, group, &[1]);
        node.api.move_group(group, []).await.expect("the registry has a quorum");
        sleep(Duration::from_secs(10)).await;
        let members = || node.status(group).map(|it| it.configuration.members.len());
        assert!(members() == Some(3) && node.api.damage(group).is_some());
        node.api.move_group(group, [node.id]).await.expect("the registry has a quorum");
        wait_until("the cancellation", DEADLINE, || members() == Some(1) && is_settled()).await;
    });
}

#[test]
fn a_recovery_does_not_hide_the_damage_of_its_survivor() {
    with_group(async |cluster, group| {
        let _lost = [cluster.crash_node(2).await, cluster.crash_node(3).await];
        sleep(Duration::from_secs(30)).await;
        damage(cluster, group, &[1]).await;
        let api = &cluster.node(1).api;
        let plan = api.plan_recovery([2, 3].map(NodeId::new), []).await.expect("they are gone");
        api.recover(&plan).await.expect("nothing has changed");
        assert!(api.damage(group).is_some());
    });
}

#[test]
fn a_node_may_leave_only_while_each_group_has_another_sound_copy() {
    with_group(async |cluster, group| {
        let parts = cluster.node(1).parts.clone();
        for (damaged, may_leave) in [(2, true), (3, false)] {
            // This keeps the damage there.
            cluster.node(damaged).parts.store_damage().set_accepted(true);
            overwrite_row(cluster, group, &[damaged]);
            let verified = other_copies::verify_before_leaving(&parts).await;
            assert_eq!(verified.is_ok(), may_leave, "{verified:?}");
        }
    });
}

/// As after a deletion in a tree whose keys were out of order.
#[test]
fn rows_that_a_deleted_replica_has_left_do_not_block_a_new_one() {
    with_group(async |cluster, group| {
        let (api, victim) = (&cluster.node(1).api, cluster.node(3));
        let (_, key) = rows(victim, group).pop().expect("it was written to");
        api.move_group(group, [1, 2].map(NodeId::new)).await.expect("all nodes run");
        let is_gone = || victim.status(group).is_none() && rows(victim, group).is_empty();
        wait_until("its deletion", DEADLINE, is_gone).await;
        let disk = &victim.remains.disks.state;
        disk.write(WriteSize::default(), &mut |write| write.put(STATE, &key, b"left over"))
            .expect("it is in memory");

        victim.parts.store_damage().set_accepted(true);
        api.move_group(group, NODES.map(NodeId::new)).await.expect("all nodes run");
        sleep(Duration::from_secs(30)).await;
        assert_eq!(rows(victim, group), [(STATE, key)], "an operator wants them to stay");
        victim.parts.store_damage().set_accepted(false);
        wait_until("the new replica", DEADLINE, || serves(victim, group)).await;
    });
}
