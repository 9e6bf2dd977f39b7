//! Witness slot: where Raft messages reach a damaged replica that votes.
//!
//! Its cell stays faulted and has no actors, so no proposal, read or snapshot reaches it.

use std::sync::{MutexGuard, PoisonError};

use polyraft_core::time::Moment;
use tokio::sync::mpsc::Sender;

use super::GroupCell;
use crate::messages::group::PeerMessage;

/// The state of one replica's witness.
#[derive(Default)]
pub(crate) struct WitnessSlot {
    /// Closed once the witness has ended.
    pub inbox: Option<Sender<PeerMessage>>,
    /// When a witness last sent a message.
    pub sent_at: Option<Moment>,
}

impl WitnessSlot {
    /// Whether a witness runs.
    pub fn is_running(&self) -> bool {
        self.inbox.as_ref().is_some_and(|inbox| !inbox.is_closed())
    }

    /// Drops the message unless a witness has room for it: Raft repeats it.
    pub fn offer(&self, message: PeerMessage) {
        if let Some(inbox) = &self.inbox {
            let _ = inbox.try_send(message);
        }
    }
}

impl GroupCell {
    /// Locks the slot.
    pub(crate) fn witness(&self) -> MutexGuard<'_, WitnessSlot> {
        self.witness.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
