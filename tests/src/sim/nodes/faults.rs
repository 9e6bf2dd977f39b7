//! Workload: concurrent clients of fixed groups, under every kind of fault.
//!
//! ```text
//! seed → plan ├→ clients: writes, reads, stale reads, from every node     ┐
//!             ├→ adversary: network, disks, clocks, crashes, actor kills  ├→ chronicle → hash, trace
//!             └→ judge: frames, applies, statuses, outcomes               ┘
//! ```

mod adversary;
mod clients;
mod healing;
mod judge;
mod plan;
mod witness;

use std::sync::Arc;
use std::time::Duration;

use adversary::Adversary;
pub use adversary::Fault;
use clients::{Asker, Running};
use judge::SharedJudge;
use plan::Plan;
use polyraft::GroupId;
use tokio::sync::watch;
use tokio::time::Instant;
use witness::Witness;

use super::stores::{self, Event};
use super::{Report, Run, Sabotage, first_panic};
use crate::harness::memory_node::{MemoryCluster, MemoryOptions};
use crate::sim::core::Dice;

/// Between two checks of the statuses.
const CHECK_INTERVAL: Duration = Duration::from_millis(40);

pub(super) async fn play(run: Run) -> Report {
    let (mut dice, judge) = (Dice::new(run.seed), Arc::new(SharedJudge::new(run.is_traced)));
    let plan = Plan::draw(&mut dice);
    judge.lock().chronicle.note(run.seed, || format!("{plan:#?}"));
    let cluster = MemoryCluster::start(plan.nodes, options(run, &plan, &judge));
    for group in 1..=plan.groups {
        cluster.create_group(GroupId::new(group)).await;
    }
    let (running, sabotage) = (Arc::<Running>::default(), run.sabotage);
    let asker =
        Asker { running: running.clone(), judge: judge.clone(), deadline: plan.deadline, sabotage };
    let ((stop, stopped), roll) = (watch::channel(false), Dice::new(dice.number()));
    let mut adversary =
        Adversary::new(cluster, (plan.clone(), roll), judge.clone(), running.clone(), sabotage);
    let checker = actix::spawn(check_statuses(running, judge.clone()));
    let clients: Vec<_> = (0..plan.clients)
        .map(|_| Dice::new(dice.number()))
        .map(|dice| actix::spawn(asker.clone().work(plan.groups, dice, stopped.clone())))
        .collect();
    adversary.rage().await;
    stop.send_replace(true);
    for client in clients {
        client.await.expect("clients do not panic");
    }
    if judge.lock().failure().is_none() {
        healing::heal(&mut adversary, &asker, plan.groups).await;
    }
    checker.abort();
    judge.lock().check_histories();
    while let Some(id) = adversary.cluster.nodes.first().map(|node| node.id.get()) {
        adversary.cluster.crash_node(id).await;
    }
    let judge = judge.lock();
    Report {
        hash: judge.chronicle.hash(),
        counts: judge.chronicle.counts().clone(),
        histories: judge.histories(),
        failure: judge.failure().map(str::to_owned),
    }
}

fn options(run: Run, plan: &Plan, judge: &Arc<SharedJudge>) -> MemoryOptions {
    let mut options = plan.options(run.seed);
    let (applies, frames, disks) = (judge.clone(), judge.clone(), judge.clone());
    let impurity = if run.is(Sabotage::OwnClock) { own_clock } else { || 0 };
    options.machine = Arc::new(move |node, group| {
        applies.lock().renewed(node, group);
        Box::new(Witness::new(node, applies.clone(), impurity))
    });
    options.observe =
        Arc::new(move |from, to, lane, frame| frames.lock().frame(from, to, lane, frame));
    stores::watch(&mut options, run, move |node, event| match event {
        Event::Appended(appends) => disks.lock().persisted(node, appends),
        Event::Installed(group, applied) => disks.lock().installed(node, group, applied),
        Event::Removed(_) => {}
    });
    if run.is(Sabotage::RepeatedRequests) {
        options.weather.repeats_requests = true;
        options.weather.repeat_per_mille = 100;
    }
    options.refuses_foreign_data = !run.is(Sabotage::WipedAdmitted);
    options
}

/// What a broken state machine mixes into its state.
fn own_clock() -> u64 {
    thread_local! {
        static START: Instant = Instant::now();
    }
    START.with(|start| start.elapsed().as_micros() as u64)
}

/// Shows the judge what every node publishes, and whether anything panicked.
async fn check_statuses(running: Arc<Running>, judge: Arc<SharedJudge>) {
    loop {
        for node in running.all() {
            node.groups().iter().for_each(|group| judge.lock().status(node.id(), group.status()));
        }
        if let Some(panic) = first_panic() {
            judge.lock().blame("no panic", panic);
        }
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}
