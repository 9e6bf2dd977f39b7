//! The keys of the table `[server]` that `polyraft node` and every program read alike. For serde's attributes.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use serde::de::Error;
use serde::{Deserialize, Deserializer};

use crate::listener::client_tls::ClientTlsConfig;

/// The default of `admin_listen`.
pub fn default_admin_listen() -> SocketAddr {
    SocketAddr::from(([127, 0, 0, 1], 2381))
}

/// `client_tls`.
///
/// # Errors
/// It has `crl` without `ca`.
pub fn client_tls<'de, D: Deserializer<'de>>(from: D) -> Result<Option<ClientTlsConfig>, D::Error> {
    match Option::<ClientTlsConfig>::deserialize(from)? {
        Some(ClientTlsConfig { ca: None, crl: Some(_), .. }) => {
            Err(D::Error::custom("crl needs ca beside it: whose lists they are"))
        }
        tls => Ok(tls),
    }
}

/// `client_urls`: URLs by the ids of their nodes.
///
/// # Errors
/// A key is no node id.
pub fn client_urls<'de, D: Deserializer<'de>>(
    from: D,
) -> Result<BTreeMap<String, String>, D::Error> {
    let urls = BTreeMap::<String, String>::deserialize(from)?;
    match urls.keys().find(|key| !key.parse::<u64>().is_ok_and(|id| id > 0)) {
        Some(key) => Err(D::Error::custom(format!("{key:?} is not a node id"))),
        None => Ok(urls),
    }
}
