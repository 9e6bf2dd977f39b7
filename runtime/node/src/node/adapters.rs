//! Adapters: the production ports of a node, LMDB, QUIC and threads, and what observes them.
//!
//! ```text
//! open the data directory → thread "polyraft-node": actix System → arbiters, workers → Assembly → … stop
//! ```

use std::sync::{Arc, Mutex, PoisonError};
use std::thread::JoinHandle;
use std::time::Duration;

use polyraft_actors::cluster::cluster_memory::ClusterMemory;
use polyraft_actors::metric_catalogue;
use polyraft_actors::node::fencing::Fencing;
use polyraft_actors::node::node_parts::{NodeSettings, OpenLog};
use polyraft_actors::runtime::clock::SystemClock;
use polyraft_actors::runtime::entropy::SeededEntropy;
use polyraft_actors::runtime::spawner::{ArbiterSpawner, Spawner};
use polyraft_actors::runtime::workers::ThreadWorkers;
use polyraft_core::cluster::bootstrap::BootstrapRecord;
use polyraft_core::cluster::cluster_version::WITH_DIGESTS;
use polyraft_core::failpoint::{self, Step};
use polyraft_core::ports::{LogStore, Transport};
use polyraft_storage::data_dir::bootstrap_file::FileBootstrapStore;
use polyraft_storage::data_dir::cluster_file::ClusterFile;
use polyraft_storage::data_dir::fence_file::FenceFile;
use polyraft_storage::data_dir::identity::{DataIdentity, has_digest_format};
use polyraft_storage::data_dir::peer_register::FilePeerRegister;
use polyraft_storage::journal::{Journal, JournalOptions};
use polyraft_storage::state::state_store::TableStateStore;
use polyraft_storage::table::lmdb::{LmdbOptions, LmdbTable};
use polyraft_storage::table::open_files::OpenFiles;
use polyraft_storage::{LogTable, OpenError, Storage, StorageOptions};
use polyraft_transport::{ClusterName, QuicConfig, QuicTransport};
use tokio::runtime::Handle;
use tokio::sync::{oneshot, watch};

use crate::assembly::{self, Assembly, DiskPorts, Machine, NodePorts};
use crate::config::NodeConfig;
use crate::group_handle::files::FileReader;
use crate::metrics::observer::{Observed, Observer};
use crate::metrics::surveyor::{LastHealth, Surveyor};
use crate::node::log_probe::LogProbe;
use crate::node::space_watch::{Space, SpaceWatch};
use crate::node::store_watch::{StoreWatch, Watched};
use crate::node_error::StartError;
use crate::space::MarginKinds;
use crate::test_hooks::{TestHooks, WrapLog};
use crate::tls::certificate_files::{self, CertificateFiles};

/// Longest that a stopping transport is given to tell its peers.
const FAREWELL_MAX: Duration = Duration::from_millis(100);
/// Threads on which state machines may block, beyond the configured ones that compute.
const APPLY_THREADS_MIN: usize = 16;

/// The parts of a production node beyond its ports.
pub(super) struct Adapters {
    pub transport: Arc<QuicTransport>,
    /// Looks for members at the addresses of `cluster.join`.
    pub seeker: QuicConfig,
    /// The log's and the state's.
    pub tables: [LmdbTable; 2],
    pub state: Arc<TableStateStore<LmdbTable>>,
    pub files: Arc<FileReader>,
    pub certificates: Arc<CertificateFiles>,
    pub surveyed: LastHealth,
    pub margin_kinds: MarginKinds,
    /// Why only a restart helps, once that is so.
    pub restart: watch::Receiver<Option<String>>,
    running: Mutex<Option<Running>>,
    /// Closed once all that was running has ended.
    ended: watch::Receiver<()>,
}

/// The threads that end with the node.
struct Running {
    stop: oneshot::Sender<()>,
    thread: JoinHandle<()>,
    observer: Observer,
    surveyor: Surveyor,
    stores: StoreWatch,
    space: SpaceWatch,
    probe: LogProbe,
    lasting: watch::Sender<()>,
}

/// The inputs of the node's own thread.
struct Opened {
    config: NodeConfig,
    settings: NodeSettings,
    disk: DiskPorts,
    quic: QuicConfig,
    machine: Machine,
}

/// The outcome of the start, from the node's own thread.
type Report = Result<(Assembly, Arc<QuicTransport>), StartError>;

impl Adapters {
    /// Opens the data directory, listens, and assembles a node on threads of its own.
    pub async fn start(
        config: &NodeConfig,
        machine: Machine,
        hooks: TestHooks,
    ) -> Result<(Assembly, Self), StartError> {
        let (certificates, identity) = CertificateFiles::open(config)?;
        let (certificates, identity) = (Arc::new(certificates), Arc::new(identity));
        metric_catalogue::describe();
        let disk_bytes = crate::space::disk_bytes(&config.data_dir().join("log"));
        let config = config.clone().fitted_to(disk_bytes.unwrap_or(u64::MAX));
        let (node, name) = (config.node_id(), config.cluster().name());
        let cluster = ClusterName::new(name)?;
        let storage = open_storage(&config)?;
        failpoint::pass(Step::StoresOpen);
        let tables = [storage.journal.table().table().clone(), storage.state.table().clone()];
        let files = tables.iter().fold(OpenFiles::of(config.data_dir()), OpenFiles::following);
        let (state, disk) = (storage.state.clone(), disk_ports(&config, storage, hooks.log)?);
        let DataIdentity { data, incarnation, .. } = disk.identity;
        let quic = || QuicConfig::new(node, cluster.clone(), config.listen(), identity.clone());
        let seeker = quic();
        let quic = quic().datagram_bytes_max(config.datagram_bytes_max());
        let quic = quic.data(data, incarnation, disk.register.clone());
        let mut settings = settings_for(&config, disk_bytes);
        (hooks.settings)(&mut settings);
        let opened = Opened { config: config.clone(), settings, disk, quic, machine };
        let (stop, stopped) = oneshot::channel();
        let (thread, started) = opened.spawn(stopped)?;
        let (assembly, transport) = match started.await.unwrap_or(Err(StartError::Ended)) {
            Ok(started) => started,
            Err(error) => {
                // Its thread holds the data directory until it ends.
                drop((tables, files, state));
                let _ = tokio::task::spawn_blocking(move || thread.join()).await;
                return Err(error);
            }
        };
        let (watched, link) = (Arc::downgrade(&certificates), Arc::downgrade(&transport));
        transport.spawn(certificate_files::watch(watched, link, config.tls_reload_interval()));
        let (parts, surveyed) = (assembly.parts.clone(), LastHealth::default());
        let observed = Observed {
            parts: parts.clone(),
            transport: transport.clone(),
            tables: tables.clone(),
            files,
            runtime: Handle::current(),
            config,
            margin_kinds: MarginKinds::default(),
        };
        let (stores, restart) = watch_stores(&observed)?;
        let (space, margin_kinds) = watch_space(&observed, &state)?;
        let probe = LogProbe::start(&assembly, &tables[0]).map_err(StartError::Thread)?;
        let observer = Observer::start(observed).map_err(StartError::Thread)?;
        let surveyor = Surveyor::start(parts, surveyed.clone()).map_err(StartError::Thread)?;
        let (lasting, ended) = watch::channel(());
        let running = Running { stop, thread, observer, surveyor, stores, space, probe, lasting };
        let adapters = Self {
            transport,
            seeker,
            tables,
            files: Arc::new(FileReader::new(state.clone())),
            state,
            certificates,
            surveyed,
            margin_kinds,
            restart,
            running: Mutex::new(Some(running)),
            ended,
        };
        Ok((assembly, adapters))
    }

    /// Joins every thread, and releases the data directory and the socket. Every call waits for that, and none can cancel it.
    pub async fn stop(&self) {
        let running = self.running.lock().unwrap_or_else(PoisonError::into_inner).take();
        if let Some(Running { stop, thread, observer, surveyor, stores, space, probe, lasting }) =
            running
        {
            let _ = stop.send(());
            let (tables, transport) = (self.tables.clone(), self.transport.clone());
            tokio::task::spawn_blocking(move || {
                surveyor.join();
                observer.join();
                space.join();
                probe.join();
                if thread.join().is_err() {
                    tracing::error!("the node's thread panicked");
                }
                stores.finish();
                tables.iter().for_each(LmdbTable::close);
                transport.release();
                drop((tables, transport, lasting));
            });
        }
        // Nothing is ever sent.
        let _ = self.ended.clone().changed().await;
    }
}

impl Opened {
    /// Starts the node's own thread, which runs until `stopped`.
    fn spawn(
        self,
        stopped: oneshot::Receiver<()>,
    ) -> Result<(JoinHandle<()>, oneshot::Receiver<Report>), StartError> {
        let (ready, started) = oneshot::channel();
        let thread = std::thread::Builder::new().name("polyraft-node".to_owned());
        Ok((thread.spawn(|| self.run(ready, stopped)).map_err(StartError::Thread)?, started))
    }

    /// The node's own thread, from its first actor to its last.
    fn run(self, ready: oneshot::Sender<Report>, stopped: oneshot::Receiver<()>) {
        actix::System::new().block_on(async move {
            let started = match self.assemble() {
                Ok(started) => started,
                // An Err here and below means that nobody waits for the start.
                Err(error) => return drop(ready.send(Err(error))),
            };
            let (Assembly { parts, chaos, .. }, transport) = started.clone();
            if ready.send(Ok(started)).is_ok() {
                let _ = stopped.await;
            }
            // A stalled commit would keep its thread from ending.
            if let Some(chaos) = &chaos {
                chaos.close();
            }
            parts.stop_supervision();
            transport.shutdown();
            // Peers that miss this find out by their own timeout.
            let _ = tokio::time::timeout(FAREWELL_MAX, transport.closed()).await;
            parts.spawner.stop();
            parts.workers.stop();
        });
    }

    /// Starts the threads, and the transport on one of them.
    fn assemble(self) -> Report {
        let Self { config, settings, disk, quic, machine } = self;
        // Two digits tell the nodes of one process apart, and leave room for a thread's job.
        let (threads, prefix) = (config.threads(), format!("raft{}", config.node_id().get() % 100));
        let spawner =
            Arc::new(ArbiterSpawner::named(&prefix, threads.shards()).map_err(StartError::Thread)?);
        let runtime = spawner.transport_runtime().clone();
        let ports = NodePorts {
            disk,
            spawner: spawner.clone(),
            workers: Arc::new(ThreadWorkers::named(
                &prefix,
                threads.apply_workers().max(APPLY_THREADS_MIN),
            )),
            runtime: runtime.clone(),
            clock: Arc::new(SystemClock::start()),
            entropy: Arc::new(SeededEntropy::new(rand::random())),
            machine,
        };
        let workers = ports.workers.clone();
        let connect = |events| QuicTransport::start(quic, events, runtime);
        Assembly::start(&config, settings, ports, connect).map_err(|error| {
            spawner.stop();
            workers.stop();
            error.into()
        })
    }
}

/// Also returns where the watch asks for a restart.
fn watch_stores(
    observed: &Observed,
) -> Result<(StoreWatch, watch::Receiver<Option<String>>), StartError> {
    let (restart, asked) = watch::channel(None);
    let watched = Watched {
        parts: observed.parts.clone(),
        dir: observed.config.data_dir().to_owned(),
        tables: observed.tables.clone(),
        files: observed.files.clone(),
        restart,
    };
    Ok((StoreWatch::start(watched).map_err(StartError::Thread)?, asked))
}

/// Also returns where services name the kinds that keep a margin.
fn watch_space(
    observed: &Observed,
    state: &Arc<TableStateStore<LmdbTable>>,
) -> Result<(SpaceWatch, MarginKinds), StartError> {
    let kinds = observed.margin_kinds.clone();
    let space = Space {
        parts: observed.parts.clone(),
        dir: observed.config.data_dir().to_owned(),
        log: observed.tables[0].clone(),
        state: state.clone(),
        kinds: kinds.clone(),
    };
    Ok((SpaceWatch::start(space).map_err(StartError::Thread)?, kinds))
}

/// Absent members must not fill the disks of the others. They return by a snapshot instead.
fn settings_for(config: &NodeConfig, log_disk_bytes: Option<u64>) -> NodeSettings {
    let mut settings = assembly::settings(config);
    let share = &mut settings.log_share.bytes;
    *share = log_disk_bytes.map_or(*share, |disk| (disk / 16).min(*share));
    settings
}

/// Opens the data directory.
fn open_storage(config: &NodeConfig) -> Result<Storage<LogTable, LmdbTable>, StartError> {
    let (dir, name) = (config.data_dir(), config.cluster().name());
    Ok(Storage::open(dir, &storage_options(config), name, config.node_id())?)
}

/// Reads the small files of a data directory, and records the present start.
fn disk_ports(
    config: &NodeConfig,
    storage: Storage<LogTable, LmdbTable>,
    wrap_log: Arc<WrapLog>,
) -> Result<DiskPorts, OpenError> {
    let Storage { journal, state, identity } = storage;
    let (dir, node, groups) = (config.data_dir(), config.node_id(), journal.groups());
    let register = match groups.is_empty() {
        false => FilePeerRegister::new(dir),
        true => FilePeerRegister::unbound(dir),
    };
    let register = Arc::new(register.started(identity.incarnation, journal.stats().sequence)?);
    let (cluster, fenced) = (ClusterFile::new(dir, node, register.clone()), FenceFile::new(dir));
    let (map, fences) = (cluster.load()?, fenced.load()?);
    let bootstrap = FileBootstrapStore::new(dir, node, register.clone());
    let record = match bootstrap.load() {
        Err(error) if !groups.is_empty() => {
            tracing::warn!(%error, "the record of this node's bootstrap cannot be read");
            BootstrapRecord::default()
        }
        loaded => loaded?,
    };
    let tables = [journal.table().table().clone(), state.table().clone()];
    let tell = move |version| tables.iter().for_each(|table| table.set_cluster_version(version));
    // Without a registry, only the directory's format records the version.
    if has_digest_format(dir)? {
        tell(WITH_DIGESTS);
    }
    Ok(DiskPorts {
        identity,
        groups,
        open_log: open_log(journal, wrap_log),
        state,
        register,
        cluster: ClusterMemory::new(Arc::new(cluster), map).on_version(tell),
        fencing: Fencing::new(Arc::new(fenced), fences),
        bootstrap: Some((Arc::new(bootstrap), record)),
    })
}

/// The journal that is open already, once; afterwards a new one over the same environment.
fn open_log(journal: Journal<LogTable>, wrap: Arc<WrapLog>) -> Box<OpenLog> {
    let reopen = journal.reopener();
    let first = Mutex::new(Some(journal));
    Box::new(move || {
        if let Some(journal) = first.lock().unwrap_or_else(PoisonError::into_inner).take() {
            return Ok(wrap(Box::new(journal)));
        }
        Ok(wrap(Box::new(reopen()?)))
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
