//! A node's configuration: parsed once, trusted after.
//!
//! ```text
//! TOML file ─┐
//! POLYRAFT_… ┴→ file ────────┐
//! embedder's code ───────────┴→ NodeConfigBuilder ─build()→ NodeConfig | every error at once
//! ```
//!
//! Promise: the holder of a [`NodeConfig`] need not check it again. Times are durations, never
//! ticks; sizes are bytes. Unknown keys are refused, in the file and in the environment (EM-5).
//! Not here: what the embedder configures for itself; see [`NodeConfig::server_section`].

pub(crate) mod batching;
pub(crate) mod cluster;
mod datagrams;
pub(crate) mod error;
pub(crate) mod file;
pub(crate) mod limits;
mod machines;
mod memory;
mod placement;
pub(crate) mod print;
pub(crate) mod profile;
pub(crate) mod section;
pub(crate) mod table;
pub mod text;
mod text_file;
pub(crate) mod variables;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use polyraft_actors::proposals::proposal_trace::TraceSink;
use polyraft_core::cluster::balancer::BalanceConfig;
use polyraft_core::cluster::leadership::InSyncConfig;
use polyraft_core::cluster::placement::NodeLabels;
use polyraft_core::ids::NodeId;
use polyraft_core::maintenance::comparison::CompareConfig;
use polyraft_core::proposals::compression::CompressionConfig;
use serde::Serialize;
use serde::de::DeserializeOwned;
use toml::{Table, Value};

use crate::config::batching::BatchingConfig;
use crate::config::cluster::{ClusterConfig, ClusterConfigBuilder};
use crate::config::error::{ConfigErrors, Findings, NOT_SHOWN};
use crate::config::limits::{LimitsConfig, StorageConfig, ThreadsConfig};
use crate::config::text::is_content;

const RELOAD_INTERVAL: Duration = Duration::from_secs(5);
const RELOAD_INTERVAL_MIN: Duration = Duration::from_millis(100);
const RELOAD_INTERVAL_MAX: Duration = Duration::from_secs(60 * 60);

/// Everything a node needs to start. Made by [`NodeConfig::builder`] or
/// [`NodeConfig::from_toml_file`]; valid by construction.
#[derive(Debug, Clone)]
pub struct NodeConfig {
    cluster: ClusterConfig,
    node_id: NodeId,
    data_dir: PathBuf,
    listen: SocketAddr,
    tls: TlsPaths,
    tls_reload_interval: Duration,
    batching: BatchingConfig,
    compression: CompressionConfig,
    limits: LimitsConfig,
    memory_bytes: Option<u64>,
    control_group_bytes: Option<u64>,
    datagram_bytes_max: u16,
    storage: StorageConfig,
    threads: ThreadsConfig,
    labels: NodeLabels,
    in_sync: InSyncConfig,
    compare: CompareConfig,
    balance: BalanceConfig,
    server: Value,
    variables: BTreeMap<String, String>,
    has_chaos: bool,
    machines: BTreeMap<String, u32>,
    trace_sink: Option<Arc<dyn TraceSink>>,
}

/// Where a node's identity lies, as PEM files. They are read at the start, again whenever their content
/// has changed ([`NodeConfig::tls_reload_interval`]), and by [`crate::Node::reload_certificates`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TlsPaths {
    /// The authorities that this node trusts: several while one takes another's place.
    pub ca: PathBuf,
    /// This node's certificate, leaf first.
    pub cert: PathBuf,
    /// Its private key.
    pub key: PathBuf,
    /// Revocation lists, at most one of each authority. Default: none, nothing is revoked.
    pub crl: Option<PathBuf>,
}

impl TlsPaths {
    /// The names that `polyraft certs` gives the files of `node` in `dir`, without revocation lists.
    ///
    /// # Examples
    /// See [`NodeConfigBuilder`].
    pub fn in_dir(dir: &Path, node: NodeId) -> Self {
        Self {
            ca: dir.join("ca.pem"),
            cert: dir.join(format!("node-{node}.pem")),
            key: dir.join(format!("node-{node}.key")),
            crl: None,
        }
    }

    /// The same with revocation lists.
    #[must_use]
    pub fn with_crl(mut self, path: impl Into<PathBuf>) -> Self {
        self.crl = Some(path.into());
        self
    }
}

impl NodeConfig {
    /// Starts from the defaults.
    ///
    /// # Examples
    /// See [`NodeConfigBuilder`].
    pub fn builder() -> NodeConfigBuilder {
        NodeConfigBuilder::default()
    }

    /// Reads a TOML file and lays the environment over it: `POLYRAFT_NODE_ID` sets `node_id`,
    /// `POLYRAFT_CLUSTER__TIMING__TICK` sets `cluster.timing.tick`.
    ///
    /// # Errors
    /// The file cannot be read or parsed; else every unknown key, every malformed value and every
    /// broken rule, of the file and of the environment.
    ///
    /// # Examples
    /// ```
    /// # use polyraft::NodeConfig;
    /// # async fn run() -> Result<(), Box<dyn std::error::Error>> {
    /// match NodeConfig::from_toml_file("node.toml") {
    ///     Ok(config) => println!("node {} listens on {}", config.node_id(), config.listen()),
    ///     Err(errors) => errors.as_slice().iter().for_each(|error| eprintln!("{error}")),
    /// }
    /// # Ok(()) }
    /// ```
    pub fn from_toml_file(path: impl AsRef<Path>) -> Result<Self, ConfigErrors> {
        file::load(path.as_ref(), std::env::vars_os())
    }

    /// The same with the file's `[server]` table as a type of the embedder's, so that all errors of a file
    /// are reported at once. The rules for values are those of [`crate::config_text`]. Without such a table,
    /// `T` must accept an empty one.
    ///
    /// # Errors
    /// As for [`Self::from_toml_file`], and every value that does not fit `T`.
    ///
    /// # Examples
    /// ```
    /// # use polyraft::NodeConfig;
    /// # async fn run() -> Result<(), Box<dyn std::error::Error>> {
    /// #[derive(serde::Deserialize, serde::Serialize)]
    /// struct Server {
    ///     http_port: u16,
    /// }
    ///
    /// let (config, server) = NodeConfig::from_toml_file_with_server::<Server>("node.toml")?;
    /// println!("{}", config.to_toml(&server)); // The effective configuration, with defaults.
    /// # Ok(()) }
    /// ```
    pub fn from_toml_file_with_server<T: DeserializeOwned>(
        path: impl AsRef<Path>,
    ) -> Result<(Self, T), ConfigErrors> {
        file::load_with_server(path.as_ref(), std::env::vars_os())
    }

    /// The `[server]` table as in [`Self::from_toml_file_with_server`], of a configuration that was read
    /// before.
    ///
    /// # Errors
    /// Every value that does not fit `T`, and every unknown key.
    ///
    /// # Examples
    /// See [`NodeConfig::from_toml_file_with_server`].
    pub fn server_section<T: DeserializeOwned>(&self) -> Result<T, ConfigErrors> {
        file::read_server(&self.server, Findings::with_variables(self.variables.clone()))
    }

    /// The configuration in force as a TOML file that says the same: every key, defaults included, with
    /// `server` as its `[server]` table. A comment names the variable that set a key.
    ///
    /// # Examples
    /// See [`NodeConfig::from_toml_file_with_server`].
    pub fn to_toml<T: Serialize>(&self, server: &T) -> String {
        print::print(self, &self.variables, server)
    }

    /// What every node of the cluster says alike.
    pub fn cluster(&self) -> &ClusterConfig {
        &self.cluster
    }

    /// Whether the configuration names no other node: it lists only this one, and has no `join`. With an empty data
    /// directory such a node bootstraps a new cluster, unless members of an existing one call it within two seconds.
    /// False with [`ClusterConfig::explicit_bootstrap`].
    pub fn would_bootstrap(&self) -> bool {
        self.cluster.is_alone() && !self.cluster.explicit_bootstrap()
    }

    /// This node; one of the cluster's.
    pub fn node_id(&self) -> NodeId {
        self.node_id
    }

    /// The directory that holds everything this node persists; no other node may share it.
    pub fn data_dir(&self) -> &Path {
        &self.data_dir
    }

    /// The address that the QUIC endpoint binds.
    pub fn listen(&self) -> SocketAddr {
        self.listen
    }

    /// Where this node's certificate and key are.
    pub fn tls(&self) -> &TlsPaths {
        &self.tls
    }

    /// Between two polls of the files of [`NodeConfig::tls`]. What has changed is used once two polls
    /// agree on it. 100 ms to 1 h. Default 5 s: a poll reads a few kilobytes.
    pub fn tls_reload_interval(&self) -> Duration {
        self.tls_reload_interval
    }

    /// How proposals are gathered into entries.
    pub fn batching(&self) -> &BatchingConfig {
        &self.batching
    }

    /// Which batches are compressed.
    pub fn compression(&self) -> &CompressionConfig {
        &self.compression
    }

    /// Limits on work and retention.
    pub fn limits(&self) -> &LimitsConfig {
        &self.limits
    }

    /// Sizes on disk.
    pub fn storage(&self) -> &StorageConfig {
        &self.storage
    }

    /// The same, with logs that leave most of a disk of this many bytes to the state.
    pub(crate) fn fitted_to(mut self, disk_bytes: u64) -> Self {
        self.storage.journal_bytes_max = self.storage.journal_bytes_max.min(disk_bytes / 8);
        self.limits.catch_up_bytes = self.limits.catch_up_bytes.min(disk_bytes / 32);
        self
    }

    /// Threads.
    pub fn threads(&self) -> &ThreadsConfig {
        &self.threads
    }

    /// Where this node is, and its weight.
    pub fn labels(&self) -> &NodeLabels {
        &self.labels
    }

    /// When a replica counts as in sync.
    pub fn in_sync(&self) -> &InSyncConfig {
        &self.in_sync
    }

    /// How often replicas are compared.
    pub fn compare(&self) -> &CompareConfig {
        &self.compare
    }

    /// How the cluster repairs and balances itself.
    pub fn balance(&self) -> &BalanceConfig {
        &self.balance
    }

    /// The same, for a node into which faults can be injected ([`crate::chaos`]): its clock, stores
    /// and transport are wrapped, which costs a little even without a fault. Said in code alone: no
    /// file and no variable of the environment enables it.
    ///
    /// # Examples
    /// See [`Chaos::inject`](crate::chaos::Chaos::inject).
    #[must_use]
    pub fn with_chaos(mut self) -> Self {
        self.has_chaos = true;
        self
    }

    /// The same, for a node that tells `sink` of sampled proposals ([`crate::GroupHandle::with_trace`])
    /// whose batches it led, when they have ended. Default: nothing is reported.
    ///
    /// # Examples
    /// ```
    /// # use std::sync::Arc;
    /// # use polyraft::NodeConfig;
    /// # async fn run() -> Result<(), Box<dyn std::error::Error>> {
    /// # #[derive(Debug)] struct SlowStages;
    /// # impl polyraft::TraceSink for SlowStages { fn ended(&self, _: &polyraft::ProposalTrace) {} }
    /// // `SlowStages` implements `TraceSink`.
    /// let sink = Arc::new(SlowStages);
    /// let config = NodeConfig::from_toml_file("node.toml")?.with_trace_sink(sink);
    /// # Ok(()) }
    /// ```
    #[must_use]
    pub fn with_trace_sink(mut self, sink: Arc<dyn TraceSink>) -> Self {
        self.trace_sink = Some(sink);
        self
    }

    /// The receiver of sampled proposals.
    pub fn trace_sink(&self) -> Option<&Arc<dyn TraceSink>> {
        self.trace_sink.as_ref()
    }

    /// Whether faults can be injected; by default not.
    pub fn has_chaos(&self) -> bool {
        self.has_chaos
    }
}

/// Collects a node's parts; nothing is checked before `build`.
///
/// # Examples
/// The required settings:
///
/// ```
/// # use std::path::Path;
/// # use polyraft::{ClusterConfig, NodeConfig, NodeId, TlsPaths};
/// # async fn run() -> Result<(), Box<dyn std::error::Error>> {
/// let id = NodeId::new(1);
/// let config = NodeConfig::builder()
///     .cluster(ClusterConfig::builder("shop").node(id, "node1.example.com:7400"))
///     .node_id(id)
///     .data_dir("/var/lib/shop")
///     .listen("0.0.0.0:7400".parse()?)
///     .tls(TlsPaths::in_dir(Path::new("/etc/shop"), id).with_crl("/etc/shop/crl.pem"))
///     .build()?; // The error lists every broken rule.
/// # Ok(()) }
/// ```
#[derive(Debug, Clone, Default)]
pub struct NodeConfigBuilder {
    pub(crate) cluster: ClusterConfigBuilder,
    pub(crate) node_id: Option<NodeId>,
    pub(crate) data_dir: Option<PathBuf>,
    pub(crate) listen: Option<SocketAddr>,
    pub(crate) tls_ca: Option<PathBuf>,
    pub(crate) tls_cert: Option<PathBuf>,
    pub(crate) tls_key: Option<PathBuf>,
    pub(crate) tls_crl: Option<PathBuf>,
    pub(crate) tls_reload_interval: Option<Duration>,
    pub(crate) batching: BatchingConfig,
    pub(crate) compression: CompressionConfig,
    pub(crate) limits: LimitsConfig,
    pub(crate) memory_bytes: Option<u64>,
    pub(crate) datagram_bytes_max: Option<u16>,
    pub(crate) storage: StorageConfig,
    pub(crate) threads: ThreadsConfig,
    pub(crate) labels: NodeLabels,
    pub(crate) in_sync: InSyncConfig,
    pub(crate) compare: CompareConfig,
    pub(crate) balance: BalanceConfig,
    pub(crate) server: Option<Value>,
    /// Key → the environment variable that set it.
    pub(crate) variables: BTreeMap<String, String>,
}

impl NodeConfigBuilder {
    /// Limits that are hit within ten entries, for tests of what happens at them. Call it before the
    /// setters that it should not undo.
    #[must_use]
    pub fn tiny(mut self) -> Self {
        self.batching = BatchingConfig::tiny();
        self.limits = LimitsConfig::tiny();
        self.storage = StorageConfig::tiny();
        self.threads = ThreadsConfig::tiny();
        self
    }

    /// The cluster; required.
    #[must_use]
    pub fn cluster(mut self, cluster: ClusterConfigBuilder) -> Self {
        self.cluster = cluster;
        self
    }

    /// Which of the cluster's nodes this is; required.
    #[must_use]
    pub fn node_id(mut self, node: NodeId) -> Self {
        self.node_id = Some(node);
        self
    }

    /// Where to keep everything persistent; required.
    #[must_use]
    pub fn data_dir(mut self, dir: impl Into<PathBuf>) -> Self {
        self.data_dir = Some(dir.into());
        self
    }

    /// The address that the QUIC endpoint binds; required.
    #[must_use]
    pub fn listen(mut self, address: SocketAddr) -> Self {
        self.listen = Some(address);
        self
    }

    /// Where the certificate and key are; required.
    #[must_use]
    pub fn tls(mut self, paths: TlsPaths) -> Self {
        self.tls_ca = Some(paths.ca);
        self.tls_cert = Some(paths.cert);
        self.tls_key = Some(paths.key);
        self.tls_crl = paths.crl;
        self
    }

    /// Replaces the time between two polls of the certificate files; see
    /// [`NodeConfig::tls_reload_interval`].
    #[must_use]
    pub fn tls_reload_interval(mut self, interval: Duration) -> Self {
        self.tls_reload_interval = Some(interval);
        self
    }

    /// Replaces the compression; by default there is none.
    ///
    /// # Examples
    /// See [`NodeConfigBuilder::limits`].
    #[must_use]
    pub fn compression(mut self, compression: CompressionConfig) -> Self {
        self.compression = compression;
        self
    }

    /// Replaces the batching.
    ///
    /// # Examples
    /// See [`NodeConfigBuilder::limits`].
    #[must_use]
    pub fn batching(mut self, batching: BatchingConfig) -> Self {
        self.batching = batching;
        self
    }

    /// Replaces the limits.
    ///
    /// # Examples
    /// ```
    /// # use std::time::Duration;
    /// # use polyraft::{BatchingPreset, Codec, CompressionConfig, LimitsConfig, StorageConfig, ThreadsConfig};
    /// # async fn run(builder: polyraft::NodeConfigBuilder) -> Result<(), Box<dyn std::error::Error>> {
    /// let config = builder
    ///     .limits(LimitsConfig { proposal_deadline: Duration::from_secs(2), ..LimitsConfig::default() })
    ///     .storage(StorageConfig { state_map_bytes: 1 << 40, ..StorageConfig::default() })
    ///     .threads(ThreadsConfig { shards: Some(4), ..ThreadsConfig::default() })
    ///     .batching(BatchingPreset::Balanced.batching())
    ///     .compression(CompressionConfig { codec: Codec::Lz4, ..CompressionConfig::default() })
    ///     .build()?;
    /// # Ok(()) }
    /// ```
    #[must_use]
    pub fn limits(mut self, limits: LimitsConfig) -> Self {
        self.limits = limits;
        self
    }

    /// Replaces the sizes on disk.
    ///
    /// # Examples
    /// See [`NodeConfigBuilder::limits`].
    #[must_use]
    pub fn storage(mut self, storage: StorageConfig) -> Self {
        self.storage = storage;
        self
    }

    /// Replaces the threads.
    ///
    /// # Examples
    /// See [`NodeConfigBuilder::limits`].
    #[must_use]
    pub fn threads(mut self, threads: ThreadsConfig) -> Self {
        self.threads = threads;
        self
    }

    /// Says where this node is. By default it has no labels, and the weight 100.
    ///
    /// # Examples
    /// ```
    /// # use polyraft::{BalanceConfig, InSyncConfig, Measure, NodeLabels};
    /// # async fn run(builder: polyraft::NodeConfigBuilder) -> Result<(), Box<dyn std::error::Error>> {
    /// let mut labels = NodeLabels::default();
    /// labels.zone = "fra-a".into();
    /// let mut in_sync = InSyncConfig::default();
    /// in_sync.lag_entries_max = 1_000;
    /// let mut balance = BalanceConfig::default();
    /// balance.by = Measure::Bytes;
    /// let config = builder.labels(labels).in_sync(in_sync).balance(balance).build()?;
    /// # Ok(()) }
    /// ```
    #[must_use]
    pub fn labels(mut self, labels: NodeLabels) -> Self {
        self.labels = labels;
        self
    }

    /// Replaces the limits within which a replica is in sync. `lag_time_max` is 100 ms to 24 h.
    ///
    /// # Examples
    /// See [`NodeConfigBuilder::labels`].
    #[must_use]
    pub fn in_sync(mut self, in_sync: InSyncConfig) -> Self {
        self.in_sync = in_sync;
        self
    }

    /// Replaces how often the replicas of the groups that this node leads are compared.
    ///
    /// # Examples
    /// ```
    /// # fn run(builder: polyraft::NodeConfigBuilder) -> Result<(), Box<dyn std::error::Error>> {
    /// let mut compare = polyraft::CompareConfig::default();
    /// compare.interval = std::time::Duration::ZERO; // never in the background
    /// let config = builder.compare(compare).build()?;
    /// # Ok(()) }
    /// ```
    #[must_use]
    pub fn compare(mut self, compare: CompareConfig) -> Self {
        self.compare = compare;
        self
    }

    /// Replaces the balancer's settings. `interval` is 100 ms to 24 h, and the other times are at most 365 days.
    /// `replace_after` is at least 1 s, and `bytes_per_second` at least 64 KiB.
    ///
    /// # Examples
    /// See [`NodeConfigBuilder::labels`].
    #[must_use]
    pub fn balance(mut self, balance: BalanceConfig) -> Self {
        self.balance = balance;
        self
    }

    /// Checks everything.
    ///
    /// # Errors
    /// Every rule that is broken, with the values on both sides of it.
    pub fn build(self) -> Result<NodeConfig, ConfigErrors> {
        let mut findings = Findings::default();
        self.check(&mut findings);
        match findings.into_errors() {
            Some(errors) => Err(errors),
            None => Ok(self.finish()),
        }
    }

    /// Records every rule that is broken.
    pub(crate) fn check(&self, findings: &mut Findings) {
        self.cluster.check(findings);
        for (key, is_given) in [
            ("node_id", self.node_id.is_some()),
            ("data_dir", self.data_dir.is_some()),
            ("listen", self.listen.is_some()),
            ("tls.ca", self.tls_ca.is_some()),
            ("tls.cert", self.tls_cert.is_some()),
            ("tls.key", self.tls_key.is_some()),
        ] {
            if !is_given {
                findings.missing(key);
            }
        }
        for (key, path) in [
            ("tls.ca", &self.tls_ca),
            ("tls.cert", &self.tls_cert),
            ("tls.key", &self.tls_key),
            ("tls.crl", &self.tls_crl),
        ] {
            // Its text in the place of its path: a key, perhaps, which no message may show.
            let is_text = path.as_ref().is_some_and(|path| is_content(&path.to_string_lossy()));
            findings.require(!is_text, key, NOT_SHOWN, "must name a file, not hold its text");
        }
        if let Some(node) = self.node_id {
            let known = self.cluster.nodes.iter().any(|peer| peer.node == node);
            findings.require(known, "node_id", node, "is not in cluster.nodes");
        }
        if let Some(interval) = self.tls_reload_interval {
            findings.require(
                (RELOAD_INTERVAL_MIN..=RELOAD_INTERVAL_MAX).contains(&interval),
                "tls.reload_interval",
                humantime::format_duration(interval),
                "must be 100 ms to 1 h",
            );
        }
        self.batching.check(findings);
        self.limits.check(findings);
        memory::check(self.memory_bytes, findings);
        datagrams::check(self.datagram_bytes_max, findings);
        self.storage.check(&self.limits, findings);
        self.threads.check(findings);
        placement::check_labels(&self.labels, findings);
        placement::check_in_sync(&self.in_sync, findings);
        placement::check_compare(&self.compare, findings);
        placement::check_balance(&self.balance, findings);
        let groups = self.cluster.groups.len();
        findings.relate(
            groups <= self.limits.groups_max,
            ("limits.groups_max", self.limits.groups_max),
            "must be at least the number of",
            ("cluster.groups", groups),
        );
    }

    /// The embedder's table.
    pub(crate) fn server(&self) -> Value {
        self.server.clone().unwrap_or_else(|| Table::new().into())
    }

    /// Builds what was checked.
    pub(crate) fn finish(self) -> NodeConfig {
        const REPORTED: &str = "check() reports every required key that is missing";
        NodeConfig {
            server: self.server(),
            variables: self.variables,
            cluster: self.cluster.finish(),
            node_id: self.node_id.expect(REPORTED),
            data_dir: self.data_dir.expect(REPORTED),
            listen: self.listen.expect(REPORTED),
            tls: TlsPaths {
                ca: self.tls_ca.expect(REPORTED),
                cert: self.tls_cert.expect(REPORTED),
                key: self.tls_key.expect(REPORTED),
                crl: self.tls_crl,
            },
            tls_reload_interval: self.tls_reload_interval.unwrap_or(RELOAD_INTERVAL),
            batching: self.batching,
            compression: self.compression,
            limits: self.limits,
            memory_bytes: self.memory_bytes,
            control_group_bytes: memory::control_group_bytes(),
            datagram_bytes_max: self.datagram_bytes_max.unwrap_or(datagrams::BYTES_DEFAULT),
            storage: self.storage,
            threads: self.threads,
            labels: self.labels,
            in_sync: self.in_sync,
            compare: self.compare,
            balance: self.balance,
            has_chaos: false,
            machines: BTreeMap::new(),
            trace_sink: None,
        }
    }
}

#[cfg(test)]
mod tests {
    use polyraft_core::ids::GroupId;

    use super::*;
    use crate::config::cluster::GroupSpec;

    fn good() -> NodeConfigBuilder {
        let cluster = ClusterConfig::builder("demo").node(NodeId::new(1), "127.0.0.1:7400");
        NodeConfig::builder()
            .cluster(cluster)
            .node_id(NodeId::new(1))
            .data_dir("data")
            .listen("127.0.0.1:7400".parse().unwrap())
            .tls(TlsPaths::in_dir(Path::new("certs"), NodeId::new(1)))
    }

    #[test]
    fn defaults_build() {
        let config = good().build().unwrap();
        assert_eq!(config.limits().groups_max, 20_000);
        assert_eq!(config.tls().key, Path::new("certs/node-1.key"));
        assert_eq!(config.cluster().effective_timing().heartbeat_ticks, 5);
    }

    /// Goal: `tiny` really is: each limit is met by ten small entries.
    #[test]
    fn tiny_limits_are_hit_within_ten_entries() {
        let config = good().tiny().build().unwrap();
        let entry_bytes = 1 << 10;
        assert!(config.batching().commands_max < 10 && config.batching().queue_commands_max < 10);
        assert!(config.batching().bytes_max < 10 * entry_bytes);
        assert!(config.batching().queue_bytes_max < 10 * entry_bytes);
        assert!(config.limits().groups_max < 10 && config.limits().catch_up_entries < 10);
        assert!(config.limits().catch_up_bytes < 10 * entry_bytes as u64);
        assert!(config.storage().journal_bytes_max < 10 * entry_bytes as u64);
    }

    #[test]
    fn an_empty_builder_reports_every_required_key() {
        let text = NodeConfig::builder().build().unwrap_err().to_string();
        for key in [
            "cluster.name",
            "cluster.nodes",
            "node_id",
            "data_dir",
            "listen",
            "tls.ca",
            "tls.cert",
            "tls.key",
        ] {
            assert!(text.contains(&format!("{key}: required, but missing")), "{key}: {text}");
        }
    }

    /// Goal: a key in the place of its path is refused, and not shown.
    #[test]
    fn a_path_is_not_the_text_of_a_key() {
        for key in [
            "-----BEGIN PRIVATE KEY-----\nMC4CAQAw\n-----END PRIVATE KEY-----\n",
            "MC4CAQAwBQYDK2VwBCIEIJ1hsZ3v/VpguoRK9JLsLMREScVpezJpGXA7rAMcrn9g",
        ] {
            let paths = TlsPaths::in_dir(Path::new("."), NodeId::new(1));
            let error = good().tls(TlsPaths { key: key.into(), ..paths }).build().unwrap_err();
            let shown = format!("{error} {error:?}");
            assert!(shown.contains("tls.key") && shown.contains("must name a file"), "{shown}");
            assert!(!shown.contains("MC4CAQAw"), "{shown}");
        }
    }

    #[test]
    fn a_long_interval_names_the_timeout_that_must_follow() {
        let mut balance = BalanceConfig::default();
        balance.interval = Duration::from_secs(600);
        let text = good().balance(balance).build().unwrap_err().to_string();
        let wanted = "balance.move_timeout = 5m: must be at least twice balance.interval = 10m";
        assert!(text.contains(wanted), "{text}");
    }

    #[test]
    fn parts_that_disagree_are_reported_together() {
        let cluster = ClusterConfig::builder("demo").node(NodeId::new(1), "127.0.0.1:7400");
        let cluster = cluster
            .group(GroupSpec::new(GroupId::new(1), "a"))
            .group(GroupSpec::new(GroupId::new(2), "b"));
        let errors = good()
            .cluster(cluster)
            .node_id(NodeId::new(7))
            .limits(LimitsConfig { groups_max: 1, ..LimitsConfig::default() })
            .build()
            .unwrap_err();
        let text = errors.to_string();
        assert!(text.contains("node_id = 7: is not in cluster.nodes"), "{text}");
        assert!(text.contains("must be at least the number of cluster.groups = 2"), "{text}");
        assert_eq!(errors.as_slice().len(), 2);
    }
}
