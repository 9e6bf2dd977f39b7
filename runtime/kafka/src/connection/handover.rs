//! Handover: a node that becomes the coordinator of an older client's open transaction ends that client's earlier connection.
//!
//! An EndTxn on it would be refused as a late one. Not every client would send that again.

use std::future::pending;
use std::pin::Pin;
use std::sync::Arc;

use super::End;
use crate::metrics::CloseReason;
use crate::security::{Caller, Operation};
use crate::transactions::{self, LateEnds, Transactions};

/// One connection's. It follows the first transactional id that its client names.
#[derive(Default)]
pub struct Handover(Option<Pin<Box<dyn Future<Output = ()> + Send>>>);

impl Handover {
    pub fn follow(
        &mut self,
        (all, ends): (&Transactions, &Arc<LateEnds>),
        caller: &Caller,
        id: &str,
    ) {
        if self.0.is_none()
            && transactions::checked_partition_of(id).is_ok()
            && all.check_may(caller, Operation::Write, id).is_ok()
        {
            self.0 = Some(Box::pin(ends.clone().outdated(all.clone(), id.to_owned())));
        }
    }

    /// Dropping the future loses nothing. Do not call it again once it has returned.
    pub async fn due(&mut self) -> End {
        match &mut self.0 {
            Some(outdated) => outdated.await,
            None => pending().await,
        }
        let why =
            "this node now coordinates its open transaction, which only a new connection can end";
        End::Because(CloseReason::Redirected, why.into())
    }
}
