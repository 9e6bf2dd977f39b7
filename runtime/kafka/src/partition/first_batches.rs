//! First batches: whether a producer that a partition does not know may begin at a sequence other than 0.
//!
//! Its earlier batch may have failed, and must not be overtaken. Or it has none to send: that batch was refused for good, the topic was
//! created again, or the producer's row has expired. Clients retry in order, which tells the two apart. So the leader refuses such a
//! batch once, and lets it through if it comes again before any earlier one. That holds within one leadership: between two, the
//! earlier batch may have gone to another node.
//! Source: KAFKA-15591.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use crate::records::BatchHeader;

/// Producers that are remembered. One that is forgotten is refused once more.
const PRODUCERS_MAX: usize = 1_024;

/// The epoch and sequence of each producer's earliest refused batch.
type Refused = BTreeMap<i64, (i16, i32)>;

/// The refusals of one leader epoch. Only in the leader's memory.
#[derive(Default)]
pub struct FirstBatches(Mutex<(i32, Refused)>);

impl FirstBatches {
    /// Call it for each batch, before anything may refuse that. True if it may be its producer's first.
    pub fn arrived(&self, header: &BatchHeader, leader_epoch: i32) -> bool {
        let sent = (header.producer_epoch, header.base_sequence);
        let (_, refused) = &mut *self.of(leader_epoch);
        match refused.get(&header.producer_id) {
            Some(earliest) if sent.0 == earliest.0 && sent.1 > earliest.1 => false,
            _ => refused.remove(&header.producer_id) == Some(sent),
        }
    }

    /// The state machine did not know this batch's producer.
    pub fn refused(&self, header: &BatchHeader, leader_epoch: i32) {
        let sent = (header.producer_epoch, header.base_sequence);
        let (_, refused) = &mut *self.of(leader_epoch);
        if refused.len() == PRODUCERS_MAX {
            refused.pop_first();
        }
        let earliest = refused.entry(header.producer_id).or_insert(sent);
        *earliest = sent.min(*earliest);
    }

    fn of(&self, leader_epoch: i32) -> MutexGuard<'_, (i32, Refused)> {
        let mut known = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if known.0 != leader_epoch {
            *known = (leader_epoch, Refused::new());
        }
        known
    }
}
