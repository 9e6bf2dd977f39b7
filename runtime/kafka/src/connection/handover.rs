//! Handover: a node that becomes the coordinator of an older client's open transaction ends that client's earlier connection.
//!
//! An EndTxn on it would be refused as a late one, and kafkajs would not send that again.

use std::future::pending;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

use super::End;
use crate::cluster::{Cluster, Handovers};
use crate::metrics::CloseReason;
use crate::protocol::ApiKey;
use crate::security::{Caller, Operation};
use crate::transactions::{self, LateEnds, Transactions};

/// Clients that know this version of ApiVersions repeat an EndTxn.
const WITH_SOFTWARE_NAME: i16 = 3;
/// A connection that may be a bystander's ends only this long after its last request. kafkajs's admin client repeats no call.
const QUIET: Duration = Duration::from_millis(500);

/// What one connection waits for.
pub enum Handover {
    None,
    /// That of any transaction: its client has not shown yet what it is.
    Any {
        handovers: watch::Receiver<Handovers>,
        last_request: Instant,
    },
    /// That of the first transactional id that its client has named.
    Own(Pin<Box<dyn Future<Output = ()> + Send>>),
}

impl Handover {
    /// That of a new connection. kafkajs sends no ApiVersions when it connects again.
    pub fn new(cluster: &Cluster) -> Self {
        Self::Any { handovers: cluster.handovers.subscribe(), last_request: Instant::now() }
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
        match self {
            Self::Any { last_request, .. } if may_be_kafkajs_producer => {
                *last_request = Instant::now()
            }
            Self::Any { .. } => *self = Self::None,
            Self::None | Self::Own(_) => {}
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
            Self::Any { handovers, last_request } => {
                sleep_until(*last_request + QUIET).await;
                _ = handovers.changed().await;
            }
            Self::Own(due) => due.await,
            Self::None => pending().await,
        }
        let why = "this node now coordinates an open transaction that may be this client's";
        End::Because(CloseReason::Redirected, why.into())
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::timeout;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_bystanders_connection_ends_only_when_it_is_idle() {
        let (moves, handovers) = watch::channel(Handovers::default());
        let mut handover = Handover::Any { handovers, last_request: Instant::now() };
        assert!(timeout(10 * QUIET, handover.due()).await.is_err(), "nothing has moved");
        moves.send_modify(|all| all[0] += 1);
        for _ in 0..10 {
            handover.note(ApiKey::Metadata, 6);
            assert!(timeout(QUIET / 2, handover.due()).await.is_err(), "it is in use");
        }
        assert!(timeout(QUIET, handover.due()).await.is_ok());
    }
}
