//! Whether a cluster would go on without any one of its zones.

use std::collections::{BTreeMap, BTreeSet};

use polyraft::{ClusterHealth, NodeId, Risk};

use crate::cluster::wording;

/// The answer in lines; an error if a zone may not fail. `None` if all nodes are in one zone.
pub(super) fn any_zone_may_fail(health: &ClusterHealth) -> Option<Result<String, String>> {
    let registry = health.registry.as_ref()?;
    let mut zones = BTreeMap::<String, BTreeSet<NodeId>>::new();
    for (node, labels) in health.nodes.keys().filter_map(|id| Some((*id, registry.labels(*id)?))) {
        let path = [&labels.region, &labels.datacenter, &labels.zone].map(String::as_str);
        let name = Vec::from_iter(path.into_iter().filter(|it| !it.is_empty())).join("/");
        zones.entry(name).or_default().insert(node);
    }
    let needed = zones.iter().filter_map(|(name, nodes)| {
        let stopped = health.risks_without(nodes).into_iter().filter_map(|risk| match risk {
            Risk::Group { group, .. } => wording::label_in(registry, group),
            _ => None,
        });
        let stopped = wording::list(stopped, ", ");
        (!stopped.is_empty()).then(|| format!("zone {name:?} is needed by {stopped}"))
    });
    (zones.len() > 1).then(|| match wording::lines(needed) {
        lines if lines.is_empty() => Ok("any one zone may fail\n".to_owned()),
        lines => Err(format!("not every zone may fail\n{lines}")),
    })
}
