//! Compactor: compacts the keyspaces that this node leads, if the settings ask for it, and frees what is compacted.
//!
//! ```text
//! Keyspace (state machine) ─→ Vitals ←─polls─ Compactor ─Compact, Sweep→ group
//! ```
//!
//! Every replica's node notes when revisions were current, so a new leader goes on without delay. A restart forgets that:
//! the node then keeps history for the whole time again.
//!
//! Promise: sweeps take at most half of a keyspace's time, and at most [`PROPOSALS_MAX`] entries are under way.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use polyraft::{GroupHandle, Node, Role};
use prost::Message;
use tokio::sync::Semaphore;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{Instant, MissedTickBehavior, interval, sleep};

use super::lessor::Lessor;
use crate::auto_compaction::AutoCompaction;
use crate::keyspace::spaces::space_of;
use crate::limits::limits_in;
use crate::messages::etcdserverpb::CompactionRequest;
use crate::messages::keyspace::command::Kind as CommandKind;
use crate::messages::keyspace::{Command, Limits, Sweep};
use crate::mvcc::Vitals;
use crate::mvcc::auth::ROOT;

/// The name by which log filters know this module.
const LOG_TARGET: &str = "polyraft_server::etcd::compactor";

/// Between two polls.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Entries under way, of all keyspaces together.
const PROPOSALS_MAX: usize = 4;
/// Sweeps in one entry, while writers add more than is freed.
const SWEEPS_MAX: usize = 16;
/// Between two polls of a flush that is under way.
const FLUSH_PAUSE: Duration = Duration::from_millis(5);
/// History is compacted in steps of this part of what is kept.
const STEPS: u32 = 10;

/// The settings, and the keyspaces that have work left.
pub struct Compactor {
    default: AutoCompaction,
    by_keyspace: BTreeMap<String, AutoCompaction>,
    open: BTreeMap<String, Open>,
    turns: Arc<Semaphore>,
    tasks: JoinSet<()>,
}

/// A keyspace with garbage, or with history that may become due.
#[derive(Default)]
struct Open {
    vitals: Weak<Vitals>,
    samples: Samples,
    compacting: Option<AbortHandle>,
    sweeping: Option<AbortHandle>,
}

/// Revisions, each with a time at which it was current; the oldest first.
#[derive(Default)]
struct Samples(VecDeque<(Instant, i64)>);

impl Samples {
    /// The revision to compact to, if one is due. `history` is the oldest and the newest revision at `now`.
    fn due(&mut self, rule: AutoCompaction, history: (i64, i64), now: Instant) -> Option<i64> {
        let (oldest, newest) = history;
        let revision = match rule {
            AutoCompaction::Off => return None,
            AutoCompaction::Revisions(count) => {
                let revision = newest - i64::from(count);
                (revision - oldest >= i64::from(count / STEPS)).then_some(revision)?
            }
            AutoCompaction::Age(age) => {
                if self.0.back().is_none_or(|(at, last)| *last < newest && now - *at >= age / STEPS)
                {
                    self.0.push_back((now, newest));
                }
                let expired = self.0.iter().take_while(|(at, _)| now - *at >= age).count();
                self.0.drain(..expired.checked_sub(1)?);
                self.0.front()?.1
            }
        };
        (revision > oldest).then_some(revision)
    }
}

impl Compactor {
    /// With the setting for all keyspaces, and those of single ones.
    pub fn new(default: AutoCompaction, by_keyspace: BTreeMap<String, AutoCompaction>) -> Self {
        let turns = Arc::new(Semaphore::new(PROPOSALS_MAX));
        Self { default, by_keyspace, open: BTreeMap::new(), turns, tasks: JoinSet::new() }
    }

    /// Works on the keyspaces that `lessor` has made, until it is dropped.
    pub async fn run(mut self, node: Node, lessor: Arc<Lessor>) {
        let (mut polls, mut seen) = (interval(POLL_INTERVAL), None);
        polls.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            polls.tick().await;
            while self.tasks.try_join_next().is_some() {}
            let changes = node.changes();
            if seen.replace(changes) != Some(changes) {
                self.find_open(&lessor);
            }
            self.poll(&node);
        }
    }

    fn find_open(&mut self, lessor: &Lessor) {
        let has_rules = self.default != AutoCompaction::Off || !self.by_keyspace.is_empty();
        let has_history = |(oldest, newest)| has_rules && oldest < newest;
        let mut before = std::mem::take(&mut self.open);
        for (name, vitals) in lessor.which(|it| it.has_garbage() || has_history(it.history())) {
            let vitals = Arc::downgrade(&vitals);
            // Another machine may belong to another keyspace of the same name.
            let known = before.remove(&name).filter(|open| open.vitals.ptr_eq(&vitals));
            self.open.insert(name, known.unwrap_or(Open { vitals, ..Open::default() }));
        }
    }

    fn poll(&mut self, node: &Node) {
        let is_idle =
            |task: &Option<AbortHandle>| task.as_ref().is_none_or(AbortHandle::is_finished);
        for (name, open) in &mut self.open {
            let Some(vitals) = open.vitals.upgrade() else { continue };
            let rule = self.by_keyspace.get(name).copied().unwrap_or(self.default);
            let due = open.samples.due(rule, vitals.history(), Instant::now());
            let led = || node.group(name).filter(leads);
            if let Some(revision) = due.filter(|_| is_idle(&open.compacting))
                && let Some(group) = led()
            {
                let limits = limits_in(space_of(node), node.cluster_version(), 0);
                open.compacting =
                    Some(self.tasks.spawn(compact(group, revision, limits, self.turns.clone())));
            }
            if vitals.has_garbage()
                && is_idle(&open.sweeping)
                && let Some(group) = led()
            {
                open.sweeping = Some(self.tasks.spawn(sweep(group, vitals, self.turns.clone())));
            }
        }
    }
}

fn leads(group: &GroupHandle) -> bool {
    group.status().role == Role::Leader
}

/// A keyspace with authentication always has the user root.
fn as_root(kind: CommandKind, limits: Option<Limits>) -> Bytes {
    let command =
        Command { kind: Some(kind), certified_user: ROOT.to_owned(), limits, ..Command::default() };
    command.encode_to_vec().into()
}

async fn compact(group: GroupHandle, revision: i64, limits: Option<Limits>, turns: Arc<Semaphore>) {
    let _turn = turns.acquire().await;
    let request = CompactionRequest { revision, physical: false };
    if let Err(error) = group.propose(as_root(CommandKind::Compact(request), limits)).await {
        tracing::debug!(target: LOG_TARGET, %error, "a keyspace is compacted at the next poll");
    }
}

/// Leaves the keyspace as much time as the sweep took that `began` then. One that `may_wait` also waits for a flush: to free
/// rows takes far longer on the disk than in memory, and a full buffer would hold up the keyspace's writes.
pub(crate) async fn pause_after_sweep(group: &GroupHandle, began: Instant, may_wait: bool) {
    sleep(began.elapsed()).await;
    while may_wait && group.is_flushing() && began.elapsed() < POLL_INTERVAL {
        sleep(FLUSH_PAUSE).await;
    }
}

/// Frees garbage until there is none, or this node leads no more.
async fn sweep(group: GroupHandle, vitals: Arc<Vitals>, turns: Arc<Semaphore>) {
    let (command, mut sweeps) = (as_root(CommandKind::Sweep(Sweep {}), None), 1);
    let mut bytes = vitals.bytes();
    while vitals.has_garbage() && leads(&group) {
        let (turn, began) = (turns.acquire().await, Instant::now());
        if let Err(error) = group.propose_batch(vec![command.clone(); sweeps]).await {
            return tracing::debug!(target: LOG_TARGET, %error, "a keyspace is swept at the next poll");
        }
        drop(turn);
        pause_after_sweep(&group, began, sweeps == 1).await;
        let has_grown = std::mem::replace(&mut bytes, vitals.bytes()) < bytes;
        sweeps = if has_grown { 2 * sweeps } else { sweeps - 1 }.clamp(1, SWEEPS_MAX);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_revision_is_kept_for_as_long_as_asked_after_it_was_current() {
        let (mut samples, start) = (Samples::default(), Instant::now());
        let (rule, mut oldest) = (AutoCompaction::Age(Duration::from_secs(100)), 1);
        // One revision a second, until revision 500.
        for second in 1..=700 {
            let (now, newest) = (start + Duration::from_secs(second), second.min(500) as i64);
            oldest = samples.due(rule, (oldest, newest), now).unwrap_or(oldest);
            let current_then = (second as i64 - 100).clamp(1, 500);
            assert!((current_then - 10..=current_then).contains(&oldest), "{oldest} at {second} s");
            assert!(samples.0.len() <= STEPS as usize + 1);
        }
        assert_eq!(oldest, 500, "an idle keyspace ends without history");
    }

    #[test]
    fn revisions_are_compacted_in_steps() {
        let due = |count, history| {
            Samples::default().due(AutoCompaction::Revisions(count), history, Instant::now())
        };
        assert_eq!([(1, 50), (1, 110), (1, 111)].map(|it| due(100, it)), [None, None, Some(11)]);
        assert_eq!([(7, 7), (7, 8)].map(|it| due(0, it)), [None, Some(8)]);
    }
}
