//! The tables `[server.admin_tls]` and `[server.admin_roles]`. They are not in `[server.admin_access]`, whose type cannot gain fields.

use std::net::SocketAddr;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use super::{AdminAccessConfig, token_file};
use crate::listener::client_tls::ClientTlsConfig;

/// The table with the TLS of the admin interface.
pub const ADMIN_TLS: &str = "server.admin_tls";

/// The `[server.admin_roles]` table. It should be the same on every node.
#[derive(Debug, Clone, Default, Deserialize, Serialize)]
#[non_exhaustive]
pub struct AdminRolesConfig {
    /// Whether `operate` can neither read nor erase data. Backups, changes of a topic's settings and Kafka's users then need
    /// `destroy`. Default: false.
    #[serde(default)]
    pub strict: bool,
    /// The file of a token that lets its bearer read and take backups, and change nothing. Default: none.
    #[serde(default, deserialize_with = "token_file")]
    pub backup_token_file: Option<PathBuf>,
}

/// What protects the admin interface beside its tokens.
#[derive(Debug, Clone, Default)]
pub struct AdminSecurity {
    /// `[server.admin_tls]`.
    pub tls: Option<ClientTlsConfig>,
    /// `[server.admin_roles]`.
    pub roles: AdminRolesConfig,
}

impl AdminSecurity {
    /// What is left open on an interface at `listen`, each with the key that closes it.
    pub fn warnings(&self, listen: SocketAddr, access: &AdminAccessConfig) -> Vec<String> {
        let mut warnings = Vec::new();
        if self.tls.is_none() && !listen.ip().is_loopback() {
            warnings.push(format!(
                "server.admin_listen = \"{listen}\" carries tokens and backups in plain text: set {ADMIN_TLS}"
            ));
        }
        if !self.roles.strict && access.operate_token_file.is_some() {
            warnings.push(
                "the role operate can read all data by a backup, and erase a topic by its settings: set server.admin_roles.strict = true"
                    .to_owned(),
            );
        }
        warnings
    }
}
