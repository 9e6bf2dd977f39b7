//! New groups: their first nodes, or the reason why there are none.

use std::collections::BTreeSet;

use super::balancer::{Start, balance};
use super::layout::{DISK_TARGET_PERCENT, Group, Layout, Node, Resource, number};
use super::rule::Rule;
use super::selection::{ideal, select};
use super::{Cluster, Liveness, Measure, Request, repair};
use crate::cluster::placement::{Assignment, PlacementError, Spread};

/// Bounds the memory of one call.
const GROUPS_MAX: usize = 1_000_000;
/// A disk beyond this gets no new group, even if no other node will do.
const DISK_REFUSED_PERCENT: i128 = 95;

pub fn place(
    cluster: &Cluster<'_>,
    requests: &[Request<'_>],
) -> Result<Vec<Assignment>, PlacementError> {
    let groups = requests.iter().map(|request| request.count).fold(0, usize::saturating_add);
    if groups > GROUPS_MAX {
        return Err(PlacementError::TooManyGroups { groups, groups_max: GROUPS_MAX });
    }
    let mut layout = Layout::new(cluster, Measure::Count);
    layout.groups.iter_mut().for_each(|group| group.is_frozen = true);
    let mut checked = BTreeSet::new();
    for &Request { topic, spread, count } in requests {
        spread.check()?;
        let (rule, topic) = (layout.rule(spread), number(&mut layout.topics, topic));
        if checked.insert(rule) {
            check_nodes(cluster, spread)?;
            check_voters(&layout, &layout.rules[rule], spread)?;
        }
        (0..count).try_for_each(|_| add(&mut layout, rule, topic))?;
    }
    balance(&mut layout, Resource::Replicas, Start::Always);
    repair::choose_leaders(&mut layout);
    balance(&mut layout, Resource::Leaders, Start::Always);
    Ok(layout.groups[cluster.groups.len()..].iter().map(|group| layout.assignment(group)).collect())
}

fn add(layout: &mut Layout<'_>, rule: usize, topic: usize) -> Result<(), PlacementError> {
    let group = Group { topic, rule: Some(rule), ..Group::default() };
    let (nodes, rule, index) = (&layout.nodes, &layout.rules[rule], layout.groups.len());
    let members = select(layout, rule, &group, index, |_, node| tier(node));
    if !rule.is_met(nodes, &members) {
        let ids = |is_full: fn(&Node) -> bool| {
            nodes
                .iter()
                .filter(|node| !node.is_dead() && is_full(node))
                .map(|node| node.id.get())
                .collect()
        };
        return Err(PlacementError::NodesFull {
            replicas: rule.voters + rule.learners(),
            at_groups_max: ids(|node| node.room == 0),
            disk_full: ids(|node| node.is_over(DISK_REFUSED_PERCENT, 0)),
        });
    }
    if !members.has_majority_up(nodes) {
        return Err(PlacementError::NoMajorityUp {
            up: members.voters_up(nodes),
            voters: rule.voters,
        });
    }
    layout.groups.push(group);
    layout.set_members(index, members);
    Ok(())
}

pub fn tier(node: &Node) -> Option<u8> {
    let is_usable = !node.is_dead() && node.room > 0 && !node.is_over(DISK_REFUSED_PERCENT, 0);
    let flaws = [!node.is_up(), node.is_over(DISK_TARGET_PERCENT, 0), node.is_draining];
    is_usable.then(|| flaws.into_iter().fold(0, |tier, flaw| tier * 2 + u8::from(flaw)))
}

fn check_nodes(cluster: &Cluster<'_>, spread: &Spread) -> Result<(), PlacementError> {
    let known: BTreeSet<_> = cluster.nodes.values().map(|node| &node.labels.datacenter).collect();
    let usable = || cluster.nodes.values().filter(|node| node.liveness != Liveness::Dead);
    for name in spread.voters_in.keys().chain(spread.learners_in.keys()).chain(&spread.leader_in) {
        if !known.contains(name) {
            let known = known.into_iter().filter(|name| !name.is_empty()).cloned().collect();
            return Err(PlacementError::UnknownDatacenter { datacenter: name.clone(), known });
        }
        let leaders = u8::from(spread.leader_in.as_ref() == Some(name));
        let voters = spread.voters_in.get(name).unwrap_or(&leaders);
        let replicas = usize::from(voters + spread.learners_in.get(name).unwrap_or(&0));
        let nodes = usable().filter(|node| node.labels.datacenter == *name).count();
        if replicas > nodes {
            return Err(PlacementError::TooFewNodesIn {
                datacenter: name.clone(),
                replicas,
                nodes,
            });
        }
    }
    let (replicas, nodes) = (spread.replicas(), usable().count());
    if replicas > nodes {
        return Err(PlacementError::TooFewNodes { replicas, nodes });
    }
    Ok(())
}

fn check_voters(layout: &Layout<'_>, rule: &Rule, spread: &Spread) -> Result<(), PlacementError> {
    let members = ideal(layout, rule);
    if rule.is_met(&layout.nodes, &members) {
        return Ok(());
    }
    // With all voters found, it is the one in `leader_in` that has no place.
    let missing = (rule.voters - members.voters.len()).max(1);
    let (voters, rest) = (rule.voters, rule.voters_elsewhere());
    Err(match spread.distinct {
        Some(domain) => PlacementError::TooFewDomains { voters, domain, domains: voters - missing },
        None => PlacementError::TooFewNodesElsewhere {
            voters: rest,
            nodes: rest.saturating_sub(missing),
        },
    })
}
