//! Node session: the slots that identify one node's calls to one group.
//!
//! A call takes a free slot and that slot's next sequence. So the group remembers one unit per concurrent call, and a
//! slow call holds nothing back. Not here: the group's side (`polyraft_core::apply`).

use std::sync::{Mutex, MutexGuard, PoisonError};

use polyraft_core::ids::{LogIndex, Term};
use polyraft_core::proposals::stamp::{Client, SLOTS_MAX, Stamp};

/// With more slots, a session is replaced once it is idle: replicas write all of them at each flush.
const IDLE_SLOTS_MAX: u32 = 16_384;

#[derive(Default)]
pub(super) struct NodeSession(Mutex<Slots>);

#[derive(Default)]
struct Slots {
    client: Option<u64>,
    count: u32,
    /// Each with its last sequence.
    free: Vec<(u32, u64)>,
    since: LogIndex,
}

/// A call's stamp. Dropping it frees its slot.
pub(super) struct Ticket<'s> {
    pub stamp: Stamp,
    /// `None` for a caller's own session.
    pub session: Option<&'s NodeSession>,
}

impl NodeSession {
    fn slots(&self) -> MutexGuard<'_, Slots> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// `None` if all slots are in use. `applied` and `new_client` are called only where no call is under way.
    pub fn take(
        &self,
        term: Term,
        applied: impl FnOnce() -> LogIndex,
        new_client: impl FnOnce() -> u64,
    ) -> Option<Ticket<'_>> {
        let mut slots = self.slots();
        if slots.free.len() == slots.count as usize {
            slots.since = slots.since.max(applied());
            if slots.count > IDLE_SLOTS_MAX {
                *slots = Slots { since: slots.since, ..Slots::default() };
            }
        }
        let (slot, last) =
            slots.free.pop().or((slots.count < SLOTS_MAX).then_some((slots.count, 0)))?;
        slots.count = slots.count.max(slot + 1);
        let client = Client::Node(*slots.client.get_or_insert_with(new_client));
        let stamp = Stamp { client, slot, sequence: last + 1, since: slots.since, term };
        Some(Ticket { stamp, session: Some(self) })
    }
}

impl Ticket<'_> {
    /// The entry `index` has refused the stamp as too old, and no other attempt can be applied.
    pub fn renew(&mut self, index: LogIndex) {
        self.stamp.since = index;
        if let Some(mut slots) = self.session.map(NodeSession::slots) {
            slots.since = slots.since.max(index);
        }
    }
}

impl Drop for Ticket<'_> {
    fn drop(&mut self) {
        if let Some(session) = self.session {
            session.slots().free.push((self.stamp.slot, self.stamp.sequence));
        }
    }
}
