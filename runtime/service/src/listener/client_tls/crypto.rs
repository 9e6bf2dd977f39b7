//! The cryptography of clients' TLS, the same as between nodes.

use rustls::crypto::CryptoProvider;

#[expect(deprecated, reason = "`ring` is the transport's provider, which says why")]
pub(super) fn provider() -> CryptoProvider {
    rustls::crypto::ring::default_provider()
}
