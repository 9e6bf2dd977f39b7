//! A change of one user, and the rules that it must meet.
//!
//! Promise: a change may be repeated. It names its outcome in words, never with a credential.
//! Not here: HTTP, and the retry when another change came first (`user_routes`).

use bytes::Bytes;
use prost::Message;
use serde::{Deserialize, Serialize};

use super::acl::{ANY_NAME, Acl, ResourceType};
use super::credentials::{Credentials, Hash, ITERATIONS, Keys, SALT_BYTES};
use super::grant::{Grant, Resource, Right, Scope};
use super::user::{StoredGrant, User, Users};

/// Of all users together, which every node keeps in memory. Enough for 10,000 with a password and two grants.
pub(crate) const USERS_BYTES_MAX: usize = 4 << 20;
/// A request's check reads all grants of its user.
const GRANTS_MAX: usize = 256;
const NAME_BYTES_MAX: usize = 128;
/// As for a topic's name.
const PREFIX_BYTES_MAX: usize = 249;

/// How a user signs in. Its grants stay.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct UserSetup {
    /// The keys of the new password. Without them, the user needs a client certificate.
    pub credentials: Option<Credentials>,
    /// Confirms that a user who has a password is to lose it.
    pub remove_password: bool,
}

#[derive(Debug, Clone)]
pub(crate) enum UserChange {
    Set(UserSetup),
    Remove,
    Grant(Grant),
    Revoke(Grant),
    /// Creates the user if need be.
    AddAcl(Acl),
    /// Removes these, and the grants that Kafka's tools see as one of them.
    RemoveAcls(Vec<Acl>),
    /// Sets or removes the passwords of single mechanisms. Creates the user if need be.
    SetKeys(Vec<(Hash, Option<Keys>)>),
}

/// A change that meets the rules.
pub(crate) struct Changed {
    /// What to store under the name.
    pub user: Option<Bytes>,
    /// For the operator, without a final line end.
    pub outcome: String,
}

/// Why nothing has changed. The same request would be refused again.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum UserRefusal {
    #[error(
        "user name {0:?}: must have 1 to {NAME_BYTES_MAX} bytes, no control character, and no space at either end"
    )]
    Name(String),
    #[error("there is no Kafka user {0:?}: create it with `polyraft kafka user set`")]
    Unknown(String),
    #[error(
        "all Kafka users together may take {USERS_BYTES_MAX} bytes: remove users or grants first"
    )]
    TooManyUsers,
    #[error(
        "Kafka user {0:?} has a password: give a new one with --password-file, or remove it with --remove-password \
         (over HTTP, \"remove_password\": true)"
    )]
    HasPassword(String),
    #[error("give either credentials or \"remove_password\", not both")]
    Contradiction,
    #[error(
        "credentials must have salts of {SALT_BYTES} bytes, {ITERATIONS} iterations, and keys as long as their hash"
    )]
    Credentials,
    #[error("prefix {prefix:?}: {rule}")]
    Prefix { prefix: String, rule: &'static str },
    #[error(
        "Kafka user {0:?} has {GRANTS_MAX} grants and ACLs, which is the limit: use shorter prefixes"
    )]
    TooManyGrants(String),
    #[error("resource name {name:?}: {rule}")]
    AclName { name: String, rule: &'static str },
}

impl UserChange {
    /// What the user `name` becomes.
    pub(crate) fn apply(&self, users: &Users, name: &str) -> Result<Changed, UserRefusal> {
        check_name(name)?;
        let found = User::find(users, name);
        let unknown = || UserRefusal::Unknown(name.to_owned());
        let (user, outcome) = match self {
            Self::Set(setup) => set(users, name, found, setup)?,
            Self::Grant(grant) => add_grant(name, found.ok_or_else(unknown)?, grant)?,
            Self::Revoke(grant) => revoke(found.ok_or_else(unknown)?, grant),
            Self::AddAcl(acl) => add_acl(name, found.unwrap_or_else(|| User::joining(users)), acl)?,
            Self::RemoveAcls(acls) => {
                let mut user = found.unwrap_or_default();
                user.grants.retain(|stored| stored.as_acl().is_none_or(|acl| !acls.contains(&acl)));
                (user, format!("has lost {} ACLs", acls.len()))
            }
            Self::SetKeys(changes) => {
                let mut user = found.unwrap_or_else(|| User::joining(users));
                for (hash, keys) in changes.iter().cloned() {
                    user.credentials = user.credentials.unwrap_or_default().with_keys(hash, keys);
                }
                (user, "has other passwords".to_owned())
            }
            Self::Remove => {
                let outcome = match found {
                    Some(_) => format!("Kafka user {name:?} is removed"),
                    None => format!("there is no Kafka user {name:?}: nothing to remove"),
                };
                return Ok(Changed { user: None, outcome });
            }
        };
        // Kafka's tools have no call that removes a user.
        let is_empty = user.credentials.is_none() && user.grants.is_empty();
        if is_empty && matches!(self, Self::RemoveAcls(_) | Self::SetKeys(_)) {
            return Self::Remove.apply(users, name);
        }
        let user = Bytes::from(user.encode_to_vec());
        check_room(users, name, &user)?;
        Ok(Changed { user: Some(user), outcome: format!("Kafka user {name:?} {outcome}") })
    }
}

fn set(
    users: &Users,
    name: &str,
    found: Option<User>,
    UserSetup { credentials, remove_password }: &UserSetup,
) -> Result<(User, String), UserRefusal> {
    let mut user = found.unwrap_or_else(|| User::joining(users));
    let outcome = match (credentials, user.credentials.is_some()) {
        (Some(_), _) if *remove_password => return Err(UserRefusal::Contradiction),
        (Some(new), _) if !new.is_well_formed() => return Err(UserRefusal::Credentials),
        (None, true) if !remove_password => return Err(UserRefusal::HasPassword(name.to_owned())),
        (Some(_), true) => "has a new password",
        (Some(_), false) => "has a password",
        (None, _) => "has no password, and needs a client certificate with this common name",
    };
    user.credentials.clone_from(credentials);
    let advice = match user.grants.is_empty() {
        true => "; it may do nothing until `polyraft kafka user grant`",
        false => "",
    };
    Ok((user, format!("{outcome}{advice}")))
}

fn add_grant(name: &str, mut user: User, grant: &Grant) -> Result<(User, String), UserRefusal> {
    check_prefix(grant)?;
    add(name, &mut user, StoredGrant::of(grant))?;
    let note = match (grant.scope, grant.right) {
        (Scope::Groups, Right::Write) => "; note that consumers need read on their group",
        _ => "",
    };
    Ok((user, format!("has {grant}{note}")))
}

fn add_acl(name: &str, mut user: User, acl: &Acl) -> Result<(User, String), UserRefusal> {
    let refusal = |rule| UserRefusal::AclName { name: quotable(&acl.name), rule };
    if !(1..=PREFIX_BYTES_MAX).contains(&acl.name.len()) || acl.name.contains(char::is_control) {
        return Err(refusal("must have 1 to 249 bytes, and no control character"));
    }
    let is_any = acl.name == ANY_NAME && !acl.is_prefix;
    if acl.resource_type == ResourceType::Topic && !is_any && acl.name.contains('*') {
        return Err(refusal("'*' stands for all topics only as the whole of a literal name"));
    }
    let stored = StoredGrant::of_acl(acl).ok_or_else(|| refusal("the cluster has no prefixes"))?;
    add(name, &mut user, stored)?;
    Ok((user, format!("has {acl}")))
}

fn add(name: &str, user: &mut User, stored: StoredGrant) -> Result<(), UserRefusal> {
    if !user.grants.contains(&stored) {
        if user.grants.len() >= GRANTS_MAX {
            return Err(UserRefusal::TooManyGrants(name.to_owned()));
        }
        user.grants.push(stored);
    }
    Ok(())
}

/// Removes exactly this grant, and names one that still allows the same for some names.
fn revoke(mut user: User, grant: &Grant) -> (User, String) {
    let (stored, before) = (StoredGrant::of(grant), user.grants.len());
    user.grants.retain(|other| *other != stored);
    let outcome = match user.grants.len() < before {
        true => format!("has lost the grant of {grant}"),
        false => format!("has no grant of {grant}: nothing to revoke"),
    };
    let overlaps = |other: &Grant| {
        other.includes(grant.right) && (other.covers(start(grant)) || grant.covers(start(other)))
    };
    let (permissions, revoked) = (user.permissions(), Acl::of(grant));
    let acl_overlaps = |acl: &&Acl| {
        let own_start = if acl.name.starts_with(&grant.prefix) { &acl.name } else { &grant.prefix };
        acl.resource_type == revoked.resource_type && acl.has_name(own_start)
    };
    let other_grant = permissions.grants.into_iter().find(overlaps).map(|it| it.to_string());
    match other_grant.or_else(|| permissions.acls.iter().find(acl_overlaps).map(Acl::to_string)) {
        Some(other) => (user, format!("{outcome}; it still has {other}")),
        None => (user, outcome),
    }
}

/// The shortest name that a grant covers.
fn start(grant: &Grant) -> Resource<'_> {
    match grant.scope {
        Scope::Topics => Resource::Topic(&grant.prefix),
        Scope::Groups => Resource::Group(&grant.prefix),
        Scope::TransactionalIds => Resource::TransactionalId(&grant.prefix),
    }
}

fn check_room(users: &Users, name: &str, user: &Bytes) -> Result<(), UserRefusal> {
    // A row's key is one byte and the name.
    let row_bytes = |name: &str, user: &Bytes| 1 + name.len() + user.len();
    let others = users.iter().filter(|(other, _)| *other != name);
    let others_bytes: usize = others.map(|(other, user)| row_bytes(other, user)).sum();
    match others_bytes + row_bytes(name, user) <= USERS_BYTES_MAX {
        true => Ok(()),
        false => Err(UserRefusal::TooManyUsers),
    }
}

fn check_name(name: &str) -> Result<(), UserRefusal> {
    let is_plain = !name.contains(char::is_control) && name.trim() == name;
    match is_plain && (1..=NAME_BYTES_MAX).contains(&name.len()) {
        true => Ok(()),
        false => Err(UserRefusal::Name(quotable(name))),
    }
}

fn check_prefix(Grant { scope, prefix, .. }: &Grant) -> Result<(), UserRefusal> {
    let fits_a_topic = |c: char| c.is_ascii_alphanumeric() || "._-".contains(c);
    let rule = if prefix.ends_with('*') {
        "a prefix has no wildcard; leave the '*' out, and give \"\" for all"
    } else if prefix.len() > PREFIX_BYTES_MAX || prefix.contains(char::is_control) {
        "must have at most 249 bytes, and no control character"
    } else if *scope == Scope::Topics && !prefix.chars().all(fits_a_topic) {
        "a topic's name has only ASCII letters, digits, '.', '_' and '-'"
    } else {
        return Ok(());
    };
    Err(UserRefusal::Prefix { prefix: quotable(prefix), rule })
}

/// As much of a refused value as an error shows.
fn quotable(text: &str) -> String {
    text.chars().take(PREFIX_BYTES_MAX + 1).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::security::UserView;
    use crate::security::testing::{change, grant, set_password};

    fn refusal(users: &Users, name: &str, change: UserChange) -> UserRefusal {
        change.apply(users, name).err().unwrap()
    }

    fn setup(credentials: Option<Credentials>, remove_password: bool) -> UserChange {
        UserChange::Set(UserSetup { credentials, remove_password })
    }

    #[test]
    fn grants_outlive_passwords_but_not_their_user() {
        let (mut users, read) = (Users::new(), grant(Right::Read, Scope::Topics, "a"));
        let unknown = UserRefusal::Unknown("ann".into());
        assert_eq!(refusal(&users, "ann", UserChange::Grant(read.clone())), unknown);
        set_password(&mut users, "ann", "one");
        for _ in 0..2 {
            change(&mut users, "ann", UserChange::Grant(read.clone()));
        }
        set_password(&mut users, "ann", "two");
        let view = UserView {
            acls: Vec::new(),
            name: "ann".into(),
            has_password: true,
            grants: vec![read],
        };
        assert_eq!(UserView::all(&users), std::slice::from_ref(&view));
        change(&mut users, "ann", setup(None, true));
        assert_eq!(UserView::all(&users), [UserView { has_password: false, ..view }]);
        assert!(change(&mut users, "ann", UserChange::Remove).ends_with("is removed"));
        assert!(change(&mut users, "ann", UserChange::Remove).ends_with("nothing to remove"));
        change(&mut users, "ann", setup(None, false));
        assert_eq!(UserView::all(&users)[0].grants, []);
    }

    #[test]
    fn a_password_is_not_lost_by_omission_or_to_bad_keys() {
        let mut users = Users::new();
        set_password(&mut users, "ann", "one");
        let refused = |change| refusal(&users, "ann", change);
        assert_eq!(refused(setup(None, false)), UserRefusal::HasPassword("ann".into()));
        assert_eq!(refused(setup(Some(Credentials::default()), false)), UserRefusal::Credentials);
        let both = setup(Credentials::derive("two").ok(), true);
        assert_eq!(refused(both), UserRefusal::Contradiction);
    }

    #[test]
    fn revoking_names_a_grant_that_still_allows_it() {
        let mut users = Users::new();
        change(&mut users, "ann", setup(None, false));
        let (wide, narrow) =
            (grant(Right::Admin, Scope::Topics, "a"), grant(Right::Read, Scope::Topics, "ab"));
        for grant in [wide.clone(), narrow.clone(), grant(Right::Read, Scope::Groups, "")] {
            change(&mut users, "ann", UserChange::Grant(grant));
        }
        let mut revoke = |grant| change(&mut users, "ann", UserChange::Revoke(grant));
        let rest = "; it still has admin on topics that begin with \"a\"";
        let lost = "Kafka user \"ann\" has lost the grant of read on topics that begin with \"ab\"";
        assert_eq!(revoke(narrow), format!("{lost}{rest}"));
        let all = revoke(grant(Right::Read, Scope::Topics, ""));
        assert!(all.ends_with(&format!("nothing to revoke{rest}")), "{all}");
        assert!(!revoke(wide).contains("still"));
        assert_eq!(UserView::all(&users)[0].grants, [grant(Right::Read, Scope::Groups, "")]);
    }

    #[test]
    fn names_and_prefixes_are_checked() {
        let mut users = Users::new();
        for name in ["", " ann", "ann ", "a\nb", "a\0", &"x".repeat(NAME_BYTES_MAX + 1)] {
            assert_eq!(refusal(&users, name, setup(None, false)), UserRefusal::Name(name.into()));
        }
        for name in ["ann", "Jürgen K.", "a=b,c/d@e", &"x".repeat(NAME_BYTES_MAX)] {
            change(&mut users, name, setup(None, false));
        }
        let read = |scope, prefix: &str| UserChange::Grant(grant(Right::Read, scope, prefix));
        for (scope, prefix, rule) in [
            (Scope::Topics, "a*", "no wildcard"),
            (Scope::Groups, "*", "no wildcard"),
            (Scope::Topics, "a,b", "only ASCII letters"),
            (Scope::Groups, "a\n", "no control character"),
            (Scope::Groups, &"x".repeat(100_000), "at most 249 bytes"),
        ] {
            let text = refusal(&users, "ann", read(scope, prefix)).to_string();
            assert!(text.contains(rule) && text.len() < 400, "{text}");
        }
        change(&mut users, "ann", read(Scope::Groups, "team ü,"));
        change(&mut users, "ann", read(Scope::Topics, &"x".repeat(PREFIX_BYTES_MAX)));
    }

    #[test]
    fn the_limit_of_all_users_stops_only_growth() {
        let mut users = Users::new();
        set_password(&mut users, "ann", "one");
        let room = USERS_BYTES_MAX - users["ann"].len() - 2 * (1 + "ann".len());
        users.insert("big".into(), vec![0; room].into());
        assert_eq!(refusal(&users, "bob", setup(None, false)), UserRefusal::TooManyUsers);
        set_password(&mut users, "ann", "two");
    }

    #[test]
    fn a_users_grants_are_bounded() {
        let mut users = Users::new();
        change(&mut users, "ann", setup(None, false));
        let read = |n: usize| UserChange::Grant(grant(Right::Read, Scope::Topics, &n.to_string()));
        for n in (0..GRANTS_MAX).chain([0]) {
            change(&mut users, "ann", read(n));
        }
        let too_many = UserRefusal::TooManyGrants("ann".into());
        assert_eq!(refusal(&users, "ann", read(GRANTS_MAX)), too_many);
    }
}
