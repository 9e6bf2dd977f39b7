//! Simulation: a user's machine and workload on three nodes, in virtual time.
//!
//! ```text
//! seed → workload and faults → recording ─a second of real time→ comparison
//! ```

use std::cell::Cell;
use std::collections::VecDeque;
use std::error::Error;
use std::ffi::OsString;
use std::ops::{Range, RangeInclusive};
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::call::catch_panic;
use super::comparison::Comparison;
use super::failure::{Failure, SEED_VARIABLE};
use super::faults::{Faults, MakeMachine, ONLY_GROUP, Summary};
use super::harness::ledger::block_for;
use super::harness::memory_node::{simulate, spec};
use super::recording::{CALLS_MAX, Recorder, refuse_own_storage};
use crate::{GroupHandle, StateMachine, with_causes};

/// Real time between a run and its replays, so that a clock in whole seconds has moved. Later seeds run meanwhile.
const REPLAY_AFTER: Duration = Duration::from_millis(1_020);

/// Runs your machine on three nodes under crashes, partitions, leader changes and snapshots, and checks that it is
/// deterministic. Disks, network and time are simulated; a seed decides everything.
///
/// # Examples
/// In a plain `#[test]`:
///
/// ```no_run
/// # use polyraft::{GroupHandle, testing::Simulation};
/// # use polyraft::testing::harness::ledger::Ledger as Cart;
/// Simulation::new(Cart::default).seeds(0..20).run(async |group: GroupHandle| {
///     for number in 0..50 {
///         group.propose(format!("add {number:04}")).await?;
///     }
///     Ok(())
/// });
/// ```
#[must_use = "nothing is tested before `run`"]
#[non_exhaustive]
pub struct Simulation {
    make: MakeMachine,
    seeds: Range<u64>,
    time_limit: Duration,
    ignores_queries: bool,
}

impl Simulation {
    /// `make` is called for every start of a replica and for replays. Its machines must share no data.
    pub fn new<M: StateMachine>(make: impl Fn() -> M + Send + Sync + 'static) -> Self {
        Self::with_factory(Arc::new(move |_| Box::new(make())))
    }

    pub(super) fn with_factory(make: MakeMachine) -> Self {
        Self { make, seeds: 0..10, time_limit: Duration::from_secs(600), ignores_queries: false }
    }

    pub(super) fn factory(&self) -> MakeMachine {
        self.make.clone()
    }

    /// The seeds to run; `0..10` by default. The environment variable `SIMULATION_SEED` selects one seed instead.
    pub fn seeds(self, seeds: Range<u64>) -> Self {
        Self { seeds, ..self }
    }

    /// The virtual time after which a workload fails; 10 minutes by default.
    pub fn time_limit(self, time_limit: Duration) -> Self {
        Self { time_limit, ..self }
    }

    /// Does not compare the answers to queries. For machines that answer from local data on purpose, as
    /// [`GroupHandle::read_of_leader`] allows.
    pub fn ignore_queries(self) -> Self {
        Self { ignores_queries: true, ..self }
    }

    /// Runs `workload` once per seed, each time on a new cluster. Its handle belongs to a node that never crashes, and
    /// has a deadline that outlasts every fault. Takes at least a second of real time.
    ///
    /// # Panics
    /// With the report, where [`Self::try_run`] returns an error.
    #[track_caller]
    pub fn run(&self, workload: impl AsyncFnMut(GroupHandle) -> Result<(), Box<dyn Error>>) {
        if let Err(failure) = self.try_run(workload) {
            panic!("{failure}");
        }
    }

    /// As [`Self::run`], but returns the result.
    ///
    /// # Errors
    /// The first seed in which the machine fails, panics or has two results for one call, or in which the workload fails,
    /// panics or exceeds the time limit. A machine with its own storage, an empty range of seeds and a call inside a tokio
    /// runtime are refused.
    pub fn try_run(
        &self,
        mut workload: impl AsyncFnMut(GroupHandle) -> Result<(), Box<dyn Error>>,
    ) -> Result<Summary, Failure> {
        refuse_own_storage(&mut *(self.make)(&spec(ONLY_GROUP)))?;
        self.each_seed(async |seed, recorder, summary| {
            self.play(seed, recorder, summary, &mut workload).await
        })
    }

    /// Runs `play` once per seed in virtual time, and judges what it has recorded.
    pub(super) fn each_seed(
        &self,
        mut play: impl AsyncFnMut(u64, &Arc<Recorder>, &mut Summary) -> Result<(), String>,
    ) -> Result<Summary, Failure> {
        if tokio::runtime::Handle::try_current().is_ok() {
            return Err(Failure::new(
                "a simulation has its own runtime: use #[test], not #[tokio::test]",
            ));
        }
        let (mut summary, mut runs) = (Summary::default(), VecDeque::new());
        for seed in select_seeds(&self.seeds, std::env::var_os(SEED_VARIABLE))? {
            let recorder = Arc::<Recorder>::default();
            let play = Box::pin(play(seed, &recorder, &mut summary));
            let error = catch_panic(|| simulate(play))
                .map_or_else(|panic| Some(format!("the test {panic}")), Result::err);
            let mut comparison = Comparison::new(&*self.make, recorder.take());
            comparison.ignores_queries = self.ignores_queries;
            let has_failed = error.is_some();
            runs.push_back(Run { seed, error, comparison, ended: Instant::now() });
            let due = runs.partition_point(|run| has_failed || run.ended.elapsed() >= REPLAY_AFTER);
            runs.drain(..due).try_for_each(Run::judge)?;
        }
        runs.into_iter().try_for_each(Run::judge).map(|()| summary)
    }

    async fn play(
        &self,
        seed: u64,
        recorder: &Arc<Recorder>,
        summary: &mut Summary,
        workload: &mut impl AsyncFnMut(GroupHandle) -> Result<(), Box<dyn Error>>,
    ) -> Result<(), String> {
        let is_done = Cell::new(false);
        let mut faults = Faults::new(seed, self.factory(), recorder, &is_done, summary);
        faults.start_nodes();
        let group = faults.create_only_group().await;
        let work = self.bounded("the workload", workload(group), recorder);
        let work = async {
            let result = work.await;
            is_done.set(true);
            result
        };
        let (mut result, ()) = tokio::join!(work, faults.inject());
        if result.is_ok() {
            result = faults.catch_up().await;
        }
        faults.stop().await;
        result
    }

    /// Runs one step of a seed, which reports call `what`, until it ends or the run must.
    pub(super) async fn bounded<T>(
        &self,
        what: &str,
        step: impl Future<Output = Result<T, Box<dyn Error>>>,
        recorder: &Recorder,
    ) -> Result<T, String> {
        let limit = self.time_limit;
        tokio::select! {
            biased;
            () = recorder.must_end.notified() => {
                // For the steps beside this one.
                recorder.must_end.notify_one();
                let recording = recorder.lock();
                Err(recording.failure.clone().unwrap_or_else(|| match recording.records.len() > CALLS_MAX {
                    true => format!("{what} caused more than {CALLS_MAX} calls of the machine"),
                    false => format!("{what} was cancelled"),
                }))
            }
            () = tokio::time::sleep(limit) => {
                Err(format!("{what} did not end within {limit:?} of virtual time (`time_limit`)"))
            }
            result = step => result.map_err(|error| format!("{what} failed: {}", with_causes(&*error))),
        }
    }
}

/// A seed that has run, and waits for its replays.
struct Run<'a> {
    seed: u64,
    error: Option<String>,
    comparison: Comparison<'a>,
    ended: Instant,
}

impl Run<'_> {
    /// A finding comes before the workload's error, which it may have caused.
    fn judge(self) -> Result<(), Failure> {
        block_for(REPLAY_AFTER.saturating_sub(self.ended.elapsed()));
        let reports = self.comparison.first_finding().into_iter().chain(self.error);
        let report = reports.reduce(|finding, error| format!("{finding}\n{error}"));
        report.map_or(Ok(()), |report| Err(Failure { seed: Some(self.seed), report }))
    }
}

fn select_seeds(
    seeds: &Range<u64>,
    variable: Option<OsString>,
) -> Result<RangeInclusive<u64>, Failure> {
    match variable.filter(|text| !text.is_empty()) {
        Some(text) => text.to_string_lossy().parse().map(|seed| seed..=seed).map_err(|_| {
            Failure::new(format!(
                "{SEED_VARIABLE} is {text:?}; it must be one unsigned 64-bit number"
            ))
        }),
        None if seeds.is_empty() => {
            Err(Failure::new(format!("the seeds are {seeds:?}; at least one is needed")))
        }
        None => Ok(seeds.start..=seeds.end - 1),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_variable_selects_one_seed() {
        let select = |text: &str| select_seeds(&(0..20), Some(text.into()));
        assert_eq!(select(""), Ok(0..=19));
        assert_eq!(select("77"), Ok(77..=77));
        assert!(select("-1").unwrap_err().report.starts_with("SIMULATION_SEED is \"-1\""));
        assert!(select_seeds(&(0..0), None).is_err());
    }
}
