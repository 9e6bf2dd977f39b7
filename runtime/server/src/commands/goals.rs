//! Goals: when each change is done, what blocks it, and what has overridden it, judged from one view of the cluster.
//!
//! A node of an older version tells only the registry's records. Its changes are judged by those.

use std::collections::{BTreeMap, BTreeSet};

use super::wait::Progress::{self, Blocked, Done, Failed, Working};
use crate::cluster_report::KeyspaceReport;
use crate::cluster_view::{ClusterView, GroupView, HealthView, NodeView};
use crate::wording;

/// A node has left. `is_dead`: its data was given up.
pub(super) fn node_removed(view: &ClusterView, node: u64, is_dead: bool) -> Progress {
    let member = view.member(node);
    // No node returns from this state, so any view of it is current.
    if member.is_some_and(|member| member.state == "removed") {
        return Done(format!("node {node} is removed: it may be stopped\n"));
    }
    if let Some(progress) = unconfirmed(view) {
        return progress;
    }
    let Some(member) = member.filter(|member| member.state == "leaving") else {
        return Failed(format!("node {node} stays: its removal was cancelled"));
    };
    let left = format!("node {node}: {} replicas left", member.replicas + member.leaving);
    let Some(health) = &view.health else { return Working(left) };
    let voting: Vec<_> =
        health.groups().filter(|(_, group)| group.voters.contains(&node)).collect();
    let is_lost = |group: &GroupView| {
        is_dead && !group.has_quorum && group.voters.difference(&group.live).eq([&node])
    };
    if let Some(group) = health.keyspaces.values().find(|group| is_lost(group)) {
        let name = &group.name;
        return Blocked(format!(
            "{left}; keyspace {name:?} has lost its quorum with it: remove the keyspace"
        ));
    }
    if let Some(why) = voting.iter().find_map(|(id, group)| blocker(health, *id, group)) {
        return Blocked(format!("{left}; {why}"));
    }
    if is_dead || health.is_up(node) {
        return Working(left);
    }
    let text = format!(
        "{left}; it is down and cannot delete them: start it, or give it up with \
         `polyraft cluster remove {node} --dead`"
    );
    if voting.is_empty() { Blocked(text) } else { Working(text) }
}

/// A node leads nothing.
pub(super) fn node_drained(view: &ClusterView, node: u64) -> Progress {
    if let Some(progress) = unconfirmed(view) {
        return progress;
    }
    let Some(member) = view.member(node).filter(|member| member.state == "draining") else {
        return Failed(format!("node {node} is not drained: another change has ended that"));
    };
    let keyspaces = view.health.iter().flat_map(|health| health.keyspaces.values());
    let is_only = |nodes: &BTreeSet<u64>| nodes.iter().eq([&node]);
    // A node that runs and has not answered may lead whatever nobody else claims.
    let is_up = view.health.as_ref().is_some_and(|health| health.is_up(node));
    let is_silent = |g: &GroupView| is_up && g.voters.contains(&node) && !g.live.contains(&node);
    let may_lead = |g: &GroupView| g.leader.map_or_else(|| is_silent(g), |leader| leader == node);
    let (sole, led): (Vec<_>, Vec<_>) = keyspaces
        .filter(|group| may_lead(group) || is_only(&group.voters))
        .partition(|group| is_only(&group.voters) && is_only(&group.asked));
    let leads = member.leads.max(sole.len() + led.len());
    if leads == 0 {
        return Done(format!("node {node} leads nothing\n"));
    }
    if leads == sole.len() {
        let names = wording::lines(sole.iter().map(|group| format!("keyspace {:?}", group.name)));
        return Failed(format!(
            "node {node} still leads keyspaces that have no other replica:\n{names}\
             move them with `polyraft keyspace move`, or they are unavailable while it is stopped"
        ));
    }
    let text = format!("node {node}: leads {leads} keyspaces");
    match led.iter().find(|group| group.live.iter().all(|live| *live == node)) {
        Some(group) if is_only(&group.voters) => Working(format!("{text}; {:?} moves", group.name)),
        Some(group) => Blocked(format!("{text}; {:?} has no other live replica", group.name)),
        None => Blocked(text),
    }
}

/// Every one of these keyspaces can be served.
pub(super) fn keyspaces_served(view: &ClusterView, names: &[String]) -> Progress {
    if let Some(progress) = unconfirmed(view) {
        return progress;
    }
    let (named, mut open) = (by_name(view), Vec::new());
    for name in names {
        let Some(keyspace) = named.get(name.as_str()) else { return deleted(name) };
        let serves = view.health.as_ref().and_then(|health| serves(health, keyspace.group));
        if !serves.unwrap_or(keyspace.is_settled) {
            open.push(*keyspace);
        }
    }
    let text = match (names, open.len()) {
        ([_], 0) => return Done(String::new()),
        (_, 0) => return Done(format!("{} keyspaces created\n", names.len())),
        ([name], _) => format!("keyspace {name:?} waits for its replicas"),
        (_, open) => format!("{open} of {} keyspaces wait for their replicas", names.len()),
    };
    working_unless_blocked(view, text, open.iter().map(|keyspace| keyspace.group))
}

/// The voters of the keyspace `name`, which is `group`, are on `nodes`, or on every node if there are none.
pub(super) fn keyspace_moved(
    view: &ClusterView,
    name: &str,
    group: Option<u64>,
    nodes: &[u64],
) -> Progress {
    if let Some(progress) = unconfirmed(view) {
        return progress;
    }
    let is_it = |keyspace: &&KeyspaceReport| group.is_none_or(|group| group == keyspace.group);
    let Some(keyspace) = by_name(view).remove(name).filter(is_it) else { return deleted(name) };
    let group = view.health.as_ref().and_then(|health| health.keyspaces.get(&keyspace.group));
    let is_there = match group {
        Some(group) if !is_placed(group, nodes) => {
            let now = wording::nodes(&group.asked);
            return Failed(format!(
                "another change has overridden the move: {name:?} is to be on {now}"
            ));
        }
        Some(group) => group.voters == group.asked,
        None => nodes.is_empty() || keyspace.nodes == nodes,
    };
    if is_there && keyspace.is_settled {
        return Done(format!("keyspace {name:?} is on {}\n", wording::nodes(&keyspace.nodes)));
    }
    let to = if nodes.is_empty() { "every node".to_owned() } else { wording::nodes(nodes) };
    let text = format!("keyspace {name:?} is on its way to {to}");
    working_unless_blocked(view, text, [keyspace.group].into_iter())
}

/// No running node has a replica of `groups`, which had the name `name`. The others delete theirs when they return.
pub(super) fn keyspace_deleted(view: &ClusterView, name: &str, groups: &[u64]) -> Progress {
    if let Some(progress) = unconfirmed(view) {
        return progress;
    }
    if !view.report.keyspaces.iter().any(|keyspace| groups.contains(&keyspace.group)) {
        return Done(String::new());
    }
    let text = format!("keyspace {name:?}: being deleted");
    let Some(health) = &view.health else { return Blocked(text) };
    let holders = groups.iter().filter_map(|group| health.deleting.get(group)).flatten();
    let (up, down): (BTreeSet<u64>, BTreeSet<u64>) = holders.partition(|node| health.is_up(**node));
    if !up.is_empty() || down.is_empty() {
        return Working(format!("{text} on {}", wording::nodes(&up)));
    }
    let note = |node| format!("node {node} is down: it deletes its replica when it returns\n");
    Done(down.into_iter().map(note).collect())
}

/// The keyspaces that are not being deleted. Of several with one name the last is the newest.
pub(super) fn by_name(view: &ClusterView) -> BTreeMap<&str, &KeyspaceReport> {
    let is_deleted = |group| view.health.as_ref().is_some_and(|h| h.deleting.contains_key(&group));
    let keyspaces = view.report.keyspaces.iter().filter(|keyspace| !is_deleted(keyspace.group));
    keyspaces.map(|keyspace| (keyspace.name.as_str(), keyspace)).collect()
}

/// How far every change is while the view may not show it yet.
fn unconfirmed(view: &ClusterView) -> Option<Progress> {
    match &view.health {
        Some(HealthView { out_of_service: Some(why), .. }) => {
            Some(Failed(format!("{why}: follow the change at another node")))
        }
        Some(health) if !health.is_confirmed => {
            let down = wording::nodes(&health.down(health.nodes.keys()));
            Some(Blocked(format!("no quorum of the registry answers (down: {down})")))
        }
        _ if !view.report.has_registry => Some(Blocked("the node waits for the registry".into())),
        _ => None,
    }
}

fn deleted(name: &str) -> Progress {
    Failed(format!("another change has deleted keyspace {name:?}"))
}

/// Whether a keyspace has a quorum and a leader. A node of an older version may lead without saying so.
fn serves(health: &HealthView, group: u64) -> Option<bool> {
    let group = health.keyspaces.get(&group)?;
    let may_lead = |node| health.nodes.get(node).is_some_and(NodeView::is_older);
    Some(group.has_quorum && (group.leader.is_some() || group.voters.iter().any(may_lead)))
}

fn is_placed(group: &GroupView, nodes: &[u64]) -> bool {
    group.is_everywhere == nodes.is_empty() && (group.is_everywhere || group.asked.iter().eq(nodes))
}

fn working_unless_blocked(
    view: &ClusterView,
    text: String,
    mut groups: impl Iterator<Item = u64>,
) -> Progress {
    let health = view.health.as_ref();
    match groups.find_map(|id| blocker(health?, id, health?.keyspaces.get(&id)?)) {
        Some(why) => Blocked(format!("{text}; {why}")),
        None => Working(text),
    }
}

/// The nodes that are down, and without which a group cannot get to where it is to be.
fn blocker(health: &HealthView, id: u64, group: &GroupView) -> Option<String> {
    let name = wording::group(id, &group.name);
    let down = health.down(&group.voters);
    if !group.has_quorum && !down.is_empty() {
        return Some(format!("{name} has no quorum: start {}", wording::nodes(&down)));
    }
    // A group that only shrinks keeps its voters while one of those that stay is down.
    let only_shrinks = group.asked.is_subset(&group.voters) && group.asked != group.voters;
    let down =
        health.down(group.asked.iter().filter(|n| only_shrinks || !group.voters.contains(n)));
    (!down.is_empty()).then(|| {
        format!("{name} needs {}, down now: start it, or choose other nodes", wording::nodes(&down))
    })
}

#[cfg(test)]
mod tests;
