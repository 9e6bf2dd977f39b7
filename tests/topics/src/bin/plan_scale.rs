//! How long does the planner take for 100 nodes and 100,000 groups, and how much does it move?
//!
//! `cargo run --release -p polyraft-topic-checks --bin plan_scale`

use std::time::Instant;

use polyraft_core::cluster::placement::{NodeLabels, PlacementError, Spread};
use polyraft_core::cluster::planner::{
    Cluster, Liveness, Measure, PlanGroup, PlanNode, Request, place, plan,
};
use polyraft_core::ids::{GroupId, NodeId};

fn main() -> Result<(), PlacementError> {
    let spread = Spread::voters(3);
    filled(&spread, 3, 1, 10_000)?;
    for (zones, topics) in [(1, 1), (1, 10_000), (3, 1), (3, 10_000)] {
        let mut cluster = filled(&spread, zones, topics, 100_000 / topics)?;
        report("even", cluster.clone(), Measure::Count);
        let mut grown = cluster.clone();
        grown.nodes.extend((101..=110).map(|id| node(id, zones)));
        report("10 added", grown.clone(), Measure::Count);
        report("10 added, bytes", grown, Measure::Bytes);
        cluster.nodes.entry(NodeId::new(1)).and_modify(|node| node.liveness = Liveness::Dead);
        report("one dead", cluster, Measure::Count);
    }
    Ok(())
}

fn node(id: u64, zones: u64) -> (NodeId, PlanNode) {
    let mut labels = NodeLabels::default();
    if zones > 1 {
        (labels.zone, labels.rack) = ((id % zones).to_string(), (id % 5).to_string());
    }
    let (replicas_max, liveness) = (10_000, Liveness::Up);
    (
        NodeId::new(id),
        PlanNode {
            labels,
            replicas_max,
            liveness,
            is_draining: false,
            is_impaired: false,
            disk: None,
        },
    )
}

fn filled(
    spread: &Spread,
    zones: u64,
    topics: usize,
    count: usize,
) -> Result<Cluster<'_>, PlacementError> {
    let mut cluster =
        Cluster { nodes: (1..=100).map(|id| node(id, zones)).collect(), ..Cluster::default() };
    let requests: Vec<_> =
        (1..=topics as u128).map(|topic| Request { topic, spread, count }).collect();
    let start = Instant::now();
    let assignments = place(&cluster, &requests)?;
    println!("{zones} zones, {topics} topics of {count}: placed in {:.0?}", start.elapsed());
    cluster.groups.extend((0..).zip(assignments).map(|(index, assignment)| PlanGroup {
        id: GroupId::new(index + 1),
        topic: requests[index as usize / count].topic,
        spread: Some(spread),
        assignment,
        is_leader_pinned: false,
        is_frozen: false,
        bytes: Some((index % 97) << 20),
        load: 0,
    }));
    Ok(cluster)
}

fn report(case: &str, mut cluster: Cluster<'_>, measure: Measure) {
    let start = Instant::now();
    let moves = plan(&cluster, measure).moves;
    let (time, count, mut copies) = (start.elapsed(), moves.len(), 0);
    for step in moves {
        copies += step.to.voters.difference(&step.from.voters).count();
        cluster.groups[step.group.get() as usize - 1].assignment = step.to;
    }
    let next = plan(&cluster, measure).moves.len();
    println!("  {case:16} {time:>6.0?} {count:6} moves {copies:6} copies, then {next} moves");
}
