//! One attempt to reach a peer: resolve, connect, establish.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use polyraft_core::ids::NodeId;
use polyraft_core::ports::Contact;
use quinn::{ClientConfig, ConnectError, ConnectionError, TransportErrorCode};
use tokio::net::lookup_host;
use tokio::time::timeout;

use super::Shared;
use super::close::CloseCode;
use super::establish::{Candidate, EstablishError, admit, establish};
use super::identity_error::IdentityError;
use super::refusal::{ALERT_ACCESS_DENIED, Refusal};
use super::tls::{Objection, SERVER_NAME};
use super::trust::CertificateFault;

/// Time for the resolver.
pub(super) const RESOLVE_TIMEOUT: Duration = Duration::from_secs(5);
/// Addresses of one name that are tried in one attempt.
const ADDRESSES_MAX: usize = 4;

/// What to do about a directory that peers refuse.
const OTHER_DATA: &str = "it has met this node with newer or other data: bring that back, or start with an empty directory";

/// Why an attempt failed. Kept for `LinkStatus::last_error`; the dialler only tries again.
#[derive(Debug, thiserror::Error)]
pub(super) enum DialError {
    #[error("cannot resolve {address}: {source}")]
    Resolve { address: String, source: std::io::Error },
    #[error("{address} has no address of the socket's family")]
    NoAddress { address: String },
    #[error("the peer did not answer in time")]
    TimedOut,
    #[error("refused: {0}")]
    Refused(Refusal),
    #[error("refused: {}: the peer's certificate: {}", .0.refusal(), .0)]
    Certificate(CertificateFault),
    #[error("cannot connect: {0}")]
    Connect(#[from] ConnectError),
    #[error("cannot connect: {0}")]
    Lost(#[from] ConnectionError),
    #[error("refused by the peer: {0}: {OTHER_DATA}")]
    OtherData(Refusal),
    #[error(
        "refused by the peer: it does not list this node; `polyraft cluster add` lets a node join"
    )]
    Unlisted,
    #[error("refused by the peer: the cluster has removed this node; add it under a new id")]
    Removed,
    #[error("own certificate: {0}")]
    Identity(#[from] IdentityError),
}

impl DialError {
    /// What the failure shows of the peer; `is_acceptable`: this node's own certificate passes its own
    /// judgement.
    pub(super) fn contact(&self, is_acceptable: impl FnOnce() -> bool) -> Contact {
        match self {
            Self::Unlisted | Self::Removed => Contact::Unlisted,
            // A peer of an earlier version that denies a good certificate does not list its node.
            Self::Lost(ConnectionError::ConnectionClosed(close))
                if close.error_code == TransportErrorCode::crypto(ALERT_ACCESS_DENIED)
                    && is_acceptable() =>
            {
                Contact::Unlisted
            }
            Self::OtherData(_) => Contact::Foreign,
            _ => Contact::Unreached,
        }
    }
}

/// Tries the addresses that `address` resolves to now, in turn.
///
/// # Errors
/// That of the last address tried.
pub(super) async fn dial(
    shared: Arc<Shared>,
    peer: NodeId,
    address: String,
) -> Result<Candidate, DialError> {
    let mut last = DialError::NoAddress { address: address.clone() };
    for remote in resolve(&shared, &address).await? {
        match dial_one(&shared, peer, remote).await {
            Ok(candidate) => return Ok(candidate),
            Err(error) => last = error,
        }
    }
    Err(last)
}

async fn resolve(shared: &Shared, address: &str) -> Result<Vec<SocketAddr>, DialError> {
    let failed = |source| DialError::Resolve { address: address.to_owned(), source };
    let found = timeout(RESOLVE_TIMEOUT, lookup_host(address))
        .await
        .map_err(|elapsed| failed(elapsed.into()))?
        .map_err(failed)?;
    let usable = |remote: &SocketAddr| remote.is_ipv4() || shared.local_address.is_ipv6();
    Ok(found.filter(usable).take(ADDRESSES_MAX).collect())
}

async fn dial_one(
    shared: &Shared,
    peer: NodeId,
    remote: SocketAddr,
) -> Result<Candidate, DialError> {
    let tls = shared.tls();
    let objection = Objection::default();
    let mut config = ClientConfig::new(Arc::new(tls.client(peer, &objection)?));
    config.transport_config(shared.transport.clone());
    let endpoint = shared.endpoint().ok_or(ConnectError::EndpointStopping)?;
    let connecting = endpoint.connect_with(config, remote, SERVER_NAME)?;
    let limit = shared.handshake_timeout;
    let connection = timeout(limit, connecting).await.map_err(|_| DialError::TimedOut)?;
    let connection = connection.map_err(|error| match objection.get() {
        Some(fault) => DialError::Certificate(fault.clone()),
        None => lost(shared, (peer, remote), error),
    })?;
    let established = establish(shared, connection.clone(), (peer, shared.node), tls.round());
    let established = timeout(limit, established).await;
    match established {
        Ok(Ok(candidate)) => match admit(shared, peer, &candidate).await {
            Ok(()) => Ok(candidate),
            Err(refusal) => Err(refuse(shared, &connection, refusal)),
        },
        Ok(Err(EstablishError::Lost(error))) => Err(lost(shared, (peer, remote), error)),
        Ok(Err(EstablishError::Refused(refusal))) => Err(refuse(shared, &connection, refusal)),
        Err(_) => Err(refuse(shared, &connection, Refusal::HandshakeTimeout)),
    }
}

fn lost(
    shared: &Shared,
    (peer, remote): (NodeId, SocketAddr),
    error: ConnectionError,
) -> DialError {
    shared.closed_by(peer, &error);
    let other_data = other_data(&error);
    if let Some(refusal) = Refusal::of(&error) {
        let advice = other_data.is_some().then_some(OTHER_DATA);
        shared.refusals.record_with_advice(refusal, Some(remote), advice);
    }
    match other_data {
        Some(refusal) => DialError::OtherData(refusal),
        None if CloseCode::of_peer(&error) == Some(CloseCode::Removed) => DialError::Removed,
        None if is_closed_for(&error, Refusal::UnknownPeer) => DialError::Unlisted,
        None => DialError::Lost(error),
    }
}

/// How the end of a connection is reported.
pub(super) fn told(error: &ConnectionError) -> String {
    match other_data(error) {
        Some(refusal) => DialError::OtherData(refusal).to_string(),
        None if CloseCode::of_peer(error) == Some(CloseCode::Removed) => {
            DialError::Removed.to_string()
        }
        None => error.to_string(),
    }
}

/// Whether the peer refuses this node's data.
pub(super) fn other_data(error: &ConnectionError) -> Option<Refusal> {
    [Refusal::ReplacedData, Refusal::OlderData, Refusal::GivenUpData]
        .into_iter()
        .find(|why| is_closed_for(error, *why))
}

fn is_closed_for(error: &ConnectionError, refusal: Refusal) -> bool {
    let label = refusal.label().as_bytes();
    matches!(error, ConnectionError::ApplicationClosed(close) if close.reason == label)
}

fn refuse(shared: &Shared, connection: &quinn::Connection, refusal: Refusal) -> DialError {
    shared.refusals.record(refusal, Some(connection.remote_address()));
    CloseCode::Violation.close(connection, refusal.label());
    match refusal {
        Refusal::RefusedByPeer => DialError::OtherData(Refusal::OlderData),
        _ => DialError::Refused(refusal),
    }
}
