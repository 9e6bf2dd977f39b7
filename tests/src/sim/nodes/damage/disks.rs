//! The faults: a stored row of a group, of its digest too, is hidden, renamed or brought back; the log's last frame loses a block.

use std::collections::BTreeMap;
use std::ops::Bound::Unbounded;

use polyraft::{GroupId, NodeId};
use polyraft_actors::control::maintenance::is_connected;
use polyraft_storage::redo::memory_file::{BlockFault, MemoryFile};
use polyraft_storage::state::state_store::{APPLIED, STATE, STATE_2};
use polyraft_storage::table::{TableId, TableRead, TableStore};

use super::{PREFIX_BYTES, Place, Rows, is_flushed, overwrite, present, rows, until, write};
use crate::sim::nodes::Sabotage;
use crate::sim::nodes::world::World;

/// A flip hits the start of a block, which every frame uses.
const FLIPPED_BITS: u64 = 8 * 120;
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

/// The rows that a node stores of clients' numbers. Each is written only once.
pub(super) fn numbers(world: &World, (node, group): Place) -> Rows {
    let mut numbers = rows(world, node, group);
    numbers.retain(|key, _| key[PREFIX_BYTES] == b'n');
    numbers
}

/// Gives each of these replicas one fault in any row. A flush may write over it.
pub(super) async fn damage_any_rows(world: &mut World, places: &[Place]) {
    fill(world, places).await;
    let earlier = Vec::from_iter(places.iter().map(|(node, group)| stored(world, *node, *group)));
    write_and_flush(world, places, 3).await;
    places.iter().zip(&earlier).for_each(|(place, earlier)| damage(world, *place, earlier));
    crash_some(world, places).await;
}

/// Hides a different number in each of these replicas of one group. No flush brings it back.
pub(super) async fn hide_numbers(world: &mut World, places: &[Place]) {
    fill(world, places).await;
    let mut keys = Vec::from_iter(numbers(world, places[0]).into_keys());
    for &(node, group) in places {
        let key = keys.swap_remove(world.dice.below(keys.len() as u64) as usize);
        let table = numbers(world, (node, group))[&key].0;
        overwrite(world, node, table, &key, None);
        world.note("number hidden", || format!("n{node} {}", key.escape_ascii()));
    }
}

/// Writes rows for one range of the digest, or for more.
async fn fill(world: &mut World, places: &[Place]) {
    let count = world.dice.pick(&[4, 40]);
    write_and_flush(world, places, count).await;
}

async fn write_and_flush(world: &mut World, places: &[Place], count: u64) {
    write(world, places, count).await;
    until(world, "the flushes", |world| places.iter().all(|(_, group)| is_flushed(world, *group)))
        .await;
}

/// Damages one row, of which `earlier` may have another value.
fn damage(world: &mut World, (node, group): Place, earlier: &Stored) {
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

/// Some nodes of these replicas crash, or all nodes at once. Each starts again with a bad block at the end of its log.
pub(super) async fn crash_some(world: &mut World, places: &[Place]) {
    let mut victims = present(world);
    if world.dice.per_mille(750) {
        victims.retain(|node| places.iter().any(|it| it.0 == *node) && world.dice.per_mille(300));
    }
    if victims.is_empty() {
        return;
    }
    if world.dice.per_mille(500) {
        // Only the last frames have this write.
        write(world, places, 1).await;
    }
    let mut crashed = Vec::new();
    for node in victims {
        crashed.push((node, world.crash(node).await));
    }
    if crashed.len() == world.files.len() {
        world.note("all logs damaged", String::new);
    }
    for (node, remains) in crashed {
        damage_log_end(world, node, &remains.disks.redo);
        world.start(node, remains);
    }
    // The scrub leaves a damaged replica in service while it reaches no peer.
    until(world, "the links", |world| {
        let nodes = present(world);
        nodes.iter().map(|node| world.node(*node)).all(|node| {
            node.has_started() && nodes.iter().all(|peer| is_connected(&node.parts, *peer))
        })
    })
    .await;
}

fn damage_log_end(world: &mut World, node: NodeId, redo: &MemoryFile) {
    let bit = world.dice.below(FLIPPED_BITS) as usize;
    let fault = world.dice.pick(&[BlockFault::Flipped(bit), BlockFault::Zeroed, BlockFault::Stale]);
    // Frames have two or three blocks, and the number wraps around.
    let block = world.dice.below(6) as usize;
    redo.damage_last_write(block, fault);
    if world.run.is(Sabotage::ParityIgnored) {
        redo.damage_last_write(block + 1, BlockFault::Zeroed);
    }
    world.note("log's end damaged", || format!("n{node} block {block} {fault:?}"));
}
