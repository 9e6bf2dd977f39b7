//! Membership: the nodes and groups of a running cluster, changed by one call on any node.
//!
//! ```text
//! add_node, move_group, … → registry: desired state, durable on a majority → reconcilers of all nodes carry it out
//! ```
//!
//! A cluster has a registry from [`Node::found_registry`] or its first change on. Until then it is what its nodes' files
//! say.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use polyraft_actors::control::{fixed_groups, reconciler, registry_client};
use polyraft_core::cluster::registry::{
    Change, Command, NodeRecord, Placement, Refusal, Registry, RegistryError,
};
use polyraft_core::ids::{GroupId, NodeId};
use polyraft_core::status::CopyStatus;
use tokio::task::JoinSet;

use crate::config::cluster::GroupSpec;
use crate::group_handle::GroupHandle;
use crate::node::Node;
use crate::node_error::CreateGroupError;

/// Longest that a new group's replica may take to appear on this node.
const APPEARS_MAX: Duration = Duration::from_secs(10);
const APPEARS_POLL: Duration = Duration::from_millis(20);
/// Before the registry is asked again.
const ASK_AGAIN: Duration = Duration::from_secs(1);
/// A registry that does not answer so soon after a start is worth no warning: it may be electing its leader.
const ELECTED_WITHIN: Duration = Duration::from_secs(20);
/// Changes of one call that are on their way together.
const CHANGES_AT_ONCE: usize = 256;

impl Node {
    /// The nodes and groups of the cluster, their desired state, and what is under way; `None` while the cluster
    /// has no registry. Confirmed by a quorum.
    ///
    /// # Errors
    /// The registry does not answer within 10 s.
    ///
    /// # Cancellation
    /// Dropping the future is safe.
    ///
    /// # Examples
    /// ```
    /// # async fn run(node: polyraft::Node) -> Result<(), Box<dyn std::error::Error>> {
    /// if let Some(registry) = node.registry().await? {
    ///     for group in registry.groups().values().filter(|group| !group.is_removed && !group.is_settled) {
    ///         println!("{} is changing its voters to {:?}", group.name, group.wished_nodes());
    ///     }
    /// }
    /// # Ok(()) }
    /// ```
    pub async fn registry(&self) -> Result<Option<Registry>, RegistryError> {
        registry_client::registry(self.parts()).await
    }

    /// The `host:port` where other nodes reach a node of the cluster, as far as this one knows.
    pub fn address_of(&self, node: NodeId) -> Option<String> {
        let map = self.parts().cluster.map();
        let told = map.nodes.get(&node).map(|known| known.address.clone());
        told.or_else(|| self.config().cluster().address_of(node).map(str::to_owned))
    }

    /// Bootstraps the cluster's registry before the first change. From then on a node that has lost its data, and
    /// starts with an empty directory, gets new replicas of its groups by itself. Call it on every node, again until it
    /// succeeds. From the first call on, the nodes of a new cluster are [unready](Self::unready) until the registry has its voters.
    ///
    /// # Errors
    /// See [`RegistryError`]. Every configured node has to answer, except those that were left out or came back with an empty
    /// directory. One node bootstraps the registry; on the others this fails until they have heard of it.
    ///
    /// # Cancellation
    /// Dropping the future is safe; another call goes on.
    ///
    /// # Examples
    /// ```
    /// # use std::time::Duration;
    /// # async fn run(node: polyraft::Node) -> Result<(), Box<dyn std::error::Error>> {
    /// while let Err(error) = node.found_registry().await {
    ///     eprintln!("no registry yet: {error}");
    ///     tokio::time::sleep(Duration::from_secs(1)).await;
    /// }
    /// # Ok(()) }
    /// ```
    pub async fn found_registry(&self) -> Result<(), RegistryError> {
        registry_client::bootstrap_early(self.parts()).await
    }

    /// Lets a node join the cluster, or changes its address: `address` is its `host:port` for other nodes. Then
    /// start it, with a certificate of the cluster and a configuration that lists itself and any one member. Groups
    /// that are meant for every node get a replica there.
    ///
    /// # Errors
    /// See [`RegistryError`]. The first change of a cluster needs every configured node. Another node's address is refused.
    ///
    /// # Cancellation
    /// Dropping the future is safe; the change may be made all the same.
    ///
    /// # Examples
    /// ```
    /// # use polyraft::{NodeId, RegistryError};
    /// # async fn run(node: polyraft::Node) -> Result<(), Box<dyn std::error::Error>> {
    /// match node.add_node(NodeId::new(4), "node4.example.com:7400").await {
    ///     Ok(()) => println!("start node 4 now"),
    ///     Err(RegistryError::Unavailable(why)) => println!("outcome unknown, safe to repeat: {why}"),
    ///     Err(error) => return Err(error.into()),
    /// }
    /// # Ok(()) }
    /// ```
    pub async fn add_node(
        &self,
        node: NodeId,
        address: impl Into<String>,
    ) -> Result<(), RegistryError> {
        let address = address.into();
        self.submit(Command::AddNode { node, address }).await.map(drop)
    }

    /// Takes a node out of the cluster for good. Its replicas move to other nodes first; once
    /// [`Node::registry`] says that it is removed, it may be stopped. Its id is not used again.
    ///
    /// With `is_dead` its data is given up at once: for a node that will never answer.
    ///
    /// # Errors
    /// See [`RegistryError`]. It is checked first, as by [`Node::change`].
    ///
    /// # Cancellation
    /// As for [`Node::add_node`].
    ///
    /// # Examples
    /// ```
    /// # use std::time::Duration;
    /// # use polyraft::{NodeId, NodeState, Registry};
    /// # async fn run(node: polyraft::Node) -> Result<(), Box<dyn std::error::Error>> {
    /// let old = NodeId::new(3);
    /// node.remove_node(old, false).await?; // Fails with `AtRisk` if it could cost data or a quorum.
    /// let is_removed = |registry: Registry| registry.nodes().get(&old).is_some_and(|n| n.state == NodeState::Removed);
    /// while !node.registry().await?.is_some_and(is_removed) {
    ///     tokio::time::sleep(Duration::from_secs(1)).await;
    /// }
    /// println!("node {old} may be stopped");
    /// # Ok(()) }
    /// ```
    pub async fn remove_node(&self, node: NodeId, is_dead: bool) -> Result<(), RegistryError> {
        self.change(Change::RemoveNode { node, is_dead }).await
    }

    /// Has a node lead no group that another one can lead, before maintenance.
    ///
    /// # Errors
    /// See [`RegistryError`].
    ///
    /// # Cancellation
    /// As for [`Node::add_node`].
    ///
    /// # Examples
    /// ```
    /// # async fn run(node: polyraft::Node) -> Result<(), Box<dyn std::error::Error>> {
    /// node.drain(node.id()).await?;
    /// // Once other nodes lead its groups, do the maintenance. Afterwards:
    /// node.undrain(node.id()).await?;
    /// # Ok(()) }
    /// ```
    pub async fn drain(&self, node: NodeId) -> Result<(), RegistryError> {
        self.drain_node(node, true).await
    }

    /// Lets a [drained](Node::drain) node lead again. Errors and cancellation are as there.
    pub async fn undrain(&self, node: NodeId) -> Result<(), RegistryError> {
        self.drain_node(node, false).await
    }

    /// The earlier form of [`Node::drain`] and [`Node::undrain`].
    pub async fn drain_node(&self, node: NodeId, is_draining: bool) -> Result<(), RegistryError> {
        self.submit(Command::DrainNode { node, is_draining }).await.map(drop)
    }

    /// Adds a group with a replica on each of `nodes`, 1 to 7 of them; on every node, up to seven, if there are
    /// none. Names have 1 to 255 bytes, are unique in the cluster, and do not begin with `__`. Returns its id.
    /// [`Node::group`] has a handle for it at once, whose first calls wait until its replicas are there, a second
    /// or two.
    ///
    /// # Errors
    /// See [`RegistryError`].
    ///
    /// # Cancellation
    /// As for [`Node::add_node`].
    ///
    /// # Examples
    /// ```
    /// # use polyraft::{NodeId, RegistryError, RegistryRefusal};
    /// # async fn run(node: polyraft::Node) -> Result<(), Box<dyn std::error::Error>> {
    /// match node.add_group("orders", [1, 2, 3].map(NodeId::new)).await {
    ///     Ok(id) => println!("added as group {id}"),
    ///     Err(RegistryError::Refused(RegistryRefusal::NameTaken(id))) => println!("exists as group {id}"),
    ///     Err(error) => return Err(error.into()),
    /// }
    /// node.find_group("orders").await?.ok_or("removed meanwhile")?.propose("add apple").await?;
    /// # Ok(()) }
    /// ```
    pub async fn add_group(
        &self,
        name: impl Into<String>,
        nodes: impl IntoIterator<Item = NodeId>,
    ) -> Result<GroupId, RegistryError> {
        let (name, placement) = (name.into(), placement(nodes));
        let on = match &placement {
            Placement::Nodes(nodes) => nodes.clone(),
            Placement::Everywhere => self.parts().cluster.map().nodes.keys().copied().collect(),
        };
        let add = Command::AddGroup { group: None, name: name.clone(), placement };
        let added = self.submit(add).await?;
        let why = "an older version answered";
        let group = added.group.ok_or_else(|| RegistryError::Unavailable(why.to_owned()))?;
        self.parts().directory.elsewhere.add(group, &name, added.revision, &on);
        Ok(group)
    }

    /// Adds many groups, each with its name and nodes, as [`Node::add_group`] does. Returns what became of each, in the
    /// same order.
    ///
    /// # Cancellation
    /// Dropping the future is safe; some may be added all the same.
    ///
    /// # Examples
    /// ```
    /// # async fn run(node: polyraft::Node) -> Result<(), Box<dyn std::error::Error>> {
    /// let names: Vec<String> = (0..100).map(|shard| format!("shard-{shard}")).collect();
    /// let outcomes = node.add_groups(names.iter().map(|name| (name.as_str(), Vec::new()))).await;
    /// for (name, outcome) in names.iter().zip(outcomes) {
    ///     if let Err(error) = outcome {
    ///         eprintln!("{name}: {error}"); // Each group succeeds or fails on its own.
    ///     }
    /// }
    /// # Ok(()) }
    /// ```
    pub async fn add_groups<N: Into<String>>(
        &self,
        groups: impl IntoIterator<Item = (N, Vec<NodeId>)>,
    ) -> Vec<Result<GroupId, RegistryError>> {
        let groups = groups.into_iter().map(|(name, nodes)| (name.into(), nodes));
        let add = |node: Self, (name, nodes): (String, Vec<NodeId>)| async move {
            node.add_group(name, nodes).await
        };
        self.each(groups.collect(), add).await
    }

    /// Moves many groups, each to its nodes, as [`Node::move_group`] does. Returns what became of each, in the same
    /// order.
    ///
    /// # Cancellation
    /// As for [`Node::add_groups`].
    ///
    /// # Examples
    /// Handle the results as in [`Node::add_groups`].
    pub async fn move_groups(
        &self,
        groups: impl IntoIterator<Item = (GroupId, Vec<NodeId>)>,
    ) -> Vec<Result<(), RegistryError>> {
        let groups: Vec<_> = groups.into_iter().collect();
        let ids = groups.iter().map(|(group, _)| *group).collect();
        let fixed = fixed_groups::among(self.parts(), ids).await;
        let moved = |node: Self, (group, nodes): (GroupId, Vec<NodeId>)| {
            let is_fixed = fixed.contains(&group);
            async move { node.submit_move(group, placement(nodes), is_fixed).await }
        };
        self.each(groups, moved).await
    }

    /// **Deletes many groups**, as [`Node::remove_group`] does. Returns what became of each, in the same order.
    ///
    /// # Cancellation
    /// As for [`Node::add_groups`].
    ///
    /// # Examples
    /// Handle the results as in [`Node::add_groups`].
    pub async fn remove_groups(
        &self,
        groups: impl IntoIterator<Item = GroupId>,
    ) -> Vec<Result<(), RegistryError>> {
        let remove = |node: Self, group: GroupId| async move { node.remove_group(group).await };
        self.each(groups.into_iter().collect(), remove).await
    }

    /// Makes many changes. Those on their way together share entries of the registry's log.
    async fn each<C, T, F>(&self, changes: Vec<C>, change: impl Fn(Self, C) -> F) -> Vec<T>
    where
        T: Send + 'static,
        F: Future<Output = T> + Send + 'static,
    {
        let (mut under_way, mut changed) = (JoinSet::new(), BTreeMap::new());
        let ended = "a change does not panic";
        for (place, asked) in changes.into_iter().enumerate() {
            if under_way.len() >= CHANGES_AT_ONCE {
                changed.extend(under_way.join_next().await.map(|done| done.expect(ended)));
            }
            let outcome = change(self.clone(), asked);
            under_way.spawn(async move { (place, outcome.await) });
        }
        changed.extend(under_way.join_all().await);
        changed.into_values().collect()
    }

    /// Nodes and groups of the cluster that are not yet as they were asked to be, as far as this node knows.
    pub fn open_changes(&self) -> usize {
        self.parts().directory.elsewhere.open_changes()
    }

    /// The cluster's nodes as this one read them last from the registry, without asking anybody; empty while the
    /// cluster has no registry. [`Node::registry`] is confirmed by a quorum.
    pub fn known_nodes(&self) -> BTreeMap<NodeId, NodeRecord> {
        self.parts().directory.elsewhere.nodes()
    }

    /// The snapshots that this node is receiving now.
    pub fn copies(&self) -> Vec<CopyStatus> {
        self.parts().incoming_snapshots()
    }

    /// Moves a group's replicas to `nodes`, or to every node if there are none. The group serves meanwhile. The move
    /// waits while those nodes do not run; [`Node::change`] refuses it instead.
    ///
    /// # Errors
    /// See [`RegistryError`]. A group whose own storage has no snapshots can only shrink: a new node is refused with
    /// [`RegistryError::AtRisk`].
    ///
    /// # Cancellation
    /// As for [`Node::add_node`].
    ///
    /// # Examples
    /// ```
    /// # use polyraft::NodeId;
    /// # async fn run(node: polyraft::Node) -> Result<(), Box<dyn std::error::Error>> {
    /// let orders = node.find_group("orders").await?.ok_or("no such group")?;
    /// node.move_group(orders.id(), [2, 3, 4].map(NodeId::new)).await?;
    /// orders.propose("add apple").await?; // The handle stays valid during and after the move.
    /// # Ok(()) }
    /// ```
    pub async fn move_group(
        &self,
        group: GroupId,
        nodes: impl IntoIterator<Item = NodeId>,
    ) -> Result<(), RegistryError> {
        let placement = placement(nodes);
        let fixed = fixed_groups::among(self.parts(), [group].into()).await;
        self.submit_move(group, placement, fixed.contains(&group)).await
    }

    async fn submit_move(
        &self,
        group: GroupId,
        placement: Placement,
        is_fixed: bool,
    ) -> Result<(), RegistryError> {
        if is_fixed {
            let change = Change::MoveGroup { group, placement: placement.clone() };
            fixed_groups::check(self.parts(), &change).await?;
        }
        self.submit(Command::MoveGroup { group, placement }).await.map(drop)
    }

    /// **Deletes a group** with all that it holds, on every node. Handles of it answer that it has stopped. Its
    /// name is free once most of its replicas are deleted; [`Node::add_group`] waits up to 10 s for that.
    /// A machine's own storage is deleted by [`OwnStorage::destroy`](crate::OwnStorage::destroy).
    ///
    /// # Errors
    /// See [`RegistryError`].
    ///
    /// # Cancellation
    /// As for [`Node::add_node`].
    ///
    /// # Examples
    /// ```
    /// # async fn run(node: polyraft::Node) -> Result<(), Box<dyn std::error::Error>> {
    /// if let Some(group) = node.find_group("orders-2019").await? {
    ///     node.remove_group(group.id()).await?;
    /// }
    /// # Ok(()) }
    /// ```
    pub async fn remove_group(&self, group: GroupId) -> Result<(), RegistryError> {
        self.submit(Command::RemoveGroup { group }).await.map(drop)
    }

    async fn submit(
        &self,
        command: Command,
    ) -> Result<polyraft_core::cluster::registry::Accepted, RegistryError> {
        registry_client::insist(self.parts(), command).await
    }

    /// Whether the cluster's groups are the registry's to create, as far as this node knows.
    pub fn has_registry(&self) -> bool {
        registry_client::is_in_reach(self.parts())
    }

    /// The registry's command that adds a configured or created group.
    fn add_group_command(&self, spec: &GroupSpec) -> Command {
        let placement = match spec.nodes() {
            [] => Placement::Everywhere,
            nodes => reconciler::placement(self.parts(), nodes.iter().copied().collect()),
        };
        Command::AddGroup { group: Some(spec.id()), name: spec.name().to_owned(), placement }
    }

    /// Has the registry create a configured group, unless it knows of it. Nobody waits. Asks until it answers, or the
    /// node ends.
    pub(crate) fn register_configured(&self, spec: &GroupSpec) {
        let (command, group) = (self.add_group_command(spec), spec.id());
        let node = Arc::downgrade(self.parts());
        tokio::spawn(async move {
            let (mut is_told, began) = (false, tokio::time::Instant::now());
            while let Some(parts) = node.upgrade().filter(|parts| !parts.is_stopping()) {
                // The registry does not receive a request that is sent before there is a link.
                let mut links = parts.transport.link_status().into_iter();
                if parts.peers().is_empty() || links.any(|link| link.connected) {
                    let asked = registry_client::insist(&parts, command.clone()).await;
                    let Err(error) = asked else { return };
                    let is_refused = matches!(
                        error,
                        RegistryError::Refused(why) if !matches!(why, Refusal::NotRegistered(_) | Refusal::BeingDeleted(_))
                    );
                    let is_late = began.elapsed() >= ELECTED_WITHIN;
                    if is_refused || is_late && !std::mem::replace(&mut is_told, true) {
                        tracing::warn!(%group, %error, "a group of the configuration is not created");
                    }
                    if is_refused {
                        return;
                    }
                }
                drop(parts);
                tokio::time::sleep(ASK_AGAIN).await;
            }
        });
    }

    /// Has the registry create a group, and waits for this node's replica.
    pub(crate) async fn register_created(
        &self,
        spec: &GroupSpec,
    ) -> Result<GroupHandle, CreateGroupError> {
        let (group, node) = (spec.id(), self.id());
        let submitted = self.submit(self.add_group_command(spec)).await;
        submitted.map_err(|source| CreateGroupError::Registry { group, source })?;
        let until = tokio::time::Instant::now() + APPEARS_MAX;
        loop {
            let cell = self.parts().directory.group(group).filter(|cell| cell.is_stored());
            if let Some(cell) = cell {
                return Ok(self.handle(group, cell));
            }
            if tokio::time::Instant::now() > until {
                return Err(CreateGroupError::NotAMember { group, node });
            }
            tokio::time::sleep(APPEARS_POLL).await;
        }
    }
}

fn placement(nodes: impl IntoIterator<Item = NodeId>) -> Placement {
    let nodes: BTreeSet<NodeId> = nodes.into_iter().collect();
    if nodes.is_empty() { Placement::Everywhere } else { Placement::Nodes(nodes) }
}
