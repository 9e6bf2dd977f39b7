//! Member: one client in a group, with its timer and the calls that wait for it.

use std::time::{Duration, Instant};

use bytes::Bytes;

use super::Ticket;
use crate::consumers::rows::StoredMember;

/// Counted for each member, and a quarter of it for each protocol, beside their names and bytes.
const OVERHEAD_BYTES: usize = 256;

#[derive(Debug)]
pub struct Member {
    pub stored: StoredMember,
    /// When it is removed, unless it is heard or waits.
    pub deadline: Instant,
    /// Its JoinGroup that waits.
    pub joining: Option<Ticket>,
    /// Its SyncGroup that waits.
    pub syncing: Option<Ticket>,
    /// It has been in no generation yet.
    pub is_new: bool,
    /// It has sent no SyncGroup in this generation.
    pub owes_sync: bool,
    /// It got its id from an earlier coordinator.
    pub is_restored: bool,
}

impl Member {
    /// A member that has just been heard, and waits for nothing.
    pub fn new(stored: StoredMember, now: Instant) -> Self {
        let deadline = now + millis(stored.session_timeout_ms);
        Self {
            stored,
            deadline,
            joining: None,
            syncing: None,
            is_new: false,
            owes_sync: false,
            is_restored: false,
        }
    }

    /// Restarts the session's timer.
    pub fn hear(&mut self, now: Instant) {
        if !self.is_new {
            self.deadline = now + millis(self.stored.session_timeout_ms);
        }
    }

    /// A member cannot send heartbeats while its call waits. A new one expires all the same: its client may have given up
    /// and joined under another id.
    pub fn expiry(&self) -> Option<Instant> {
        let is_waiting = self.joining.is_some() || self.syncing.is_some();
        (self.is_new || !is_waiting).then_some(self.deadline)
    }

    /// Its metadata for a protocol, if it offers that.
    pub fn metadata(&self, protocol: &str) -> Option<&Bytes> {
        self.stored.protocols.iter().find(|it| it.name == protocol).map(|it| &it.metadata)
    }
}

/// What a member counts against the limits: more than it takes when it is stored.
pub fn bytes_of(member: &StoredMember) -> usize {
    let StoredMember { id, instance_id, client_id, client_host, protocols, assignment, .. } =
        member;
    let names = 2 * id.len() + instance_id.as_ref().map_or(0, String::len);
    let protocols =
        protocols.iter().map(|it| OVERHEAD_BYTES / 4 + it.name.len() + it.metadata.len());
    let client = client_id.len() + client_host.len();
    OVERHEAD_BYTES + names + client + protocols.sum::<usize>() + assignment.len()
}

pub fn millis(milliseconds: u32) -> Duration {
    Duration::from_millis(milliseconds.into())
}
