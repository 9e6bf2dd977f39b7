//! Placement: who leads the cluster's groups, where their replicas go, and the balancer's controls.

use std::sync::Arc;

use polyraft_actors::control::{balancing, leader_calls, metadata_calls};
use polyraft_core::cluster::leadership::{LeaderError, Leadership, Replication};
use polyraft_core::cluster::placement::Spread;
use polyraft_core::cluster::planner::{self, Plan, Request};
use polyraft_core::cluster::registry::{
    LayoutCommand, MetadataError, Refusal, Registry, RegistryError,
};
use polyraft_core::ids::{GroupId, NodeId};

use crate::node::Node;

impl Node {
    /// As [`GroupHandle::leadership`](crate::GroupHandle::leadership), for any group of the cluster, the registry's included.
    pub fn leadership(&self, group: GroupId) -> Option<Arc<Leadership>> {
        self.parts().directory.leaders.of(group)
    }

    /// Asks a group's leader how far each replica is, and for how long it has been behind.
    ///
    /// # Errors
    /// The group is unknown, or no leader answers within `limits.proposal_deadline`.
    ///
    /// # Cancellation
    /// Dropping the future is safe.
    ///
    /// # Examples
    /// ```
    /// # async fn run(node: polyraft::Node, group: polyraft::GroupId) -> Result<(), Box<dyn std::error::Error>> {
    /// for lag in node.replication(group).await?.replicas {
    ///     println!("node {}: {:?}, {} entries behind", lag.replica.node, lag.replica.state, lag.lag_entries);
    /// }
    /// # Ok(()) }
    /// ```
    pub async fn replication(&self, group: GroupId) -> Result<Replication, LeaderError> {
        leader_calls::call(self.parts(), group, None, self.config().limits().proposal_deadline)
            .await
    }

    /// Moves a group's leadership to the voter on `to`, and returns when that leads. It does not need the registry. If the
    /// group prefers another leader, that takes over again after `balance.leader_delay`.
    ///
    /// # Errors
    /// See [`LeaderError`]. The deadline is `limits.proposal_deadline`.
    ///
    /// # Cancellation
    /// Dropping the future is safe; leadership may move all the same.
    ///
    /// # Examples
    /// ```
    /// # async fn run(node: polyraft::Node, group: polyraft::GroupId) -> Result<(), Box<dyn std::error::Error>> {
    /// node.set_preferred_leader(group, Some(node.id())).await?; // So that it stays, and returns after a restart.
    /// node.move_leader(group, node.id()).await?;
    /// # Ok(()) }
    /// ```
    pub async fn move_leader(&self, group: GroupId, to: NodeId) -> Result<(), LeaderError> {
        let deadline = self.config().limits().proposal_deadline;
        leader_calls::call(self.parts(), group, Some(to), deadline).await.map(drop)
    }

    /// Chooses the voter that leads a group whenever it has been in sync for `balance.leader_delay`. With `None` the balancer
    /// chooses again.
    ///
    /// # Errors
    /// As for [`Node::create_topic`].
    ///
    /// # Cancellation
    /// As for [`Node::create_topic`].
    ///
    /// # Examples
    /// See [`Node::move_leader`].
    pub async fn set_preferred_leader(
        &self,
        group: GroupId,
        leader: Option<NodeId>,
    ) -> Result<(), MetadataError> {
        let prefer = |registry: &Registry| {
            let voters = registry.assignment(group).ok_or(Refusal::UnknownGroup(group))?.voters;
            match leader.filter(|node| !voters.contains(node)) {
                Some(node) => Err(MetadataError::NotAVoter { group, node }),
                None => Ok(LayoutCommand::SetLeader(group, leader).into()),
            }
        };
        metadata_calls::commit(self.parts(), prefer).await.map(drop)
    }

    /// As [`Node::add_group`], but the cluster chooses the nodes, replaces dead ones, and balances the group.
    ///
    /// # Errors
    /// As for [`Node::create_topic`].
    ///
    /// # Cancellation
    /// As for [`Node::create_topic`].
    ///
    /// # Examples
    /// ```
    /// # use polyraft::{Domain, Spread};
    /// # async fn run(node: polyraft::Node) -> Result<(), Box<dyn std::error::Error>> {
    /// let group = node.add_spread_group("accounts", Spread::voters(3).distinct(Domain::Zone)).await?;
    /// node.spread_group(group, Spread::voters(5)).await?;
    /// # Ok(()) }
    /// ```
    pub async fn add_spread_group(
        &self,
        name: impl Into<String>,
        spread: Spread,
    ) -> Result<GroupId, MetadataError> {
        let name = name.into();
        let add = |registry: &Registry| {
            let request = Request { topic: 0, spread: &spread, count: 1 };
            let cluster = metadata_calls::cluster(self.parts(), registry);
            let mut placed =
                planner::place(&cluster.without(&registry.nodes_without("")), &[request])?;
            Ok(LayoutCommand::AddGroup(name.clone(), spread.clone(), placed.remove(0)).into())
        };
        let (_, accepted) = metadata_calls::commit(self.parts(), add).await?;
        Ok(accepted.group.ok_or(Refusal::OlderCluster)?)
    }

    /// Leaves the nodes of an existing group to the balancer, until [`Node::move_group`] pins it again. A pinned partition
    /// takes only its topic's spread.
    ///
    /// # Errors
    /// As for [`Node::create_topic`].
    ///
    /// # Cancellation
    /// As for [`Node::create_topic`].
    ///
    /// # Examples
    /// See [`Node::add_spread_group`].
    pub async fn spread_group(&self, group: GroupId, spread: Spread) -> Result<(), MetadataError> {
        let set = |registry: &Registry| {
            let request = Request { topic: 0, spread: &spread, count: 0 };
            planner::place(&metadata_calls::cluster(self.parts(), registry), &[request])?;
            Ok(LayoutCommand::SetSpread(group, spread.clone()).into())
        };
        metadata_calls::commit(self.parts(), set).await.map(drop)
    }

    /// The moves that the balancer would plan now, paused or not. Changes nothing. [`Registry::balancing`] has those that are
    /// under way.
    ///
    /// # Errors
    /// The registry does not answer, or a node runs an earlier release.
    ///
    /// # Cancellation
    /// Dropping the future is safe.
    ///
    /// # Examples
    /// ```
    /// # async fn run(node: polyraft::Node) -> Result<(), Box<dyn std::error::Error>> {
    /// node.pause_balancing().await?;
    /// for next in node.plan_balance().await?.moves {
    ///     println!("group {}: {:?} to {:?} ({:?})", next.group, next.from.voters, next.to.voters, next.reason);
    /// }
    /// node.resume_balancing().await?;
    /// # Ok(()) }
    /// ```
    pub async fn plan_balance(&self) -> Result<Plan, RegistryError> {
        balancing::plan(self.parts()).await
    }

    /// Lets the balancer of the whole cluster begin no further move, **not even to replace a dead node**. It stays paused
    /// across restarts.
    ///
    /// # Errors
    /// As for [`Node::create_topic`].
    ///
    /// # Cancellation
    /// As for [`Node::create_topic`].
    ///
    /// # Examples
    /// See [`Node::plan_balance`].
    pub async fn pause_balancing(&self) -> Result<(), MetadataError> {
        self.control_balancer(LayoutCommand::Pause).await
    }

    /// As [`Node::pause_balancing`], and takes back the balancer's moves that are under way.
    ///
    /// # Errors
    /// As for [`Node::create_topic`].
    ///
    /// # Cancellation
    /// As for [`Node::create_topic`].
    ///
    /// # Examples
    /// See [`Node::plan_balance`].
    pub async fn cancel_balancing(&self) -> Result<(), MetadataError> {
        self.control_balancer(LayoutCommand::Cancel).await
    }

    /// Lets the balancer run, and has it plan at once. Does not wait for the moves.
    ///
    /// # Errors
    /// As for [`Node::create_topic`].
    ///
    /// # Cancellation
    /// As for [`Node::create_topic`].
    ///
    /// # Examples
    /// See [`Node::plan_balance`].
    pub async fn resume_balancing(&self) -> Result<(), MetadataError> {
        self.control_balancer(LayoutCommand::Resume).await
    }

    async fn control_balancer(&self, command: LayoutCommand) -> Result<(), MetadataError> {
        metadata_calls::commit(self.parts(), |_| Ok(command.clone().into())).await.map(drop)
    }
}
