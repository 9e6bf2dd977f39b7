//! The machine and the callers of the workload `sessions`.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use bytes::{Buf, Bytes};
use polyraft::{
    Applied, ApplyContext, ApplyError, FeedError, GroupHandle, LogIndex, Node, NodeId,
    ProposeError, Response, State, StateMachine,
};
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::sim::core::Dice;
use crate::sim::nodes::Counts;
use crate::sim::nodes::world::{CALM, World, first_nodes};

pub const NAME: &str = "tape";
pub const NODES: u64 = 4;
const NAMED_CLIENTS: u64 = 4;

/// A command is a number, and a duty's term or 0. It gets the next position, which is its answer.
pub struct Tape;

fn pair(first: u64, second: u64) -> Bytes {
    [first.to_be_bytes(), second.to_be_bytes()].concat().into()
}

impl StateMachine for Tape {
    fn apply(
        &mut self,
        state: &mut dyn State,
        at: &ApplyContext,
        mut command: &[u8],
    ) -> Result<Response, ApplyError> {
        let (number, term) = (command.get_u64(), command.get_u64());
        assert!(
            term == 0 || term == at.term.get(),
            "a duty of term {term} acts in term {}",
            at.term
        );
        let (key, position) = (number.to_string(), self.query(state, &[])?.get_u64());
        assert!(state.get(key.as_bytes())?.is_none(), "{number} is applied twice");
        state.put(key.as_bytes(), Bytes::new())?;
        state.put(b"next", pair(position + 1, 0))?;
        state.emit(pair(position, number))?;
        match number.is_multiple_of(7) {
            true => Err(ApplyError::reject("a multiple of seven")),
            false => Ok(Response::Accepted(pair(position, number))),
        }
    }

    fn query(&self, state: &dyn State, _: &[u8]) -> Result<Bytes, ApplyError> {
        Ok(state.get(b"next")?.unwrap_or(pair(0, 0)))
    }
}

pub struct Clients {
    pub may_expire: Cell<bool>,
    pub may_lose_frames: Cell<bool>,
    is_over: Cell<bool>,
    numbers: Cell<u64>,
    dice: RefCell<Dice>,
    counts: RefCell<Counts>,
    /// Each running node, and what ends with it.
    nodes: RefCell<BTreeMap<NodeId, (Node, JoinSet<()>)>>,
    /// Each number with a known outcome: its position and entry, or `None` if it took no effect.
    outcomes: RefCell<BTreeMap<u64, Option<(u64, LogIndex)>>>,
    /// What each node's reader has got. It survives the node's crashes.
    feeds: RefCell<BTreeMap<NodeId, Vec<(u64, LogIndex)>>>,
    /// Each writer holds a clone until its last call has ended.
    writers: Rc<()>,
}

impl Clients {
    pub fn start(seed: u64) -> Rc<Self> {
        let (may_expire, may_lose_frames, is_over, numbers) = Default::default();
        let (counts, nodes, outcomes, feeds, writers) = Default::default();
        let dice = RefCell::new(Dice::new(!seed));
        let this = Rc::new(Self {
            may_expire,
            may_lose_frames,
            is_over,
            numbers,
            dice,
            counts,
            nodes,
            outcomes,
            feeds,
            writers,
        });
        (0..NAMED_CLIENTS).for_each(|_| drop(actix::spawn(this.clone().write_in_sessions())));
        this
    }

    /// Starts a writer, a duty and a reader on a node.
    pub fn serve(self: &Rc<Self>, node: Node) {
        let (this, api, mut tasks) = (self.clone(), node.clone(), JoinSet::new());
        tasks.spawn_local(async move {
            api.ready(CALM).await.expect("faults end");
            let group = api.group(NAME).expect("it is ready").with_deadline(CALM);
            tokio::join!(this.write(&group), this.do_duty(&group), this.follow(api.id(), &group));
        });
        self.nodes.borrow_mut().insert(node.id(), (node, tasks));
    }

    pub fn leave(&self, node: NodeId) {
        self.nodes.borrow_mut().remove(&node);
    }

    fn count(&self, what: &'static str) {
        self.counts.borrow_mut().add(what, 1);
    }

    fn random(&self, below: u64) -> u64 {
        self.dice.borrow_mut().below(below)
    }

    /// After a pause; `None` at the end of the run.
    async fn next_number(&self) -> Option<u64> {
        sleep(Duration::from_millis(self.random(400))).await;
        self.numbers.update(|number| number + 1);
        (!self.is_over.get()).then(|| self.numbers.get())
    }

    fn note(&self, number: u64, outcome: &Result<Applied, ProposeError>) {
        let placed = match outcome {
            Ok(Applied { response: Response::Accepted(body), index, .. }) => {
                Some((body.clone().get_u64(), *index))
            }
            Err(error) if error.may_have_committed() => {
                let is_excused = self.may_expire.get() || self.may_lose_frames.get();
                assert!(is_excused, "the runtime gave up on {number}: {error}");
                return self.count("unknown");
            }
            Err(ProposeError::SessionExpired { .. }) => panic!("a node's session was not renewed"),
            _ => None,
        };
        self.count(outcome.as_ref().map_or_else(ProposeError::as_str, |_| "acknowledged"));
        self.outcomes.borrow_mut().insert(number, placed);
    }

    async fn write(&self, group: &GroupHandle) {
        let _writing = self.writers.clone();
        while let Some(number) = self.next_number().await {
            self.note(number, &group.propose(pair(number, 0)).await);
        }
    }

    /// A careless duty: it makes one more proposal after its guard has ended.
    async fn do_duty(&self, group: &GroupHandle) {
        while let Some(leader) = group.lead().await.filter(|_| !self.is_over.get()) {
            self.count("term led");
            let _writing = self.writers.clone();
            while let Some(number) = self.next_number().await {
                let was_held = leader.is_held();
                let outcome = leader.group().propose(pair(number, leader.term().get())).await;
                self.note(number, &outcome);
                if !was_held {
                    assert!(outcome.is_err(), "a duty acts after its guard has ended");
                    break;
                }
            }
        }
    }

    async fn follow(&self, node: NodeId, group: &GroupHandle) {
        let last = self.feeds.borrow_mut().entry(node).or_default().last().map(|it| it.1);
        let mut feed = group.feed(last.unwrap_or(LogIndex::ZERO));
        loop {
            let entry =
                feed.next().await.unwrap_or_else(|error: FeedError| panic!("n{node}: {error}"));
            let mut feeds = self.feeds.borrow_mut();
            let got = feeds.entry(node).or_default();
            for mut change in entry.changes {
                assert_eq!(
                    change.get_u64(),
                    got.len() as u64,
                    "the feed of n{node} is out of step"
                );
                got.push((change.get_u64(), entry.index));
            }
        }
    }

    /// A handle of any node, with a deadline that many calls miss.
    async fn impatient(&self) -> GroupHandle {
        loop {
            sleep(Duration::from_millis(1 + self.random(200))).await;
            let node = NodeId::new(1 + self.random(NODES));
            if let Some(group) = self.nodes.borrow().get(&node).and_then(|it| it.0.group(NAME)) {
                return group.with_deadline(Duration::from_millis(4 << self.random(8)));
            }
        }
    }

    /// Each new session may expire the others.
    async fn write_in_sessions(self: Rc<Self>) {
        let _writing = self.writers.clone();
        while let Some(name) = self.next_number().await.map(|number| number.to_string()) {
            while self.impatient().await.open_session(&name).await.is_err() {}
            while let Some(number) = self.next_number().await.filter(|_| self.random(5) > 0) {
                if !self.insist(&name, number).await {
                    assert!(self.may_expire.get(), "session {name} is lost");
                    self.count("expired");
                    break;
                }
            }
        }
    }

    /// Repeats a proposal until it has an answer; false if its session has expired.
    async fn insist(&self, name: &str, number: u64) -> bool {
        let mut has_timed_out = false;
        loop {
            match self.impatient().await.with_session(name, number).propose(pair(number, 0)).await {
                Err(ProposeError::SessionExpired { .. }) => return false,
                Err(ProposeError::TimedOut { .. }) => has_timed_out = true,
                Err(ProposeError::OlderCluster { .. }) => {} // Its node is starting.
                Err(error) => assert!(error.is_retryable(), "{number}: {error}"),
                applied => {
                    self.counts.borrow_mut().add("timed out", has_timed_out.into());
                    self.note(number, &applied);
                    return true;
                }
            }
        }
    }

    /// Ends the calls, and compares their outcomes with every feed.
    pub async fn finish(&self, world: &mut World) -> Counts {
        self.is_over.set(true);
        let calm = 2 * CALM.as_millis() as u64;
        let has_ended = world.wait_for(calm, |_| Rc::strong_count(&self.writers) == 1).await;
        assert!(has_ended, "a call does not end\n{}", world.describe());
        let group = world.cluster.node(1).api.group(NAME).expect("it has a replica");
        let len = loop {
            world.pass(100).await;
            if let Ok(mut next) = group.read("").await {
                break next.get_u64() as usize;
            }
        };
        let has_all = |node| self.feeds.borrow().get(&node).is_some_and(|got| got.len() >= len);
        assert!(
            world.wait_for(calm, |_| first_nodes(NODES).all(has_all)).await,
            "a feed stands still"
        );
        self.nodes.take();
        for (node, got) in self.feeds.take() {
            world.note("feed", || format!("{got:?}"));
            let found: BTreeMap<_, _> =
                (0..).zip(got).map(|(at, (number, index))| (number, (at, index))).collect();
            for (number, placed) in self.outcomes.borrow().iter() {
                assert_eq!(found.get(number), placed.as_ref(), "{number} in the feed of n{node}");
            }
        }
        self.counts.take()
    }
}
