//! Clients: writes and reads through `GroupHandle`, from every node.
//!
//! Some calls get a deadline that outlasts all faults, and their client goes on without them. If such a call ends by the
//! caller's own timer, the node has forgotten it, unless it was forwarded: that frame may be lost.
//! A state machine's rejection counts as refused: it leaves no trace.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use polyraft::{Applied, GroupHandle, GroupId, Node, NodeId, Priority, ProposeError, ReadError};
use tokio::time::{Instant, timeout};

use super::judge::SharedJudge;
use super::witness::{History, answer, command, query};
use crate::harness::linearizability::{Heard, Write};
use crate::harness::memory_node::MemoryNode;
use crate::sim::core::Dice;
use crate::sim::nodes::Sabotage;

/// Time beyond a proposal's deadline after which `GroupHandle` stops waiting for the node.
const ANSWER_GRACE: Duration = Duration::from_millis(50);
/// A deadline that outlasts all faults.
const LONG_DEADLINE: Duration = Duration::from_secs(25);
/// Longest pause between two questions of a client.
const THINKING_US: u64 = 80_000;

/// The nodes that run, for those who ask them.
#[derive(Default)]
pub struct Running(Mutex<BTreeMap<NodeId, Node>>);

impl Running {
    /// A node runs now, or does not any more.
    pub fn set(&self, node: NodeId, api: Option<Node>) {
        let mut nodes = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        match api {
            Some(api) => nodes.insert(node, api),
            None => nodes.remove(&node),
        };
    }

    /// Every node that runs.
    pub fn all(&self) -> Vec<Node> {
        let nodes = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        nodes.values().cloned().collect()
    }
}

/// What a client asks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Ask {
    /// A write.
    Write,
    /// A linearizable read.
    Read,
    /// A read of whatever one replica has.
    StaleRead,
}

/// Asks on behalf of clients.
#[derive(Clone)]
pub struct Asker {
    /// The nodes.
    pub running: Arc<Running>,
    /// Hears everything.
    pub judge: Arc<SharedJudge>,
    /// How long a client waits.
    pub deadline: Duration,
    /// Whether reads skip what makes them linearizable.
    pub sabotage: Option<Sabotage>,
}

impl Asker {
    /// Asks until told to stop.
    pub async fn work(self, groups: u64, mut dice: Dice, stop: tokio::sync::watch::Receiver<bool>) {
        while !*stop.borrow() {
            tokio::time::sleep(Duration::from_micros(dice.below(THINKING_US))).await;
            let group = GroupId::new(1 + dice.below(groups));
            let ask = dice.pick(&[Ask::Write, Ask::Write, Ask::Write, Ask::Read, Ask::Read]);
            let ask = if dice.per_mille(100) { Ask::StaleRead } else { ask };
            let nodes = self.running.all();
            if nodes.is_empty() {
                continue;
            }
            let node = dice.below(nodes.len() as u64) as usize;
            let is_done = self.ask(&nodes[node], group, ask).await;
            if is_done && ask == Ask::Write && dice.per_mille(250) {
                self.ask(&nodes[node], group, Ask::StaleRead).await;
            }
        }
    }

    /// Asks one question on one node; returns whether it was done within the deadline.
    pub async fn ask(&self, node: &Node, group: GroupId, ask: Ask) -> bool {
        let Some(group) = node.group_by_id(group) else { return false };
        let (asker, node) = (self.clone(), node.id());
        let call = actix::spawn(async move {
            match ask {
                Ask::StaleRead => asker.read_stale(node, &group).await,
                _ => asker.call(node, &group, ask == Ask::Write).await,
            }
        });
        matches!(timeout(self.deadline + ANSWER_GRACE, call).await, Ok(Ok(Heard::Done { .. })))
    }

    /// A write or a linearizable read, which become part of the history.
    async fn call(&self, node: NodeId, handle: &GroupHandle, writes: bool) -> Heard {
        let (group, began, before) = (handle.id(), Instant::now(), handle.status());
        let (number, key) = self.judge.lock().began(group, node, writes);
        let deadline = if number % 2 == 0 { LONG_DEADLINE } else { self.deadline };
        let priority = Priority::ALL[number as usize % Priority::ALL.len()];
        let handle = handle.with_deadline(deadline).with_priority(priority);
        let heard = if writes {
            heard_of_write(handle.propose(command(Write { number, key })).await)
        } else if self.sabotage == Some(Sabotage::UnconfirmedReads) {
            heard_of_read(&self.judge, node, group, handle.read_stale(query(key)).await)
        } else {
            heard_of_read(&self.judge, node, group, handle.read(query(key)).await)
        };
        let (mut judge, took) = (self.judge.lock(), began.elapsed());
        // Half of the deadline goes into waiting for the asked replica; then it may lack the write.
        if let Heard::Done { at, .. } = heard
            && writes
            && took < self.deadline / 2
        {
            judge.acknowledged_by(node, group, at, began);
        }
        let has_led = before.leader == Some(node) && before.term == handle.status().term;
        if took >= LONG_DEADLINE && (has_led || !writes) {
            judge.blame("every call is answered", format!("n{node} g{group}: operation {number}"));
        } else if took > self.deadline + ANSWER_GRACE {
            judge.chronicle.count("answered late");
        }
        judge.ended(group, number, heard);
        heard
    }

    async fn read_stale(&self, node: NodeId, handle: &GroupHandle) -> Heard {
        let (group, began) = (handle.id(), Instant::now());
        let own = self.judge.lock().acknowledged(node, group);
        let heard = heard_of_read(&self.judge, node, group, handle.read_stale(query(0)).await);
        if let Heard::Done { at, .. } = heard {
            self.judge.lock().read_here(node, group, (own, at), began);
        }
        self.judge.lock().chronicle.count("stale reads");
        heard
    }
}

/// What a replica has applied, if it answers.
pub async fn history(node: &MemoryNode, group: GroupId) -> Option<History> {
    answer(&node.group(group).read_stale(query(0)).await.ok()?).map(|(_, history)| history)
}

fn heard_of_write(outcome: Result<Applied, ProposeError>) -> Heard {
    match outcome {
        Ok(Applied { index, sub_index, response, .. }) => match response.body()[..].try_into() {
            Ok(value) if response.is_accepted() => {
                Heard::Done { at: (index.get(), sub_index), value: u64::from_be_bytes(value) }
            }
            _ => Heard::Refused,
        },
        Err(error) if error.may_have_committed() => Heard::Unknown,
        Err(_) => Heard::Refused,
    }
}

/// A read without an answer changed nothing: it counts as refused.
fn heard_of_read(
    judge: &SharedJudge,
    node: NodeId,
    group: GroupId,
    outcome: Result<Bytes, ReadError>,
) -> Heard {
    let Ok(bytes) = outcome else { return Heard::Refused };
    let (value, history) = answer(&bytes).expect("a witness answers so");
    judge.lock().answered_from(node, group, history);
    Heard::Done { at: history.last, value }
}
