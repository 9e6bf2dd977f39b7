//! The cryptography of TLS: `ring`'s.
//!
//! rustls deprecates it, because it has no post-quantum key exchange. Its other provider cannot simply take its place:
//! cargo would turn both on in an embedder that uses `ring`, and rustls then panics where that program names none.

use rustls::crypto::CryptoProvider;

#[expect(deprecated, reason = "see the module's documentation")]
pub(super) fn provider() -> CryptoProvider {
    rustls::crypto::ring::default_provider()
}
