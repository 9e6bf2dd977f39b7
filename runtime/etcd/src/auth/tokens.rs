//! Passwords and tokens.
//!
//! ```text
//! password ─bcrypt→ hash, stored           header . name, end . HMAC(secret, hash; header, name, end): a token
//! ```
//!
//! Hashes are etcd's own, so that a snapshot takes users along. bcrypt looks at the first 72 bytes alone: a longer
//! password has a hash of PBKDF2, which etcd cannot check.
//!
//! A token is valid on every node without being stored anywhere, until its time is over or the password changes. The log
//! gets a proof of it, which replicas check without a clock. They sign the claims again and compare digests, so a token's
//! exact bytes are part of the log's format, and no JWT library may choose them.
//! Source: RFC 7519 (JWT), with HS256.

use std::num::NonZeroU32;
use std::ops::RangeInclusive;

use base64::Engine;
use base64::prelude::{BASE64_STANDARD, BASE64_URL_SAFE_NO_PAD as BASE64};
use bytes::Bytes;
use ring::{digest, hmac, pbkdf2};
use serde::{Deserialize, Serialize};
use subtle::ConstantTimeEq;

use crate::messages::keyspace::TokenProof;

/// Binary logarithm of bcrypt's rounds, as in etcd: some 50 ms.
const COST: u32 = 10;
/// The costs of a hash that a client brings. Each one more doubles the time of a sign-in.
pub const COSTS: RangeInclusive<u32> = 4..=14;
/// Longest password that bcrypt tells from others.
const BCRYPT_BYTES_MAX: usize = 72;
/// A hash that no password has.
pub const NO_HASH: &str = "$2b$10$.....................................................";
/// Rounds of PBKDF2-HMAC-SHA256. They are part of the hash, so that they may become more.
const ROUNDS: NonZeroU32 = NonZeroU32::new(60_000).expect("it is above 0");
const ALGORITHM: pbkdf2::Algorithm = pbkdf2::PBKDF2_HMAC_SHA256;
const ROUND_BYTES: usize = 4;
const SALT_BYTES: usize = 16;
const HASH_BYTES: usize = 32;
/// `{"alg":"HS256","typ":"JWT"}`
const HEADER: &str = "eyJhbGciOiJIUzI1NiIsInR5cCI6IkpXVCJ9";

/// What is stored of a password. Takes a while, on purpose.
pub fn hash(password: &str) -> Bytes {
    let salt: [u8; SALT_BYTES] = rand::random();
    if password.len() <= BCRYPT_BYTES_MAX
        && let Ok(parts) = bcrypt::hash_with_salt(password, COST, salt)
    {
        return parts.to_string().into();
    }
    let mut derived = [0; HASH_BYTES];
    pbkdf2::derive(ALGORITHM, ROUNDS, &salt, password.as_bytes(), &mut derived);
    [&ROUNDS.get().to_be_bytes()[..], &salt, &derived].concat().into()
}

/// What is stored of a hash that a client brings in base64; `None` unless it is bcrypt's, of one of the [`COSTS`].
pub fn imported(encoded: &str) -> Option<Bytes> {
    // Shell commands leave a line break behind the hash, and within its base64.
    let hash = BASE64_STANDARD.decode(encoded.replace(['\r', '\n'], "")).ok()?;
    let hash = str::from_utf8(&hash).ok()?.trim_end().to_owned();
    let parts: bcrypt::HashParts = hash.parse().ok()?;
    COSTS.contains(&parts.get_cost()).then(|| hash.into())
}

/// Whether a hash is that of `password`. Takes as long for a wrong one, and for a user who has none.
pub fn is_right(password: &str, hash: &[u8]) -> bool {
    if hash.len() == ROUND_BYTES + SALT_BYTES + HASH_BYTES {
        let (rounds, rest) = hash.split_at(ROUND_BYTES);
        let (salt, stored) = rest.split_at(SALT_BYTES);
        let rounds = rounds.try_into().map_or(0, u32::from_be_bytes);
        let rounds = NonZeroU32::new(rounds).unwrap_or(ROUNDS);
        return pbkdf2::verify(ALGORITHM, rounds, salt, password.as_bytes(), stored).is_ok();
    }
    let stored = str::from_utf8(hash).ok().filter(|stored| stored.starts_with("$2"));
    let is_same = bcrypt::verify(password, stored.unwrap_or(NO_HASH)).unwrap_or(false);
    is_same && stored.is_some() && password.len() <= BCRYPT_BYTES_MAX
}

/// The claims of a token.
#[derive(Serialize, Deserialize)]
struct Claims {
    username: String,
    /// In seconds after 1970.
    exp: u64,
}

/// The signing key, which changes with the user's password.
fn key(secret: &[u8], hash: &[u8]) -> hmac::Key {
    let own = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, secret), hash);
    hmac::Key::new(hmac::HMAC_SHA256, own.as_ref())
}

/// A token of `name`, whose password has this hash, until `end_s` after 1970.
pub fn sign(name: &str, end_s: u64, hash: &[u8], secret: &[u8]) -> String {
    let claims = Claims { username: name.to_owned(), exp: end_s };
    let claims = serde_json::to_vec(&claims).expect("a text and a number are JSON");
    let signed = format!("{HEADER}.{}", BASE64.encode(claims));
    let tag = hmac::sign(&key(secret, hash), signed.as_bytes());
    format!("{signed}.{}", BASE64.encode(tag))
}

fn claims(signed: &str) -> Option<Claims> {
    let (_, claims) = signed.split_once('.')?;
    serde_json::from_slice(&BASE64.decode(claims).ok()?).ok()
}

/// The proof of a token; `None` if the text is none. Only the user's keyspace can tell whether its claims are true.
pub fn proof_of(token: &str) -> Option<TokenProof> {
    let (signed, _) = token.rsplit_once('.')?;
    let Claims { username: user, exp: end } = claims(signed)?;
    let digest = Bytes::copy_from_slice(digest::digest(&digest::SHA256, token.as_bytes()).as_ref());
    Some(TokenProof { user, end, digest })
}

/// Whether this is the proof of a token that was signed for a password with this hash.
pub(crate) fn is_proven(proof: &TokenProof, hash: &[u8], secret: &[u8]) -> bool {
    let token = sign(&proof.user, proof.end, hash, secret);
    digest::digest(&digest::SHA256, token.as_bytes()).as_ref().ct_eq(&proof.digest).into()
}

/// Whose token it is, if it is valid at `now_ms`.
pub(crate) fn verify<'h>(
    token: &str,
    secret: &[u8],
    now_ms: u64,
    hash_of: impl Fn(&str) -> Option<&'h [u8]>,
) -> Option<String> {
    let (signed, tag) = token.rsplit_once('.')?;
    let (header, _) = signed.split_once('.')?;
    let Claims { username, exp } = claims(signed)?;
    let (key, tag) = (key(secret, hash_of(&username)?), BASE64.decode(tag).ok()?);
    let is_signed = header == HEADER && hmac::verify(&key, signed.as_bytes(), &tag).is_ok();
    (is_signed && now_ms / 1_000 < exp).then_some(username)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Of the password "pw", as etcd 3.5 stores it.
    const ETCDS_HASH: &[u8] = b"$2a$10$cRMSQaVjh4aXIe3RqBY15.Uj5j7F.V0R48EXrXzhKCS8zP8qrY.NC";

    #[test]
    fn a_hash_is_that_of_one_password() {
        let stored = hash("secret");
        assert!(is_right("secret", &stored) && !is_right("Secret", &stored));
        assert!(!is_right("", b"") && !is_right("secret", &stored[1..]));
        assert_ne!(hash("secret"), stored, "salted");
        let long = "x".repeat(BCRYPT_BYTES_MAX + 1);
        assert!(is_right(&long, &hash(&long)) && !is_right(&long[1..], &hash(&long)));
        assert!(!is_right(&long, &hash(&long[1..])), "no byte is left out");
    }

    /// Goal: etcd's hashes count, and those that were stored before. Method: one that etcd 3.5 stored, and one of PBKDF2.
    #[test]
    fn hashes_of_both_kinds_are_read() {
        assert!(is_right("pw", ETCDS_HASH) && !is_right("pv", ETCDS_HASH));
        let (salt, mut derived) = ([7; SALT_BYTES], [0; HASH_BYTES]);
        pbkdf2::derive(ALGORITHM, NonZeroU32::MIN, &salt, b"old", &mut derived);
        let stored = [&1u32.to_be_bytes()[..], &salt, &derived].concat();
        assert!(is_right("old", &stored) && !is_right("new", &stored));
    }

    #[test]
    fn a_token_is_valid_until_its_end_or_another_password() {
        let token = sign("a.b", 1_000, b"hash", b"key");
        let of = |token: &str, now_s: u64, hash: &'static [u8], key: &[u8]| {
            verify(token, key, now_s * 1_000, |name| (name == "a.b").then_some(hash))
        };
        assert_eq!(of(&token, 999, b"hash", b"key").as_deref(), Some("a.b"));
        assert_eq!(of(&token, 1_000, b"hash", b"key"), None);
        assert_eq!(of(&token, 1, b"other", b"key"), None);
        assert_eq!(of(&token, 1, b"hash", b"other"), None);
        let (_, tag) = token.rsplit_once('.').unwrap();
        let longer = BASE64.encode(r#"{"username":"a.b","exp":9000}"#);
        let unsigned = BASE64.encode(r#"{"alg":"none","typ":"JWT"}"#);
        let with = |header: &str| format!("{header}.{longer}.{tag}");
        for forged in [&with(HEADER), &with(&unsigned), "", "a.b", "..", "a.b.c", "YQ.1.!"] {
            assert_eq!(of(forged, 1, b"hash", b"key"), None, "{forged}");
        }
    }

    /// Goal: other programs can read a token as a JWT. Method: decode its header and claims.
    #[test]
    fn a_token_says_whose_it_is() {
        let token = sign("ada", 1_700_000_000, b"hash", b"key");
        let parts: Vec<_> = token.split('.').map(|part| BASE64.decode(part).unwrap()).collect();
        assert_eq!(parts[0], br#"{"alg":"HS256","typ":"JWT"}"#);
        assert_eq!(parts[1], br#"{"username":"ada","exp":1700000000}"#);
        assert_eq!(parts.len(), 3);
    }

    #[test]
    fn a_proof_holds_for_its_own_claims_and_password_alone() {
        let proof = proof_of(&sign("ada", 7, b"hash", b"key")).unwrap();
        assert!(is_proven(&proof, b"hash", b"key"));
        assert!(!is_proven(&proof, b"other", b"key") && !is_proven(&proof, b"hash", b"other"));
        let later = TokenProof { end: 8, ..proof.clone() };
        let of_root = TokenProof { user: "root".into(), ..proof };
        assert!(!is_proven(&later, b"hash", b"key") && !is_proven(&of_root, b"hash", b"key"));
    }

    #[test]
    fn only_hashes_of_bcrypt_that_can_be_checked_in_time_are_imported() {
        let of = |hash: &[u8]| imported(&BASE64_STANDARD.encode(hash));
        assert_eq!(of(ETCDS_HASH).as_deref(), Some(ETCDS_HASH));
        assert_eq!(of(&[ETCDS_HASH, b"\n"].concat()).as_deref(), Some(ETCDS_HASH));
        let costly = [b"$2a$31", &ETCDS_HASH[6..]].concat();
        assert_eq!([of(&costly), of(b"pw"), of(b""), imported("!")], [None, None, None, None]);
    }
}
