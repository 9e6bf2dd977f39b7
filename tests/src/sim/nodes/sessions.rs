//! Workload: retries, leaders' duties and feeds, while leaders are cut off, paused, killed and replaced (BP-14).
//!
//! ```text
//! seed → four nodes, three with a replica; short logs, so that replicas return by snapshot → one fault per round
//! the machine: no command twice, and no duty's command in another term
//! in the end: every node's feed has every acknowledged command, at the position that its answer named
//! ```

mod clients;

use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use clients::{Clients, NAME, NODES, Tape};
use polyraft::{GroupId, NodeId, Role};
use polyraft_actors::runtime::guard::KillMode;
use polyraft_actors::runtime::mailbox::ActorKind;
use polyraft_core::proposals::batch;

use super::stores::{self, Event};
use super::world::{CALM, World, first_nodes};
use super::{Counts, Report, Run};
use crate::harness::actor_kill::{KINDS, kill_of};
use crate::harness::memory_node::keep_short_logs;

const ROUNDS: u64 = 6;
/// Every session expires.
const MONTH_MS: i64 = 30 * 24 * 3_600_000;

pub(super) async fn play(run: Run) -> Report {
    let mut world = World::new(run);
    let stored = prepare(&mut world);
    world.start_first(NODES, &[]);
    for node in &world.cluster.nodes {
        node.started().await.ready(CALM).await.expect("nothing has failed yet");
    }
    let group = world.cluster.node(1).api.add_group(NAME, first_nodes(NODES - 1)).await;
    let group = group.expect("nothing has failed yet");
    let is_whole = |world: &World| {
        world
            .cluster
            .nodes
            .iter()
            .all(|it| it.api.open_changes() == 0 && it.api.group(NAME).is_some())
    };
    assert!(world.wait_for(CALM.as_millis() as u64, is_whole).await, "{}", world.describe());
    let clients = Clients::start(run.seed);
    world.cluster.nodes.iter().for_each(|node| clients.serve(node.api.clone()));
    for _ in 0..ROUNDS {
        world.pass_up_to(2_000).await;
        strike(&mut world, group, &clients).await;
    }
    let mut counts = clients.finish(&mut world).await;
    counts.add_all(&stored.lock().expect("no panic").0);
    let mut report = world.end().await;
    report.counts.add_all(&counts);
    report
}

type Stored = Arc<Mutex<(Counts, BTreeSet<Vec<u8>>)>>;

/// Sets the nodes' options. The result counts snapshots, and commands that node 1 appends twice.
fn prepare(world: &mut World) -> Stored {
    let (options, stored) = (&mut world.cluster.options, Stored::default());
    options.weather.delay = Duration::from_millis(world.dice.pick(&[5, 30]));
    options.settings.flush_interval = Duration::from_millis(world.dice.pick(&[100, 500]));
    options.machine = Arc::new(|_, _| Box::new(Tape));
    keep_short_logs(&mut options.settings, 2 << 10);
    let seen = stored.clone();
    stores::watch(options, world.run, move |node, event| {
        let (counts, commands) = &mut *seen.lock().expect("no panic");
        match event {
            Event::Installed(group, _) if group != polyraft::REGISTRY_GROUP => {
                counts.add("snapshot", 1)
            }
            Event::Appended(appends) if node.get() == 1 => {
                let of_tape = appends.iter().filter(|it| it.group != polyraft::REGISTRY_GROUP);
                let batches = of_tape
                    .flat_map(|it| &it.entries)
                    .flat_map(|it| batch::decode(it.data.clone()));
                for command in batches.flat_map(|it| it.units).flat_map(|it| it.commands) {
                    let is_again = !command.is_empty() && !commands.insert(command.to_vec());
                    counts.add("in the log again", is_again.into());
                }
            }
            _ => {}
        }
    });
    stored
}

/// One fault, mostly of the leader, and its end.
async fn strike(world: &mut World, group: GroupId, clients: &Rc<Clients>) {
    let leads =
        |node: &NodeId| world.node(*node).status(group).is_some_and(|it| it.role == Role::Leader);
    let (leader, any) = (first_nodes(NODES).find(leads), world.any_running().id);
    let victim = leader.filter(|_| world.dice.per_mille(800)).unwrap_or(any);
    if world.run.seed.is_multiple_of(3) && world.dice.per_mille(500) {
        world.note("clocks jump", String::new);
        clients.may_expire.set(true);
        world.cluster.nodes.iter().for_each(|node| node.clock.step_wall(MONTH_MS));
    }
    match world.dice.below(5) {
        0 => {
            world.set_cut([victim]);
            world.pass_up_to(6_000).await;
            world.set_cut([]);
        }
        1 => {
            world.note("paused", || victim.to_string());
            world.node(victim).gate.pause(true);
            world.pass_up_to(6_000).await;
            world.node(victim).gate.pause(false);
        }
        2 => {
            clients.leave(victim);
            let remains = world.crash(victim).await;
            world.pass_up_to(6_000).await;
            world.start(victim, remains);
            clients.serve(world.node(victim).started().await.clone());
        }
        3 => {
            let kind = world.dice.pick(&KINDS);
            world.note("killed", || format!("{kind:?} of {victim}"));
            clients.may_lose_frames.update(|may| may || kind == ActorKind::PeerLink);
            kill_of(&world.node(victim).parts, group, kind, KillMode::Panic);
        }
        _ => drop(world.node(victim).api.group(NAME).map(|group| group.transfer_leader(any))),
    }
}
