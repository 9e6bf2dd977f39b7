//! Goal: the replicas reported in sync are those whose disks have the log, and steady load writes nothing to the registry.
//!
//! Method: a node's links flap, stay cut, and heal. Reports are compared with the index that each node has persisted.

use crate::cluster::{Cluster, Topic};
use crate::protocol::{Answer, Mode};
use crate::run::{Outcome, ensure, pause};

pub fn run(cluster: &Cluster) -> Outcome {
    let (run, mut compared) = (cluster.run, 0);
    let topic = cluster.create("flapping", run.size(60, 6), false)?;
    topic.settle()?;
    let revision = cluster.view(1)?.revision;
    topic.produce(&[1, 2, 3], Mode::AllInSync)?;
    pause(run.size(5_000, 500));
    ensure!(cluster.view(1)?.revision == revision, "steady load has written to the registry");
    for victim in 1..=run.size(3, 1) {
        for millis in run.size(&[50, 300, 900, 1_300][..], &[50, 200]) {
            cluster.cut(&[victim])?;
            pause(*millis);
            cluster.heal()?;
            pause(200);
        }
        compared += leave_and_return(&topic, victim)?;
    }
    println!("  {compared} in-sync sets agreed with the disks");
    run.limit("writes to the registry, flaps included", cluster.view(1)?.revision - revision, 0);
    topic.audit()
}

/// Returns the number of sets compared.
fn leave_and_return(topic: &Topic, victim: u64) -> Outcome<usize> {
    let (cluster, witness, mut marks) = (topic.cluster, victim % 3 + 1, Vec::new());
    cluster.cut(&[victim])?;
    topic.wait_in_sync(&[victim])?;
    for write in topic.write_all(witness, Mode::AllInSync)? {
        if let Answer::Acknowledged { index } = write.answer {
            marks.push(index);
        }
    }
    // For each partition: who is reported in sync, and who has the marked entry on disk just afterwards.
    let sample = || -> Outcome<Vec<(Vec<u64>, Vec<u64>)>> {
        let reports = topic.view(witness)?.partitions;
        let mut sets: Vec<_> = reports.into_iter().map(|it| (it.led.in_sync, Vec::new())).collect();
        for node in cluster.nodes() {
            for (at, replica) in topic.view(node)?.partitions.iter().enumerate() {
                // A deposed leader has other entries at these indexes.
                sets[at]
                    .1
                    .extend((replica.persisted.min(replica.commit) >= marks[at]).then_some(node));
            }
        }
        Ok(sets)
    };
    let mut compared = 0;
    for expected in [cluster.nodes_but(&[victim]), cluster.nodes()] {
        let early = cluster.run.wait(&format!("reports and disks to say {expected:?}"), || {
            let sets = sample()?;
            compared += sets.len();
            let early = sets
                .iter()
                .position(|(said, has)| said.contains(&victim) && !has.contains(&victim));
            let other = sets.iter().find(|(said, has)| *said != expected || *has != expected);
            ensure!(early.is_some() || other.is_none(), "{other:?}");
            Ok(early)
        })?;
        ensure!(
            early.is_none(),
            "partition {early:?}: node {victim} is reported in sync, but lacks entries"
        );
        cluster.heal()?;
    }
    Ok(compared)
}
