//! Review of a node's configuration: keys that are valid one by one, and do not fit together.
//!
//! Promise: it reads the data directory and changes nothing.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::Path;

use polyraft::{NodeConfig, NodeId};

/// How much a finding matters.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Severity {
    /// Right for some clusters. Only `--check` prints it.
    Note,
    /// Probably a mistake.
    Warning,
    /// The node can start, but some of its clients cannot be served. `--check` fails.
    Error,
    /// The node cannot start.
    Fatal,
}

/// One thing that does not fit.
#[derive(Debug)]
pub struct Finding {
    /// How much it matters.
    pub severity: Severity,
    /// The keys, their values and the rule.
    pub text: String,
}

/// What does not fit outside of the table `[server]`.
pub fn node(config: &NodeConfig) -> Vec<Finding> {
    let foreign = foreign_directory(config.data_dir(), config.cluster().name(), config.node_id());
    foreign.into_iter().chain(bootstrap(config)).collect()
}

/// The TCP listeners, each with its key, that cannot be bound beside an earlier one.
pub fn shared_ports(listeners: &[(String, SocketAddr)]) -> Vec<Finding> {
    let with_earlier = |(at, (key, address)): (usize, &(String, SocketAddr))| {
        let (other, taken) = listeners[..at].iter().find(|(_, taken)| overlap(*address, *taken))?;
        let text = format!(
            "{key} = \"{address}\": {other} = \"{taken}\" has this port; each listener needs its own"
        );
        Some(Finding { severity: Severity::Fatal, text })
    };
    listeners.iter().enumerate().filter_map(with_earlier).collect()
}

/// Whether only one of the two can be bound. Port 0 is any free port, and `[::]` includes IPv4.
fn overlap(a: SocketAddr, b: SocketAddr) -> bool {
    let covers = |wide: SocketAddr, other: SocketAddr| {
        let (wide, other) = (wide.ip().to_canonical(), other.ip().to_canonical());
        wide == other || wide.is_unspecified() && (wide.is_ipv6() || other.is_ipv4())
    };
    a.port() != 0 && a.port() == b.port() && (covers(a, b) || covers(b, a))
}

/// What the start refuses in the data directory, by the file `identity` of FORMAT.md.
fn foreign_directory(dir: &Path, cluster: &str, node: NodeId) -> Option<Finding> {
    let identity = std::fs::read_to_string(dir.join("identity")).unwrap_or_default();
    let copy = std::fs::read_to_string(dir.join("copies/identity")).unwrap_or_default();
    let other = |key: &str, own: &str| {
        let stored = identity.lines().find_map(|line| line.strip_prefix(key)?.strip_prefix(' '))?;
        // A start mends a damaged file from its copy.
        let is_own = stored == own || copy.contains(&format!("\n{key} {own}\n"));
        (!is_own).then(|| format!("it belongs to {key} {stored:?}, not {own:?}"))
    };
    let rule = match dir.is_file() {
        true => "it is a file, not a directory".to_owned(),
        false => other("cluster", cluster).or_else(|| other("node", &node.to_string()))?,
    };
    Some(Finding { severity: Severity::Error, text: format!("data_dir = {dir:?}: {rule}") })
}

fn bootstrap(config: &NodeConfig) -> Option<Finding> {
    if !config.would_bootstrap() {
        return None;
    }
    let what = "cluster.nodes lists only this node and cluster.join is not set: with an empty data \
                directory it bootstraps a new cluster, unless a member of its own reaches it first";
    let peers: Vec<_> = peers_in(config.data_dir()).iter().map(u64::to_string).collect();
    Some(match peers.join(", ") {
        peers if peers.is_empty() => Finding {
            severity: Severity::Note,
            text: format!("{what}. Set cluster.join when the cluster gets more nodes"),
        },
        peers => Finding {
            severity: Severity::Warning,
            text: format!("{what}. This cluster HAS other nodes ({peers}): set cluster.join now"),
        },
    })
}

/// The nodes that this one has met, by the files `peers/ID` of FORMAT.md; none if the directory cannot be read.
fn peers_in(data_dir: &Path) -> BTreeSet<u64> {
    let files = std::fs::read_dir(data_dir.join("peers")).into_iter().flatten().flatten();
    files.filter_map(|file| file.file_name().to_str()?.parse().ok()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn listeners_overlap_where_only_one_can_be_bound() {
        for (a, b, expected) in [
            ("127.0.0.1:1", "127.0.0.1:1", true),
            ("0.0.0.0:1", "127.0.0.1:1", true),
            ("[::]:1", "127.0.0.1:1", true),
            ("[::]:1", "0.0.0.0:1", true),
            ("[::]:1", "[::1]:1", true),
            ("[::ffff:127.0.0.1]:1", "127.0.0.1:1", true),
            ("0.0.0.0:1", "[::1]:1", false),
            ("127.0.0.1:1", "127.0.0.2:1", false),
            ("[::]:1", "[::]:2", false),
            ("127.0.0.1:0", "127.0.0.1:0", false),
        ] {
            let (a, b) = (a.parse().unwrap(), b.parse().unwrap());
            assert_eq!((overlap(a, b), overlap(b, a)), (expected, expected), "{a} and {b}");
        }
    }

    #[test]
    fn a_data_directory_is_this_nodes_or_new() {
        let dir = tempfile::tempdir().unwrap();
        let found = |dir: &Path, cluster, node| {
            foreign_directory(dir, cluster, NodeId::new(node))
                .map(|found| found.text)
                .unwrap_or_default()
        };
        assert_eq!(found(&dir.path().join("new"), "a", 1), "");
        let identity = dir.path().join("identity");
        std::fs::write(&identity, "polyraft data directory\nformat 1\ncluster a\nnode 1\n")
            .unwrap();
        assert_eq!(found(dir.path(), "a", 1), "");
        assert!(found(dir.path(), "b", 1).ends_with("to cluster \"a\", not \"b\""));
        assert!(found(dir.path(), "a", 2).ends_with("to node \"1\", not \"2\""));
        assert!(found(&identity, "a", 1).ends_with("not a directory"));
    }

    #[test]
    fn a_damaged_identity_with_a_sound_copy_is_not_foreign() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::create_dir(dir.path().join("copies")).unwrap();
        std::fs::write(dir.path().join("identity"), "\ncluster c\nnode 1\n").unwrap();
        std::fs::write(dir.path().join("copies/identity"), "\ncluster a\nnode 1\n").unwrap();
        assert!(foreign_directory(dir.path(), "a", NodeId::new(1)).is_none());
        assert!(foreign_directory(dir.path(), "b", NodeId::new(1)).is_some());
    }
}
