//! Entries are damaged in the logs of two or all nodes, before or after a flush. That meets a node that is away or removed, a
//! backup, or a recovery.
//!
//! Promise under test: a group heals while each entry has a good copy. Otherwise it stops, and a recovery keeps all before it.

use polyraft::recovery::Fate;
use polyraft::{GroupId, NodeId};
use polyraft_storage::journal::JOURNAL;
use polyraft_storage::table::{TableRead, TableStore, WriteSize};

use super::operations::{insist, replace_node, restore, save};
use super::rows::{all_but, check_healed, check_stopped, places_of};
use super::{Place, present, until, write};
use crate::harness::ledger::command;
use crate::harness::memory_node::NodeRemains;
use crate::sim::nodes::world::World;

/// Where a record has the length of its header.
const HEADER_LENGTH_AT: usize = 24;
/// Enough for an entry's checksum, length, term and kind.
const ZEROS: usize = 24;

/// Writes `count` numbers, each in a record of its own on all nodes that are present.
async fn write_apart(world: &mut World, group: GroupId, count: usize) -> Vec<u64> {
    let earlier = world.groups[&group].outcomes.acknowledged.len();
    while world.groups[&group].outcomes.acknowledged.len() < earlier + count {
        write(world, &[(present(world)[0], group)], 1).await;
        let last = world.groups[&group].indexes.values().copied().max();
        let persisted = |world: &World, node| world.node(node).status(group).map(|it| it.persisted);
        until(world, "the copies", |world| {
            present(world).into_iter().all(|it| persisted(world, it) >= last)
        })
        .await;
    }
    world.groups[&group].outcomes.acknowledged[earlier..].to_vec()
}

/// Damages the record with a number's command: the command itself, or unless `is_in_command` any other part.
fn damage(world: &mut World, remains: &NodeRemains, number: u64, is_in_command: bool) {
    let disk = &remains.disks.log;
    let found = disk.rows(JOURNAL).into_iter().find_map(|(key, _)| {
        let record = disk.read().ok()?.get(JOURNAL, &key).ok()??.to_vec();
        let at = record.windows(8).position(|window| window == command(number))?;
        Some((key, record, at))
    });
    let (key, mut record, at) = found.expect("the log has the command");
    let length = record[HEADER_LENGTH_AT..].first_chunk().expect("a record has a header");
    let header = u32::from_le_bytes(*length) as usize;
    let kinds = ["entry flipped", "entry zeroed", "header zeroed", "record flipped"];
    let what = if is_in_command { kinds[0] } else { world.dice.pick(&kinds) };
    match what {
        "entry flipped" => record[at] ^= 1,
        "entry zeroed" => record[header..header + ZEROS].fill(0),
        "header zeroed" => record[..header + ZEROS].fill(0),
        _ => {
            let at = world.dice.below(record.len() as u64) as usize;
            record[at] ^= 1 << world.dice.below(8);
        }
    }
    let written = disk.write(WriteSize::default(), &mut |write| write.put(JOURNAL, &key, &record));
    written.expect("it is in memory");
    world.note(what, || format!("{number} on data {}", remains.data));
}

/// The nodes of these replicas crash together, and each starts with another damaged record.
async fn damage_different_entries(world: &mut World, places: &[Place]) {
    let mut numbers = write_apart(world, places[0].1, places.len() + 1).await;
    if world.dice.per_mille(300) {
        // Some states get these entries, and others may not.
        world.pass_up_to(6_000).await;
    }
    let mut crashed = Vec::new();
    for (node, _) in places {
        crashed.push((*node, world.crash(*node).await));
    }
    for (node, remains) in crashed {
        let number = numbers.swap_remove(world.dice.below(numbers.len() as u64) as usize);
        damage(world, &remains, number, false);
        world.start(node, remains);
        world.pass_up_to(500).await;
    }
}

/// The other two replicas of the group, once any node is down.
async fn take_one_down(world: &mut World, group: GroupId) -> (NodeId, NodeRemains, Vec<Place>) {
    let away = world.any_running().id;
    let remains = world.crash(away).await;
    world.check_reads(present(world)).await;
    (away, remains, places_of(world, group))
}

/// All three logs are damaged. Then comes a backup and its restore, a node's removal, or nothing.
pub(super) async fn on_all_nodes(world: &mut World, group: GroupId) {
    let places = places_of(world, group);
    let mut sound = all_but(world, &places);
    damage_different_entries(world, &places).await;
    until(world, "the starts", |world| world.cluster.nodes.iter().all(|it| it.has_started())).await;
    match world.dice.below(3) {
        0 => {
            let node = world.any_running().id;
            let saved = save(world, node, group).await;
            restore(world, group, &saved).await;
        }
        1 => {
            let leaving = replace_node(world, &[]).await;
            sound.retain(|(node, _), _| *node != leaving);
        }
        _ => {}
    }
    check_healed(world, &sound).await;
    world.note("all logs healed", String::new);
}

/// Two damaged logs must serve while the third node stays down.
pub(super) async fn with_node_away(world: &mut World, group: GroupId) {
    let mut sound = all_but(world, &[]);
    let (away, remains, places) = take_one_down(world, group).await;
    sound.retain(|place, _| !places.contains(place));
    damage_different_entries(world, &places).await;
    world.check_reads(present(world)).await;
    write_apart(world, group, 2).await;
    world.start(away, remains);
    check_healed(world, &sound).await;
    world.note("two logs healed", String::new);
}

/// Both copies of one entry are damaged, and an earlier one on either node. The third node has neither.
pub(super) async fn without_good_copy(world: &mut World, group: GroupId) {
    let sound = all_but(world, &places_of(world, group));
    let (away, behind, places) = take_one_down(world, group).await;
    let numbers = write_apart(world, group, 4).await;
    let lost = world.groups[&group].indexes[&numbers[2]];
    let durable = |(node, _): &Place| {
        let addrs = world.node(*node).parts.directory.group(group)?.addrs()?;
        Some(addrs.desk.durable())
    };
    let has_copy = places.iter().map(durable).max() >= Some(Some(lost));
    let mut crashed = Vec::new();
    for (node, _) in &places {
        crashed.push((*node, world.crash(*node).await));
    }
    for ((node, remains), earlier) in crashed.into_iter().zip(&numbers) {
        damage(world, &remains, *earlier, true);
        damage(world, &remains, numbers[2], true);
        world.start(node, remains);
    }
    world.start(away, behind);
    if !has_copy {
        check_stopped(world, group, &places).await;
        let (api, name) = (world.any_running().api.clone(), world.groups[&group].name.clone());
        let plan = insist(world, || api.plan_recovery([], [name.clone()])).await;
        let Fate::Recovered(survivor) = &plan.groups[0].fate else { panic!("{plan:?}") };
        assert!(survivor.last < lost.get() && survivor.deleted_last > Some(lost.get()), "{plan:?}");
        insist(world, || api.recover(&plan)).await;
        let written = world.groups.get_mut(&group).expect("clients write to it");
        written.outcomes.acknowledged.retain(|number| !numbers[2..].contains(number));
        written.outcomes.refused.extend(&numbers[2..]);
        world.note("recovered from a damaged log", String::new);
    }
    check_healed(world, &sound).await;
}
