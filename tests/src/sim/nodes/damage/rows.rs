//! Rows and logs are damaged on one, two or all nodes, while clients read and write.
//!
//! Promise under test: no answer is wrong, nothing acknowledged is lost, and no new replica inherits the fault. A group with a
//! sound replica heals. One without stops, says so, and keeps its data.

use std::collections::BTreeMap;

use polyraft::GroupId;
use polyraft_actors::control::scrub::verify_replica;
use polyraft_core::ids::ReplicaId;

use super::disks::{crash_some, damage_any_rows, hide_numbers, numbers};
use super::{
    Place, WATCH_MS, add_group, all_replicas, is_ready, is_whole, present, replica, until, write,
};
use crate::sim::nodes::backup::download;
use crate::sim::nodes::world::World;

/// Longest that a damaged replica waits before it votes.
const WITNESS_MS: u64 = 6_000;

/// The replicas that no repair may delete.
type Sound = BTreeMap<Place, Option<ReplicaId>>;

pub(super) fn all_but(world: &World, damaged: &[Place]) -> Sound {
    let mut sound = all_replicas(world);
    sound.retain(|place, _| !damaged.contains(place));
    sound
}

pub(super) fn places_of(world: &World, group: GroupId) -> Vec<Place> {
    world.running().into_iter().map(|node| (node, group)).collect()
}

/// Clients may get errors, and the scrub comes last.
pub(super) async fn use_and_scrub(world: &mut World, places: &[Place]) {
    for _ in 0..world.dice.below(4) {
        let count = world.dice.below(3);
        write(world, places, count).await;
        for (node, group) in places {
            let _ = world.check_read(*node, *group).await;
        }
        // With a flush in between, or without.
        world.pass_up_to(800).await;
    }
    for (node, group) in places {
        let _ = verify_replica(&world.node(*node).parts, *node, *group).await;
    }
}

/// Every group gets three sound and equal replicas with all that was acknowledged, and keeps those that were sound.
pub(super) async fn check_healed(world: &mut World, sound: &Sound) {
    until(world, "the repair", |world| is_whole(world) && is_ready(world)).await;
    world.check_reads(world.running()).await;
    for (&(node, group), id) in sound {
        assert_eq!(
            replica(world, node, group),
            *id,
            "n{node} g{group}: a sound replica was deleted"
        );
    }
    for (node, group) in all_replicas(world).into_keys().filter(|it| !sound.contains_key(it)) {
        assert_eq!(verify_replica(&world.node(node).parts, node, group).await, Ok(()));
        let compared = world.node(node).api.compare_replicas(group).await;
        assert_eq!(compared.map(|it| (it.nodes.len(), it.difference)), Ok((3, None)));
    }
}

/// One group's fault stays that group's.
pub(super) async fn check_other_groups(world: &mut World, group: GroupId) {
    let written = world.groups.remove(&group).expect("clients write to it");
    world.check_reads(present(world)).await;
    world.groups.insert(group, written);
}

/// No node answers a read or acknowledges a write, and those of the `damaged` replicas say why.
pub(super) async fn check_stopped(world: &mut World, group: GroupId, damaged: &[Place]) {
    let acknowledged = world.groups[&group].indexes.len();
    world.pass(WITNESS_MS).await;
    world.running().into_iter().for_each(|node| world.write(node, group));
    world.pass(WATCH_MS).await;
    world.finish_writes().await;
    assert_eq!(world.groups[&group].indexes.len(), acknowledged, "a stopped group takes writes");
    for node in world.running() {
        assert!(world.check_read(node, group).await.is_err(), "n{node} answers");
        let api = &world.node(node).api;
        let is_named = api.damage(group).is_some() == damaged.contains(&(node, group));
        let says_so = is_named && !api.unready().is_empty();
        assert!(says_so, "n{node} does not say why it has stopped:\n{}", world.describe());
    }
    check_other_groups(world, group).await;
    world.note("no sound replica", String::new);
}

async fn on_minorities(world: &mut World, places: &[Place]) {
    let sound = all_but(world, places);
    damage_any_rows(world, places).await;
    use_and_scrub(world, places).await;
    check_healed(world, &sound).await;
    world.note("rows healed", String::new);
}

pub(super) async fn on_one_node(world: &mut World, group: GroupId) {
    let node = world.any_running().id;
    on_minorities(world, &[(node, group)]).await;
}

/// Two replicas of three lack an acknowledged number. Their votes let the third one repair them.
pub(super) async fn on_two_nodes(world: &mut World, group: GroupId) {
    let mut places = places_of(world, group);
    places.remove(world.dice.below(places.len() as u64) as usize);
    let sound = all_but(world, &places);
    hide_numbers(world, &places).await;
    crash_some(world, &places).await;
    use_and_scrub(world, &places).await;
    check_healed(world, &sound).await;
    world.note("majority healed", String::new);
}

/// All nodes are damaged, each in another group.
pub(super) async fn in_different_groups(world: &mut World) {
    add_group(world).await;
    let places = Vec::from_iter(world.running().into_iter().zip(world.groups.keys().copied()));
    on_minorities(world, &places).await;
}

/// Every replica of one group is damaged. It heals only if a flush writes over one of the faults.
pub(super) async fn on_all_nodes(world: &mut World, group: GroupId) {
    let places = places_of(world, group);
    let (before, sound) = (all_replicas(world), all_but(world, &places));
    damage_any_rows(world, &places).await;
    use_and_scrub(world, &places).await;
    let is_lost =
        |world: &World| world.cluster.nodes.iter().all(|it| it.api.damage(group).is_some());
    until(world, "the repair", |world| is_whole(world) || is_lost(world)).await;
    if is_lost(world) {
        check_stopped(world, group, &places).await;
        assert_eq!(all_replicas(world), before, "deleted without a sound source");
    } else {
        check_healed(world, &sound).await;
    }
}

/// Every replica of one group lacks another acknowledged number. Together they have them all, and must keep them.
pub(super) async fn without_good_copy(world: &mut World, group: GroupId) {
    let places = places_of(world, group);
    let before = all_replicas(world);
    hide_numbers(world, &places).await;
    let left = Vec::from_iter(places.iter().map(|place| numbers(world, *place)));
    crash_some(world, &places).await;
    if world.dice.per_mille(500) {
        let api = world.any_running().api.clone();
        let saved = download(api, group, world.groups[&group].name.clone()).await;
        assert!(saved.is_err(), "the damage has reached a backup");
    }
    use_and_scrub(world, &places).await;
    check_stopped(world, group, &places).await;
    assert_eq!(all_replicas(world), before, "deleted without a sound source");
    for (place, left) in places.into_iter().zip(left) {
        let now = numbers(world, place);
        assert!(left.keys().all(|key| now.contains_key(key)), "{place:?} has lost sound rows");
    }
}
