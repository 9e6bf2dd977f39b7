//! Why a change of the cluster was not made, in an operator's words: keyspaces by name, and whether to try again.

use polyraft::{
    GroupId, Node, NodeState, Placement, REGISTRY_GROUP, Registry, RegistryError, RegistryRefusal,
    Risk,
};

use crate::cluster::change_request::costs_only_replicas;
use crate::cluster::wording;

/// Whether the same request may succeed in a moment. Every other error needs another request, or an operator.
pub fn is_passing(error: &RegistryError) -> bool {
    matches!(error, RegistryError::Unavailable(_))
}

/// The error in words, without a final line end.
pub async fn explain(node: &Node, error: &RegistryError) -> String {
    let known = node.metadata();
    let registry = match error {
        RegistryError::Refused(RegistryRefusal::NoNodes(_)) => node.registry().await.ok().flatten(),
        _ => None,
    };
    if let (RegistryError::Refused(RegistryRefusal::NoNodes(group)), Some(registry)) =
        (error, &registry)
        && let Some(text) = stranded(registry, *group)
    {
        return text;
    }
    let text = words(error, |group| wording::label_in(registry.as_ref().unwrap_or(&known), group));
    match unconnected(node)[..] {
        ref nodes @ [_, ..] if is_passing(error) => {
            format!("{text} (not connected to this node: {})", wording::nodes(nodes))
        }
        _ => text,
    }
}

/// The members without a link. An error of the registry names only the one that was asked.
pub(crate) fn unconnected(node: &Node) -> Vec<u64> {
    let known = node.known_nodes();
    let is_removed = |peer| known.get(&peer).is_some_and(|n| n.state == NodeState::Removed);
    let links = node.links().into_iter().filter(|link| !link.connected && !is_removed(link.peer));
    links.map(|link| link.peer.get()).collect()
}

/// Why a node cannot leave that is the only one of `group`: every keyspace like it, and how they get another node.
/// To move or delete them is no way out, since that needs the node, which may be dead.
fn stranded(registry: &Registry, group: GroupId) -> Option<String> {
    let placement = &registry.groups().get(&group)?.placement;
    let Placement::Nodes(nodes) = placement else { return None };
    let leaving = nodes.first().filter(|_| nodes.len() == 1)?;
    let alike = registry.groups().iter().filter(|(_, other)| other.placement == *placement);
    let names = wording::lines(alike.filter_map(|(id, _)| wording::label_in(registry, *id)));
    let others = registry.nodes().iter().filter(|(id, _)| *id != leaving);
    let draining = others.filter(|(_, other)| other.state == NodeState::Draining);
    let advice = match draining.map(|(id, _)| id.get()).collect::<Vec<_>>()[..] {
        [] => "start another member, or add a node and start it".to_owned(),
        ref ids => format!(
            "first end the drain of {} with `polyraft cluster drain ID --end`",
            wording::nodes(ids)
        ),
    };
    Some(format!(
        "refused, and nothing has changed: no other node can take over from node {leaving}:\n{names}{advice}"
    ))
}

fn words(error: &RegistryError, label_of: impl Fn(GroupId) -> Option<String>) -> String {
    match error {
        RegistryError::AtRisk(risks) => {
            format!("refused, and nothing has changed:\n{}", listed(risks, label_of).trim_end())
        }
        RegistryError::Refused(RegistryRefusal::NoNodes(REGISTRY_GROUP)) => {
            "the registry would be on no node: the last member cannot leave".to_owned()
        }
        RegistryError::Refused(RegistryRefusal::NoNodes(group)) => match label_of(*group) {
            Some(label) => format!("{label} would be on no node: move or remove it first"),
            None => "none of the keyspace's nodes has joined: start one of them first".to_owned(),
        },
        RegistryError::Refused(RegistryRefusal::NameTaken(_)) => "it exists already".to_owned(),
        RegistryError::Refused(RegistryRefusal::UnknownGroup(_)) => "it was deleted".to_owned(),
        RegistryError::Refused(RegistryRefusal::Partition(_)) => {
            "it is a partition: use `polyraft topic alter` or `polyraft topic delete`".to_owned()
        }
        RegistryError::Refused(RegistryRefusal::BelowMinimum(_)) => {
            "it would have fewer voters than its topic's min_in_sync".to_owned()
        }
        RegistryError::Refused(RegistryRefusal::VersionHeld(_)) => {
            format!("{error}, with `polyraft cluster raise-version`")
        }
        // A node of an earlier version names the registry by its id.
        other => other.to_string().replace(&format!("group {REGISTRY_GROUP}"), "the registry"),
    }
}

/// A bounded list of risks, the worst first. A group without a label is taken for a keyspace.
pub(crate) fn listed(risks: &[Risk], label_of: impl Fn(GroupId) -> Option<String>) -> String {
    let mut risks: Vec<_> = risks.iter().collect();
    risks.sort_by_key(|risk| costs_only_replicas(risk));
    wording::lines(risks.into_iter().map(|risk| match risk {
        // The runtime knows no keyspaces, and begins with the bare name.
        Risk::Group { group, name, .. } if *group != REGISTRY_GROUP => {
            let label = label_of(*group).unwrap_or_else(|| wording::group(group.get(), name));
            risk.to_string().replacen(&format!("{name:?}"), &label, 1)
        }
        _ => risk.to_string(),
    }))
}

/// The option that accepts all of `risks`.
pub(crate) fn way_past(risks: &[Risk]) -> String {
    let (flag, limit) = match risks.iter().all(costs_only_replicas) {
        true => ("accept-fewer-replicas", ""),
        false => (
            "accept-data-loss",
            ". It restores no quorum: a keyspace without one stays where it is until its nodes return with their \
             data, or until `polyraft cluster recover`. If a dead node had the only copy of a partition, all groups that only it \
             had are deleted",
        ),
    };
    let key = flag.replace('-', "_");
    format!("to go on all the same, give --{flag} (over HTTP, \"{key}\": true){limit}")
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use polyraft::Loss;

    use super::*;

    #[test]
    fn refusals_name_no_group_by_its_id() {
        let (app, new) = (GroupId::new(1 << 32), GroupId::new((1 << 32) + 1));
        let told = |refusal: RegistryRefusal| {
            let error = refusal.into();
            assert!(!is_passing(&error));
            words(&error, |group| (group == app).then(|| wording::group(app.get(), "app")))
        };
        assert!(told(RegistryRefusal::NoNodes(REGISTRY_GROUP)).starts_with("the registry would"));
        assert!(told(RegistryRefusal::NoNodes(app)).starts_with("keyspace \"app\" would"));
        assert!(told(RegistryRefusal::NoNodes(new)).contains("start one of them"));
        assert_eq!(told(RegistryRefusal::NameTaken(app)), "it exists already");
        let lost = polyraft::ProposeError::Unknown { group: REGISTRY_GROUP }.to_string();
        let text = words(&RegistryError::Unavailable(lost), |_| None);
        assert!(!text.contains(&REGISTRY_GROUP.to_string()), "{text}");
    }

    #[test]
    fn the_worst_of_many_risks_is_shown_and_decides_the_flag() {
        let risk = |name: &str, loss| Risk::Group {
            group: GroupId::new(1),
            name: name.into(),
            loss,
            down: BTreeSet::new(),
        };
        let mut risks = vec![risk("many", Loss::Redundancy); 1_000];
        assert!(way_past(&risks).contains("--accept-fewer-replicas"));
        risks.push(risk("worst", Loss::Data));
        assert!(way_past(&risks).contains("--accept-data-loss"));
        let error = RegistryError::AtRisk(risks);
        let text = words(&error, |_| None);
        assert!(text.contains("keyspace \"worst\"") && text.ends_with("and 991 more"), "{text}");
        let text = words(&error, |_| Some(wording::label(1, "worst", Some("orders/0"))));
        assert!(text.contains("  partition \"orders/0\" would lose its only copy"), "{text}");
        assert!(!is_passing(&error));
    }
}
