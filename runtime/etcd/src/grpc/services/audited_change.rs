//! A change of a keyspace's users or roles, as the audit log has it. Changes of keys are not audited.

use std::net::SocketAddr;

use axum::extract::ConnectInfo;
use axum::http::StatusCode;
use polyraft_service::access::{Access, AuditedCall};
use tonic::{Request, Status};

use crate::auth::tokens::proof_of;
use crate::keyspace::handle::KeyspaceHandle;
use crate::limits::statuses::{http_status, of_refusal};
use crate::messages::keyspace::Refusal;
use crate::messages::keyspace::command::Kind as CommandKind;
use crate::routing::keyspaces::Keyspaces;

/// Of what a request that has changed nothing asked for.
const REFUSED_CHARS_MAX: usize = 256;

pub(super) struct AuditedChange {
    access: Access,
    peer: Option<SocketAddr>,
    user: Option<String>,
    path: String,
    request: String,
}

impl AuditedChange {
    pub fn of<T>(
        keyspaces: &Keyspaces,
        request: &Request<T>,
        keyspace: &KeyspaceHandle,
        command: &CommandKind,
    ) -> Self {
        let caller = &keyspace.caller;
        let proof = caller.proof.clone().or_else(|| proof_of(&caller.token));
        let user = proof.map_or_else(|| caller.user.clone(), |proof| proof.user);
        let (method, what) = words_of(command);
        Self {
            access: keyspaces.access.clone(),
            peer: request.extensions().get().map(|ConnectInfo(peer)| *peer),
            user: Some(user).filter(|user| !user.is_empty()),
            path: format!("/etcdserverpb.Auth/{method}"),
            request: format!("keyspace {:?}{what}", keyspace.group().status().name),
        }
    }

    pub async fn note(mut self, error: Option<&Status>) {
        let mut status = error.map_or(StatusCode::OK, |error| http_status(error.code()));
        if status.is_client_error() {
            // Any stranger can cause such a line.
            self.request = self.request.chars().take(REFUSED_CHARS_MAX).collect();
        }
        if error.is_some_and(|error| error.message() == of_refusal(Refusal::UserEmpty).message()) {
            status = StatusCode::UNAUTHORIZED;
        }
        let Self { access, peer, user, path, request } = &self;
        access
            .note_call(AuditedCall { peer: *peer, user: user.as_deref(), path, request, status })
            .await;
    }
}

/// The method, and what it changes. No hash of a password is in it.
fn words_of(command: &CommandKind) -> (&'static str, String) {
    let user = |name: &str| format!(", user {name:?}");
    let role = |name: &str| format!(", role {name:?}");
    let range = |key: &[u8], end: &[u8]| {
        format!(", keys \"{}\" to \"{}\"", key.escape_ascii(), end.escape_ascii())
    };
    match command {
        CommandKind::EnableAuth(_) => ("AuthEnable", String::new()),
        CommandKind::DisableAuth(_) => ("AuthDisable", String::new()),
        CommandKind::AddUser(it) => ("UserAdd", user(&it.name)),
        CommandKind::DeleteUser(it) => ("UserDelete", user(&it.name)),
        CommandKind::ChangePassword(it) => ("UserChangePassword", user(&it.name)),
        CommandKind::GrantRole(it) => ("UserGrantRole", user(&it.user) + &role(&it.role)),
        CommandKind::RevokeRole(it) => ("UserRevokeRole", user(&it.name) + &role(&it.role)),
        CommandKind::AddRole(it) => ("RoleAdd", role(&it.name)),
        CommandKind::DeleteRole(it) => ("RoleDelete", role(&it.role)),
        CommandKind::GrantPermission(it) => {
            let permission = it.perm.clone().unwrap_or_default();
            let keys = range(&permission.key, &permission.range_end);
            (
                "RoleGrantPermission",
                format!("{}, {:?}{keys}", role(&it.name), permission.perm_type()),
            )
        }
        CommandKind::RevokePermission(it) => {
            ("RoleRevokePermission", role(&it.role) + &range(&it.key, &it.range_end))
        }
        _ => ("Other", String::new()),
    }
}
