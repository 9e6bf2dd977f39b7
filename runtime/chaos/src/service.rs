//! Chaos for any service: the scenario's faults under the service's own workload.
//!
//! ```text
//! start or attach → ready → the workload begins → its groups commit → faults → ready → the workload checks → replicas are compared
//! ```
//!
//! Promise: `ok` means that every fault is proven, that the workload ran through all of them and passed, and that the replicas of
//! each group that it wrote to are equal. Recovery and throughput are measured by the entries that those groups commit.

mod command;

use std::path::PathBuf;
use std::pin::{Pin, pin};
use std::time::Duration;

use polyraft_api::admin_client::{Authorized, send};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

pub use self::command::CommandWorkload;
use super::audit::wait_until_ready;
use super::chaos_report::{ChaosReport, Findings, Totals};
use super::impact::Writes;
use super::injector::{Ground, Injector};
use super::nodes::{NodeAddresses, Poller, View};
use super::processes::Binary;
use super::run::{ChaosError, ChaosPlan, Stage, environment};
use super::violation::Violation;

/// Longest that a workload may take to its first writes, and to its verdict after the faults.
const WAIT_MAX: Duration = Duration::from_secs(120);
/// Entries of one group that show a workload, and no mere elections.
const FIRST_ENTRIES: u64 = 5;
/// From those to the scenario's time 0. A group that commits nothing meanwhile gets no faults of its own, and no recovery is measured for it.
const WARM_UP: Duration = Duration::from_secs(3);
/// Longest that groups may take to commit again after the faults, and that comparisons of replicas may fail in a row.
const RESUME_MAX: Duration = Duration::from_secs(60);
const PAUSE: Duration = Duration::from_millis(20);

/// A service's clients, and the check of what it has promised them.
///
/// # Examples
/// ```no_run
/// # use polyraft_chaos::run::ChaosPlan;
/// # use polyraft_chaos::scenario::Scenario;
/// use polyraft_chaos::service::{ServicePlan, Target, Workload, WorkloadError, run_service};
///
/// struct Transfers;
///
/// impl Workload for Transfers {
///     async fn run(self, target: Target) -> Result<(), WorkloadError> {
///         while !target.are_faults_over() {
///             // A request to one of `target.nodes`.
/// #           tokio::task::yield_now().await;
///         }
///         # let total = 0;
///         match total {
///             1_000 => Ok(()),
///             other => Err(WorkloadError::Violated(format!("the bank has {other}"))),
///         }
///     }
/// }
///
/// # async fn run() -> Result<(), Box<dyn std::error::Error>> {
/// let scenario = Scenario::load("smoke.toml".as_ref())?;
/// let plan = ServicePlan::new(ChaosPlan { scenario, seed: 1, logs: None, attached: None });
/// let report = run_service(plan.program("target/debug/bank"), Transfers).await?;
/// assert_eq!(report.verdict.exit_code(), 0, "{}", report.table());
/// # Ok(()) }
/// ```
pub trait Workload {
    /// Sends requests until [`Target::are_faults_over`], and then checks the service, within 2 minutes. It must not block.
    ///
    /// Write to each group several times a second, with short time-outs, and try another node after a failure: the time to a group's
    /// next entry counts as its recovery.
    ///
    /// # Errors
    /// The verdict, unless that is `ok`.
    fn run(self, target: Target) -> impl Future<Output = Result<(), WorkloadError>>;
}

/// Why a workload has not passed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum WorkloadError {
    /// The service has broken a promise.
    #[error("{0}")]
    Violated(String),
    /// The workload could not judge the service.
    #[error("{0}")]
    Invalid(String),
}

/// The cluster that a workload runs against. A cheap clone.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Target {
    /// The nodes. Each was ready when the workload began.
    pub nodes: Vec<NodeAddresses>,
    /// For the workload's random choices.
    pub seed: u64,
    is_over: watch::Receiver<bool>,
}

impl Target {
    /// Whether the last fault has ended, and the nodes are ready again or have had a minute for it. A node whose data was wiped stays away.
    pub fn are_faults_over(&self) -> bool {
        *self.is_over.borrow()
    }

    /// Resolves once [`Self::are_faults_over`], or the run is dropped.
    pub async fn faults_over(&self) {
        let _ = self.is_over.clone().wait_for(|is_over| *is_over).await;
    }
}

/// What to run a [`Workload`] on.
#[derive(Debug)]
#[non_exhaustive]
pub struct ServicePlan {
    plan: ChaosPlan,
    binary: Binary,
}

impl ServicePlan {
    /// Unless `plan` attaches to a cluster, the nodes are processes of this program. The scenario's `keyspaces` and `[workload]`
    /// have no effect.
    pub fn new(plan: ChaosPlan) -> Self {
        Self { plan, binary: Binary::default() }
    }

    /// The nodes are processes of this binary, which has the command `node` of a `polyraft_service::Program`.
    #[must_use]
    pub fn program(mut self, path: impl Into<PathBuf>) -> Self {
        self.binary.path = Some(path.into());
        self
    }

    /// Adds TOML tables, such as `[server.service]`, to the file of each node that is started.
    #[must_use]
    pub fn tables(mut self, toml: impl Into<String>) -> Self {
        self.binary.tables = toml.into();
        self
    }
}

/// Runs a scenario's faults under `workload`.
///
/// # Errors
/// The cluster cannot be had or is not ready, or the workload writes nothing before the first fault.
///
/// # Cancellation
/// Dropping the future ends every process that it has started. Faults in an attached cluster stay: see [`crate::injection::EarlierFaults`].
pub async fn run_service(
    ServicePlan { plan, binary }: ServicePlan,
    workload: impl Workload,
) -> Result<ChaosReport, ChaosError> {
    let environment = environment(&plan);
    let Stage { mut nodes, processes, token } = Stage::set(&plan, &binary).await?;
    if let Some(late) = wait_until_ready(&nodes).await.into_iter().next() {
        return Err(ChaosError::NotServing(late));
    }
    let (view, (over, is_over)) = (View::default(), watch::channel(false));
    let poller = Poller::start(&nodes, &view, &token);
    let work = pin!(workload.run(Target { nodes: nodes.clone(), seed: plan.seed, is_over }));
    let mut work = Running { work, outcome: None };
    let (groups, names): (Vec<_>, Vec<_>) = work.first_writes(&view).await?.into_iter().unzip();
    let began = Instant::now();
    let ground = Ground {
        nodes: nodes.clone(),
        groups: groups.clone(),
        processes,
        token: token.clone(),
        view: view.clone(),
    };
    let injected = work.beside(Injector::new(ground, plan.seed, began).run(&plan.scenario)).await;
    nodes.retain(|node| !injected.wiped.contains(&node.node));
    let mut violations = work.beside(wait_until_ready(&nodes)).await;
    let mut doubts = work.idle_groups(&view, groups.iter().copied().zip(names.clone())).await;
    drop(poller);
    over.send_replace(true);
    match work.verdict().await {
        Ok(()) => {}
        Err(WorkloadError::Violated(reason)) => violations.push(Violation::Workload { reason }),
        Err(WorkloadError::Invalid(reason)) => {
            doubts.push(format!("the workload has no verdict: {reason}"))
        }
    }
    let mut deadline = Instant::now() + RESUME_MAX;
    for (id, group) in view.groups_that_committed(1) {
        match difference(&nodes, &token, id, (injected.wiped.len(), deadline)).await {
            Ok(found) => {
                deadline = Instant::now() + RESUME_MAX;
                violations.extend(found.map(|row| Violation::ReplicasDiffer { group, row }))
            }
            Err(why) => doubts.push(format!("the replicas of {group} were not compared: {why}")),
        }
    }
    drop(injected.processes);
    let (sightings, writes) =
        (view.sightings(), Writes::of_commits(&view.commits(), &groups, began));
    let (statuses, terms_led) = (sightings.reports, sightings.terms_led());
    violations.extend(sightings.violations());
    let totals = Totals { acknowledged: writes.count(), statuses, terms_led, ..Totals::default() };
    let (scenario, records) = (plan.scenario, injected.records);
    let findings =
        Findings { scenario, environment, keyspaces: names, totals, violations, records, writes };
    Ok(ChaosReport::with_doubts(findings, doubts))
}

/// A workload, and its outcome once it has ended.
struct Running<'a, W> {
    work: Pin<&'a mut W>,
    outcome: Option<Result<(), WorkloadError>>,
}

impl<W: Future<Output = Result<(), WorkloadError>>> Running<'_, W> {
    /// Runs `step` to its end, and the workload meanwhile.
    async fn beside<T>(&mut self, step: impl Future<Output = T>) -> T {
        let mut step = pin!(step);
        loop {
            tokio::select! {
                done = &mut step => return done,
                outcome = &mut self.work, if self.outcome.is_none() => self.outcome = Some(outcome),
            }
        }
    }

    /// The ids and names of the groups that the workload writes to, once it does.
    async fn first_writes(&mut self, view: &View) -> Result<Vec<(u64, String)>, ChaosError> {
        let deadline = Instant::now() + WAIT_MAX;
        while self.outcome.is_none() && view.groups_that_committed(FIRST_ENTRIES).is_empty() {
            if Instant::now() > deadline {
                return Err(ChaosError::Workload(format!(
                    "has written nothing within {WAIT_MAX:?}"
                )));
            }
            self.beside(sleep(PAUSE)).await;
        }
        if self.outcome.is_none() {
            self.beside(sleep(WARM_UP)).await;
        }
        match self.outcome.take() {
            None => Ok(view.groups_that_committed(FIRST_ENTRIES)),
            Some(Ok(())) => Err(ChaosError::Workload("has ended before the first fault".into())),
            Some(Err(why)) => {
                Err(ChaosError::Workload(format!("has failed before the first fault: {why}")))
            }
        }
    }

    /// A doubt for each of `groups` that commits nothing from now on: the workload may have stalled.
    async fn idle_groups(
        &mut self,
        view: &View,
        groups: impl Iterator<Item = (u64, String)>,
    ) -> Vec<String> {
        let (start, mut idle) = (Instant::now(), Vec::from_iter(groups));
        while self.outcome.is_none() && !idle.is_empty() && start.elapsed() < RESUME_MAX {
            self.beside(sleep(PAUSE)).await;
            idle.retain(|(group, _)| !view.has_committed(*group, start));
        }
        idle.iter()
            .map(|(_, name)| format!("the workload has written nothing to {name} after the faults"))
            .collect()
    }

    /// Call it when the faults are over.
    async fn verdict(self) -> Result<(), WorkloadError> {
        match self.outcome {
            Some(Ok(())) => {
                Err(WorkloadError::Invalid("it has ended before the faults did".into()))
            }
            Some(failed) => failed,
            None => timeout(WAIT_MAX, self.work).await.unwrap_or_else(|_| {
                Err(WorkloadError::Invalid(format!("its check has not ended within {WAIT_MAX:?}")))
            }),
        }
    }
}

/// The part of a node's answer to a comparison that is judged.
#[derive(serde::Deserialize)]
struct Compared {
    left_out: Vec<String>,
    difference: Option<String>,
}

/// The first row in which the replicas of a group differ, if there is one. It asks until at most `wiped` replicas are left out, or
/// the deadline has passed.
async fn difference(
    nodes: &[NodeAddresses],
    token: &str,
    group: u64,
    (wiped, deadline): (usize, Instant),
) -> Result<Option<String>, String> {
    let (path, mut why) = (format!("/cluster/comparisons/{group}"), String::new());
    for node in nodes.iter().cycle() {
        let request = Authorized { method: "POST", path: &path, token, body: "" };
        let (answer, is_final) = match send(&crate::nodes::admin_url(node.admin), request).await {
            Ok(body) => (serde_json::from_slice(&body).map_err(|it| it.to_string()), false),
            Err(error) => (Err(error.to_string()), !error.is_passing()),
        };
        why = match answer {
            Ok(Compared { difference: None, left_out }) if left_out.len() > wiped => {
                left_out.join("; ")
            }
            Ok(compared) => return Ok(compared.difference),
            Err(error) => error,
        };
        if is_final || Instant::now() > deadline {
            break;
        }
        sleep(10 * PAUSE).await;
    }
    Err(why)
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn verdict_of(lasts: Duration, outcome: Result<(), WorkloadError>) -> String {
        let work = pin!(async {
            sleep(lasts).await;
            outcome
        });
        let mut running = Running { work, outcome: None };
        running.beside(sleep(Duration::from_secs(10))).await;
        format!("{:?}", running.verdict().await)
    }

    #[tokio::test(start_paused = true)]
    async fn a_workload_that_has_stalled_proves_nothing() {
        let mut running = Running { work: pin!(std::future::pending()), outcome: None };
        let doubts = running.idle_groups(&View::default(), [(1, "a".to_owned())].into_iter()).await;
        assert_eq!(doubts, ["the workload has written nothing to a after the faults"]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_workload_passes_only_if_it_outlasts_the_faults_and_ends_in_time() {
        let (early, after, late) = (Duration::from_secs(5), Duration::from_secs(20), 2 * WAIT_MAX);
        let lost = || Err(WorkloadError::Violated("lost".into()));
        assert_eq!(verdict_of(after, Ok(())).await, "Ok(())");
        assert!(verdict_of(early, Ok(())).await.contains("Invalid(\"it has ended before"));
        assert!(verdict_of(late, Ok(())).await.contains("Invalid(\"its check has not ended"));
        for lasts in [early, after] {
            assert_eq!(verdict_of(lasts, lost()).await, "Err(Violated(\"lost\"))");
        }
    }
}
