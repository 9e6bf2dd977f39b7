//! Goals: when each change is done, what blocks it, and what has overridden it, judged from one view of the cluster.
//!
//! A node of an older version tells only the registry's records. Its changes are judged by those.
//! Not here: drains ([`self::drain`]).

pub(super) mod drain;
pub(super) mod placement;

use std::collections::{BTreeMap, BTreeSet};

use polyraft::{PartitionName, REGISTRY_GROUP};
use polyraft_service::cluster::cluster_report::KeyspaceReport;
use polyraft_service::cluster::cluster_view::{ClusterView, GroupView, HealthView, NodeView};
use polyraft_service::cluster::wording;

use super::client::wait::Progress::{self, Blocked, Done, Failed, Working};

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
    if let Some(why) = blockers(health, voting.iter().copied()) {
        let needs_operator = voting.iter().any(|(_, group)| {
            matches!(blocker(health, group), Some(Blocker::Lost(_) | Blocker::Restore))
        });
        return match is_dead && !health.is_up(node) && needs_operator {
            true => Failed(format!(
                "node {node} is given up, and its removal ends once this is mended: {why}"
            )),
            false => Blocked(format!("{left}; {why}")),
        };
    }
    let is_stalled = health.stalled.contains(&node) && voting.is_empty();
    if is_dead || health.is_up(node) && !is_stalled {
        return Working(left);
    }
    if health.is_up(node) {
        return Blocked(format!(
            "{left}; it votes no more, but cannot delete them while its disk is stalled or full. To give it up, stop it \
             and use `polyraft cluster remove {node} --dead`"
        ));
    }
    let text = format!(
        "{left}; it is down and cannot delete them: start it, or give it up with \
         `polyraft cluster remove {node} --dead`"
    );
    if voting.is_empty() { Blocked(text) } else { Working(text) }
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
        (_, 0) => return Done(String::new()),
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
    groups_deleted(view, &format!("keyspace {name:?}"), &groups.iter().copied().collect())
}

/// The same for a topic, whose groups' names begin with `prefix`.
pub(super) fn topic_deleted(view: &ClusterView, name: &str, prefix: &str) -> Progress {
    let left = view.report.keyspaces.iter().filter(|it| it.name.starts_with(prefix));
    let left: BTreeSet<_> = left.map(|it| it.group).collect();
    groups_deleted(view, &format!("{} partitions of topic {name:?}", left.len()), &left)
}

fn groups_deleted(view: &ClusterView, title: &str, groups: &BTreeSet<u64>) -> Progress {
    if let Some(progress) = unconfirmed(view) {
        return progress;
    }
    if !view.report.keyspaces.iter().any(|keyspace| groups.contains(&keyspace.group)) {
        return Done(String::new());
    }
    let text = format!("{title}: being deleted");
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
pub(super) fn unconfirmed(view: &ClusterView) -> Option<Progress> {
    match &view.health {
        Some(HealthView { out_of_service: Some(why), .. }) => {
            Some(Failed(format!("{why}: follow the change at another node")))
        }
        Some(health) if !health.is_confirmed => Some(Blocked(health.why_unconfirmed())),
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
    groups: impl Iterator<Item = u64>,
) -> Progress {
    let blocked = |health: &HealthView| {
        blockers(health, groups.filter_map(|id| Some((id, health.keyspaces.get(&id)?))))
    };
    match view.health.as_ref().and_then(blocked) {
        Some(why) => Blocked(format!("{text}; {why}")),
        None => Working(text),
    }
}

/// Why a group cannot get to where it is to be, the worst first. With the nodes that it waits for.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Blocker {
    /// Too many voters were given up as dead, or came back with an empty disk.
    Lost(BTreeSet<u64>),
    Restore,
    NoQuorum(BTreeSet<u64>),
    Needs(BTreeSet<u64>),
}

/// What blocks `groups` and what to do about it, in one line: groups with the same blocker are named together.
fn blockers<'a>(
    health: &HealthView,
    groups: impl Iterator<Item = (u64, &'a GroupView)>,
) -> Option<String> {
    let mut blocked: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for (id, group) in groups {
        if let Some(blocker) = blocker(health, group) {
            blocked.entry(blocker).or_default().push((id, group));
        }
    }
    let sentences = blocked.into_iter().map(|(blocker, groups)| {
        let (has, needs) = if groups.len() == 1 { ("has", "needs") } else { ("have", "need") };
        let names = wording::list(groups.iter().map(|(id, group)| title(*id, group)), ", ");
        match blocker {
            Blocker::Lost(nodes) => {
                format!("{names} {has} no quorum: {}", ways_out(&nodes, &groups))
            }
            Blocker::Restore => {
                format!("{names} {has} an unfinished restore: repeat that if it was interrupted")
            }
            Blocker::NoQuorum(nodes) => {
                format!("{names} {has} no quorum: start {}", wording::nodes(&nodes))
            }
            Blocker::Needs(nodes) => format!(
                "{names} {needs} {}, down now: start it, or choose other nodes",
                wording::nodes(&nodes)
            ),
        }
    });
    Some(wording::list(sentences, "; ")).filter(|text| !text.is_empty())
}

/// A node of an earlier release gives a partition no title.
fn title(id: u64, group: &GroupView) -> String {
    let untitled = PartitionName::parse(&group.name).map(|_| group.name.as_str());
    wording::label(id, &group.name, group.title.as_deref().or(untitled))
}

/// What to do about `groups`, which have no quorum without the data of `nodes`. What loses least comes first.
fn ways_out(nodes: &BTreeSet<u64>, groups: &[(u64, &GroupView)]) -> String {
    let mut text = format!(
        "bring {} back with the old data. If that is gone, use `polyraft cluster recover`, which may lose \
         acknowledged writes (see deploy/RECOVERY.md)",
        wording::nodes(nodes)
    );
    let removable = groups.iter().filter(|(id, _)| *id != REGISTRY_GROUP.get());
    let removals = removable.map(|(_, group)| match PartitionName::parse(&group.name) {
        Some(_) => "`polyraft topic delete` loses all data of a partition's whole topic",
        None => "`polyraft keyspace remove` loses all data of a keyspace",
    });
    let removals = Vec::from_iter(removals.collect::<BTreeSet<_>>());
    if !removals.is_empty() {
        text += &format!(". Only as the last resort: {}", removals.join(", and "));
    }
    text
}

fn blocker(health: &HealthView, group: &GroupView) -> Option<Blocker> {
    let is_gone =
        |id: &u64| health.nodes.get(id).is_some_and(|it| it.is_given_up || it.has_new_disk);
    let gone: BTreeSet<u64> = group.voters.iter().copied().filter(is_gone).collect();
    let needs_gone = !gone.is_empty() && gone.len() * 2 >= group.voters.len();
    let down = &health.down(&group.voters) - &gone;
    match group.has_quorum {
        false if group.awaits_restore => return Some(Blocker::Restore),
        false if needs_gone => return Some(Blocker::Lost(gone)),
        false if !down.is_empty() => return Some(Blocker::NoQuorum(down)),
        _ => {}
    }
    // A group that only shrinks keeps its voters while one of those that stay is down.
    let only_shrinks = group.asked.is_subset(&group.voters) && group.asked != group.voters;
    let down =
        health.down(group.asked.iter().filter(|n| only_shrinks || !group.voters.contains(n)));
    (!down.is_empty()).then_some(Blocker::Needs(down))
}

#[cfg(test)]
mod tests;
