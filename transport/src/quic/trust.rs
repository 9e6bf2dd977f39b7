//! Trust: the authorities and revocation lists by which a certificate chain is judged.
//!
//! ```text
//! chain, purpose, time ─→ Trust ─→ accepted, or a CertificateFault: a reason to count, a cause to read
//! ```
//!
//! The same judgement holds for peers, during the handshake and after a reload, and for this node's own
//! certificate. Not here: the node that a certificate names (`tls.rs`).

use std::time::Duration;

use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, TrustAnchor, UnixTime};
use webpki::{
    CertRevocationList, EndEntityCert, Error, ExtendedKeyUsageValidator, KeyPurposeIdIter,
    KeyUsage, OwnedCertRevocationList, RevocationOptionsBuilder, UnknownStatusPolicy,
};

use super::crypto;
use super::refusal::Refusal;

/// What a node trusts.
pub(super) struct Trust {
    anchors: Vec<TrustAnchor<'static>>,
    lists: Vec<CertRevocationList<'static>>,
}

/// Why a node's certificate is refused.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{cause}")]
pub struct CertificateFault {
    refusal: Refusal,
    cause: String,
}

impl CertificateFault {
    pub(super) fn new(refusal: Refusal, cause: String) -> Self {
        Self { refusal, cause }
    }

    /// The reason as it is counted.
    pub fn refusal(&self) -> Refusal {
        self.refusal
    }
}

impl From<Error> for CertificateFault {
    fn from(error: Error) -> Self {
        Self { refusal: refusal(&error), cause: cause(&error) }
    }
}

/// What a certificate is judged for.
#[derive(Clone, Copy)]
struct Terms {
    time: UnixTime,
    purposes: &'static [Purpose],
    heeds_lists: bool,
}

/// A node both dials and is dialled.
const BOTH_DIRECTIONS: &[Purpose] =
    &[Purpose::Is(KeyUsage::client_auth()), Purpose::Is(KeyUsage::server_auth())];

/// A use of a certificate's key.
#[derive(Clone, Copy)]
enum Purpose {
    Is(KeyUsage),
    Any,
}

impl ExtendedKeyUsageValidator for Purpose {
    fn validate(&self, purposes: KeyPurposeIdIter<'_, '_>) -> Result<(), Error> {
        match self {
            Self::Is(usage) => usage.validate(purposes),
            Self::Any => Ok(()),
        }
    }
}

impl Trust {
    /// Trust in `roots`.
    ///
    /// # Errors
    /// One is malformed.
    pub(super) fn new(roots: &[CertificateDer<'_>]) -> Result<Self, CertificateFault> {
        let anchor = |root| webpki::anchor_from_trusted_cert(root).map(|anchor| anchor.to_owned());
        let anchors = roots.iter().map(anchor).collect::<Result<_, Error>>()?;
        Ok(Self { anchors, lists: Vec::new() })
    }

    /// The same with revocation lists.
    ///
    /// # Errors
    /// A list is malformed, or of a kind that is not supported.
    pub(super) fn heeding(
        mut self,
        lists: &[CertificateRevocationListDer<'_>],
    ) -> Result<Self, CertificateFault> {
        let list = |list: &CertificateRevocationListDer<'_>| {
            OwnedCertRevocationList::from_der(list).map(CertRevocationList::from)
        };
        self.lists = lists.iter().map(list).collect::<Result<_, Error>>().map_err(list_fault)?;
        Ok(self)
    }

    /// Checks a chain, leaf first, for one use.
    ///
    /// # Errors
    /// Why it is refused.
    pub(super) fn judge(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        usage: KeyUsage,
        time: UnixTime,
    ) -> Result<(), CertificateFault> {
        Ok(self.verify(leaf, intermediates, Purpose::Is(usage), time, true)?)
    }

    /// Everything for which peers that trust the same would refuse a node's own chain, leaf first.
    ///
    /// The first fault of a kind hides the others, so each is set aside before the next check.
    pub(super) fn faults(
        &self,
        chain: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Vec<CertificateFault> {
        let Some((leaf, rest)) = chain.split_first() else { return Vec::new() };
        let mut terms = Terms { time: now, purposes: BOTH_DIRECTIONS, heeds_lists: true };
        let mut faults = Vec::new();
        let verify = |terms: Terms| {
            let mut purposes = terms.purposes.iter();
            purposes.try_for_each(|purpose| {
                self.verify(leaf, rest, *purpose, terms.time, terms.heeds_lists)
            })
        };
        while let Err(error) = verify(terms) {
            let is_set_aside = terms.set_aside(&error, now);
            faults.push(error.into());
            if !is_set_aside {
                break;
            }
        }
        faults
    }

    fn verify(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        purpose: Purpose,
        time: UnixTime,
        heeds_lists: bool,
    ) -> Result<(), Error> {
        let lists: Vec<_> = self.lists.iter().filter(|_| heeds_lists).collect();
        // An authority without a list among ours is trusted as it was before there were lists.
        let revocation = RevocationOptionsBuilder::new(&lists)
            .ok()
            .map(|options| options.with_status_policy(UnknownStatusPolicy::Allow).build());
        let algorithms = crypto::provider().signature_verification_algorithms.all;
        EndEntityCert::try_from(leaf)?
            .verify_for_usage(
                algorithms,
                &self.anchors,
                intermediates,
                time,
                purpose,
                revocation,
                None,
            )
            .map(|_| ())
    }
}

impl Terms {
    /// Changes the terms so that `error` is not met again; `false` if that cannot be done.
    fn set_aside(&mut self, error: &Error, now: UnixTime) -> bool {
        match error {
            Error::CertExpired { not_after, .. } if self.time == now => self.time = *not_after,
            Error::CertNotValidYet { not_before, .. } if self.time == now => {
                self.time = *not_before
            }
            Error::CertRevoked if self.heeds_lists => self.heeds_lists = false,
            Error::RequiredEkuNotFoundContext(_) => self.purposes = &[Purpose::Any],
            _ => return false,
        }
        true
    }
}

fn refusal(error: &Error) -> Refusal {
    match error {
        Error::UnknownIssuer | Error::InvalidSignatureForPublicKey => Refusal::UntrustedIssuer,
        Error::CertExpired { .. } => Refusal::Expired,
        Error::CertNotValidYet { .. } => Refusal::NotYetValid,
        Error::CertRevoked => Refusal::Revoked,
        _ => Refusal::BadCertificate,
    }
}

/// The cause in words, with what to do where it is not plain.
fn cause(error: &Error) -> String {
    match error {
        Error::CertExpired { time, not_after } => format!(
            "expired {} ago, on {}, by this machine's clock ({}): renew it, or set the clock",
            span(*not_after, *time),
            date(*not_after),
            date(*time)
        ),
        Error::CertNotValidYet { time, not_before } => format!(
            "not valid before {}, in {} by this machine's clock ({}): set the clock, or wait",
            date(*not_before),
            span(*time, *not_before),
            date(*time)
        ),
        Error::InvalidCertValidity => "it ends before it begins: issue it again".to_owned(),
        Error::CertRevoked => "revoked by a revocation list of its authority".to_owned(),
        Error::UnknownIssuer => {
            "signed by none of the trusted authorities, or an intermediate certificate is missing"
                .to_owned()
        }
        Error::InvalidSignatureForPublicKey => {
            "names a trusted authority as its issuer, but was signed by another key".to_owned()
        }
        Error::RequiredEkuNotFoundContext(_) => {
            "not for TLS servers and clients: extendedKeyUsage must have both serverAuth and \
             clientAuth, or be absent"
                .to_owned()
        }
        Error::CaUsedAsEndEntity => {
            "the certificate of an authority (CA:TRUE), which cannot be a node's".to_owned()
        }
        Error::UnsupportedCertVersion => {
            "X.509 version 1, which has no names of nodes: issue it with extensions (openssl x509 \
             -copy_extensions copy, or -extfile)"
                .to_owned()
        }
        Error::UnsupportedSignatureAlgorithmContext(_)
        | Error::UnsupportedSignatureAlgorithmForPublicKeyContext(_) => {
            "signed with an algorithm that is not supported: use ECDSA P-256 or P-384, Ed25519, or \
             RSA from 2,048 bits"
                .to_owned()
        }
        other => other.to_string(),
    }
}

fn list_fault(error: Error) -> CertificateFault {
    let cause = match error {
        // The version is read first.
        Error::BadDer | Error::UnsupportedCrlVersion => {
            "damaged, or of version 1: a list needs a number (openssl ca: crlnumber)".to_owned()
        }
        Error::UnsupportedDeltaCrl
        | Error::UnsupportedIndirectCrl
        | Error::UnsupportedCrlIssuingDistributionPoint
        | Error::UnsupportedRevocationReasonsPartitioning => {
            "delta, indirect and partitioned lists are not supported".to_owned()
        }
        other => other.to_string(),
    };
    CertificateFault::new(Refusal::BadCertificate, cause)
}

fn date(time: UnixTime) -> impl std::fmt::Display {
    humantime::format_rfc3339_seconds(std::time::UNIX_EPOCH + Duration::from_secs(time.as_secs()))
}

/// From one time to a later one, in the largest unit that it has two of.
fn span(from: UnixTime, to: UnixTime) -> String {
    let seconds = to.as_secs().saturating_sub(from.as_secs());
    let units = [(86_400, "days"), (3_600, "hours"), (60, "minutes")];
    let unit = units.into_iter().find(|(unit, _)| seconds >= 2 * unit);
    let (unit, name) = unit.unwrap_or((1, "seconds"));
    format!("{} {name}", seconds / unit)
}
