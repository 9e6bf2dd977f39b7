//! Handover: a node that becomes the coordinator of an older client's open transaction ends that client's earlier connection.
//!
//! An EndTxn on it would be refused as a late one, and kafkajs would not send that again.

use std::future::pending;
use std::pin::Pin;
use std::sync::Arc;

use super::End;
use crate::cluster::Cluster;
use crate::metrics::CloseReason;
use crate::protocol::ApiKey;
use crate::security::{Caller, Operation};
use crate::transactions::{self, LateEnds, Transactions};

/// Clients that know this version of ApiVersions repeat an EndTxn.
const WITH_SOFTWARE_NAME: i16 = 3;

type Due = Pin<Box<dyn Future<Output = ()> + Send>>;

/// What one connection waits for.
#[derive(Default)]
pub enum Handover {
    #[default]
    None,
    /// That of any transaction: its client has not shown yet what it is.
    Any(Due),
    /// That of the first transactional id that its client has named.
    Own(Due),
}

impl Handover {
    /// Call it for each request.
    pub fn note(&mut self, cluster: &Cluster, key: ApiKey, version: i16) {
        use ApiKey::*;
        match (&self, key) {
            (Self::None, ApiVersions) if version < WITH_SOFTWARE_NAME => {
                let mut handovers = cluster.handovers.subscribe();
                *self = Self::Any(Box::pin(async move { _ = handovers.changed().await }));
            }
            (_, ApiVersions | SaslHandshake | SaslAuthenticate | Metadata | FindCoordinator) => {}
            (_, InitProducerId | AddOffsetsToTxn | TxnOffsetCommit) => {}
            (Self::Any(_), _) => *self = Self::None,
            _ => {}
        }
    }

    /// Call it for a request of the older protocol that names a transactional id.
    pub fn follow(
        &mut self,
        (all, ends): (&Transactions, &Arc<LateEnds>),
        caller: &Caller,
        id: &str,
    ) {
        if !matches!(self, Self::Own(_))
            && transactions::checked_partition_of(id).is_ok()
            && all.check_may(caller, Operation::Write, id).is_ok()
        {
            *self = Self::Own(Box::pin(ends.clone().outdated(all.clone(), id.to_owned())));
        }
    }

    /// Dropping the future loses nothing. Do not call it again once it has returned.
    pub async fn due(&mut self) -> End {
        match self {
            Self::Any(due) | Self::Own(due) => due.await,
            Self::None => pending().await,
        }
        let why =
            "this node now coordinates an open transaction, which only a new connection can end";
        End::Because(CloseReason::Redirected, why.into())
    }
}
