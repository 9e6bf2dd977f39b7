//! Warnings: what a plan cannot mend. Each cause has one sentence, which names a few nodes or groups.

use std::fmt::Display;

use super::layout::{DISK_FULL_PERCENT, Group, Layout, Node};
use super::{Cluster, Liveness};
use crate::ids::GroupId;

const NAMED_MAX: usize = 5;
const STUCK: &str = "groups that are on named nodes, moving, without a leader or without snapshots keep a replica on a dead node";

/// A warning if so many nodes are down that nothing should move.
pub fn outage(cluster: &Cluster<'_>) -> Option<String> {
    let down = cluster.nodes.iter().filter(|(_, node)| node.liveness != Liveness::Up);
    let ids: Vec<_> = down.map(|(id, _)| id).collect();
    sentence("nothing moves while over a third of the nodes are not up", "node", &ids)
        .filter(|_| ids.len() * 3 > cluster.nodes.len())
}

/// What is still wrong after all moves.
pub fn remaining(
    cluster: &Cluster<'_>,
    layout: &Layout<'_>,
    title: &dyn Fn(GroupId) -> String,
) -> Vec<String> {
    let nodes = |text, test: fn(&Node) -> bool| {
        let ids = layout.nodes.iter().filter(|node| test(node)).map(|node| node.id);
        sentence(text, "node", &ids.collect::<Vec<_>>())
    };
    let groups = |text, test: &dyn Fn(&Group<'_>) -> bool| {
        let found = layout.groups.iter().zip(&cluster.groups).filter(|(group, _)| test(group));
        sentence(text, "group", &found.map(|(_, group)| title(group.id)).collect::<Vec<_>>())
    };
    let has_dead = |group: &Group<'_>| group.members.has_dead(&layout.nodes);
    let warnings = [
        groups("no node can replace a replica on a dead node", &|it| it.is_unmet && has_dead(it)),
        groups(STUCK, &|it| !it.is_unmet && has_dead(it)),
        groups("the usable nodes cannot meet the spread", &|it| it.is_unmet && !has_dead(it)),
        nodes("a disk stays over 85 % full", |node| node.stays_over(DISK_FULL_PERCENT)),
        nodes("balancing pauses while a node is silent", |node| node.liveness == Liveness::Silent),
    ];
    warnings.into_iter().flatten().collect()
}

fn sentence(text: &str, noun: &str, ids: &[impl Display]) -> Option<String> {
    let named = ids.iter().take(NAMED_MAX).map(ToString::to_string).collect::<Vec<_>>().join(", ");
    match ids.len() {
        0 => None,
        1 => Some(format!("{text}: {noun} {named}")),
        2..=NAMED_MAX => Some(format!("{text}: {noun}s {named}")),
        all => Some(format!("{text}: {noun}s {named} and {} more", all - NAMED_MAX)),
    }
}
