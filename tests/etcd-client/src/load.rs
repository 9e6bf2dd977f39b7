//! Concurrent clients that put keys of their own, each once, and record every outcome.

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use polyraft_harness::load::{Caller, Driver, Pace};
use tokio::sync::Mutex;

use crate::endpoints::{Endpoints, REQUEST_TIMEOUT};
use crate::ledger::{KEY_PREFIX, LedgerError, LedgerWriter, Put, value_hash};

/// How long the load may take to have something acknowledged.
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(60);

/// After a put that was not acknowledged: others and the node that restarts have the core.
const REFUSED_PAUSE: Duration = Duration::from_millis(20);

/// The cluster does not serve.
#[derive(Debug, Clone, Copy, thiserror::Error)]
#[error("the load had nothing acknowledged within {PROGRESS_TIMEOUT:?}")]
pub struct NoProgress;

/// One run of clients.
pub struct Load {
    ledger: Arc<Mutex<LedgerWriter>>,
    value_bytes_min: usize,
    clients: Driver<Result<u64, LedgerError>>,
    unknown: u64,
}

impl Load {
    /// Prepares a run that records into the ledger at `path`.
    ///
    /// # Errors
    /// The ledger cannot be used.
    pub fn open(path: &Path) -> Result<Self, LedgerError> {
        Self::of_values(path, 0)
    }

    /// As [`Load::open`], with values of at least this many bytes.
    ///
    /// # Errors
    /// The ledger cannot be used.
    pub fn of_values(path: &Path, value_bytes_min: usize) -> Result<Self, LedgerError> {
        let ledger = Arc::new(Mutex::new(LedgerWriter::open(path)?));
        let clients = Driver::new(Pace::Backoff(REFUSED_PAUSE));
        Ok(Self { ledger, value_bytes_min, clients, unknown: 0 })
    }

    /// Starts the clients, each at another one of `addresses`.
    pub fn start(&mut self, clients: usize, addresses: &[String]) {
        for number in 0..clients {
            let (target, ledger) = (Endpoints::new(addresses, number), self.ledger.clone());
            self.clients.spawn(|it| client(it, number, target, ledger, self.value_bytes_min));
        }
    }

    /// Lets every client finish its put.
    ///
    /// # Errors
    /// The ledger could not be written: the run proves nothing.
    pub async fn finish(&mut self) -> Result<(), LedgerError> {
        self.unknown += self.clients.finish().await.into_iter().sum::<Result<u64, _>>()?;
        Ok(())
    }

    /// Puts acknowledged so far.
    pub fn acknowledged(&self) -> u64 {
        self.clients.succeeded()
    }

    /// Puts of unknown outcome, after [`Load::finish`].
    pub fn unknown(&self) -> u64 {
        self.unknown
    }

    /// Connections that could not be made, after [`Load::finish`]: nothing was sent.
    pub fn refused(&self) -> u64 {
        self.clients.failed() - self.unknown
    }

    /// Waits until something was acknowledged after this moment.
    ///
    /// # Errors
    /// Nothing was, for a minute.
    pub async fn wait_for_progress(&self) -> Result<(), NoProgress> {
        let (before, deadline) = (self.acknowledged(), Instant::now() + PROGRESS_TIMEOUT);
        while self.acknowledged() == before {
            if Instant::now() > deadline {
                return Err(NoProgress);
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        Ok(())
    }
}

/// Puts each key once, and turns to another endpoint after a failure. Returns how many puts have an unknown outcome.
async fn client(
    mut caller: Caller,
    number: usize,
    mut target: Endpoints,
    ledger: Arc<Mutex<LedgerWriter>>,
    value_bytes_min: usize,
) -> Result<u64, LedgerError> {
    let (run, mut sequence, mut unknown) = (ledger.lock().await.run(), 0_u64, 0);
    while caller.next().await {
        let key = format!("{KEY_PREFIX}r{run}/c{number}/{sequence}");
        let more = value_bytes_min + usize::from(value_hash(key.as_bytes()) as u8);
        let value = format!("{key}:{}", "v".repeat(more));
        let Ok(client) = target.client().await else {
            target.fail_over();
            caller.record(false);
            continue;
        };
        let sent = tokio::time::timeout(REQUEST_TIMEOUT, client.put(&*key, &*value, None)).await;
        let revision = sent.ok().and_then(|answer| Some(answer.ok()?.header()?.revision()));
        if revision.is_none() {
            target.fail_over();
            unknown += 1;
        }
        let put = Put { value_hash: value_hash(value.as_bytes()), revision };
        ledger.lock().await.record(&key, put)?;
        caller.record(revision.is_some());
        sequence += 1;
    }
    Ok(unknown)
}
