//! Late ends: an older client's EndTxn is judged by its connection.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use super::row::{AMBIGUOUS, Phase, Row};
use super::{PARTITIONS, Transactions, partition_of, row_of};
use crate::protocol::end_txn::EndTxnResponse;

/// Transactional ids that one connection remembers. For another it is as if it had added nothing.
const REMEMBERED_MAX: usize = 256;

/// The transactions that an EndTxn of an older client can mean on one connection. Such a request names none, and one that
/// comes late on an abandoned connection would end the next. Source: KAFKA-17754.
pub struct LateEnds {
    /// What each coordinator had applied here when the connection was accepted.
    applied: [u64; PARTITIONS as usize],
    /// By id, the number of the transaction that it has added to last.
    added: Mutex<BTreeMap<String, u64>>,
}

impl LateEnds {
    pub fn new(transactions: &Transactions) -> Self {
        let applied =
            |index| transactions.group(index as u32).map_or(0, |it| it.status().applied.get());
        Self { applied: std::array::from_fn(applied), added: Mutex::default() }
    }

    /// Whether the client must connect again, and repeat the request that has this answer.
    pub fn must_reconnect(response: &EndTxnResponse) -> bool {
        response.error_code == AMBIGUOUS
    }

    /// Returns when this node has become the coordinator of `id`, unless the connection is known to be able to end its open transaction.
    ///
    /// kafkajs sends an EndTxn only once. It connects again if its connection has ended before that.
    pub async fn outdated(self: Arc<Self>, transactions: Transactions, id: String) {
        let (mut handovers, index) =
            (transactions.cluster.handovers.subscribe(), partition_of(&id) as usize);
        let mut seen = handovers.borrow()[index];
        while let Ok(count) = handovers.wait_for(|all| all[index] != seen).await.map(|it| it[index])
        {
            seen = count;
            let row = async { row_of(&transactions.group_of(&id)?, &id).await };
            let is_beyond =
                |row: Row| row.phase() == Phase::Open && row.number > self.number_max(&id);
            if row.await.map_or(true, |row| row.is_some_and(is_beyond)) {
                return;
            }
        }
    }

    fn added(&self) -> MutexGuard<'_, BTreeMap<String, u64>> {
        self.added.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn note(&self, id: &str, number: u64) {
        let mut added = self.added();
        if added.len() >= REMEMBERED_MAX && !added.contains_key(id) {
            added.pop_first();
        }
        added.insert(id.to_owned(), number);
    }

    pub(super) fn number_max(&self, id: &str) -> u64 {
        self.applied[partition_of(id) as usize].max(self.added().get(id).copied().unwrap_or(0))
    }
}
