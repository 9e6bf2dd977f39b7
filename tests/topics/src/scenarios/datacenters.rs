//! Goal: each acknowledgement mode keeps its promise when a datacentre is cut off, and stale reads stay in their datacentre.
//!
//! Method: three datacentres of two nodes. The topic `stretched` has a voter in each. `homed` has its majority in `a`, a voter
//! in `b` and a learner in `c`, so only the mode makes a write wait for a link. First `c` is cut off, then `a`.

use std::time::Duration;

use polyraft::chaos::Direction;

use crate::cluster::{Cluster, Topic, site};
use crate::protocol::Mode::{AllInSync, Datacenters, Quorum};
use crate::protocol::{Answer, Request};
use crate::run::{Outcome, ensure, pause};

const ROUND_TRIP: Duration = Duration::from_millis(80);
const A: &[u64] = &[1, 2];
const B: &[u64] = &[3, 4];
const C: &[u64] = &[5, 6];

pub fn run(cluster: &Cluster) -> Outcome {
    let partitions = cluster.run.size(24, 4);
    let homed = cluster.create("homed", partitions, true)?;
    let stretched = cluster.create("stretched", partitions, false)?;
    for side in [A, B, C] {
        cluster.disturb(side, |link| {
            (link.direction, link.delay) = (Direction::Out, ROUND_TRIP / 2)
        })?;
    }
    for topic in [&homed, &stretched] {
        topic.write_all(1, Datacenters(3))?;
        topic.settle()?;
        nearest_reads(topic)?;
    }
    modes_wait_for_links(&homed)?;
    homed.produce(&[1], Datacenters(2))?;
    homed.produce(&[2], Datacenters(3))?;
    cluster.cut(C)?;
    goes_on_without(&homed, C)?;
    cluster.heal()?;
    homed.wait_in_sync(&[])?;
    stretched.wait_in_sync(&[])?;
    pause(cluster.run.size(3_000, 200));
    cluster.cut(A)?;
    goes_on_without(&stretched, A)?;
    survives_outside_a(&homed)?;
    cluster.heal()?;
    homed.write_all(1, Datacenters(3))?;
    homed.audit()?;
    stretched.audit()
}

fn nearest_reads(topic: &Topic) -> Outcome {
    let (cluster, mut reads, mut crossed) = (topic.cluster, 0, 0);
    for node in cluster.nodes() {
        cluster.run.wait("stale reads to stay in their datacentre", || {
            let servers: Vec<u64> = cluster.ask(node, topic.name, &Request::Servers)?;
            let far = servers.iter().filter(|server| site(**server) != site(node)).count();
            (reads, crossed) = (reads + servers.len(), crossed + far);
            ensure!(far == 0, "node {node} was served by {servers:?}");
            Ok(())
        })?;
    }
    cluster.run.limit(
        &format!("{}: of {reads} stale reads, served across a link", topic.name),
        crossed,
        0,
    );
    Ok(())
}

fn modes_wait_for_links(homed: &Topic) -> Outcome {
    for mode in [Quorum, AllInSync, Datacenters(2), Datacenters(3)] {
        let mut writes = homed.write_all(1, mode)?;
        writes.retain(|it| it.is_acknowledged());
        let early = writes.iter().filter(|it| it.took < ROUND_TRIP).count();
        let what = format!(
            "{mode:?}: of {} writes, faster than a round trip of {ROUND_TRIP:?}",
            writes.len()
        );
        match mode {
            Quorum => println!("  {what}: {early}"),
            _ => homed.cluster.run.limit(&what, early, 0),
        }
        // On a slow machine the remote voter may leave the in-sync set.
        ensure!(early == 0 || !matches!(mode, Datacenters(_)), "{mode:?} has crossed no link");
    }
    Ok(())
}

fn goes_on_without(topic: &Topic, away: &[u64]) -> Outcome {
    topic.wait_in_sync(away)?;
    for mode in [Quorum, AllInSync, Datacenters(2)] {
        topic.write_all(B[0], mode)?;
    }
    let request = Request::WriteAll { mode: Datacenters(3), retries: false };
    let wrong = topic.cluster.run.wait("Datacenters(3) to be refused", || {
        let writes = topic.record(B, &request)?;
        let wrong = writes.iter().find(|it| it.is_acknowledged());
        let other = writes.iter().find(|it| it.answer != Answer::NotEnoughReplicas);
        ensure!(wrong.is_some() || other.is_none(), "{other:?}");
        Ok(wrong.cloned())
    })?;
    ensure!(wrong.is_none(), "acknowledged with two datacentres: {wrong:?}");
    println!("  {} without {}: only Datacenters(3) is refused", topic.name, site(away[0]));
    Ok(())
}

/// While `a` is cut off, all that it has acknowledged must be on enough disks elsewhere.
fn survives_outside_a(topic: &Topic) -> Outcome {
    let (writes, mut checked) = (topic.record(A, &Request::Stop)?, 0);
    let sites = [[topic.view(B[0])?, topic.view(B[1])?], [topic.view(C[0])?, topic.view(C[1])?]];
    for write in &writes {
        if let (Answer::Acknowledged { index }, Datacenters(count)) = (&write.answer, write.mode) {
            let holders = sites.iter().filter(|views| {
                views.iter().any(|it| it.partitions[write.partition].persisted >= *index)
            });
            ensure!(holders.count() + 1 >= usize::from(count), "in too few datacentres: {write:?}");
            checked += 1;
        }
    }
    ensure!(checked > 0, "the producers had no write acknowledged");
    println!("  homed without a: all {checked} acknowledged writes are on enough disks in b and c");
    Ok(())
}
