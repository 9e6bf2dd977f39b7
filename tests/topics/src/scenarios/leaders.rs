//! Goal: every node soon sees each move of a leader and each change of an in-sync set, while the registry's leader changes.
//!
//! Method: each node notes by the wall clock when `leadership_changed` returns. A change takes from its leader's note to the
//! last node's. In-sync sets change because node 3 loses its appends; it still gets heartbeats and reports.

use std::time::{Duration, SystemTime};

use polyraft::REGISTRY_GROUP;
use polyraft::chaos::{Direction, Lane};

use crate::cluster::{Cluster, Topic};
use crate::protocol::{Led, Mode, Request, Sighting};
use crate::run::{Outcome, ensure, p99};

const NODES: [u64; 3] = [1, 2, 3];
const MOVES_AT_ONCE: usize = 10;

/// A report that every node must see.
struct Change {
    group: u64,
    since: SystemTime,
    leader: u64,
    /// `None` for any.
    in_sync: Option<Vec<u64>>,
}

pub fn run(cluster: &Cluster) -> Outcome {
    let topic = cluster.create("led", cluster.run.size(100, 20), false)?;
    topic.wait_in_sync(&[])?;
    cluster.tell(&NODES, topic.name, &Request::Watch)?;
    topic.produce(&[1, 2], Mode::Quorum)?;
    let mut errors = Vec::new();
    let moves = move_leaders(&topic, &mut errors)?;
    let sets = change_sets(&topic, &mut errors)?;
    cluster.run.limit("calls of move_leader that failed", errors.len(), 0);
    errors.iter().take(5).for_each(|error| println!("    {error}"));
    topic.audit()?;
    let seen = NODES.iter().map(|node| cluster.ask(*node, "", &Request::Sightings));
    let seen: Vec<Vec<Sighting>> = seen.collect::<Outcome<_>>()?;
    for (what, changes) in [("moves of leaders", moves), ("changes of in-sync sets", sets)] {
        let delays: Vec<_> = changes.iter().filter_map(|change| delay(change, &seen)).collect();
        let count = changes.len();
        cluster.run.limit(
            &format!("of {count} {what}, not seen on every node"),
            count - delays.len(),
            0,
        );
        cluster.run.limit(
            "p99 until the last node sees one",
            p99(delays)?,
            Duration::from_millis(100),
        );
    }
    Ok(())
}

fn move_leaders(topic: &Topic, errors: &mut Vec<String>) -> Outcome<Vec<Change>> {
    let (cluster, mut changes) = (topic.cluster, Vec::new());
    let rounds = cluster.run.size(100, 4);
    for round in 0..rounds {
        let caller = NODES[round % 3];
        let (view, since) = (topic.view(caller)?, SystemTime::now());
        let mut moves = vec![(REGISTRY_GROUP.get(), view.registry.leader % 3 + 1)];
        for it in view.partitions.iter().cycle().skip(round * MOVES_AT_ONCE).take(MOVES_AT_ONCE) {
            let leader = it.led.leader % 3 + 1;
            moves.push((it.group, leader));
            changes.push(Change { group: it.group, since, leader, in_sync: None });
        }
        insist(cluster, caller, moves, errors)?;
        topic.wait_in_sync(&[])?;
    }
    println!("  the registry's leader moved {rounds} times while leaders moved");
    Ok(changes)
}

fn change_sets(topic: &Topic, errors: &mut Vec<String>) -> Outcome<Vec<Change>> {
    let (cluster, mut changes, mut registry_moves) = (topic.cluster, Vec::new(), 0);
    // Keeps all leaders off node 3, and moves the registry's between the other two.
    let mut stir = || {
        let view = topic.view(1)?;
        let on_third = view.partitions.iter().filter(|it| it.led.leader == 3);
        let mut moves: Vec<_> = on_third.map(|it| (it.group, it.group % 2 + 1)).collect();
        moves.push((REGISTRY_GROUP.get(), view.registry.leader % 2 + 1));
        registry_moves += 1;
        insist(cluster, 1, moves, errors)
    };
    stir()?;
    topic.wait_in_sync(&[])?;
    for away in [&[3][..], &[]].repeat(cluster.run.size(5, 1)) {
        let since = SystemTime::now();
        match away {
            [] => cluster.heal()?,
            _ => cluster.disturb(away, |link| {
                (link.cut, link.lane, link.direction) = (true, Some(Lane::Append), Direction::In);
            })?,
        }
        cluster.run.wait(&format!("every node to see all but {away:?} in sync"), || {
            stir()?;
            topic.check(&NODES, |it| it.led.lacks(away))
        })?;
        for it in topic.view(1)?.partitions {
            let in_sync = Some(cluster.nodes_but(away));
            changes.push(Change { group: it.group, since, leader: it.led.leader, in_sync });
        }
    }
    println!("  the registry's leader moved {registry_moves} times while in-sync sets changed");
    Ok(changes)
}

/// Repeats the moves until all succeed, and notes each failure.
fn insist(
    cluster: &Cluster,
    caller: u64,
    moves: Vec<(u64, u64)>,
    errors: &mut Vec<String>,
) -> Outcome {
    let request = Request::Move(moves);
    cluster.run.wait("leaders to move", || {
        let failed: Vec<String> = cluster.ask(caller, "", &request)?;
        errors.extend_from_slice(&failed);
        ensure!(failed.is_empty(), "{failed:?}");
        Ok(())
    })
}

/// `None` if a node has not seen the change.
fn delay(change: &Change, seen: &[Vec<Sighting>]) -> Option<Duration> {
    let fits = |led: &Led| {
        led.leader == change.leader && change.in_sync.iter().all(|set| *set == led.in_sync)
    };
    let first = |node: u64| {
        let mut all = seen.get(node.checked_sub(1)? as usize)?.iter();
        all.find(|it| it.group == change.group && it.at >= change.since && fits(&it.led))
    };
    let own = first(change.leader)?;
    NODES.into_iter().try_fold(Duration::ZERO, |longest, node| {
        let other = first(node).filter(|it| it.led.term == own.led.term)?;
        Some(longest.max(other.at.duration_since(own.at).unwrap_or_default()))
    })
}
