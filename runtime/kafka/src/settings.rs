//! The `[server.kafka]` table of a node's configuration.

mod listeners;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use polyraft::config_text;
use polyraft_service::listener::client_tls::ClientTlsConfig;
use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

pub use self::listeners::KafkaListener;
use self::listeners::WrittenAddress;

/// Most partitions that a topic may get by default.
const PARTITIONS_MAX: u32 = 10_000;
/// Longest `group_initial_delay`.
const INITIAL_DELAY_MAX: Duration = Duration::from_secs(60);

/// The `[server.kafka]` table. Every node of a cluster should have one, with the same values but for the addresses.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize, Serialize)]
#[serde(remote = "Self")]
#[non_exhaustive]
pub struct KafkaSettings {
    /// Where Kafka's protocol is served: an address, or a name of this machine, and a port. Default `127.0.0.1:9092`.
    #[serde(skip_deserializing, default = "default_listen")]
    pub listen: SocketAddr,
    /// Only while a file is read.
    #[serde(default, rename = "listen", skip_serializing)]
    pub(crate) written: Option<WrittenAddress>,
    /// `host:port` at which clients reach this node. Default: `listen` as it is written; if that is all addresses, the host of the node's
    /// address in the cluster.
    #[serde(default, deserialize_with = "advertise")]
    pub advertise: Option<String>,
    /// TLS on `listen`. Default: none.
    #[serde(default)]
    pub tls: Option<ClientTlsConfig>,
    /// Whether every client must be a user, by a password or a certificate, and gets only what it was granted. Default: false.
    #[serde(default)]
    pub sasl: bool,
    /// Whether `listen` may be beyond the loopback interface without `sasl` or `tls.ca`. Default: false.
    #[serde(default)]
    pub allow_anonymous: bool,
    /// Further listeners, for clients that need other addresses or other security. They need cluster version 15. Default: none.
    #[serde(default)]
    pub listeners: Vec<KafkaListener>,
    /// The file with a [user](crate::security::FirstUser) who is added if the cluster has never had one. Default: none.
    #[serde(default, deserialize_with = "config_text::path")]
    pub first_user_file: Option<PathBuf>,
    /// Whether a client that asks for an unknown topic creates it. Default: true, as in Kafka.
    #[serde(default = "default_auto_create")]
    pub auto_create_topics: bool,
    /// Partitions of a topic that is created without a number, 1 to 10,000. Default 1.
    #[serde(default = "default_partitions", deserialize_with = "partitions")]
    pub default_partitions: u32,
    /// How long an empty consumer group waits for more members before its first rebalance, up to a minute. Default 3 s.
    #[serde(
        default = "default_initial_delay",
        deserialize_with = "initial_delay",
        serialize_with = "config_text::duration::serialize"
    )]
    pub group_initial_delay: Duration,
    /// Memory for compaction. One pass takes a key for each 36 bytes; at least 1 MiB. Default: 128 MiB, or a sixteenth of the node's.
    #[serde(default, deserialize_with = "cleaner_bytes")]
    pub cleaner_memory_bytes: Option<u64>,
    /// What compaction writes on this node in a second, at least 1 MiB. It reads up to eight times as much. Default 16 MiB.
    #[serde(default = "default_cleaner_rate", deserialize_with = "cleaner_bytes")]
    pub cleaner_bytes_per_second: u64,
}

impl<'de> Deserialize<'de> for KafkaSettings {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        // The derived function, which `remote` has made an inherent one.
        let mut settings = Self::deserialize(from)?;
        if let Some(written) = settings.written.take() {
            settings.listen = written.address;
            settings.advertise = settings.advertise.or(written.with_name());
        }
        Ok(settings)
    }
}

impl Serialize for KafkaSettings {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        Self::serialize(self, to)
    }
}

impl Default for KafkaSettings {
    fn default() -> Self {
        Self {
            listen: default_listen(),
            written: None,
            advertise: None,
            tls: None,
            sasl: false,
            allow_anonymous: false,
            listeners: Vec::new(),
            first_user_file: None,
            auto_create_topics: default_auto_create(),
            default_partitions: default_partitions(),
            group_initial_delay: default_initial_delay(),
            cleaner_memory_bytes: None,
            cleaner_bytes_per_second: default_cleaner_rate(),
        }
    }
}

/// Keys of `[server.kafka]` that do not fit each other.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum SettingsError {
    /// Anybody on the network could read and delete every topic.
    #[error(
        "server.kafka.listen = \"{0}\" is beyond the loopback interface: set server.kafka.sasl or server.kafka.tls.ca, or else \
         server.kafka.allow_anonymous"
    )]
    Anonymous(SocketAddr),
    /// Revocation lists without their authorities.
    #[error("server.kafka.tls: crl needs ca beside it")]
    ListsWithoutAuthority,
    /// A broker's id is its node's, and has 31 bits.
    #[error("node_id = {0}: a node with server.kafka needs an id up to 2147483647")]
    NodeId(u64),
    /// A further listener breaks a rule.
    #[error("server.kafka.listeners: {name:?} {rule}")]
    Listener {
        /// Its name.
        name: String,
        /// The rule.
        rule: &'static str,
    },
}

impl KafkaSettings {
    /// Checks the keys against each other.
    ///
    /// # Errors
    /// The first rule that they break.
    pub fn check(&self) -> Result<(), SettingsError> {
        if self.tls.as_ref().is_some_and(|tls| tls.crl.is_some() && tls.ca.is_none()) {
            return Err(SettingsError::ListsWithoutAuthority);
        }
        listeners::check(&self.listeners)?;
        let is_guarded = self.sasl || self.tls.as_ref().is_some_and(|tls| tls.ca.is_some());
        match is_guarded || self.allow_anonymous || self.listen.ip().is_loopback() {
            true => Ok(()),
            false => Err(SettingsError::Anonymous(self.listen)),
        }
    }

    /// Whether users count on any listener.
    pub(crate) fn has_users(&self) -> bool {
        self.sasl || self.listeners.iter().any(|listener| listener.sasl)
    }
}

/// The host, without an IPv6 address's brackets, and the port of `host:port`.
pub(crate) fn host_and_port(address: &str) -> Option<(&str, u16)> {
    let (host, port) = address.rsplit_once(':')?;
    let bracketed = host.strip_prefix('[').and_then(|host| host.strip_suffix(']'));
    let is_name = |c: char| c.is_ascii_alphanumeric() || "._-".contains(c);
    let host = bracketed.or(host.chars().all(is_name).then_some(host))?;
    (1..=253).contains(&host.len()).then_some((host, port.parse().ok()?))
}

fn advertise<'de, D: Deserializer<'de>>(from: D) -> Result<Option<String>, D::Error> {
    let Some(address) = Option::<String>::deserialize(from)? else { return Ok(None) };
    match host_and_port(&address) {
        Some(("0.0.0.0" | "::", _) | (_, 0)) | None => Err(D::Error::custom(
            "expected the host:port that clients connect to, without a scheme",
        )),
        Some(_) => Ok(Some(address)),
    }
}

fn partitions<'de, D: Deserializer<'de>>(from: D) -> Result<u32, D::Error> {
    let count = Some(u32::deserialize(from)?).filter(|count| (1..=PARTITIONS_MAX).contains(count));
    count.ok_or_else(|| D::Error::custom("must be from 1 to 10000"))
}

fn initial_delay<'de, D: Deserializer<'de>>(from: D) -> Result<Duration, D::Error> {
    let delay = Some(config_text::duration::deserialize(from)?);
    delay
        .filter(|it| *it <= INITIAL_DELAY_MAX)
        .ok_or_else(|| D::Error::custom("must be 1m at most"))
}

fn cleaner_bytes<'de, T: From<u64>, D: Deserializer<'de>>(from: D) -> Result<T, D::Error> {
    let bytes = Some(config_text::bytes::<u64, D>(from)?).filter(|bytes| *bytes >= 1 << 20);
    bytes.map(T::from).ok_or_else(|| D::Error::custom("must be 1MiB at least"))
}

fn default_cleaner_rate() -> u64 {
    16 << 20
}

fn default_listen() -> SocketAddr {
    SocketAddr::from(([127, 0, 0, 1], 9092))
}

fn default_auto_create() -> bool {
    true
}

fn default_partitions() -> u32 {
    1
}

fn default_initial_delay() -> Duration {
    Duration::from_secs(3)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> Result<KafkaSettings, String> {
        config_text::read_toml(text, "node.toml").map_err(|errors| errors.to_string())
    }

    #[test]
    fn anonymous_clients_beyond_loopback_need_a_key_that_says_so() {
        let check = |text: &str| read(&format!("listen = \":9092\"\n{text}")).unwrap().check();
        assert!(matches!(check(""), Err(SettingsError::Anonymous(_))));
        assert!(check("tls = { cert = \"a\", key = \"b\" }").is_err());
        for text in [
            "sasl = true",
            "allow_anonymous = true",
            "tls = { cert = \"a\", key = \"b\", ca = \"c\" }",
        ] {
            assert_eq!(check(text), Ok(()), "{text}");
        }
        assert_eq!(read("").unwrap().check(), Ok(()));
    }

    #[test]
    fn a_name_to_listen_on_is_advertised_as_it_is_written() {
        let advertised = |text| read(text).unwrap().advertise;
        assert_eq!(advertised("listen = \"localhost:1\"").unwrap(), "localhost:1");
        assert_eq!(advertised("listen = \"localhost:1\"\nadvertise = \"b:2\"").unwrap(), "b:2");
        for text in ["", "listen = \":1\"", "listen = \"[::1]:1\"", "listen = \"localhost:0\""] {
            assert_eq!(advertised(text), None, "{text}");
        }
        assert_eq!(read("listen = \"localhost:1\"").unwrap().listen, ([127, 0, 0, 1], 1).into());
        let error = read("listen = \"localhost\"").unwrap_err();
        assert!(error.contains("listen = \"localhost\": expected ip:port"), "{error}");
    }

    #[test]
    fn a_further_listener_has_a_name_an_address_and_security_of_its_own() {
        let check = |keys: &str| {
            let first = "{ name = \"a\", listen = \"localhost:1\" }";
            let settings = read(&format!("sasl = true\nlisteners = [{first}, {{ {keys} }}]"));
            settings.unwrap().check().map_err(|error| error.to_string())
        };
        assert_eq!(check(r#"name = "b", listen = ":2", advertise = "b:2", sasl = true"#), Ok(()));
        for (keys, rule) in [
            (r#"name = "a", listen = "127.0.0.1:2""#, "twice"),
            (r#"name = "", listen = "127.0.0.1:2""#, "letters"),
            (r#"name = "b", listen = ":2", sasl = true"#, "advertise"),
            (r#"name = "b", listen = ":2", advertise = "b:2""#, "allow_anonymous"),
        ] {
            assert!(check(keys).unwrap_err().contains(rule), "{keys}");
        }
    }

    #[test]
    fn the_advertised_address_is_one_that_clients_can_dial() {
        for address in [
            "PLAINTEXT://a:9092",
            "a",
            ":9092",
            "0.0.0.0:9092",
            "[::]:1",
            "a:0",
            "a:65536",
            "::1:9092",
        ] {
            let error = read(&format!("advertise = {address:?}")).unwrap_err();
            assert!(error.contains(address) && error.contains("host:port"), "{error}");
        }
        assert_eq!(host_and_port("[::1]:9092"), Some(("::1", 9092)));
        assert!(read("advertise = \"node-1.example:9092\"").is_ok());
    }
}
