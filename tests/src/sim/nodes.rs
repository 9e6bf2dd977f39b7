//! The simulator of whole nodes: `polyraft::Node` on one thread, in virtual time, from one seed.
//!
//! ```text
//! seed → workload ─public API→ nodes on ports in memory ←─ faults of network, disks, clocks and actors
//!            └→ checks at every step; then heal everything, and check that the cluster serves
//! ```
//!
//! Clients and operators call only the public API. Faults and checks also reach inside a node.
//!
//! Promise: the same seed gives the same run. A panic that no fault asked for is a failure.
//! Not here: the core alone, which is a hundred times as fast ([`super::core`]); LMDB and QUIC.

mod absence;
mod backup;
mod bootstrap;
mod careless;
mod chronicle;
mod comparisons;
mod damage;
mod disasters;
mod faults;
mod files;
mod filler;
mod lasting;
mod members;
mod network;
mod sabotage;
mod services;
mod sessions;
mod snapshots;
mod stores;
mod topics;
mod waits;
mod world;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, PanicHookInfo, catch_unwind};
use std::sync::Once;

pub use faults::Fault;
use polyraft_core::mutation::Mutation;
use polyraft_service::mutation::Mutation as ServiceMutation;
pub use sabotage::Sabotage;

use crate::harness::linearizability::{Log, Operation};
use crate::harness::memory_node::simulate;

/// What clients, operators and faults do in a run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Workload {
    /// Concurrent clients of fixed groups, under every [`Fault`].
    Faults,
    /// A first start, while files are edited and nodes crash.
    Bootstrap,
    /// Snapshot transfers that are disturbed halfway.
    Snapshots,
    /// Nodes and groups come and go.
    Members,
    /// An operator's mistakes.
    Careless,
    /// Topics: acknowledgements, in-sync replicas, metadata and balancing.
    Topics,
    /// Retries, leaders' duties and feeds.
    Sessions,
    /// Lost quorums, restores and replicas that differ.
    Disasters,
    /// Equal replicas are compared under faults.
    Comparisons,
    /// As `Snapshots`, of groups with state files.
    Files,
    /// Hidden and stale rows, and damage at the log's end.
    Damage,
    /// One node is half broken, and clients are judged meanwhile.
    Lasting,
    /// A node is away while the others write on, or remove it.
    Absence,
    /// Cancelled polls, slow answers, and the first calls after a restart.
    Waits,
    /// Kafka's service and its clients, under short faults and a lasting one.
    Kafka,
    /// The same for a compacted topic.
    Compaction,
    /// The same for transactions.
    Transactions,
    /// The same for etcd's service.
    Etcd,
    /// Backups, restores, recoveries and removals, with a bank and Kafka's consumers.
    Backups,
    /// Restores of a deleted topic, while the cluster is held at an earlier version.
    Held,
}

impl Workload {
    /// All of them.
    pub const ALL: [Self; 20] = [
        Self::Faults,
        Self::Bootstrap,
        Self::Snapshots,
        Self::Members,
        Self::Careless,
        Self::Topics,
        Self::Sessions,
        Self::Disasters,
        Self::Comparisons,
        Self::Files,
        Self::Damage,
        Self::Lasting,
        Self::Absence,
        Self::Waits,
        Self::Kafka,
        Self::Compaction,
        Self::Transactions,
        Self::Etcd,
        Self::Backups,
        Self::Held,
    ];

    /// Its name on the command line.
    pub fn name(self) -> String {
        format!("{self:?}").to_lowercase()
    }
}

/// All that determines a run.
#[derive(Debug, Clone, Copy)]
pub struct Run {
    /// What happens.
    pub workload: Workload,
    /// Decides every choice.
    pub seed: u64,
    /// What is broken on purpose.
    pub sabotage: Option<Sabotage>,
    /// Whether each step is printed.
    pub is_traced: bool,
}

/// The result of a run.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Report {
    /// A hash of what happened, in order, with its time.
    pub hash: u64,
    /// How much happened.
    pub counts: Counts,
    /// Of [`Workload::Faults`]: what clients got and replicas applied, group by group.
    pub histories: Vec<(Log, Vec<Operation>)>,
    /// What went wrong first.
    pub failure: Option<String>,
}

/// How often each thing happened, by name.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Counts(pub BTreeMap<&'static str, u64>);

impl Counts {
    /// Counts `what` `times` more.
    pub fn add(&mut self, what: &'static str, times: u64) {
        *self.0.entry(what).or_default() += times;
    }

    /// Adds another run's.
    pub fn add_all(&mut self, other: &Self) {
        other.0.iter().for_each(|(what, times)| self.add(what, *times));
    }

    /// How often `what` happened.
    pub fn of(&self, what: &str) -> u64 {
        self.0.get(what).copied().unwrap_or(0)
    }
}

impl Run {
    /// A silent run with nothing broken.
    pub fn new(workload: Workload, seed: u64) -> Self {
        Self { workload, seed, sabotage: None, is_traced: false }
    }

    /// Plays it to its end, or to the first failure.
    pub fn play(self) -> Report {
        static HOOK: Once = Once::new();
        HOOK.call_once(|| {
            let usual = std::panic::take_hook();
            std::panic::set_hook(Box::new(move |info| {
                if !PANICS.with_borrow_mut(|panics| note_panic(panics.as_mut(), info)) {
                    usual(info);
                }
            }));
        });
        PANICS.set(Some(Vec::new()));
        Mutation::set(self.sabotage.and_then(Sabotage::mutation));
        ServiceMutation::set(self.sabotage.and_then(Sabotage::service_mutation));
        let play = async {
            match self.workload {
                Workload::Faults => Box::pin(faults::play(self)).await,
                Workload::Bootstrap => Box::pin(bootstrap::play(self)).await,
                Workload::Snapshots | Workload::Files => Box::pin(snapshots::play(self)).await,
                Workload::Members => Box::pin(members::play(self)).await,
                Workload::Careless => Box::pin(careless::play(self)).await,
                Workload::Topics => Box::pin(topics::play(self)).await,
                Workload::Disasters => Box::pin(disasters::play(self)).await,
                Workload::Comparisons => Box::pin(comparisons::play(self)).await,
                Workload::Damage => Box::pin(damage::play(self)).await,
                Workload::Lasting => Box::pin(lasting::play(self)).await,
                Workload::Absence => Box::pin(absence::play(self)).await,
                Workload::Waits => Box::pin(waits::play(self)).await,
                Workload::Kafka => Box::pin(services::play::<services::Kafka>(self)).await,
                Workload::Compaction => {
                    Box::pin(services::play::<services::Compaction>(self)).await
                }
                Workload::Transactions => {
                    Box::pin(services::play::<services::Transactions>(self)).await
                }
                Workload::Etcd => Box::pin(services::play::<services::Etcd>(self)).await,
                Workload::Backups => Box::pin(services::backups::play(self)).await,
                Workload::Held => Box::pin(services::backups::held::play(self)).await,
                Workload::Sessions => Box::pin(sessions::play(self)).await,
            }
        };
        let panicked = |_| Report { failure: Some("a panic".to_owned()), ..Report::default() };
        let report = catch_unwind(AssertUnwindSafe(|| simulate(play))).unwrap_or_else(panicked);
        Mutation::set(None);
        ServiceMutation::set(None);
        polyraft_service::mutation::set_pauses(None);
        let panic = PANICS.take().and_then(|panics| panics.into_iter().next());
        Report { failure: panic.or(report.failure), ..report }
    }

    /// The command that replays it.
    pub fn command(self) -> String {
        format!("{} --workload {}", super::core::rerun(self.seed), self.workload.name())
    }

    fn is(self, sabotage: Sabotage) -> bool {
        self.sabotage == Some(sabotage)
    }
}

thread_local! {
    /// Panics of the run on this thread, or `None` outside of runs.
    static PANICS: RefCell<Option<Vec<String>>> = const { RefCell::new(None) };
}

/// The first panic of the run under way that nobody asked for.
fn first_panic() -> Option<String> {
    PANICS.with_borrow(|panics| panics.as_ref()?.first().cloned())
}

/// Returns whether the panic belongs to a run.
fn note_panic(panics: Option<&mut Vec<String>>, info: &PanicHookInfo<'_>) -> bool {
    let Some(panics) = panics else { return false };
    let text = info.payload_as_str().unwrap_or("of an unknown kind");
    if text != ASKED_TO_PANIC {
        panics.push(format!("panic at {}: {text}", info.location().expect("always known")));
    }
    true
}

/// What an actor says that was told to panic.
const ASKED_TO_PANIC: &str = "killed on request";
