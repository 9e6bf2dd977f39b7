//! Goal: no group loses its quorum with a zone or a node, and full redundancy returns without a command.
//!
//! Method: three zones of two nodes. One zone is cut off until its replicas are replaced, and returns. Then a node is killed.

use std::time::Instant;

use crate::cluster::{Cluster, Topic, site};
use crate::protocol::{Led, Mode};
use crate::run::{Outcome, ensure};

pub fn run(cluster: &Cluster) -> Outcome {
    let topic = cluster.create("zoned", cluster.run.size(60, 6), false)?;
    wait_for_spread(&topic)?;
    topic.produce(&[1, 3], Mode::Quorum)?;
    cluster.cut(&[5, 6])?;
    recover(&topic, "zone c is cut off", &[5, 6])?;
    cluster.heal()?;
    wait_for_spread(&topic)?;
    let hosts = topic.view(1)?.partitions.into_iter().flat_map(|it| it.led.members);
    let victim = hosts.max().unwrap_or(0);
    ensure!(victim >= 5, "zone c has no replica");
    cluster.kill(victim);
    recover(&topic, "a node is dead", &[victim])?;
    wait_for_spread(&topic)?;
    topic.audit()
}

fn wait_for_spread(topic: &Topic) -> Outcome {
    let is_spread = |led: &Led| led.members.iter().copied().map(site).eq(["a", "b", "c"]);
    topic.cluster.run.wait("one replica in each zone", || {
        let view = topic.cluster.view(1)?;
        ensure!(view.open_changes == 0, "{view:?}");
        topic.check(&topic.cluster.nodes(), |it| it.led.is_whole() && is_spread(&it.led))
    })
}

fn recover(topic: &Topic, what: &str, away: &[u64]) -> Outcome {
    let (began, others) = (Instant::now(), topic.cluster.nodes_but(away));
    topic.write_all(2, Mode::Quorum)?;
    println!("  {what}: every partition has taken a write after {:.1?}", began.elapsed());
    topic.cluster.run.wait(&format!("the replicas on {away:?} to be replaced"), || {
        topic.check(&others, |it| it.led.is_whole() && it.led.lacks(away))
    })?;
    println!("  {what}: full redundancy after {:.1?}", began.elapsed());
    Ok(())
}
