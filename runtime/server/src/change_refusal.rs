//! Why a change of the cluster was not made, in an operator's words: keyspaces by name, and whether to try again.

use polyraft::{GroupId, Node, REGISTRY_GROUP, RegistryError, RegistryRefusal, Risk};

use crate::change_request::costs_only_replicas;
use crate::wording;

/// Whether the same request may succeed in a moment. Every other error needs another request, or a person.
pub(crate) fn is_passing(error: &RegistryError) -> bool {
    matches!(error, RegistryError::Unavailable(_))
}

/// The error in words, without a final line end.
pub(crate) async fn explain(node: &Node, error: &RegistryError) -> String {
    let registry = match error {
        RegistryError::Refused(RegistryRefusal::NoNodes(_)) => node.registry().await.ok().flatten(),
        _ => None,
    };
    words(error, |group| Some(registry?.groups().get(&group)?.name.clone()))
}

fn words(error: &RegistryError, name_of: impl FnOnce(GroupId) -> Option<String>) -> String {
    match error {
        RegistryError::AtRisk(risks) => {
            format!("refused, and nothing has changed:\n{}", listed(risks).trim_end())
        }
        RegistryError::Refused(RegistryRefusal::NoNodes(REGISTRY_GROUP)) => {
            "the registry would be on no node: the last member cannot leave".to_owned()
        }
        RegistryError::Refused(RegistryRefusal::NoNodes(group)) => match name_of(*group) {
            Some(name) => format!("keyspace {name:?} would be on no node: move or remove it first"),
            None => "none of the keyspace's nodes has joined: start one of them first".to_owned(),
        },
        RegistryError::Refused(RegistryRefusal::NameTaken(_)) => "it exists already".to_owned(),
        RegistryError::Refused(RegistryRefusal::UnknownGroup(_)) => "it was deleted".to_owned(),
        // The text may be that of a failed proposal, on this node or another one.
        other => other.to_string().replace(&format!("group {REGISTRY_GROUP}"), "the registry"),
    }
}

/// A bounded list of risks, the worst first.
pub(crate) fn listed(risks: &[Risk]) -> String {
    let mut risks: Vec<_> = risks.iter().collect();
    risks.sort_by_key(|risk| costs_only_replicas(risk));
    wording::lines(risks.into_iter().map(|risk| match risk {
        // The runtime knows no keyspaces, and begins with the bare name.
        Risk::Group { group, .. } if *group != REGISTRY_GROUP => format!("keyspace {risk}"),
        _ => risk.to_string(),
    }))
}

/// The option that accepts all of `risks`.
pub(crate) fn way_past(risks: &[Risk]) -> String {
    let flag = match risks.iter().all(costs_only_replicas) {
        true => "accept-fewer-replicas",
        false => "accept-data-loss",
    };
    let key = flag.replace('-', "_");
    format!("to go on all the same, give --{flag} (over HTTP, \"{key}\": true)")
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
            words(&error, |group| (group == app).then(|| "app".to_owned()))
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
        assert!(!is_passing(&error));
    }
}
