//! Where clients reach the members of a cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::{Mutex, PoisonError};

use polyraft::{Node, NodeId};

/// The name by which log filters know this module.
const LOG_TARGET: &str = "polyraft_server::etcd::client_urls";

/// The URLs where clients reach the nodes. Warns once of each node that has none.
#[derive(Debug)]
pub(super) struct ClientUrls {
    urls: BTreeMap<NodeId, String>,
    missed: Mutex<BTreeSet<NodeId>>,
}

impl ClientUrls {
    /// These, in a cluster that began with `nodes`.
    pub fn new(urls: BTreeMap<NodeId, String>, nodes: impl Iterator<Item = NodeId>) -> Self {
        let new = Self { urls, missed: Mutex::default() };
        new.miss(nodes);
        new
    }

    /// Where clients reach `node`, which may have joined since.
    pub fn of(&self, node: NodeId) -> Option<&str> {
        self.miss([node].into_iter());
        self.urls.get(&node).map(String::as_str)
    }

    /// Warns of those of `nodes` that have no URL, and returns them, each only once.
    fn miss(&self, nodes: impl Iterator<Item = NodeId>) -> Vec<u64> {
        let mut missed = self.missed.lock().unwrap_or_else(PoisonError::into_inner);
        let is_new = |node: &NodeId| !self.urls.contains_key(node) && missed.insert(*node);
        let new: Vec<u64> = nodes.filter(is_new).map(NodeId::get).collect();
        if !new.is_empty() {
            tracing::warn!(target: LOG_TARGET,
                nodes = ?new,
                "client_urls has no URL of these nodes: clients that take their endpoints from the member list \
                 (etcdctl --cluster, AutoSyncInterval) will not use them"
            );
        }
        new
    }
}

/// Completes the URLs that are configured: a node that listens on one address is reached there.
pub fn advertised(
    mut configured: BTreeMap<NodeId, String>,
    node: &Node,
    listens: SocketAddr,
    scheme: &str,
) -> BTreeMap<NodeId, String> {
    if let Some(url) = url_of(listens, scheme) {
        configured.entry(node.id()).or_insert(url);
    }
    configured
}

/// None for a listener on all addresses: which of them clients reach is not known here.
fn url_of(listens: SocketAddr, scheme: &str) -> Option<String> {
    (!listens.ip().is_unspecified()).then(|| format!("{scheme}://{listens}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_node_without_a_url_is_reported_once_also_if_it_joined_later() {
        let [one, two, three] = [1, 2, 3].map(NodeId::new);
        let urls =
            ClientUrls::new([(one, "http://one:2379".into())].into(), [one, two].into_iter());
        assert_eq!((urls.of(one), urls.of(two)), (Some("http://one:2379"), None));
        assert_eq!(urls.miss([one, two, three].into_iter()), [3]);
        assert!(urls.miss([three].into_iter()).is_empty());
    }

    #[test]
    fn only_a_listener_on_one_address_has_a_url() {
        let of = |listens: &str| url_of(listens.parse().unwrap(), "http");
        assert_eq!(of("10.0.0.1:2379").as_deref(), Some("http://10.0.0.1:2379"));
        assert_eq!(of("[fd00::1]:2379").as_deref(), Some("http://[fd00::1]:2379"));
        assert_eq!((of("0.0.0.0:2379"), of("[::]:2379")), (None, None));
    }
}
