//! A user as it is stored: credentials, if it has a password, and grants and ACLs.
//!
//! The format is the prost message [`User`]. The name is its key.
//!
//! Promise: a record or grant that this version cannot read allows nothing. Such a grant survives changes of the others.
//! Not here: the rules for changes (`user_change`).

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use prost::Message;
use serde::{Deserialize, Serialize};

use super::acl::{Acl, Operation, ResourceType};
use super::caller::Permissions;
use super::credentials::{Credentials, Hash, Keys};
use super::grant::{Grant, Right, Scope};

/// A stored right from here on is an operation's code plus this.
const OF_ACLS: u32 = 16;
/// By stored scope, from 1: an ACL's type, and whether its name is a prefix.
const SCOPES: [(ResourceType, bool); 7] = [
    (ResourceType::Topic, true),
    (ResourceType::Group, true),
    (ResourceType::Topic, false),
    (ResourceType::Group, false),
    (ResourceType::Cluster, false),
    (ResourceType::TransactionalId, true),
    (ResourceType::TransactionalId, false),
];

/// Encoded users by name.
pub(super) type Users = BTreeMap<String, Bytes>;

/// What the admin interface shows of a user.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct UserView {
    /// The name for SASL, or the common name of a client certificate.
    pub name: String,
    /// Without a password, the user needs a client certificate.
    pub has_password: bool,
    /// Sorted: topics before groups, then by prefix.
    pub grants: Vec<Grant>,
    /// What Kafka's own tools have allowed it, in words.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub acls: Vec<String>,
}

#[derive(Clone, PartialEq, Message)]
#[prost(skip_debug)]
pub(super) struct User {
    #[prost(message, optional, tag = "1")]
    pub credentials: Option<Credentials>,
    #[prost(message, repeated, tag = "2")]
    pub grants: Vec<StoredGrant>,
    /// The secret behind the salts of unknown names. A new user copies it from the others, so that all nodes give the same
    /// salts, whichever users come and go.
    #[prost(bytes = "vec", tag = "3")]
    decoy_key: Vec<u8>,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct StoredGrant {
    /// 1 is topics, 2 is groups. An ACL has one of [`SCOPES`].
    #[prost(uint32, tag = "1")]
    scope: u32,
    #[prost(string, tag = "2")]
    prefix: String,
    /// 1 is read, 2 is write, 3 is admin. For an ACL, see [`OF_ACLS`].
    #[prost(uint32, tag = "3")]
    right: u32,
}

impl UserView {
    pub(crate) fn all(users: &Users) -> Vec<Self> {
        let view = |(name, encoded): (&String, &Bytes)| {
            let user = User::read(encoded);
            let has_password = user.credentials.is_some();
            let Permissions { grants, acls } = user.permissions();
            let acls = acls.iter().map(Acl::to_string).collect();
            Self { name: name.clone(), has_password, grants, acls }
        };
        users.iter().map(view).collect()
    }
}

impl User {
    /// A user without password and grants, to be added to `users`.
    pub(super) fn joining(users: &Users) -> Self {
        let decoy_key = decoy_key(users).unwrap_or_else(|| rand::random::<[u8; 32]>().to_vec());
        Self { decoy_key, ..Self::default() }
    }

    pub(super) fn find(users: &Users, name: &str) -> Option<Self> {
        users.get(name).map(|encoded| Self::read(encoded))
    }

    pub(super) fn known_grants(&self) -> Vec<Grant> {
        let mut grants: Vec<_> = self.grants.iter().filter_map(StoredGrant::known).collect();
        grants.sort();
        grants
    }

    pub(super) fn permissions(&self) -> Permissions {
        let mut acls: Vec<_> = self.grants.iter().filter_map(StoredGrant::known_acl).collect();
        acls.sort();
        Permissions { grants: self.known_grants(), acls }
    }

    /// Differs after every change of a password.
    pub(super) fn password_id(&self) -> Option<Vec<u8>> {
        self.credentials.as_ref().map(Credentials::id)
    }

    fn read(encoded: &[u8]) -> Self {
        Self::decode(encoded).unwrap_or_default()
    }
}

/// The keys to check a client against. A name without a password gets a decoy, which is computed for every name so that the
/// time does not tell them apart.
pub(super) fn keys_of(users: &Users, name: &str, hash: Hash) -> Keys {
    let decoy = Keys::decoy(hash, &decoy_key(users).unwrap_or_default(), name);
    let credentials = User::find(users, name).and_then(|user| user.credentials);
    credentials.and_then(|credentials| credentials.keys(hash).cloned()).unwrap_or(decoy)
}

/// An encoded user's ACLs, and its grants as Kafka's tools see them. Sorted, and each once.
pub(crate) fn acls_of(encoded: &[u8]) -> BTreeSet<Acl> {
    User::read(encoded).grants.iter().filter_map(StoredGrant::as_acl).collect()
}

/// The hashes for which an encoded user has a password, with their iterations.
pub(crate) fn mechanisms_of(encoded: &[u8]) -> Vec<(Hash, u32)> {
    let credentials = User::read(encoded).credentials.unwrap_or_default();
    let with_iterations = |hash| Some((hash, credentials.keys(hash)?.iterations));
    [Hash::Sha256, Hash::Sha512].into_iter().filter_map(with_iterations).collect()
}

fn decoy_key(users: &Users) -> Option<Vec<u8>> {
    users.values().map(|encoded| User::read(encoded).decoy_key).find(|key| !key.is_empty())
}

impl StoredGrant {
    pub(super) fn of(grant: &Grant) -> Self {
        let scope = match grant.scope {
            Scope::Topics => 1,
            Scope::Groups => 2,
            Scope::TransactionalIds => 6,
        };
        let right = match grant.right {
            Right::Read => 1,
            Right::Write => 2,
            Right::Admin => 3,
        };
        Self { scope, prefix: grant.prefix.clone(), right }
    }

    /// `None` for the cluster with a prefix.
    pub(super) fn of_acl(acl: &Acl) -> Option<Self> {
        let at = SCOPES.iter().position(|scope| *scope == (acl.resource_type, acl.is_prefix))?;
        let right = OF_ACLS + acl.operation as u32;
        Some(Self { scope: at as u32 + 1, prefix: acl.name.clone(), right })
    }

    /// As Kafka's tools see it, whichever it is.
    pub(super) fn as_acl(&self) -> Option<Acl> {
        self.known().as_ref().map(Acl::of).or_else(|| self.known_acl())
    }

    fn known_acl(&self) -> Option<Acl> {
        let &(resource_type, is_prefix) = SCOPES.get(self.scope.checked_sub(1)? as usize)?;
        let operation = Operation::from_code(self.right.checked_sub(OF_ACLS)?.into())?;
        Some(Acl { resource_type, name: self.prefix.clone(), is_prefix, operation })
    }

    fn known(&self) -> Option<Grant> {
        let scope = match self.scope {
            1 => Scope::Topics,
            2 => Scope::Groups,
            6 => Scope::TransactionalIds,
            _ => return None,
        };
        let right = match self.right {
            1 => Right::Read,
            2 => Right::Write,
            3 => Right::Admin,
            _ => return None,
        };
        Some(Grant { scope, prefix: self.prefix.clone(), right })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_stored_format_is_fixed_and_what_is_unknown_allows_nothing() {
        let known = b"\x12\x07\x08\x01\x12\x01a\x18\x02\x12\x04\x08\x02\x18\x03";
        let unknown = b"\x12\x04\x08\x01\x18\x09\x12\x04\x08\x09\x18\x03\x12\x00";
        let users = Users::from([
            ("ann".to_owned(), [&known[..], unknown].concat().into()),
            ("bob".to_owned(), [&known[..], b"\xff"].concat().into()),
        ]);
        let grants = vec![
            Grant { scope: Scope::Topics, prefix: "a".into(), right: Right::Write },
            Grant { scope: Scope::Groups, prefix: String::new(), right: Right::Admin },
        ];
        let user = User { grants: grants.iter().map(StoredGrant::of).collect(), ..User::default() };
        assert_eq!(user.encode_to_vec(), known);
        let view = |name: &str, grants| UserView {
            name: name.into(),
            has_password: false,
            grants,
            acls: Vec::new(),
        };
        assert_eq!(UserView::all(&users), [view("ann", grants), view("bob", Vec::new())]);
    }

    #[test]
    fn a_stored_acl_is_no_grant() {
        let (resource_type, operation) = (ResourceType::Topic, Operation::Delete);
        let acl = Acl { resource_type, name: "a".into(), is_prefix: false, operation };
        let user = User { grants: Vec::from_iter(StoredGrant::of_acl(&acl)), ..User::default() };
        assert_eq!(user.encode_to_vec(), b"\x12\x07\x08\x03\x12\x01a\x18\x16");
        let Permissions { grants, acls } = user.permissions();
        assert_eq!((grants, acls), (Vec::new(), vec![acl]));
    }
}
