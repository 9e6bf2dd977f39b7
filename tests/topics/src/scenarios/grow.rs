//! Goal: new nodes get their share without a command, no write is lost, and then nothing moves.
//!
//! Method: three nodes under paced load become five. Shares are counted from the leaders' reports. The producers' p99
//! has no verdict, because the new nodes take their cores and disk from the old ones.

use std::ops::Range;
use std::time::SystemTime;

use crate::cluster::Cluster;
use crate::protocol::{Mode, Request, View};
use crate::run::{Outcome, ensure, p99, pause};

pub fn run(cluster: &Cluster) -> Outcome {
    let run = cluster.run;
    let topic = cluster.create("growing", run.size(300, 25), false)?;
    topic.write_all(1, Mode::Quorum)?;
    topic.settle()?;
    topic.produce(&[1, 2, 3], Mode::Quorum)?;
    pause(run.size(30_000, 500));
    let added = SystemTime::now();
    cluster.add(4)?;
    cluster.add(5)?;
    let even = run.wait("five nodes to be balanced", || {
        let shares = shares(&topic.view(1)?);
        ensure!(shares.iter().all(|(_, counts)| !counts.contains(&0)), "{shares:?}");
        topic.check_settled().map_err(|why| format!("{shares:?}: {why}"))?;
        topic.view(1)
    })?;
    let balanced = SystemTime::now();
    println!("  balanced after {:.1?}", balanced.duration_since(added)?);
    for (what, counts) in shares(&even) {
        let mean = counts.iter().sum::<usize>() / counts.len();
        let off = counts.iter().map(|count| count.abs_diff(mean)).max().unwrap_or(0);
        run.limit(&format!("{what} {counts:?}, furthest from even"), off, mean / 10);
        // The planner tolerates two, and also counts the configured group.
        ensure!(off <= (mean / 10).max(2) + 2, "{what} are uneven");
    }
    pause(run.size(30_000, 2_500));
    let later = topic.view(1)?;
    ensure!(later.revision == even.revision, "the registry has changed after balancing ended");
    let moved =
        later.partitions.iter().zip(&even.partitions).filter(|(a, b)| a.led.term != b.led.term);
    run.limit("leaders that moved afterwards", moved.count(), 0);
    let writes = topic.record(&[1, 2, 3], &Request::Stop)?;
    // Failed writes count with the time that they took; the ledger lists them.
    let within = |span: Range<SystemTime>| {
        p99(writes.iter().filter(|it| span.contains(&it.began)).map(|it| it.took))
    };
    let before = within(SystemTime::UNIX_EPOCH..added)?;
    let during = within(added..balanced)?;
    let after = within(balanced..SystemTime::now())?;
    println!("  producers' p99 before, during and after: {before:.1?}, {during:.1?}, {after:.1?}");
    topic.audit()
}

fn shares(view: &View) -> [(&'static str, [usize; 5]); 2] {
    let (nodes, all) = ([1, 2, 3, 4, 5], || view.partitions.iter().map(|it| &it.led));
    [
        ("replicas", nodes.map(|node| all().filter(|led| led.members.contains(&node)).count())),
        ("leaders", nodes.map(|node| all().filter(|led| led.leader == node).count())),
    ]
}
