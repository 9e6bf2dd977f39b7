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
pub enum Handover {
    None,
    /// That of any transaction: its client has not shown yet what it is.
    Any(Due),
    /// That of the first transactional id that its client has named.
    Own(Due),
}

impl Handover {
    /// That of a new connection. kafkajs sends no ApiVersions when it connects again.
    pub fn new(cluster: &Cluster) -> Self {
        let mut handovers = cluster.handovers.subscribe();
        Self::Any(Box::pin(async move { _ = handovers.changed().await }))
    }

    /// Call it for each request.
    pub fn note(&mut self, key: ApiKey, version: i16) {
        use ApiKey::*;
        let may_be_kafkajs_producer = match key {
            ApiVersions => version < WITH_SOFTWARE_NAME,
            SaslHandshake | SaslAuthenticate | Metadata | FindCoordinator => true,
            InitProducerId | AddOffsetsToTxn | TxnOffsetCommit => true,
            _ => false,
        };
        if !may_be_kafkajs_producer && matches!(self, Self::Any(_)) {
            *self = Self::None;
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
