//! What the clients of a service share: dice, the phase of the run, and how far each has got.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use polyraft::NodeId;
use tokio::time::sleep;

use crate::sim::core::Dice;
use crate::sim::nodes::chronicle::Chronicle;
use crate::sim::nodes::{Report, Run};

/// How long a client waits for an answer.
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(4);
/// Before it tries again.
pub const RETRY_PAUSE: Duration = Duration::from_millis(100);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Phase {
    Calm,
    /// Some requests are held up until their clients have given up.
    Turbulent,
    /// Clients begin nothing new.
    Ending,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Client {
    pub role: &'static str,
    pub number: u8,
    /// The only node that it calls, if it keeps to one.
    pub home: Option<NodeId>,
    /// Whether each of its steps adds data.
    pub writes: bool,
}

pub struct Clients {
    pub seed: u64,
    nodes: u64,
    /// One way, between a client and a node.
    pub latency: Duration,
    dice: RefCell<Dice>,
    phase: Cell<Phase>,
    steps: RefCell<BTreeMap<Client, u64>>,
    running: Cell<usize>,
    chronicle: RefCell<Chronicle>,
}

impl Clients {
    pub fn new(run: Run, nodes: u64) -> Rc<Self> {
        let mut dice = Dice::new(!run.seed);
        Rc::new(Self {
            seed: run.seed,
            nodes,
            latency: Duration::from_millis(dice.pick(&[1, 5, 15])),
            dice: RefCell::new(dice),
            phase: Cell::new(Phase::Calm),
            steps: RefCell::default(),
            running: Cell::new(0),
            chronicle: RefCell::new(Chronicle::new(run.is_traced)),
        })
    }

    pub fn below(&self, end: u64) -> u64 {
        self.dice.borrow_mut().below(end)
    }

    pub fn nodes(&self) -> impl Iterator<Item = NodeId> + use<> {
        (1..=self.nodes).map(NodeId::new)
    }

    pub fn any_node(&self) -> NodeId {
        NodeId::new(1 + self.below(self.nodes))
    }

    pub fn node_after(&self, node: NodeId) -> NodeId {
        NodeId::new(node.get() % self.nodes + 1)
    }

    /// For how long the network holds the next request back, beside its latency.
    pub fn hold_up(&self) -> Duration {
        if self.phase.get() != Phase::Turbulent || self.below(100) > 0 {
            return Duration::ZERO;
        }
        self.note("held up", String::new);
        REQUEST_TIMEOUT + Duration::from_millis(self.below(5_000))
    }

    /// Waits for half of this on average.
    pub async fn pause_up_to(&self, millis: u64) {
        sleep(Duration::from_millis(1 + self.below(millis))).await;
    }

    pub fn set_phase(&self, phase: Phase) {
        self.phase.set(phase);
    }

    pub fn is_turbulent(&self) -> bool {
        self.phase.get() == Phase::Turbulent
    }

    pub fn is_ending(&self) -> bool {
        self.phase.get() == Phase::Ending
    }

    /// Runs a client whose progress is judged, and whose end is waited for.
    pub fn spawn(self: &Rc<Self>, client: Client, work: impl Future<Output = ()> + 'static) {
        self.steps.borrow_mut().insert(client, 0);
        self.spawn_unjudged(work);
    }

    /// The same for one that need not get ahead.
    pub fn spawn_unjudged(self: &Rc<Self>, work: impl Future<Output = ()> + 'static) {
        self.running.update(|running| running + 1);
        let clients = self.clone();
        actix::spawn(async move {
            work.await;
            clients.running.update(|running| running - 1);
        });
    }

    pub fn have_ended(&self) -> bool {
        self.running.get() == 0
    }

    /// A client has got ahead.
    pub fn step(&self, client: Client, text: impl FnOnce() -> String) {
        *self.steps.borrow_mut().entry(client).or_default() += 1;
        let what = if client.writes { "acknowledged" } else { client.role };
        self.note(what, || format!("{} {}: {}", client.role, client.number, text()));
    }

    pub fn steps(&self) -> BTreeMap<Client, u64> {
        self.steps.borrow().clone()
    }

    /// Counts and traces an event.
    pub fn note(&self, what: &'static str, text: impl FnOnce() -> String) {
        let mut chronicle = self.chronicle.borrow_mut();
        chronicle.count(what);
        chronicle.note(what, || format!("{what}: {}", text()));
    }

    pub fn add_to(&self, mut report: Report) -> Report {
        let chronicle = self.chronicle.borrow();
        report.counts.add_all(chronicle.counts());
        Report { hash: report.hash ^ chronicle.hash(), ..report }
    }
}
