//! Memory node: a `polyraft::Node` whose disks and network are in memory.
//!
//! ```text
//! MemoryCluster ─start→ MemoryNode: the production assembly over Storage::open_in_memory + LossyTransport
//!                        └ Threads::One: every actor on this thread, virtual time (`simulate`)
//!                        └ Threads::Own: production arbiters and workers, real time
//! ```
//!
//! Promise: with [`Threads::One`] inside [`simulate`], a run is a function of its seed. Disks outlive
//! their node: stop it, and start it again on what it left. Faults are switched on from outside: on
//! the disks ([`NodeRemains`]), the network ([`MemoryNetwork`]) and the stores ([`super::store_faults`]).
//! Not here: judging a run; LMDB and QUIC.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use polyraft_actors::cluster::cluster_memory::ClusterMemory;
use polyraft_actors::directory::GroupCell;
use polyraft_actors::group::log_share::LogShare;
use polyraft_actors::node::fencing::Fencing;
use polyraft_actors::node::node_parts::{NodeParts, NodeSettings};
use polyraft_actors::runtime::clock::{SystemClock, VirtualClock};
use polyraft_actors::runtime::entropy::{Entropy, SeededEntropy};
use polyraft_actors::runtime::guard::{Kill, KillMode};
use polyraft_actors::runtime::mailbox::ActorKind;
use polyraft_actors::runtime::spawner::{ArbiterSpawner, Spawner};
use polyraft_actors::runtime::workers::{ThreadWorkers, Workers};
use polyraft_core::cluster::peer_data::{DataMark, Hello, Start};
use polyraft_core::ports::{LogStore, TransportEvents};
use polyraft_core::proposals::batch_config::BatchConfig;
use polyraft_core::raft::compaction::Retention;
use polyraft_core::raft::read_lease::read_lease;
use polyraft_storage::Storage;
use polyraft_storage::data_dir::identity::DataIdentity;
use polyraft_storage::journal::{Journal, JournalOptions};
use polyraft_storage::redo::Redo;
use polyraft_storage::redo::memory_file::MemoryFile;
use polyraft_storage::table::memory::MemoryTable;
use polyraft_transport::MemoryNetwork;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::time::Instant;

use super::gate::{Gate, GatedSpawner, GatedWorkers};
use super::ledger::Ledger;
use super::lossy_transport::{LossyTransport, NetworkWeather, ObserveFrame};
use super::memory_handshake::Endpoint;
use super::memory_records::Kept;
pub use super::memory_remains::NodeRemains;
use super::memory_rewrite::{Rewrite, RewritingTransport};
use crate::assembly::{self, Assembly, DiskPorts, NodePorts};
use crate::test_hooks::{StoreHooks, wrap_log, wrap_state};
use crate::{
    Applied, ClusterConfig, CreateGroupError, GroupHandle, GroupId, GroupSpec, GroupStatus, Node,
    NodeConfig, NodeId, ProposeError, ReadError, Role, TlsPaths,
};

/// How often a waiting test looks.
const POLL: Duration = Duration::from_millis(5);
/// Longest that the actors of a stopping node may take to end.
const STOP_DEADLINE: Duration = Duration::from_secs(60);

/// Which threads a node's actors run on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Threads {
    /// The current one, in virtual time. Needs [`simulate`].
    One,
    /// Threads of their own, as in production. Needs a current actix `System`.
    Own,
}

/// How the nodes of a cluster are made.
#[derive(Clone)]
pub struct MemoryOptions {
    /// Decides every election timeout, every lost frame.
    pub seed: u64,
    /// Where actors run.
    pub threads: Threads,
    /// Timing and limits.
    pub settings: NodeSettings,
    /// The network between every two nodes.
    pub weather: NetworkWeather,
    /// How much virtual time a slice of entries takes to apply. Only with [`Threads::One`].
    pub slice_takes: Duration,
    /// Makes the state machine of a group on a node.
    pub machine: Arc<dyn Fn(NodeId, GroupId) -> Box<dyn crate::StateMachine> + Send + Sync>,
    /// Goes before `machine`, for groups that a service knows by their names.
    pub service: Arc<ServiceMachines>,
    /// Sees every frame: sender, receiver, lane, bytes.
    pub observe: Arc<ObserveAll>,
    /// Changes or drops frames as they arrive.
    pub rewrite: Arc<Rewrite>,
    /// The limits of every journal.
    pub journal: JournalOptions,
    /// The size of a redo log before each journal, as on a real disk. None by default.
    pub redo_bytes: Option<usize>,
    /// Makes the hooks of a node's stores, at each start.
    pub stores: Arc<dyn Fn(NodeId) -> Arc<dyn StoreHooks> + Send + Sync>,
    /// Whether peers refuse a node that shows other data than before, as production does.
    pub refuses_foreign_data: bool,
    /// Whether a node without groups waits for the others before it creates some, as production does.
    /// Otherwise groups are there as soon as they are asked for.
    pub bootstraps_by_consent: bool,
}

/// What a node's configuration file lists.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct NodeFile {
    /// The nodes, its own included.
    pub nodes: Vec<NodeId>,
    /// The groups, each on all of these nodes.
    pub groups: Vec<GroupId>,
}

impl NodeFile {
    /// A file with these nodes and groups.
    pub fn new(nodes: impl IntoIterator<Item = NodeId>, groups: &[GroupId]) -> Self {
        Self { nodes: nodes.into_iter().collect(), groups: groups.to_vec() }
    }

    /// Nothing opens its paths or its socket.
    fn config(&self, id: NodeId) -> NodeConfig {
        let cluster = ClusterConfig::builder("memory");
        let cluster = self.nodes.iter().fold(cluster, |it, node| it.node(*node, address(*node)));
        let cluster = self.groups.iter().fold(cluster, |it, group| it.group(spec(*group)));
        let builder = NodeConfig::builder().cluster(cluster).node_id(id).data_dir("memory");
        let builder = builder.listen(([127, 0, 0, 1], 1).into());
        builder.tls(TlsPaths::in_dir("memory".as_ref(), id)).build().expect("a valid file")
    }
}

/// Makes the state machine of a group, if that is the service's.
pub type ServiceMachines = dyn Fn(&GroupSpec) -> Option<Box<dyn crate::StateMachine>> + Send + Sync;

/// Sees a frame: sender, receiver, lane, bytes.
pub type ObserveAll = dyn Fn(NodeId, NodeId, polyraft_core::ports::Lane, &Bytes) + Send + Sync;

impl MemoryOptions {
    /// A ledger per group, ticks of 20 ms, heartbeats of 100 ms, election timeouts from 1 s.
    pub fn new(threads: Threads, seed: u64) -> Self {
        Self {
            seed,
            threads,
            settings: settings(Duration::from_millis(20), 5, 50),
            weather: NetworkWeather::default(),
            slice_takes: Duration::ZERO,
            machine: Arc::new(|_, _| Box::new(Ledger::default())),
            service: Arc::new(|_| None),
            observe: Arc::new(|_, _, _, _| {}),
            rewrite: Arc::new(|_, _, frame| Some(frame)),
            journal: JournalOptions::default(),
            redo_bytes: None,
            stores: Arc::new(|_| Arc::new(())),
            refuses_foreign_data: true,
            bootstraps_by_consent: false,
        }
    }
}

/// A node's settings with these ticks, and short logs; otherwise the defaults.
pub fn settings(tick: Duration, heartbeat_ticks: u64, election_ticks: u64) -> NodeSettings {
    let id = NodeId::new(1);
    NodeSettings {
        tick,
        heartbeat_ticks,
        election_ticks,
        batch: BatchConfig::balanced(),
        read_lease: read_lease(tick, u32::try_from(election_ticks).expect("a few ticks")),
        retention: Retention { keep_entries: 1_000, keep_bytes: 64 << 20, step_entries: 250 },
        log_share: LogShare {
            bytes: 1 << 30,
            group_bytes_min: 64 << 20,
            group_bytes_max: 1 << 30,
            catch_up_bytes: 256 << 20,
        },
        ..assembly::settings(&NodeFile::new([id], &[]).config(id))
    }
}

/// Lets logs keep only `bytes` for members that are away, so that these soon need a snapshot.
pub fn keep_short_logs(settings: &mut NodeSettings, bytes: u64) {
    settings.retention =
        Retention { keep_entries: 4, keep_bytes: bytes.min(1 << 10), step_entries: 2 };
    settings.log_share = LogShare {
        bytes: 4 * bytes,
        group_bytes_min: 0,
        group_bytes_max: bytes,
        catch_up_bytes: bytes,
    };
}

/// Runs `test` on one thread with virtual time, inside an actix `System` of its own.
pub fn simulate<T>(test: impl Future<Output = T>) -> T {
    let runtime = || {
        tokio::runtime::Builder::new_current_thread()
            .enable_time()
            .start_paused(true)
            .build()
            .expect("a runtime needs no more than this process has")
    };
    actix::System::with_tokio_rt(runtime).block_on(test)
}

/// Waits until `condition` holds.
///
/// # Panics
/// If it does not within `deadline`.
pub async fn wait_until(what: &str, deadline: Duration, mut condition: impl FnMut() -> bool) {
    let until = Instant::now() + deadline;
    while !condition() {
        assert!(Instant::now() < until, "not within {deadline:?}: {what}");
        tokio::time::sleep(POLL).await;
    }
}

/// One node.
pub struct MemoryNode {
    /// Its id.
    pub id: NodeId,
    /// The public API, for clients and operators.
    pub api: Node,
    /// Its inside, for faults and checks.
    pub parts: Arc<NodeParts>,
    /// Its disks and their faults.
    pub remains: NodeRemains,
    /// Its transport, for changes of the weather.
    pub transport: Arc<LossyTransport<RewritingTransport>>,
    /// Between it and its thread. Without effect with [`Threads::Own`].
    pub gate: Arc<Gate>,
    /// Its clock, with [`Threads::One`].
    pub clock: VirtualClock,
    pub endpoint: Endpoint,
    started: watch::Receiver<bool>,
}

/// Nodes 1 to n on one network.
pub struct MemoryCluster {
    /// Cuts and heals links.
    pub network: MemoryNetwork,
    /// The nodes that run, by id.
    pub nodes: Vec<MemoryNode>,
    /// For nodes that start from now on.
    pub options: MemoryOptions,
    ids: Vec<NodeId>,
    /// Starts of nodes so far.
    starts: u64,
}

impl MemoryCluster {
    /// Starts nodes 1 to `nodes`. Needs a tokio runtime, and what `options.threads` asks.
    pub fn start(nodes: u64, options: MemoryOptions) -> Self {
        let network = MemoryNetwork::new();
        let ids: Vec<NodeId> = (1..=nodes).map(NodeId::new).collect();
        let mut cluster = Self { network, nodes: Vec::new(), options, ids, starts: 0 };
        for id in cluster.ids.clone() {
            cluster.start_unmet(
                id,
                NodeRemains::default(),
                &NodeFile::new(cluster.ids.clone(), &[]),
            );
        }
        (1..=nodes).for_each(|id| cluster.meet(NodeId::new(id)));
        cluster
    }

    /// From now on, nodes that are started list nodes 1 to `nodes`.
    pub fn list(&mut self, nodes: u64) {
        self.ids = (1..=nodes).map(NodeId::new).collect();
    }

    /// Creates the replica of `group` on a node that has none.
    ///
    /// # Panics
    /// If the node does not run, or its disk takes no group.
    pub async fn create_missing(&self, id: u64, group: GroupId) {
        let node = self.node(id);
        if node.parts.directory.group(group).is_none() {
            node.create_group(group, &self.ids).await.expect("a healthy disk takes a group");
        }
    }

    /// Lets the link between two nodes come up again, if each accepts the other's data. Other links stay as they are.
    pub fn reconnect(&mut self, a: NodeId, b: NodeId) {
        let mut running = self.nodes.iter().filter(|node| node.id == a || node.id == b);
        let is_admitted = match (running.next(), running.next()) {
            (Some(one), Some(other)) if self.options.refuses_foreign_data => {
                one.endpoint.shake_hands(&other.endpoint)
            }
            (Some(one), Some(other)) => one.endpoint.trust(&other.endpoint),
            // The later of the two meets the other when it starts.
            _ => true,
        };
        match is_admitted {
            true => self.network.reconnect(a, b),
            false => self.network.disconnect(a, b),
        }
    }

    /// Connects `id` with every running node that accepts its data and whose data it accepts.
    fn meet(&mut self, id: NodeId) {
        let others = self.nodes.iter().map(|node| node.id).filter(|other| *other != id);
        for other in others.collect::<Vec<_>>() {
            self.reconnect(id, other);
        }
    }

    /// The node `id`.
    ///
    /// # Panics
    /// If it does not run.
    pub fn node(&self, id: u64) -> &MemoryNode {
        let mut nodes = self.nodes.iter();
        nodes.find(|node| node.id.get() == id).expect("the test stopped that node")
    }

    /// Creates `group` with a replica on every node, and waits until it is durable everywhere.
    pub async fn create_group(&self, group: GroupId) {
        for node in &self.nodes {
            node.create_group(group, &self.ids).await.expect("a healthy disk takes a group");
        }
    }

    /// Waits for a leader of `group` that most running nodes follow; returns its node's id.
    pub async fn leader(&self, group: GroupId, deadline: Duration) -> u64 {
        let mut leader = None;
        wait_until("a leader that most follow", deadline, || {
            leader = self.agreed_leader(group);
            leader.is_some()
        })
        .await;
        leader.expect("it was just seen")
    }

    /// The leader that most of the cluster's nodes, itself included, agree on now.
    pub fn agreed_leader(&self, group: GroupId) -> Option<u64> {
        let statuses: Vec<_> = self.nodes.iter().filter_map(|n| n.status(group)).collect();
        let leads = |s: &&GroupStatus| s.role == Role::Leader;
        let newest = statuses.iter().filter(leads).max_by_key(|s| s.term)?;
        let agrees = |s: &&GroupStatus| s.term == newest.term && s.leader == newest.leader;
        let agreed = statuses.iter().filter(agrees).count();
        (agreed * 2 > self.ids.len()).then(|| newest.leader.map(NodeId::get)).flatten()
    }

    /// Takes every link of `node` down, or lets them come up again.
    pub fn isolate(&self, node: u64, isolated: bool) {
        let node = NodeId::new(node);
        for other in self.ids.iter().filter(|id| **id != node) {
            match isolated {
                true => self.network.disconnect(node, *other),
                false => self.network.reconnect(node, *other),
            }
        }
    }

    /// Whether every other node runs and has met `node` in its present incarnation. Who has not cannot tell an
    /// older copy of its data from them.
    pub fn has_met_all(&self, node: &MemoryNode) -> bool {
        let others = || self.nodes.iter().filter(|other| other.id != node.id);
        let met = |other: &MemoryNode| {
            let seen = other.remains.records.lock().known.get(&node.id).copied();
            seen.is_some_and(|seen| seen.mark == node.endpoint.hello.mark)
        };
        self.nodes.len() == self.ids.len() && others().all(met)
    }

    /// Stops one node; returns what [`MemoryCluster::restart`] needs.
    pub async fn stop_node(&mut self, id: u64) -> NodeRemains {
        let at = self.nodes.iter().position(|n| n.id.get() == id).expect("the node runs");
        self.nodes.remove(at).stop().await
    }

    /// Ends one node between two instructions; returns what [`MemoryCluster::restart`] needs. Only with
    /// [`Threads::One`].
    pub async fn crash_node(&mut self, id: u64) -> NodeRemains {
        let at = self.nodes.iter().position(|n| n.id.get() == id).expect("the node runs");
        self.nodes.remove(at).crash().await
    }

    /// Starts a node on what it left, or on what was put there instead.
    pub fn restart(&mut self, id: u64, remains: NodeRemains) {
        let listed: Vec<u64> = self.ids.iter().map(|id| id.get()).collect();
        self.restart_listing(id, remains, &listed);
    }

    /// The same, of a node whose file lists `listed`.
    pub fn restart_listing(&mut self, id: u64, remains: NodeRemains, listed: &[u64]) {
        let (id, listed) = (NodeId::new(id), listed.iter().copied().map(NodeId::new));
        self.start_unmet(id, remains, &NodeFile::new(listed, &[]));
        self.meet(id);
    }

    /// Starts a node without a handshake: the caller brings its links up.
    pub fn start_unmet(&mut self, id: NodeId, remains: NodeRemains, file: &NodeFile) {
        self.starts += 1;
        // Every incarnation of every node draws numbers of its own.
        let entropy = SeededEntropy::new(self.options.seed ^ (self.starts << 32));
        let node =
            MemoryNode::start(file.config(id), &self.network, &self.options, remains, entropy);
        self.nodes.push(node);
        self.nodes.sort_by_key(|node| node.id);
    }

    /// Stops every node.
    pub async fn stop(self) {
        for node in self.nodes {
            node.stop().await;
        }
    }
}

impl MemoryNode {
    fn start(
        config: NodeConfig,
        network: &MemoryNetwork,
        options: &MemoryOptions,
        mut remains: NodeRemains,
        entropy: SeededEntropy,
    ) -> Self {
        let id = config.node_id();
        remains.starts += 1;
        remains.data = if remains.data == 0 { id.get() } else { remains.data };
        let (data, incarnation) = (remains.data, remains.starts);
        let identity = DataIdentity { cluster: "memory".into(), node: id, incarnation, data };
        // First: it brings its rows to the table, where the journal is read next.
        let redo = options.redo_bytes.map(|bytes| remains.disks.log_table(bytes));
        let redo = redo.transpose().expect("the redo log has one bad block at most");
        let storage = Storage::open_in_memory(&remains.disks, &options.journal, identity)
            .expect("a disk in memory can be read");
        let (hello, seed) =
            (note_start(&remains, &storage, entropy.next_u64()), entropy.next_u64());
        let (clock, gate) = (VirtualClock::start(1_700_000_000_000), Arc::<Gate>::default());
        let ((spawner, workers), make) = (threads(options, &gate), options.machine.clone());
        let service = options.service.clone();
        let ports = NodePorts {
            disk: disk_ports(&remains, storage, redo, options),
            spawner,
            workers,
            runtime: Handle::current(),
            clock: match options.threads {
                Threads::One => Arc::new(clock.clone()),
                Threads::Own => Arc::new(SystemClock::start()),
            },
            entropy: Arc::new(entropy),
            machine: Box::new(move |spec| service(spec).unwrap_or_else(|| make(id, spec.id()))),
        };
        let mut events = None;
        let connect = |to| {
            Ok::<_, Infallible>(transport(
                id,
                network,
                options,
                Arc::clone(events.insert(to)),
                seed,
            ))
        };
        let Ok((assembly, transport)) =
            Assembly::start(&config, options.settings.clone(), ports, connect);
        let ((api, starting), (done, started)) =
            (Node::assembled(config, assembly), watch::channel(false));
        // Behind the gate, so that it pauses and crashes with its node.
        actix::spawn(gate.guard(
            ActorKind::Supervisor,
            Box::pin(async move {
                done.send_replace(starting.await.is_ok());
            }),
        ));
        let (parts, events) = (api.parts().clone(), events.expect("the assembly has connected"));
        let endpoint =
            Endpoint { parts: parts.clone(), events, records: remains.records.clone(), hello };
        Self { id, api, parts, remains, transport, gate, clock, endpoint, started }
    }

    /// Whether `Node::start` would have returned it by now.
    pub fn has_started(&self) -> bool {
        *self.started.borrow()
    }

    /// Waits until then.
    ///
    /// # Panics
    /// If the start fails.
    pub async fn started(&self) -> &Node {
        self.start_ended().await;
        &self.api
    }

    /// The same, for a task of its own.
    pub fn start_ended(&self) -> impl Future<Output = ()> + use<> {
        let mut started = self.started.clone();
        async move { drop(started.wait_for(|is_done| *is_done).await.expect("the node starts")) }
    }

    /// Creates this node's replica of `group`, once the node has started.
    ///
    /// # Errors
    /// As `Node::create_group`.
    pub async fn create_group(
        &self,
        group: GroupId,
        on: &[NodeId],
    ) -> Result<(), CreateGroupError> {
        self.started().await.create_group(spec(group).on(on.to_vec())).await.map(drop)
    }

    /// The handle of a group.
    ///
    /// # Panics
    /// If it has no replica here.
    pub fn group(&self, group: GroupId) -> GroupHandle {
        self.api.group_by_id(group).expect("the test created the group")
    }

    /// The cell of a group.
    ///
    /// # Panics
    /// If it is not here.
    pub fn cell(&self, group: GroupId) -> Arc<GroupCell> {
        self.parts.directory.group(group).expect("the test created the group")
    }

    /// What a group last published.
    pub fn status(&self, group: GroupId) -> Option<GroupStatus> {
        self.parts.directory.group(group).map(|cell| cell.status())
    }

    /// Proposes one command through this node.
    ///
    /// # Errors
    /// As `GroupHandle::propose`.
    pub async fn propose(
        &self,
        group: GroupId,
        command: Bytes,
        deadline: Duration,
    ) -> Result<Applied, ProposeError> {
        self.group(group).with_deadline(deadline).propose(command).await
    }

    /// A linearizable read through this node.
    ///
    /// # Errors
    /// As `GroupHandle::read`.
    pub async fn read(
        &self,
        group: GroupId,
        query: Bytes,
        deadline: Duration,
    ) -> Result<Bytes, ReadError> {
        self.group(group).with_deadline(deadline).read(query).await
    }

    /// What this node has applied, which may be old.
    ///
    /// # Errors
    /// As `GroupHandle::read_stale`.
    pub async fn read_stale(
        &self,
        group: GroupId,
        query: Bytes,
        deadline: Duration,
    ) -> Result<Bytes, ReadError> {
        self.group(group).with_deadline(deadline).read_stale(query).await
    }

    /// Ends every actor without transferring leadership, and waits until they are gone; the disks remain.
    pub async fn stop(self) -> NodeRemains {
        let parts = &self.parts;
        parts.stop_supervision();
        self.end_calls();
        polyraft_core::ports::Transport::shutdown(&*self.transport);
        let stop = Kill { mode: KillMode::Stop };
        if let Some(actors) = parts.actors() {
            let _ = actors.log_writer.try_send(stop);
            let _ = actors.flusher.try_send(stop);
            let _ = actors.tick.try_send(stop);
        }
        for (_, link) in parts.directory.links() {
            let _ = link.try_send(stop);
        }
        if let Some(supervisor) = parts.supervisor() {
            let _ = supervisor.try_send(stop);
        }
        wait_until("the actors to end", STOP_DEADLINE, || {
            let actors = parts.actors();
            let lives = actors.is_some_and(|a| a.log_writer.connected() || a.flusher.connected());
            !lives && !parts.supervisor().is_some_and(|supervisor| supervisor.connected())
        })
        .await;
        parts.spawner.stop();
        parts.workers.stop();
        self.gate.crash();
        self.remains
    }

    /// Ends everything at once; what was not durable is gone.
    async fn crash(self) -> NodeRemains {
        self.parts.stop_supervision();
        polyraft_core::ports::Transport::shutdown(&*self.transport);
        self.gate.crash();
        wait_until("the node's actors to be gone", STOP_DEADLINE, || self.gate.is_empty()).await;
        self.end_calls();
        self.remains
    }

    /// Callers do not outlive their process.
    fn end_calls(&self) {
        self.parts.directory.elsewhere.close();
        self.parts.directory.groups().iter().for_each(|(_, cell)| cell.stop());
    }
}

fn transport(
    id: NodeId,
    network: &MemoryNetwork,
    options: &MemoryOptions,
    events: Arc<dyn TransportEvents>,
    seed: u64,
) -> LossyTransport<RewritingTransport> {
    let inner = network.join(id, events.clone(), Handle::current());
    let inner = RewritingTransport { node: id, inner, rewrite: options.rewrite.clone() };
    let all = options.observe.clone();
    let observe: Arc<ObserveFrame> = Arc::new(move |to, lane, frame| all(id, to, lane, frame));
    LossyTransport::new(inner, events, options.weather, seed, observe)
}

/// The address of a node in memory.
pub fn address(node: NodeId) -> String {
    format!("node-{node}:1")
}

/// A group that is named after its id.
pub fn spec(group: GroupId) -> GroupSpec {
    GroupSpec::new(group, format!("group-{group}"))
}

/// Adds a start to those of the directory; returns what its node tells others.
fn note_start(
    remains: &NodeRemains,
    storage: &Storage<MemoryTable, MemoryTable>,
    boot: u64,
) -> Hello {
    let mark = DataMark { data: remains.data, incarnation: remains.starts, boot };
    let mut kept = remains.records.lock();
    kept.newcomers.clear();
    kept.has_bootstrapped = false;
    kept.starts.add(mark.incarnation, Start { boot, sequence: storage.journal.stats().sequence });
    let has_groups = !storage.journal.groups().is_empty();
    Hello { mark, has_groups, starts: kept.starts.clone(), seen: None }
}

fn threads(options: &MemoryOptions, gate: &Arc<Gate>) -> (Arc<dyn Spawner>, Arc<dyn Workers>) {
    match options.threads {
        Threads::One => {
            let workers = GatedWorkers::new(gate.clone(), options.slice_takes);
            (Arc::new(GatedSpawner::new(gate.clone())), Arc::new(workers))
        }
        Threads::Own => {
            (Arc::new(ArbiterSpawner::new(2).expect("a runtime")), Arc::new(ThreadWorkers::new(16)))
        }
    }
}

fn disk_ports(
    remains: &NodeRemains,
    storage: Storage<MemoryTable, MemoryTable>,
    redo: Option<Redo<MemoryTable, MemoryFile>>,
    options: &MemoryOptions,
) -> DiskPorts {
    let NodeRemains { disks, store_faults, records, .. } = remains.clone();
    let Kept { map, fences, bootstrap, .. } = records.lock().clone();
    let (journal, hooks) = (options.journal.clone(), (options.stores)(storage.identity.node));
    let tables = [disks.log.clone(), disks.state.clone()];
    let tell = move |version| tables.iter().for_each(|table| table.set_cluster_version(version));
    DiskPorts {
        identity: storage.identity,
        groups: storage.journal.groups(),
        state: wrap_state(wrap_state(storage.state, hooks.clone()), store_faults.clone()),
        open_log: Box::new(move || {
            let inner: Box<dyn LogStore> = match &redo {
                Some(redo) => Box::new(Journal::open(redo.clone(), journal.clone())?),
                None => Box::new(Journal::open(disks.log.clone(), journal.clone())?),
            };
            store_faults.around_log(wrap_log(inner, hooks.clone()))
        }),
        register: records.clone(),
        cluster: ClusterMemory::new(records.clone(), map).on_version(tell),
        fencing: Fencing::new(records.clone(), fences),
        bootstrap: options.bootstraps_by_consent.then_some((records, bootstrap)),
    }
}
