//! Workload: a disk fault deletes nothing that may still be needed.
//!
//! ```text
//! seed → three nodes, a few groups with writes → one of:
//!   one node's disk hides a row of the registry, or brings an old one back → all nodes restart, in any order
//!       every node's view has every record; no replica is deleted; the registry's replica is replaced
//!   a follower's row is damaged, and in half of the runs another one of the leader
//!       the follower's replica is replaced only if the leader's is sound
//!   any row is damaged, on a minority or on all nodes (`rows`)
//! ```

mod rows;

use std::collections::BTreeMap;
use std::ops::Bound;

use polyraft::{GroupId, NodeId};
use polyraft_core::cluster::cluster_version::{NEWEST, WITH_REGISTRY_SUM};
use polyraft_core::cluster::registry::REGISTRY_GROUP;
use polyraft_core::ids::ReplicaId;
use polyraft_core::status::Health;
use polyraft_storage::state::state_store::{STATE, STATE_2};
use polyraft_storage::table::{TableId, TableRead, TableStore, WriteSize};
use tokio::time::Instant;

use super::world::{CALM, FIRST, World};
use super::{Report, Run};

/// After this many milliseconds, all that was applied is on the disk.
const FLUSHED_MS: u64 = 6_000;
/// Bytes of the group's id before each stored key.
const PREFIX_BYTES: usize = 8;

/// A machine's rows as they are stored: key, table and value.
type Rows = BTreeMap<Vec<u8>, (TableId, Vec<u8>)>;

pub(super) async fn play(run: Run) -> Report {
    let mut world = World::new(run);
    // The registry and the repair must also hold without a digest, which would find their damage first.
    world.cluster.options.settings.hold_version =
        matches!(run.seed % 8, 0..=2).then_some(WITH_REGISTRY_SUM);
    world.start_first(3, &[FIRST]);
    until(&world, "the start", |world| {
        world.cluster.nodes.iter().all(|node| node.api.unready().is_empty())
    })
    .await;
    add_group(&mut world).await;
    match run.seed % 8 {
        0 => damage_replicas(&mut world).await,
        1..=3 => damage_registry(&mut world).await,
        4..=6 => rows::on_minorities(&mut world).await,
        _ => rows::on_all_nodes(&mut world).await,
    }
    world.end().await
}

async fn until(world: &World, what: &str, is_so: impl Fn(&World) -> bool) {
    let is_so = world.wait_for(CALM.as_millis() as u64, is_so).await;
    assert!(is_so, "waited in vain for {what}:\n{}", world.describe());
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
    world.pass(FLUSHED_MS).await;
    group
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

fn all_replicas(world: &World) -> BTreeMap<(NodeId, GroupId), Option<ReplicaId>> {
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
    let (key, (table, value)) = world.dice.pick(&Vec::from_iter(&now));
    let stale = earlier.get(key).map(|(_, old)| &old[..]);
    let stale = stale.filter(|old| *old != &value[..] && world.dice.per_mille(700));
    overwrite(world, victim, *table, key, stale);
    let what = if stale.is_some() { "row brought back" } else { "row hidden" };
    world.note(what, || format!("n{victim} {}", key[PREFIX_BYTES..].escape_ascii()));

    let mut waiting = world.running();
    while !waiting.is_empty() {
        let node = waiting.remove(world.dice.below(waiting.len() as u64) as usize);
        world.restart(node).await;
        // Callers ask a peer for the registry before the node's own replica knows a leader.
        let (api, began) = (world.node(node).api.clone(), Instant::now());
        while let Err(error) = api.read_metadata().await {
            assert!(began.elapsed() < CALM, "{error}:\n{}", world.describe());
            world.pass(10).await;
        }
        check_views(world);
        world.pass_up_to(3_000).await;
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

async fn damage_replicas(world: &mut World) {
    let group = add_group(world).await;
    let leader = NodeId::new(world.cluster.leader(group, CALM).await);
    let followers = world.running().into_iter().filter(|node| *node != leader);
    let follower = world.dice.pick(&Vec::from_iter(followers));
    let (before, is_source_damaged) = (replica(world, follower, group), world.dice.per_mille(500));
    let (key, (table, _)) = rows(world, follower, group).pop_first().expect("it was written to");
    overwrite(world, follower, table, &key, Some(b"no checksum fits"));
    if is_source_damaged {
        // No client reads this row.
        let cold = [&key[..PREFIX_BYTES], b"z"].concat();
        overwrite(world, leader, table, &cold, Some(b"no checksum fits"));
    }
    world.node(follower).group(group).read_stale("").await.expect_err("it meets the damage");
    if is_source_damaged {
        world.pass(20_000).await;
        assert_eq!(replica(world, follower, group), before, "deleted without a sound source");
        assert!(rows(world, follower, group).len() > 1, "its sound rows are gone");
        return world.note("replica kept", String::new);
    }
    let is_replaced = |world: &World| is_whole(world) && replica(world, follower, group) != before;
    until(world, "the repair", is_replaced).await;
    world.note("replica replaced", String::new);
    world.check_reads(world.running()).await;
}
