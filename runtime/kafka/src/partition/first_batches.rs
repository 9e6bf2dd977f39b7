//! First batches: whether a producer that a partition does not know may begin at a sequence other than 0.
//!
//! Its earlier batch may have failed, and must not be overtaken. Or it has none to send: that batch was refused for good, the topic was
//! created again or restored, or the producer's row has expired. Clients retry in order, which tells the two apart. So the leader refuses such a
//! batch once, and lets it through if it comes again before any earlier one. That holds within one leadership: between two, the
//! earlier batch may have gone to another node. Nor does it hold between two connections that overlap: a copy may come late on the
//! one that the client has given up.
//! Source: KAFKA-15591.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Mutex, MutexGuard, PoisonError};

use crate::records::BatchHeader;

/// Producers that are remembered. One that is forgotten is refused once more.
const PRODUCERS_MAX: usize = 1_024;

/// Each producer's earliest refused batch.
type Refused = BTreeMap<i64, Refusal>;

#[derive(Clone, Copy)]
struct Refusal {
    /// The batch's epoch and sequence.
    sent: (i16, i32),
    connection: ConnectionId,
    /// Connections with a higher id were opened after the refusal.
    newest: ConnectionId,
}

/// Each new one is higher than all before it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct ConnectionId(u64);

impl Default for ConnectionId {
    fn default() -> Self {
        static NEXT: AtomicU64 = AtomicU64::new(0);
        Self(NEXT.fetch_add(1, Relaxed))
    }
}

/// The refusals of one leader epoch. Only in the leader's memory.
#[derive(Default)]
pub struct FirstBatches(Mutex<(i32, Refused)>);

impl FirstBatches {
    /// Call it for each batch, before anything may refuse that. True if it may be its producer's first.
    pub fn arrived(&self, header: &BatchHeader, leader_epoch: i32, on: ConnectionId) -> bool {
        let sent = (header.producer_epoch, header.base_sequence);
        let (_, refused) = &mut *self.of(leader_epoch);
        let is_retry = |of: Refusal| of.sent == sent && (on == of.connection || on > of.newest);
        match refused.get(&header.producer_id).map(|refusal| refusal.sent) {
            Some(earliest) if sent.0 == earliest.0 && sent.1 > earliest.1 => false,
            _ => refused.remove(&header.producer_id).is_some_and(is_retry),
        }
    }

    /// The state machine did not know this batch's producer.
    pub fn refused(&self, header: &BatchHeader, leader_epoch: i32, connection: ConnectionId) {
        let sent = (header.producer_epoch, header.base_sequence);
        let (_, refused) = &mut *self.of(leader_epoch);
        if refused.len() == PRODUCERS_MAX {
            refused.pop_first();
        }
        if refused.get(&header.producer_id).is_none_or(|earliest| sent <= earliest.sent) {
            let newest = ConnectionId::default();
            refused.insert(header.producer_id, Refusal { sent, connection, newest });
        }
    }

    fn of(&self, leader_epoch: i32) -> MutexGuard<'_, (i32, Refused)> {
        let mut known = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if known.0 != leader_epoch {
            *known = (leader_epoch, Refused::new());
        }
        known
    }
}
