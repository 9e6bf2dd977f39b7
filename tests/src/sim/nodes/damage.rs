//! Workload: a disk fault is not served, and deletes nothing that may still be needed.
//!
//! ```text
//! seed → three nodes, a few groups with writes → one of:
//!   one node's disk hides a row of the registry, or brings an old one back → all nodes restart, in any order
//!       every node's view has every record; no replica is deleted; the registry's replica is replaced
//!   a follower's row is damaged, and in half of the runs another one of the leader
//!       the follower's replica is replaced only if the leader's is sound
//!   any row and the log's end are damaged (`disks`), on one, two or all nodes (`rows`)
//!   the same meets a backup, a node's removal, a node that is away, or a group of two voters (`operations`)
//!   entries are damaged on two or all nodes, beside the same or a recovery (`entries`)
//! ```

mod disks;
mod entries;
mod machine;
mod operations;
mod rows;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

use polyraft::{GroupId, NodeId};
use polyraft_core::cluster::cluster_version::{NEWEST, WITH_REGISTRY_SUM};
use polyraft_core::cluster::registry::REGISTRY_GROUP;
use polyraft_core::ids::ReplicaId;
use polyraft_core::status::Health;
use polyraft_storage::redo::BLOCK_BYTES;
use polyraft_storage::state::state_store::{STATE, STATE_2};
use polyraft_storage::table::{TableId, TableRead, TableStore, WriteSize};
use tokio::time::{Instant, timeout};

use super::world::{CALM, DEADLINE, FIRST, World};
use super::{Report, Run};

/// Successive seeds play different scenarios. This many make a round.
const ROUND_SEEDS: u64 = 16;
/// Between two looks at the nodes.
const POLL_MS: u64 = 50;
/// How long a repair that must not happen is waited for: an election, and its next attempts.
const WATCH_MS: u64 = 5_000;
/// So small that frames are written over earlier ones.
const REDO_BYTES: usize = 16 * BLOCK_BYTES;
/// Bytes of the group's id before each stored key.
const PREFIX_BYTES: usize = 8;

/// A machine's rows as they are stored: key, table and value.
type Rows = BTreeMap<Vec<u8>, (TableId, Vec<u8>)>;
/// Where a replica is.
type Place = (NodeId, GroupId);

pub(super) async fn play(run: Run) -> Report {
    let mut world = World::new(run);
    let scenario = run.seed % ROUND_SEEDS;
    let is_even_round = (run.seed / ROUND_SEEDS).is_multiple_of(2);
    let options = &mut world.cluster.options;
    options.machine = Arc::new(|_, _| Box::new(machine::CountingLedger));
    // The registry and the repair must also hold without a digest, which would find their damage first.
    options.settings.hold_version = (scenario <= 2).then_some(WITH_REGISTRY_SUM);
    options.redo_bytes = (4..=12).contains(&scenario).then_some(REDO_BYTES);
    world.start_first(3, &[FIRST]);
    until(&mut world, "the start", is_ready).await;
    let added = add_group(&mut world).await;
    let group = world.any_group();
    match scenario {
        0 => damage_replicas(&mut world, added, is_even_round).await,
        1..=3 => damage_registry(&mut world).await,
        4 => rows::on_one_node(&mut world, group).await,
        5 => rows::on_two_nodes(&mut world, group).await,
        6 => rows::in_different_groups(&mut world).await,
        7 => rows::on_all_nodes(&mut world, group).await,
        8 if is_even_round => rows::without_good_copy(&mut world, group).await,
        8 => Box::pin(operations::restore_stopped_group(&mut world, group)).await,
        9 => Box::pin(operations::back_up(&mut world, group)).await,
        10 => Box::pin(operations::remove_node(&mut world, group)).await,
        11 => operations::with_node_away(&mut world, group, is_even_round).await,
        12 => Box::pin(operations::with_two_voters(&mut world, added)).await,
        13 => Box::pin(entries::on_all_nodes(&mut world, group)).await,
        14 => Box::pin(entries::with_node_away(&mut world, group)).await,
        _ => Box::pin(entries::without_good_copy(&mut world, group)).await,
    }
    world.end().await
}

async fn until(world: &mut World, what: &str, is_so: impl Fn(&World) -> bool) {
    let began = Instant::now();
    while !is_so(world) {
        assert!(began.elapsed() < CALM, "waited in vain for {what}:\n{}", world.describe());
        world.pass(POLL_MS).await;
    }
}

/// The nodes that run and are not cut off.
fn present(world: &World) -> Vec<NodeId> {
    let cut = world.cut();
    world.running().into_iter().filter(|node| !cut.contains(node)).collect()
}

/// Whether all nodes are ready, and know of no open change.
fn is_ready(world: &World) -> bool {
    world.cluster.nodes.iter().all(|it| it.api.open_changes() == 0 && it.api.unready().is_empty())
}

/// Whether all entries of a group are in the stored rows of the nodes that are present.
fn is_flushed(world: &World, group: GroupId) -> bool {
    let cell = |node| world.node(node).parts.directory.group(group);
    let cells = Vec::from_iter(present(world).into_iter().filter_map(cell));
    // A status may be older than an answer.
    let answered = world.groups.get(&group).and_then(|it| it.indexes.values().copied().max());
    let last = cells.iter().map(|cell| cell.status().last).chain(answered).max();
    cells.iter().all(|cell| cell.addrs().map(|addrs| addrs.desk.durable()) >= last)
}

/// Whether all states have a digest, if the cluster's version allows one.
fn has_digests(world: &World) -> bool {
    world.cluster.options.settings.hold_version.is_some()
        || world.cluster.nodes.iter().all(|node| node.parts.state.groups_without_digest() == 0)
}

/// Whether all groups, and the registry, have three healthy voters.
fn is_whole(world: &World) -> bool {
    world.cluster.nodes.iter().all(|node| {
        let votes = |group: &GroupId| {
            node.status(*group).is_some_and(|it| {
                it.health == Health::Healthy && it.configuration.voters.contains(&it.replica)
            })
        };
        node.api.cluster_version() == world.cluster.options.settings.hold_version.unwrap_or(NEWEST)
            && world.groups.keys().chain([&REGISTRY_GROUP]).all(votes)
    })
}

/// Adds a group, writes to it, and waits for the flushes.
async fn add_group(world: &mut World) -> GroupId {
    let (name, api) = (format!("added-{}", world.next_number()), world.any_running().api.clone());
    let group = api.ensure_group(&name).await.expect("all nodes run").id();
    world.add_group(group, &name);
    until(world, "the new group", is_whole).await;
    world.check_reads(world.running()).await;
    world.running().into_iter().for_each(|node| world.write(node, group));
    world.finish_writes().await;
    until(world, "the digests", |world| is_ready(world) && has_digests(world)).await;
    until(world, "the flushes", |world| {
        is_flushed(world, group) && is_flushed(world, REGISTRY_GROUP)
    })
    .await;
    group
}

/// Writes `count` numbers to each group of these replicas, and waits for the answers.
async fn write(world: &mut World, places: &[Place], count: u64) {
    let nodes = present(world);
    for group in BTreeSet::from_iter(places.iter().map(|(_, group)| *group)) {
        for _ in 0..count {
            let node = world.dice.pick(&nodes);
            world.write(node, group);
        }
    }
    world.finish_writes().await;
}

fn rows(world: &World, node: NodeId, group: GroupId) -> Rows {
    let (disk, mut rows) = (&world.node(node).remains.disks.state, Rows::new());
    let read = disk.read().expect("it is in memory");
    for table in [STATE, STATE_2] {
        let mut take = |key: &[u8], value: &[u8]| {
            // The keys of the runtime's own rows begin with 0.
            if key.starts_with(&group.get().to_be_bytes()) && key.get(PREFIX_BYTES) > Some(&0) {
                rows.insert(key.to_vec(), (table, value.to_vec()));
            }
            true
        };
        let all = Bound::Unbounded;
        read.scan(table, all, all, false, &mut take).expect("it is in memory");
    }
    rows
}

/// Changes or hides a row under a running node.
fn overwrite(world: &World, node: NodeId, table: TableId, key: &[u8], value: Option<&[u8]>) {
    let disk = &world.node(node).remains.disks.state;
    let written = disk.write(WriteSize::default(), &mut |write| match value {
        Some(value) => write.put(table, key, value),
        None => write.delete(table, key),
    });
    written.expect("it is in memory");
}

fn replica(world: &World, node: NodeId, group: GroupId) -> Option<ReplicaId> {
    world.node(node).status(group).map(|status| status.replica)
}

fn all_replicas(world: &World) -> BTreeMap<Place, Option<ReplicaId>> {
    let places = |node| world.groups.keys().map(move |group| (node, *group));
    let places = world.running().into_iter().flat_map(places);
    places.map(|(node, group)| ((node, group), replica(world, node, group))).collect()
}

async fn damage_registry(world: &mut World) {
    let victim = world.any_running().id;
    let earlier = rows(world, victim, REGISTRY_GROUP);
    let drained = world.any_running().api.clone();
    drained.drain(drained.id()).await.expect("all nodes run");
    drained.undrain(drained.id()).await.expect("all nodes run");
    add_group(world).await;
    let (now, replicas) = (rows(world, victim, REGISTRY_GROUP), all_replicas(world));
    let is_stale = world.dice.per_mille(400);
    let changed = earlier.iter().filter(|(key, old)| now.get(*key) != Some(*old));
    let among = if is_stale { Vec::from_iter(changed) } else { Vec::from_iter(&now) };
    let (key, (table, value)) = world.dice.pick(&among);
    overwrite(world, victim, *table, key, is_stale.then_some(&value[..]));
    let what = if is_stale { "row brought back" } else { "row hidden" };
    world.note(what, || format!("n{victim} {}", key[PREFIX_BYTES..].escape_ascii()));

    let mut waiting = world.running();
    while !waiting.is_empty() {
        let node = waiting.remove(world.dice.below(waiting.len() as u64) as usize);
        world.restart(node).await;
        // A call without a link is lost, and would wait ten seconds for its answer.
        world.network.borrow_mut().dial();
        // Callers ask a peer for the registry before the node's own replica knows a leader.
        let (api, began) = (world.node(node).api.clone(), Instant::now());
        while let failed @ (Err(_) | Ok(Err(_))) = timeout(DEADLINE, api.read_metadata()).await {
            assert!(began.elapsed() < CALM, "{failed:?}:\n{}", world.describe());
            world.pass(10).await;
        }
        check_views(world);
        world.pass_up_to(1_500).await;
        until(world, "the repair", is_whole).await;
    }
    world.check_reads(world.running()).await;
    check_views(world);
    assert_eq!(all_replicas(world), replicas, "a sound replica was deleted");
    let compared = world.node(victim).api.compare_replicas(REGISTRY_GROUP).await;
    assert_eq!(compared.map(|it| (it.nodes.len(), it.difference)), Ok((3, None)));
}

fn check_views(world: &World) {
    for node in &world.cluster.nodes {
        let Some(view) = node.parts.registry_view().confirmed() else { continue };
        let counts = (view.nodes().len(), view.groups().len());
        assert_eq!(counts, (3, world.groups.len() + 1), "the view of n{} lacks a record", node.id);
    }
}

async fn damage_replicas(world: &mut World, group: GroupId, is_source_damaged: bool) {
    let leader = NodeId::new(world.cluster.leader(group, CALM).await);
    let followers = world.running().into_iter().filter(|node| *node != leader);
    let follower = world.dice.pick(&Vec::from_iter(followers));
    let before = replica(world, follower, group);
    let (key, (table, _)) = rows(world, follower, group).pop_first().expect("it was written to");
    overwrite(world, follower, table, &key, Some(b"no checksum fits"));
    if is_source_damaged {
        // No client reads this row.
        let cold = [&key[..PREFIX_BYTES], b"z"].concat();
        overwrite(world, leader, table, &cold, Some(b"no checksum fits"));
    }
    world.node(follower).group(group).read_stale("").await.expect_err("it meets the damage");
    if is_source_damaged {
        world.pass(WATCH_MS).await;
        assert_eq!(replica(world, follower, group), before, "deleted without a sound source");
        assert!(rows(world, follower, group).len() > 1, "its sound rows are gone");
        return world.note("replica kept", String::new);
    }
    let is_replaced = |world: &World| is_whole(world) && replica(world, follower, group) != before;
    until(world, "the repair", is_replaced).await;
    world.note("replica replaced", String::new);
    world.check_reads(world.running()).await;
}
