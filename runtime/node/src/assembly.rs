//! Assembly: builds a node's parts and its supervisor from a configuration and injected ports.
//!
//! ```text
//! LMDB, QUIC, threads (`Node::start`) ─┐
//! memory, virtual time (simulator) ────┴→ NodePorts ─assemble→ Assembly ─→ Node
//! ```
//!
//! Production and simulation differ only in their ports. Hidden from the documentation, and no part of the stable API.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use polyraft_actors::cluster::bootstrap::Bootstrapper;
use polyraft_actors::cluster::cluster_memory::ClusterMemory;
use polyraft_actors::directory::Directory;
use polyraft_actors::disk::log_writer::LogWriterConfig;
use polyraft_actors::disk::state_flusher::StateFlusherConfig;
use polyraft_actors::group::applier::ApplierConfig;
use polyraft_actors::group::log_share::LogShare;
use polyraft_actors::link::link_events::LinkEvents;
use polyraft_actors::node::fencing::Fencing;
use polyraft_actors::node::node_parts::{NodeParts, NodeSettings, OpenLog, Slots};
use polyraft_actors::runtime::clock::Clock;
use polyraft_actors::runtime::entropy::Entropy;
use polyraft_actors::runtime::spawner::Spawner;
use polyraft_actors::runtime::workers::Workers;
use polyraft_actors::supervisor::start_supervisor;
use polyraft_core::cluster::bootstrap::{Bootstrap, BootstrapRecord, BootstrapStore, DesiredGroup};
use polyraft_core::cluster::peer_data::PeerRegister;
use polyraft_core::cluster::registry::NodeProfile;
use polyraft_core::entry::Configuration;
use polyraft_core::failpoint::{self, Step};
use polyraft_core::ids::GroupId;
use polyraft_core::limits::APPEND_INFLIGHT_BYTES_MAX;
use polyraft_core::ports::state_machine::StateMachine;
use polyraft_core::ports::{GroupIdentity, StateStore, Transport, TransportEvents};
use polyraft_core::raft::compaction::Retention;
use polyraft_core::raft::read_lease::read_lease;
use polyraft_core::status::initial_status;
use polyraft_core::wire::outbox::OutboxLimits;
use polyraft_storage::data_dir::identity::DataIdentity;
use tokio::runtime::Handle;

use crate::chaos::{Chaos, ChaosPorts};
use crate::config::NodeConfig;
use crate::config::cluster::{ClusterConfig, GroupSpec};

/// Applied entries kept in memory for followers that lag, per group.
const TAIL_BYTES_MAX: usize = 4 << 20;
/// Committed bytes that a group's applier may hold.
const APPLY_IN_FLIGHT_BYTES_MAX: usize = 8 << 20;
/// Committed and unapplied bytes at which a group stops taking proposals.
const APPLY_BACKLOG_BYTES_MAX: usize = 32 << 20;
/// Charged bytes of one log that are kept for members that are away: beyond that, a snapshot is less to
/// send.
const MEMBER_LOG_BYTES_MAX: u64 = 1 << 30;
/// How often applied state is made durable.
const FLUSH_INTERVAL: Duration = Duration::from_millis(500);

/// Makes the state machine of a group.
pub type Machine = Box<dyn Fn(&GroupSpec) -> Box<dyn StateMachine> + Send + Sync>;

/// Everything that a node takes from outside, except its network.
pub struct NodePorts {
    /// Its data directory.
    pub disk: DiskPorts,
    /// Where actors run.
    pub spawner: Arc<dyn Spawner>,
    /// Where state machines run.
    pub workers: Arc<dyn Workers>,
    /// Where injected faults run; it outlives every actor.
    pub runtime: Handle,
    /// Time.
    pub clock: Arc<dyn Clock>,
    /// Randomness.
    pub entropy: Arc<dyn Entropy>,
    /// Makes state machines.
    pub machine: Machine,
}

/// An open data directory.
pub struct DiskPorts {
    /// Whose data it is.
    pub identity: DataIdentity,
    /// The groups in its journal.
    pub groups: Vec<(GroupId, GroupIdentity)>,
    /// Opens the journal.
    pub open_log: Box<OpenLog>,
    /// The groups' state.
    pub state: Arc<dyn StateStore>,
    /// Which data each peer has.
    pub register: Arc<dyn PeerRegister>,
    /// The cluster's nodes.
    pub cluster: ClusterMemory,
    /// What is out of service.
    pub fencing: Fencing,
    /// The bootstrap's store, and what it holds. Without it groups are created at once, as in release 0.1.0.
    pub bootstrap: Option<(Arc<dyn BootstrapStore>, BootstrapRecord)>,
}

/// A node whose supervisor runs.
#[derive(Clone)]
pub struct Assembly {
    pub(crate) parts: Arc<NodeParts>,
    pub(crate) chaos: Option<Chaos>,
    /// Groups that the program asked for in an earlier incarnation, before the bootstrap.
    pub(crate) requested: Vec<DesiredGroup>,
    /// Whether the node has never been part of a cluster.
    pub(crate) is_new: bool,
}

impl Assembly {
    /// Starts the transport with `connect`, then the supervisor. Needs the current actix `System`.
    ///
    /// # Errors
    /// That of `connect`; no actor was started.
    pub fn start<T: Transport + 'static, E>(
        config: &NodeConfig,
        settings: NodeSettings,
        ports: NodePorts,
        connect: impl FnOnce(Arc<dyn TransportEvents>) -> Result<T, E>,
    ) -> Result<(Self, Arc<T>), E> {
        let NodePorts { mut disk, spawner, workers, runtime, clock, entropy, machine } = ports;
        let is_new = disk.groups.is_empty() && disk.cluster.map().nodes.is_empty();
        let (bootstrapper, requested) = disk.take_bootstrap(config).unzip();
        let directory = disk.directory(entropy.next_u64() >> 1);
        let faults = config.has_chaos().then(|| ChaosPorts::new(clock.clone(), runtime));
        let clock = faults.as_ref().map_or(clock, ChaosPorts::clock);
        let events = LinkEvents::new(config.node_id(), directory.clone(), clock.clone());
        let events = Arc::new(events.with_bootstrapper(bootstrapper.clone()));
        let connected = Arc::new(connect(match &faults {
            Some(faults) => faults.events(events.clone()),
            None => events.clone(),
        })?);
        failpoint::pass(Step::TransportStarted);
        let (transport, disk): (Arc<dyn Transport>, _) = match &faults {
            Some(faults) => (faults.transport(connected.clone(), events), disk.under(faults)),
            None => (connected.clone(), disk),
        };
        let parts = Arc::new(NodeParts {
            node: config.node_id(),
            data: disk.identity.data,
            incarnation: disk.identity.incarnation,
            listed: config.cluster().nodes().to_vec(),
            is_listed_alone: config.cluster().is_alone(),
            would_bootstrap: config.would_bootstrap(),
            everywhere: groups_everywhere(config.cluster()),
            settings,
            spawner,
            workers,
            clock,
            entropy,
            directory,
            transport,
            state: disk.state,
            open_log: disk.open_log,
            machine: Box::new(move |group, name| machine(&GroupSpec::new(group, name))),
            on_storage_failed: Box::new(|reason| tracing::error!(reason, "storage failed")),
            log_progress: Arc::default(),
            traces: config.trace_sink().cloned(),
            founder: bootstrapper,
            register: disk.register,
            cluster: Arc::new(disk.cluster),
            fencing: Arc::new(disk.fencing),
            slots: Slots::default(),
        });
        let chaos = faults.map(|faults| Chaos::new(parts.clone(), faults));
        parts.recall_removal();
        start_supervisor(&parts);
        Ok((Self { parts, chaos, requested: requested.unwrap_or_default(), is_new }, connected))
    }
}

impl DiskPorts {
    fn take_bootstrap(
        &mut self,
        config: &NodeConfig,
    ) -> Option<(Arc<Bootstrapper>, Vec<DesiredGroup>)> {
        let (store, record) = self.bootstrap.take()?;
        let listed = config.cluster().nodes().iter().map(|peer| peer.node);
        let protocol =
            Bootstrap::new(config.node_id(), self.identity.data, listed, record.agreement);
        Some((Arc::new(Bootstrapper::new(protocol, !self.groups.is_empty(), store)), record.wishes))
    }

    fn directory(&self, first_request: u64) -> Arc<Directory> {
        let mut directory = Directory::new(first_request);
        directory.expects_routes = self.cluster.map().has_registry();
        for (group, identity) in &self.groups {
            directory
                .insert_group(*group, initial_status(*group, identity, Configuration::default()));
        }
        Arc::new(directory)
    }

    fn under(self, faults: &ChaosPorts) -> Self {
        let (state, open, faults) = (faults.state(self.state), self.open_log, faults.clone());
        Self { state, open_log: Box::new(move || Ok(faults.log(open()?))), ..self }
    }
}

fn groups_everywhere(cluster: &ClusterConfig) -> BTreeSet<GroupId> {
    let is_everywhere = |group: &&GroupSpec| group.nodes().len() == cluster.nodes().len();
    cluster.groups().iter().filter(is_everywhere).map(GroupSpec::id).collect()
}

/// What the actors take from a configuration.
pub fn settings(config: &NodeConfig) -> NodeSettings {
    let timing = config.cluster().effective_timing();
    let limits = config.limits();
    let memory_bytes =
        usize::try_from(config.memory_bytes().unwrap_or(u64::MAX)).unwrap_or(usize::MAX);
    let mut outbox = OutboxLimits::default();
    for lane in [&mut outbox.append_bytes_max, &mut outbox.request_bytes_max] {
        *lane = (*lane).min(memory_bytes / 16);
    }
    NodeSettings {
        memory_bytes,
        tick: timing.tick,
        heartbeat_ticks: timing.heartbeat_ticks.into(),
        election_ticks: timing.election_ticks.into(),
        batch: config.batching().to_batcher(),
        compression: *config.compression(),
        read_lease: match config.cluster().read_leases() {
            true => read_lease(timing.tick, timing.election_ticks) * failpoint::lease_factor(),
            false => Duration::ZERO,
        },
        read_deadline: limits.proposal_deadline,
        retention: Retention {
            keep_entries: limits.catch_up_entries,
            keep_bytes: limits.catch_up_bytes,
            step_entries: (limits.catch_up_entries / 4).max(1),
        },
        log_share: LogShare {
            bytes: config.storage().log_map_bytes / 4,
            group_bytes_min: limits.catch_up_bytes,
            group_bytes_max: MEMBER_LOG_BYTES_MAX,
            catch_up_bytes: limits.catch_up_bytes.max(config.storage().journal_bytes_max / 4),
        },
        tail_bytes_max: TAIL_BYTES_MAX,
        apply_in_flight_bytes_max: APPLY_IN_FLIGHT_BYTES_MAX,
        apply_backlog_bytes_max: APPLY_BACKLOG_BYTES_MAX,
        append_in_flight_bytes_max: APPEND_INFLIGHT_BYTES_MAX,
        outbox,
        applier: ApplierConfig::default(),
        log_writer: LogWriterConfig::default(),
        state_flusher: StateFlusherConfig::default(),
        flush_interval: FLUSH_INTERVAL,
        profile: NodeProfile {
            labels: config.labels().clone(),
            replicas_max: limits.groups_max as u64,
            machines: config.machines().map(|(kind, version)| (kind.to_owned(), version)).collect(),
        },
        in_sync: *config.in_sync(),
        balance: *config.balance(),
        compare: *config.compare(),
        hold_version: config.cluster().hold_version(),
    }
}
