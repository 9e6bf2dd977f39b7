//! Goal: topics are created quickly, take writes at once, and cost little while idle.
//!
//! Method: create, write, audit and delete three topics in turn. A fourth is under load during each creation.

use std::time::{Duration, Instant};

use crate::cluster::{Cluster, Topic};
use crate::protocol::{Answer, Mode, Request};
use crate::run::{Outcome, ensure, pause};

pub fn run(cluster: &Cluster) -> Outcome {
    let (run, busy) = (cluster.run, cluster.create("busy", 3, false)?);
    busy.wait_in_sync(&[])?;
    let (before, most) = (cluster.view(1)?, run.size(10_000, 100));
    for (partitions, millis) in [(3, 100), (most / 10, 1_000), (most, 5_000)] {
        busy.produce(&[2], Mode::Quorum)?;
        let began = Instant::now();
        let topic = cluster.create("new", partitions, false)?;
        run.limit(
            &format!("{partitions} partitions decided"),
            began.elapsed(),
            Duration::from_millis(millis),
        );
        let writes = topic.write_all(1, Mode::Quorum)?;
        run.limit("all have taken a write", began.elapsed(), Duration::from_secs(20));
        let unknown = writes.iter().filter(|it| it.answer == Answer::Unknown).count();
        run.limit("first proposals that ended as unknown", unknown, 0);
        busy.record(&[2], &Request::Stop)?;
        topic.audit()?;
        if partitions == most {
            idle(cluster)?;
        }
        let term = delete(&topic, before.replicas)?;
        run.limit("elections in the registry so far", term - before.registry.term, 0);
    }
    busy.audit()
}

/// Returns the registry's term afterwards.
fn delete(topic: &Topic, replicas_left: usize) -> Outcome<u64> {
    let (cluster, began, mut term) = (topic.cluster, Instant::now(), 0);
    cluster.tell(&[1], topic.name, &Request::Delete)?;
    let decided = began.elapsed();
    for node in cluster.nodes() {
        term = term.max(cluster.run.wait("the deleted replicas to go", || {
            let view = cluster.view(node)?;
            let is_gone = view.replicas == replicas_left && view.open_changes == 0;
            ensure!(is_gone && view.registry.leader != 0, "node {node}: {view:?}");
            Ok(view.registry.term)
        })?);
    }
    println!("  deletion decided in {decided:.1?}, finished in {:.1?}", began.elapsed());
    Ok(term)
}

fn idle(cluster: &Cluster) -> Outcome {
    let (run, millis) = (cluster.run, cluster.run.size(15_000, 300));
    let sample =
        || [1, 2, 3].map(|node| usage(cluster.process_id(node)).ok_or("cannot read /proc"));
    pause(millis); // Groups quiesce, and their states are flushed.
    let (before, began) = (sample(), Instant::now());
    pause(millis);
    for (node, (before, after)) in (1..).zip(before.into_iter().zip(sample())) {
        let percent = (after?.0 - before?.0) as f64 / began.elapsed().as_secs_f64();
        run.limit(&format!("idle node {node}, % of a core"), percent, 5.0);
        run.limit(&format!("idle node {node}, resident MiB"), after?.1 >> 10, 1_024);
    }
    Ok(())
}

/// A process's CPU time in hundredths of a second, and its resident KiB.
fn usage(process: u32) -> Option<(u64, u64)> {
    let number = |file: &str, after: &str, at: usize| -> Option<u64> {
        let text = std::fs::read_to_string(format!("/proc/{process}/{file}")).ok()?;
        text.rsplit_once(after)?.1.split_whitespace().nth(at)?.parse().ok()
    };
    Some((number("stat", ")", 11)? + number("stat", ")", 12)?, number("status", "VmRSS:", 0)?))
}
