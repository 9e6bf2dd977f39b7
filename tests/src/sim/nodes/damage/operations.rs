//! Damage that nobody has noticed yet meets a backup, a node's removal, a node that is away, or a group of two voters.
//!
//! Promise under test: an operator's call may fail, and succeeds when it is repeated. No backup and no new node inherits the fault.

use std::fmt::Display;

use polyraft::{GroupId, Health, NodeId, NodeState};
use polyraft_actors::control::scrub::verify_replica;
use tokio::time::{Instant, sleep};

use super::disks::damage_any_rows;
use super::rows::{
    all_but, check_healed, check_other_groups, places_of, use_and_scrub, without_good_copy,
};
use super::{Place, WATCH_MS, present, replica, until, write};
use crate::harness::ledger::Outcomes;
use crate::harness::memory_node::{NodeFile, NodeRemains, address};
use crate::sim::nodes::backup::{Saved, download, upload};
use crate::sim::nodes::world::{CALM, DEADLINE, World};

/// Repeats an operator's call until it succeeds.
pub(super) async fn insist<T, E: Display, F: Future<Output = Result<T, E>>>(
    world: &World,
    call: impl Fn() -> F,
) -> T {
    let began = Instant::now();
    loop {
        match call().await {
            Ok(done) => return done,
            Err(why) => assert!(began.elapsed() < CALM, "{why}\n{}", world.describe()),
        }
        sleep(DEADLINE / 4).await;
    }
}

/// A backup that a quorum has confirmed. `node` reads its own replica if it can.
pub(super) async fn save(world: &World, node: NodeId, group: GroupId) -> Saved {
    let node = world.node(node);
    let attempt = move || async move {
        let saved = download(node.api.clone(), group, world.groups[&group].name.clone()).await;
        let saved = saved.map_err(|why| why.to_string())?;
        match node.parts.registry_view().confirmed().filter(|_| saved.is_confirmed) {
            Some(registry) => {
                Ok(Saved { restoration: saved.restoration.as_in(&registry), ..saved })
            }
            None => Err("no quorum has confirmed the backup".to_owned()),
        }
    };
    insist(world, attempt).await
}

/// Replaces all replicas of a group by a backup, and checks them.
pub(super) async fn restore(world: &mut World, group: GroupId, saved: &Saved) {
    let sound = all_but(world, &places_of(world, group));
    let api = world.any_running().api.clone();
    // It ends only after all earlier replicas are deleted.
    insist(world, || upload(api.clone(), saved, true)).await;
    check_healed(world, &sound).await;
}

/// The damaged node is asked for a backup, which is restored while its repair may be under way.
pub(super) async fn back_up(world: &mut World, group: GroupId) {
    let node = world.any_running().id;
    damage_any_rows(world, &[(node, group)]).await;
    let saved = save(world, node, group).await;
    world.pass_up_to(1_000).await;
    restore(world, group, &saved).await;
    world.note("backup beside damage", String::new);
}

/// An earlier backup brings back a group that has no good copy.
pub(super) async fn restore_stopped_group(world: &mut World, group: GroupId) {
    let node = world.any_running().id;
    write(world, &[(node, group)], 3).await;
    let saved = save(world, node, group).await;
    let Outcomes { acknowledged, unknown, refused } = &world.groups[&group].outcomes;
    let as_saved = Outcomes {
        acknowledged: acknowledged.clone(),
        unknown: unknown.clone(),
        refused: refused.clone(),
    };
    without_good_copy(world, group).await;
    world.groups.get_mut(&group).expect("clients write to it").outcomes = as_saved;
    restore(world, group, &saved).await;
    world.note("stopped group restored", String::new);
}

/// A new node takes the place of any other. The damaged replica may be the one that leaves, or that sends the snapshot.
pub(super) async fn remove_node(world: &mut World, group: GroupId) {
    let places = [(world.any_running().id, group)];
    let mut sound = all_but(world, &places);
    damage_any_rows(world, &places).await;
    let leaving = replace_node(world, &places).await;
    sound.retain(|(node, _), _| *node != leaving);
    check_healed(world, &sound).await;
    world.note("node removed", || leaving.to_string());
}

/// Adds a node and removes any other, which is returned. Meanwhile clients use the `damaged` replicas.
pub(super) async fn replace_node(world: &mut World, damaged: &[Place]) -> NodeId {
    let mut staying = world.running();
    let leaving = staying.remove(world.dice.below(staying.len() as u64) as usize);
    let new = NodeId::new(4);
    let asked = world.dice.pick(&staying);
    let api = world.node(asked).api.clone();
    insist(world, || api.add_node(new, address(new))).await;
    world.files.insert(new, NodeFile::new([new, asked], &[]));
    world.start(new, NodeRemains::default());
    insist(world, || api.remove_node(leaving, false)).await;
    use_and_scrub(world, damaged).await;
    until(world, "the removal", |world| {
        let registry = world.node(asked).parts.registry_view().confirmed();
        registry.is_some_and(|it| it.nodes()[&leaving].state == NodeState::Removed)
    })
    .await;
    world.crash(leaving).await;
    leaving
}

/// One node is down or cut off, and misses writes. Then another one is damaged. The third serves with its vote.
pub(super) async fn with_node_away(world: &mut World, group: GroupId, is_down: bool) {
    let mut others = world.running();
    let away = others.remove(world.dice.below(others.len() as u64) as usize);
    let damaged = others.remove(world.dice.below(others.len() as u64) as usize);
    let places = [(damaged, group)];
    let before = replica(world, damaged, group);
    let sound = all_but(world, &places);
    let remains = if is_down {
        Some(world.crash(away).await)
    } else {
        world.set_cut([away]);
        None
    };
    world.check_reads(present(world)).await;
    damage_any_rows(world, &places).await;
    use_and_scrub(world, &places).await;
    world.check_reads(others).await;
    write(world, &places, 3).await;
    world.pass_up_to(WATCH_MS).await;
    if world.dice.per_mille(500) {
        check_repaired_in_place(world, places[0]).await;
    }
    assert_eq!(replica(world, damaged, group), before, "deleted although the quorum needs it");
    check_other_groups(world, group).await;
    match remains {
        Some(remains) => world.start(away, remains),
        None => world.set_cut([]),
    }
    check_healed(world, &sound).await;
    world.note(if is_down { "healed after a stop" } else { "healed after a cut" }, String::new);
}

/// A quorum of two needs the damaged replica, so it cannot be replaced.
pub(super) async fn with_two_voters(world: &mut World, group: GroupId) {
    let mut voters = world.running();
    let other = voters.remove(world.dice.below(voters.len() as u64) as usize);
    let places = [(world.dice.pick(&voters), group)];
    let mut sound = all_but(world, &places);
    sound.remove(&(other, group));
    let api = world.any_running().api.clone();
    insist(world, || api.move_group(group, voters.clone())).await;
    until(world, "the shrink", |world| replica(world, other, group).is_none()).await;
    let before = replica(world, places[0].0, group);
    damage_any_rows(world, &places).await;
    use_and_scrub(world, &places).await;
    write(world, &places, 3).await;
    check_repaired_in_place(world, places[0]).await;
    assert_eq!(replica(world, places[0].0, group), before);
    let api = world.any_running().api.clone();
    insist(world, || api.move_group(group, [])).await;
    check_healed(world, &sound).await;
    world.note("one of two healed", String::new);
}

/// The replica serves again, and has all that was acknowledged.
async fn check_repaired_in_place(world: &mut World, (node, group): Place) {
    until(world, "the repair in place", |world| {
        let node = world.node(node);
        node.api.damage(group).is_none()
            && node.status(group).is_some_and(|it| it.health == Health::Healthy)
    })
    .await;
    world.check_reads(vec![node]).await;
    assert_eq!(verify_replica(&world.node(node).parts, node, group).await, Ok(()));
    world.note("healed in place", String::new);
}
