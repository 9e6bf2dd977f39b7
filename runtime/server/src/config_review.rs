//! Review of a node's configuration: keys that are valid one by one, and do not fit together.
//!
//! Promise: it reads the data directory and changes nothing.
//! Not here: single keys ([`crate::server_config`]), certificates and tokens (`commands::node`).

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::path::Path;

use polyraft::{NodeConfig, NodeId};

use crate::etcd_settings;
use crate::server_config::ServerSettings;

/// How much a finding matters.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Severity {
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
pub(crate) struct Finding {
    pub severity: Severity,
    /// The keys, their values and the rule.
    pub text: String,
}

/// Everything that does not fit.
pub(crate) fn review(config: &NodeConfig, server: &ServerSettings) -> Vec<Finding> {
    let mut findings = shared_ports(server);
    findings.extend(wrong_schemes(server));
    findings.extend(unknown_keyspaces(config, server));
    findings.extend(shared_urls(server));
    findings.extend(foreign_directory(
        config.data_dir(),
        config.cluster().name(),
        config.node_id(),
    ));
    findings.extend(bootstrap(config));
    let warnings = openings(config, server).into_iter().chain(etcd_settings::for_variables());
    findings.extend(warnings.map(|text| Finding { severity: Severity::Warning, text }));
    findings
}

/// The TCP listeners by their keys. The port between nodes is UDP, and may have the same number.
fn listeners(server: &ServerSettings) -> Vec<(String, SocketAddr)> {
    let own = [("client_listen", server.client_listen), ("admin_listen", server.admin_listen)];
    let own = own.map(|(key, address)| (format!("server.{key}"), address));
    let endpoints = server.endpoints.iter().enumerate();
    let endpoints = endpoints.map(|(at, e)| (format!("server.endpoints[{at}].listen"), e.listen));
    let kafka = server.kafka.iter().map(|kafka| ("server.kafka.listen".to_owned(), kafka.listen));
    own.into_iter().chain(endpoints).chain(kafka).collect()
}

fn shared_ports(server: &ServerSettings) -> Vec<Finding> {
    let listeners = listeners(server);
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

fn wrong_schemes(server: &ServerSettings) -> Vec<Finding> {
    let mut findings = Vec::new();
    let mut review_urls = |table: &str, urls: &BTreeMap<String, String>, listen: SocketAddr| {
        for (node, url) in urls {
            if let Some((severity, rule)) = scheme_rule(url, listen, server.client_tls.is_some()) {
                let text = format!("{table}.client_urls.{node} = {url:?}: {rule}");
                findings.push(Finding { severity, text });
            }
        }
    };
    review_urls("server", &server.client_urls, server.client_listen);
    for (at, endpoint) in server.endpoints.iter().enumerate() {
        review_urls(&format!("server.endpoints[{at}]"), &endpoint.client_urls, endpoint.listen);
    }
    findings
}

/// The rule that `url` breaks, if any.
fn scheme_rule(url: &str, listen: SocketAddr, has_tls: bool) -> Option<(Severity, &'static str)> {
    let (scheme, address) = url.split_once("://")?;
    let is_listener = address.trim_end_matches('/').parse() == Ok(listen);
    match (scheme.to_ascii_lowercase().as_str(), has_tls) {
        ("http", true) => {
            Some((Severity::Error, "must begin with https://, because server.client_tls is set"))
        }
        ("https", false) if is_listener => {
            Some((Severity::Error, "must begin with http://, because server.client_tls is not set"))
        }
        ("https", false) => Some((
            Severity::Warning,
            "server.client_tls is not set, so this URL works only through a proxy with TLS",
        )),
        _ => None,
    }
}

/// Two nodes with one URL: right only behind a load balancer.
fn shared_urls(server: &ServerSettings) -> Option<Finding> {
    let mut seen = BTreeMap::new();
    let mut urls = server.client_urls.iter();
    let (url, one, other) =
        urls.find_map(|(node, url)| Some((url, seen.insert(url, node)?, node)))?;
    let text = format!(
        "server.client_urls: nodes {one} and {other} both have {url:?}; clients cannot choose between them"
    );
    Some(Finding { severity: Severity::Warning, text })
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

fn unknown_keyspaces(config: &NodeConfig, server: &ServerSettings) -> Vec<Finding> {
    let cluster = config.cluster();
    // FORMAT.md: the file `cluster` is there once the cluster has a registry.
    let has_registry = !cluster.join().is_empty() || config.data_dir().join("cluster").exists();
    let endpoints = server.endpoints.iter().enumerate();
    let endpoints = endpoints.map(|(at, e)| (format!("endpoints[{at}].keyspace"), &e.keyspace));
    let operators =
        server.operators_keyspace.iter().map(|name| ("operators_keyspace".to_owned(), name));
    let users = server.keyspace_by_user.iter();
    let users = users.map(|(user, name)| (format!("keyspace_by_user.{user:?}"), name));
    let mut findings = Vec::new();
    for (key, name) in endpoints.chain(operators).chain(users) {
        if cluster.groups().iter().any(|group| group.name() == name) {
            continue;
        }
        let is_reserved = name.starts_with("__") && polyraft::PartitionName::parse(name).is_none();
        let (severity, rule) = if name.is_empty() || is_reserved {
            (Severity::Error, "a keyspace's name is not empty and does not begin with __")
        } else if has_registry {
            (
                Severity::Note,
                "not in cluster.groups; make sure that `polyraft keyspace list` has it",
            )
        } else if key == "operators_keyspace" {
            (Severity::Warning, "a new cluster has no such keyspace, so nobody is an operator")
        } else {
            (Severity::Error, "a new cluster has no such keyspace; add it to cluster.groups")
        };
        let text = format!("server.{key} = {name:?}: {rule}");
        findings.push(Finding { severity, text });
    }
    findings
}

/// The ways from one keyspace into another that the settings leave open.
fn openings(config: &NodeConfig, server: &ServerSettings) -> Vec<String> {
    let has_tenants = config.cluster().groups().len() > 1
        || !server.endpoints.is_empty()
        || !server.keyspace_by_user.is_empty();
    let has_certificates = server.client_tls.as_ref().is_some_and(|tls| tls.ca.is_some());
    let access = &server.admin_access;
    let has_token = access.operate_token_file.is_some() || access.destroy_token_file.is_some();
    let openings = [
        (
            !server.endpoints.is_empty(),
            "the keyspaces of server.endpoints are served on server.client_listen too",
        ),
        (
            has_certificates && has_tenants,
            "a certificate whose name is not in server.keyspace_by_user stands for the user of that name in every keyspace",
        ),
        (
            server.operators_keyspace.is_some() && !has_token,
            "until server.operators_keyspace has authentication, any client can become its root and change the cluster's nodes",
        ),
    ];
    let open = openings.into_iter().filter(|(is_open, _)| *is_open && !server.isolate_keyspaces);
    open.map(|(_, what)| format!("{what}: set server.isolate_keyspaces = true")).collect()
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
    fn two_nodes_with_one_url_are_named() {
        let with = |second: &str| {
            let urls = [("1", "http://a:1"), ("2", second)];
            let client_urls = urls.map(|(node, url)| (node.to_owned(), url.to_owned())).into();
            shared_urls(&ServerSettings { client_urls, ..ServerSettings::default() })
        };
        assert!(with("http://b:1").is_none());
        assert!(with("http://a:1").unwrap().text.contains("nodes 1 and 2 both"));
    }

    #[test]
    fn a_url_has_the_scheme_of_its_listener_unless_a_proxy_may_stand_between() {
        let listen = "10.0.0.1:2379".parse().unwrap();
        for (url, has_tls, expected) in [
            ("http://a:2379", false, None),
            ("https://a:2379", true, None),
            ("a:2379", true, None),
            ("HTTP://a:2379", true, Some(Severity::Error)),
            ("https://10.0.0.1:2379/", false, Some(Severity::Error)),
            ("https://proxy:443", false, Some(Severity::Warning)),
        ] {
            let found = scheme_rule(url, listen, has_tls).map(|(severity, _)| severity);
            assert_eq!(found, expected, "{url}");
        }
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
