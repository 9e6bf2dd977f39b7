//! Load: records offered at a fixed rate, whatever becomes of them; and a watch for elections.
//!
//! ```text
//! clock ─→ batches that are due ─propose_batch→ groups     none waits for an earlier one's answer
//! ```
//!
//! An open loop: a slow answer does not slow the producers down. `Overloaded` is an answer like any
//! other; what producers would have to hold back themselves counts as offered and shed.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use polyraft::{GroupEvent, GroupHandle, ProposeError, Term};
use polyraft_harness::load::{Driver, Offered, OpenLoop, Pace};
use tokio::sync::broadcast::Receiver;
use tokio::sync::broadcast::error::TryRecvError;
use tokio::time::Instant;

use super::report::{Micros, Report, micros, record};
use crate::harness::cluster::Cluster;
use crate::harness::machines::weight;

/// Between two polls of what is due.
const STEP: Duration = Duration::from_millis(5);
/// Batches without an answer, beyond which producers shed.
const OUTSTANDING_MAX: usize = 4_096;
/// Least share of what can be applied that is answered `Ok` under overload, in percent.
const GOODPUT_PERCENT_MIN: u64 = 80;
/// A caller's pause after a refusal, lest it spins.
const REFUSED_PAUSE: Duration = Duration::from_millis(1);

/// What is offered.
#[derive(Debug, Clone, Copy)]
pub struct OpenLoad {
    /// Records per second, over all groups.
    pub rate: u64,
    /// Records of one `propose_batch`.
    pub batch: u64,
    /// Bytes of a record.
    pub record_bytes: usize,
}

/// What became of it, in records.
#[derive(Debug, Clone)]
pub struct Tally {
    /// Offered.
    pub offered: u64,
    /// Committed and applied.
    pub applied: u64,
    /// Refused as `Overloaded`.
    pub overloaded: u64,
    /// Held back by the producers themselves, with too much unanswered.
    pub shed: u64,
    /// Waited until their deadline and were never proposed.
    pub expired: u64,
    /// Proposed, and without an answer at their deadline.
    pub timed_out: u64,
    /// Ended otherwise: what leadership changes leave unknown, say.
    pub failed: u64,
    /// Applied, by the second in which the answer came.
    pub applied_by_second: Vec<u64>,
    /// Calls that were applied: how long they took.
    pub latency: Micros,
    took: Duration,
}

impl OpenLoad {
    /// Offers to `groups`, in turn, for `time`; then waits for every answer.
    pub async fn offer(self, groups: &[GroupHandle], time: Duration) -> Tally {
        self.offer_until(groups, &|elapsed| elapsed >= time).await
    }

    /// The same until `is_over` says so of the time since the start.
    pub async fn offer_until(
        self,
        groups: &[GroupHandle],
        is_over: &impl Fn(Duration) -> bool,
    ) -> Tally {
        let (began, mut tally) = (Instant::now(), Tally::default());
        let call = |number, _| {
            let group = groups[number as usize % groups.len()].clone();
            // Each has memory of its own: shared commands would cost a queue nothing.
            let commands = (0..self.batch).map(|_| weight(self.record_bytes)).collect();
            async move {
                let began = Instant::now();
                group.propose_batch(commands).await.map(|_| began.elapsed())
            }
        };
        let rate = (self.rate, Duration::from_secs(self.batch));
        let load = OpenLoop { rate, step: STEP, in_flight_max: OUTSTANDING_MAX };
        let Offered { calls, shed, took } =
            load.run(is_over, call, |answer| tally.add_at(began, self.batch, answer)).await;
        Tally { offered: calls * self.batch, shed: shed * self.batch, took, ..tally }
    }
}

impl Default for Tally {
    fn default() -> Self {
        Self {
            offered: 0,
            applied: 0,
            overloaded: 0,
            shed: 0,
            expired: 0,
            timed_out: 0,
            failed: 0,
            applied_by_second: Vec::new(),
            latency: micros(),
            took: Duration::ZERO,
        }
    }
}

impl Tally {
    fn add(&mut self, records: u64, answer: Result<Duration, ProposeError>) {
        match answer {
            Ok(took) => {
                self.applied += records;
                record(&mut self.latency, took);
            }
            Err(ProposeError::Overloaded { .. }) => self.overloaded += records,
            Err(ProposeError::Expired { .. }) => self.expired += records,
            Err(ProposeError::TimedOut { .. }) => self.timed_out += records,
            Err(_) => self.failed += records,
        }
    }

    fn add_at(&mut self, began: Instant, records: u64, answer: Result<Duration, ProposeError>) {
        if answer.is_ok() {
            let second = began.elapsed().as_secs() as usize;
            let seconds = self.applied_by_second.len().max(second + 1);
            self.applied_by_second.resize(seconds, 0);
            self.applied_by_second[second] += records;
        }
        self.add(records, answer);
    }

    /// Records per second that were applied while the load was offered.
    pub fn applied_rate(&self) -> f64 {
        self.applied as f64 / self.took.as_secs_f64()
    }

    /// Adds the metrics.
    pub fn report(&self, report: &mut Report) {
        let Self { offered, applied, overloaded, shed, expired, timed_out, failed, .. } = self;
        let rate = *offered as f64 / self.took.as_secs_f64();
        report.histogram("call to applied", &self.latency);
        report.metric("records offered", format!("{offered} ({rate:.0}/s)"));
        report.metric("records applied", format!("{applied} ({:.0}/s)", self.applied_rate()));
        report.metric("overloaded, shed", format!("{overloaded}, {shed}"));
        let failures = format!("{expired}, {timed_out}, {failed}");
        report.metric("expired, timed out, failed", failures);
    }

    /// Adds the condition that most of what a machine can apply, `capacity` records per second, was
    /// answered `Ok`.
    pub fn report_goodput(&self, report: &mut Report, capacity: u64) {
        report.metric("applied in each second", format!("{:?}", self.applied_by_second));
        let seconds = (self.took.as_secs() as usize).min(self.applied_by_second.len());
        // What was answered while the load was offered: not the queue that it left behind.
        let answered: u64 = self.applied_by_second[..seconds].iter().sum();
        let rate = answered as f64 / self.took.as_secs_f64();
        let least = capacity * GOODPUT_PERCENT_MIN / 100;
        let seen = format!("{rate:.0}");
        let wanted = format!(">= {least}, of {capacity} that can be");
        report.check("records answered Ok per second", seen, wanted, rate >= least as f64);
    }
}

/// Watches for elections.
pub struct Terms(Vec<(GroupHandle, Term, Receiver<GroupEvent>)>);

impl Terms {
    /// Of `groups` on every node that runs, from now on.
    pub fn watch(cluster: &Cluster, groups: impl IntoIterator<Item = u64>) -> Self {
        let all = groups.into_iter().flat_map(|group| cluster.everywhere(group));
        let watched = all.map(|group| (group.clone(), group.status().term, group.subscribe()));
        Self(watched.collect())
    }

    /// Adds the conditions that nobody was elected and every term is what it was.
    pub fn report(self, report: &mut Report) {
        let (mut elections, mut changed) = (0, 0);
        for (group, term, mut events) in self.0 {
            changed += u32::from(group.status().term != term);
            loop {
                match events.try_recv() {
                    Ok(event) => {
                        elections += u64::from(matches!(event, GroupEvent::BecameLeader { .. }));
                    }
                    // More events than a quiet cluster has: whatever they were, not quiet.
                    Err(TryRecvError::Lagged(missed)) => elections += missed,
                    Err(TryRecvError::Empty | TryRecvError::Closed) => break,
                }
            }
        }
        report.check("elections", elections, 0, elections == 0);
        report.check("replicas whose term changed", changed, 0, changed == 0);
    }
}

/// `callers` per group, each proposing again as soon as it has its answer, for `time`. A closed loop:
/// a service at saturation with a known number of calls in flight.
pub async fn saturate(
    groups: &[GroupHandle],
    callers: usize,
    command: Bytes,
    time: Duration,
) -> Tally {
    let mut driver = Driver::new(Pace::Backoff(REFUSED_PAUSE));
    let failures = Arc::new(Mutex::new(Tally::default()));
    for group in groups.iter().cycle().take(groups.len() * callers) {
        let (group, command, failures) = (group.clone(), command.clone(), failures.clone());
        driver.spawn(|mut caller| async move {
            while caller.next().await {
                let answer = group.propose(command.clone()).await;
                caller.record(answer.is_ok());
                if let Err(error) = answer {
                    failures.lock().expect("no caller panics").add(1, Err(error));
                }
            }
        });
    }
    driver.finish_after(time).await;
    let (applied, latency) = (driver.succeeded(), driver.latencies());
    let failures = failures.lock().expect("no caller panics").clone();
    Tally { offered: applied + driver.failed(), applied, latency, took: time, ..failures }
}
