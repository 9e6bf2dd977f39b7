//! Seek: who answers at an address, for a node that knows no member yet.
//!
//! A member shows its certificate before it checks the caller's, so that it is found though it does not list this
//! node yet. Nothing else is said on such a connection.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use polyraft_core::ids::NodeId;
use polyraft_core::ports::PeerAddress;
use quinn::{ClientConfig, Endpoint};
use tokio::net::lookup_host;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::close::CloseCode;
use super::config::QuicConfig;
use super::dial::RESOLVE_TIMEOUT;
use super::tls::{SERVER_NAME, Tls};

/// Time for one address to answer.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
/// Addresses of one name that are asked.
const ADDRESSES_MAX: usize = 64;

/// The member that has answered, once it has.
pub(super) type Met = Arc<OnceLock<NodeId>>;

impl QuicConfig {
    /// The other nodes of this cluster that answer at `address` now, ascending. It is a `host:port`; all addresses
    /// that a name resolves to are asked. Takes at most 7 seconds, and needs a tokio runtime with I/O and time.
    ///
    /// # Errors
    /// The name cannot be resolved, this node's certificate cannot be used, or there is no socket. That nobody
    /// answers is no error.
    ///
    /// # Cancellation
    /// Safe.
    pub async fn members_at(&self, address: &str) -> io::Result<Vec<PeerAddress>> {
        let found = timeout(RESOLVE_TIMEOUT, lookup_host(address)).await??;
        let remotes: Vec<SocketAddr> = found.take(ADDRESSES_MAX).collect();
        let endpoint = Endpoint::client(SocketAddr::new(self.listen.ip(), 0))?;
        let tls = Tls::new(
            self.identity.clone(),
            self.cluster.clone(),
            &self.wire_versions,
            Arc::default(),
        );
        let mut asked = JoinSet::new();
        for remote in &remotes {
            let met = Met::default();
            let client = tls.seeking(self.node, &met).map_err(io::Error::other)?;
            let config = ClientConfig::new(Arc::new(client));
            asked.spawn(ask(endpoint.clone(), config, *remote, met));
        }
        let mut members = BTreeMap::new();
        while let Some(answer) = asked.join_next().await {
            if let Ok(Some((node, remote))) = answer {
                // A name with one address stays true when that changes.
                let is_one = remotes.len() == 1;
                let address = if is_one { address.to_owned() } else { remote.to_string() };
                members.insert(node, PeerAddress { node, address });
            }
        }
        Ok(members.into_values().collect())
    }
}

async fn ask(
    endpoint: Endpoint,
    config: ClientConfig,
    remote: SocketAddr,
    met: Met,
) -> Option<(NodeId, SocketAddr)> {
    let connecting = endpoint.connect_with(config, remote, SERVER_NAME).ok()?;
    // A member that refuses this node was met all the same.
    if let Ok(Ok(connection)) = timeout(ANSWER_TIMEOUT, connecting).await {
        CloseCode::Shutdown.close(&connection, "sought");
    }
    met.get().map(|node| (*node, remote))
}
