//! Review of the settings for etcd's and Kafka's clients: keys that are valid one by one, and do not fit together.
//!
//! Not here: single keys ([`crate::server_config`]), what all programs have ([`polyraft_service::node_command::review`]).

use std::collections::BTreeMap;
use std::net::SocketAddr;

use polyraft::NodeConfig;
use polyraft_service::node_command::review::{Finding, Severity, shared_ports};

use crate::etcd_settings;
use crate::server_config::ServerSettings;

/// Everything that does not fit.
pub(crate) fn review(config: &NodeConfig, server: &ServerSettings) -> Vec<Finding> {
    let mut findings = shared_ports(&listeners(server));
    findings.extend(wrong_schemes(server));
    findings.extend(unknown_keyspaces(config, server));
    findings.extend(shared_urls(server));
    let warnings = openings(config, server).into_iter().chain(open_keyspaces(server));
    let warnings = warnings.chain(etcd_settings::for_variables());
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
    let further = server.kafka.iter().flat_map(|kafka| kafka.listeners.iter().enumerate());
    let further =
        further.map(|(at, it)| (format!("server.kafka.listeners[{at}].listen"), it.listen()));
    own.into_iter().chain(endpoints).chain(kafka).chain(further).collect()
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

/// Other machines can write to a keyspace until somebody enables its authentication.
fn open_keyspaces(server: &ServerSettings) -> Option<String> {
    let has_certificates = server.client_tls.as_ref().is_some_and(|tls| tls.ca.is_some());
    let mut addresses = server.endpoints.iter().map(|it| it.listen).chain([server.client_listen]);
    let address = addresses.find(|address| !address.ip().is_loopback())?;
    (server.root_hash_file.is_none() && !has_certificates).then(|| {
        format!("a keyspace without authentication takes anybody's writes at {address}: set server.root_hash_file")
    })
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

#[cfg(test)]
mod tests {
    use super::*;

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
}
