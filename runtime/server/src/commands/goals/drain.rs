//! The goal of a drain: whether a node can give up its leaderships, and how far that is.

use polyraft_service::cluster::cluster_view::{ClusterView, GroupView};
use polyraft_service::cluster::wording;

use super::unconfirmed;
use crate::commands::client::wait::Progress::{self, Blocked, Done, Failed, Working};

/// Why a drain of `node` cannot end unless an operator changes something else. Only a current view can tell.
pub(crate) fn obstacle(view: &ClusterView, node: u64) -> Option<String> {
    let health = view.health.as_ref().filter(|health| health.staleness().is_none())?;
    if health.nodes.keys().eq([&node]) {
        return Some(format!("node {node} is the only member: no other node can lead for it"));
    }
    let stuck = led_by(view, node)
        .into_iter()
        .filter(|group| others(group, node).all(|other| view.is_draining(other)));
    let (sole, shared): (Vec<_>, Vec<_>) =
        stuck.partition(|group| others(group, node).next().is_none());
    let names = |groups: &[&GroupView]| wording::lines(groups.iter().copied().map(label));
    let mut why = Vec::new();
    if !sole.is_empty() {
        why.push(format!(
            "node {node} leads groups that have no other replica:\n{}\
             move them with `polyraft keyspace move` or `polyraft topic alter`, or stop the node without a drain: they are unavailable then",
            names(&sole)
        ));
    }
    if !shared.is_empty() {
        let is_needed = |id: &&u64| shared.iter().any(|g| others(g, node).any(|o| o == **id));
        why.push(format!(
            "node {node} leads groups whose other nodes are all draining:\n{}\
             first end the drain of {} with `polyraft cluster drain ID --end`",
            names(&shared),
            wording::nodes(health.nodes.keys().filter(is_needed))
        ));
    }
    (!why.is_empty()).then(|| why.join("\n"))
}

/// Whether another change has ended the drain.
pub(crate) fn has_ended(view: &ClusterView, node: u64) -> bool {
    unconfirmed(view).is_none() && !view.is_draining(node)
}

/// The node leads nothing.
pub(crate) fn progress(view: &ClusterView, node: u64) -> Progress {
    if let Some(progress) = unconfirmed(view) {
        return progress;
    }
    if has_ended(view, node) {
        return Failed(format!("node {node} is not drained: another change has ended that"));
    }
    let led = led_by(view, node);
    let leads = view.member(node).map_or(0, |member| member.leads).max(led.len());
    if leads == 0 {
        return Done(format!("node {node} leads nothing\n"));
    }
    if let Some(why) = obstacle(view, node) {
        return Failed(why);
    }
    let text = format!("node {node}: leads {leads} group{}", if leads == 1 { "" } else { "s" });
    let has_heir = |group: &GroupView| group.live.iter().any(|live| *live != node);
    let alone = led.into_iter().filter(|group| !has_heir(group));
    let (moving, stuck): (Vec<_>, Vec<_>) = alone.partition(|g| g.voters.iter().eq([&node]));
    let names = |groups: &[&GroupView]| wording::list(groups.iter().copied().map(label), ", ");
    match (stuck.is_empty(), moving.is_empty()) {
        (false, _) => Blocked(format!("{text}; no other replica is live of {}", names(&stuck))),
        (true, false) => Working(format!("{text}; it waits for the move of {}", names(&moving))),
        (true, true) => Blocked(text),
    }
}

/// For a group other than the registry.
fn label(group: &GroupView) -> String {
    super::title(0, group)
}

/// The keyspaces that a node leads, or may lead.
fn led_by(view: &ClusterView, node: u64) -> Vec<&GroupView> {
    let Some(health) = &view.health else { return Vec::new() };
    // A node that runs and has not answered may lead whatever nobody else claims.
    let is_silent =
        |g: &GroupView| health.is_up(node) && g.voters.contains(&node) && !g.live.contains(&node);
    let may_lead = |g: &GroupView| g.leader.map_or_else(|| is_silent(g), |leader| leader == node);
    health.keyspaces.values().filter(|g| may_lead(g) || g.voters.iter().eq([&node])).collect()
}

/// The other nodes that have, or are to have, a replica.
fn others(group: &GroupView, node: u64) -> impl Iterator<Item = u64> {
    group.voters.union(&group.asked).copied().filter(move |other| *other != node)
}
