//! From a TOML file and the environment to a builder, without stopping at the first error.
//!
//! ```text
//! TOML ─┐
//! env ──┴→ Table ─ConfigTable::get, key by key→ NodeConfigBuilder + findings
//!            └ [server] ─section→ a type of the embedder's + findings
//! ```

use std::ffi::OsString;
use std::path::Path;

use polyraft_core::cluster::balancer::BalanceConfig;
use polyraft_core::cluster::leadership::InSyncConfig;
use polyraft_core::cluster::placement::NodeLabels;
use polyraft_core::ids::{GroupId, NodeId};
use polyraft_core::maintenance::comparison::CompareConfig;
use polyraft_core::ports::PeerAddress;
use polyraft_core::proposals::compression::CompressionConfig;
use serde::de::DeserializeOwned;
use toml::{Table, Value};

use crate::config::batching::{BatchingConfig, BatchingPreset};
use crate::config::cluster::{ClusterConfigBuilder, GroupSpec};
use crate::config::error::{ConfigError, ConfigErrors, Findings};
use crate::config::limits::{LimitsConfig, StorageConfig, ThreadsConfig};
use crate::config::placement::INTERVAL_MAX;
use crate::config::profile::{Profile, TimingConfig};
use crate::config::table::{ByteSize, ConfigTable};
use crate::config::{NodeConfig, NodeConfigBuilder, section, text_file, variables};

const BATCHING: &str = "batching";
/// The table that belongs to the embedder.
const SERVER: &str = "server";

/// Reads the file at `path` with `vars` laid over it.
pub(crate) fn load(
    path: &Path,
    vars: impl Iterator<Item = (OsString, OsString)>,
) -> Result<NodeConfig, ConfigErrors> {
    parse(&read_text(path)?, path, vars)
}

/// As [`load`], with `[server]` as a `T`.
pub(crate) fn load_with_server<T: DeserializeOwned>(
    path: &Path,
    vars: impl Iterator<Item = (OsString, OsString)>,
) -> Result<(NodeConfig, T), ConfigErrors> {
    let (builder, mut findings) = read(&read_text(path)?, path, vars)?;
    let server = section::read(SERVER, &builder.server(), &mut findings);
    let server = findings.into_result(server)?;
    Ok((builder.finish(), server))
}

/// As [`load`], from the text of a file.
pub(crate) fn parse(
    text: &str,
    path: &Path,
    vars: impl Iterator<Item = (OsString, OsString)>,
) -> Result<NodeConfig, ConfigErrors> {
    let (builder, findings) = read(text, path, vars)?;
    findings.into_errors().map_or_else(|| Ok(builder.finish()), Err)
}

/// The `[server]` table of a configuration as a `T`.
pub(crate) fn read_server<T: DeserializeOwned>(
    server: &Value,
    mut findings: Findings,
) -> Result<T, ConfigErrors> {
    let read = section::read(SERVER, server, &mut findings);
    findings.into_result(read)
}

fn read_text(path: &Path) -> Result<String, ConfigError> {
    text_file::read(path).map_err(|source| ConfigError::File { path: path.into(), source })
}

/// Reads and checks everything but `[server]`.
fn read(
    text: &str,
    path: &Path,
    vars: impl Iterator<Item = (OsString, OsString)>,
) -> Result<(NodeConfigBuilder, Findings), ConfigError> {
    let mut findings = Findings::default();
    let mut root = section::parse(text, path)?;
    variables::overlay(&mut root, vars, &mut findings);
    let mut builder = read_node(&root, &mut findings);
    builder.variables.clone_from(findings.variables());
    builder.check(&mut findings);
    Ok((builder, findings))
}

/// Reads every top-level key.
fn read_node(root: &Table, findings: &mut Findings) -> NodeConfigBuilder {
    let mut table = ConfigTable::root(root);
    let mut tls = table.table("tls", findings);
    let mut limits = table.table("limits", findings);
    let storage = table.table("storage", findings);
    let builder = NodeConfigBuilder {
        cluster: read_cluster(table.table("cluster", findings), findings),
        node_id: table.get("node_id", findings),
        data_dir: table.get("data_dir", findings),
        listen: table.get("listen", findings),
        tls_ca: tls.get("ca", findings),
        tls_cert: tls.get("cert", findings),
        tls_key: tls.get("key", findings),
        tls_crl: tls.get("crl", findings),
        tls_reload_interval: tls.get("reload_interval", findings),
        batching: read_batching(table.table(BATCHING, findings), None, findings),
        compression: read_compression(table.table("compression", findings), findings),
        memory_bytes: limits.get("memory_bytes", findings).map(|ByteSize(bytes)| bytes),
        datagram_bytes_max: limits.get("datagram_bytes_max", findings),
        limits: read_limits(limits, findings),
        storage: read_storage(storage, findings),
        threads: read_threads(table.table("threads", findings), findings),
        labels: read_labels(table.table("labels", findings), findings),
        in_sync: read_in_sync(table.table("in_sync", findings), findings),
        balance: read_balance(table.table("balance", findings), findings),
        compare: read_compare(table.table("compare", findings), findings),
        server: table.take(SERVER).cloned(),
        ..NodeConfigBuilder::default()
    };
    tls.refuse_the_rest(findings);
    table.refuse_the_rest(findings);
    builder
}

/// Reads `[cluster]`.
fn read_cluster(mut table: ConfigTable<'_>, findings: &mut Findings) -> ClusterConfigBuilder {
    let mut builder = ClusterConfigBuilder {
        name: table.get("name", findings),
        join: table.get("join", findings).unwrap_or_default(),
        profile: table.get("profile", findings).unwrap_or_default(),
        explicit_bootstrap: table.get("explicit_bootstrap", findings).unwrap_or_default(),
        hold_version: table.get("hold_version", findings),
        read_leases: table.get("read_leases", findings),
        ..ClusterConfigBuilder::default()
    };
    builder.timing = Some(read_timing(builder.profile, table.table("timing", findings), findings));
    for mut node in table.tables("nodes", findings) {
        let id = node.require("id", findings).unwrap_or_default();
        let address: String = node.require("address", findings).unwrap_or_default();
        builder.nodes.push(PeerAddress { node: id, address });
        node.refuse_the_rest(findings);
    }
    for mut group in table.tables("groups", findings) {
        let id: GroupId = group.require("id", findings).unwrap_or_default();
        let name: String = group.require("name", findings).unwrap_or_default();
        let nodes: Vec<NodeId> = group.get("nodes", findings).unwrap_or_default();
        builder.groups.push(GroupSpec::new(id, name).on(nodes));
        group.refuse_the_rest(findings);
    }
    table.refuse_the_rest(findings);
    builder
}

/// Reads `[cluster.timing]` over the profile's.
fn read_timing(
    profile: Profile,
    mut table: ConfigTable<'_>,
    findings: &mut Findings,
) -> TimingConfig {
    let mut timing = profile.timing();
    table.set("tick", &mut timing.tick, findings);
    table.set("heartbeat_interval", &mut timing.heartbeat_interval, findings);
    table.set("election_timeout", &mut timing.election_timeout, findings);
    table.refuse_the_rest(findings);
    timing
}

/// `batching` with what `lines` say, as they would stand in `[batching]`.
pub(crate) fn change_batching(
    batching: BatchingConfig,
    lines: &str,
) -> Result<BatchingConfig, ConfigErrors> {
    let lines = section::parse(lines, Path::new("[batching]"))?;
    let mut findings = Findings::default();
    let root = Table::from_iter([(BATCHING.to_owned(), Value::Table(lines))]);
    let table = ConfigTable::root(&root).table(BATCHING, &mut findings);
    let changed = read_batching(table, Some(batching), &mut findings);
    changed.check(&mut findings);
    findings.into_result(Some(changed))
}

/// Reads `[batching]` over its preset's, or over `present` if it names none.
fn read_batching(
    mut table: ConfigTable<'_>,
    present: Option<BatchingConfig>,
    findings: &mut Findings,
) -> BatchingConfig {
    let preset: Option<BatchingPreset> = table.get("preset", findings);
    let preset = preset.map(BatchingPreset::batching);
    let mut batching = preset.or(present).unwrap_or_default();
    table.set("enabled", &mut batching.enabled, findings);
    table.set("commands_max", &mut batching.commands_max, findings);
    table.set_bytes("bytes_max", &mut batching.bytes_max, findings);
    table.set("linger", &mut batching.linger, findings);
    table.set("in_flight_max", &mut batching.in_flight_max, findings);
    table.set("queue_commands_max", &mut batching.queue_commands_max, findings);
    table.set_bytes("queue_bytes_max", &mut batching.queue_bytes_max, findings);
    table.refuse_the_rest(findings);
    batching
}

/// Reads `[compression]`.
fn read_compression(mut table: ConfigTable<'_>, findings: &mut Findings) -> CompressionConfig {
    let mut compression = CompressionConfig::default();
    table.set("codec", &mut compression.codec, findings);
    table.set_bytes("bytes_min", &mut compression.bytes_min, findings);
    table.refuse_the_rest(findings);
    compression
}

/// Reads `[limits]`.
fn read_limits(mut table: ConfigTable<'_>, findings: &mut Findings) -> LimitsConfig {
    let mut limits = LimitsConfig::default();
    table.set("groups_max", &mut limits.groups_max, findings);
    table.set("proposal_deadline", &mut limits.proposal_deadline, findings);
    table.set("catch_up_entries", &mut limits.catch_up_entries, findings);
    table.set_bytes("catch_up_bytes", &mut limits.catch_up_bytes, findings);
    table.refuse_the_rest(findings);
    limits
}

/// Reads `[storage]`.
fn read_storage(mut table: ConfigTable<'_>, findings: &mut Findings) -> StorageConfig {
    let mut storage = StorageConfig::default();
    table.set_bytes("log_map_bytes", &mut storage.log_map_bytes, findings);
    table.set_bytes("state_map_bytes", &mut storage.state_map_bytes, findings);
    table.set_bytes("journal_bytes_max", &mut storage.journal_bytes_max, findings);
    table.refuse_the_rest(findings);
    storage
}

/// Reads `[threads]`.
fn read_threads(mut table: ConfigTable<'_>, findings: &mut Findings) -> ThreadsConfig {
    let threads = ThreadsConfig {
        shards: table.get("shards", findings),
        apply_workers: table.get("apply_workers", findings),
    };
    table.refuse_the_rest(findings);
    threads
}

/// Reads `[labels]`.
fn read_labels(mut table: ConfigTable<'_>, findings: &mut Findings) -> NodeLabels {
    let mut labels = NodeLabels::default();
    table.set("region", &mut labels.region, findings);
    table.set("datacenter", &mut labels.datacenter, findings);
    table.set("zone", &mut labels.zone, findings);
    table.set("rack", &mut labels.rack, findings);
    table.set("weight", &mut labels.weight, findings);
    table.refuse_the_rest(findings);
    labels
}

/// Reads `[compare]`.
fn read_compare(mut table: ConfigTable<'_>, findings: &mut Findings) -> CompareConfig {
    let mut compare = CompareConfig::default();
    table.set("interval", &mut compare.interval, findings);
    table.set_bytes("bytes_per_second", &mut compare.bytes_per_second, findings);
    table.refuse_the_rest(findings);
    compare
}

/// Reads `[in_sync]`.
fn read_in_sync(mut table: ConfigTable<'_>, findings: &mut Findings) -> InSyncConfig {
    let mut in_sync = InSyncConfig::default();
    table.set("lag_entries_max", &mut in_sync.lag_entries_max, findings);
    table.set("lag_time_max", &mut in_sync.lag_time_max, findings);
    table.refuse_the_rest(findings);
    in_sync
}

/// Reads `[balance]`.
fn read_balance(mut table: ConfigTable<'_>, findings: &mut Findings) -> BalanceConfig {
    let mut balance = BalanceConfig::default();
    table.set("by", &mut balance.by, findings);
    table.set("interval", &mut balance.interval, findings);
    table.set("replace_after", &mut balance.replace_after, findings);
    table.set("check_disk", &mut balance.check_disk, findings);
    table.set("leader_delay", &mut balance.leader_delay, findings);
    table.set("moves_max", &mut balance.moves_max, findings);
    // The default follows a long interval, so that no error names a key that nobody wrote.
    balance.move_timeout = balance.move_timeout.max(balance.interval.min(INTERVAL_MAX) * 2);
    table.set("move_timeout", &mut balance.move_timeout, findings);
    table.set_bytes("bytes_per_second", &mut balance.bytes_per_second, findings);
    table.refuse_the_rest(findings);
    balance
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use polyraft_core::cluster::planner::Measure;

    use super::*;

    const GOOD: &str = r#"
        node_id = 1
        data_dir = "data"
        listen = "127.0.0.1:7400"
        [tls]
        ca = "ca.pem"
        cert = "node-1.pem"
        key = "node-1.key"
        [cluster]
        name = "demo"
        profile = "wan"
        nodes = [{ id = 1, address = "127.0.0.1:7400" }, { id = 2, address = "127.0.0.1:7401" }]
        [cluster.timing]
        tick = "25ms"
        [[cluster.groups]]
        id = 1
        name = "default"
        [batching]
        preset = "balanced"
        bytes_max = "512KiB"
        [server]
        client_listen = "127.0.0.1:2379"
    "#;

    #[derive(Debug, serde::Deserialize)]
    struct Server {
        client_listen: String,
        #[serde(default)]
        keyspaces: u32,
    }

    fn load_text(text: &str, vars: &[(&str, &str)]) -> Result<NodeConfig, ConfigErrors> {
        let vars = vars.iter().map(|(name, value)| (name.into(), value.into()));
        parse(text, Path::new("node.toml"), vars)
    }

    #[test]
    fn a_file_is_read_with_presets_and_overrides() {
        let config = load_text(GOOD, &[]).unwrap();
        assert_eq!(config.cluster().timing().tick, Duration::from_millis(25));
        assert_eq!(config.cluster().timing().election_timeout, Duration::from_secs(3));
        assert_eq!(config.batching().commands_max, 1_000);
        assert_eq!(config.batching().bytes_max, 512 << 10);
        assert_eq!(config.cluster().groups()[0].nodes(), [NodeId::new(1), NodeId::new(2)]);
        let server: Server = config.server_section().unwrap();
        assert_eq!((server.client_listen.as_str(), server.keyspaces), ("127.0.0.1:2379", 0));
    }

    #[test]
    fn placement_settings_are_read_and_printed() {
        let tables = r#"
            labels = { region = "", datacenter = "fra", rack = 3, weight = 10000 }
            in_sync = { lag_entries_max = 1, lag_time_max = "2s" }
            balance = { by = "Load", interval = "1s", replace_after = "3s", leader_delay = "0s" }
        "#;
        let vars = [
            ("POLYRAFT_LABELS__ZONE", "07"),
            ("POLYRAFT_BALANCE", "{moves_max=64, move_timeout=2s, bytes_per_second=1MiB}"),
        ];
        let read = load_text(&format!("{tables}{GOOD}"), &vars).unwrap();
        let printed = load_text(&read.to_toml(&Table::new()), &[]).unwrap();
        for config in [read, printed] {
            let NodeLabels { region, datacenter, zone, rack, weight, .. } = config.labels().clone();
            assert_eq!([region, datacenter, zone, rack], ["", "fra", "07", "3"]);
            let (in_sync, it) = (config.in_sync(), config.balance());
            assert_eq!(
                (weight, in_sync.lag_entries_max, in_sync.lag_time_max.as_secs()),
                (10_000, 1, 2)
            );
            let times = [it.interval, it.replace_after, it.leader_delay, it.move_timeout];
            assert_eq!(times, [1, 3, 0, 2].map(Duration::from_secs));
            assert_eq!((it.by, it.moves_max, it.bytes_per_second), (Measure::Load, 64, 1 << 20));
        }
    }

    #[test]
    fn the_default_move_timeout_follows_a_long_interval() {
        for (interval, seconds) in [("1s", 300), ("10m", 1_200)] {
            let config = load_text(GOOD, &[("POLYRAFT_BALANCE__INTERVAL", interval)]).unwrap();
            assert_eq!(config.balance().move_timeout.as_secs(), seconds);
        }
    }

    #[test]
    fn a_bad_placement_setting_is_one_error_with_its_rule() {
        for (key, value, wanted) in [
            ("labels.room", "a", "the labels are region, datacenter, zone, rack and weight"),
            ("labels.datacentre", "a", "did you mean labels.datacenter?"),
            ("labels.zone", "eu west", "= eu west: must be up to 63 ASCII"),
            ("labels.rack", "r".repeat(64).as_str(), "must be up to 63 ASCII"),
            ("labels.weight", "0", "= 0: must be 1 to 10000"),
            ("labels.weight", "10001", "must be 1 to 10000"),
            ("compare.interval", "10ms", "must be 0s, or 1s to 365d"),
            ("in_sync.lag_entries_max", "0", "must be at least 1"),
            ("in_sync.lag_time_max", "0s", "must be 100ms to 24h"),
            ("balance.by", "size", "expected count, bytes or load"),
            ("balance.interval", "0s", "must be 100ms to 24h"),
            ("balance.interval", "10000000000000000000s", "must be 100ms to 24h"),
            ("balance.replace_after", "0s", "must be 1s to 365d"),
            ("balance.leader_delay", "366d", "must be at most 365d"),
            ("balance.moves_max", "65", "must be 1 to 64"),
            ("balance.move_timeout", "119s", "must be at least twice balance.interval = 1m"),
            ("balance.bytes_per_second", "64", "must be at least 64KiB"),
        ] {
            let errors = load_text(&format!("{key} = {value:?}{GOOD}"), &[]).unwrap_err();
            let text = errors.to_string();
            assert!(text.contains(key) && text.contains(wanted), "{text}");
            assert_eq!(errors.as_slice().len(), 1, "{text}");
        }
    }

    #[test]
    fn the_environment_wins_over_the_file() {
        let vars = [
            ("POLYRAFT_NODE_ID", "2"),
            ("POLYRAFT_CLUSTER__NAME", "7"),
            ("POLYRAFT_CLUSTER__TIMING__TICK", "10ms"),
            ("POLYRAFT_SERVER__KEYSPACES", "12"),
            ("POLYRAFT_CLUSTER__GROUPS", r#"[{id=4, name="four", nodes=[2]}]"#),
            ("HOME", "/root"),
        ];
        let config = load_text(GOOD, &vars).unwrap();
        assert_eq!(config.node_id(), NodeId::new(2));
        assert_eq!(config.cluster().name(), "7");
        assert_eq!(config.cluster().timing().tick, Duration::from_millis(10));
        assert_eq!(config.cluster().groups()[0].nodes(), [NodeId::new(2)]);
        assert_eq!(config.server_section::<Server>().unwrap().keyspaces, 12);
    }

    /// Goal: no value of a variable makes a start panic. Method: an escape before letters of several
    /// bytes, in a string and in none.
    #[test]
    fn escapes_in_the_environment_are_read_or_left() {
        let named = |value| {
            let config = load_text(GOOD, &[("POLYRAFT_CLUSTER__GROUPS", value)])?;
            Ok::<_, ConfigErrors>(config.cluster().groups()[0].name().to_owned())
        };
        assert_eq!(named(r#"[{id=4, name="\u0066\u006fur"}]"#).unwrap(), "four");
        let odd = named(r#"[{id=4, name="\u00fc\u00fc\tü"}]"#).unwrap_err();
        assert!(odd.to_string().contains("= üü\tü:"), "{odd}");
        for broken in [r#"[{id=4, name="ÜÜ\ÜÜ27"}]"#, "\\", "\"\\Ü"] {
            named(broken).unwrap_err();
        }
    }

    /// Goal: EM-5, no finding hides another. Method: one error of each kind, in the file, in nested
    /// tables, in lists and in the environment; every one must be named, and nothing else.
    #[test]
    fn every_error_is_reported_at_once() {
        let broken = r#"
            node_id = "one"
            data_dri = "data"
            listen = "localhost"
            [tls]
            ca = "ca.pem"
            cret = "x"
            [cluster]
            name = "demo"
            nodes = [{ id = 1, address = "127.0.0.1:7400", rack = "a" }, { id = -2 }]
            [cluster.timing]
            tick = 50
            election_timeout = "400ms"
            [batching]
            preset = "fast"
            bytes_max = "1 parsec"
            [storage]
            log_map_bytes = 1000
        "#;
        let vars = [("POLYRAFT_LIMITS__GROUPS_MAX", "0"), ("POLYRAFT_SERVICE_HOST", "10.0.0.1")];
        let errors = load_text(broken, &vars).unwrap_err();
        let text = errors.to_string();
        for wanted in [
            r#"node_id = "one": expected a node id"#,
            "data_dri: unknown key; did you mean data_dir?",
            "data_dir: required, but missing",
            r#"listen = "localhost": expected ip:port"#,
            "tls.cret: unknown key; did you mean tls.cert?",
            "tls.cert: required, but missing",
            "tls.key: required, but missing",
            "cluster.nodes[0].rack: unknown key",
            "cluster.nodes[1].id = -2: expected a node id",
            "cluster.nodes[1].address: required, but missing",
            "cluster.timing.tick = 50: expected a duration",
            "cluster.timing.election_timeout = 400ms: must be 500ms",
            r#"batching.preset = "fast": expected default"#,
            r#"batching.bytes_max = "1 parsec": expected bytes"#,
            "storage.log_map_bytes = 1000: must be a multiple",
            "storage.log_map_bytes = 1000: must be at least twice",
            "limits.groups_max = 0: must be 1 to 1000000 (set by POLYRAFT_LIMITS__GROUPS_MAX)",
            "service_host: unknown key (set by POLYRAFT_SERVICE_HOST)",
        ] {
            assert!(text.contains(wanted), "{wanted} is missing in {text}");
        }
        assert_eq!(errors.as_slice().len(), 18, "{text}");
    }

    /// Goal: a value means the same however it is typed, in the file and in a variable. Method: one spelling
    /// after the other in place of the file's own; each must give the configuration of the first.
    #[test]
    fn every_spelling_of_a_value_is_the_same_value() {
        let printed = |config: NodeConfig| {
            let server: Value = config.server_section().unwrap();
            config.to_toml(&server).lines().map(|l| l.split(" # ").next().unwrap().into()).collect()
        };
        for (key, written, spellings) in [
            ("POLYRAFT_NODE_ID", "node_id = 1", &["1", "\"1\"", " 1 "][..]),
            ("POLYRAFT_CLUSTER__PROFILE", "profile = \"wan\"", &["\"WAN\"", "Wan"]),
            ("POLYRAFT_BATCHING__PRESET", "preset = \"balanced\"", &["\"Balanced\""]),
            ("POLYRAFT_BATCHING__BYTES_MAX", "bytes_max = \"512KiB\"", &["524288", "\"512 ki\""]),
            ("POLYRAFT_CLUSTER__TIMING__TICK", "tick = \"25ms\"", &["\"25MS\"", "\"0.025s\""]),
            ("POLYRAFT_LISTEN", "listen = \"127.0.0.1:7400\"", &["\"localhost:7400\""]),
        ] {
            let wanted: Vec<String> = printed(load_text(GOOD, &[]).unwrap());
            for spelling in spellings {
                let by_variable = load_text(GOOD, &[(key, spelling)]);
                assert_eq!(printed(by_variable.unwrap()), wanted, "{key}={spelling}");
                if spelling.trim().parse::<f64>().is_ok() || spelling.starts_with('"') {
                    let name = written.split(' ').next().unwrap();
                    let text = GOOD.replacen(written, &format!("{name} = {spelling}"), 1);
                    assert_eq!(printed(load_text(&text, &[]).unwrap()), wanted, "{text}");
                }
            }
        }
    }

    #[test]
    fn a_variable_is_a_text_until_its_key_says_otherwise() {
        let vars = [("POLYRAFT_CLUSTER__NAME", "0042"), ("POLYRAFT_SERVER__CLIENT_LISTEN", "0042")];
        let config = load_text(GOOD, &vars).unwrap();
        assert_eq!(config.cluster().name(), "0042");
        assert_eq!(config.server_section::<Server>().unwrap().client_listen, "0042");
    }

    #[test]
    fn an_empty_variable_counts_as_unset() {
        let vars = [("POLYRAFT_TLS__CRL", ""), ("POLYRAFT_CLUSTER__NAME", " ")];
        let config = load_text(GOOD, &vars).unwrap();
        assert_eq!((config.cluster().name(), config.tls().crl.as_deref()), ("demo", None));
    }

    #[test]
    fn a_misspelt_variable_is_named_with_the_likely_one() {
        for (wrong, likely) in [
            ("POLYRAFT_NODEID", "POLYRAFT_NODE_ID"),
            ("POLYRAFT_CLUSTER_NAME", "POLYRAFT_CLUSTER__NAME"),
            ("POLYRAFT_CLUSTER__TIMING__TICKS", "POLYRAFT_CLUSTER__TIMING__TICK"),
            ("POLYRAFT_CLUSTER__TIMING__HEARTBEAT", "POLYRAFT_CLUSTER__TIMING__HEARTBEAT_INTERVAL"),
        ] {
            let told = load_text(GOOD, &[(wrong, "3")]).unwrap_err().to_string();
            let wanted = format!("unknown key (set by {wrong}; did you mean {likely}?)");
            assert!(told.contains(&wanted), "{told}");
        }
    }

    /// Goal: a variable that is not UTF-8 is no other value. Method: as Linux hands it over.
    #[test]
    fn a_variable_that_is_not_utf_8_is_refused_by_name() {
        use std::os::unix::ffi::OsStringExt;
        let vars = [("POLYRAFT_DATA_DIR".into(), OsString::from_vec(b"/srv/z\xfcrich".to_vec()))];
        let told = parse(GOOD, Path::new("x"), vars.into_iter()).unwrap_err().to_string();
        let wanted = r#"data_dir = "/srv/z\xFCrich": expected UTF-8 (set by POLYRAFT_DATA_DIR)"#;
        assert!(told.contains(wanted), "{told}");
    }

    /// Goal: a key in place of its file's name is in no message.
    #[test]
    fn the_content_of_a_file_is_not_quoted() {
        let key = "-----BEGIN PRIVATE KEY----- MIGHAgEAMBMGByq -----END PRIVATE KEY-----";
        let told = load_text(GOOD, &[("POLYRAFT_TLS__KEY", key)]).unwrap_err().to_string();
        assert!(told.contains("tls.key = (not shown): expected a path"), "{told}");
        assert!(told.contains("(set by POLYRAFT_TLS__KEY)") && !told.contains("MIGH"), "{told}");
        let token = "q83vEjRWeJCrze8SNFZ4kKvN7xI0VniQ";
        for variable in ["POLYRAFT_CLUSTER__NAME", "POLYRAFT_LISTEN", "POLYRAFT_NODE_ID"] {
            for secret in [key, token] {
                let told = load_text(GOOD, &[(variable, secret)]).err();
                let told = told.map(|errors| errors.to_string()).unwrap_or_default();
                let is_name = variable.ends_with("NAME") && secret == token;
                assert!(is_name || told.contains(variable), "{told}");
                assert!(!told.contains("MIGH") && !told.contains(token), "{told}");
            }
        }
    }

    #[test]
    fn the_errors_of_the_server_table_come_with_the_others() {
        let text =
            GOOD.replace("node_id = 1", "node_id = 9").replace("[server]", "[server]\na = 1");
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), text).unwrap();
        let vars = [("POLYRAFT_SERVER__KEYSPACES".into(), "many".into())];
        let errors = load_with_server::<Server>(file.path(), vars.into_iter()).unwrap_err();
        let told = errors.to_string();
        for wanted in [
            "node_id = 9: is not in cluster.nodes",
            "server.a: unknown key",
            "server.keyspaces = \"many\": expected u32 (set by POLYRAFT_SERVER__KEYSPACES)",
        ] {
            assert!(told.contains(wanted), "{wanted} is missing in {told}");
        }
    }

    #[test]
    fn a_server_key_that_the_embedder_does_not_know_is_refused() {
        let text = GOOD.replace("[server]", "[server]\ncleint_listen = 1");
        let errors = load_text(&text, &[]).unwrap().server_section::<Server>().unwrap_err();
        assert!(errors.to_string().contains("server.cleint_listen: unknown key"), "{errors}");
        let vars = [("POLYRAFT_SERVER__KEYSPACES", "many")];
        let errors = load_text(GOOD, &vars).unwrap().server_section::<Server>().unwrap_err();
        assert!(matches!(errors.as_slice(), [ConfigError::Section { .. }]), "{errors}");
    }

    #[test]
    fn a_table_of_the_wrong_type_is_one_error() {
        let errors = load_text(GOOD, &[("POLYRAFT_TLS", "off")]).unwrap_err();
        assert_eq!(errors.as_slice().len(), 1, "{errors}");
        assert!(errors.to_string().contains(r#"tls = "off": expected a table"#), "{errors}");
    }

    #[test]
    fn files_that_cannot_be_read_or_parsed_say_so() {
        let absent = load(Path::new("no-such-file.toml"), std::iter::empty()).unwrap_err();
        assert!(matches!(absent.as_slice(), [ConfigError::File { .. }]), "{absent}");
        let told = absent.to_string();
        assert!(told.contains("no-such-file.toml: cannot be read: No such file"), "{told}");
        let syntax = load_text("node_id = ", &[]).unwrap_err();
        assert!(matches!(syntax.as_slice(), [ConfigError::Syntax { .. }]), "{syntax}");
    }

    #[test]
    fn the_example_in_deploy_is_valid() {
        let example = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../deploy/node.example.toml");
        load(&example, std::iter::empty()).unwrap();
    }
}
