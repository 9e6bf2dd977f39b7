//! Workload: a node is away for long, while the others write on or remove it.
//!
//! ```text
//! writes:  few or many busy groups → the others' logs stay within twice their budget → it returns, and catches up
//! removal: it is a group's only voter → it starts again and again, in reach or not → it acknowledges nothing
//! ```

use polyraft::{Change, GroupStatus, NodeId, NodeState};
use polyraft_actors::group::log_share::LogShare;
use tokio::task::JoinSet;

use super::world::{CALM, DEADLINE, FIRST, World};
use super::{Report, Run, filler};

const COMMAND_BYTES: u64 = 8 << 10;
/// As in production, far more groups fit on a node than logs of the least size.
const LOG_SHARE: LogShare = LogShare {
    bytes: 128 * COMMAND_BYTES,
    group_bytes_min: 32 * COMMAND_BYTES,
    group_bytes_max: 128 * COMMAND_BYTES,
    catch_up_bytes: 32 * COMMAND_BYTES,
};
/// Writes to each busy group. Its log of the least size holds them.
const ROUNDS: u64 = 24;
const RESTARTS: u64 = 4;

pub(super) async fn play(run: Run) -> Report {
    let mut world = World::new(run);
    filler::install(&mut world);
    world.cluster.options.settings.log_share = LOG_SHARE;
    let is_removed = run.seed.is_multiple_of(2);
    world.start_first(if is_removed { 4 } else { 3 }, &[FIRST]);
    world.bootstrap_registry().await;
    let absent = world.any_running().id;
    match is_removed {
        true => remove(&mut world, absent).await,
        false => write_without(&mut world, absent).await,
    }
    world.write_everywhere();
    world.check_reads(world.running()).await;
    world.end().await
}

async fn write_without(world: &mut World, absent: NodeId) {
    let count = world.dice.pick(&[8, 24]);
    let names = filler::add_groups(world, count, &world.running()).await;
    let remains = world.crash(absent).await;
    let busy = &names[..world.dice.pick(&[2, names.len(), names.len()])];
    // Groups that fall idle in turn are never asked to give their logs up.
    for together in busy.chunks(world.dice.pick(&[4, busy.len()])) {
        for _ in 0..ROUNDS {
            write_to(world, together).await;
        }
    }
    world.pass(2_000).await;
    let written = busy.len() as u64 * ROUNDS * COMMAND_BYTES;
    for node in world.running() {
        let entries = |status: GroupStatus| status.last.distance_from(status.compacted);
        let logs = busy.iter().map(|name| entries(filler::group(world, node, name).status()));
        let kept = logs.sum::<u64>() * COMMAND_BYTES;
        assert!(kept <= 2 * LOG_SHARE.bytes, "n{node} keeps {kept} bytes for an absent node");
        assert!(kept >= written || written > LOG_SHARE.bytes, "n{node} cuts logs that would fit");
        world.note(if kept < written { "logs cut" } else { "logs kept" }, || kept.to_string());
    }
    world.start(absent, remains);
    world.node(absent).started().await;
    // It must catch up under the same load.
    for _ in 0..ROUNDS {
        write_to(world, busy).await;
    }
    for name in busy {
        let status = |node| filler::group(world, node, name).status();
        let commit = world.running().into_iter().map(|node| status(node).commit).max();
        assert_eq!(Some(status(absent).applied), commit, "{name} is behind\n{}", world.describe());
    }
}

async fn write_to(world: &mut World, groups: &[String]) {
    let mut writes = JoinSet::new();
    for name in groups {
        let node = world.any_running().id;
        let group = filler::group(world, node, name).with_deadline(10 * DEADLINE);
        let command = filler::command(world, COMMAND_BYTES as usize, 0);
        writes.spawn(async move { group.propose(command).await });
    }
    for outcome in writes.join_all().await {
        outcome.expect("a majority runs");
    }
    world.pass(500).await;
}

async fn remove(world: &mut World, absent: NodeId) {
    let name = filler::add_groups(world, 1, &[absent]).await.remove(0);
    let group = filler::group(world, absent, &name).id();
    let mut remains = world.crash(absent).await;
    world.pass(15_000).await;
    let api = world.any_running().api.clone();
    let removal = api.force_change(Change::RemoveNode { node: absent, is_dead: true }).await;
    removal.and(api.remove_group(group).await).expect("a majority runs");
    let is_gone = |world: &World| {
        api.metadata().nodes()[&absent].state == NodeState::Removed
            && world.cluster.nodes.iter().all(|node| !node.parts.peers().contains(&absent))
    };
    assert!(world.wait_for(CALM.as_millis() as u64, is_gone).await, "{}", world.describe());

    let mut was_told = false;
    for _ in 0..RESTARTS {
        let is_in_reach = world.dice.per_mille(400);
        world.set_cut((!is_in_reach).then_some(absent));
        world.start(absent, remains);
        let api = world.node(absent).started().await.clone();
        for _ in 0..4 {
            let command = filler::command(world, 0, 0);
            if let Some(group) = api.group(&name) {
                let outcome = group.with_deadline(DEADLINE).propose(command).await;
                assert!(outcome.is_err(), "a removed node acknowledges a write");
            }
            world.pass(1_000).await;
        }
        was_told |= is_in_reach;
        assert_eq!(api.is_removed(), was_told, "whether n{absent} knows of its removal");
        world.note(if was_told { "knows its removal" } else { "waits for peers" }, String::new);
        remains = world.crash(absent).await;
    }
}
