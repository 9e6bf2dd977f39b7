//! Health: whether this node is ready, what its cluster lacks, and changes that are checked against that.

use std::sync::{Arc, PoisonError};
use std::time::Duration;

use polyraft_actors::control::{checked_change, readiness, registry_client, scrub, survey};
use polyraft_core::cluster::health::ClusterHealth;
use polyraft_core::cluster::registry::{Change, Command, RegistryError};
use polyraft_core::cluster::risk::Risk;
use polyraft_core::ids::{GroupId, NodeId};

use crate::group_handle::GroupHandle;
use crate::node::Node;

/// Longest wait for the registry to say whether a group exists.
const FIND_MAX: Duration = Duration::from_secs(2);

impl Node {
    /// Why this node is not ready, one line each; empty if it is. Never waits.
    ///
    /// A node that starts becomes ready once the replicas that it had, or replaces, are there and vote. From then on it is
    /// ready while each replica that votes here is healthy and has a leader.
    ///
    /// # Examples
    /// A readiness probe:
    ///
    /// ```
    /// # fn readiness_probe(node: &polyraft::Node) -> (u16, String) {
    /// let reasons = node.unready();
    /// let http_status = if reasons.is_empty() { 200 } else { 503 };
    /// (http_status, reasons.join("\n"))
    /// # }
    /// ```
    pub fn unready(&self) -> Vec<String> {
        readiness::unready(self.parts())
    }

    /// Why this node has left service for good, if it has: its data directory is an older copy, or it has bootstrapped
    /// a second cluster beside its own. It then serves no group and has no links.
    pub fn fenced(&self) -> Option<String> {
        self.parts().fencing.of_node().map(|fence| fence.to_string())
    }

    /// What is known to be damaged in this node's replica of a group, and is not repaired yet. A replica with a bad block in a
    /// state file stays healthy, and its node ready: only the reads of that block fail. Never waits.
    pub fn damage(&self, group: GroupId) -> Option<String> {
        scrub::damage(self.parts(), group)
    }

    /// The known damage to the pages of a store that stays in use. Any replica here may meet it. By itself it does not make
    /// the node unready. Never waits.
    pub fn store_damage(&self) -> Option<String> {
        self.parts().store_damage().flaw()
    }

    /// `Some` while this node knows of a bad block in a state file: for how long its peers have failed to repair it, or zero during
    /// the first attempt. Bytes that are appended to a bad block cannot be read either, so begin a new file. Never waits.
    pub fn file_damage(&self, group: GroupId, file: u64) -> Option<Duration> {
        scrub::file_damage(self.parts(), group, file)
    }

    /// How long ago the scrub finished reading this node's replicas; `None` if it has not since the node started. Never waits.
    pub fn scrub_age(&self) -> Option<Duration> {
        scrub::age(self.parts())
    }

    /// Which nodes are up, and which groups lack replicas or a quorum. Asks every connected node, needs no quorum, and
    /// takes 2.5 s at most.
    ///
    /// # Cancellation
    /// Dropping the future is safe.
    ///
    /// # Examples
    /// ```
    /// # async fn run(node: polyraft::Node) -> Result<(), Box<dyn std::error::Error>> {
    /// let health = node.health().await;
    /// for (id, group) in health.groups.iter().filter(|(_, group)| !group.has_quorum) {
    ///     eprintln!("group {id} ({}) has no quorum", group.name);
    /// }
    /// # Ok(()) }
    /// ```
    pub async fn health(&self) -> ClusterHealth {
        survey::survey(self.parts()).await
    }

    /// The same as this node found it last by itself: it checks every 5 s, or every 3 ms per group if that is longer.
    /// `None` in its first second. Never waits.
    pub fn last_health(&self) -> Option<Arc<ClusterHealth>> {
        self.adapters()?.surveyed.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// As [`Node::group`], but `None` only if the cluster has no such group: a node that does not know the name asks the
    /// registry first.
    ///
    /// # Errors
    /// This node cannot tell within 2 s: it has not joined its cluster, has left it, or the registry has no quorum.
    ///
    /// # Cancellation
    /// Dropping the future is safe.
    ///
    /// # Examples
    /// ```
    /// # async fn run(node: polyraft::Node) -> Result<(), Box<dyn std::error::Error>> {
    /// match node.find_group("orders").await {
    ///     Ok(Some(group)) => println!("{:?}", group.read("count").await?),
    ///     Ok(None) => println!("no such group"),
    ///     Err(error) => println!("the group may exist; try another node: {error}"),
    /// }
    /// # Ok(()) }
    /// ```
    pub async fn find_group(&self, name: &str) -> Result<Option<GroupHandle>, RegistryError> {
        if let Some(group) = self.group(name) {
            return Ok(Some(group));
        }
        registry_client::catch_up(self.parts(), FIND_MAX).await?;
        let is_configured = self.config().cluster().groups().iter().any(|spec| spec.name() == name);
        if is_configured && !self.has_registry() {
            return Err(RegistryError::Unavailable(format!(
                "it is not bootstrapped, and {name:?} is on other nodes"
            )));
        }
        Ok(self.group(name))
    }

    /// What speaks against a change now, the worst first; empty if nothing does. Changes no node and no group, but
    /// bootstraps the registry if the cluster has none.
    ///
    /// # Errors
    /// The registry would refuse the change, or does not answer.
    ///
    /// # Cancellation
    /// Dropping the future is safe.
    ///
    /// # Examples
    /// ```
    /// # use polyraft::{Change, NodeId};
    /// # async fn run(node: polyraft::Node) -> Result<(), Box<dyn std::error::Error>> {
    /// let change = Change::RemoveNode { node: NodeId::new(3), is_dead: true };
    /// for risk in node.risks_of(&change).await? {
    ///     println!("dry run: {risk}");
    /// }
    /// # Ok(()) }
    /// ```
    pub async fn risks_of(&self, change: &Change) -> Result<Vec<Risk>, RegistryError> {
        checked_change::risks_of(self.parts(), change).await
    }

    /// Makes a change if nothing speaks against it. To repeat a removal is no error.
    ///
    /// # Errors
    /// [`RegistryError::AtRisk`] if there are still risks after 5 s, in which a node that was just started can join.
    /// Otherwise see [`RegistryError`].
    ///
    /// # Cancellation
    /// Dropping the future is safe; the change may be made all the same.
    ///
    /// # Examples
    /// ```
    /// # use polyraft::{Change, NodeId, RegistryError};
    /// # async fn run(node: polyraft::Node) -> Result<(), Box<dyn std::error::Error>> {
    /// # fn operator_accepts(_: &[polyraft::Risk]) -> bool { false }
    /// let change = Change::RemoveNode { node: NodeId::new(3), is_dead: true };
    /// match node.change(change.clone()).await {
    ///     Err(RegistryError::AtRisk(risks)) if operator_accepts(&risks) => node.force_change(change).await?,
    ///     outcome => outcome?,
    /// }
    /// # Ok(()) }
    /// ```
    pub async fn change(&self, change: Change) -> Result<(), RegistryError> {
        checked_change::make(self.parts(), change, false).await
    }

    /// Makes a change **whatever [`Node::risks_of`] says**. A group may then go on with fewer live voters than it should
    /// have. What only a dead node had is lost.
    ///
    /// # Errors
    /// See [`RegistryError`].
    ///
    /// # Cancellation
    /// As for [`Node::change`].
    ///
    /// # Examples
    /// See [`Node::change`].
    pub async fn force_change(&self, change: Change) -> Result<(), RegistryError> {
        checked_change::make(self.parts(), change, true).await
    }

    /// Keeps a node that is leaving. Groups that have left it already stay where they are, unless they are meant for
    /// every node.
    ///
    /// # Errors
    /// See [`RegistryError`]. The removal of a dead node is final. It needs cluster version 2.
    ///
    /// # Cancellation
    /// As for [`Node::change`].
    ///
    /// # Examples
    /// ```
    /// # use polyraft::{NodeId, RegistryError, RegistryRefusal};
    /// # async fn run(node: polyraft::Node) -> Result<(), Box<dyn std::error::Error>> {
    /// match node.cancel_removal(NodeId::new(3)).await {
    ///     Err(RegistryError::Refused(RegistryRefusal::NothingToCancel)) => println!("no removal is under way"),
    ///     outcome => outcome?,
    /// }
    /// # Ok(()) }
    /// ```
    pub async fn cancel_removal(&self, node: NodeId) -> Result<(), RegistryError> {
        checked_change::tell_newest(self.parts(), Command::CancelRemoval { node }).await
    }

    /// Sends a group whose last move is under way back to where it was to be before.
    ///
    /// # Errors
    /// See [`RegistryError`]. It needs cluster version 2.
    ///
    /// # Cancellation
    /// As for [`Node::change`].
    ///
    /// # Examples
    /// Handle the result as in [`Node::cancel_removal`].
    pub async fn cancel_move(&self, group: GroupId) -> Result<(), RegistryError> {
        checked_change::tell_newest(self.parts(), Command::CancelMove { group }).await
    }
}
