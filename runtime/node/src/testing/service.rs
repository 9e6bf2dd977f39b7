//! Service simulation: a user's machines, duties and clients on three nodes, with an invariant across groups.
//!
//! ```text
//! set_up → work, under faults and with a backup → check → restore of that backup → check
//! ```

use std::cell::Cell;
use std::collections::BTreeSet;
use std::error::Error;
use std::future::poll_fn;
use std::ops::Range;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use polyraft_actors::runtime::entropy::{Entropy, SeededEntropy};
use tempfile::TempDir;
use tokio::time::sleep;

use super::call::catch_panic;
use super::failure::Failure;
use super::faults::{Faults, Summary};
use super::recording::Recorder;
use super::simulation::Simulation;
use crate::backup::{Backup, BackupOptions, RestoreOptions, transfer};
use crate::{GroupId, GroupRecord, GroupSpec, Node, REGISTRY_GROUP, StateMachine, with_causes};

/// The backup begins after up to this many entries of the workload.
const ENTRIES_BEFORE_BACKUP: u64 = 40;
/// Between two checks of that number.
const POLL: Duration = Duration::from_millis(10);
/// Before duties or a backup that have failed begin again.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// A service as a [`ServiceSimulation`] runs it. Implement its methods as `async fn`.
///
/// Every seed has a new cluster but the same value, so keep no state of a run in it. The node that `set_up`, `work` and `check` get
/// never crashes. Its calls fail as in production: a fault can outlast their deadline, or leave too few replicas in sync.
pub trait Service: Send + Sync + 'static {
    /// Makes the machine of a group, as the factory of [`Node::start`] does. Machines must share no data.
    fn machine(&self, group: &GroupSpec) -> Box<dyn StateMachine>;

    /// What the service does in the background on each node, such as [`TopicHandle::lead`](crate::TopicHandle::lead). Default: nothing.
    ///
    /// It begins at each start of a node, and is dropped when that crashes; tasks that it spawns are not. After an error it begins
    /// again, as a process would under a supervisor. A panic fails the test.
    fn duties(&self, node: Node) -> impl Future<Output = Result<(), Box<dyn Error>>> {
        drop(node);
        async { Ok(()) }
    }

    /// Creates the groups and their first data, without faults. The invariant must hold from then on.
    fn set_up(&self, node: Node) -> impl Future<Output = Result<(), Box<dyn Error>>>;

    /// The clients. Faults come until it ends, and follow its entries.
    fn work(&self, node: Node) -> impl Future<Output = Result<(), Box<dyn Error>>>;

    /// Checks the invariant, without faults: after the work, and after the restore of a backup from any moment of it. Duties go on
    /// meanwhile, so it may have to wait for them.
    fn check(&self, node: Node) -> impl Future<Output = Result<(), Box<dyn Error>>>;
}

/// Runs a whole [`Service`] under the faults and comparisons of a [`Simulation`], and through a backup and its restore.
///
/// The crate's `docs/testing.md` has an example. Backups go to a temporary folder.
#[must_use = "nothing is tested before `run`"]
#[non_exhaustive]
pub struct ServiceSimulation<S> {
    service: Arc<S>,
    simulation: Simulation,
}

impl<S: Service> ServiceSimulation<S> {
    /// With the defaults of a [`Simulation`].
    pub fn new(service: S) -> Self {
        let service = Arc::new(service);
        let factory = service.clone();
        let simulation = Simulation::with_factory(Arc::new(move |group| factory.machine(group)));
        Self { service, simulation }
    }

    /// As [`Simulation::seeds`].
    pub fn seeds(self, seeds: Range<u64>) -> Self {
        Self { simulation: self.simulation.seeds(seeds), ..self }
    }

    /// As [`Simulation::time_limit`], for each step of a seed.
    pub fn time_limit(self, time_limit: Duration) -> Self {
        Self { simulation: self.simulation.time_limit(time_limit), ..self }
    }

    /// As [`Simulation::ignore_queries`].
    pub fn ignore_queries(self) -> Self {
        Self { simulation: self.simulation.ignore_queries(), ..self }
    }

    /// Runs the service once per seed. Takes at least a second of real time.
    ///
    /// # Panics
    /// With the report, where [`Self::try_run`] returns an error.
    #[track_caller]
    pub fn run(&self) {
        if let Err(failure) = self.try_run() {
            panic!("{failure}");
        }
    }

    /// As [`Self::run`], but returns the result.
    ///
    /// # Errors
    /// As for [`Simulation::try_run`]. Also the first seed in which the set-up, a check or the restore fails, or a duty panics.
    pub fn try_run(&self) -> Result<Summary, Failure> {
        self.simulation.each_seed(async |seed, recorder, summary| {
            transfer::block_in_place();
            let is_done = Cell::new(false);
            let mut faults =
                Faults::new(seed, self.simulation.factory(), recorder, &is_done, summary);
            let (service, for_duties) = (self.service.clone(), recorder.clone());
            faults.duties = Some(Box::new(move |node| {
                Box::pin(keep_duties(service.clone(), node, for_duties.clone()))
            }));
            let result = self.play(seed, &mut faults, recorder, &is_done).await;
            // A duty may have panicked after the last step.
            let result = result.and_then(|()| recorder.lock().failure.clone().map_or(Ok(()), Err));
            let result = result.map_err(|report| recorder.explain(report));
            faults.stop().await;
            result
        })
    }

    async fn play(
        &self,
        seed: u64,
        faults: &mut Faults<'_>,
        recorder: &Recorder,
        is_done: &Cell<bool>,
    ) -> Result<(), String> {
        let (simulation, service) = (&self.simulation, &self.service);
        faults.start_nodes();
        faults.until_ready().await?;
        let node = faults.client();
        simulation.bounded("the set-up", service.set_up(node.clone()), recorder).await?;

        let due =
            recorder.lock().entries + SeededEntropy::new(!seed).next_u64() % ENTRIES_BEFORE_BACKUP;
        let work = async {
            let result =
                simulation.bounded("the workload", service.work(node.clone()), recorder).await;
            is_done.set(true);
            result
        };
        let save = async {
            while !is_done.get() {
                if recorder.lock().entries < due {
                    sleep(POLL).await;
                } else if let Ok(backup) = back_up(&node).await {
                    return (!is_done.get()).then_some(backup);
                } else {
                    sleep(RETRY_PAUSE).await;
                }
            }
            None
        };
        let (worked, saved, ()) = tokio::join!(work, save, faults.inject());
        worked?;
        faults.until_ready().await?;
        simulation.bounded("the check", service.check(node.clone()), recorder).await?;
        faults.catch_up().await?;

        // A restore leaves other groups as they are, so they would be of another moment.
        let saved = saved.filter(|(_, backup)| has_all_groups(backup, &node));
        faults.summary.restores_of_running_work += u64::from(saved.is_some());
        let (_folder, saved) = match saved {
            Some(saved) => saved,
            None => simulation.bounded("the backup", back_up(&node), recorder).await?,
        };
        let options = RestoreOptions { replace: true, ..RestoreOptions::default() };
        let restore = async { Ok(node.restore(&saved.dir, options).await?) };
        simulation.bounded("the restore", restore, recorder).await?;
        simulation
            .bounded("the check after a restore", service.check(node.clone()), recorder)
            .await?;
        faults.catch_up().await
    }
}

/// A backup that is whole and of one moment, with the folder that holds it.
async fn back_up(node: &Node) -> Result<(TempDir, Backup), Box<dyn Error>> {
    let folder = TempDir::new()?;
    let backup = node.backup(&folder, BackupOptions::default()).await?;
    match backup.manifest.is_complete() && backup.manifest.is_of_one_moment() {
        true => Ok((folder, backup)),
        false => Err("it lacks groups, or is not of one moment".into()),
    }
}

fn has_all_groups(backup: &Backup, node: &Node) -> bool {
    let saved = BTreeSet::from_iter(backup.manifest.groups.iter().map(|group| &group.name));
    let is_saved = |(id, group): (&GroupId, &GroupRecord)| {
        *id == REGISTRY_GROUP || group.is_removed || saved.contains(&group.name)
    };
    node.metadata().groups().iter().all(is_saved)
}

/// Runs a node's duties until they end without an error. A panic ends the test.
async fn keep_duties(service: Arc<impl Service>, node: Node, recorder: Arc<Recorder>) {
    let id = node.id();
    let mut repeated = pin!(async {
        while let Err(error) = service.duties(node.clone()).await {
            let why = format!("the duties of node {id} have failed: {}", with_causes(&*error));
            recorder.lock().duty_error = Some(why);
            sleep(RETRY_PAUSE).await;
        }
    });
    poll_fn(|cx| {
        let polled = catch_panic(|| repeated.as_mut().poll(cx));
        node.duty_panic().get().cloned().map_or(polled, Err).unwrap_or_else(|panic| {
            recorder.fail(format!("the duties of node {id} {panic}"));
            Poll::Ready(())
        })
    })
    .await;
}
