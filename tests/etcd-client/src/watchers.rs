//! Watchers that follow every put to a cluster while it fails and is compacted, and a lease that is kept alive meanwhile.
//!
//! ```text
//! watcher ─from the last revision + 1→ a node ─events→ history      it fails: the next node
//! compactor ─up to what all watchers have seen→ a node
//! in the end: each history has every key that is there, once, in the order of revisions;
//!             a watcher that begins at the beginning is told what is compacted
//! ```
//!
//! Each key must be put only once: see the [load](crate::load).

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::time::Duration;

use etcd_client::{Client, Error, EventType, GetOptions, WatchOptions, WatchStream};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout};

use crate::endpoints::{Endpoints, connect};
use crate::ledger::value_hash;
use crate::outcome::wait;
use crate::verify::read_all;

/// After this long without an event another node is tried: one that is paused says nothing.
const SILENCE_MAX: Duration = Duration::from_secs(2);
/// Before the next node is tried: it may be starting, and needs the core.
const PAUSE: Duration = Duration::from_millis(20);
/// Longest that a watcher may be behind in the end.
const CATCH_UP_MAX: Duration = Duration::from_secs(60);
/// Of the lease. It has no keys: a ledger knows all revisions.
const LEASE_SECONDS: i64 = 6;
/// Between two keep-alives.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(1);
/// Between two compactions.
const COMPACTION_INTERVAL: Duration = Duration::from_secs(1);

/// One event: its revision, whether the key is there, a hash of the value, which has the key in it.
type Seen = (i64, bool, u64);

/// Why something was missed.
#[derive(Debug, thiserror::Error)]
pub enum Missed {
    /// The cluster did not answer in the end.
    #[error("the cluster does not answer")]
    Unanswered(#[from] Error),
    /// A watcher has another history.
    #[error("watcher {watcher} has {told} events of {wanted}; the first difference is number {at}")]
    Events {
        /// Which one.
        watcher: usize,
        /// What it was told.
        told: usize,
        /// What it should have been told.
        wanted: usize,
        /// Where the two begin to differ.
        at: usize,
    },
    /// A lease ended too early.
    #[error("lease {0:x} ended {1:?} after it was kept alive")]
    Lease(i64, Duration),
    /// A watcher of what is compacted was not told so.
    #[error("{0} does not tell a watcher what is compacted")]
    Untold(String),
    /// A task died.
    #[error("a watcher has panicked")]
    Panicked,
}

/// How far the watchers are, and how often the cluster was compacted behind them.
struct Progress {
    seen: Vec<AtomicI64>,
    compactions: AtomicU64,
}

impl Progress {
    /// The last revision that every watcher has seen.
    fn seen_by_all(&self) -> i64 {
        let seen = self.seen.iter().map(|seen| seen.load(Ordering::Relaxed));
        seen.min().unwrap_or_default()
    }
}

/// Some watchers, a compactor and the holder of a lease, at work.
pub struct Watchers {
    addresses: Vec<String>,
    first: i64,
    until: Arc<watch::Sender<Option<i64>>>,
    watchers: Vec<JoinHandle<Vec<Seen>>>,
    progress: Arc<Progress>,
    compactor: JoinHandle<()>,
    lease: i64,
    holder: JoinHandle<Duration>,
}

/// What the watchers were told.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Watched {
    /// Events that each of them had.
    pub events: usize,
    /// Compactions meanwhile.
    pub compactions: u64,
}

impl Watchers {
    /// Starts `count` of them.
    ///
    /// # Errors
    /// The cluster does not answer.
    pub async fn start(addresses: &[String], count: usize) -> Result<Self, Error> {
        let mut client = connect(&addresses[0]).await?;
        let lease = client.lease_grant(LEASE_SECONDS, None).await?.id();
        let first = revision(&mut client).await? + 1;
        let until = Arc::new(watch::Sender::new(None));
        let seen = (0..count).map(|_| AtomicI64::new(first - 1)).collect();
        let progress = Arc::new(Progress { seen, compactions: AtomicU64::new(0) });
        let follow = |number| {
            let (endpoints, until) = (Endpoints::new(addresses, number), until.subscribe());
            tokio::spawn(follow(endpoints, number, progress.clone(), until))
        };
        let watchers = (0..count).map(follow).collect();
        let holder = tokio::spawn(hold(Endpoints::new(addresses, 1), lease));
        let compactor = tokio::spawn(compact(Endpoints::new(addresses, 2), progress.clone()));
        let addresses = addresses.to_vec();
        Ok(Self { addresses, first, until, watchers, progress, compactor, lease, holder })
    }

    /// Ends them, and compares what they were told with what is there. Nobody may put anything any more.
    ///
    /// # Errors
    /// Something was missed or repeated.
    pub async fn finish(self) -> Result<Watched, Missed> {
        let (last, held) = read_all(&self.addresses).await?;
        let mut client = connect(&self.addresses[0]).await?;
        let left = client.lease_time_to_live(self.lease, None).await?.ttl();
        if left > 0 {
            self.holder.abort();
            client.lease_revoke(self.lease).await?;
        } else {
            let unheard = self.holder.await.map_err(|_| Missed::Panicked)?;
            println!("the lease has ended: nobody heard its holder for {unheard:?}");
            if unheard.as_secs() < LEASE_SECONDS as u64 {
                return Err(Missed::Lease(self.lease, unheard));
            }
        }
        let since = held.values().filter(|held| held.mod_revision >= self.first);
        let mut wanted: Vec<Seen> =
            since.map(|held| (held.mod_revision, true, held.value_hash)).collect();
        wanted.sort_unstable();
        self.until.send_replace(Some(last));
        for (watcher, told) in self.watchers.into_iter().enumerate() {
            let told = told.await.map_err(|_| Missed::Panicked)?;
            let same = told.iter().zip(&wanted).take_while(|(told, wanted)| told == wanted).count();
            if same < told.len().max(wanted.len()) {
                let (told, wanted) = (told.len(), wanted.len());
                return Err(Missed::Events { watcher, told, wanted, at: same });
            }
        }
        // By now all have seen everything, and the compactor gets there.
        for address in &self.addresses {
            let is_told = async || {
                let told = timeout(SILENCE_MAX, compacted(address)).await;
                matches!(told, Ok(Ok(Some(told))) if told == last)
            };
            let told = wait("a watcher is told what is compacted", CATCH_UP_MAX, is_told).await;
            told.map_err(|_| Missed::Untold(address.clone()))?;
        }
        self.compactor.abort();
        let compactions = self.progress.compactions.load(Ordering::Relaxed);
        Ok(Watched { events: wanted.len(), compactions })
    }
}

/// The newest.
async fn revision(client: &mut Client) -> Result<i64, Error> {
    let count = GetOptions::new().with_all_keys().with_count_only();
    let answer = client.get("", Some(count)).await?;
    Ok(answer.header().map_or(0, |header| header.revision()))
}

async fn watch_from(client: &mut Client, revision: i64) -> Result<WatchStream, Error> {
    let options = WatchOptions::new().with_all_keys().with_start_revision(revision);
    client.watch("", Some(options)).await
}

/// What the node at `address` says is compacted to a watcher that begins at the beginning; `None` if it has events.
async fn compacted(address: &str) -> Result<Option<i64>, Error> {
    let mut client = connect(address).await?;
    let mut stream = watch_from(&mut client, 1).await?;
    while let Some(response) = stream.message().await? {
        if response.canceled() {
            return Ok(Some(response.compact_revision()));
        }
        if !response.events().is_empty() {
            break;
        }
    }
    Ok(None)
}

fn noted(event: &etcd_client::Event) -> Option<Seen> {
    let kv = event.kv()?;
    Some((kv.mod_revision(), event.event_type() == EventType::Put, value_hash(kv.value())))
}

/// Follows the cluster until it has seen the revision that it is told in the end.
async fn follow(
    mut endpoints: Endpoints,
    number: usize,
    progress: Arc<Progress>,
    mut until: watch::Receiver<Option<i64>>,
) -> Vec<Seen> {
    let (mut seen, mut given_up): (Vec<Seen>, _) = (Vec::new(), None);
    loop {
        let reached = progress.seen[number].load(Ordering::Relaxed);
        if let Some(last) = *until.borrow_and_update() {
            let since = *given_up.get_or_insert_with(Instant::now);
            if reached >= last || since.elapsed() > CATCH_UP_MAX {
                return seen;
            }
        }
        let watched = async {
            let mut stream = watch_from(endpoints.client().await?, reached + 1).await?;
            while let Ok(response) = timeout(SILENCE_MAX, stream.message()).await {
                let Some(response) = response? else { break };
                seen.extend(response.events().iter().filter_map(noted));
                if let Some((revision, ..)) = seen.last() {
                    progress.seen[number].store(*revision, Ordering::Relaxed);
                }
            }
            Ok::<(), Error>(())
        };
        // Whatever ended it, the next node goes on.
        let _ = watched.await;
        endpoints.fail_over();
        tokio::time::sleep(PAUSE).await;
    }
}

/// Keeps a lease alive through any node. Once it has ended, returns for how long it had not been kept alive.
async fn hold(mut endpoints: Endpoints, lease: i64) -> Duration {
    let mut kept_at = Instant::now();
    loop {
        let asked_at = Instant::now();
        let kept = async {
            let (mut keeper, mut answers) =
                endpoints.client().await?.lease_keep_alive(lease).await?;
            keeper.keep_alive().await?;
            answers.message().await
        };
        match timeout(KEEP_ALIVE_INTERVAL, kept).await {
            Ok(Ok(Some(answer))) if answer.ttl() == 0 => return kept_at.elapsed(),
            Ok(Ok(Some(_))) => {
                kept_at = asked_at;
                tokio::time::sleep(KEEP_ALIVE_INTERVAL).await;
            }
            _ => {
                endpoints.fail_over();
                tokio::time::sleep(PAUSE).await;
            }
        }
    }
}

/// Compacts what every watcher has seen, over and over, through any node.
async fn compact(mut endpoints: Endpoints, progress: Arc<Progress>) {
    loop {
        tokio::time::sleep(COMPACTION_INTERVAL).await;
        let compacted =
            async { endpoints.client().await?.compact(progress.seen_by_all(), None).await };
        match compacted.await {
            Ok(_) => {
                progress.compactions.fetch_add(1, Ordering::Relaxed);
            }
            // It does not answer, or there is nothing new to compact.
            Err(_) => endpoints.fail_over(),
        }
    }
}
