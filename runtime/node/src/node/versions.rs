//! The cluster version: reading it, and ending an upgrade during which it was held.

use std::collections::BTreeMap;

use polyraft_actors::control::checked_change;
use polyraft_core::cluster::cluster_version::NEWEST;
use polyraft_core::cluster::registry::RegistryError;
use polyraft_core::ids::NodeId;

use crate::node::Node;

impl Node {
    /// Which commands and stored formats the cluster may use; `deploy/UPGRADE.md` lists the versions. It rises by itself once
    /// every member supports a later one, unless [a node holds it](crate::ClusterConfig::hold_version). Once a registry has
    /// it, it never falls. Never waits.
    pub fn cluster_version(&self) -> u32 {
        self.parts().cluster_version()
    }

    /// The calls for a rolling upgrade that can be undone.
    ///
    /// # Examples
    /// ```
    /// # async fn run(node: polyraft::Node) -> Result<(), polyraft::RegistryError> {
    /// // Every node has run the new release for a week, with `cluster.hold_version`.
    /// println!("cluster version {}", node.upgrade().raise_version().await?);
    /// # Ok(()) }
    /// ```
    pub fn upgrade(&self) -> Upgrade<'_> {
        Upgrade { node: self }
    }
}

/// The state and the last step of a rolling upgrade. Made by [`Node::upgrade`].
#[derive(Clone, Copy)]
pub struct Upgrade<'a> {
    node: &'a Node,
}

impl Upgrade<'_> {
    /// The newest cluster version that this build supports.
    pub fn supported_version(self) -> u32 {
        NEWEST
    }

    /// The nodes that set [`cluster.hold_version`](crate::ClusterConfig::hold_version), with its value, as of their last
    /// heartbeats. A node that has been down since this one started is missing. Never waits.
    pub fn holds(self) -> BTreeMap<NodeId, u32> {
        self.node.parts().version_holds()
    }

    /// Raises the cluster version to [`Self::supported_version`], past all holds, and returns it. **Afterwards no node can
    /// return to a release that lacks this version.** Repeating the call changes nothing. [`Node::cluster_version`] follows on
    /// each node once it has read the registry.
    ///
    /// # Errors
    /// [`RegistryRefusal::OlderNode`](crate::RegistryRefusal::OlderNode) names a member that is down or not upgraded; nothing has
    /// changed then. After [`RegistryError::Unavailable`] the version may have been raised.
    ///
    /// # Cancellation
    /// Dropping the future is safe. The version may be raised all the same.
    pub async fn raise_version(self) -> Result<u32, RegistryError> {
        checked_change::raise_version(self.node.parts()).await
    }
}
