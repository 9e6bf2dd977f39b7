//! Lessor: ends the leases of the keyspaces that this node leads, and counts keyspaces that have reached their quota.
//!
//! ```text
//! Keyspace (state machine) ─→ Vitals ←─due─ Lessor ─Expire→ group
//! ```
//!
//! A lease ends by an entry of the log, as everything else: see [`crate::mvcc::Leases`] for who counts its time.
//!
//! Promise: a keep-alive that has reached the leader in time counts, however long it waits there. Time in which the
//! process was stalled does not count.

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::{Duration, Instant};

use polyraft::{GroupHandle, GroupId, Node, Role};
use prost::Message;
use tokio::task::{JoinHandle, JoinSet};
use tonic::Status;

use crate::keyspace::deletions;
use crate::keyspace::handle::{KeyspaceHandle, Source};
use crate::keyspace::spaces::space_of;
use crate::limits::statuses;
use crate::messages::keyspace::command::Kind as CommandKind;
use crate::messages::keyspace::query::Kind as QueryKind;
use crate::messages::keyspace::{Command, Expire, Position, Space};
use crate::mvcc::{Keyspace, SpaceNow, TermNow, Vitals, now};
use crate::routing::keyspaces::Keyspaces;

/// The name by which log filters know this module.
const LOG_TARGET: &str = "polyraft_server::etcd::lessor";

/// Between two polls, as in etcd: a lease may expire this much too late.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// A poll that comes this long after the one before was held up, and so were the keep-alives on the same threads.
const STALLED_AFTER: Duration = Duration::from_millis(750);
/// A keyspace is nearly full from this share of its quota on.
const NEARLY_FULL_PERCENT: u64 = 80;
/// Leases that one entry ends.
const EXPIRED_MAX: usize = 100;

/// The leases and sizes of a node's keyspaces.
#[derive(Debug, Default)]
pub struct Lessor {
    keyspaces: Mutex<BTreeMap<String, Weak<Vitals>>>,
    space: Arc<SpaceNow>,
}

impl Lessor {
    /// The state machine of the keyspace `name`.
    pub fn keyspace(&self, name: &str) -> Keyspace {
        let vitals = Arc::new(Vitals::on(self.space.clone()));
        let mut all = self.keyspaces.lock().unwrap_or_else(PoisonError::into_inner);
        all.insert(name.to_owned(), Arc::downgrade(&vitals));
        Keyspace::new(vitals)
    }

    /// Ends leases until it is dropped. `quota` is that of each keyspace in bytes; 0 is none.
    pub async fn run(&self, node: Node, quota: u64) {
        self.run_for(&Keyspaces::new(node, BTreeMap::new()).with_quota(quota)).await;
    }

    /// The same, within the shares that the clients of `keyspaces` have.
    pub async fn run_for(&self, keyspaces: &Keyspaces) {
        let (node, quota) = (keyspaces.node(), keyspaces.quota);
        // One at a time for each keyspace: it must know what the one before has left of the disk.
        let mut expiring = HashMap::<GroupId, JoinHandle<()>>::new();
        let mut interval = tokio::time::interval(POLL_INTERVAL);
        interval.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let (mut seen, mut leased, mut polled) = (None, Vec::new(), now());
        let asked = node.clone();
        let space_now: Arc<dyn Fn() -> Space + Send + Sync> = Arc::new(move || space_of(&asked));
        self.space.get_or_init(|| Arc::downgrade(&space_now));
        loop {
            interval.tick().await;
            let gap = now() - std::mem::replace(&mut polled, now());
            let changes = node.changes();
            // No lease and no key comes or goes while nothing is committed.
            if seen.replace(changes) != Some(changes) {
                leased = self.leased(node);
                self.report_full(node, quota);
                let kept = self.which(|_| true).into_iter().map(|(_, vitals)| vitals.history());
                let longest = kept.map(|(oldest, newest)| newest - oldest).max().unwrap_or(0);
                metrics::gauge!("polyraft_history_revisions").set(longest as f64);
            }
            let (mut led, mut overdue, space) = (0, Duration::ZERO, space_now());
            expiring.retain(|_, task| !task.is_finished());
            let are_led = |leased: &&Leased| leased.group.status().role == Role::Leader;
            for Leased { group, vitals, .. } in leased.iter().filter(are_led) {
                led += vitals.leases.count();
                if gap > STALLED_AFTER {
                    vitals.leases.postpone(gap);
                }
                let (term, now) = (group.status().term.get(), now());
                if vitals.leases.has_due(term, now) && !deletions::is_nearly_full(space) {
                    expiring.entry(group.id()).or_insert_with(|| {
                        let ended =
                            expire(keyspaces.own(group.clone()), vitals.clone(), (term, now));
                        tokio::spawn(async move {
                            if let Err(status) = ended.await {
                                tracing::debug!(target: LOG_TARGET, %status, "leases are ended at the next poll");
                            }
                        })
                    });
                }
                overdue = overdue.max(vitals.leases.overdue(now));
            }
            metrics::gauge!("polyraft_leases").set(led as f64);
            metrics::gauge!("polyraft_lease_overdue_seconds").set(overdue.as_secs_f64());
        }
    }

    /// The keyspaces on this node that have leases, which know from now on in which term they are led.
    fn leased(&self, node: &Node) -> Vec<Leased> {
        let leased = self.which(|vitals| vitals.leases.count() > 0).into_iter();
        let with_group = leased.filter_map(|(name, vitals)| Some((node.group(&name)?, vitals)));
        with_group.map(|(group, vitals)| Leased::new(group, vitals)).collect()
    }

    /// The keyspaces on this node that meet a condition.
    pub(crate) fn which(&self, is_meant: impl Fn(&Vitals) -> bool) -> Vec<(String, Arc<Vitals>)> {
        let mut all = self.keyspaces.lock().unwrap_or_else(PoisonError::into_inner);
        all.retain(|_, vitals| vitals.strong_count() > 0);
        let vitals = all.iter().filter_map(|(name, vitals)| Some((name, vitals.upgrade()?)));
        let meant = vitals.filter(|(_, vitals)| is_meant(vitals));
        meant.map(|(name, vitals)| (name.clone(), vitals)).collect()
    }

    fn report_full(&self, node: &Node, quota: u64) {
        let beyond = |bytes| match quota {
            0 => Vec::new(),
            _ => self.which(|vitals| vitals.bytes() >= bytes),
        };
        let [full, nearly] = [quota, quota / 100 * NEARLY_FULL_PERCENT].map(beyond);
        metrics::gauge!("polyraft_keyspaces_full").set(full.len() as f64);
        metrics::gauge!("polyraft_keyspaces_nearly_full").set(nearly.len() as f64);
        if quota > 0 {
            let groups = full.iter().filter_map(|(name, _)| Some(node.group(name)?.id()));
            node.fitness().set_at_quota(&Vec::from_iter(groups));
        }
    }
}

/// A keyspace with leases.
struct Leased {
    group: GroupHandle,
    vitals: Arc<Vitals>,
    /// Held for the leases, which are part of what the group itself holds.
    _term_now: Arc<TermNow>,
}

impl Leased {
    fn new(group: GroupHandle, vitals: Arc<Vitals>) -> Self {
        let asked = group.clone();
        let term_now: Arc<TermNow> = Arc::new(move || asked.status().term.get());
        vitals.leases.follow(Arc::downgrade(&term_now));
        Self { group, vitals, _term_now: term_now }
    }
}

/// Proposes the end of what was due at `now`, unless it is kept alive by a request that waits. What gets lost, or finds no room
/// on the disk, is due again.
async fn expire(
    keyspace: KeyspaceHandle,
    vitals: Arc<Vitals>,
    (term, now): (u64, Instant),
) -> Result<(), Status> {
    let group = keyspace.group();
    // The leader answers these queries in order: when this one returns, so have all keep-alives from before.
    keyspace.ask(QueryKind::Position(Position::default()), None, Source::Leader).await?;
    if group.status().term.get() != term {
        return Ok(());
    }
    let mut due = vitals.leases.due(term, now);
    let (limits, _admitted) = deletions::admit_leases(&keyspace, &mut due).await?;
    let mut entries = JoinSet::new();
    for some in due.chunks(EXPIRED_MAX) {
        let command = |lease: &i64| {
            let command = keyspace.checked(CommandKind::Expire(Expire { lease: *lease, term }))?;
            Ok(Command { limits, ..command }.encode_to_vec().into())
        };
        let commands = some.iter().map(command).collect::<Result<_, Status>>()?;
        let group = group.clone();
        entries.spawn(async move { group.propose_batch(commands).await.map(drop) });
    }
    let failure = entries.join_all().await.into_iter().find_map(Result::err);
    failure.map_or(Ok(()), |error| Err(statuses::of_propose(&error)))
}
