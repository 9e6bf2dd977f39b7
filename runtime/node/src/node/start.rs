//! How a node comes up: storage, transport, the actix system on its own thread, the supervisor.
//!
//! ```text
//! thread "polyraft-node": actix System ─→ arbiters, workers → transport → Supervisor → … stop
//! ```

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use polyraft_actors::cluster::bootstrap::Bootstrapper;
use polyraft_actors::cluster::cluster_memory::ClusterMemory;
use polyraft_actors::directory::Directory;
use polyraft_actors::disk::log_writer::LogWriterConfig;
use polyraft_actors::disk::state_flusher::StateFlusherConfig;
use polyraft_actors::group::applier::ApplierConfig;
use polyraft_actors::group::log_share::LogShare;
use polyraft_actors::link::link_events::LinkEvents;
use polyraft_actors::metric_catalogue;
use polyraft_actors::node::fencing::Fencing;
use polyraft_actors::node::node_parts::{NodeParts, NodeSettings, OpenLog, Slots};
use polyraft_actors::runtime::clock::{Clock, SystemClock};
use polyraft_actors::runtime::entropy::SeededEntropy;
use polyraft_actors::runtime::spawner::{ArbiterSpawner, Spawner};
use polyraft_actors::runtime::workers::ThreadWorkers;
use polyraft_actors::supervisor::start_supervisor;
use polyraft_core::cluster::bootstrap::{Bootstrap, BootstrapRecord, DesiredGroup};
use polyraft_core::failpoint::{self, Step};
use polyraft_core::ids::GroupId;
use polyraft_core::limits::APPEND_INFLIGHT_BYTES_MAX;
use polyraft_core::ports::state_machine::StateMachine;
use polyraft_core::ports::{LogStore, Transport, TransportEvents};
use polyraft_core::raft::compaction::Retention;
use polyraft_core::raft::read_lease::read_lease;
use polyraft_core::wire::outbox::OutboxLimits;
use polyraft_storage::data_dir::bootstrap_file::FileBootstrapStore;
use polyraft_storage::data_dir::cluster_file::ClusterFile;
use polyraft_storage::data_dir::fence_file::FenceFile;
use polyraft_storage::data_dir::identity::{DataIdentity, IdentityError};
use polyraft_storage::data_dir::peer_register::FilePeerRegister;
use polyraft_storage::journal::{Journal, JournalOptions};
use polyraft_storage::table::lmdb::{LmdbOptions, LmdbTable};
use polyraft_storage::table::open_files::OpenFiles;
use polyraft_storage::{LogTable, OpenError, Storage, StorageOptions};
use polyraft_transport::{ClusterName, Identity, Mtu, QuicConfig, QuicTransport};
use tokio::runtime::Handle;
use tokio::sync::oneshot;

use crate::chaos::{Chaos, ChaosPorts};
use crate::config::NodeConfig;
use crate::config::cluster::{ClusterConfig, GroupSpec};
use crate::metrics::observer::{Observed, Observer};
use crate::metrics::surveyor::{LastHealth, Surveyor};
use crate::node::Running;
use crate::node_error::StartError;
use crate::test_hooks::{TestHooks, WrapLog};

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
/// Longest that a stopping transport is given to tell its peers.
const FAREWELL_MAX: Duration = Duration::from_millis(100);
/// Threads on which state machines may block, beyond the configured ones that compute.
const APPLY_THREADS_MIN: usize = 16;

/// Makes the state machine of a group.
pub(crate) type Machine = Box<dyn Fn(&GroupSpec) -> Box<dyn StateMachine> + Send + Sync>;

/// A node that has come up.
pub(crate) struct Started {
    pub(crate) parts: Arc<NodeParts>,
    pub(crate) transport: Arc<QuicTransport>,
    pub(crate) tables: [LmdbTable; 2],
    pub(crate) chaos: Option<Chaos>,
    pub(crate) running: Running,
    /// Groups that the program asked for in an earlier incarnation, before there could be any.
    pub(crate) requested: Vec<DesiredGroup>,
    pub(crate) surveyed: LastHealth,
    /// What members are looked for with, if the node has never been part of a cluster.
    pub(crate) seeker: Option<QuicConfig>,
}

/// What the node's own thread starts from.
struct Opened {
    storage: Storage<LogTable, LmdbTable>,
    quic: QuicConfig,
    bootstrapper: Arc<Bootstrapper>,
    records: Records,
    machine: Machine,
    hooks: TestHooks,
}

/// What a data directory remembers beside its logs and states.
struct Records {
    register: Arc<FilePeerRegister>,
    cluster: Arc<ClusterMemory>,
    fencing: Arc<Fencing>,
}

impl Records {
    /// Reads them, and adds the present start.
    fn open(
        config: &NodeConfig,
        storage: &Storage<LogTable, LmdbTable>,
    ) -> Result<Self, IdentityError> {
        let dir = config.data_dir();
        let register = match storage.journal.groups().is_empty() {
            false => FilePeerRegister::new(dir),
            true => FilePeerRegister::unbound(dir),
        };
        let sequence = storage.journal.stats().sequence;
        let register = Arc::new(register.started(storage.identity.incarnation, sequence)?);
        let (cluster, fenced) =
            (ClusterFile::new(dir, config.node_id(), register.clone()), FenceFile::new(dir));
        let (map, fences) = (cluster.load()?, fenced.load()?);
        Ok(Self {
            register,
            cluster: Arc::new(ClusterMemory::new(Arc::new(cluster), map)),
            fencing: Arc::new(Fencing::new(Arc::new(fenced), fences)),
        })
    }
}

/// What the node's own thread reports: what it has assembled, or why there is nothing.
type Report = Result<Assembled, StartError>;

/// A node's parts, before its first actor.
#[derive(Clone)]
struct Assembled {
    parts: Arc<NodeParts>,
    transport: Arc<QuicTransport>,
    chaos: Option<Chaos>,
}

pub(crate) async fn start(
    config: &NodeConfig,
    identity: Identity,
    machine: Machine,
    hooks: TestHooks,
) -> Result<Started, StartError> {
    metric_catalogue::describe();
    let disk_bytes = crate::space::disk_bytes(&config.data_dir().join("log"));
    let config = &config.clone().fitted_to(disk_bytes.unwrap_or(u64::MAX));
    let cluster = ClusterName::new(config.cluster().name())?;
    let node = config.node_id();
    let options = storage_options(config);
    let storage = Storage::open(config.data_dir(), &options, config.cluster().name(), node)?;
    let files = OpenFiles::of(config.data_dir()).following(storage.state.table());
    failpoint::pass(Step::StoresOpen);
    let tables = [storage.journal.table().table().clone(), storage.state.table().clone()];
    let DataIdentity { data, incarnation, .. } = storage.identity;
    let records = Records::open(config, &storage).map_err(OpenError::from)?;
    let is_new = storage.journal.groups().is_empty() && records.cluster.map().nodes.is_empty();
    let identity = Arc::new(identity);
    let quic = || QuicConfig::new(node, cluster.clone(), config.listen(), identity.clone());
    let seeker = is_new.then(quic);
    let quic = quic().mtu(mtu(config)).data(data, incarnation, records.register.clone());
    let FirstGroups { bootstrapper, requested } =
        first_groups(config, &storage, records.register.clone())?;
    let (ready, started) = oneshot::channel();
    let (stop, stopped) = oneshot::channel();
    let (node_config, observed_config) = (config.clone(), config.clone());
    let thread = std::thread::Builder::new()
        .name("polyraft-node".to_owned())
        .spawn(move || {
            run(
                &node_config,
                Opened { storage, quic, bootstrapper, records, machine, hooks },
                ready,
                stopped,
            )
        })
        .map_err(StartError::Thread)?;
    match started.await.unwrap_or(Err(StartError::Ended)) {
        Ok(Assembled { parts, transport, chaos }) => {
            let observed = Observed {
                parts: parts.clone(),
                transport: transport.clone(),
                tables: tables.clone(),
                files,
                runtime: Handle::current(),
                config: observed_config,
            };
            let observer = Observer::start(observed).map_err(StartError::Thread)?;
            let surveyed = LastHealth::default();
            let surveyor =
                Surveyor::start(parts.clone(), surveyed.clone()).map_err(StartError::Thread)?;
            let running = Running { stop, thread, observer, surveyor };
            Ok(Started { parts, transport, tables, chaos, running, requested, surveyed, seeker })
        }
        Err(error) => {
            // Its thread holds the data directory until it ends.
            drop(tables);
            let _ = tokio::task::spawn_blocking(move || thread.join()).await;
            Err(error)
        }
    }
}

/// What a node's first groups depend on.
struct FirstGroups {
    /// Decides when they may be created.
    bootstrapper: Arc<Bootstrapper>,
    /// Those that wait since an earlier start.
    requested: Vec<DesiredGroup>,
}

fn first_groups(
    config: &NodeConfig,
    storage: &Storage<LogTable, LmdbTable>,
    register: Arc<FilePeerRegister>,
) -> Result<FirstGroups, StartError> {
    let (dir, node) = (config.data_dir(), config.node_id());
    let has_groups = !storage.journal.groups().is_empty();
    let store = FileBootstrapStore::new(dir, node, register);
    let record = match store.load() {
        Ok(record) => record,
        Err(error) if has_groups => {
            tracing::warn!(%error, "with whom this node founded its groups is not known any more");
            BootstrapRecord::default()
        }
        Err(error) => return Err(OpenError::from(error).into()),
    };
    let listed = config.cluster().nodes().iter().map(|peer| peer.node);
    let founding = Bootstrap::new(node, storage.identity.data, listed, record.agreement);
    let bootstrapper = Bootstrapper::new(founding, has_groups, Arc::new(store));
    Ok(FirstGroups { bootstrapper: Arc::new(bootstrapper), requested: record.wishes })
}

/// Loopback carries large datagrams; anything else gets what every path carries.
fn mtu(config: &NodeConfig) -> Mtu {
    if config.listen().ip().is_loopback() { Mtu::Jumbo } else { Mtu::Standard }
}

/// The node's own thread, from its first actor to its last.
fn run(
    config: &NodeConfig,
    opened: Opened,
    ready: oneshot::Sender<Report>,
    stopped: oneshot::Receiver<()>,
) {
    actix::System::new().block_on(async move {
        let assembled = match assemble(config, opened) {
            Ok(assembled) => assembled,
            // An Err here and below means that nobody waits for the start.
            Err(error) => return drop(ready.send(Err(error))),
        };
        let Assembled { parts, transport, chaos } = assembled.clone();
        start_supervisor(&parts);
        // The supervisor opens the journal and enters the stored groups into the directory.
        while parts.actors().is_none() && parts.storage_failure().is_none() {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        if ready.send(Ok(assembled)).is_ok() {
            let _ = stopped.await;
        }
        // A stalled commit would keep its thread from ending.
        if let Some(chaos) = &chaos {
            chaos.close();
        }
        parts.stop_supervision();
        transport.shutdown();
        // Peers that do not hear it find out by their own timeout.
        let _ = tokio::time::timeout(FAREWELL_MAX, transport.closed()).await;
        parts.spawner.stop();
        parts.workers.stop();
    });
}

/// Starts the threads, and the transport on one of them. Needs the current actix `System`.
fn assemble(config: &NodeConfig, opened: Opened) -> Report {
    let Opened { storage, quic, bootstrapper, records, machine, hooks } = opened;
    let Records { register, cluster, fencing } = records;
    let DataIdentity { data, incarnation, .. } = storage.identity;
    let threads = config.threads();
    let spawner = ArbiterSpawner::new(threads.shards()).map_err(StartError::Thread)?;
    let runtime = spawner.transport_runtime().clone();
    let directory = Arc::new(Directory::new(rand::random::<u64>() >> 1));
    let own_clock: Arc<dyn Clock> = Arc::new(SystemClock::start());
    let ports = config.has_chaos().then(|| ChaosPorts::new(own_clock.clone(), runtime.clone()));
    let clock = ports.as_ref().map_or(own_clock, ChaosPorts::clock);
    let events = LinkEvents::new(config.node_id(), directory.clone(), clock.clone());
    let events = Arc::new(events.with_bootstrapper(Some(bootstrapper.clone())));
    let transport = start_transport(quic, events.clone(), ports.as_ref(), runtime);
    let transport = Arc::new(transport.inspect_err(|_| spawner.stop())?);
    failpoint::pass(Step::TransportStarted);
    let apply_threads = threads.apply_workers().max(APPLY_THREADS_MIN);
    let mut settings = settings(config);
    (hooks.settings)(&mut settings);
    let wrap_log = wrap_log(hooks.log, ports.clone());
    let parts = Arc::new(NodeParts {
        node: config.node_id(),
        data,
        incarnation,
        listed: config.cluster().nodes().to_vec(),
        would_bootstrap: config.would_bootstrap(),
        everywhere: groups_everywhere(config.cluster()),
        settings,
        spawner: Arc::new(spawner),
        workers: Arc::new(ThreadWorkers::new(apply_threads)),
        clock,
        entropy: Arc::new(SeededEntropy::new(rand::random())),
        directory,
        transport: match &ports {
            Some(ports) => ports.transport(transport.clone(), events),
            None => transport.clone(),
        },
        state: match &ports {
            Some(ports) => ports.state(storage.state.clone()),
            None => storage.state.clone(),
        },
        open_log: open_log(storage.journal, storage_options(config).journal, wrap_log),
        machine: Box::new(move |group: GroupId, name: &str| machine(&GroupSpec::new(group, name))),
        on_storage_failed: Box::new(|reason| tracing::error!(reason, "storage failed")),
        log_progress: Arc::default(),
        traces: config.trace_sink().cloned(),
        founder: Some(bootstrapper),
        register,
        cluster,
        fencing,
        slots: Slots::default(),
    });
    let chaos = ports.map(|ports| Chaos::new(parts.clone(), ports));
    Ok(Assembled { parts, transport, chaos })
}

/// Starts QUIC, with the faults between it and `events` if there may be any.
fn start_transport(
    quic: QuicConfig,
    events: Arc<LinkEvents>,
    ports: Option<&ChaosPorts>,
    runtime: Handle,
) -> Result<QuicTransport, polyraft_transport::StartError> {
    let events: Arc<dyn TransportEvents> = match ports {
        Some(ports) => ports.events(events),
        None => events,
    };
    QuicTransport::start(quic, events, runtime)
}

/// The faults outside of what a test puts around the journal.
fn wrap_log(inner: Arc<WrapLog>, ports: Option<ChaosPorts>) -> Arc<WrapLog> {
    match ports {
        Some(ports) => Arc::new(move |journal| ports.log(inner(journal))),
        None => inner,
    }
}

/// The journal that is open already, once; afterwards a new one over the same environment.
fn open_log(
    journal: Journal<LogTable>,
    options: JournalOptions,
    wrap: Arc<WrapLog>,
) -> Box<OpenLog> {
    let table = journal.table().clone();
    let first = Mutex::new(Some(journal));
    Box::new(move || {
        if let Some(journal) = first.lock().unwrap_or_else(PoisonError::into_inner).take() {
            return Ok(wrap(Box::new(journal)));
        }
        Ok(wrap(Box::new(Journal::open(table.clone(), options.clone())?)))
    })
}

fn storage_options(config: &NodeConfig) -> StorageOptions {
    let bytes = |bytes: u64| usize::try_from(bytes).expect("the config was validated");
    let storage = config.storage();
    let map = |max: u64| {
        let defaults = LmdbOptions::default();
        let map_bytes_max = bytes(max);
        LmdbOptions { map_bytes: defaults.map_bytes.min(map_bytes_max), map_bytes_max, ..defaults }
    };
    StorageOptions {
        log: map(storage.log_map_bytes),
        state: map(storage.state_map_bytes),
        journal: JournalOptions {
            journal_bytes_max: storage.journal_bytes_max,
            ..JournalOptions::default()
        },
        ..StorageOptions::default()
    }
}

fn groups_everywhere(cluster: &ClusterConfig) -> BTreeSet<GroupId> {
    let is_everywhere = |group: &&GroupSpec| group.nodes().len() == cluster.nodes().len();
    cluster.groups().iter().filter(is_everywhere).map(GroupSpec::id).collect()
}

fn settings(config: &NodeConfig) -> NodeSettings {
    let timing = config.cluster().effective_timing();
    let limits = config.limits();
    NodeSettings {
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
        outbox: OutboxLimits::default(),
        applier: ApplierConfig::default(),
        log_writer: LogWriterConfig::default(),
        state_flusher: StateFlusherConfig::default(),
        flush_interval: FLUSH_INTERVAL,
    }
}
