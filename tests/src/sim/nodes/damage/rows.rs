//! Any stored row of a group, of its digest too, is hidden, renamed or brought back, while clients read and write.
//!
//! Promise under test: no answer is wrong, nothing acknowledged is lost, and no new replica inherits the fault. A group with a
//! sound majority heals. One without a sound replica stops, says so, and keeps its data.

use std::collections::BTreeMap;
use std::ops::Bound::Unbounded;

use polyraft::{GroupId, NodeId};
use polyraft_actors::control::scrub::verify_replica;
use polyraft_storage::state::state_store::{APPLIED, STATE, STATE_2};
use polyraft_storage::table::{TableId, TableRead, TableStore};

use super::{FLUSHED_MS, PREFIX_BYTES, add_group, all_replicas, is_whole, overwrite, until};
use crate::sim::nodes::world::World;

const TABLES: [TableId; 3] = [STATE, STATE_2, APPLIED];

/// All that a node stores of a group, by its place in [`TABLES`] and its key.
type Stored = BTreeMap<(usize, Vec<u8>), Vec<u8>>;

fn stored(world: &World, node: NodeId, group: GroupId) -> Stored {
    let (read, mut rows) =
        (world.node(node).remains.disks.state.read().expect("it is in memory"), Stored::new());
    for (number, table) in TABLES.into_iter().enumerate() {
        let mut take = |key: &[u8], value: &[u8]| {
            if key.starts_with(&group.get().to_be_bytes()) {
                rows.insert((number, key.to_vec()), value.to_vec());
            }
            true
        };
        read.scan(table, Unbounded, Unbounded, false, &mut take).expect("it is in memory");
    }
    rows
}

/// Damages one row, of which `earlier` may have another value.
fn damage(world: &mut World, (node, group): (NodeId, GroupId), earlier: &Stored) {
    let now = stored(world, node, group);
    let changed =
        Vec::from_iter(earlier.iter().filter(|(place, old)| now.get(*place) != Some(*old)));
    let what = world.dice.pick(&["any row hidden", "any row renamed", "any row brought back"]);
    let among = if what == "any row brought back" { changed } else { Vec::from_iter(&now) };
    let ((table, key), value) = world.dice.pick(&among);
    overwrite(world, node, TABLES[*table], key, (what == "any row brought back").then_some(value));
    if what == "any row renamed" && key.len() > PREFIX_BYTES {
        let mut other = key.clone();
        other[key.len() - 1] ^= 0x10;
        overwrite(world, node, TABLES[*table], &other, Some(value));
    }
    world.note(what, || format!("n{node} table {table} {}", key.escape_ascii()));
}

async fn write_to_all(world: &mut World, count: u64) {
    for group in Vec::from_iter(world.groups.keys().copied()) {
        for _ in 0..count {
            let node = world.any_running().id;
            world.write(node, group);
        }
    }
    world.finish_writes().await;
}

/// Gives each of these replicas one fault. Some of their nodes restart on it.
async fn damage_all(world: &mut World, places: &[(NodeId, GroupId)]) {
    let count = world.dice.pick(&[2, 40]);
    write_to_all(world, count).await;
    world.pass(FLUSHED_MS).await;
    let earlier = Vec::from_iter(places.iter().map(|(node, group)| stored(world, *node, *group)));
    write_to_all(world, 3).await;
    world.pass(FLUSHED_MS).await;
    places.iter().zip(&earlier).for_each(|(place, earlier)| damage(world, *place, earlier));
    for (node, _) in places {
        if world.dice.per_mille(300) {
            world.restart(*node).await;
        }
    }
}

/// Clients may get errors, and the scrub comes last.
async fn use_and_scrub(world: &mut World, places: &[(NodeId, GroupId)]) {
    for _ in 0..world.dice.below(4) {
        let count = world.dice.below(3);
        write_to_all(world, count).await;
        for (node, group) in places {
            let _ = world.check_read(*node, *group).await;
        }
        world.pass_up_to(1_500).await;
    }
    // A replica that is not connected yet would stay in service.
    world.pass(FLUSHED_MS).await;
    for (node, group) in places {
        let _ = verify_replica(&world.node(*node).parts, *node, *group).await;
    }
}

/// One node is damaged, or each node in another group.
pub(super) async fn on_minorities(world: &mut World) {
    add_group(world).await;
    let mut places = Vec::from_iter(world.running().into_iter().zip(world.groups.keys().copied()));
    if world.dice.per_mille(500) {
        places = vec![(world.any_running().id, world.any_group())];
    }
    let mut sound = all_replicas(world);
    sound.retain(|place, _| !places.contains(place));
    damage_all(world, &places).await;
    use_and_scrub(world, &places).await;
    until(world, "the repair", is_whole).await;
    world.check_reads(world.running()).await;
    let now = all_replicas(world);
    assert!(sound.iter().all(|(place, id)| now[place] == *id), "a sound replica was deleted");
    for (node, group) in places {
        assert_eq!(verify_replica(&world.node(node).parts, node, group).await, Ok(()));
        let compared = world.node(node).api.compare_replicas(group).await;
        assert_eq!(compared.map(|it| (it.nodes.len(), it.difference)), Ok((3, None)));
    }
    world.note("rows healed", String::new);
}

/// Every replica of one group is damaged. A flush may write over some of the faults.
pub(super) async fn on_all_nodes(world: &mut World) {
    let group = world.any_group();
    let places = Vec::from_iter(world.running().into_iter().map(|node| (node, group)));
    let before = all_replicas(world);
    damage_all(world, &places).await;
    use_and_scrub(world, &places).await;
    world.pass(20_000).await;
    let damaged = places.iter().filter(|(node, _)| world.node(*node).api.damage(group).is_some());
    let damaged = damaged.count();
    for &(node, _) in &places {
        let read = world.check_read(node, group).await;
        assert!(
            read.is_ok() || damaged > 0,
            "{read:?}, and no node says why:\n{}",
            world.describe()
        );
    }
    if damaged == places.len() {
        assert_eq!(all_replicas(world), before, "deleted without a sound source");
        world.note("no sound replica", String::new);
    }
    world.groups.remove(&group);
    world.check_reads(world.running()).await;
}
