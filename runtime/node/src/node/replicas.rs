//! Replicas: their comparison on request, and the replacement of one.

use polyraft_actors::control::maintenance::comparison::{self, Comparison};
use polyraft_actors::control::maintenance::{Refused, positions};
use polyraft_actors::control::{checked_change, registry_client};
use polyraft_core::cluster::registry::{Command, Refusal, RegistryError, ReplicaState};
use polyraft_core::ids::{GroupId, NodeId};
use polyraft_core::maintenance::MaintenanceError;

use crate::node::Node;

impl Node {
    /// Compares the rows of a group's replicas now, as its leader does [in the background](crate::CompareConfig). Works on any
    /// node, while the group serves. Each replica reads all of its state, at `balance.bytes_per_second`.
    ///
    /// It ends at the first row that differs. If a majority of the voters agrees, the other replicas are **taken out of
    /// service** with their data kept, until [`Node::replace_replica`]. If the majority is wrong, use
    /// [`Node::replace_replicas_from`].
    ///
    /// # Errors
    /// This node is out of service. Replicas that cannot take part are no error: the result names them.
    ///
    /// # Cancellation
    /// Dropping the future is safe.
    ///
    /// # Examples
    /// ```
    /// # async fn run(node: polyraft::Node, jobs: polyraft::GroupHandle) -> Result<(), Box<dyn std::error::Error>> {
    /// if let Some(difference) = node.compare_replicas(jobs.id()).await?.difference {
    ///     eprintln!("{difference}");
    ///     for wrong in difference.minority {
    ///         node.replace_replica(jobs.id(), wrong).await?; // Deletes the evidence.
    ///     }
    /// }
    /// # Ok(()) }
    /// ```
    pub async fn compare_replicas(&self, group: GroupId) -> Result<Comparison, MaintenanceError> {
        self.check_in_service()?;
        Ok(comparison::compare(self.parts(), group, self.config().balance().bytes_per_second).await)
    }

    /// **Deletes** a group's replica on `node`, and has a new one made there from a snapshot. Returns once that is decided.
    ///
    /// # Errors
    /// There is no such replica, the others are no quorum, or the group has no snapshots.
    ///
    /// # Cancellation
    /// Dropping the future is safe; the replica may be replaced all the same.
    ///
    /// # Examples
    /// See [`Node::compare_replicas`].
    pub async fn replace_replica(
        &self,
        group: GroupId,
        node: NodeId,
    ) -> Result<(), MaintenanceError> {
        let registry = checked_change::current(self.parts()).await?;
        let record = registry.groups().get(&group).filter(|it| !it.is_removed);
        let mut replicas =
            record.ok_or(RegistryError::from(Refusal::UnknownGroup(group)))?.replicas.iter();
        let found = replicas.find(|(_, it)| it.node == node && it.state == ReplicaState::Wished);
        let (&replica, _) =
            found.ok_or_else(|| Refused(format!("it has no replica on node {node}")))?;
        if !positions::of_group(self.parts(), group, false).await.0.is_quorum(|other| other != node)
        {
            return Err(Refused(format!(
                "it has no quorum without node {node}: only a recovery goes on from fewer replicas"
            )));
        }
        if self.health().await.lacks_snapshots(group) {
            return Err(Refused("its machine's own storage has no snapshots".into()));
        }
        registry_client::insist(self.parts(), Command::ReplaceReplica { group, replica }).await?;
        Ok(())
    }

    /// Refuses maintenance through a node that no longer knows its cluster.
    pub(crate) fn check_in_service(&self) -> Result<(), MaintenanceError> {
        let is_out = self.parts().is_stopping() || self.is_removed() || self.fenced().is_some();
        match is_out {
            true => Err(Refused(format!("node {} is out of service: ask another node", self.id()))),
            false => Ok(()),
        }
    }
}
