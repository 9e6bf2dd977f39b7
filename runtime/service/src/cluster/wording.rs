//! How messages name nodes and groups, and list many things in a few lines.

use std::collections::BTreeMap;

use polyraft::{GroupId, REGISTRY_GROUP, Registry};
use polyraft_api::report::GroupReport;

/// Most entries of a list in a message.
const LISTED_MAX: usize = 10;

/// `keyspace "app"`, or `the registry`.
pub fn group(id: u64, name: &str) -> String {
    match id == REGISTRY_GROUP.get() {
        true => "the registry".to_owned(),
        false => format!("keyspace {name:?}"),
    }
}

/// `TOPIC/INDEX`; `None` for a group that is no partition.
pub fn partition_title(registry: &Registry, group: GroupId) -> Option<String> {
    registry.partition_of(group).map(|_| registry.title(group))
}

/// As [`group`], but `partition "orders/0"` for a group with a [title](partition_title).
pub fn label(id: u64, name: &str, title: Option<&str>) -> String {
    title.map_or_else(|| group(id, name), |title| format!("partition {title:?}"))
}

/// The [`label`] of a group that the registry has.
pub(crate) fn label_in(registry: &Registry, id: GroupId) -> Option<String> {
    let name = &registry.groups().get(&id)?.name;
    Some(label(id.get(), name, partition_title(registry, id).as_deref()))
}

/// The titles of the partitions among `groups`.
pub fn partition_titles(
    registry: &Registry,
    groups: impl Iterator<Item = u64>,
) -> BTreeMap<u64, String> {
    groups.filter_map(|id| Some((id, partition_title(registry, GroupId::new(id))?))).collect()
}

/// A replica's health. If the replica itself is healthy, its lack of a leader or its group's `refusal` of writes takes that place.
pub fn health(replica: &GroupReport, refusal: Option<&String>) -> String {
    match (replica.health.as_str(), replica.leader, refusal) {
        ("healthy", _, Some(why)) => format!("no writes: {why}"),
        ("healthy", None, _) => "no leader".to_owned(),
        (health, ..) => health.to_owned(),
    }
}

/// The heading of a column with the names of groups, of which those with `titles` are partitions.
pub fn names_heading(titles: &BTreeMap<u64, String>) -> &'static str {
    if titles.is_empty() { "keyspace" } else { "name" }
}

/// `1,2,3`, as `--nodes` takes it.
pub fn ids<'a>(nodes: impl IntoIterator<Item = &'a u64>) -> String {
    nodes.into_iter().map(u64::to_string).collect::<Vec<_>>().join(",")
}

/// `node 1`, `nodes 1,2` or `no node`.
pub fn nodes<'a>(nodes: impl IntoIterator<Item = &'a u64>) -> String {
    match nodes.into_iter().collect::<Vec<_>>()[..] {
        [] => "no node".to_owned(),
        [one] => format!("node {one}"),
        ref several => format!("nodes {}", ids(several.iter().copied())),
    }
}

/// `1 keyspace` or `2 keyspaces`.
pub fn keyspace_count(count: usize) -> String {
    format!("{count} keyspace{}", if count == 1 { "" } else { "s" })
}

/// The first of these keyspaces in one line.
pub fn keyspaces<'a>(names: impl IntoIterator<Item = &'a str>) -> String {
    list(names.into_iter().map(|name| format!("keyspace {name:?}")), ", ")
}

/// The first entries in one line, and the number of the others.
pub fn list(entries: impl IntoIterator<Item = String>, separator: &str) -> String {
    let mut entries = entries.into_iter();
    let text = entries.by_ref().take(LISTED_MAX).collect::<Vec<_>>().join(separator);
    match entries.count() {
        0 => text,
        more => format!("{text} and {more} more"),
    }
}

/// The first entries, each on an indented line, and the number of the others.
pub fn lines(entries: impl IntoIterator<Item = impl std::fmt::Display>) -> String {
    let mut entries = entries.into_iter();
    let first = entries.by_ref().take(LISTED_MAX);
    let text: String = first.map(|entry| format!("  {entry}\n")).collect();
    match entries.count() {
        0 => text,
        more => format!("{text}  and {more} more\n"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_list_is_cut_short() {
        assert_eq!(lines(1..=2), "  1\n  2\n");
        assert!(lines(1..=10).ends_with("  9\n  10\n"));
        assert!(lines(1..=5_000).ends_with("  10\n  and 4990 more\n"));
    }
}
