//! Observer: what is known of a node as a whole, exported once per second.
//!
//! ```text
//! published statuses, links, stores, process ─sample→ gauges, and counters that others count
//! ```
//!
//! On a thread of its own: no proposal waits for it, and a stalled disk stops nothing but the
//! metrics of the disk. A scrape reads the last sample. Ends with its node.
//! Not here: what is recorded where it happens (actors, storage).

use std::collections::{BTreeMap, VecDeque};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::thread::JoinHandle;
use std::time::Duration;

use metrics::{Counter, Label};
use polyraft_actors::messages::store_kind::StoreKind;
use polyraft_actors::metric_catalogue::TURNING;
use polyraft_actors::node::node_parts::NodeParts;
use polyraft_actors::runtime::gauge_share::GaugeShare;
use polyraft_actors::runtime::mailbox::{capacity, take_high_water};
use polyraft_core::cluster::placement::Domain;
use polyraft_core::ids::NodeId;
use polyraft_core::ports::{LinkStatus, LinkTraffic};
use polyraft_storage::table::lmdb::LmdbTable;
use polyraft_storage::table::open_files::OpenFiles;
use polyraft_transport::{QuicTransport, Refusal};
use tokio::runtime::Handle;

use crate::config::NodeConfig;
use crate::metrics::groups::GroupGauges;
use crate::metrics::process::ProcessMetrics;
use crate::metrics::replication::datacenter;
use crate::space::{Defragmenter, MarginKinds, balanced_bytes, is_log_oversized};

/// Between two samples.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);
/// Samples between two times that the progress of peers' journals is written down: it may wait for the disk here.
const SAVE_SAMPLES: u64 = 5;
/// Samples over which a mailbox's high-water mark is the highest: longer than scrapes are apart.
const HIGH_WATER_SAMPLES: usize = 30;

/// What a node's metrics are read from.
pub(crate) struct Observed {
    pub(crate) parts: Arc<NodeParts>,
    pub(crate) transport: Arc<QuicTransport>,
    /// Of the log and of the state.
    pub(crate) tables: [LmdbTable; 2],
    pub(crate) files: OpenFiles,
    /// Where the node was started from.
    pub(crate) runtime: Handle,
    pub(crate) config: NodeConfig,
    pub(crate) margin_kinds: MarginKinds,
}

/// The sampling thread; dropping this ends it after its current sample.
pub(crate) struct Observer {
    stop: Sender<()>,
    thread: JoinHandle<()>,
}

impl Observer {
    /// Starts sampling.
    ///
    /// # Errors
    /// There is no thread to be had.
    pub(crate) fn start(observed: Observed) -> std::io::Result<Self> {
        let (stop, stopped) = channel();
        let name = "polyraft-observer".to_owned();
        let thread = std::thread::Builder::new()
            .name(name)
            .spawn(move || Sampler::new(observed).run(&stopped))?;
        Ok(Self { stop, thread })
    }

    /// Ends the thread, and waits for it. Blocks.
    pub(crate) fn join(self) {
        drop(self.stop);
        if self.thread.join().is_err() {
            tracing::error!("the observer panicked");
        }
    }
}

/// A counter of something that others count.
struct Grown {
    counter: Counter,
    last: u64,
}

impl Grown {
    fn new(counter: Counter) -> Self {
        Self { counter, last: 0 }
    }

    /// Returns by how much it has grown.
    fn to(&mut self, now: u64) -> u64 {
        let growth = now.saturating_sub(std::mem::replace(&mut self.last, now));
        self.counter.increment(growth);
        growth
    }
}

struct Sampler {
    observed: Observed,
    groups: GroupGauges,
    /// How often they had changed at the last sample.
    changes: Option<u64>,
    links: BTreeMap<NodeId, LinkMetrics>,
    refusals: Vec<Grown>,
    stores: [StoreMetrics; 2],
    fenced: GaugeShare,
    diverged: GaugeShare,
    /// Of each kind of [`TURNING`].
    high_water: [VecDeque<u64>; TURNING.len()],
    /// Of the log and of the state.
    defragmenters: [Defragmenter; 2],
}

impl Sampler {
    fn new(observed: Observed) -> Self {
        let refusals = Refusal::ALL.iter().map(|why| {
            Grown::new(metrics::counter!(
                "polyraft_handshake_failures_total",
                "reason" => why.label()
            ))
        });
        let sampler = Self {
            refusals: refusals.collect(),
            observed,
            groups: GroupGauges::new(),
            changes: None,
            links: BTreeMap::new(),
            stores: [StoreKind::Log, StoreKind::State].map(StoreMetrics::of),
            fenced: GaugeShare::new(metrics::gauge!("polyraft_node_fenced")),
            diverged: GaugeShare::new(metrics::gauge!("polyraft_replicas_diverged")),
            high_water: Default::default(),
            defragmenters: Default::default(),
        };
        sampler.record_settings();
        sampler
    }

    fn run(mut self, stopped: &Receiver<()>) {
        for samples in 1.. {
            self.sample();
            let is_stopped =
                stopped.recv_timeout(SAMPLE_INTERVAL) != Err(RecvTimeoutError::Timeout);
            if is_stopped || samples % SAVE_SAMPLES == 0 {
                self.observed.parts.register.save_sequences();
            }
            if is_stopped {
                return;
            }
        }
    }

    /// What does not change while the node runs.
    fn record_settings(&self) {
        metrics::gauge!("polyraft_build_info", "version" => env!("CARGO_PKG_VERSION")).set(1.0);
        let labels = &self.observed.parts.settings.profile.labels;
        let domains =
            Domain::ALL.iter().map(|it| Label::new(it.as_str(), labels.get(*it).to_owned()));
        metrics::gauge!("polyraft_node_info", domains.collect::<Vec<_>>()).set(1.0);
        let timing = self.observed.config.cluster().effective_timing();
        metrics::gauge!("polyraft_config_heartbeat_interval_seconds")
            .set(timing.heartbeat_interval);
        metrics::gauge!("polyraft_config_election_timeout_seconds").set(timing.election_timeout);
        for kind in TURNING {
            metrics::gauge!("polyraft_mailbox_capacity_messages", "actor" => kind.as_str())
                .set(capacity(kind) as f64);
        }
    }

    fn sample(&mut self) {
        let directory = &self.observed.parts.directory;
        let changes = Some(directory.changes());
        if std::mem::replace(&mut self.changes, changes) != changes {
            let groups = directory.groups();
            self.groups.record(&groups.iter().map(|(_, cell)| cell.status()).collect());
        }
        self.sample_links();
        self.sample_mailboxes();
        self.sample_runtime();
        if let Some(process) = ProcessMetrics::read() {
            process.record();
        }
        let parts = &self.observed.parts;
        metrics::gauge!("polyraft_cluster_version").set(parts.cluster_version());
        self.fenced.set(u64::from(parts.fencing.of_node().is_some()));
        self.diverged.set(parts.fencing.diverged() as u64);
        let age = parts.log_progress.in_commit_for(parts.clock.now()).unwrap_or_default();
        metrics::gauge!("polyraft_log_commit_age_seconds").set(age);
        // Last: they may wait for a disk.
        for (metrics, table) in self.stores.iter_mut().zip(&self.observed.tables) {
            metrics.sample(table, &self.observed.config);
        }
        let [log, state] = &self.observed.tables;
        if let Some((used, total)) = disk_usage(self.observed.config.data_dir(), state) {
            parts.note_disk(used, balanced_bytes(total, &self.observed.margin_kinds));
        }
        let [of_log, of_state] = &mut self.defragmenters;
        let journal_bytes_max = self.observed.config.storage().journal_bytes_max;
        let is_short = parts.directory.fitness.conditions().own().lacks_any_space();
        of_log.poll(StoreKind::Log, log, || is_log_oversized(log, journal_bytes_max, is_short));
        of_state.poll(StoreKind::State, state, || state.is_fragmented());
        if let Some(file) = self.observed.files.replaced() {
            let file = file.display();
            parts.storage_failed(format!(
                "{file} was deleted or replaced, or cut short, while the node runs: restart it"
            ));
        }
    }

    fn sample_links(&mut self) {
        let (parts, transport) = (&self.observed.parts, &self.observed.transport);
        let topology = parts.directory.policies.topology();
        for link in parts.transport.link_status() {
            let metrics = self.links.entry(link.peer).or_insert_with(|| LinkMetrics::of(link.peer));
            metrics.record(&link, datacenter(&topology, link.peer));
        }
        for (grown, (_, count)) in self.refusals.iter_mut().zip(transport.handshake_failures()) {
            grown.to(count);
        }
        let identity = transport.identity();
        let ca = identity.authorities().iter().map(|authority| authority.not_after).min();
        for (certificate, seconds) in
            [("leaf", identity.leaf().not_after), ("ca", ca.expect("never empty"))]
        {
            metrics::gauge!(
                "polyraft_certificate_expiry_timestamp_seconds",
                "certificate" => certificate
            )
            .set(seconds as f64);
        }
    }

    fn sample_mailboxes(&mut self) {
        for (kind, marks) in TURNING.into_iter().zip(&mut self.high_water) {
            marks.push_back(take_high_water(kind));
            if marks.len() > HIGH_WATER_SAMPLES {
                marks.pop_front();
            }
            let highest = marks.iter().max().copied().unwrap_or(0);
            metrics::gauge!("polyraft_mailbox_high_water_messages", "actor" => kind.as_str())
                .set(highest as f64);
        }
    }

    fn sample_runtime(&self) {
        let runtime = self.observed.runtime.metrics();
        metrics::gauge!("polyraft_runtime_workers").set(runtime.num_workers() as f64);
        metrics::gauge!("polyraft_runtime_alive_tasks").set(runtime.num_alive_tasks() as f64);
        metrics::gauge!("polyraft_runtime_queued_tasks").set(runtime.global_queue_depth() as f64);
    }
}

/// Used and total bytes of the state's disk. As in `df`, blocks reserved for root are in neither. Free pages of the
/// state's file count as free, so the balancer sees the room that a removed replica leaves. May block.
fn disk_usage(data_dir: &Path, state: &LmdbTable) -> Option<(u64, u64)> {
    let path = data_dir.join("state/data.mdb");
    let (disk, file) = (rustix::fs::statvfs(&path).ok()?, path.metadata().ok()?);
    let bytes = |blocks: u64| blocks.saturating_mul(disk.f_frsize);
    let used = bytes(disk.f_blocks.saturating_sub(disk.f_bfree));
    let total = used.saturating_add(bytes(disk.f_bavail));
    let reusable = file.len().min(512 * file.blocks()).saturating_sub(state.used_bytes().ok()?);
    (total > 0).then_some((used.saturating_sub(reusable), total))
}

/// Where the metrics of one link go.
struct LinkMetrics {
    up: GaugeShare,
    peer: String,
    connects: Grown,
    sent_bytes: Grown,
    sent_frames: Grown,
    received_bytes: Grown,
    received_frames: Grown,
}

impl LinkMetrics {
    fn of(peer: NodeId) -> Self {
        let peer = peer.to_string();
        let label = || [("peer", peer.clone())];
        Self {
            up: GaugeShare::new(metrics::gauge!("polyraft_link_up", &label())),
            connects: Grown::new(metrics::counter!("polyraft_link_connects_total", &label())),
            sent_bytes: Grown::new(metrics::counter!("polyraft_link_sent_bytes_total", &label())),
            sent_frames: Grown::new(metrics::counter!("polyraft_link_sent_frames_total", &label())),
            received_bytes: Grown::new(metrics::counter!(
                "polyraft_link_received_bytes_total",
                &label()
            )),
            received_frames: Grown::new(metrics::counter!(
                "polyraft_link_received_frames_total",
                &label()
            )),
            peer,
        }
    }

    fn record(&mut self, link: &LinkStatus, datacenter: &str) {
        let LinkTraffic { frames_out, bytes_out, frames_in, bytes_in } = link.traffic;
        self.up.set(u64::from(link.connected));
        self.connects.to(link.connects);
        let label = [("peer_datacenter", datacenter.to_owned())];
        metrics::counter!("polyraft_datacenter_sent_bytes_total", &label)
            .increment(self.sent_bytes.to(bytes_out));
        self.sent_frames.to(frames_out);
        metrics::counter!("polyraft_datacenter_received_bytes_total", &label)
            .increment(self.received_bytes.to(bytes_in));
        self.received_frames.to(frames_in);
        let round_trip = Duration::from_micros(link.round_trip_us.unwrap_or(0));
        metrics::gauge!("polyraft_link_round_trip_seconds", "peer" => self.peer.clone())
            .set(round_trip);
    }
}

/// Where the metrics of one store's files go.
struct StoreMetrics {
    store: StoreKind,
    file_bytes: GaugeShare,
    used_bytes: GaugeShare,
    map_bytes: GaugeShare,
    map_limit_bytes: GaugeShare,
    short: GaugeShare,
}

impl StoreMetrics {
    fn of(store: StoreKind) -> Self {
        let label = || [("store", store.as_str())];
        let share = GaugeShare::new;
        Self {
            store,
            file_bytes: share(metrics::gauge!("polyraft_storage_file_bytes", &label())),
            used_bytes: share(metrics::gauge!("polyraft_storage_used_bytes", &label())),
            map_bytes: share(metrics::gauge!("polyraft_storage_map_bytes", &label())),
            map_limit_bytes: share(metrics::gauge!("polyraft_storage_map_limit_bytes", &label())),
            short: share(metrics::gauge!("polyraft_storage_short", &label())),
        }
    }

    fn sample(&mut self, table: &LmdbTable, config: &NodeConfig) {
        let storage = config.storage();
        self.map_limit_bytes.set(match self.store {
            StoreKind::Log => storage.log_map_bytes,
            StoreKind::State => storage.state_map_bytes,
        });
        self.map_bytes.set(table.map_bytes() as u64);
        if self.store == StoreKind::Log {
            table.claim_room();
        }
        table.check_space();
        self.short.set(crate::space::is_short(self.store, table).into());
        // What cannot be asked keeps its last value; the store itself says why.
        if let Ok(bytes) = table.file_bytes() {
            self.file_bytes.set(bytes);
        }
        if let Ok(bytes) = table.used_bytes() {
            self.used_bytes.set(bytes);
        }
    }
}
