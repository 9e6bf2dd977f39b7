//! The table `[server]` of a program's file.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use polyraft::{NodeConfig, config_text};
use serde::{Deserialize, Deserializer, Serialize};

use crate::access::{AdminAccessConfig, AdminRolesConfig, AdminSecurity};
use crate::listener::client_tls::ClientTlsConfig;
use crate::server_keys::{client_tls, client_urls, default_admin_listen};

/// The settings of a program that has none.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct NoSettings {}

/// What a program's file says.
#[derive(Debug)]
#[non_exhaustive]
pub struct Config<S = NoSettings> {
    /// All but the table `[server]`.
    pub node: NodeConfig,
    /// The table `[server.service]`.
    pub service: S,
    /// `server.client_urls`: node id → its URL for clients. The program itself makes no use of them. Default: none.
    pub client_urls: BTreeMap<String, String>,
}

/// Its keys mean what they do for `polyraft node`.
#[derive(Serialize, Deserialize)]
pub(super) struct ServerTable<S> {
    #[serde(default, deserialize_with = "client_listen")]
    pub client_listen: Option<SocketAddr>,
    #[serde(default = "default_admin_listen", deserialize_with = "config_text::listen_address")]
    pub admin_listen: SocketAddr,
    #[serde(default, deserialize_with = "client_urls")]
    pub client_urls: BTreeMap<String, String>,
    #[serde(default, deserialize_with = "client_tls")]
    pub client_tls: Option<ClientTlsConfig>,
    #[serde(default)]
    pub admin_access: AdminAccessConfig,
    #[serde(default, deserialize_with = "client_tls")]
    pub admin_tls: Option<ClientTlsConfig>,
    #[serde(default)]
    pub admin_roles: AdminRolesConfig,
    #[serde(default)]
    pub service: S,
}

impl<S> ServerTable<S> {
    pub fn admin_security(&self) -> AdminSecurity {
        AdminSecurity { tls: self.admin_tls.clone(), roles: self.admin_roles.clone() }
    }
}

fn client_listen<'de, D: Deserializer<'de>>(from: D) -> Result<Option<SocketAddr>, D::Error> {
    config_text::listen_address(from).map(Some)
}
