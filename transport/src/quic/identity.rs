//! Who this node is and whom it trusts: certificate chain, private key, roots, revocation lists.
//!
//! ```text
//! IdentityFiles ─judge→ every problem, and an Identity if it can be used     start, reload, checks
//! ```

use polyraft_core::ids::NodeId;
use polyraft_core::ports::CertificateFacts;
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, PrivateKeyDer, UnixTime};
use rustls::sign::CertifiedKey;
use webpki::EndEntityCert;

use super::certificate_facts::{facts, forged_list, is_any_list_of};
use super::crypto;
use super::identity_error::{IdentityError, IdentityPart, KeyFault};
use super::trust::{CertificateFault, Trust};
use crate::credential_file::{CredentialError, certificates_in, key_in, lists_in};
use crate::node_uri::{ClusterName, NodeUri};

/// A node's certificate material, parsed and checked for form. Validity in time is checked when a
/// connection is made.
pub struct Identity {
    pub(super) chain: Vec<CertificateDer<'static>>,
    pub(super) key: PrivateKeyDer<'static>,
    pub(super) trust: Trust,
    uri: NodeUri,
    leaf: CertificateFacts,
    authorities: Vec<CertificateFacts>,
}

impl Identity {
    /// Reads files as they are, PEM or DER: `chain` starts with the node's own certificate, then its
    /// intermediates; `key` is its private key; `roots` are the authorities trusted to name nodes, at
    /// least one; `crls` may be empty.
    ///
    /// # Errors
    /// [`IdentityError`] names the part that is wrong, and how.
    pub fn from_pem(
        chain: &[u8],
        key: &[u8],
        roots: &[u8],
        crls: &[u8],
    ) -> Result<Self, IdentityError> {
        let chain = certificates(chain, IdentityPart::Chain)?;
        let roots = certificates(roots, IdentityPart::Roots)?;
        let crls = if crls.is_empty() { Vec::new() } else { lists(crls)? };
        Self::new(chain, private_key(key)?, &roots, &crls)
    }

    /// Takes DER; the parts are those of [`Identity::from_pem`].
    ///
    /// # Errors
    /// [`IdentityError`] names the part that is wrong, and how.
    pub fn from_der(
        chain: Vec<Vec<u8>>,
        key: Vec<u8>,
        roots: Vec<Vec<u8>>,
        crls: Vec<Vec<u8>>,
    ) -> Result<Self, IdentityError> {
        let certificates =
            |ders: Vec<Vec<u8>>| ders.into_iter().map(CertificateDer::from).collect::<Vec<_>>();
        let key = PrivateKeyDer::try_from(key).map_err(|_| IdentityError::KeyUnknown)?;
        let crls: Vec<_> = crls.into_iter().map(CertificateRevocationListDer::from).collect();
        Self::new(certificates(chain), key, &certificates(roots), &crls)
    }

    /// The identity that the node's own certificate carries.
    pub fn uri(&self) -> &NodeUri {
        &self.uri
    }

    /// What the node's own certificate says.
    pub fn leaf(&self) -> &CertificateFacts {
        &self.leaf
    }

    /// What the trusted authorities' certificates say, in their order; never empty.
    pub fn authorities(&self) -> &[CertificateFacts] {
        &self.authorities
    }

    fn new(
        chain: Vec<CertificateDer<'static>>,
        key: PrivateKeyDer<'static>,
        roots: &[CertificateDer<'_>],
        crls: &[CertificateRevocationListDer<'_>],
    ) -> Result<Self, IdentityError> {
        let leaf = chain.first().ok_or(IdentityError::Empty { part: IdentityPart::Chain })?;
        let uri = node_uri(leaf)?;
        let leaf = facts(leaf).map_err(IdentityError::malformed(IdentityPart::Chain))?;
        let authorities = roots.iter().map(facts).collect::<Result<_, _>>();
        let authorities = authorities.map_err(IdentityError::malformed(IdentityPart::Roots))?;
        let trust = trust(roots, crls, &chain)?;
        Ok(Self { chain, key, trust, uri, leaf, authorities })
    }

    /// Checks that the certificate is this node's.
    pub(super) fn check(&self, cluster: &ClusterName, node: NodeId) -> Result<(), IdentityError> {
        let expected = NodeUri { cluster: cluster.clone(), node };
        if self.uri == expected {
            Ok(())
        } else {
            Err(IdentityError::OtherNode { expected, found: self.uri.clone() })
        }
    }
}

impl std::fmt::Debug for Identity {
    /// Never shows the key.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Identity").field("uri", &self.uri).finish_non_exhaustive()
    }
}

/// The content of a node's certificate files, each PEM or DER. `None` stands for a file that there is
/// not, or that cannot be read: the others are judged without it.
#[derive(Clone, Copy, Default)]
pub struct IdentityFiles<'a> {
    /// The node's own certificate, then its intermediates.
    pub chain: Option<&'a [u8]>,
    /// Its private key.
    pub key: Option<&'a [u8]>,
    /// The authorities trusted to name nodes.
    pub roots: Option<&'a [u8]>,
    /// Revocation lists.
    pub crls: Option<&'a [u8]>,
}

impl IdentityFiles<'_> {
    /// Checks the files as those of `node` in `cluster` at this moment: their form, the certificate's
    /// name, whether the key belongs to it, and whether peers that trust the same would accept it.
    ///
    /// Returns everything that is wrong, and an identity if chain, key and roots are there and every
    /// problem is one of those that [`IdentityError::is_for_peers`].
    pub fn judge(
        &self,
        cluster: &ClusterName,
        node: NodeId,
    ) -> (Option<Identity>, Vec<IdentityError>) {
        let mut problems = Problems(Vec::new());
        let chain = self.chain.and_then(|file| problems.of(own_chain(file)));
        let key = self.key.and_then(|file| problems.of(private_key(file)));
        let roots =
            self.roots.and_then(|file| problems.of(certificates(file, IdentityPart::Roots)));
        let crls = self.crls.and_then(|file| problems.of(lists(file))).unwrap_or_default();
        if let Some(chain) = &chain {
            problems.of(check_name(chain, cluster, node));
            key.as_ref().map(|key| problems.of(check_key(chain, key)));
        }
        if let Some(roots) = &roots {
            let own = chain.as_deref().unwrap_or_default();
            let trusted = problems.of(trust(roots, &crls, own));
            // Lists that cannot be used hide nothing else.
            if let Some(trust) = trusted.or_else(|| trust(roots, &[], own).ok()) {
                let faults = trust.faults(own, UnixTime::now()).into_iter();
                problems.0.extend(faults.map(|fault| IdentityError::ForPeers { fault }));
            }
        }
        let identity = match (chain, key, roots) {
            (Some(chain), Some(key), Some(roots))
                if problems.0.iter().all(IdentityError::is_for_peers) =>
            {
                problems.of(Identity::new(chain, key, &roots, &crls))
            }
            _ => None,
        };
        (identity, problems.0)
    }
}

/// Collects what is wrong while the rest is looked at.
struct Problems(Vec<IdentityError>);

impl Problems {
    fn of<T>(&mut self, result: Result<T, IdentityError>) -> Option<T> {
        result.map_err(|error| self.0.push(error)).ok()
    }
}

/// A node's own chain, whose first certificate is of a form that can be judged.
fn own_chain(file: &[u8]) -> Result<Vec<CertificateDer<'static>>, IdentityError> {
    let chain = certificates(file, IdentityPart::Chain)?;
    chain.first().map(end_entity).transpose()?;
    Ok(chain)
}

fn end_entity<'a>(certificate: &'a CertificateDer<'_>) -> Result<EndEntityCert<'a>, IdentityError> {
    let malformed = IdentityError::malformed(IdentityPart::Chain);
    EndEntityCert::try_from(certificate).map_err(|error| malformed(CertificateFault::from(error)))
}

fn certificates(
    file: &[u8],
    part: IdentityPart,
) -> Result<Vec<CertificateDer<'static>>, IdentityError> {
    let ders = certificates_in(file).map_err(unreadable(part))?;
    Ok(ders.into_iter().map(CertificateDer::from).collect())
}

fn lists(file: &[u8]) -> Result<Vec<CertificateRevocationListDer<'static>>, IdentityError> {
    let ders = lists_in(file).map_err(unreadable(IdentityPart::Crls))?;
    Ok(ders.into_iter().map(CertificateRevocationListDer::from).collect())
}

fn private_key(file: &[u8]) -> Result<PrivateKeyDer<'static>, IdentityError> {
    let der = key_in(file).map_err(unreadable(IdentityPart::Key))?;
    PrivateKeyDer::try_from(der).map_err(|_| IdentityError::KeyUnknown)
}

fn unreadable(part: IdentityPart) -> impl Fn(CredentialError) -> IdentityError {
    move |source| IdentityError::Pem { part, source: Box::new(source) }
}

/// What `roots` and `crls` make of certificates; `chain` is this node's own.
fn trust(
    roots: &[CertificateDer<'_>],
    crls: &[CertificateRevocationListDer<'_>],
    chain: &[CertificateDer<'_>],
) -> Result<Trust, IdentityError> {
    if roots.is_empty() {
        return Err(IdentityError::Empty { part: IdentityPart::Roots });
    }
    let trust = Trust::new(roots).map_err(IdentityError::malformed(IdentityPart::Roots))?;
    check_lists(crls, roots, chain)?;
    trust.heeding(crls).map_err(IdentityError::malformed(IdentityPart::Crls))
}

/// Lists must be those of whom this node trusts: by others nothing would be revoked.
fn check_lists(
    crls: &[CertificateRevocationListDer<'_>],
    roots: &[CertificateDer<'_>],
    chain: &[CertificateDer<'_>],
) -> Result<(), IdentityError> {
    let malformed = IdentityError::malformed(IdentityPart::Crls);
    let forged = forged_list(crls, roots).map_err(&malformed)?;
    if let Some(at) = forged {
        return Err(IdentityError::ForgedList { number: at + 1 });
    }
    let known: Vec<_> = roots.iter().chain(chain).collect();
    if crls.is_empty() || is_any_list_of(crls, &known).map_err(malformed)? {
        Ok(())
    } else {
        Err(IdentityError::ForeignLists)
    }
}

fn check_name(
    chain: &[CertificateDer<'_>],
    cluster: &ClusterName,
    node: NodeId,
) -> Result<(), IdentityError> {
    let leaf = chain.first().ok_or(IdentityError::Empty { part: IdentityPart::Chain })?;
    let (found, expected) = (node_uri(leaf)?, NodeUri { cluster: cluster.clone(), node });
    if found == expected { Ok(()) } else { Err(IdentityError::OtherNode { expected, found }) }
}

/// The key is of a kind that TLS can use here, and the first certificate's.
fn check_key(
    chain: &[CertificateDer<'static>],
    key: &PrivateKeyDer<'static>,
) -> Result<(), IdentityError> {
    let unsupported = |_| IdentityError::Key { source: Box::new(KeyFault::of_kind(key)) };
    let loaded = crypto::provider().key_provider.load_private_key(key.clone_key());
    let certified = CertifiedKey::new(chain.to_vec(), loaded.map_err(unsupported)?);
    // The library's error says nothing more.
    certified
        .keys_match()
        .map_err(|_| IdentityError::Key { source: Box::new(KeyFault::OtherCertificate) })
}

/// Exactly one URI name, which is a node's.
pub(super) fn node_uri(certificate: &CertificateDer<'_>) -> Result<NodeUri, IdentityError> {
    let certificate = end_entity(certificate)?;
    let mut names = certificate.valid_uri_names();
    match (names.next(), names.next()) {
        (Some(name), None) => name.parse().map_err(|source| IdentityError::Name { source }),
        _ => Err(IdentityError::NameCount),
    }
}

#[cfg(test)]
mod tests;
