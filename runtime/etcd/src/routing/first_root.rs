//! The first root: on a node with `server.root_hash_file`, a keyspace gets authentication before its first request.
//!
//! ```text
//! request → seen with authentication since its last election or restore? ─no→ add root, enable ─→ served as usual
//! ```
//!
//! Promise: a keyspace that has authentication is not changed. One that loses it, by a restore, refuses the requests and streams
//! that were let through before: they carry `needs_auth`.

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, PoisonError, RwLock};

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use polyraft::GroupId;
use polyraft::config_text::read_text_file;
use tonic::Status;

use crate::auth::tokens::{hash, imported};
use crate::keyspace::handle::KeyspaceHandle;
use crate::limits::statuses;
use crate::messages::etcdserverpb::{
    AuthRoleAddRequest, AuthUserDeleteRequest, AuthUserGrantRoleRequest,
};
use crate::messages::keyspace::command::Kind as CommandKind;
use crate::messages::keyspace::{Access, AddUser, ChangePassword, EnableAuth, Refusal};
use crate::mvcc::auth::ROOT;

/// The name by which log filters know this module.
const LOG_TARGET: &str = "polyraft_server::etcd::first_root";
/// Keyspaces that are remembered. Beyond that all are checked again, which also forgets the removed ones.
const REMEMBERED_MAX: usize = 1 << 16;

/// A keyspace's term and its last restore. Only a change of these can take authentication away.
type Era = (u64, u64);

/// The password that `root` gets in a keyspace without authentication. A cheap clone.
#[derive(Clone)]
pub struct FirstRoot {
    hash: Bytes,
    closed: Arc<RwLock<HashMap<GroupId, Era>>>,
}

/// Why the file of that password cannot be used.
#[derive(Debug, thiserror::Error)]
#[error("server.root_hash_file: {} cannot be used", path.display())]
pub struct FirstRootError {
    path: PathBuf,
    #[source]
    source: std::io::Error,
}

impl FirstRoot {
    /// The content of a file for a password of up to 72 bytes. Takes some 50 ms.
    pub fn hash_of(password: &str) -> String {
        String::from_utf8_lossy(&hash(password)).into_owned()
    }

    /// Reads a file with one bcrypt hash. Blocks for it.
    ///
    /// # Errors
    /// It cannot be read, or holds something else.
    pub fn from_file(path: &Path) -> Result<Self, FirstRootError> {
        let hash = read_text_file(path).and_then(|text| {
            // The text may be the password itself, and is not shown.
            let rule = "expected a bcrypt hash of cost 4 to 14, such as $2b$10$…";
            imported(&BASE64_STANDARD.encode(text.trim()))
                .ok_or_else(|| std::io::Error::other(rule))
        });
        let hash = hash.map_err(|source| FirstRootError { path: path.into(), source })?;
        Ok(Self { hash, closed: Arc::default() })
    }

    /// Whether the keyspace is known to have authentication.
    pub(super) fn is_closed(&self, keyspace: &KeyspaceHandle) -> bool {
        let closed = self.closed.read().unwrap_or_else(PoisonError::into_inner);
        closed.get(&keyspace.group.id()) == Some(&era_of(keyspace))
    }

    /// Enables authentication unless the keyspace has it. `keyspace` has no caller.
    pub(super) async fn close(&self, keyspace: &KeyspaceHandle) -> Result<(), Status> {
        let era = era_of(keyspace);
        let is_enabled = async |serializable| {
            keyspace.auth_status(Access::Open, serializable).await.map(|status| status.enabled)
        };
        // Serializable reads go on without a leader. This replica may be an old one, so its word is not remembered.
        if keyspace.is_leaderless() && !awaits_restore(keyspace) && is_enabled(true).await? {
            return Ok(());
        }
        if !is_enabled(false).await? {
            // If another node was faster, this one is no user, and each is refused.
            keyspace.propose_together(self.commands()).await?;
            let name = keyspace.group.status().name;
            tracing::info!(target: LOG_TARGET, keyspace = %name, "authentication is enabled, with the root of server.root_hash_file");
        }
        if !is_enabled(false).await? || !is_enabled(true).await? {
            return Err(statuses::of_refusal(Refusal::NoAuthYet));
        }
        if awaits_restore(keyspace) {
            return Ok(());
        }
        let mut closed = self.closed.write().unwrap_or_else(PoisonError::into_inner);
        if closed.len() >= REMEMBERED_MAX {
            closed.clear();
        }
        closed.insert(keyspace.group.id(), era);
        Ok(())
    }

    /// Gives root this password, whatever it had. `keyspace` has authentication.
    pub(super) async fn reset(&self, mut keyspace: KeyspaceHandle) -> Result<(), Status> {
        keyspace.caller.user = ROOT.into();
        let change = ChangePassword { name: ROOT.into(), password: self.hash.clone() };
        keyspace.propose(CommandKind::ChangePassword(change)).await.map(drop)
    }

    /// An earlier root may be a stranger's, or have no password.
    fn commands(&self) -> Vec<CommandKind> {
        let secret = Bytes::copy_from_slice(&rand::random::<[u8; 32]>());
        vec![
            CommandKind::DeleteUser(AuthUserDeleteRequest { name: ROOT.into() }),
            CommandKind::AddUser(AddUser { name: ROOT.into(), password: self.hash.clone() }),
            CommandKind::AddRole(AuthRoleAddRequest { name: ROOT.into() }),
            CommandKind::GrantRole(AuthUserGrantRoleRequest {
                user: ROOT.into(),
                role: ROOT.into(),
            }),
            CommandKind::EnableAuth(EnableAuth { secret }),
        ]
    }
}

/// Whether a backup is on its way to the keyspace's replicas.
fn awaits_restore(keyspace: &KeyspaceHandle) -> bool {
    keyspace.commons.node.metadata().restored_from(keyspace.group.id()).1.is_some()
}

fn era_of(keyspace: &KeyspaceHandle) -> Era {
    let restored = keyspace.commons.node.metadata().restored_from(keyspace.group.id()).0;
    (keyspace.group.status().term.get(), restored)
}
