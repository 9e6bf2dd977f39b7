//! The configuration in force, as a TOML file that says the same.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::path::Path;
use std::time::Duration;

use polyraft_core::cluster::balancer::BalanceConfig;
use polyraft_core::cluster::leadership::InSyncConfig;
use polyraft_core::cluster::placement::NodeLabels;
use polyraft_core::proposals::compression::CompressionConfig;
use serde::Serialize;
use toml::{Table, Value};

use crate::config::NodeConfig;
use crate::config::batching::BatchingConfig;
use crate::config::cluster::ClusterConfig;
use crate::config::error::is_within;
use crate::config::limits::StorageConfig;
use crate::config::placement::MEASURES;
use crate::config::section::join;

/// Prints every key of `config`, with `server` as its table of that name. `variables` have set keys.
pub(crate) fn print<T: Serialize>(
    config: &NodeConfig,
    variables: &BTreeMap<String, String>,
    server: &T,
) -> String {
    let threads = config.threads();
    let root = table([
        ("node_id", number(config.node_id().get())),
        ("data_dir", path(config.data_dir())),
        ("listen", text(config.listen())),
        ("tls", tls(config)),
        ("cluster", cluster(config.cluster())),
        ("batching", batching(config.batching())),
        ("compression", compression(config.compression())),
        ("limits", limits(config)),
        ("storage", storage(config.storage())),
        (
            "threads",
            table([
                ("shards", number(threads.shards())),
                ("apply_workers", number(threads.apply_workers())),
            ]),
        ),
        ("labels", labels(config.labels())),
        ("in_sync", in_sync(config.in_sync())),
        ("balance", balance(config.balance())),
        ("compare", compare(config.compare())),
        ("server", Value::try_from(server).ok()),
    ]);
    let mut page = Page { text: String::new(), variables };
    if let Some(Value::Table(root)) = root {
        page.table("", &root);
    }
    page.text
}

/// Prints every key of `[batching]`, without its heading.
pub(crate) fn print_batching(config: &BatchingConfig) -> String {
    let mut page = Page { text: String::new(), variables: &BTreeMap::new() };
    if let Some(Value::Table(lines)) = batching(config) {
        page.table("", &lines);
    }
    page.text
}

fn tls(config: &NodeConfig) -> Option<Value> {
    let tls = config.tls();
    table([
        ("ca", path(&tls.ca)),
        ("cert", path(&tls.cert)),
        ("key", path(&tls.key)),
        ("crl", tls.crl.as_deref().and_then(path)),
        ("reload_interval", duration(config.tls_reload_interval())),
    ])
}

fn batching(batching: &BatchingConfig) -> Option<Value> {
    table([
        ("enabled", Some(batching.enabled.into())),
        ("commands_max", number(batching.commands_max)),
        ("bytes_max", bytes(batching.bytes_max)),
        ("linger", duration(batching.linger)),
        ("in_flight_max", number(batching.in_flight_max)),
        ("queue_commands_max", number(batching.queue_commands_max)),
        ("queue_bytes_max", bytes(batching.queue_bytes_max)),
    ])
}

fn compression(compression: &CompressionConfig) -> Option<Value> {
    table([("codec", text(compression.codec)), ("bytes_min", bytes(compression.bytes_min))])
}

fn limits(config: &NodeConfig) -> Option<Value> {
    let limits = config.limits();
    table([
        ("groups_max", number(limits.groups_max)),
        ("proposal_deadline", duration(limits.proposal_deadline)),
        ("catch_up_entries", number(limits.catch_up_entries)),
        ("catch_up_bytes", bytes(limits.catch_up_bytes)),
        ("memory_bytes", config.memory_bytes.and_then(bytes)),
        ("datagram_bytes_max", number(config.datagram_bytes_max())),
    ])
}

fn storage(storage: &StorageConfig) -> Option<Value> {
    table([
        ("log_map_bytes", bytes(storage.log_map_bytes)),
        ("state_map_bytes", bytes(storage.state_map_bytes)),
        ("journal_bytes_max", bytes(storage.journal_bytes_max)),
    ])
}

fn labels(labels: &NodeLabels) -> Option<Value> {
    table([
        ("region", text(&labels.region)),
        ("datacenter", text(&labels.datacenter)),
        ("zone", text(&labels.zone)),
        ("rack", text(&labels.rack)),
        ("weight", number(labels.weight)),
    ])
}

fn in_sync(in_sync: &InSyncConfig) -> Option<Value> {
    table([
        ("lag_entries_max", number(in_sync.lag_entries_max)),
        ("lag_time_max", duration(in_sync.lag_time_max)),
    ])
}

fn compare(compare: &crate::CompareConfig) -> Option<Value> {
    table([
        ("interval", duration(compare.interval)),
        ("bytes_per_second", bytes(compare.bytes_per_second)),
    ])
}

fn balance(balance: &BalanceConfig) -> Option<Value> {
    let measure = MEASURES.into_iter().find(|(_, by)| *by == balance.by);
    table([
        ("by", measure.and_then(|(name, _)| text(name))),
        ("interval", duration(balance.interval)),
        ("replace_after", duration(balance.replace_after)),
        ("check_disk", Some(balance.check_disk.into())),
        ("leader_delay", duration(balance.leader_delay)),
        ("moves_max", number(balance.moves_max)),
        ("move_timeout", duration(balance.move_timeout)),
        ("bytes_per_second", bytes(balance.bytes_per_second)),
    ])
}

fn cluster(cluster: &ClusterConfig) -> Option<Value> {
    let timing = cluster.timing();
    let nodes = cluster.nodes().iter().filter_map(|peer| {
        table([("id", number(peer.node.get())), ("address", text(&peer.address))])
    });
    let groups = cluster.groups().iter().filter_map(|group| {
        let nodes = group.nodes().iter().filter_map(|node| number(node.get()));
        table([
            ("id", number(group.id().get())),
            ("name", text(group.name())),
            ("nodes", Some(Value::Array(nodes.collect()))),
        ])
    });
    table([
        ("name", text(cluster.name())),
        ("profile", text(cluster.profile())),
        ("explicit_bootstrap", Some(cluster.explicit_bootstrap().into())),
        ("read_leases", Some(cluster.read_leases().into())),
        ("hold_version", cluster.hold_version().map(Value::from)),
        ("nodes", Some(Value::Array(nodes.collect()))),
        ("join", Some(Value::Array(cluster.join().iter().map(|at| at.clone().into()).collect()))),
        ("groups", Some(Value::Array(groups.collect()))),
        (
            "timing",
            table([
                ("tick", duration(timing.tick)),
                ("heartbeat_interval", duration(timing.heartbeat_interval)),
                ("election_timeout", duration(timing.election_timeout)),
            ]),
        ),
    ])
}

fn table<const N: usize>(entries: [(&str, Option<Value>); N]) -> Option<Value> {
    let given = entries.into_iter().filter_map(|(key, value)| Some((key.to_owned(), value?)));
    Some(Value::Table(given.collect()))
}

fn text(value: impl ToString) -> Option<Value> {
    Some(value.to_string().into())
}

fn path(path: &Path) -> Option<Value> {
    text(path.display())
}

fn duration(duration: Duration) -> Option<Value> {
    text(humantime::format_duration(duration))
}

/// TOML has signed numbers only; a text is read as well.
fn number<N: TryInto<i64> + ToString + Copy>(number: N) -> Option<Value> {
    number.try_into().map(Value::Integer).ok().or_else(|| text(number.to_string()))
}

/// In the largest unit that says it without a fraction.
fn bytes<N: TryInto<u64>>(bytes: N) -> Option<Value> {
    let bytes = bytes.try_into().ok()?;
    let units = [(40, "TiB"), (30, "GiB"), (20, "MiB"), (10, "KiB")];
    let unit = units.into_iter().find(|(shift, _)| bytes > 0 && bytes % (1 << shift) == 0);
    match unit {
        Some((shift, unit)) => text(format!("{}{unit}", bytes >> shift)),
        None => number(bytes),
    }
}

struct Page<'v> {
    text: String,
    variables: &'v BTreeMap<String, String>,
}

impl Page<'_> {
    /// Writes a table's own keys, then the tables in it.
    fn table(&mut self, path: &str, table: &Table) {
        let (tables, keys): (Vec<_>, Vec<_>) = table.iter().partition(|(_, v)| v.is_table());
        if !path.is_empty() && !keys.is_empty() {
            let _ = writeln!(self.text, "\n[{path}]");
        }
        for (key, value) in keys {
            let name = quoted(key);
            let value = lines(value);
            let full = join(path, &name);
            let _ = write!(self.text, "{name} = {value}");
            match self.variables.iter().find(|(set, _)| is_within(&full, set)) {
                Some((_, variable)) => {
                    let _ = writeln!(self.text, " # set by {variable}");
                }
                None => self.text.push('\n'),
            }
        }
        for (key, value) in tables {
            if let Value::Table(table) = value {
                self.table(&join(path, &quoted(key)), table);
            }
        }
    }
}

/// A key as TOML writes it.
fn quoted(key: &str) -> String {
    let is_bare = |c: char| c.is_ascii_alphanumeric() || c == '_' || c == '-';
    if !key.is_empty() && key.chars().all(is_bare) {
        key.to_owned()
    } else {
        Value::from(key).to_string()
    }
}

/// A value; each table of a list on a line of its own.
fn lines(value: &Value) -> String {
    match value {
        Value::Array(items) if items.iter().any(Value::is_table) => {
            let items: String = items.iter().map(|item| format!("    {item},\n")).collect();
            format!("[\n{items}]")
        }
        other => other.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::file;

    const FILE: &str = r#"
        node_id = 1
        data_dir = "data"
        listen = "127.0.0.1:7400"
        [tls]
        ca = "ca.pem"
        cert = "node-1.pem"
        key = "node-1.key"
        [cluster]
        name = "demo"
        profile = "WAN"
        nodes = [{ id = 1, address = "127.0.0.1:7400" }, { id = 2, address = "127.0.0.1:7401" }]
        groups = [{ id = 7000000, name = "default", nodes = [2] }]
        [batching]
        preset = "high-throughput"
        queue_bytes_max = "100MB"
        [compression]
        codec = "LZ4"
        bytes_min = "1Ki"
        [server.client_urls]
        1 = "http://a:1"
        "a b" = "http://b:1"
    "#;

    /// Goal: what is printed is a file, and says the same as what it was printed from.
    #[test]
    fn what_is_printed_loads_again_to_the_same() {
        let print = |text: &str, vars: &[(&str, &str)]| {
            let vars = vars.iter().map(|(name, value)| (name.into(), value.into()));
            let config = file::parse(text, Path::new("x"), vars).unwrap();
            let server: Value = config.server_section().unwrap();
            config.to_toml(&server)
        };
        let vars = [("POLYRAFT_NODE_ID", "2"), ("POLYRAFT_CLUSTER__GROUPS", "[{id=4,name=\"x\"}]")];
        let first = print(FILE, &vars);
        for wanted in [
            "node_id = 2 # set by POLYRAFT_NODE_ID\n",
            "] # set by POLYRAFT_CLUSTER__GROUPS\n",
            "queue_bytes_max = 100000000\n",
            "codec = \"lz4\"\n",
            "bytes_min = \"1KiB\"\n",
            "journal_bytes_max = \"1GiB\"\n",
            "[server.client_urls]\n1 = \"http://a:1\"\n\"a b\" = \"http://b:1\"\n",
        ] {
            assert!(first.contains(wanted), "{wanted} is missing in {first}");
        }
        let second = print(&first, &[]);
        let without_comments = |text: &str| -> String {
            text.lines().map(|line| line.split(" # ").next().unwrap().to_owned() + "\n").collect()
        };
        assert_eq!(second, without_comments(&first));
        assert_eq!(print(&second, &[]), second);
    }
}
