//! TLS as polyraft uses it: 1.3 only, `ring`, both sides authenticated, nothing resumed.
//!
//! A certificate is judged by its chain and its node URI, never by a host name: nodes move between
//! addresses, and an address proves nothing. Sessions are not resumed and 0-RTT is off, so that every
//! connection is judged by the roots and revocation lists of its moment.

use std::sync::{Arc, OnceLock};

use polyraft_core::ids::NodeId;
use quinn::Connection;
use quinn::crypto::rustls::{QuicClientConfig, QuicServerConfig};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{CryptoProvider, WebPkiSupportedAlgorithms, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{CertificateError, DigitallySignedStruct, DistinguishedName, SignatureScheme};
use webpki::KeyUsage;

use super::crypto;
use super::identity::{Identity, node_uri};
use super::identity_error::IdentityError;
use super::refusal::{Refusal, Refusals};
use super::seek::Met;
use super::trust::CertificateFault;
use super::wire_version::WireVersion;
use crate::node_uri::ClusterName;

/// The name that TLS demands for a dial; neither sent nor checked.
pub(super) const SERVER_NAME: &str = "polyraft";

/// Certificate material and what it is judged by; replaced as a whole on reload.
#[derive(Debug, Clone)]
pub(super) struct Tls {
    provider: Arc<CryptoProvider>,
    identity: Arc<Identity>,
    /// How often this node's own certificate was replaced.
    round: u64,
    cluster: ClusterName,
    alpn: Vec<Vec<u8>>,
    refusals: Arc<Refusals>,
}

impl Tls {
    pub(super) fn new(
        identity: Arc<Identity>,
        cluster: ClusterName,
        versions: &[WireVersion],
        refusals: Arc<Refusals>,
    ) -> Self {
        let alpn = versions.iter().map(|version| version.alpn()).collect();
        let provider = Arc::new(crypto::provider());
        Self { provider, identity, round: 0, cluster, alpn, refusals }
    }

    /// The same settings with other certificates. A new round begins only with another certificate of
    /// this node's own: connections are made anew for what the peer is to see, and for nothing else.
    pub(super) fn with_identity(&self, identity: Identity) -> Self {
        let round = self.round + u64::from(identity.chain != self.identity.chain);
        Self { identity: Arc::new(identity), round, ..self.clone() }
    }

    pub(super) fn round(&self) -> u64 {
        self.round
    }

    pub(super) fn identity(&self) -> &Arc<Identity> {
        &self.identity
    }

    /// Checks a peer that was authenticated before, by what is trusted now.
    ///
    /// # Errors
    /// Why it would be refused.
    pub(super) fn judge_again(
        &self,
        peer: NodeId,
        connection: &Connection,
        dialled_by_peer: bool,
    ) -> Result<(), CertificateFault> {
        let chain = peer_chain(connection).unwrap_or_default();
        let (leaf, intermediates) = chain.split_first().ok_or_else(|| {
            CertificateFault::new(Refusal::NoCertificate, "no certificate".to_owned())
        })?;
        let usage = if dialled_by_peer { KeyUsage::client_auth() } else { KeyUsage::server_auth() };
        self.identity.trust.judge(leaf, intermediates, usage, UnixTime::now())?;
        self.verifier(Expected::Node(peer, Objection::default())).verify_name(leaf)
    }

    pub(super) fn cluster(&self) -> &ClusterName {
        &self.cluster
    }

    /// For accepting any node of the cluster. Whether it is a peer is judged once it has proved its id.
    ///
    /// # Errors
    /// [`IdentityError::Key`] if the key does not fit the certificate.
    pub(super) fn server(&self) -> Result<QuicServerConfig, IdentityError> {
        let mut config = rustls::ServerConfig::builder_with_provider(self.provider.clone())
            .with_protocol_versions(&[&rustls::version::TLS13])
            .expect("ring speaks TLS 1.3")
            .with_client_cert_verifier(self.verifier(Expected::Caller))
            .with_single_cert(self.identity.chain.clone(), self.identity.key.clone_key())
            .map_err(key_error)?;
        config.alpn_protocols.clone_from(&self.alpn);
        config.session_storage = Arc::new(rustls::server::NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
        Ok(QuicServerConfig::try_from(config).expect("ring has QUIC's initial cipher suite"))
    }

    /// For dialling `peer`. If its certificate is refused, `objection` says why.
    ///
    /// # Errors
    /// [`IdentityError::Key`] if the key does not fit the certificate.
    pub(super) fn client(
        &self,
        peer: NodeId,
        objection: &Objection,
    ) -> Result<QuicClientConfig, IdentityError> {
        self.dialling(Expected::Node(peer, objection.clone()))
    }

    /// For dialling any node that answers, except `own`. `met` then says who it is.
    ///
    /// # Errors
    /// [`IdentityError::Key`] if the key does not fit the certificate.
    pub(super) fn seeking(
        &self,
        own: NodeId,
        met: &Met,
    ) -> Result<QuicClientConfig, IdentityError> {
        self.dialling(Expected::Anyone { own, met: met.clone() })
    }

    fn dialling(&self, expected: Expected) -> Result<QuicClientConfig, IdentityError> {
        let mut config = rustls::ClientConfig::builder_with_provider(self.provider.clone())
            .with_protocol_versions(&[&rustls::version::TLS13])
            .expect("ring speaks TLS 1.3")
            .dangerous()
            .with_custom_certificate_verifier(self.verifier(expected))
            .with_client_auth_cert(self.identity.chain.clone(), self.identity.key.clone_key())
            .map_err(key_error)?;
        config.alpn_protocols.clone_from(&self.alpn);
        config.resumption = rustls::client::Resumption::disabled();
        config.enable_sni = false;
        Ok(QuicClientConfig::try_from(config).expect("ring has QUIC's initial cipher suite"))
    }

    /// Checks this node's own certificate, as peers with the same roots and lists would.
    ///
    /// # Errors
    /// Why they would refuse it.
    pub(super) fn judge_own(&self) -> Result<(), CertificateFault> {
        let faults = self.identity.trust.faults(&self.identity.chain, UnixTime::now());
        faults.into_iter().next().map_or(Ok(()), Err)
    }

    fn verifier(&self, expected: Expected) -> Arc<PeerVerifier> {
        Arc::new(PeerVerifier {
            identity: self.identity.clone(),
            algorithms: self.provider.signature_verification_algorithms,
            cluster: self.cluster.clone(),
            expected,
            refusals: self.refusals.clone(),
        })
    }
}

/// The certificates that the peer has shown, its own first.
pub(super) fn peer_chain(connection: &Connection) -> Option<Vec<CertificateDer<'static>>> {
    connection.peer_identity()?.downcast().ok().map(|chain| *chain)
}

fn key_error(source: rustls::Error) -> IdentityError {
    IdentityError::Key { source: Box::new(source) }
}

/// Why the peer of one dial was refused: TLS itself reduces it to an alert.
pub(super) type Objection = Arc<OnceLock<CertificateFault>>;

#[derive(Debug)]
enum Expected {
    Node(NodeId, Objection),
    /// Any node of the cluster.
    Caller,
    /// Any node but this one, which is noted.
    Anyone {
        own: NodeId,
        met: Met,
    },
}

/// Checks the other side's certificate, whichever side dialled.
#[derive(Debug)]
struct PeerVerifier {
    identity: Arc<Identity>,
    algorithms: WebPkiSupportedAlgorithms,
    cluster: ClusterName,
    expected: Expected,
    refusals: Arc<Refusals>,
}

impl PeerVerifier {
    fn verify(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        usage: KeyUsage,
        now: UnixTime,
    ) -> Result<(), rustls::Error> {
        let trusted = self.identity.trust.judge(certificate, intermediates, usage, now);
        trusted.and_then(|()| self.verify_name(certificate)).map_err(|fault| {
            // Counted here, where the reason is known.
            self.refusals.record_certificate(&fault, None);
            if let Expected::Node(_, objection) = &self.expected {
                let _ = objection.set(fault);
            }
            CertificateError::ApplicationVerificationFailure.into()
        })
    }

    fn verify_name(&self, certificate: &CertificateDer<'_>) -> Result<(), CertificateFault> {
        let refused = |refusal, cause| Err(CertificateFault::new(refusal, cause));
        let Ok(uri) = node_uri(certificate) else {
            let rule = "it must have exactly one URI name: polyraft://CLUSTER/node/ID";
            return refused(Refusal::NoNodeUri, rule.to_owned());
        };
        if uri.cluster != self.cluster {
            let cause = format!("it is that of {uri}, and this cluster is {}", self.cluster);
            return refused(Refusal::WrongCluster, cause);
        }
        match &self.expected {
            Expected::Node(node, _) if *node == uri.node => Ok(()),
            Expected::Node(node, _) => {
                refused(Refusal::WrongNode, format!("it is that of {uri}, not of node {node}"))
            }
            Expected::Anyone { own, met } if *own != uri.node => {
                let _ = met.set(uri.node);
                Ok(())
            }
            Expected::Anyone { .. } => {
                refused(Refusal::WrongNode, format!("it is this node's own, {uri}"))
            }
            Expected::Caller => Ok(()),
        }
    }

    fn verify_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls13_signature(message, certificate, signature, &self.algorithms)
    }
}

const TLS12_REFUSED: rustls::Error =
    rustls::Error::PeerIncompatible(rustls::PeerIncompatible::Tls12NotOffered);

impl ServerCertVerifier for PeerVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        self.verify(end_entity, intermediates, KeyUsage::server_auth(), now)
            .map(|()| ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _message: &[u8],
        _cert: &CertificateDer<'_>,
        _dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Err(TLS12_REFUSED)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.verify_signature(message, cert, dss)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

impl ClientCertVerifier for PeerVerifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, rustls::Error> {
        self.verify(end_entity, intermediates, KeyUsage::client_auth(), now)
            .map(|()| ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _message: &[u8],
        _cert: &CertificateDer<'_>,
        _dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Err(TLS12_REFUSED)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.verify_signature(message, cert, dss)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
