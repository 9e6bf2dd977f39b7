//! Accepts connections: address validated, peer authenticated, lanes open, then up to the peer task.

use std::net::SocketAddr;
use std::sync::Arc;

use polyraft_core::ids::NodeId;
use polyraft_core::ports::Caller;
use quinn::{Connection, Incoming};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::Shared;
use super::close::CloseCode;
use super::establish::{EstablishError, admit, establish, receive};
use super::identity::node_uri;
use super::refusal::Refusal;
use super::tls::peer_chain;

/// Handshakes in progress at once; more are refused before any work is done for them.
pub(super) const HANDSHAKES_MAX: usize = 64;

/// Accepts until the endpoint is closed.
pub(super) async fn accept_all(shared: Arc<Shared>) {
    let permits = Arc::new(Semaphore::new(HANDSHAKES_MAX));
    let mut handshakes = JoinSet::new();
    let Some(endpoint) = shared.endpoint() else { return };
    while let Some(incoming) = endpoint.accept().await {
        while handshakes.try_join_next().is_some() {}
        if !incoming.remote_address_validated() && incoming.may_retry() {
            // A spoofed address costs us one small datagram and no state.
            if let Err(error) = incoming.retry() {
                tracing::debug!(%error, "retry not sent");
            }
            continue;
        }
        let remote = incoming.remote_address();
        let Ok(permit) = permits.clone().try_acquire_owned() else {
            shared.refusals.record(Refusal::Busy, Some(remote));
            incoming.refuse();
            continue;
        };
        let shared = shared.clone();
        handshakes.spawn(async move {
            if let Err(refusal) = accept_one(&shared, incoming).await {
                shared.refusals.record(refusal, Some(remote));
            }
            drop(permit);
        });
    }
}

/// Takes one connection to its peer task. `Err` is a refusal still to be counted.
async fn accept_one(shared: &Shared, incoming: Incoming) -> Result<(), Refusal> {
    let (server, round) = shared.server();
    // The first datagram may already tell that the two have no wire version in common.
    let connecting = match incoming.accept_with(server) {
        Ok(connecting) => connecting,
        Err(error) => return Refusal::of(&error).map_or(Ok(()), Err),
    };
    let limit = shared.handshake_timeout;
    let connection = match timeout(limit, connecting).await {
        Ok(Ok(connection)) => connection,
        Ok(Err(error)) => return Refusal::of(&error).map_or(Ok(()), Err),
        Err(_) => return Err(Refusal::HandshakeTimeout),
    };
    let refuse = |refusal: Refusal| {
        CloseCode::Violation.close(&connection, refusal.label());
        Err(refusal)
    };
    let Some(node) = authenticated_node(&connection) else { return refuse(Refusal::NoNodeUri) };
    // Half of the time, so that the other end still receives a refusal.
    let _ = timeout(limit / 2, shared.peers.named()).await;
    let Some(link) = shared.peers.get(node) else {
        if hear_caller(shared, &connection, node).await {
            CloseCode::Removed.close(&connection, "");
            return Err(Refusal::UnknownPeer);
        }
        return refuse(Refusal::UnknownPeer);
    };
    match timeout(limit, establish(shared, connection.clone(), (node, node), round)).await {
        Ok(Ok(candidate)) => {
            if let Err(refusal) = admit(shared, node, &candidate).await {
                return refuse(refusal);
            }
            // Its streams live until it is closed: their end alone would look like a violation.
            if let Err(_unsent) = link.candidates.try_send(candidate) {
                CloseCode::Duplicate.close(&connection, "many connections at once");
            }
            Ok(())
        }
        Ok(Err(EstablishError::Lost(error))) => {
            shared.closed_by(node, &error);
            Refusal::of(&error).map_or(Ok(()), Err)
        }
        Ok(Err(EstablishError::Refused(refusal))) => refuse(refusal),
        Err(_) => refuse(Refusal::HandshakeTimeout),
    }
}

/// Reads the hello of a node that is no peer, and passes it on; nothing is sent to it. Returns whether the cluster has
/// removed that node.
async fn hear_caller(shared: &Shared, connection: &Connection, node: NodeId) -> bool {
    let heard = timeout(shared.handshake_timeout, receive(connection)).await;
    let Ok(Ok((hello, _, _lanes))) = heard else { return false };
    let remote = connection.remote_address();
    let address = SocketAddr::new(remote.ip().to_canonical(), remote.port()).to_string();
    let (has_groups, knows) = (hello.has_groups, hello.seen.map(|seen| seen.mark.data));
    let knows_later = shared.own.is_older_than(hello.seen);
    let caller = Caller { node, address, has_groups, knows, knows_later };
    node != shared.node && shared.events.on_caller(caller)
}

/// The node that the peer's certificate names; the verifier has checked it.
fn authenticated_node(connection: &Connection) -> Option<NodeId> {
    node_uri(peer_chain(connection)?.first()?).ok().map(|uri| uri.node)
}
