//! Permit: checks a watcher's user again after the keyspace's users have changed.
//!
//! ```text
//! the feed reads events and the revision of users ─→ another revision? ─→ each watcher is checked before its next event leaves
//! ```
//!
//! Promise: no event leaves that was written after its reader lost the password, the user or the permission.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};

use tonic::{Code, Status};

use super::interest::Interest;
use crate::keyspace::handle::KeyspaceHandle;
use crate::messages::authpb::Permission;
use crate::messages::keyspace::query::Kind as QueryKind;

/// The changes of users and roles that a feed has seen.
#[derive(Debug, Default)]
pub(crate) struct AuthChanges {
    revision: AtomicU64,
    /// The revision itself falls in a restore.
    count: AtomicU64,
}

impl AuthChanges {
    /// Call this before handing out the events that were read with `revision`.
    pub fn note(&self, revision: u64) {
        if self.revision.load(SeqCst) != revision {
            // The count rises first, so a thread that sees the new revision sees it too.
            self.count.fetch_add(1, SeqCst);
            self.revision.store(revision, SeqCst);
        }
    }
}

/// What one watcher reads, and when its user was last checked.
#[derive(Debug)]
pub(crate) struct Permit {
    range: Permission,
    changes: Arc<AuthChanges>,
    /// The count of changes before that check.
    checked: u64,
}

impl Permit {
    /// For a watcher whose first check is about to be made, by any replica.
    pub fn new(keyspace: &KeyspaceHandle, changes: Arc<AuthChanges>, interest: &Interest) -> Self {
        let (key, range_end) = (interest.key.clone(), interest.range_end.clone());
        // Another node's replica may be behind the one that the feed reads.
        let checked = if keyspace.group().is_here() { changes.count.load(SeqCst) } else { 0 };
        Self { range: Permission { key, range_end, ..Permission::default() }, changes, checked }
    }

    /// The query that refuses a user who may not read the keys.
    pub fn query(&self) -> QueryKind {
        QueryKind::MayRead(self.range.clone())
    }

    /// Whether the events that the feed has read so far may leave.
    pub fn is_current(&self) -> bool {
        self.checked == self.changes.count.load(SeqCst)
    }

    /// Checks the user again, unless the permit is current.
    ///
    /// A refusal is `Unavailable`: the client then opens a new stream with its present credentials, and resumes. If those do
    /// not suffice, it gets etcd's own error.
    pub async fn renew(&mut self, keyspace: &KeyspaceHandle) -> Result<(), Status> {
        let count = self.changes.count.load(SeqCst);
        if self.checked != count {
            keyspace.read(self.query(), keyspace.group().is_here()).await.map_err(resumable)?;
            self.checked = count;
        }
        Ok(())
    }
}

fn resumable(status: Status) -> Status {
    if status.code() == Code::Unavailable {
        return status;
    }
    Status::unavailable(format!("polyraft: users or roles have changed ({})", status.message()))
}
