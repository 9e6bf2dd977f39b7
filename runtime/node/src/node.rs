//! Node: one process's part of a cluster, on threads of its own.
//!
//! ```text
//! Node::start ─→ adapters → assembly → join or bootstrap the cluster
//! Node::group ─→ GroupHandle
//! Node::stop ──→ transfer leadership, end every actor, join every thread
//! ```
//!
//! Not here: choosing and opening the adapters, LMDB for storage and QUIC for the transport (`adapters`).
//! Nor wiring the actors (`assembly`).

mod adapters;
mod first_steps;
pub(crate) mod fitness;
mod health;
mod joining;
mod log_probe;
mod machines;
mod membership;
mod placement;
mod replicas;
mod space_watch;
mod stale_watch;
mod storage;
mod store_watch;
mod topics;
pub(crate) mod versions;

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::Duration;

use polyraft_actors::control::saved_registry;
use polyraft_actors::directory::GroupCell;
use polyraft_actors::directory::creation::{AskedBy, CreateAndStart};
use polyraft_actors::directory::router::GroupRouter;
use polyraft_actors::messages::disk::CreateGroup;
use polyraft_actors::node::node_parts::NodeParts;
use polyraft_core::cluster::bootstrap::{DesiredGroup, LeaveOutError, WaitsFor};
use polyraft_core::cluster::registry::REGISTRY_GROUP;
use polyraft_core::entry::{Configuration, Member};
use polyraft_core::ids::{GroupId, NodeId, ReplicaId};
use polyraft_core::ports::state_machine::StateMachine;
use polyraft_core::ports::{GroupAppend, GroupIdentity, LinkStatus, PeerAddress};
use polyraft_core::status::{GroupEvent, Role, initial_status};
use tokio::sync::{broadcast, oneshot};

use crate::assembly::Assembly;
use crate::chaos::Chaos;
use crate::config::NodeConfig;
use crate::config::batching::BatchingConfig;
use crate::config::cluster::GroupSpec;
use crate::config::error::ConfigErrors;
use crate::group_handle::GroupHandle;
use crate::metrics::calls::CallMetrics;
use crate::node::adapters::Adapters;
use crate::node_error::{CreateGroupError, ReloadError, StartError};
use crate::node_status::{CertificateStatus, LogWriterStatus, NodeStatus};
use crate::test_hooks::TestHooks;

/// Replica ids of a group's first members count from here, in the order of their nodes: far from
/// most node ids, so that the two are not taken for each other.
const FIRST_REPLICA_ID: u64 = 101;
/// Longest name of a group, in bytes.
const GROUP_NAME_BYTES_MAX: usize = 255;
/// Longest that a stopping node waits for other nodes to take its leaderships over.
const TRANSFER_MAX: Duration = Duration::from_secs(2);
/// Between two checks whether they have.
const TRANSFER_PAUSE: Duration = Duration::from_millis(50);

/// A running node. A cheap clone. [`Node::stop`] ends it in good order; dropping the last clone ends
/// it abruptly, as a crash would: nothing acknowledged is lost, and callers get `Unknown`.
///
/// | subject | main calls |
/// |---|---|
/// | start and stop | [`start`](Self::start), [`ready`](Self::ready), [`stop`](Self::stop) |
/// | identity and settings | [`id`](Self::id), [`cluster`](Self::cluster), [`config`](Self::config), [`batching`](Self::batching), [`set_batching`](Self::set_batching), [`reload_certificates`](Self::reload_certificates) |
/// | finding groups | [`group`](Self::group), [`group_by_id`](Self::group_by_id), [`groups`](Self::groups), [`find_group`](Self::find_group) |
/// | changing groups | [`ensure_group`](Self::ensure_group), [`add_spread_group`](Self::add_spread_group), [`add_group`](Self::add_group), [`add_groups`](Self::add_groups), [`move_group`](Self::move_group), [`move_groups`](Self::move_groups), [`cancel_move`](Self::cancel_move), [`remove_group`](Self::remove_group), [`remove_groups`](Self::remove_groups) |
/// | topics | [`ensure_topic`](Self::ensure_topic), [`create_topic`](Self::create_topic), [`create_topics`](Self::create_topics), [`alter_topic`](Self::alter_topic), [`add_partitions`](Self::add_partitions), [`delete_topic`](Self::delete_topic), [`partition`](Self::partition) |
/// | metadata | [`metadata`](Self::metadata), [`read_metadata`](Self::read_metadata), [`watch_metadata`](Self::watch_metadata), [`registry`](Self::registry), [`known_nodes`](Self::known_nodes) |
/// | nodes | [`add_node`](Self::add_node), [`drain`](Self::drain), [`undrain`](Self::undrain), [`risks_of`](Self::risks_of), [`change`](Self::change), [`force_change`](Self::force_change), [`cancel_removal`](Self::cancel_removal) |
/// | leaders and balance | [`leadership`](Self::leadership), [`replication`](Self::replication), [`move_leader`](Self::move_leader), [`set_preferred_leader`](Self::set_preferred_leader), [`hand_over`](Self::hand_over), [`spread_group`](Self::spread_group), [`plan_balance`](Self::plan_balance), [`pause_balancing`](Self::pause_balancing), [`resume_balancing`](Self::resume_balancing) |
/// | health | [`unready`](Self::unready), [`health`](Self::health), [`status`](Self::status), [`links`](Self::links), [`subscribe`](Self::subscribe), [`fenced`](Self::fenced), [`storage_failure`](Self::storage_failure), [`needs_restart`](Self::needs_restart) |
/// | disk | [`storage_bytes`](Self::storage_bytes), [`is_short_of_space`](Self::is_short_of_space), [`defragment`](Self::defragment) |
/// | backup and repair | [`backup`](Self::backup), [`restore`](Self::restore), [`compare_replicas`](Self::compare_replicas), [`replace_replica`](Self::replace_replica), [`skip_command`](Self::skip_command) |
/// | upgrades | [`cluster_version`](Self::cluster_version), [`upgrade`](Self::upgrade), [`machine_version`](Self::machine_version) |
#[derive(Clone)]
pub struct Node {
    inner: Arc<Inner>,
}

struct Inner {
    config: NodeConfig,
    parts: Arc<NodeParts>,
    /// `None` on injected ports: such a node has no files, sockets or certificates.
    adapters: Option<Adapters>,
    chaos: Option<Chaos>,
    metrics: Arc<CallMetrics>,
    creating: Mutex<()>,
    /// The first panic of a duty, which fails a test of the kit.
    duty_panic: OnceLock<String>,
}

/// Handles outlive their node, and must not wait for it.
impl Drop for Inner {
    fn drop(&mut self) {
        self.parts.stop_supervision();
        self.parts.directory.close();
    }
}

impl Node {
    /// Starts a node: opens its data directory, listens, starts the groups that are stored there,
    /// and creates the configured ones that are not. Does not wait for leaders or peers.
    ///
    /// A node with an empty directory bootstraps no group for 2 s, in which members of an existing cluster of its name
    /// would call it. If it lists only itself, the start takes that long. With `cluster.join` it lasts until a member
    /// is found.
    ///
    /// `machine` makes the state machine of a group; it is called again whenever one is rebuilt, on
    /// a thread of the node's that it should not block. The spec it is given names the group, not
    /// its nodes. To refuse a group, return a [`NoMachine`](crate::NoMachine). A panic counts as one of [`StateMachine::open`].
    ///
    /// # Errors
    /// See [`StartError`].
    ///
    /// # Cancellation
    /// Not safe: a node whose start is dropped may go on running until the process ends.
    ///
    /// # Examples
    /// ```
    /// # use polyraft::{Node, NodeConfig, StateMachine, with_causes};
    /// # async fn run() -> Result<(), Box<dyn std::error::Error>> {
    /// # fn machine_for(_: &str) -> Box<dyn StateMachine> { unimplemented!() }
    /// let config = NodeConfig::from_toml_file("node.toml")?;
    /// // The cause, such as a locked data directory, is in the error's sources.
    /// let node = Node::start(config, |spec| machine_for(spec.name())).await.map_err(|error| with_causes(&error))?;
    /// node.group("orders").ok_or("unknown group")?.propose("add apple").await?;
    /// node.stop().await;
    /// # Ok(()) }
    /// ```
    pub async fn start(
        config: NodeConfig,
        machine: impl Fn(&GroupSpec) -> Box<dyn StateMachine> + Send + Sync + 'static,
    ) -> Result<Self, StartError> {
        Self::start_with_hooks(config, machine, TestHooks::default()).await
    }

    /// As [`Node::start`], with something between the node and its adapters, for measurements and
    /// fault injection.
    ///
    /// # Errors
    /// See [`StartError`].
    #[doc(hidden)]
    pub async fn start_with_hooks(
        config: NodeConfig,
        machine: impl Fn(&GroupSpec) -> Box<dyn StateMachine> + Send + Sync + 'static,
        hooks: TestHooks,
    ) -> Result<Self, StartError> {
        let (assembly, adapters) = Adapters::start(&config, Box::new(machine), hooks).await?;
        let node = Self::new(config, &assembly, Some(adapters));
        node.finish_start(assembly).await?;
        Ok(node)
    }

    /// A node on injected ports, and the rest of its start. Programs get their node only once that future is done.
    #[doc(hidden)]
    pub fn assembled(
        config: NodeConfig,
        assembly: Assembly,
    ) -> (Self, impl Future<Output = Result<(), StartError>>) {
        let node = Self::new(config, &assembly, None);
        (node.clone(), async move { node.finish_start(assembly).await })
    }

    fn new(config: NodeConfig, assembly: &Assembly, adapters: Option<Adapters>) -> Self {
        let (parts, chaos) = (assembly.parts.clone(), assembly.chaos.clone());
        let (metrics, creating, duty_panic) = (CallMetrics::new(), Mutex::new(()), OnceLock::new());
        Self {
            inner: Arc::new(Inner {
                config,
                parts,
                adapters,
                chaos,
                metrics,
                creating,
                duty_panic,
            }),
        }
    }

    /// Connects, looks for an existing cluster, and asks for the configured groups.
    async fn finish_start(&self, assembly: Assembly) -> Result<(), StartError> {
        let Assembly { parts, requested, is_new, .. } = assembly;
        // The supervisor opens the journal, and marks its groups as stored.
        while parts.actors().is_none() && parts.storage_failure().is_none() {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        parts.set_first_peers();
        if is_new && let Err(error) = joining::look_for_cluster(self).await {
            self.stop().await;
            return Err(error);
        }
        joining::wait_for_cluster(&parts).await;
        for spec in self.config().cluster().groups() {
            if self.has_registry() {
                self.register_configured(spec);
            } else if spec.nodes().contains(&self.id()) {
                self.ask_for(spec, AskedBy::Configuration).await?;
            }
        }
        // A registry knows of them, and may have removed them.
        requested
            .into_iter()
            .filter(|_| !self.has_registry())
            .for_each(|request| self.ask_again(request));
        if let Some(bootstrapper) = &parts.founder {
            bootstrapper.begin();
        }
        Ok(())
    }

    /// This node's id.
    pub fn id(&self) -> NodeId {
        self.inner.parts.node
    }

    /// The cluster's name.
    pub fn cluster(&self) -> &str {
        self.inner.config.cluster().name()
    }

    /// The configuration that the node was started with.
    pub fn config(&self) -> &NodeConfig {
        &self.inner.config
    }

    /// The group with this name. Before the cluster has a registry ([`Node::found_registry`]), only groups with a
    /// replica here are known. A group that another node has added is known within a second.
    ///
    /// # Examples
    /// See [`Node::start`].
    pub fn group(&self, name: &str) -> Option<GroupHandle> {
        let parts = &self.inner.parts;
        let group = GroupRouter::named(name, parts.directory.clone(), parts.clock.clone());
        group.filter(|group| group.id() != REGISTRY_GROUP).map(|group| self.handle_of(group))
    }

    /// The group with this id, if it has a replica here.
    pub fn group_by_id(&self, id: GroupId) -> Option<GroupHandle> {
        let cell = self.inner.parts.directory.group(id).filter(|_| id != REGISTRY_GROUP)?;
        Some(self.handle(id, cell))
    }

    /// Every group with a replica here, ascending by id.
    pub fn groups(&self) -> Vec<GroupHandle> {
        let mut groups = self.all_groups();
        groups.retain(|group| group.id() != REGISTRY_GROUP);
        groups
    }

    /// Follows the events of all groups with a replica here, and the creation and removal of any group, until the node
    /// stops. A subscriber that falls 16,384 events behind learns how many it has missed. The last events of a removed group's
    /// replica, such as `BecameFollower`, may follow its `GroupRemoved`.
    ///
    /// # Examples
    /// ```
    /// # use polyraft::GroupEvent;
    /// # use tokio::sync::broadcast::error::RecvError;
    /// # async fn run(node: polyraft::Node) -> Result<(), Box<dyn std::error::Error>> {
    /// let mut events = node.subscribe();
    /// loop {
    ///     match events.recv().await {
    ///         Ok((group, GroupEvent::GroupFaulted { reason })) => eprintln!("group {group} faulted: {reason}"),
    ///         Ok(_) => {}
    ///         Err(RecvError::Lagged(missed)) => eprintln!("missed {missed} events; check Node::status"),
    ///         Err(RecvError::Closed) => break,
    ///     }
    /// }
    /// # Ok(()) }
    /// ```
    pub fn subscribe(&self) -> broadcast::Receiver<(GroupId, GroupEvent)> {
        self.inner.parts.directory.subscribe()
    }

    /// Grows whenever a group with a replica here has another status, has come or has gone: while it stays the same,
    /// nothing has changed.
    pub fn changes(&self) -> u64 {
        self.inner.parts.directory.changes()
    }

    /// The registry's own group included.
    fn all_groups(&self) -> Vec<GroupHandle> {
        let groups = self.inner.parts.directory.groups();
        groups.into_iter().map(|(id, cell)| self.handle(id, cell)).collect()
    }

    /// Creates this node's replica of a group, durably, and starts it; a group that exists is
    /// returned as it is. Every node of the group must create it with the same id, name and nodes;
    /// names are 1 to 255 bytes. Returns before the group has a leader.
    ///
    /// On a node that has no groups yet, the first ones wait until every node of the cluster has said that
    /// it has no other data ([`Node::waits_for`]). `Ok` then means that the request is durable; calls on the
    /// handle wait as for a group without a leader.
    ///
    /// New programs use [`Node::ensure_group`], which needs no id and one call on any node.
    ///
    /// # Errors
    /// See [`CreateGroupError`].
    ///
    /// # Cancellation
    /// Dropping the future is safe; the group may be created all the same.
    ///
    /// # Examples
    /// Run this on nodes 1, 2 and 3:
    ///
    /// ```
    /// # use polyraft::{CreateGroupError, GroupId, GroupSpec, NodeId};
    /// # async fn run(node: polyraft::Node) -> Result<(), Box<dyn std::error::Error>> {
    /// let spec = GroupSpec::new(GroupId::new(7), "orders").on([1, 2, 3].map(NodeId::new));
    /// let group = match node.create_group(spec.clone()).await {
    ///     Err(CreateGroupError::Interrupted { .. }) => node.create_group(spec).await?, // Safe to repeat.
    ///     created => created?,
    /// };
    /// group.propose("add apple").await?;
    /// # Ok(()) }
    /// ```
    pub async fn create_group(&self, spec: GroupSpec) -> Result<GroupHandle, CreateGroupError> {
        if self.has_registry() && self.inner.parts.directory.group(spec.id()).is_none() {
            return self.register_created(&spec).await;
        }
        self.ask_for(&spec, AskedBy::Program).await
    }

    async fn ask_for(
        &self,
        spec: &GroupSpec,
        asked_by: AskedBy,
    ) -> Result<GroupHandle, CreateGroupError> {
        let group = spec.id();
        let (cell, append) = match self.admit(spec)? {
            Admitted::Exists(handle) => return Ok(handle),
            Admitted::New(cell, append) => (cell, append),
        };
        let interrupted = || CreateGroupError::Interrupted { group };
        let supervisor = self.inner.parts.supervisor().ok_or_else(interrupted)?;
        let (reply, created) = oneshot::channel();
        let create = CreateGroup { append: *append, reply };
        let message = CreateAndStart { create, cell: cell.clone(), asked_by };
        supervisor.try_send(message).map_err(|_| interrupted())?;
        match created.await {
            Ok(Ok(())) => Ok(self.handle(group, cell)),
            Ok(Err(source)) => Err(CreateGroupError::Storage { group, source }),
            Err(_) => Err(interrupted()),
        }
    }

    /// Asks again for a group that waited when the node stopped. Nobody waits for the answer.
    fn ask_again(&self, request: DesiredGroup) {
        let DesiredGroup { group, name, members } = request;
        let directory = &self.inner.parts.directory;
        if directory.group(group).is_some() || directory.group_named(&name).is_some() {
            return;
        }
        let admitted = self.new_group(group, &name, Configuration::initial(members));
        let (Ok(Admitted::New(cell, append)), Some(supervisor)) =
            (admitted, self.inner.parts.supervisor())
        else {
            return;
        };
        let create = CreateGroup { append: *append, reply: oneshot::channel().0 };
        let message = CreateAndStart { create, cell, asked_by: AskedBy::Program };
        if supervisor.try_send(message).is_err() {
            tracing::warn!(%group, "a group that waited is not created before the next start");
        }
    }

    /// Whether the cluster goes on without this node: its peers have said so. Calls then end with an error at once,
    /// and the node may be stopped. After a restart it knows as soon as a member has refused it.
    pub fn is_removed(&self) -> bool {
        self.inner.parts.is_removed()
    }

    /// The groups of this node that the cluster leaves alone, ascending: they were bootstrapped apart from it, and it
    /// has others of the same ids or names. An operator decides which data is kept.
    pub fn founded_apart(&self) -> Vec<GroupId> {
        self.inner.parts.apart().into_iter().collect()
    }

    /// The nodes that this node's first groups wait for, and why; empty if none waits.
    ///
    /// A node without groups creates none beside data, nor beside silence: two new nodes would elect a leader
    /// over an empty log while a third one has what was acknowledged.
    ///
    /// # Examples
    /// See [`Node::found_without`].
    pub fn waits_for(&self) -> Vec<WaitsFor> {
        let bootstrapper = self.inner.parts.founder.as_ref();
        bootstrapper.map(|bootstrapper| bootstrapper.waits_for()).unwrap_or_default()
    }

    /// Bootstraps the groups that wait without `nodes`, which will never answer. The registry is bootstrapped
    /// without them too, so they join later only by [`Node::add_node`]. Needed at one node only: it stores the request, and tells the others.
    ///
    /// **What only those nodes have is lost from view.** This is for nodes whose data is gone.
    ///
    /// # Errors
    /// See [`LeaveOutError`]; nothing has changed.
    ///
    /// # Examples
    /// ```
    /// # use polyraft::{LeaveOutError, NodeId};
    /// # async fn run(node: polyraft::Node) -> Result<(), Box<dyn std::error::Error>> {
    /// let lost = NodeId::new(3); // An operator has confirmed that its data is gone.
    /// if node.waits_for().iter().any(|waits| waits.node == lost) {
    ///     match node.found_without([lost]) {
    ///         Err(LeaveOutError::Answers { .. }) => println!("node {lost} is back and cannot be left out"),
    ///         outcome => outcome?,
    ///     }
    /// }
    /// # Ok(()) }
    /// ```
    pub fn found_without(
        &self,
        nodes: impl IntoIterator<Item = NodeId>,
    ) -> Result<(), LeaveOutError> {
        let (parts, nodes) = (&self.inner.parts, nodes.into_iter().collect::<BTreeSet<_>>());
        let bootstrapper = parts.founder.as_ref().ok_or(LeaveOutError::Founded)?;
        bootstrapper.leave_out(&nodes, &|node| parts.transport.contact(node))?;
        let nodes: Vec<_> = nodes.iter().map(NodeId::to_string).collect();
        tracing::warn!(
            without = nodes.join(","),
            "bootstrapping groups without nodes, as requested"
        );
        Ok(())
    }

    /// What the node says about itself. Never waits for an actor or a disk.
    ///
    /// # Examples
    /// ```
    /// # async fn run(node: polyraft::Node) -> Result<(), Box<dyn std::error::Error>> {
    /// let status = node.status();
    /// for link in status.peers.iter().filter(|link| !link.connected) {
    ///     println!("no link to node {}", link.peer);
    /// }
    /// for group in status.groups.iter().filter(|group| group.leader.is_none()) {
    ///     println!("{} has no leader", group.name);
    /// }
    /// # Ok(()) }
    /// ```
    pub fn status(&self) -> NodeStatus {
        let parts = self.parts();
        let certificates = self.adapters().map(|it| it.certificates.status(&it.transport));
        let progress = &parts.log_progress;
        NodeStatus {
            node: parts.node,
            cluster: self.cluster().to_owned(),
            peers: self.links(),
            groups: parts.directory.groups().iter().map(|(_, cell)| cell.status()).collect(),
            log_writer: LogWriterStatus {
                commits: progress.commits(),
                last_commit: progress.last_commit(),
                in_commit_for: progress.in_commit_for(parts.clock.now()),
                is_full: progress.is_full(),
            },
            storage_bytes: self.storage_bytes(),
            handshake_failures: self.handshake_failures(),
            certificates: certificates.unwrap_or_else(CertificateStatus::none),
            storage_failure: self.storage_failure(),
        }
    }

    /// The part of [`Node::status`] about links to other nodes, ascending; whatever the groups.
    pub fn links(&self) -> Vec<LinkStatus> {
        self.inner.parts.transport.link_status()
    }

    /// The part of [`Node::status`] about refused handshakes, by reason.
    pub fn handshake_failures(&self) -> Vec<(&'static str, u64)> {
        let failures = self.adapters().into_iter().flat_map(|it| it.transport.handshake_failures());
        failures.map(|(reason, count)| (reason.label(), count)).collect()
    }

    /// The part of [`Node::status`] about the size of both environments and all state files on disk, in bytes.
    pub fn storage_bytes(&self) -> u64 {
        let tables =
            self.tables().into_iter().flatten().filter_map(|table| table.file_bytes().ok());
        tables.chain(self.adapters().map(|adapters| adapters.state.file_bytes())).sum()
    }

    /// The part of [`Node::status`] about a store that has failed.
    pub fn storage_failure(&self) -> Option<String> {
        self.inner.parts.storage_failure().map(str::to_owned)
    }

    /// How long the slowest of the node's threads that must never block has not answered: a few
    /// dozen milliseconds on an idle node. It grows without bound while a thread, the timer's included,
    /// hangs; a slow disk or a lost quorum does not move it. What a process supervisor wants to know.
    pub fn silent_for(&self) -> Duration {
        let parts = &self.inner.parts;
        parts.stalls().map_or(Duration::ZERO, |stalls| stalls.silent_for(parts.clock.now()))
    }

    /// Replaces the node's certificates by what the configured files hold now, at once; a node does so
    /// by itself when they change. Peers that are no longer allowed are disconnected; other links are
    /// made anew without going down. Reads a few small files.
    ///
    /// # Errors
    /// The files cannot be used; the old certificates stay in force.
    ///
    /// # Examples
    /// ```
    /// # async fn run(node: polyraft::Node) -> Result<(), Box<dyn std::error::Error>> {
    /// if let Err(error) = node.reload_certificates() {
    ///     eprintln!("still using the old certificates: {}", polyraft::with_causes(&error));
    /// }
    /// # Ok(()) }
    /// ```
    pub fn reload_certificates(&self) -> Result<(), ReloadError> {
        self.adapters().map_or(Ok(()), |it| it.certificates.reload(&it.transport))
    }

    /// When this node's groups cut batches: as configured, or as last set.
    pub fn batching(&self) -> BatchingConfig {
        BatchingConfig::of_batcher(self.inner.parts.batching())
    }

    /// Changes when this node's groups cut batches, until the node ends. What waits already is proposed by the new
    /// rules.
    ///
    /// # Errors
    /// Every rule that `batching` breaks; nothing has changed.
    ///
    /// # Examples
    /// ```
    /// # use polyraft::BatchingPreset;
    /// # async fn run(node: polyraft::Node) -> Result<(), Box<dyn std::error::Error>> {
    /// let before = node.batching();
    /// node.set_batching(BatchingPreset::HighThroughput.batching())?;
    /// // Run a bulk load, then restore the settings.
    /// node.set_batching(before)?;
    /// # Ok(()) }
    /// ```
    pub fn set_batching(&self, batching: BatchingConfig) -> Result<(), ConfigErrors> {
        self.inner.parts.set_batching(batching.checked()?.to_batcher());
        Ok(())
    }

    /// Injects faults into this node, if it was started for that ([`NodeConfig::with_chaos`]).
    ///
    /// # Examples
    /// See [`Chaos::inject`].
    pub fn chaos(&self) -> Option<&Chaos> {
        self.inner.chaos.as_ref()
    }

    /// The parts that the node is made of, for fault injection in tests.
    #[doc(hidden)]
    pub fn parts(&self) -> &Arc<NodeParts> {
        &self.inner.parts
    }

    pub(crate) fn duty_panic(&self) -> &OnceLock<String> {
        &self.inner.duty_panic
    }

    /// Stops the node: transfers its leaderships while peers can take them, lets what is in flight
    /// finish, ends every actor and joins every thread. Afterwards a node may start on the same data
    /// directory and address, whatever handles of this one are left. Idempotent.
    ///
    /// It waits for every method of a state machine that is running, however long that takes. It calls no last
    /// [`OwnStorage::persist`](crate::OwnStorage::persist): the next start replays the log.
    ///
    /// # Cancellation
    /// Not safe: the node may then be half stopped until `stop` is called again.
    ///
    /// # Examples
    /// See [`Node::hand_over`].
    pub async fn stop(&self) {
        self.hand_over().await;
        let parts = &self.inner.parts;
        saved_registry::save_before_stop(parts).await;
        parts.stop_supervision();
        parts.directory.close();
        if let Some(adapters) = self.adapters() {
            adapters.stop().await;
        }
    }

    fn adapters(&self) -> Option<&Adapters> {
        self.inner.adapters.as_ref()
    }

    pub(crate) fn handle(&self, id: GroupId, cell: Arc<GroupCell>) -> GroupHandle {
        let parts = &self.inner.parts;
        self.handle_of(GroupRouter::here(id, cell, parts.directory.clone(), parts.clock.clone()))
    }

    fn handle_of(&self, group: GroupRouter) -> GroupHandle {
        let deadline = self.inner.config.limits().proposal_deadline;
        let files = self.adapters().map(|adapters| Arc::downgrade(&adapters.files));
        GroupHandle::new(group, deadline, self.inner.metrics.clone(), files)
    }

    /// Checks a new group against those that exist, and takes its place in the directory.
    fn admit(&self, spec: &GroupSpec) -> Result<Admitted, CreateGroupError> {
        let (group, name) = (spec.id(), spec.name().to_owned());
        if name.is_empty() || name.len() > GROUP_NAME_BYTES_MAX {
            return Err(CreateGroupError::Name { group, bytes: name.len() });
        }
        let _one_at_a_time = self.inner.creating.lock().unwrap_or_else(PoisonError::into_inner);
        let directory = &self.inner.parts.directory;
        if let Some(cell) = directory.group(group) {
            let existing = cell.status().name.to_string();
            if existing != name {
                return Err(CreateGroupError::IdTaken { group, existing, asked: name });
            }
            return Ok(Admitted::Exists(self.handle(group, cell)));
        }
        if let Some((existing, _)) = directory.group_named(&name) {
            return Err(CreateGroupError::NameTaken { name, existing, asked: group });
        }
        let (groups, max) = (directory.groups_len(), self.inner.config.limits().groups_max);
        // The limit and its warning are RT-9.
        if groups >= max {
            return Err(CreateGroupError::TooMany { group, groups, max });
        }
        if groups + 1 == (max * 4).div_ceil(5) {
            tracing::warn!(groups = groups + 1, max, "80 % of the groups that this node may host");
        }
        let members = members(spec, self.inner.config.cluster().nodes());
        self.new_group(group, spec.name(), Configuration::initial(members))
    }

    fn new_group(
        &self,
        group: GroupId,
        name: &str,
        configuration: Configuration,
    ) -> Result<Admitted, CreateGroupError> {
        let node = self.id();
        let replica = configuration.replica_on(node);
        let replica = replica.ok_or(CreateGroupError::NotAMember { group, node })?;
        let identity = GroupIdentity { name: name.to_owned(), replica };
        let status = initial_status(group, &identity, configuration.clone());
        let (cell, _) = self.inner.parts.directory.insert_group(group, status);
        let mut append = GroupAppend::empty(group);
        append.create = Some(identity);
        append.configuration = Some(configuration);
        Ok(Admitted::New(cell, Box::new(append)))
    }

    /// Asks connected members to take over what this node leads, each group once: nodes that stop
    /// together would otherwise pass leaderships to and fro. Returns once they have done so, after 2 s at the
    /// latest; without a connected member at once. The node goes on serving: call it before refusing requests,
    /// and then [`Node::stop`], which does the same for what the node leads by then.
    ///
    /// # Cancellation
    /// Dropping the future is safe; what was asked for may be done all the same.
    ///
    /// # Examples
    /// A graceful shutdown:
    ///
    /// ```
    /// # async fn run(node: polyraft::Node) -> Result<(), Box<dyn std::error::Error>> {
    /// # async fn close_listeners() {}
    /// node.hand_over().await; // The node still serves requests.
    /// close_listeners().await; // Your server finishes its requests and accepts no more.
    /// node.stop().await;
    /// # Ok(()) }
    /// ```
    pub async fn hand_over(&self) {
        let until = tokio::time::Instant::now() + TRANSFER_MAX;
        let mut asked = BTreeSet::new();
        while tokio::time::Instant::now() < until {
            let mut led = self.all_groups();
            led.retain(|group| group.status().role == Role::Leader);
            let links = self.inner.parts.transport.link_status().into_iter();
            let successors: Vec<NodeId> = links.filter(|l| l.connected).map(|l| l.peer).collect();
            let mut waits = false;
            for (at, group) in led.iter().enumerate() {
                waits |= if asked.contains(&group.id()) {
                    !successors.is_empty()
                } else {
                    self.transfer_leadership_of(group, &successors, at) && asked.insert(group.id())
                };
            }
            if !waits {
                return;
            }
            tokio::time::sleep(TRANSFER_PAUSE).await;
        }
    }

    /// Asks one of the connected members, another one for each `at`; false if there is none. An impaired one is the last resort.
    fn transfer_leadership_of(&self, group: &GroupHandle, connected: &[NodeId], at: usize) -> bool {
        let status = group.status();
        let is_member = |node: &NodeId| status.configuration.replica_on(*node).is_some();
        let members = connected.iter().copied().filter(is_member);
        let parts = &self.inner.parts;
        let (sound, impaired): (Vec<_>, Vec<_>) =
            members.partition(|node| parts.would_keep_leading(*node, &status));
        let (able, unable) =
            impaired.into_iter().partition(|node| parts.could_lead(*node, &status));
        let successors = [sound, able].into_iter().find(|it| !it.is_empty()).unwrap_or(unable);
        successors.get(at % successors.len().max(1)).is_some_and(|to| group.transfer_leader(*to))
    }
}

/// What becomes of a request to create a group.
enum Admitted {
    Exists(GroupHandle),
    New(Arc<GroupCell>, Box<GroupAppend>),
}

/// A group's first members: one replica on each of its nodes.
fn members(spec: &GroupSpec, cluster: &[PeerAddress]) -> Vec<Member> {
    let mut nodes: Vec<NodeId> = match spec.nodes() {
        [] => cluster.iter().map(|peer| peer.node).collect(),
        nodes => nodes.to_vec(),
    };
    nodes.sort();
    nodes.dedup();
    let ids = (FIRST_REPLICA_ID..).map(ReplicaId::new);
    ids.zip(nodes).map(|(replica, node)| Member { replica, node }).collect()
}
