//! A benchmark's callers: tasks that propose, wait, and propose again, on a runtime of their own.
//!
//! ```text
//! caller: propose or read → answer → [record if measuring] → propose …      until stopped
//! ```
//!
//! A closed loop: a slow answer delays the caller's next call, so the results are of a service at
//! saturation with a known number of calls in flight, not of one at a fixed rate.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use bytes::Bytes;
use hdrhistogram::Histogram;
use polyraft::{GroupHandle, ProposeError, ReadError};
use polyraft_api::proto::etcdserverpb::{PutRequest, RangeRequest};
use polyraft_chaos::endpoint::KeyspaceEndpoint;
use tokio::task::JoinSet;

use super::bench_scenario::Scenario;
use super::bench_servers::{CALL_MAX, KEY_PREFIX};

/// Longest latency that is told apart, in microseconds; no deadline is as long.
const LATENCY_US_MAX: u64 = 60_000_000;
/// Callers share this many histograms, so that they do not wait for one another to record.
const SHARDS: usize = 16;
/// A caller's pause after a refused call, lest it spins.
const REFUSED_PAUSE: Duration = Duration::from_millis(1);

/// What the callers of one run share.
pub(super) struct Load {
    shards: Vec<Mutex<Histogram<u64>>>,
    measuring: AtomicBool,
    stopped: AtomicBool,
    failed: AtomicU64,
    command: Bytes,
    commands_per_call: usize,
    /// Percentage of calls that are reads.
    reads: u64,
}

/// Whom a caller calls.
#[derive(Clone)]
pub(super) enum Callee {
    /// A group of this process.
    Group(GroupHandle),
    /// A server that runs elsewhere.
    Server(Box<KeyspaceEndpoint>),
}

/// Calls in progress.
pub(super) struct Callers(JoinSet<Option<CallError>>);

/// Why a call failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum CallError {
    /// Of a proposal.
    #[error(transparent)]
    Propose(#[from] ProposeError),
    /// Of a read.
    #[error(transparent)]
    Read(#[from] ReadError),
    /// Of a server.
    #[error("{}", .0.message())]
    Server(#[from] tonic::Status),
}

impl Load {
    /// A load of commands of `command_bytes` bytes, and `reads` percent of reads.
    pub fn new(scenario: &Scenario, command_bytes: usize, reads: u64) -> Arc<Self> {
        Arc::new(Self {
            shards: (0..SHARDS).map(|_| Mutex::new(histogram())).collect(),
            measuring: AtomicBool::new(false),
            stopped: AtomicBool::new(false),
            failed: AtomicU64::new(0),
            command: vec![0x5a; command_bytes].into(),
            commands_per_call: scenario.commands_per_call,
            reads,
        })
    }

    /// Starts `in_flight` callers on `runtime`, spread evenly over `callees`.
    pub fn start(
        self: &Arc<Self>,
        runtime: &tokio::runtime::Handle,
        callees: &[Callee],
        in_flight: u64,
    ) -> Callers {
        let mut callers = JoinSet::new();
        for (number, callee) in (0..in_flight).zip(callees.iter().cycle()) {
            callers.spawn_on(self.clone().caller(callee.clone(), number), runtime);
        }
        Callers(callers)
    }

    /// Begins or ends recording.
    pub fn measure(&self, is_on: bool) {
        self.measuring.store(is_on, Ordering::Relaxed);
    }

    /// Waits until every caller has had its last answer; returns one of their errors, if any.
    pub async fn finish(&self, mut callers: Callers) -> Option<CallError> {
        self.stopped.store(true, Ordering::Relaxed);
        let mut error = None;
        while let Some(ended) = callers.0.join_next().await {
            error = ended.expect("a caller never panics").or(error);
        }
        error
    }

    /// Calls that failed while measuring.
    pub fn failed(&self) -> u64 {
        self.failed.load(Ordering::Relaxed)
    }

    /// Latencies of the measured calls, in microseconds.
    pub fn latencies(&self) -> Histogram<u64> {
        let mut all = histogram();
        for shard in &self.shards {
            let shard = shard.lock().unwrap_or_else(PoisonError::into_inner);
            all.add(&*shard).expect("all histograms have the same bounds");
        }
        all
    }

    /// Calls until stopped; returns its last error.
    async fn caller(self: Arc<Self>, mut callee: Callee, number: u64) -> Option<CallError> {
        let (mut last_error, mut reads) = (None, 0);
        let key = Bytes::from(format!("{KEY_PREFIX}{number}"));
        while !self.stopped.load(Ordering::Relaxed) {
            let began = Instant::now();
            reads += self.reads;
            let is_read = reads >= 100;
            let outcome = match &mut callee {
                Callee::Group(group) if is_read => {
                    group.read(Bytes::new()).await.map(drop).map_err(CallError::from)
                }
                Callee::Group(group) => self.propose(group).await.map_err(CallError::from),
                // Boxed: it would make every caller's task several times as large.
                Callee::Server(server) => Box::pin(self.ask(server, &key, is_read)).await,
            };
            reads %= 100;
            let is_measured = self.measuring.load(Ordering::Relaxed);
            match outcome {
                Ok(()) if is_measured => self.record(number as usize % SHARDS, began.elapsed()),
                Ok(()) => {}
                Err(error) => {
                    self.failed.fetch_add(u64::from(is_measured), Ordering::Relaxed);
                    last_error = Some(error);
                    tokio::time::sleep(REFUSED_PAUSE).await;
                }
            }
        }
        last_error
    }

    async fn propose(&self, group: &GroupHandle) -> Result<(), ProposeError> {
        if self.commands_per_call == 1 {
            return group.propose(self.command.clone()).await.map(drop);
        }
        let commands = vec![self.command.clone(); self.commands_per_call];
        group.propose_batch(commands).await.map(drop)
    }

    /// Puts a key, or reads it.
    async fn ask(
        &self,
        server: &mut KeyspaceEndpoint,
        key: &Bytes,
        is_read: bool,
    ) -> Result<(), CallError> {
        let key = key.clone();
        if is_read {
            let range = RangeRequest { key, ..RangeRequest::default() };
            server.range(range, CALL_MAX).await?;
        } else {
            let put = PutRequest { key, value: self.command.clone(), ..PutRequest::default() };
            server.put(put, CALL_MAX).await?;
        }
        Ok(())
    }

    fn record(&self, shard: usize, latency: Duration) {
        let micros = u64::try_from(latency.as_micros()).unwrap_or(u64::MAX);
        let mut shard = self.shards[shard].lock().unwrap_or_else(PoisonError::into_inner);
        shard.saturating_record(micros);
    }
}

fn histogram() -> Histogram<u64> {
    Histogram::new_with_bounds(1, LATENCY_US_MAX, 3).expect("the bounds are constants that work")
}
