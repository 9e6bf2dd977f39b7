//! Users, roles and permissions of a keyspace.
//!
//! ```text
//! command, query + token ─→ who is it? ─→ needs ⊆ permissions of the roles? ─→ carried out, or refused
//! ```
//!
//! All of it is replicated state, and the state machine itself checks each command and query: a change holds for
//! everything behind it in the log, on every node. Until authentication is switched on, nothing is checked.
//!
//! Promise: names, rules and refusals are etcd's.

mod needs;
mod renewals;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use bytes::Bytes;
use polyraft::{ApplyError, State};
use prost::Message;

pub(super) use needs::{Need, of_command, of_query};
pub(super) use renewals::Renewals;

use super::budget::PAIR_BYTES;
use super::lease;
use super::refused::Refused;
use super::rows::{AUTH_ROW, ROLE_TAG, USER_TAG, named_row};
use crate::auth::permissions::{may, may_all};
use crate::auth::tokens;
use crate::messages::authpb::permission::Type;
use crate::messages::authpb::{Permission, UserAddOptions};
use crate::messages::keyspace::command::Kind as CommandKind;
use crate::messages::keyspace::{
    Credentials, Refusal, SavedAuth, SavedRole, SavedUser, StoredAuth, StoredRole, StoredUser,
    TokenProof,
};

/// The user and the role that may do everything.
pub const ROOT: &str = "root";
/// Longest name of a user or a role, in bytes: it is part of a row's key.
pub(super) const NAME_BYTES_MAX: usize = 400;

/// The sender of a command or a query.
#[derive(Clone, Copy)]
pub(super) struct Caller<'a> {
    /// Its token; empty without one.
    pub token: &'a str,
    /// Or the proof of one.
    pub proof: Option<&'a TokenProof>,
    /// The user in its certificate; empty without one.
    pub user: &'a str,
    /// Whether it is refused while authentication is off.
    pub needs_auth: bool,
}

impl Caller<'_> {
    /// Whether it shows a token, valid or not.
    pub fn has_token(&self) -> bool {
        !self.token.is_empty() || self.proof.is_some()
    }

    /// The only check while authentication is off.
    pub fn check_without_auth(&self) -> Result<(), Refused> {
        if self.needs_auth { Err(Refusal::NoAuthYet.into()) } else { Ok(()) }
    }
}

/// What is known of a keyspace's users. Follows the state.
#[derive(Debug, Default)]
pub(super) struct Auth {
    state: StoredAuth,
    users: BTreeMap<String, StoredUser>,
    roles: BTreeMap<String, StoredRole>,
    /// Charged for all of them.
    bytes: u64,
}

impl Auth {
    /// Reads all of it.
    pub fn load(state: &dyn State) -> Result<Self, ApplyError> {
        let stored = state.get(AUTH_ROW)?.map(decoded).transpose()?.unwrap_or_default();
        let (users, roles) = (named(state, USER_TAG)?, named(state, ROLE_TAG)?);
        let of_users = users.iter().map(|(name, user)| charge(name, user));
        let bytes = of_users.chain(roles.iter().map(|(name, role)| charge(name, role))).sum();
        Ok(Self { state: stored, users, roles, bytes })
    }

    /// What users and roles count for the quota.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Whether anything is checked.
    pub fn is_enabled(&self) -> bool {
        self.state.is_enabled
    }

    /// How often users and roles were changed. Begins at 1, as in etcd.
    pub fn revision(&self) -> u64 {
        self.state.revision.max(1)
    }

    /// The roles of a user.
    pub fn roles_of(&self, user: &str) -> Result<Vec<String>, Refusal> {
        Ok(self.users.get(user).ok_or(Refusal::UserNotFound)?.roles.clone())
    }

    /// What a role may do.
    pub fn permissions_of(&self, role: &str) -> Result<Vec<Permission>, Refusal> {
        match self.roles.get(role) {
            _ if role == ROOT => Ok(vec![Permission {
                perm_type: Type::Readwrite.into(),
                key: Bytes::new(),
                range_end: Bytes::from_static(&[0]),
            }]),
            Some(role) => Ok(role.permissions.clone()),
            None => Err(Refusal::RoleNotFound),
        }
    }

    /// All users, or all roles, ascending.
    pub fn names(&self, of_users: bool) -> Vec<String> {
        if of_users {
            self.users.keys().cloned().collect()
        } else {
            self.roles.keys().cloned().collect()
        }
    }

    /// All of it as etcd stores it, by name.
    pub fn saved(&self) -> SavedAuth {
        let user = |(name, user): (&String, &StoredUser)| SavedUser {
            name: name.clone().into(),
            password: user.password.clone(),
            roles: user.roles.clone(),
            options: Some(UserAddOptions { no_password: user.password.is_empty() }),
        };
        let role = |(name, role): (&String, &StoredRole)| {
            let permissions = role.permissions.clone();
            SavedRole { name: name.clone().into(), permissions }
        };
        SavedAuth {
            is_enabled: self.state.is_enabled,
            revision: self.revision(),
            users: self.users.iter().map(user).collect(),
            roles: self.roles.iter().map(role).collect(),
        }
    }

    /// What a user signs in with.
    pub fn credentials(&self, user: &str) -> Result<Credentials, Refusal> {
        if !self.state.is_enabled {
            return Err(Refusal::AuthNotEnabled);
        }
        let password = self.users.get(user).map(|user| user.password.clone()).unwrap_or_default();
        Ok(Credentials { secret: self.state.secret.clone(), password })
    }

    /// The caller's user name at `now_ms`. A token takes precedence over a certificate.
    fn name_of(&self, caller: Caller<'_>, now_ms: u64) -> Result<String, Refusal> {
        let password = |name: &str| Some(&self.users.get(name)?.password[..]);
        if let Some(proof) = caller.proof {
            let is_proven = |hash| tokens::is_proven(proof, hash, &self.state.secret);
            let is_valid = password(&proof.user).is_some_and(is_proven);
            return is_valid.then(|| proof.user.clone()).ok_or(Refusal::InvalidToken);
        }
        if !caller.token.is_empty() {
            let name = tokens::verify(caller.token, &self.state.secret, now_ms, password);
            return name.ok_or(Refusal::InvalidToken);
        }
        match caller.user {
            "" => Err(Refusal::UserEmpty),
            user => Ok(user.to_owned()),
        }
    }

    /// Refuses the caller at `now_ms`, if one of the needs is not met.
    pub fn check(
        &self,
        state: &dyn State,
        caller: Caller<'_>,
        now_ms: u64,
        needs: &[Need],
    ) -> Result<(), Refused> {
        if needs.is_empty() {
            return Ok(());
        }
        let name = self.name_of(caller, now_ms)?;
        let user = self.users.get(&name);
        let own = user.map_or(&[][..], |user| &user.roles);
        if own.iter().any(|role| role == ROOT) {
            return Ok(());
        }
        let roles = own.iter().filter_map(|role| self.roles.get(role));
        let permissions: Vec<&Permission> = roles.flat_map(|role| &role.permissions).collect();
        let mut leases = BTreeSet::new();
        for need in needs {
            let is_met = match need {
                Need::Identity => true,
                // A certificate may name a user that the keyspace does not have.
                _ if user.is_none() => false,
                Need::AnyUser => true,
                Need::Root => false,
                Need::User(wanted) => *wanted == name,
                Need::Role(wanted) => own.contains(wanted),
                Need::Read(key, end) => may(&permissions, Type::Read, key, end),
                Need::Write(key, end) => may(&permissions, Type::Write, key, end),
                Need::Leased(kind, id) => {
                    !leases.insert(*id) || may_leased(state, &permissions, *kind, *id)?
                }
            };
            if !is_met {
                return Err(Refusal::PermissionDenied.into());
            }
        }
        Ok(())
    }

    /// Carries out a change of users and roles. Returns false if the command is none.
    pub fn change(
        &mut self,
        state: &mut dyn State,
        command: &CommandKind,
        is_version_4: bool,
    ) -> Result<bool, Refused> {
        match command {
            CommandKind::EnableAuth(request) => self.enable(&request.secret)?,
            CommandKind::DisableAuth(_) => self.state.is_enabled = false,
            CommandKind::AddUser(request) => {
                is_name(&request.name, Refusal::UserEmpty)?;
                if self.users.contains_key(&request.name) {
                    return Err(Refusal::UserExists.into());
                }
                let user = StoredUser { password: request.password.clone(), roles: Vec::new() };
                self.put_user(state, &request.name, user)?;
            }
            CommandKind::DeleteUser(request) => {
                self.keep_root(&request.name, ROOT)?;
                let user = self.users.remove(&request.name).ok_or(Refusal::UserNotFound)?;
                self.bytes -= charge(&request.name, &user);
                state.delete(&named_row(USER_TAG, &request.name))?;
            }
            CommandKind::ChangePassword(request) => {
                let mut user = self.user(&request.name)?;
                if !(is_version_4 && user.password.is_empty()) {
                    user.password = request.password.clone();
                }
                self.put_user(state, &request.name, user)?;
            }
            CommandKind::GrantRole(request) => {
                let mut user = self.user(&request.user)?;
                if request.role != ROOT && !self.roles.contains_key(&request.role) {
                    return Err(Refusal::RoleNotFound.into());
                }
                if let Err(place) = user.roles.binary_search(&request.role) {
                    user.roles.insert(place, request.role.clone());
                }
                self.put_user(state, &request.user, user)?;
            }
            CommandKind::RevokeRole(request) => {
                self.keep_root(&request.name, &request.role)?;
                let mut user = self.user(&request.name)?;
                let place = user.roles.binary_search(&request.role);
                user.roles.remove(place.map_err(|_| Refusal::RoleNotGranted)?);
                self.put_user(state, &request.name, user)?;
            }
            _ => return self.change_role(state, command),
        }
        self.changed(state)
    }

    fn change_role(
        &mut self,
        state: &mut dyn State,
        command: &CommandKind,
    ) -> Result<bool, Refused> {
        match command {
            CommandKind::AddRole(request) => {
                is_name(&request.name, Refusal::RoleEmpty)?;
                if self.roles.contains_key(&request.name) {
                    return Err(Refusal::RoleExists.into());
                }
                self.put_role(state, &request.name, StoredRole::default())?;
            }
            CommandKind::DeleteRole(request) => {
                self.keep_root(ROOT, &request.role)?;
                let role = self.roles.remove(&request.role).ok_or(Refusal::RoleNotFound)?;
                self.bytes -= charge(&request.role, &role);
                state.delete(&named_row(ROLE_TAG, &request.role))?;
                let has_role = |user: &StoredUser| user.roles.contains(&request.role);
                let with = self.users.iter().filter(|(_, user)| has_role(user));
                for (name, mut user) in
                    with.map(|(n, u)| (n.clone(), u.clone())).collect::<Vec<_>>()
                {
                    user.roles.retain(|role| *role != request.role);
                    self.put_user(state, &name, user)?;
                }
            }
            CommandKind::GrantPermission(request) => {
                let permission = request.perm.clone().ok_or(Refusal::PermissionNotGiven)?;
                let mut role = self.role(&request.name)?;
                role.permissions
                    .retain(|old| !is_same_range(old, &permission.key, &permission.range_end));
                role.permissions.push(permission);
                role.permissions
                    .sort_by(|a, b| (&a.key, &a.range_end).cmp(&(&b.key, &b.range_end)));
                self.put_role(state, &request.name, role)?;
            }
            CommandKind::RevokePermission(request) => {
                let mut role = self.role(&request.role)?;
                let before = role.permissions.len();
                role.permissions
                    .retain(|old| !is_same_range(old, &request.key, &request.range_end));
                if role.permissions.len() == before {
                    return Err(Refusal::PermissionNotGranted.into());
                }
                self.put_role(state, &request.role, role)?;
            }
            _ => return Ok(false),
        }
        self.changed(state)
    }

    fn enable(&mut self, secret: &Bytes) -> Result<(), Refusal> {
        let root = self.users.get(ROOT).ok_or(Refusal::NoRootUser)?;
        if !root.roles.iter().any(|role| role == ROOT) {
            return Err(Refusal::NoRootRole);
        }
        if !self.state.is_enabled {
            (self.state.is_enabled, self.state.secret) = (true, secret.clone());
        }
        Ok(())
    }

    fn changed(&mut self, state: &mut dyn State) -> Result<bool, Refused> {
        self.state.revision += 1;
        state.put(AUTH_ROW, self.state.encode_to_vec().into())?;
        Ok(true)
    }

    /// While authentication is on, somebody must be able to switch it off.
    fn keep_root(&self, user: &str, role: &str) -> Result<(), Refusal> {
        let is_root = self.state.is_enabled && user == ROOT && role == ROOT;
        if is_root { Err(Refusal::AuthManagement) } else { Ok(()) }
    }

    fn user(&self, name: &str) -> Result<StoredUser, Refusal> {
        self.users.get(name).cloned().ok_or(Refusal::UserNotFound)
    }

    fn role(&self, name: &str) -> Result<StoredRole, Refusal> {
        self.roles.get(name).cloned().ok_or(Refusal::RoleNotFound)
    }

    fn put_user(
        &mut self,
        state: &mut dyn State,
        name: &str,
        user: StoredUser,
    ) -> Result<(), Refused> {
        state.put(&named_row(USER_TAG, name), user.encode_to_vec().into())?;
        self.bytes += charge(name, &user);
        self.bytes -= self.users.insert(name.to_owned(), user).map_or(0, |old| charge(name, &old));
        Ok(())
    }

    fn put_role(
        &mut self,
        state: &mut dyn State,
        name: &str,
        role: StoredRole,
    ) -> Result<(), Refused> {
        state.put(&named_row(ROLE_TAG, name), role.encode_to_vec().into())?;
        self.bytes += charge(name, &role);
        self.bytes -= self.roles.insert(name.to_owned(), role).map_or(0, |old| charge(name, &old));
        Ok(())
    }
}

/// Whether every key of a lease may be read, or written. The keys are looked at one by one only if permissions have a gap
/// between the first and the last.
fn may_leased(
    state: &dyn State,
    permissions: &[&Permission],
    kind: Type,
    id: i64,
) -> Result<bool, ApplyError> {
    may_all(permissions, kind, |from| lease::first_key_from(state, id, from))
}

fn charge(name: &str, stored: &impl Message) -> u64 {
    (PAIR_BYTES + name.len() + stored.encoded_len()) as u64
}

fn is_name(name: &str, if_empty: Refusal) -> Result<(), Refusal> {
    match name.len() {
        0 => Err(if_empty),
        1..=NAME_BYTES_MAX => Ok(()),
        _ => Err(Refusal::NameTooLong),
    }
}

fn is_same_range(permission: &Permission, key: &Bytes, range_end: &Bytes) -> bool {
    (&permission.key, &permission.range_end) == (key, range_end)
}

fn decoded<M: Message + Default>(row: Bytes) -> Result<M, ApplyError> {
    M::decode(row).map_err(|error| ApplyError::Decode { what: format!("a row of users: {error}") })
}

/// All rows of a tag, by name.
fn named<M: Message + Default>(
    state: &dyn State,
    tag: u8,
) -> Result<BTreeMap<String, M>, ApplyError> {
    let (from, to, mut rows) = ([tag], [tag + 1], Vec::new());
    state.scan(Bound::Included(&from), Bound::Excluded(&to), false, &mut |row, value| {
        rows.push((String::from_utf8_lossy(&row[1..]).into_owned(), value.clone()));
        true
    })?;
    rows.into_iter().map(|(name, row)| Ok((name, decoded(row)?))).collect()
}

#[cfg(test)]
mod tests;
