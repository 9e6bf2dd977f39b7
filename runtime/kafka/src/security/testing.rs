//! For tests: a SCRAM client, and short ways to make users.

use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;

pub(crate) use super::credentials::Hash;
use super::user::Users;
use super::{Credentials, Grant, Right, Scope, UserChange, UserSetup};

/// The client's side of one exchange: send [`Self::first`], then [`Self::last`].
pub(crate) struct ScramClient {
    hash: Hash,
    password: String,
    bare: String,
}

impl ScramClient {
    /// [`Hash::mechanism`] is the name for the handshake.
    pub(crate) fn new(hash: Hash, name: &str, password: &str) -> Self {
        let name = name.replace('=', "=3D").replace(',', "=2C");
        Self { hash, password: password.to_owned(), bare: format!("n={name},r=client-nonce") }
    }

    pub(crate) fn first(&self) -> Bytes {
        format!("n,,{}", self.bare).into()
    }

    /// The answer to the server's first token, and the token with which the server must accept it.
    pub(crate) fn last(&self, challenge: &[u8]) -> (Bytes, Bytes) {
        let challenge = str::from_utf8(challenge).unwrap();
        let unproved = format!("c=biws,r={}", field(challenge, "r="));
        let (last, expected) =
            proved(self.hash, &self.password, [&self.bare, challenge, &unproved]);
        (last.into(), expected.into())
    }
}

/// The client's final message and the server's, after these: the first without its header, the challenge, and the final one
/// without its proof.
pub(super) fn proved(hash: Hash, password: &str, messages: [&str; 3]) -> (String, String) {
    let ([_, challenge, unproved], transcript) = (messages, messages.join(","));
    let salt = BASE64_STANDARD.decode(field(challenge, "s=")).unwrap();
    let salted = hash.salted(password, &salt, field(challenge, "i=").parse().unwrap());
    let client_key = hash.client_key(&salted);
    let signature = hash.sign(&hash.digest(&client_key), transcript.as_bytes());
    let proof: Vec<u8> = client_key.iter().zip(signature).map(|(a, b)| a ^ b).collect();
    let expected = hash.sign(&hash.server_key(&salted), transcript.as_bytes());
    let [proof, expected] = [proof, expected].map(|bytes| BASE64_STANDARD.encode(bytes));
    (format!("{unproved},p={proof}"), format!("v={expected}"))
}

pub(super) fn field<'a>(message: &'a str, key: &str) -> &'a str {
    message.split(',').find_map(|field| field.strip_prefix(key)).unwrap()
}

pub(crate) fn grant(right: Right, scope: Scope, prefix: &str) -> Grant {
    Grant { scope, prefix: prefix.to_owned(), right }
}

/// Returns the outcome in words.
pub(crate) fn change(users: &mut Users, name: &str, change: UserChange) -> String {
    let changed = change.apply(users, name).unwrap();
    users.remove(name);
    users.extend(changed.user.map(|user| (name.to_owned(), user)));
    changed.outcome
}

pub(crate) fn set_password(users: &mut Users, name: &str, password: &str) {
    let credentials = Some(Credentials::derive(password).unwrap());
    change(users, name, UserChange::Set(UserSetup { credentials, remove_password: false }));
}

/// A user as `Cluster::swap_user` takes it.
pub(crate) fn encoded_user(password: Option<&str>, grants: &[Grant]) -> Bytes {
    let mut users = Users::new();
    let credentials = password.map(|password| Credentials::derive(password).unwrap());
    change(&mut users, "it", UserChange::Set(UserSetup { credentials, remove_password: false }));
    for grant in grants {
        change(&mut users, "it", UserChange::Grant(grant.clone()));
    }
    users["it"].clone()
}
