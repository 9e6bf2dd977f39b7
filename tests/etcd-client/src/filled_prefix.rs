//! A prefix with many keys, every tenth of them attached to one long lease.

use std::collections::VecDeque;
use std::error::Error;
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use etcd_client::{Client, PutOptions, Txn, TxnOp};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tonic::Code;

use crate::dice::Dice;
use crate::single_server::{SingleServer, client};

/// What all keys start with.
pub const PREFIX: &str = "big/";
/// The first key after the prefix.
pub const PREFIX_END: &str = "big0";

const LEASE_SECONDS: i64 = 86_400;
/// etcd's limit of operations.
const TXN_PUTS_MAX: usize = 128;
/// Well below etcd's limit of a request.
const TXN_BYTES_MAX: usize = 1 << 20;
const TXNS_IN_FLIGHT: usize = 8;
/// For one transaction with its retries.
const TXN_TIMEOUT: Duration = Duration::from_secs(60);
const RETRY_PAUSE: Duration = Duration::from_millis(100);
const RESTARTS_MAX: usize = 3;

/// What was written.
#[derive(Debug, Clone, Copy)]
pub struct FilledPrefix {
    /// How many keys.
    pub keys: usize,
    /// The long lease.
    pub lease: i64,
    /// The revision of the last write.
    pub revision: i64,
    /// How often the server died during the fill.
    pub restarts: usize,
}

/// The transactions that are still to be written.
struct Work {
    batches: Mutex<VecDeque<Range<usize>>>,
    value: Vec<u8>,
    lease: i64,
}

impl FilledPrefix {
    /// Writes `keys` keys to the first keyspace, and restarts the server if it dies.
    ///
    /// # Errors
    /// The server keeps refusing a transaction, or keeps dying.
    pub async fn fill(
        server: &mut SingleServer,
        keys: usize,
        value_bytes: usize,
    ) -> Result<Self, Box<dyn Error>> {
        let mut first = client(server.endpoint(), 0).await?;
        let lease = timeout(TXN_TIMEOUT, first.lease_grant(LEASE_SECONDS, None)).await??.id();
        let step = (TXN_BYTES_MAX / value_bytes.max(1)).clamp(1, TXN_PUTS_MAX);
        let batches = (0..keys).step_by(step).map(|from| from..keys.min(from + step)).collect();
        let mut dice = Dice::new(1);
        let value = (0..value_bytes).map(|_| dice.roll(256) as u8).collect();
        let work = Arc::new(Work { batches: Mutex::new(batches), value, lease });
        let mut filled = Self { keys, lease, revision: 0, restarts: 0 };
        loop {
            let (mut writers, mut failure) = (JoinSet::new(), None);
            for _ in 0..TXNS_IN_FLIGHT {
                writers.spawn(work.clone().write(server.endpoint().to_owned()));
            }
            for (revision, error) in writers.join_all().await {
                filled.revision = filled.revision.max(revision);
                failure = failure.or(error);
            }
            let Some(error) = failure else { return Ok(filled) };
            match server.death() {
                Some(_) if filled.restarts < RESTARTS_MAX => server.restart().await?,
                death => return Err(format!("filling: {}", death.unwrap_or(error)).into()),
            }
            filled.restarts += 1;
        }
    }
}

/// The key with this number; keys sort as their numbers do.
pub fn key(number: usize) -> String {
    format!("{PREFIX}{number:09}")
}

impl Work {
    /// Writes batches until none is left or one fails. Returns the last revision and the failure.
    async fn write(self: Arc<Self>, endpoint: String) -> (i64, Option<String>) {
        let (mut connection, mut revision) = match client(&endpoint, 0).await {
            Ok(connection) => (connection, 0),
            Err(error) => return (0, Some(error.to_string())),
        };
        loop {
            let Some(batch) = self.batches().pop_front() else { return (revision, None) };
            let commit = self.commit(&mut connection, &endpoint, batch.clone());
            let error = match timeout(TXN_TIMEOUT, commit).await {
                Ok(Ok(last)) => {
                    revision = last;
                    continue;
                }
                Ok(Err(error)) => error.to_string(),
                Err(_) => format!("a transaction took more than {TXN_TIMEOUT:?}"),
            };
            self.batches().push_front(batch);
            return (revision, Some(error));
        }
    }

    async fn commit(
        &self,
        connection: &mut Client,
        endpoint: &str,
        batch: Range<usize>,
    ) -> Result<i64, etcd_client::Error> {
        let put = |number: usize| {
            let leased =
                number.is_multiple_of(10).then(|| PutOptions::new().with_lease(self.lease));
            TxnOp::put(key(number), self.value.clone(), leased)
        };
        let began = Instant::now();
        loop {
            let txn = Txn::new().and_then(batch.clone().map(put).collect::<Vec<_>>());
            match connection.txn(txn).await {
                Ok(answer) => return Ok(answer.header().map_or(0, |header| header.revision())),
                Err(error) if is_transient(&error) && began.elapsed() < TXN_TIMEOUT / 2 => {
                    sleep(RETRY_PAUSE).await;
                    // Fails at once if the server has died.
                    *connection = client(endpoint, 0).await?;
                }
                Err(error) => return Err(error),
            }
        }
    }

    fn batches(&self) -> MutexGuard<'_, VecDeque<Range<usize>>> {
        self.batches.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// No space, too many requests, or a time-out of the server.
fn is_transient(error: &etcd_client::Error) -> bool {
    let etcd_client::Error::GRpcStatus(status) = error else { return false };
    matches!(status.code(), Code::ResourceExhausted | Code::Unavailable | Code::DeadlineExceeded)
}
