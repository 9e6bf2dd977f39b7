//! BP-5, BP-12: batching costs a lone client nothing; a step-down leaves nobody waiting.

use std::time::{Duration, Instant};

use polyraft::{BatchingConfig, GroupEvent, GroupHandle, NodeId, ProposeError};
use tokio::sync::broadcast::Receiver;
use tokio::task::JoinSet;

use super::Plan;
use super::report::{Micros, Report, longest, micros, ms, quantile, record};
use crate::harness::cluster::{Cluster, DEADLINE, Shape, insist, wait_for};
use crate::harness::machines::add;

/// BP-5: most that batching may add, in percent.
const EXTRA_PERCENT_MAX: u32 = 5;
/// BP-12: longest from the step-down to an answer. A retry may wait for a sync that has begun.
const ANSWERED_WITHIN: Duration = SYNC_TAKES.saturating_add(Duration::from_millis(50));
/// BP-12: proposals without an outcome at each transfer.
const PENDING: u32 = 500;
/// BP-12: what keeps them without one: the syncs of every node but the heir's. A transfer waits 500 ms for them.
const SYNC_TAKES: Duration = Duration::from_millis(700);

/// BP-5: one sequential client, call by call in turn with batching and without.
pub async fn bp_5(plan: Plan) -> Report {
    let off = BatchingConfig { enabled: false, ..BatchingConfig::default() };
    let mut clusters = [
        Cluster::start(Shape::new(3, 1)).await,
        Cluster::start(Shape::new(3, 1).batching(off)).await,
    ];
    let groups = [clusters[0].leading(1).await, clusters[1].leading(1).await];
    let mut latencies = [micros(), micros()];
    let until = Instant::now() + plan.time;
    while Instant::now() < until {
        for (group, latencies) in groups.iter().zip(&mut latencies) {
            let began = Instant::now();
            group.propose(add("one key")).await.expect("a healthy cluster");
            record(latencies, began.elapsed());
        }
    }
    for cluster in &mut clusters {
        cluster.stop_all().await;
    }
    let [on, off] = latencies;
    let mut report = Report::new(
        "two clusters of 3 nodes and 1 group in one process, one client that calls each in turn",
    );
    report.histogram("batching on", &on);
    report.histogram("batching off", &off);
    let (p50, limit) = (quantile(&on, 0.5), quantile(&off, 0.5) * (100 + EXTRA_PERCENT_MAX) / 100);
    report.check("p50 with batching", ms(p50), format!("<= {}", ms(limit)), p50 <= limit);
    report
}

/// What became of the proposals that were pending at step-downs.
struct Fates {
    answered_after: Micros,
    failed: Vec<ProposeError>,
}

/// BP-12: leaderships are transferred while proposals have no outcome.
pub async fn bp_12(plan: Plan) -> Report {
    let mut cluster = Cluster::start(Shape::new(3, 1)).await;
    let mut fates = Fates { answered_after: micros(), failed: Vec::new() };
    let (mut transfers, until) = (0_u32, Instant::now() + plan.time);
    while Instant::now() < until {
        transfer(&cluster, &mut fates).await;
        transfers += 1;
    }
    cluster.equal_hash(1).await;
    cluster.stop_all().await;
    let mut report = Report::new(format!(
        "3 nodes, 1 group, {PENDING} callers with one proposal each that cannot commit yet, as all \
         disks but the heir's take {SYNC_TAKES:?}; then a transfer, again and again"
    ));
    report.histogram("step-down to answer", &fates.answered_after);
    report.metric("transfers", transfers);
    let (pending, latest) = (fates.answered_after.len(), longest(&fates.answered_after));
    report.check("pending at a step-down", pending, "some", pending > 0);
    report.check(
        "latest answer",
        ms(latest),
        format!("<= {}", ms(ANSWERED_WITHIN)),
        latest <= ANSWERED_WITHIN,
    );
    let words = fates.failed.first().map_or(String::new(), |error| format!(", such as {error}"));
    report.check("failed", format!("{}{words}", fates.failed.len()), 0, fates.failed.is_empty());
    report
}

async fn transfer(cluster: &Cluster, fates: &mut Fates) {
    let leader = cluster.leader(1).await;
    let group = cluster.group(leader, 1);
    let heir = leader % 3 + 1;
    insist(&group, add("settled")).await;
    for node in cluster.running().into_iter().filter(|node| *node != heir) {
        cluster.disk(node).set_commit_takes(SYNC_TAKES);
    }
    let before = group.batcher_stats().await.expect("a healthy group").cut_units;
    let mut events = group.subscribe();
    let mut callers = JoinSet::new();
    for n in 0..PENDING {
        let group = group.clone();
        callers.spawn(async move { (group.propose(add(n.to_be_bytes())).await, Instant::now()) });
    }
    wait_for(DEADLINE, "all of them are cut", || async {
        let cut = group.batcher_stats().await?.cut_units;
        (cut >= before + u64::from(PENDING)).then_some(())
    })
    .await;
    assert!(group.transfer_leader(NodeId::new(heir)), "the group takes the order");
    let stepped_down = step_down(&group, &mut events).await;
    cluster.slow_disks(Duration::ZERO);
    while let Some(answered) = callers.join_next().await {
        let (outcome, at) = answered.expect("a caller never panics");
        fates.failed.extend(outcome.err());
        if at > stepped_down {
            record(&mut fates.answered_after, at - stepped_down);
        }
    }
}

async fn step_down(group: &GroupHandle, events: &mut Receiver<GroupEvent>) -> Instant {
    loop {
        let event = tokio::time::timeout(DEADLINE, events.recv()).await;
        let event = event.unwrap_or_else(|_| panic!("group {} never steps down", group.id()));
        if matches!(event, Ok(GroupEvent::BecameFollower { .. })) {
            return Instant::now();
        }
    }
}
