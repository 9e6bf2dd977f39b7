//! What a server keeps of a password: salted SCRAM keys, for SHA-256 and SHA-512.
//!
//! ```text
//! password ─PBKDF2→ salted ─┬ HMAC "Client Key" → client key ─hash→ stored key
//!                           └ HMAC "Server Key" → server key
//! ```
//!
//! Stored as the prost messages below; sent to the admin interface as JSON, with bytes in Base64.
//!
//! Promise: keys are compared in constant time, and `Debug` hides them. As in Kafka, a password is its UTF-8 bytes, without
//! SASLprep.
//! Not here: the exchange (`scram`).
//! Source: RFC 5802 §3, RFC 7677.

use std::fmt;
use std::num::NonZeroU32;

use ring::{digest, hmac, pbkdf2};
use serde::{Deserialize, Serialize};
use subtle::ConstantTimeEq;

/// The longest password.
pub const PASSWORD_BYTES_MAX: usize = 1_024;
/// Kafka's default, and the least that its clients accept. A client sees the count and the salt's length before it has proved
/// anything, so all keys that are derived here have the same. Kafka's tools choose their own.
pub(super) const ITERATIONS: u32 = 4_096;
pub(super) const SALT_BYTES: usize = digest::SHA256_OUTPUT_LEN;

/// A password's salted keys for both SCRAM mechanisms, or for one if Kafka's tools have set it. They are not enough to sign in, but allow guessing the password offline.
#[derive(Clone, PartialEq, prost::Message, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Credentials {
    #[prost(message, required, tag = "1")]
    scram_sha_256: Keys,
    #[prost(message, required, tag = "2")]
    scram_sha_512: Keys,
}

/// Why a text cannot be a password. Another one is needed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum PasswordError {
    /// It has no characters.
    #[error("the password is empty")]
    Empty,
    /// It has more than [`PASSWORD_BYTES_MAX`] bytes.
    #[error("the password is longer than {PASSWORD_BYTES_MAX} bytes")]
    TooLong,
    /// PLAIN cannot carry a NUL, and a second line is a mistake.
    #[error("the password must be one line without control characters")]
    Control,
}

/// The hash function of a SCRAM mechanism.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Hash {
    Sha256,
    Sha512,
}

/// A password's keys for one hash function.
#[derive(Clone, PartialEq, prost::Message, Serialize, Deserialize)]
#[prost(skip_debug)]
#[serde(deny_unknown_fields)]
pub(crate) struct Keys {
    #[prost(bytes = "vec", tag = "1")]
    #[serde(with = "base64_text")]
    pub salt: Vec<u8>,
    #[prost(uint32, tag = "2")]
    pub iterations: u32,
    #[prost(bytes = "vec", tag = "3")]
    #[serde(with = "base64_text")]
    stored_key: Vec<u8>,
    #[prost(bytes = "vec", tag = "4")]
    #[serde(with = "base64_text")]
    server_key: Vec<u8>,
}

impl Credentials {
    /// Derives the keys with new random salts, which takes some milliseconds.
    ///
    /// # Errors
    /// See [`PasswordError`].
    pub fn derive(password: &str) -> Result<Self, PasswordError> {
        if password.is_empty() {
            return Err(PasswordError::Empty);
        }
        if password.len() > PASSWORD_BYTES_MAX {
            return Err(PasswordError::TooLong);
        }
        if password.contains(char::is_control) {
            return Err(PasswordError::Control);
        }
        let keys = |hash| Keys::derive(hash, password, &rand::random::<[u8; SALT_BYTES]>());
        Ok(Self { scram_sha_256: keys(Hash::Sha256), scram_sha_512: keys(Hash::Sha512) })
    }

    pub(super) fn keys(&self, hash: Hash) -> Option<&Keys> {
        let keys = match hash {
            Hash::Sha256 => &self.scram_sha_256,
            Hash::Sha512 => &self.scram_sha_512,
        };
        Some(keys).filter(|keys| !keys.salt.is_empty())
    }

    /// The same with other keys for one hash, or with none. `None` if no keys are left.
    pub(super) fn with_keys(mut self, hash: Hash, keys: Option<Keys>) -> Option<Self> {
        match hash {
            Hash::Sha256 => self.scram_sha_256 = keys.unwrap_or_default(),
            Hash::Sha512 => self.scram_sha_512 = keys.unwrap_or_default(),
        }
        Some(self).filter(|left| *left != Self::default())
    }

    /// Differs for other passwords or salts.
    pub(super) fn id(&self) -> Vec<u8> {
        Hash::Sha256.digest(&prost::Message::encode_to_vec(self))
    }

    /// Whether all sizes are those that [`Self::derive`] gives.
    pub(super) fn is_well_formed(&self) -> bool {
        [Hash::Sha256, Hash::Sha512].into_iter().all(|hash| {
            let Some(Keys { salt, iterations, stored_key, server_key }) = self.keys(hash) else {
                return false;
            };
            (salt.len(), *iterations) == (SALT_BYTES, ITERATIONS)
                && [stored_key.len(), server_key.len()] == [hash.output_bytes(); 2]
        })
    }
}

impl Keys {
    pub(super) fn derive(hash: Hash, password: &str, salt: &[u8]) -> Self {
        Self::of_salted(hash, &hash.salted(password, salt, ITERATIONS), salt, ITERATIONS)
    }

    /// From a password that a client has salted itself.
    pub(crate) fn of_salted(hash: Hash, salted: &[u8], salt: &[u8], iterations: u32) -> Self {
        Self {
            salt: salt.to_vec(),
            iterations,
            stored_key: hash.digest(&hash.client_key(salted)),
            server_key: hash.server_key(salted),
        }
    }

    /// Keys that no password fits, for a name without one. The salt is the same each time, like a real user's.
    pub(super) fn decoy(hash: Hash, decoy_key: &[u8], name: &str) -> Self {
        let subject = format!("{}:{name}", hash.mechanism());
        Self {
            salt: Hash::Sha256.sign(decoy_key, subject.as_bytes()),
            iterations: ITERATIONS,
            stored_key: vec![0; hash.output_bytes()],
            server_key: vec![0; hash.output_bytes()],
        }
    }

    /// Takes as long as a derivation.
    pub(super) fn fit_password(&self, hash: Hash, password: &str) -> bool {
        let salted = hash.salted(password, &self.salt, self.iterations);
        self.fit_client_key(hash, &hash.client_key(&salted))
    }

    /// The server's signature of `transcript`, if `proof` shows that the client has the password.
    pub(super) fn countersign(
        &self,
        hash: Hash,
        transcript: &str,
        proof: &[u8],
    ) -> Option<Vec<u8>> {
        let signature = hash.sign(&self.stored_key, transcript.as_bytes());
        let client_key: Vec<u8> = proof.iter().zip(&signature).map(|(a, b)| a ^ b).collect();
        let fits = proof.len() == signature.len() && self.fit_client_key(hash, &client_key);
        fits.then(|| hash.sign(&self.server_key, transcript.as_bytes()))
    }

    fn fit_client_key(&self, hash: Hash, client_key: &[u8]) -> bool {
        hash.digest(client_key).ct_eq(&self.stored_key).into()
    }
}

impl fmt::Debug for Keys {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("Keys").finish_non_exhaustive()
    }
}

impl Hash {
    pub(crate) fn mechanism(self) -> &'static str {
        match self {
            Self::Sha256 => "SCRAM-SHA-256",
            Self::Sha512 => "SCRAM-SHA-512",
        }
    }

    pub(crate) fn salted(self, password: &str, salt: &[u8], iterations: u32) -> Vec<u8> {
        let algorithm = match self {
            Self::Sha256 => pbkdf2::PBKDF2_HMAC_SHA256,
            Self::Sha512 => pbkdf2::PBKDF2_HMAC_SHA512,
        };
        let iterations = NonZeroU32::new(iterations).unwrap_or(NonZeroU32::MIN);
        let mut salted = vec![0; self.output_bytes()];
        pbkdf2::derive(algorithm, iterations, salt, password.as_bytes(), &mut salted);
        salted
    }

    pub(super) fn client_key(self, salted: &[u8]) -> Vec<u8> {
        self.sign(salted, b"Client Key")
    }

    pub(super) fn server_key(self, salted: &[u8]) -> Vec<u8> {
        self.sign(salted, b"Server Key")
    }

    pub(super) fn sign(self, key: &[u8], message: &[u8]) -> Vec<u8> {
        hmac::sign(&hmac::Key::new(self.hmac(), key), message).as_ref().to_vec()
    }

    pub(super) fn digest(self, message: &[u8]) -> Vec<u8> {
        digest::digest(self.hmac().digest_algorithm(), message).as_ref().to_vec()
    }

    fn output_bytes(self) -> usize {
        self.hmac().digest_algorithm().output_len()
    }

    fn hmac(self) -> hmac::Algorithm {
        match self {
            Self::Sha256 => hmac::HMAC_SHA256,
            Self::Sha512 => hmac::HMAC_SHA512,
        }
    }
}

mod base64_text {
    use base64::prelude::{BASE64_STANDARD, Engine};
    use serde::de::Error;
    use serde::{Deserialize, Deserializer, Serializer};

    pub(super) fn serialize<S: Serializer>(bytes: &[u8], to: S) -> Result<S::Ok, S::Error> {
        to.serialize_str(&BASE64_STANDARD.encode(bytes))
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<u8>, D::Error> {
        let bytes = BASE64_STANDARD.decode(String::deserialize(from)?);
        bytes.map_err(|_| D::Error::custom("expected Base64"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_password_is_one_bounded_line() {
        let longest = "ü".repeat(PASSWORD_BYTES_MAX / 2);
        assert!(Credentials::derive(&longest).unwrap().is_well_formed());
        assert_eq!(Credentials::derive(&(longest + "x")), Err(PasswordError::TooLong));
        assert_eq!(Credentials::derive(""), Err(PasswordError::Empty));
        for password in ["a\0b", "a\nb", "a\r"] {
            assert_eq!(Credentials::derive(password), Err(PasswordError::Control));
        }
    }

    #[test]
    fn every_derivation_has_salts_of_its_own() {
        let [one, other] = [(); 2].map(|()| Credentials::derive("pencil").unwrap());
        assert_ne!(one.scram_sha_256.salt, one.scram_sha_512.salt);
        assert_ne!(one.scram_sha_256.salt, other.scram_sha_256.salt);
    }

    #[test]
    fn json_carries_the_keys_and_debug_does_not() {
        let credentials = Credentials::derive("pencil").unwrap();
        let json = serde_json::to_string(&credentials).unwrap();
        assert_eq!(serde_json::from_str::<Credentials>(&json).unwrap(), credentials);
        let hidden = "Credentials { scram_sha_256: Keys { .. }, scram_sha_512: Keys { .. } }";
        assert_eq!(format!("{credentials:?}"), hidden);
    }

    #[test]
    fn other_sizes_are_not_well_formed() {
        let good = Credentials::derive("pencil").unwrap();
        let faults: [fn(&mut Credentials); 4] = [
            |it| it.scram_sha_256.iterations = u32::MAX,
            |it| it.scram_sha_256.salt.clear(),
            |it| it.scram_sha_512.stored_key.truncate(32),
            |it| it.scram_sha_512.server_key.push(0),
        ];
        for fault in faults {
            let mut bad = good.clone();
            fault(&mut bad);
            assert!(!bad.is_well_formed());
        }
    }
}
