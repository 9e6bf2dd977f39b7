//! Small, steady clients that show what other work costs them.
//!
//! ```text
//! one thread: puts to keyspace 0 | puts to keyspace 1 | a lease's renewals | the server's RssAnon
//! ```
//!
//! Promise: the probers share no thread and no connection with the caller. A put counts from its first
//! attempt until it is acknowledged; one that is never acknowledged counts until the probers give up.

use std::error::Error;
use std::time::{Duration, Instant};

use etcd_client::{Client, LeaseKeepAliveStream, LeaseKeeper};
use tokio::sync::{oneshot, watch};
use tokio::time::{sleep, timeout};

use crate::comparison::memory_kib;
use crate::single_server::{SingleServer, client};

const KEY: &str = "probe";
const PUT_PAUSE: Duration = Duration::from_millis(1);
const LEASE_SECONDS: i64 = 3;
const RENEWAL_PAUSE: Duration = Duration::from_millis(500);
const MEMORY_PAUSE: Duration = Duration::from_millis(10);
/// How long the first puts may take; the server may still be busy with an abandoned call.
const START_TIMEOUT: Duration = Duration::from_secs(60);
/// How long requests in flight may take after the stop.
const STOP_TIMEOUT: Duration = Duration::from_secs(15);

/// Running probers; they stop when dropped.
pub struct Probers {
    stop: watch::Sender<()>,
    findings: oneshot::Receiver<Findings>,
}

/// What the probers measured.
#[derive(Debug, Default)]
pub struct Findings {
    /// Puts to the keyspace of the call.
    pub same: Puts,
    /// Puts to another keyspace; none with etcd.
    pub other: Puts,
    /// Whether the lease lived at the end; `None` if the server did not say.
    pub lease_survived: Option<bool>,
    /// The server's peak of anonymous memory.
    pub memory_kib: f64,
}

/// The puts of one prober.
#[derive(Debug, Default)]
pub struct Puts {
    durations: Vec<Duration>,
    pending_since: Option<Instant>,
    /// Attempts that failed and were repeated.
    pub failures: usize,
}

/// Connected clients, and the lease that one of them renews.
struct Clients {
    same: Client,
    other: Option<Client>,
    renewer: Client,
    lease: i64,
}

impl Probers {
    /// Returns once each keyspace has taken a put and the lease is granted.
    ///
    /// # Errors
    /// The server does not serve these.
    pub async fn start(server: &SingleServer) -> Result<Self, Box<dyn Error>> {
        let process = server.process_id().ok_or("the server does not run")?;
        let (endpoint, keyspaces) = (server.endpoint().to_owned(), server.system().keyspaces());
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let (stop, stopped) = watch::channel(());
        let ((report, findings), (announce, started)) = (oneshot::channel(), oneshot::channel());
        // A send fails only if the caller has given up.
        let work = async move {
            match Clients::connect(&endpoint, keyspaces).await {
                Ok(clients) => {
                    let _ = announce.send(Ok(()));
                    let _ = report.send(clients.probe(process, &stopped).await);
                }
                Err(error) => drop(announce.send(Err(error))),
            }
        };
        std::thread::Builder::new().name("probers".into()).spawn(move || runtime.block_on(work))?;
        timeout(START_TIMEOUT, started).await???;
        Ok(Self { stop, findings })
    }

    /// Waits for the puts in flight and for one more renewal.
    ///
    /// # Panics
    /// A prober has panicked.
    pub async fn stop(self) -> Findings {
        drop(self.stop);
        self.findings.await.expect("probers never panic")
    }
}

impl Puts {
    /// How many were measured.
    pub fn count(&self) -> usize {
        self.durations.len()
    }

    /// The longest one.
    pub fn longest(&self) -> Option<Duration> {
        self.durations.last().copied()
    }

    /// The 99th percentile, by nearest rank.
    pub fn p99(&self) -> Option<Duration> {
        self.durations.get((self.count() * 99).div_ceil(100).checked_sub(1)?).copied()
    }

    async fn measure(&mut self, client: Option<Client>, stopped: &watch::Receiver<()>) {
        let Some(mut client) = client else { return };
        while !is_stopped(stopped) {
            self.pending_since = Some(Instant::now());
            while client.put(KEY, "small", None).await.is_err() {
                self.failures += 1;
                sleep(PUT_PAUSE).await;
            }
            self.record();
            sleep(PUT_PAUSE).await;
        }
    }

    fn record(&mut self) {
        self.durations.extend(self.pending_since.take().map(|since| since.elapsed()));
    }
}

impl Clients {
    async fn connect(endpoint: &str, keyspaces: usize) -> Result<Self, etcd_client::Error> {
        let mut same = client(endpoint, 0).await?;
        let mut other = if keyspaces > 1 { Some(client(endpoint, 1).await?) } else { None };
        let began = Instant::now();
        for client in std::iter::once(&mut same).chain(&mut other) {
            while let Err(error) = client.put(KEY, "small", None).await {
                let is_gone = self::client(endpoint, 0).await.is_err();
                if is_gone || began.elapsed() > START_TIMEOUT {
                    return Err(error);
                }
                sleep(RENEWAL_PAUSE).await;
            }
        }
        let mut renewer = client(endpoint, 0).await?;
        let lease = renewer.lease_grant(LEASE_SECONDS, None).await?.id();
        Ok(Self { same, other, renewer, lease })
    }

    async fn probe(mut self, process: u32, stopped: &watch::Receiver<()>) -> Findings {
        let mut found = Findings::default();
        let renewals = async {
            found.lease_survived = Some(renew(&mut self.renewer, self.lease, stopped).await);
            // Otherwise it would expire during the next call. It may be gone already.
            let _ = self.renewer.lease_revoke(self.lease).await;
        };
        let (same, other) = (
            found.same.measure(Some(self.same), stopped),
            found.other.measure(self.other, stopped),
        );
        tokio::select! {
            _ = async { tokio::join!(same, other, renewals) } => {}
            () = sample_memory(process, &mut found.memory_kib) => {}
            () = async { wait_for_stop(stopped).await; sleep(STOP_TIMEOUT).await } => {}
        }
        for puts in [&mut found.same, &mut found.other] {
            puts.record();
            puts.durations.sort_unstable();
        }
        found
    }
}

fn is_stopped(stopped: &watch::Receiver<()>) -> bool {
    stopped.has_changed().is_err()
}

async fn wait_for_stop(stopped: &watch::Receiver<()>) {
    // Nothing is ever sent, so this ends when the sender is dropped.
    let _ = stopped.clone().changed().await;
}

/// Returns when the process has ended.
async fn sample_memory(process: u32, peak_kib: &mut f64) {
    while let Ok(kib) = memory_kib(process) {
        *peak_kib = peak_kib.max(kib);
        sleep(MEMORY_PAUSE).await;
    }
}

/// Whether the lease lives until a renewal that is sent after the stop.
async fn renew(client: &mut Client, lease: i64, stopped: &watch::Receiver<()>) -> bool {
    let mut stream = None;
    loop {
        let is_last = is_stopped(stopped);
        match renew_once(client, lease, &mut stream).await {
            Some(false) => return false,
            Some(true) if is_last => return true,
            Some(true) => drop(timeout(RENEWAL_PAUSE, wait_for_stop(stopped)).await),
            None => {
                stream = None;
                sleep(RENEWAL_PAUSE).await;
            }
        }
    }
}

/// Whether the lease lives; `None` if the stream has failed.
async fn renew_once(
    client: &mut Client,
    lease: i64,
    stream: &mut Option<(LeaseKeeper, LeaseKeepAliveStream)>,
) -> Option<bool> {
    if let Some((keeper, answers)) = stream {
        keeper.keep_alive().await.ok()?;
        return Some(answers.message().await.ok()??.ttl() > 0);
    }
    // Opening the stream renews the lease.
    match client.lease_keep_alive(lease).await {
        Ok(opened) => {
            *stream = Some(opened);
            Some(true)
        }
        Err(error) => error.to_string().contains("lease not found").then_some(false),
    }
}
