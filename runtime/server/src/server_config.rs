//! The `[server]` table of a node's configuration: what the services and the admin interface need.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use polyraft::config_text;
use polyraft_etcd::{Bounds, PROGRESS_INTERVAL};
use polyraft_kafka::KafkaSettings;
use polyraft_service::access::{AdminAccessConfig, AdminRolesConfig, AdminSecurity};
use polyraft_service::listener::client_tls::ClientTlsConfig;
use polyraft_service::server_keys::{client_tls, client_urls, default_admin_listen};
use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize};

use crate::auto_compaction::AutoCompaction;

/// Shortest interval of progress notifications to watchers.
const PROGRESS_INTERVAL_MIN: Duration = Duration::from_millis(100);

/// Sizes that the largest answer may be given: a pair of any size fits, and gRPC's clients take it.
const ANSWER_BYTES: std::ops::RangeInclusive<u64> = (4 << 20)..=(2 << 30);

/// Those of the largest request: with its sender it must fit a command of 4 MiB.
const REQUEST_BYTES: std::ops::RangeInclusive<u64> = (4 << 10)..=(4_032 << 10);
/// Operations that a transaction may be allowed.
const TXN_OPS: std::ops::RangeInclusive<usize> = 1..=65_536;
/// Lifetimes of a token.
const TOKEN_LIFETIMES: std::ops::RangeInclusive<Duration> =
    Duration::from_secs(1)..=Duration::from_secs(365 * 86_400);

/// The `[server]` table as of release 0.1, kept for programs that build it. [`ServerSettings`] has all keys.
#[derive(Debug, Clone, Deserialize, Serialize)]
pub struct ServerConfig {
    /// See [`ServerSettings::client_listen`].
    #[serde(default = "default_client_listen", deserialize_with = "config_text::listen_address")]
    pub client_listen: SocketAddr,
    /// See [`ServerSettings::admin_listen`].
    #[serde(default = "default_admin_listen", deserialize_with = "config_text::listen_address")]
    pub admin_listen: SocketAddr,
    /// See [`ServerSettings::client_urls`].
    #[serde(default, deserialize_with = "client_urls")]
    pub client_urls: BTreeMap<String, String>,
    /// See [`ServerSettings::admin_access`].
    #[serde(default)]
    pub admin_access: AdminAccessConfig,
}

/// The `[server]` table of a node's configuration.
#[derive(Debug, Clone, Deserialize, Serialize)]
#[non_exhaustive]
pub struct ServerSettings {
    /// Where the etcd API listens: an address, or a name of this machine, and a port. Without `client_tls` in
    /// plaintext: keep it on a trusted network. Default `127.0.0.1:2379`, etcd's own.
    #[serde(default = "default_client_listen", deserialize_with = "config_text::listen_address")]
    pub client_listen: SocketAddr,
    /// Where the admin interface listens. Not on the loopback interface, `admin_access` must say who may
    /// read. Default `127.0.0.1:2381`.
    #[serde(default = "default_admin_listen", deserialize_with = "config_text::listen_address")]
    pub admin_listen: SocketAddr,
    /// Node id → URL of its etcd API, as clients see it in member lists. Default: this node's own, if
    /// `client_listen` is one address and not all of them; none for other nodes.
    #[serde(default, deserialize_with = "client_urls")]
    pub client_urls: BTreeMap<String, String>,
    /// TLS on `client_listen` and on all `endpoints`. Default: none.
    #[serde(default, deserialize_with = "client_tls")]
    pub client_tls: Option<ClientTlsConfig>,
    /// Addresses that serve one keyspace each, for programs that know only an address. Default: none.
    #[serde(default)]
    pub endpoints: Vec<EndpointConfig>,
    /// Interval of progress notifications to watchers that ask for them, 100 ms or more. Default 10 minutes, as in
    /// etcd; Kubernetes expects 5 s.
    #[serde(
        default = "default_progress_interval",
        deserialize_with = "progress_interval",
        serialize_with = "config_text::duration::serialize"
    )]
    pub watch_progress_interval: Duration,
    /// Size limit of each keyspace in bytes, history included. At the limit puts are refused until a compaction has freed
    /// space. It should be the same on every node. Default: no limit.
    #[serde(default, deserialize_with = "config_text::bytes")]
    pub quota_per_keyspace: Option<u64>,
    /// Size of the largest answer in bytes, from 4 MiB to 2 GiB, each pair counted with 128 bytes more. Answers above 64 KiB
    /// together take at most one and a half times as much for a keyspace, and four times for the node. Default 256 MiB.
    #[serde(default = "default_answer_bytes", deserialize_with = "answer_bytes")]
    pub answer_bytes_max: u64,
    /// Size of the largest request that writes, in bytes, from 4 KiB to 4,032 KiB. Default 1.5 MiB, as in etcd.
    #[serde(default = "default_request_bytes", deserialize_with = "request_bytes")]
    pub request_bytes_max: usize,
    /// Most comparisons of a transaction, and most operations of either branch, from 1 to 65,536. Default 128, as in etcd.
    #[serde(default = "default_txn_ops", deserialize_with = "txn_ops")]
    pub txn_ops_max: usize,
    /// How long a user's token is valid after its last use on a node, or else after the sign-in; from 1 s to 365 days.
    /// Default 30 minutes.
    #[serde(
        default = "default_token_lifetime",
        deserialize_with = "token_lifetime",
        serialize_with = "config_text::duration::serialize"
    )]
    pub token_lifetime: Duration,
    /// Whether a keyspace with an endpoint is served only there, a certificate counts only in its user's keyspace
    /// (`keyspace_by_user`, or else `default`), and etcd's member calls always need an admin token. Default: false.
    #[serde(default)]
    pub isolate_keyspaces: bool,
    /// How much history each keyspace keeps. The node that leads a keyspace applies its own value, so it should be the
    /// same on every node. Default: all, as in etcd.
    #[serde(default)]
    pub auto_compaction: AutoCompaction,
    /// Keyspace → its own value of `auto_compaction`. Default: none.
    #[serde(default)]
    pub auto_compaction_by_keyspace: BTreeMap<String, AutoCompaction>,
    /// The keyspace in which etcd's member calls add, move and remove the cluster's nodes. They need a token of
    /// `admin_access`; on a node without one for changes, and without `isolate_keyspaces`, the role `root`. All other
    /// keyspaces feel these changes. Default: none, and only `polyraft cluster` changes nodes.
    #[serde(default)]
    pub operators_keyspace: Option<String>,
    /// User → the keyspace that this user's requests mean on `client_listen` if they name none: for programs that know
    /// nothing of keyspaces. A user is who signs in, or else the common name of the client's certificate, which then
    /// counts in no other keyspace. A keyspace without authentication keeps nobody out. Default: all users mean `default`.
    #[serde(default)]
    pub keyspace_by_user: BTreeMap<String, String>,
    /// Who may do what on the admin interface. Default: on the loopback interface any client
    /// may read, and nobody may do more.
    #[serde(default)]
    pub admin_access: AdminAccessConfig,
    /// TLS on `admin_listen`. Default: none.
    #[serde(default, deserialize_with = "client_tls")]
    pub admin_tls: Option<ClientTlsConfig>,
    /// Stricter roles, and a token for backups. Default: neither.
    #[serde(default)]
    pub admin_roles: AdminRolesConfig,
    /// The file with the bcrypt hash of a password. If it is set, no keyspace is served without authentication: one that has none
    /// gets the user `root` with this password before its first request. Give it to every node. Default: none.
    #[serde(default, deserialize_with = "config_text::path")]
    pub root_hash_file: Option<PathBuf>,
    /// The listener for Kafka's clients. Default: none.
    #[serde(default)]
    pub kafka: Option<KafkaSettings>,
}

impl Default for ServerSettings {
    fn default() -> Self {
        Self {
            client_listen: default_client_listen(),
            admin_listen: default_admin_listen(),
            client_urls: BTreeMap::new(),
            client_tls: None,
            endpoints: Vec::new(),
            watch_progress_interval: default_progress_interval(),
            quota_per_keyspace: None,
            answer_bytes_max: default_answer_bytes(),
            request_bytes_max: default_request_bytes(),
            txn_ops_max: default_txn_ops(),
            token_lifetime: default_token_lifetime(),
            isolate_keyspaces: false,
            auto_compaction: AutoCompaction::Off,
            auto_compaction_by_keyspace: BTreeMap::new(),
            operators_keyspace: None,
            keyspace_by_user: BTreeMap::new(),
            admin_access: AdminAccessConfig::default(),
            admin_tls: None,
            admin_roles: AdminRolesConfig::default(),
            root_hash_file: None,
            kafka: None,
        }
    }
}

impl ServerSettings {
    pub(crate) fn bounds(&self) -> Bounds {
        let mut bounds = Bounds::DEFAULT;
        bounds.answer_bytes_max = self.answer_bytes_max;
        bounds.request_bytes_max = self.request_bytes_max;
        bounds.txn_ops_max = self.txn_ops_max;
        bounds.token_lifetime = self.token_lifetime;
        bounds
    }

    pub(crate) fn admin_security(&self) -> AdminSecurity {
        AdminSecurity { tls: self.admin_tls.clone(), roles: self.admin_roles.clone() }
    }

    /// The ports that clients connect to.
    pub(crate) fn client_ports(&self) -> usize {
        1 + self.endpoints.len() + self.kafka.as_ref().map_or(0, |kafka| 1 + kafka.listeners.len())
    }

    /// The keyspaces that only their endpoints serve; `None` without `isolate_keyspaces`.
    pub(crate) fn isolated(&self) -> Option<BTreeSet<String>> {
        let with_endpoints = self.endpoints.iter().map(|endpoint| endpoint.keyspace.clone());
        self.isolate_keyspaces.then(|| with_endpoints.collect())
    }
}

/// Settings whose keys were also checked against each other, so that these errors come with all others of a file.
#[derive(Serialize)]
#[serde(transparent)]
pub(crate) struct ConsistentSettings(pub ServerSettings);

impl<'de> Deserialize<'de> for ConsistentSettings {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let settings = ServerSettings::deserialize(from)?;
        settings.admin_access.check_listen(settings.admin_listen).map_err(D::Error::custom)?;
        settings.kafka.iter().try_for_each(KafkaSettings::check).map_err(D::Error::custom)?;
        Ok(Self(settings))
    }
}

impl From<ServerConfig> for ServerSettings {
    fn from(config: ServerConfig) -> Self {
        let ServerConfig { client_listen, admin_listen, client_urls, admin_access } = config;
        Self { client_listen, admin_listen, client_urls, admin_access, ..Self::default() }
    }
}

/// An address that serves one keyspace alone: its clients see an etcd of their own.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize, Serialize)]
pub struct EndpointConfig {
    /// The keyspace.
    pub keyspace: String,
    /// Where it is served, like `client_listen`.
    #[serde(deserialize_with = "config_text::listen_address")]
    pub listen: SocketAddr,
    /// As in the table above, of this keyspace's endpoints.
    #[serde(default, deserialize_with = "client_urls")]
    pub client_urls: BTreeMap<String, String>,
}

fn default_answer_bytes() -> u64 {
    Bounds::DEFAULT.answer_bytes_max
}

fn default_request_bytes() -> usize {
    Bounds::DEFAULT.request_bytes_max
}

fn request_bytes<'de, D: Deserializer<'de>>(from: D) -> Result<usize, D::Error> {
    let bytes: Option<u64> = config_text::bytes(from)?;
    let bytes = bytes.filter(|bytes| REQUEST_BYTES.contains(bytes));
    bytes
        .map(|bytes| bytes as usize)
        .ok_or_else(|| D::Error::custom("must be from 4KiB to 4032KiB"))
}

fn default_txn_ops() -> usize {
    Bounds::DEFAULT.txn_ops_max
}

fn txn_ops<'de, D: Deserializer<'de>>(from: D) -> Result<usize, D::Error> {
    let ops = Some(usize::deserialize(from)?).filter(|ops| TXN_OPS.contains(ops));
    ops.ok_or_else(|| D::Error::custom("must be from 1 to 65536"))
}

fn default_token_lifetime() -> Duration {
    Bounds::DEFAULT.token_lifetime
}

fn token_lifetime<'de, D: Deserializer<'de>>(from: D) -> Result<Duration, D::Error> {
    let lifetime: Duration = config_text::duration::deserialize(from)?;
    let lifetime = Some(lifetime).filter(|lifetime| TOKEN_LIFETIMES.contains(lifetime));
    lifetime.ok_or_else(|| D::Error::custom("must be from 1s to 8760h"))
}

fn answer_bytes<'de, D: Deserializer<'de>>(from: D) -> Result<u64, D::Error> {
    let bytes: Option<u64> = config_text::bytes(from)?;
    bytes
        .filter(|bytes| ANSWER_BYTES.contains(bytes))
        .ok_or_else(|| D::Error::custom("must be from 4MiB to 2GiB"))
}

fn default_progress_interval() -> Duration {
    PROGRESS_INTERVAL
}

fn progress_interval<'de, D: Deserializer<'de>>(from: D) -> Result<Duration, D::Error> {
    let interval: Duration = config_text::duration::deserialize(from)?;
    match interval < PROGRESS_INTERVAL_MIN {
        true => Err(D::Error::custom("must be 100ms or longer")),
        false => Ok(interval),
    }
}

fn default_client_listen() -> SocketAddr {
    SocketAddr::from(([127, 0, 0, 1], 2379))
}

#[cfg(test)]
mod tests {
    use polyraft::ConfigErrors;

    use super::*;

    fn read(text: &str) -> Result<ServerSettings, String> {
        config_text::read_toml(text, "node.toml").map_err(|e: ConfigErrors| e.to_string())
    }

    #[test]
    fn names_of_this_machine_are_addresses_to_listen_on() {
        let config = read("client_listen = \"localhost:2379\"\nadmin_listen = \":2381\"").unwrap();
        assert_eq!(config.client_listen, default_client_listen());
        assert!(config.admin_listen.ip().is_unspecified());
        let told = read("client_listen = \"localhost\"").unwrap_err();
        assert!(told.contains("client_listen = \"localhost\": expected ip:port"), "{told}");
    }

    #[test]
    fn a_keyspace_may_have_an_address_of_its_own() {
        let text = "watch_progress_interval = \"5s\"\n[[endpoints]]\nkeyspace = \"a\"\nlisten = \":2479\"\n\
                    client_urls = { 2 = \"http://b:2479\" }";
        let config = read(text).unwrap();
        assert_eq!(config.watch_progress_interval, Duration::from_secs(5));
        let told = read("watch_progress_interval = \"50ms\"").unwrap_err();
        assert!(told.contains("watch_progress_interval = \"50ms\": must be 100ms"), "{told}");
        let endpoint = &config.endpoints[0];
        assert_eq!((endpoint.keyspace.as_str(), endpoint.listen.port()), ("a", 2479));
        assert_eq!(endpoint.client_urls["2"], "http://b:2479");
        let told = read("[[endpoints]]\nlisten = \":1\"").unwrap_err();
        assert!(told.contains("endpoints[0].keyspace"), "{told}");
    }

    #[test]
    fn keys_that_do_not_fit_each_other_are_reported_with_everything_else() {
        let read = |text: &str| {
            let read = config_text::read_toml::<ConsistentSettings>(text, "node.toml");
            read.map_err(|e: ConfigErrors| e.to_string()).map(|_| ())
        };
        let told = read("admin_listen = \":2381\"").unwrap_err();
        assert!(told.contains("set server.admin_access.read_token_file"), "{told}");
        assert_eq!(
            read("admin_listen = \":2381\"\nadmin_access = { read_token_file = \"/read\" }"),
            Ok(())
        );
        let tls = "client_tls = { cert = \"a\", key = \"b\", crl = \"c\" }";
        let told = read(&format!("quota_per_keyspace = true\n{tls}")).unwrap_err();
        assert!(
            told.contains("client_tls: crl needs ca") && told.contains("quota_per_keyspace"),
            "{told}"
        );
    }

    /// Goal: an operator who puts the token where its file's name belongs does not find it in the log.
    #[test]
    fn a_token_is_not_taken_for_a_path_and_not_shown() {
        let token = "0123456789abcdef0123456789abcdef";
        let text = format!("admin_access = {{ read_token_file = \"{token}\" }}");
        let told = read(&text).unwrap_err();
        assert!(told.contains("admin_access.read_token_file = (not shown): expected"), "{told}");
        assert!(!told.contains(token), "{told}");
    }

    #[test]
    fn a_quota_is_a_size() {
        for text in ["\"2GiB\"", "2147483648", "\"2147483648\""] {
            let config = read(&format!("quota_per_keyspace = {text}")).unwrap();
            assert_eq!(config.quota_per_keyspace, Some(2 << 30), "{text}");
        }
        let told = read("quota_per_keyspace = \"2G\"").unwrap_err();
        assert!(told.contains("quota_per_keyspace = \"2G\": expected bytes, or a size"), "{told}");
    }

    #[test]
    fn history_is_kept_by_time_or_by_revisions() {
        let own = "auto_compaction_by_keyspace = { a = \"OFF\", b = \"10_000 revisions\" }";
        let config = read(&format!("auto_compaction = \"1h\"\n{own}")).unwrap();
        assert_eq!(config.auto_compaction, AutoCompaction::Age(Duration::from_secs(3_600)));
        let own: Vec<_> = config.auto_compaction_by_keyspace.into_values().collect();
        assert_eq!(own, [AutoCompaction::Off, AutoCompaction::Revisions(10_000)]);
        for value in ["1", "\"1\"", "\"0s\"", "\"-5 revisions\""] {
            let told = read(&format!("auto_compaction = {value}")).unwrap_err();
            assert!(
                told.contains(&format!("auto_compaction = {value}: expected \"off\"")),
                "{told}"
            );
        }
    }

    #[test]
    fn client_urls_belong_to_nodes() {
        assert!(read("client_urls = { 1 = \"http://a:2379\" }").is_ok());
        let told = read("client_urls = { one = \"http://a:2379\" }").unwrap_err();
        assert!(told.contains("client_urls: \"one\" is not a node id"), "{told}");
    }
}
