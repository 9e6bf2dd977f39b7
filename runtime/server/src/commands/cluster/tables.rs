//! What `polyraft cluster status` and `polyraft keyspace list` print: a table, then what needs attention.

use polyraft_service::cluster::cluster_report::KeyspaceReport;
use polyraft_service::cluster::cluster_view::{ClusterView, GroupView, HealthView};
use polyraft_service::cluster::wording;

use crate::commands::client::admin_args::Table;

/// In a cell that a node cannot fill.
const UNKNOWN: &str = "-";

/// For a node that has not joined.
const JOIN_HINT: &str = "if its cluster exists, ask a member for the status: a new node needs `polyraft cluster add`, \
                         and a removed one a new id\n";

/// The nodes.
pub(crate) fn nodes(view: &ClusterView) -> String {
    let heading =
        [">node", "address", "state", ">replicas", ">leaving", ">leads", "up", ">version"];
    let mut table = Table::new(heading);
    for member in &view.report.nodes {
        let seen = view.health.as_ref().and_then(|health| health.nodes.get(&member.node));
        let state = match seen {
            Some(seen) if member.state == "member" && seen.has_new_disk => "new-disk",
            Some(seen) if member.state == "member" && seen.unknown.is_some() => "unknown",
            Some(seen) if member.state == "member" && !seen.is_up => "down",
            _ => &member.state,
        };
        let known = seen.filter(|seen| seen.unknown.is_none());
        let up = known.map_or(UNKNOWN, |seen| if seen.is_up { "yes" } else { "no" });
        let (node, address) = (member.node.to_string(), member.address.clone());
        let counts = [member.replicas, member.leaving, member.leads];
        let [replicas, leaving, leads] = counts.map(|count| count.to_string());
        let version = or_unknown(seen.and_then(|seen| seen.version));
        table.push([node, address, state.into(), replicas, leaving, leads, up.into(), version]);
    }
    let mut notes = view.health.as_ref().map(notes).unwrap_or_default();
    let changing = view.report.keyspaces.iter().filter(|group| !group.is_settled);
    let (keyspaces, others): (Vec<_>, Vec<_>) =
        changing.partition(|it| view.kinds.is_keyspace(&it.name));
    if let count @ 1.. = keyspaces.len() {
        notes += &format!("{count} keyspaces are changing: see `polyraft keyspace list`\n");
    }
    if let count @ 1.. = others.len() {
        notes += &format!("{count} groups are changing: see `polyraft topic list`\n");
    }
    with_notes(table.text(), &notes)
}

/// The keyspaces.
pub(crate) fn keyspaces(view: &ClusterView) -> String {
    let health = view.health.as_ref();
    let staleness = health.and_then(HealthView::staleness).map(|why| why + "\n");
    if !view.report.has_registry {
        let configured =
            "each node has the keyspaces of its configuration: see `polyraft status`\n";
        return staleness.unwrap_or_else(|| configured.to_owned());
    }
    let mut table = Table::new(["keyspace", ">group", "nodes", "state", "live", ">leader"]);
    let lacks_topic =
        |it: &KeyspaceReport| health.is_some_and(|h| h.without_topic.contains(&it.group));
    let is_listed = |it: &&KeyspaceReport| view.kinds.is_keyspace(&it.name) || lacks_topic(it);
    for keyspace in view.report.keyspaces.iter().filter(is_listed) {
        let group = health.and_then(|health| health.keyspaces.get(&keyspace.group));
        let state = match health.is_some_and(|h| h.deleting.contains_key(&keyspace.group)) {
            true => "deleting",
            false if lacks_topic(keyspace) => "no-topic",
            false => state_of(keyspace, group),
        };
        let list = |ids: String| or_unknown(Some(ids).filter(|ids| !ids.is_empty()));
        let asked = group.map_or_else(|| wording::ids(&keyspace.nodes), |g| wording::ids(&g.asked));
        let live = group.map(|group| wording::ids(&group.live)).unwrap_or_default();
        let leader = or_unknown(group.and_then(|group| group.leader));
        let (name, id) = (shown(&keyspace.name), keyspace.group.to_string());
        table.push([name, id, list(asked), state.into(), list(live), leader]);
    }
    let registry = health.and_then(|health| health.registry.as_ref());
    let lacks = registry.filter(|group| group.lacks_replicas).map(|group| {
        format!("the registry lacks replicas: live on {}\n", wording::nodes(&group.live))
    });
    with_notes(table.text(), &staleness.or(lacks).unwrap_or_default())
}

fn state_of(keyspace: &KeyspaceReport, group: Option<&GroupView>) -> &'static str {
    match group {
        Some(group) if group.awaits_restore => "restoring",
        Some(group) if group.outage.is_some() => "no-writes",
        Some(group) if group.needs_witness => "degraded",
        Some(group) if group.is_unseen => "hidden",
        Some(group) if !group.has_quorum => "no-quorum",
        _ if !keyspace.is_settled => "changing",
        Some(group) if group.lacks_replicas => "degraded",
        _ => "settled",
    }
}

/// A name in quotes where it would not show as it is.
pub(crate) fn shown(name: &str) -> String {
    let is_plain = name.trim() == name && !name.contains(char::is_control);
    if is_plain { name.to_owned() } else { format!("{name:?}") }
}

pub(crate) fn or_unknown(value: Option<impl ToString>) -> String {
    value.map_or_else(|| UNKNOWN.to_owned(), |value| value.to_string())
}

pub(crate) fn with_notes(table: String, notes: &str) -> String {
    if notes.is_empty() { table } else { format!("{table}\n{notes}") }
}

fn notes(health: &HealthView) -> String {
    let mut notes = version_line(health);
    notes.extend(health.staleness().map(|why| why + "\n"));
    let unknown = health.nodes.iter().filter_map(|(id, node)| Some((id, node.unknown.as_ref()?)));
    let unknown: Vec<_> = unknown.map(|(id, why)| format!("node {id}: {why}")).collect();
    // Without any link this node would miss every replica but its own.
    let is_cut_off = !unknown.is_empty() && unknown.len() + 1 == health.nodes.len();
    if !unknown.is_empty() {
        notes += &format!("not connected to this node, and may run:\n{}", wording::lines(unknown));
    }
    if health.is_outsider {
        notes += JOIN_HINT;
    }
    notes += &health.node_troubles();
    let troubles = health.troubles();
    if !troubles.is_empty() && !is_cut_off {
        let count = troubles.len();
        notes += &format!("{count} groups need attention:\n{}", wording::lines(troubles));
    }
    let renewed = health.nodes.iter().filter(|(_, node)| node.has_new_disk);
    notes.extend(renewed.map(|(id, _)| new_disk(health, *id)));
    notes + &thin_keyspaces(health) + &health.bootstrap_warnings()
}

/// The cluster version, the nodes that keep it there, and whether an upgrade waits for the operator.
fn version_line(health: &HealthView) -> String {
    let version = health.cluster_version;
    let holds = health.version_holds.iter().filter(|(_, allowed)| **allowed <= version);
    let holders: Vec<u64> = holds.map(|(node, _)| *node).collect();
    if holders.is_empty() {
        return format!("cluster version {version}\n");
    }
    let advice = match health.nodes.values().map(|node| node.version).min().flatten() {
        Some(supported) if supported > version => {
            format!("; `polyraft cluster raise-version` raises it to {supported}")
        }
        _ => String::new(),
    };
    format!("cluster version {version}, held by {}{advice}\n", wording::nodes(&holders))
}

/// The keyspaces on named nodes that survive no failure. The removal of a node may have left them so.
fn thin_keyspaces(health: &HealthView) -> String {
    let thin = health.keyspaces.iter().filter(|(_, g)| !g.is_everywhere && g.asked.len() < 3);
    let line =
        |(id, g): (&u64, &GroupView)| format!("{}: {}", g.label(*id), wording::nodes(&g.asked));
    match wording::lines(thin.map(line)) {
        lines if lines.is_empty() || health.registry.is_none() => String::new(),
        lines => {
            format!("on fewer than three nodes, and unavailable if one of them stops:\n{lines}")
        }
    }
}

/// What a node with a new disk waits for.
fn new_disk(health: &HealthView, node: u64) -> String {
    let stuck = health.groups().filter(|(_, g)| g.voters.contains(&node) && !g.has_quorum);
    match wording::lines(stuck.map(|(id, group)| group.label(id))).as_str() {
        "" if !health.is_confirmed => format!(
            "node {node} has a new disk, and waits for a quorum of the registry: start its other nodes, or give this one \
             its data back\n"
        ),
        "" => format!("node {node} has a new disk: the cluster takes it back shortly\n"),
        stuck => format!(
            "node {node} has a new disk, and waits until these have a quorum without it; start their other \
             nodes, or give it its data back:\n{stuck}"
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_dead_node_and_what_it_costs_are_shown() {
        let mut view = ClusterView::of_three();
        assert!(keyspaces(&view).ends_with("app           7  1,2,3  settled  1,2,3       1\n"));
        view.stop(3);
        let expected = "\
node  address    state   replicas  leaving  leads  up   version
   1  db-1:7400  member         2        0      1  yes        2
   2  db-2:7400  member         2        0      0  yes        2
   3  db-3:7400  down           2        0      0  no         2

cluster version 2
2 groups need attention:
  the registry lacks replicas: live on nodes 1,2, of nodes 1,2,3
  keyspace \"app\" lacks replicas: live on nodes 1,2, of nodes 1,2,3
";
        assert_eq!(nodes(&view), expected);
        let listed = keyspaces(&view);
        assert!(listed.contains("degraded") && listed.contains("the registry lacks"), "{listed}");
        view.app().outage = Some("its disks are full".into());
        assert!(keyspaces(&view).contains("no-writes"));
    }

    #[test]
    fn a_partition_without_a_topic_is_listed() {
        let mut view = ClusterView::of_three();
        view.health_mut().without_topic = [7].into();
        assert!(keyspaces(&view).contains(" no-topic "));
    }

    #[test]
    fn a_held_version_is_shown_and_its_raise_offered_once_all_nodes_are_upgraded() {
        let mut view = ClusterView::of_three();
        let health = view.health_mut();
        health.version_holds = [(1, 1), (2, 2), (3, 3)].into();
        for node in 1..=3 {
            assert_eq!(version_line(health), "cluster version 2, held by nodes 1,2\n");
            health.nodes.get_mut(&node).unwrap().version = Some(3);
        }
        assert!(version_line(health).ends_with("raise-version` raises it to 3\n"));
    }

    #[test]
    fn a_view_without_a_quorum_tells_its_age_and_who_waits() {
        let mut view = ClusterView::of_three();
        view.stop(2);
        view.stop(3);
        view.health_mut().age_ms = Some(12_500);
        view.health_mut().nodes.get_mut(&3).unwrap().has_new_disk = true;
        let (nodes, keyspaces) = (nodes(&view), keyspaces(&view));
        for text in [&nodes, &keyspaces] {
            assert!(text.contains("(down: nodes 2,3); the view of node 1 is 12 s old"), "{text}");
        }
        assert!(nodes.contains("the registry has no quorum") && keyspaces.contains("no-quorum"));
        assert!(nodes.ends_with("data back:\n  the registry\n  keyspace \"app\"\n"), "{nodes}");
    }

    #[test]
    fn a_keyspace_behind_a_faulty_link_may_have_its_quorum() {
        let mut view = ClusterView::of_three();
        view.stop(2);
        view.stop(3);
        view.health_mut().keyspaces.values_mut().for_each(|group| group.is_unseen = true);
        let text = keyspaces(&view);
        assert!(text.contains(" hidden ") && !text.contains("no-quorum"), "{text}");
    }

    #[test]
    fn a_node_whose_link_outlasts_it_is_named_beside_those_that_are_down() {
        let mut view = ClusterView::of_three();
        view.stop(2);
        view.stop(3);
        view.health_mut().nodes.get_mut(&2).unwrap().is_up = true;
        assert!(nodes(&view).contains("(down: node 3; silent or behind: node 2)"));
    }

    #[test]
    fn a_node_that_is_refused_judges_neither_its_peers_nor_their_replicas() {
        let mut view = ClusterView::of_three();
        for peer in [2, 3] {
            view.stop(peer);
            view.health_mut().nodes.get_mut(&peer).unwrap().unknown = Some("refused".into());
        }
        let text = nodes(&view);
        assert!(text.contains("db-2:7400  unknown") && text.contains("node 3: refused"), "{text}");
        assert!(!text.contains("down") && !text.contains("attention"), "{text}");
    }

    #[test]
    fn a_file_that_would_found_a_cluster_is_a_danger_only_beside_other_nodes() {
        let mut view = ClusterView::of_three();
        view.health_mut().nodes.get_mut(&1).unwrap().would_bootstrap = true;
        assert!(nodes(&view).contains("warning: the file of node 1 "));
        view.health_mut().nodes.retain(|node, _| *node == 1);
        assert!(!nodes(&view).contains("warning"));
    }

    #[test]
    fn groups_of_other_kinds_are_not_listed_as_keyspaces() {
        let mut view = ClusterView::of_three();
        view.report.keyspaces[0].name = "__t/log/1/0".into();
        assert!(keyspaces(&view).contains("__t/log"));
        assert!(!serde_json::to_string(&view).unwrap().contains("kinds"));
        view.kinds = serde_json::from_str(r#"["log"]"#).unwrap();
        assert!(!keyspaces(&view).contains("__t/log"));
    }

    #[test]
    fn the_records_of_an_older_node_are_shown_as_they_are() {
        let mut view = ClusterView::of_three();
        view.health = None;
        view.report.keyspaces[0].name = "x ".into();
        assert!(nodes(&view).ends_with("member         2        0      0  -         -\n"));
        assert!(keyspaces(&view).contains("\"x \"          7  1,2,3  settled  -"));
    }
}
