//! The tables `[[server.kafka.listeners]]`.

use std::net::{IpAddr, SocketAddr};

use polyraft::{config_text, is_plain_name};
use polyraft_service::listener::client_tls::ClientTlsConfig;
use serde::de::value::StrDeserializer;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::{SettingsError, advertise, host_and_port};

const LISTENERS_MAX: usize = 8;
const NAME_BYTES_MAX: usize = 32;

/// A further listener. Its clients are told the addresses of the listeners with the same name, so every node needs one. It inherits no key.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize, Serialize)]
pub struct KafkaListener {
    pub(crate) name: String,
    listen: WrittenAddress,
    #[serde(default, deserialize_with = "advertise")]
    advertise: Option<String>,
    #[serde(default)]
    tls: Option<ClientTlsConfig>,
    #[serde(default)]
    pub(crate) sasl: bool,
    #[serde(default)]
    allow_anonymous: bool,
}

/// An address to listen on, with its text.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct WrittenAddress {
    pub address: SocketAddr,
    text: String,
}

impl KafkaListener {
    /// Its key `listen`.
    pub fn listen(&self) -> SocketAddr {
        self.listen.address
    }

    /// Its table `tls`.
    pub fn tls(&self) -> Option<&ClientTlsConfig> {
        self.tls.as_ref()
    }

    /// The host and port that clients are told, once it is bound.
    pub(crate) fn advertised(&self, bound: SocketAddr) -> (String, u16) {
        let written = self.advertise.clone().or_else(|| self.listen.with_name());
        match written.as_deref().and_then(host_and_port) {
            Some((host, port)) => (host.to_owned(), port),
            None => (bound.ip().to_string(), bound.port()),
        }
    }

    fn broken_rule(&self) -> Option<&'static str> {
        let (ip, tls) = (self.listen().ip(), self.tls.as_ref());
        let has_authority = tls.is_some_and(|tls| tls.ca.is_some());
        if !is_plain_name(&self.name, NAME_BYTES_MAX) {
            Some("must have 1 to 32 ASCII letters, digits, '.', '_' or '-'")
        } else if ip.is_unspecified() && self.advertise.is_none() {
            Some("listens on all addresses, and needs advertise")
        } else if tls.is_some_and(|tls| tls.crl.is_some()) && !has_authority {
            Some("has tls.crl, which needs tls.ca beside it")
        } else if !(ip.is_loopback() || self.sasl || has_authority || self.allow_anonymous) {
            Some(
                "is beyond the loopback interface: give it sasl or tls.ca, or else allow_anonymous",
            )
        } else {
            None
        }
    }
}

pub(super) fn check(listeners: &[KafkaListener]) -> Result<(), SettingsError> {
    for (at, listener) in listeners.iter().enumerate() {
        let is_repeated = listeners[..at].iter().any(|other| other.name == listener.name);
        let rule = match listener.broken_rule() {
            _ if at == LISTENERS_MAX => "is one too many: a node has 8 at most",
            _ if is_repeated => "is given twice",
            Some(rule) => rule,
            None => continue,
        };
        return Err(SettingsError::Listener { name: listener.name.clone(), rule });
    }
    Ok(())
}

impl WrittenAddress {
    /// `host:port`, if the host is a name. A certificate for that name is not valid for its address.
    pub fn with_name(&self) -> Option<String> {
        let (host, port) = host_and_port(self.text.trim())?;
        let is_name = host.parse::<IpAddr>().is_err() && !self.address.ip().is_unspecified();
        (is_name && port != 0).then(|| format!("{host}:{port}"))
    }
}

impl<'de> Deserialize<'de> for WrittenAddress {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let text = String::deserialize(from)?;
        let address = config_text::listen_address(StrDeserializer::<D::Error>::new(&text))?;
        Ok(Self { address, text })
    }
}

impl Serialize for WrittenAddress {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.serialize_str(&self.text)
    }
}
