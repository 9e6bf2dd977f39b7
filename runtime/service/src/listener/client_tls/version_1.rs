//! Clients' certificates of X.509 version 1, which `openssl x509 -req` makes and etcd accepts. webpki reads only version 3.
//!
//! Such a certificate has no extensions. What is left to check: an authority's signature, the dates, and revocation.
//!
//! Promise: only a configured authority can sign one, and no intermediate. All other certificates are left to webpki.

use std::sync::Arc;

use rustls::client::danger::HandshakeSignatureValid;
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls13_signature_with_raw_key};
use rustls::pki_types::{
    CertificateDer, SignatureVerificationAlgorithm, SubjectPublicKeyInfoDer, UnixTime,
};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{CertificateError, DigitallySignedStruct, DistinguishedName, Error, SignatureScheme};
use webpki::RawPublicKeyEntity;
use x509_parser::prelude::{CertificateRevocationList, FromDer as _, X509Certificate, X509Version};

/// A verifier that takes version 1, too.
#[derive(Debug)]
pub(super) struct WithVersion1 {
    pub others: Arc<dyn ClientCertVerifier>,
    /// In DER, as are the revocation lists.
    pub authorities: Vec<Vec<u8>>,
    pub lists: Vec<Vec<u8>>,
}

fn of_version_1(der: &[u8]) -> Option<X509Certificate<'_>> {
    let (rest, certificate) = X509Certificate::from_der(der).ok()?;
    let is_plain = rest.is_empty() && certificate.extensions().is_empty();
    (is_plain && certificate.version() == X509Version::V1).then_some(certificate)
}

fn algorithms() -> WebPkiSupportedAlgorithms {
    super::crypto::provider().signature_verification_algorithms
}

/// Whether the key in `signer` has signed `message`, by one of these algorithms.
fn is_signed(
    signer: &X509Certificate<'_>,
    algorithms: &[&dyn SignatureVerificationAlgorithm],
    (message, signature): (&[u8], &[u8]),
) -> bool {
    let key = SubjectPublicKeyInfoDer::from(signer.public_key().raw);
    RawPublicKeyEntity::try_from(&key).is_ok_and(|key| {
        algorithms.iter().any(|it| key.verify_signature(*it, message, signature).is_ok())
    })
}

impl WithVersion1 {
    fn check(&self, client: &X509Certificate<'_>, now: UnixTime) -> Result<(), CertificateError> {
        let signed = (client.tbs_certificate.as_ref(), &*client.signature_value.data);
        let has_issued = |der: &Vec<u8>| {
            X509Certificate::from_der(der).is_ok_and(|(_, authority)| {
                authority.subject().as_raw() == client.issuer().as_raw()
                    && is_signed(&authority, algorithms().all, signed)
            })
        };
        let has_revoked = |der: &Vec<u8>| {
            CertificateRevocationList::from_der(der).map_or(true, |(_, list)| {
                list.issuer().as_raw() == client.issuer().as_raw()
                    && list.iter_revoked_certificates().any(|it| *it.serial() == client.serial)
            })
        };
        let (now, dates) = (i64::try_from(now.as_secs()).unwrap_or(i64::MAX), client.validity());
        if !self.authorities.iter().any(has_issued) {
            Err(CertificateError::UnknownIssuer)
        } else if now < dates.not_before.timestamp() {
            Err(CertificateError::NotValidYet)
        } else if now > dates.not_after.timestamp() {
            Err(CertificateError::Expired)
        } else if self.lists.iter().any(has_revoked) {
            Err(CertificateError::Revoked)
        } else {
            Ok(())
        }
    }
}

impl ClientCertVerifier for WithVersion1 {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.others.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        own: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        match of_version_1(own) {
            Some(client) => {
                Ok(self.check(&client, now).map(|()| ClientCertVerified::assertion())?)
            }
            None => self.others.verify_client_cert(own, intermediates, now),
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        own: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let Some(client) = of_version_1(own) else {
            return self.others.verify_tls12_signature(message, own, signed);
        };
        let found = algorithms().mapping.iter().find(|(scheme, _)| *scheme == signed.scheme);
        match found.is_some_and(|(_, all)| is_signed(&client, all, (message, signed.signature()))) {
            true => Ok(HandshakeSignatureValid::assertion()),
            false => Err(CertificateError::BadSignature.into()),
        }
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        own: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let Some(client) = of_version_1(own) else {
            return self.others.verify_tls13_signature(message, own, signed);
        };
        verify_tls13_signature_with_raw_key(
            message,
            &client.public_key().raw.into(),
            signed,
            &algorithms(),
        )
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.others.supported_verify_schemes()
    }
}
