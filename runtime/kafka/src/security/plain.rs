//! SASL's mechanism PLAIN: one message with the name and the password.
//!
//! Promise: an unknown name costs the same derivation as a known one.
//! Not here: the rule that it needs TLS (`session`).
//! Source: RFC 4616.

use super::credentials::Hash;
use super::sign_in_error::SignInError;
use super::user::{Users, keys_of, mechanisms_of};

/// The name of the user whose password `message` has. Takes some milliseconds.
pub(super) fn verify<'a>(users: &Users, message: &'a str) -> Result<&'a str, SignInError> {
    let parts: Vec<&str> = message.splitn(4, '\0').collect();
    let [authorization_id, name, password] = parts[..] else {
        return Err(SignInError::Malformed("expected three fields with a NUL between them"));
    };
    if !authorization_id.is_empty() && authorization_id != name {
        return Err(SignInError::AuthorizationId);
    }
    let first = users.get(name).and_then(|user| mechanisms_of(user).first().copied());
    let hash = first.map_or(Hash::Sha256, |(hash, _)| hash);
    match keys_of(users, name, hash).fit_password(hash, password) {
        true => Ok(name),
        false => Err(SignInError::Credentials),
    }
}
