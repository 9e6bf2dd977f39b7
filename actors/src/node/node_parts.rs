//! Node parts: what outlives every actor of a node, and from which any actor can be rebuilt.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError, RwLock};
use std::time::Duration;

use actix::Addr;
use polyraft_core::apply::executor::Executor;
use polyraft_core::cluster::balancer::BalanceConfig;
use polyraft_core::cluster::cluster_version;
use polyraft_core::cluster::leadership::InSyncConfig;
use polyraft_core::cluster::peer_data::{PeerRegister, Replacement};
use polyraft_core::cluster::registry::machine::RegistryMachine;
use polyraft_core::cluster::registry::{NodeProfile, REGISTRY_GROUP};
use polyraft_core::error::with_causes;
use polyraft_core::ids::{GroupId, NodeId};
use polyraft_core::maintenance::comparison::CompareConfig;
use polyraft_core::ports::state_machine::StateMachine;
use polyraft_core::ports::{
    Contact, GroupState, LogReader, LogStore, PeerAddress, StateStore, StorageError, Transport,
};
use polyraft_core::proposals::batch_config::BatchConfig;
use polyraft_core::proposals::compression::CompressionConfig;
use polyraft_core::raft::compaction::Retention;
use polyraft_core::status::{CopyStatus, GroupEvent, Health};
use polyraft_core::time::Moment;
use polyraft_core::wire::outbox::OutboxLimits;
use tokio::sync::watch;

use crate::apply::config::ApplierConfig;
use crate::apply::factory::make_machine;
use crate::cluster::bootstrap::{BootstrapPorts, Bootstrapper};
use crate::cluster::cluster_memory::ClusterMemory;
use crate::cluster::handle::ClusterHandle;
use crate::cluster::registry_view::RegistryView;
use crate::cluster::store_damage::StoreDamage;
#[doc(hidden)]
pub use crate::deprecated::FaultDeskMailbox;
use crate::directory::creation::CreateAndStart;
use crate::directory::{Directory, GroupCell};
use crate::disk::handle::DiskHandle;
use crate::disk::log_writer::{LogWriter, LogWriterConfig};
use crate::disk::log_writer_progress::LogWriterProgress;
use crate::disk::state_flusher::{StateFlusher, StateFlusherConfig};
use crate::group::log_share::LogShare;
use crate::messages::disk::Appends;
use crate::messages::group::ApplyFailed;
use crate::messages::reconciler::CheckAlive;
use crate::messages::store_kind::{StoreKind, note_damage};
use crate::messages::supervisor::{
    GroupFailed, GroupRefused, GroupStored, InstallGroup, RemoveGroup, ReplicaStale, StorageFailed,
    Supervise,
};
use crate::node::fencing::Fencing;
use crate::node::transfers::Transfers;
use crate::proposals::entry_metrics::EntryMetrics;
use crate::proposals::proposal_trace::TraceSink;
use crate::runtime::address::{Address, mailbox};
use crate::runtime::clock::Clock;
use crate::runtime::entropy::Entropy;
use crate::runtime::factory_permits::FactoryPermits;
use crate::runtime::guard::{Down, Kill};
use crate::runtime::inbox::WokenInboxes;
use crate::runtime::memory_budget::MemoryBudget;
use crate::runtime::next_tick::Ticks;
use crate::runtime::spawner::Spawner;
use crate::runtime::stall::Stall;
use crate::runtime::workers::Workers;
use crate::timer::tick::Tick;
use crate::timer::watchdog::{ArbiterStalls, Watchdog};

mailbox! {
    /// The mailbox of the supervisor.
    SupervisorMailbox: CheckAlive, CreateAndStart, Down, GroupStored, InstallGroup, Kill, Supervise, RemoveGroup, Stall
}

mailbox! {
    /// The mailbox of the fault collector.
    FaultCollectorMailbox: ApplyFailed, Down, GroupFailed, GroupRefused, ReplicaStale, StorageFailed
}

/// Election timeouts after which a directory that nobody has heard of is lost, if its node has an empty one.
const LOST_AFTER_ELECTIONS: u32 = 10;

/// Opens the journal; called again after a log writer took the open one along, on the same data.
pub type OpenLog = dyn Fn() -> Result<Box<dyn LogStore>, StorageError> + Send + Sync;

/// Makes the state machine of a group, by its id and name.
pub type MakeMachine = dyn Fn(GroupId, &str) -> Box<dyn StateMachine> + Send + Sync;

/// Called once when a store has failed: this process must not acknowledge anything again (ST-12).
pub type OnStorageFailed = dyn Fn(String) + Send + Sync;

/// What is the same for every group of a node.
#[derive(Debug, Clone)]
pub struct NodeSettings {
    /// Length of a tick.
    pub tick: Duration,
    /// The heartbeat interval, in ticks.
    pub heartbeat_ticks: u64,
    /// Base election timeout in ticks.
    pub election_ticks: u64,
    /// When batches are cut.
    pub batch: BatchConfig,
    /// Which batches are compressed.
    pub compression: CompressionConfig,
    /// How long a leader answers reads without asking; see [`polyraft_core::raft::replica::ReplicaConfig`].
    pub read_lease: Duration,
    /// How long a read waits for a leader's confirmation.
    pub read_deadline: Duration,
    /// What stays in a compacted log.
    pub retention: Retention,
    /// How much of the logs is kept for members that are away.
    pub log_share: LogShare,
    /// The node's memory. The entries of all groups get an eighth, and so do their write buffers.
    pub memory_bytes: usize,
    /// Applied entries kept in memory, per group, in bytes.
    pub tail_bytes_max: usize,
    /// Committed entries that an applier may hold, in bytes.
    pub apply_in_flight_bytes_max: usize,
    /// Committed and unapplied bytes beyond which a group refuses proposals.
    pub apply_backlog_bytes_max: usize,
    /// See [`polyraft_core::raft::replica::ReplicaConfig`].
    pub append_in_flight_bytes_max: usize,
    /// What waits for one peer, and how it is merged into frames.
    pub outbox: OutboxLimits,
    /// The applier's slices and buffer.
    pub applier: ApplierConfig,
    /// The log writer's batches.
    pub log_writer: LogWriterConfig,
    /// The state flusher's batches.
    pub state_flusher: StateFlusherConfig,
    /// How often applied state is made durable, and how often the supervisor checks its actors.
    pub flush_interval: Duration,
    /// Where the node is, and how many replicas it takes.
    pub profile: NodeProfile,
    /// When a replica is in sync.
    pub in_sync: InSyncConfig,
    /// How replicas and leaders are moved.
    pub balance: BalanceConfig,
    /// How often replicas are compared.
    pub compare: CompareConfig,
    /// The cluster version does not rise above this by itself.
    pub hold_version: Option<u32>,
}

/// The actors that serve the whole node, in their current incarnations.
#[derive(Clone)]
pub struct NodeActors {
    /// Owns the journal.
    pub log_writer: Addr<LogWriter>,
    /// The same for all groups, so that their appends of one turn make one message.
    pub appends: Arc<actix::Recipient<Appends>>,
    /// Reads the journal.
    pub reader: Arc<dyn LogReader>,
    /// Makes state durable.
    pub flusher: Addr<StateFlusher>,
    /// The timer.
    pub tick: Addr<Tick>,
}

impl NodeActors {
    /// Whether each of them runs.
    pub fn are_all_alive(&self) -> bool {
        self.log_writer.connected() && self.flusher.connected() && self.tick.connected()
    }
}

/// Everything a node is made of, except its actors.
pub struct NodeParts {
    /// The node.
    pub node: NodeId,
    /// The number of its data directory.
    pub data: u64,
    /// How often that was opened.
    pub incarnation: u64,
    /// The nodes of the configuration, this one included. The cluster may have others by now.
    pub listed: Vec<PeerAddress>,
    /// Whether the configuration names no other node, not even to join.
    pub is_listed_alone: bool,
    /// Whether it would then bootstrap a cluster on an empty disk, without an operator.
    pub would_bootstrap: bool,
    /// The groups that the configuration wants on all of these, be they there or not.
    pub everywhere: BTreeSet<GroupId>,
    /// What is the same for every group.
    pub settings: NodeSettings,
    /// Where actors run.
    pub spawner: Arc<dyn Spawner>,
    /// Where state machines run.
    pub workers: Arc<dyn Workers>,
    /// Time.
    pub clock: Arc<dyn Clock>,
    /// Randomness.
    pub entropy: Arc<dyn Entropy>,
    /// Where the actors of groups and links are.
    pub directory: Arc<Directory>,
    /// The network.
    pub transport: Arc<dyn Transport>,
    /// Opens the journal.
    pub open_log: Box<OpenLog>,
    /// The durable state.
    pub state: Arc<dyn StateStore>,
    /// Makes state machines.
    pub machine: Box<MakeMachine>,
    /// Notified when a store has failed.
    pub on_storage_failed: Box<OnStorageFailed>,
    /// How the log writer is doing, readable without asking it.
    pub log_progress: Arc<LogWriterProgress>,
    /// Where sampled proposals are reported, if anywhere.
    pub traces: Option<Arc<dyn TraceSink>>,
    /// Decides when the first groups may be created; without it they are created as they are asked for.
    pub founder: Option<Arc<Bootstrapper>>,
    /// Remembers which data each peer has.
    pub register: Arc<dyn PeerRegister>,
    /// Which nodes the cluster has, if it has a registry.
    pub cluster: Arc<ClusterMemory>,
    /// What is out of service for its stale data.
    pub fencing: Arc<Fencing>,
    /// Empty at first; filled while the node runs.
    pub slots: Slots,
}

/// What is set while the node runs.
#[derive(Default)]
pub struct Slots {
    pub(crate) factory_permits: FactoryPermits,
    pub(crate) disk: DiskHandle,
    pub(crate) cluster: ClusterHandle,
    actors: RwLock<Option<NodeActors>>,
    supervisor: RwLock<Option<Address<dyn SupervisorMailbox>>>,
    collector: OnceLock<Address<dyn FaultCollectorMailbox>>,
    watchdog: RwLock<Option<(Addr<Watchdog>, Arc<ArbiterStalls>)>>,
    stopping: AtomicBool,
    batching: watch::Sender<Option<BatchConfig>>,
    pub(crate) metrics: Arc<EntryMetrics>,
    /// As the snapshot transfer published them last.
    snapshots: Mutex<Vec<CopyStatus>>,
    /// The groups of those, and of the snapshots that wait for their turn.
    receiving: Mutex<BTreeSet<GroupId>>,
    pub(crate) ticks: Arc<Ticks>,
    pub(crate) woken_inboxes: Arc<WokenInboxes>,
    pub(crate) transfers: Transfers,
    pub(crate) entries: Arc<MemoryBudget>,
    pub(crate) write_buffers: Arc<MemoryBudget>,
    pub(crate) logs: Arc<MemoryBudget>,
}

impl NodeParts {
    /// The nodes that this one has links to, ascending.
    pub fn peers(&self) -> Vec<NodeId> {
        let peers = self.slots.cluster.peers.read().unwrap_or_else(PoisonError::into_inner);
        let peers = peers.as_ref().unwrap_or(&self.listed).iter().map(|peer| peer.node);
        peers.filter(|peer| *peer != self.node).collect()
    }

    /// The nodes whose data a recovery has given up, and that have not joined again.
    pub(crate) fn given_up_nodes(&self) -> BTreeSet<NodeId> {
        let map = self.cluster.map();
        let is_back = |node: &NodeId| map.nodes.get(node).is_some_and(|it| it.data != 0);
        self.register
            .given_up()
            .into_iter()
            .map(|(node, _)| node)
            .filter(|it| !is_back(it))
            .collect()
    }

    /// Connects this node with exactly these, itself left out.
    pub fn set_peers(&self, peers: Vec<PeerAddress>) {
        self.connect(peers, true);
    }

    /// Connects this node with those of its configuration, unless it has peers already. A member that it dropped would believe
    /// that the cluster has removed it.
    pub fn set_first_peers(&self) {
        self.connect(self.listed.clone(), false);
    }

    fn connect(&self, mut peers: Vec<PeerAddress>, may_replace: bool) {
        peers.retain(|peer| peer.node != self.node);
        peers.sort_by_key(|peer| peer.node);
        let mut current = self.slots.cluster.peers.write().unwrap_or_else(PoisonError::into_inner);
        if current.as_ref().is_none_or(|current| may_replace && *current != peers) {
            self.transport.set_peers(&peers);
            *current = Some(peers);
        }
    }

    /// What the bootstrapper needs for one step.
    pub(crate) fn bootstrap_ports(&self) -> BootstrapPorts<'_> {
        BootstrapPorts {
            peers: self.peers(),
            directory: &self.directory,
            cluster: &self.cluster,
            transport: &self.transport,
            workers: &*self.workers,
            clock: &self.clock,
        }
    }

    /// When batches are cut from now on.
    pub fn batching(&self) -> BatchConfig {
        self.slots.batching.borrow().unwrap_or(self.settings.batch)
    }

    /// Changes when batches are cut, for every group of this node, until it ends. `batching` must be valid.
    pub fn set_batching(&self, batching: BatchConfig) {
        self.slots.batching.send_replace(Some(batching));
    }

    /// What [`Self::set_batching`] sets.
    pub(crate) fn new_batching(&self) -> watch::Receiver<Option<BatchConfig>> {
        self.slots.batching.subscribe()
    }

    /// How long leaders are waited for.
    pub(crate) fn election_timeout(&self) -> Duration {
        self.settings.tick * u32::try_from(self.settings.election_ticks).unwrap_or(u32::MAX)
    }

    /// Peers that are refused because they came with an empty directory.
    pub(crate) fn new_disks(&self) -> Vec<Replacement> {
        let is_away = |r: &Replacement| self.transport.contact(r.peer) != Contact::Connected;
        self.register.replacements().into_iter().filter(is_away).collect()
    }

    /// Those whose data is lost, as far as anybody can tell.
    pub(crate) fn lost_data(&self) -> Vec<Replacement> {
        self.slots
            .cluster
            .lost_data
            .update(&self.new_disks(), self.election_timeout() * LOST_AFTER_ELECTIONS)
    }

    /// The registry as this node has read it last.
    pub fn registry_view(&self) -> &RegistryView {
        &self.slots.cluster.registry_view
    }

    /// Tells the balancer how many bytes of this node's disk are in use, and how many it has.
    pub fn note_disk(&self, used: u64, total: u64) {
        *self.slots.cluster.disk.lock().unwrap_or_else(PoisonError::into_inner) =
            Some((used, total));
    }

    /// What was noted last, unless the planner should ignore this disk.
    pub(crate) fn disk_usage(&self) -> Option<(u64, u64)> {
        let disk = *self.slots.cluster.disk.lock().unwrap_or_else(PoisonError::into_inner);
        disk.filter(|(_, total)| *total > 0 && self.settings.balance.check_disk)
    }

    /// Whether the cluster goes on without this node.
    pub fn is_removed(&self) -> bool {
        // A node that joins may meet peers that do not know it yet.
        self.directory.elsewhere.is_removed() && self.cluster.map().has_registry()
    }

    /// The cluster version: the registry's, or without one the newest that this node and its peers support and allow.
    pub fn cluster_version(&self) -> u32 {
        let map = self.cluster.map();
        if map.has_registry() {
            return map.version;
        }
        let announced = self.directory.beats.versions();
        let of = |peer| announced.get(&peer).copied().unwrap_or(0);
        self.peers().into_iter().map(of).fold(self.allowed_version(), u32::min)
    }

    /// The nodes that hold the cluster version, this one included, each with the version that it allows.
    pub fn version_holds(&self) -> BTreeMap<NodeId, u32> {
        let mut holds = self.directory.beats.version_holds();
        holds.extend(self.settings.hold_version.map(|version| (self.node, version)));
        holds
    }

    /// This build's cluster version, or the lowest hold below it.
    pub(crate) fn allowed_version(&self) -> u32 {
        self.version_holds().into_values().fold(cluster_version::NEWEST, u32::min)
    }

    /// Whether this node has searched in vain for its cluster ever since its start. The nodes that it remembers may all
    /// have been replaced while it was down, so that only its file can name a member.
    pub(crate) fn is_stranded(&self) -> bool {
        let is_away = |node: &NodeId| self.transport.contact(*node) != Contact::Connected;
        self.clock.now().since_start() > self.election_timeout() * LOST_AFTER_ELECTIONS
            && self.directory.elsewhere.nodes().is_empty()
            && self.cluster.map().nodes.keys().all(is_away)
    }

    /// The groups of this node that the cluster leaves alone, for it has others of the same ids or names.
    pub fn apart(&self) -> BTreeSet<GroupId> {
        self.slots.cluster.apart.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Adds to [`Self::apart`].
    pub(crate) fn note_apart(&self, groups: Vec<GroupId>) {
        let mut apart = self.slots.cluster.apart.lock().unwrap_or_else(PoisonError::into_inner);
        for group in groups.into_iter().filter(|group| apart.insert(*group)) {
            tracing::error!(%group, "the cluster has another group of this id or name, and leaves this one alone");
        }
    }

    /// The snapshots that this node is receiving, at most some 100 ms old.
    pub fn incoming_snapshots(&self) -> Vec<CopyStatus> {
        self.slots.snapshots.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Whether a snapshot of a group is being received, or waits for its turn.
    pub(crate) fn is_receiving(&self, group: GroupId) -> bool {
        self.slots.receiving.lock().unwrap_or_else(PoisonError::into_inner).contains(&group)
    }

    /// Replaces [`Self::incoming_snapshots`], and the groups whose snapshots wait.
    pub(crate) fn note_incoming_snapshots(
        &self,
        snapshots: Vec<CopyStatus>,
        waiting: impl Iterator<Item = GroupId>,
    ) {
        let receiving = snapshots.iter().map(|it| it.group).chain(waiting).collect();
        *self.slots.receiving.lock().unwrap_or_else(PoisonError::into_inner) = receiving;
        *self.slots.snapshots.lock().unwrap_or_else(PoisonError::into_inner) = snapshots;
    }

    /// Whether this node's groups can lead, as far as that is the node's doing.
    pub(crate) fn can_lead(&self, now: Moment) -> bool {
        let is_stuck =
            |stalls: Arc<ArbiterStalls>| stalls.silent_for(now) > self.election_timeout();
        !self.is_stopping()
            && self.storage_failure().is_none()
            && !self.stalls().is_some_and(is_stuck)
    }

    /// The actors that serve the whole node; `None` before the start.
    pub fn actors(&self) -> Option<NodeActors> {
        self.slots.actors.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub(crate) fn set_actors(&self, actors: NodeActors) {
        *self.slots.actors.write().unwrap_or_else(PoisonError::into_inner) = Some(actors);
    }

    /// The journal for the next log writer.
    ///
    /// # Errors
    /// It had to be opened, and could not be.
    pub(crate) fn lend_log(&self) -> Result<Box<dyn LogStore>, StorageError> {
        self.slots.disk.log.lend(&*self.open_log)
    }

    /// The supervisor's current incarnation; `None` before the start.
    pub fn supervisor(&self) -> Option<Address<dyn SupervisorMailbox>> {
        self.slots.supervisor.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub(crate) fn set_supervisor(&self, supervisor: Address<dyn SupervisorMailbox>) {
        *self.slots.supervisor.write().unwrap_or_else(PoisonError::into_inner) = Some(supervisor);
    }

    /// Where deaths and failures are reported; the same for all supervisors.
    pub(crate) fn collector(
        &self,
        start: impl FnOnce() -> Address<dyn FaultCollectorMailbox>,
    ) -> Address<dyn FaultCollectorMailbox> {
        self.slots.collector.get_or_init(start).clone()
    }

    /// How long the arbiters kept others waiting, since the watchdog's current incarnation began; `None`
    /// where nothing is watched.
    pub fn stalls(&self) -> Option<Arc<ArbiterStalls>> {
        self.watchdog().map(|(_, stalls)| stalls)
    }

    /// The watchdog's current incarnation; `None` where nothing is watched.
    pub fn watchdog(&self) -> Option<(Addr<Watchdog>, Arc<ArbiterStalls>)> {
        self.slots.watchdog.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub(crate) fn set_watchdog(&self, watchdog: Addr<Watchdog>, stalls: Arc<ArbiterStalls>) {
        *self.slots.watchdog.write().unwrap_or_else(PoisonError::into_inner) =
            Some((watchdog, stalls));
    }

    /// From now on nothing that dies is rebuilt.
    pub fn stop_supervision(&self) {
        self.slots.stopping.store(true, Ordering::SeqCst);
    }

    /// Whether the node is stopping.
    pub fn is_stopping(&self) -> bool {
        self.slots.stopping.load(Ordering::SeqCst)
    }

    /// Why the stores failed, if one did.
    pub fn storage_failure(&self) -> Option<&str> {
        self.slots.disk.failure.get().map(String::as_str)
    }

    /// Acts on the damage that the store has found by itself.
    pub(crate) fn heed_store_damage(&self) {
        for (group, damage) in self.state.take_damage() {
            self.heed_damage(group, &damage);
        }
    }

    /// Acts on damage that a read or write of a group's state has met. Unless its cell tolerates that, the replica leaves service, to be replaced.
    pub(crate) fn heed_damage(&self, group: GroupId, damage: &StorageError) {
        if !self.directory.group(group).is_some_and(|cell| cell.tolerates(damage)) {
            note_damage(StoreKind::State, damage);
            self.quarantine(group, format!("the state is damaged: {}", with_causes(damage)), true);
        }
    }

    /// Takes one group out of service on this node; everything else goes on. If its data is damaged, its peers may
    /// replace it.
    pub(crate) fn quarantine(&self, group: GroupId, reason: String, is_damaged: bool) {
        tracing::error!(%group, reason, "group faulted");
        metrics::counter!("polyraft_groups_faulted_total").increment(1);
        let Some(cell) = self.directory.group(group).filter(|cell| !cell.is_out()) else { return };
        if is_damaged {
            cell.note_damaged();
        }
        cell.publish_health(Health::Faulted(reason.clone()));
        cell.retire();
        cell.raise(GroupEvent::GroupFaulted { reason });
    }

    /// Whether a replica is out of service for damage alone, and a repair from a source with a digest can follow.
    pub(crate) fn has_only_damage(&self, group: GroupId, cell: &GroupCell) -> bool {
        self.is_out_for_damage(group, cell)
            && cell.supports_snapshots()
            && self.cluster_version() >= cluster_version::WITH_DIGESTS
    }

    /// Whether a replica is out of service for damage alone.
    pub(crate) fn is_out_for_damage(&self, group: GroupId, cell: &GroupCell) -> bool {
        cell.is_damaged()
            && cell.with_status(|status| matches!(status.health, Health::Faulted(_)))
            && self.storage_failure().is_none()
            && self.fencing.of_node().is_none()
            && self.fencing.of_replica(group, cell.with_status(|status| status.replica)).is_none()
    }

    /// Calls a group's factory, which may block.
    pub(crate) fn new_machine(&self, group: GroupId, cell: &GroupCell) -> Box<dyn StateMachine> {
        match group {
            REGISTRY_GROUP => Box::new(RegistryMachine::default()),
            _ => make_machine(|| (self.machine)(group, &cell.status().name)),
        }
    }

    /// A new machine on a group's state, behind the group's gate.
    pub(crate) fn new_executor(
        &self,
        (group, cell): (GroupId, &GroupCell),
        state: Box<dyn GroupState>,
        mut machine: Box<dyn StateMachine>,
    ) -> Executor {
        cell.storage.note(&mut *machine);
        Executor::new(group, machine, state).behind_gate(self.fencing.gate(group))
    }

    /// The known damage to the stores as a whole.
    pub fn store_damage(&self) -> &StoreDamage {
        &self.slots.cluster.store_damage
    }

    /// Takes every group out of service: a leader that can no longer persist would keep the others
    /// from electing one that can, and its callers waiting.
    pub fn storage_failed(&self, reason: String) {
        if self.slots.disk.failure.set(reason.clone()).is_ok() {
            for (group, _) in self.directory.groups() {
                self.quarantine(group, reason.clone(), false);
            }
            (self.on_storage_failed)(reason);
        }
    }
}
