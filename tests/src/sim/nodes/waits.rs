//! Workload: callers wait on a sound cluster. That costs no other caller, and ends soon after its cause.
//!
//! ```text
//! polls are cancelled again and again  → reads and other polls are served
//! large answers come after a resend    → their callers get them
//! all nodes restart, one after another → a call that came first ends soon after a later one
//! ```

use std::time::Duration;

use polyraft::{GroupHandle, LogIndex, ReadError};
use polyraft_actors::runtime::mailbox::ActorKind;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::world::{DEADLINE, FIRST, World, first_nodes};
use super::{Report, Run, filler};

/// Of one replica. So few that cancelled polls soon reach it.
const QUERIES_MAX: usize = 16;
const DISTANT: LogIndex = LogIndex::new(1_000_000);
/// By which the first call after a restart may end later than another one.
const LATER_MAX: Duration = Duration::from_secs(3);

struct Waits {
    world: World,
    /// A group on the first three nodes.
    name: String,
}

pub(super) async fn play(run: Run) -> Report {
    let mut world = World::new(run);
    filler::install(&mut world);
    world.cluster.options.settings.applier.queries_max = QUERIES_MAX;
    let nodes = world.dice.pick(&[3, 4, 5]);
    world.start_first(nodes, &[FIRST]);
    world.bootstrap_registry().await;
    let name = filler::add_groups(&world, 1, &Vec::from_iter(first_nodes(3))).await.remove(0);
    let mut waits = Waits { world, name };
    for _ in 0..4 {
        waits.world.write_everywhere();
        waits.world.finish_writes().await;
        match waits.world.dice.below(3) {
            0 => waits.cancel_polls().await,
            1 => waits.delay_answers().await,
            _ => waits.restart_all().await,
        }
    }
    waits.world.check_reads(waits.world.running()).await;
    waits.world.end().await
}

impl Waits {
    fn through_any_node(&mut self) -> GroupHandle {
        let node = self.world.any_running().id;
        filler::group(&self.world, node, &self.name)
    }

    async fn cancel_polls(&mut self) {
        let group = self.through_any_node();
        let patience = Duration::from_millis(self.world.dice.pick(&[5, 50]));
        let applied = group.propose(filler::command(&mut self.world, 0, 0)).await;
        let mut feed = group.feed(applied.expect("every node runs").index);
        for _ in 0..3 * QUERIES_MAX {
            let polled = timeout(patience, feed.next()).await;
            assert!(polled.is_err(), "an idle feed gives {polled:?}");
        }
        let waited = group.with_deadline(DEADLINE).read_behind(DISTANT, "").await;
        assert!(matches!(waited, Err(ReadError::TimedOut { .. })), "beside a feed: {waited:?}");
        for _ in 0..3 * QUERIES_MAX {
            drop(timeout(patience, group.read_behind(DISTANT, "")).await);
            group.read_stale("").await.expect("a stale read beside cancelled polls");
        }
        self.through_any_node().read("").await.expect("a read beside cancelled polls");
        self.world.pass(2_000).await;
        self.poll_beside_cancelled_ones(&group).await;
        self.world.note("polls cancelled", String::new);
    }

    /// A replica does not learn that a reader on another node has gone. Such polls must not keep its places.
    async fn poll_beside_cancelled_ones(&mut self, group: &GroupHandle) {
        let applied = group.propose(filler::command(&mut self.world, 0, 0)).await;
        let next = applied.expect("every node runs").index.next();
        let patient = group.with_deadline(Duration::from_secs(50));
        let kept = actix::spawn(async move { patient.read_behind(next, "").await });
        for _ in 0..3 * QUERIES_MAX {
            let polled = timeout(Duration::from_millis(500), group.read_behind(DISTANT, "")).await;
            assert!(polled.is_err(), "a poll beside cancelled ones gives {polled:?}");
        }
        group.propose(filler::command(&mut self.world, 0, 0)).await.expect("every node runs");
        kept.await.expect("it does not panic").expect("a poll that was not cancelled");
    }

    async fn delay_answers(&mut self) {
        let hold = |world: &World, is_held| {
            world.cluster.nodes.iter().for_each(|node| node.gate.shut(ActorKind::Applier, is_held));
        };
        self.through_any_node().read("").await.expect("every node runs");
        hold(&self.world, true);
        let mut calls = JoinSet::new();
        for _ in 0..3 {
            let bytes = self.world.dice.pick(&[10, 100 << 10, 3 << 20, 9 << 20]);
            let command = filler::command(&mut self.world, 0, bytes);
            let group = self.through_any_node().with_deadline(Duration::from_secs(30));
            calls.spawn(async move { group.propose(command).await.map(drop) });
        }
        // A forward is sent again after 10 s.
        let millis = self.world.dice.pick(&[2_000, 11_000, 14_000]);
        self.world.pass(millis).await;
        hold(&self.world, false);
        for outcome in calls.join_all().await {
            assert_eq!(outcome, Ok(()), "an answer after {millis} ms");
        }
        self.world.note("answers delayed", || millis.to_string());
    }

    async fn restart_all(&mut self) {
        let world = &mut self.world;
        let mut down = Vec::new();
        while !world.running().is_empty() {
            let node = world.any_running().id;
            down.push((node, world.crash(node).await));
        }
        let mut first_calls = Vec::new();
        for (node, remains) in down {
            world.start(node, remains);
            let api = world.node(node).started().await.clone();
            first_calls.push((node, actix::spawn(async move { api.read_metadata().await })));
            world.pass_up_to(1_000).await;
        }
        for (node, first) in first_calls {
            let api = &world.node(node).api;
            let later = async {
                while !matches!(timeout(DEADLINE, api.read_metadata()).await, Ok(Ok(_))) {}
                tokio::time::sleep(LATER_MAX).await;
            };
            tokio::select! {
                biased;
                read = first => drop(read.expect("it does not panic").expect("every node runs")),
                () = later => panic!("the first call of n{node} waits, and later ones are served"),
            }
        }
        world.note("all restarted", String::new);
        world.pass(5_000).await;
    }
}
