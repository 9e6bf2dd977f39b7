//! Compaction: the leader of a partition removes the records that later ones of their keys have replaced.
//!
//! ```text
//! retention's sweep → plan → one pass at a time: map the keys → walk the segments → Clean, Clean, … → Checkpoint
//! ```
//!
//! Promise: `apply` reads no file for it, and all replicas get the same bytes. A partition whose pass fails delays no other.
//! Not here: the commands (`partition::cleaning`).

mod filter;
mod key_map;
mod pace;
mod pass;
mod plan;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use polyraft::{GroupId, Role};
use tokio::task::JoinSet;
use tokio::time::Instant;

use self::pass::Stopped;
use self::plan::Plan;
use crate::cluster::Cluster;
use crate::partition::Tail;
use crate::topic_settings::TopicSettings;

/// After a pass that has failed. It doubles with each further one.
const RETRY_PAUSE_MIN: Duration = Duration::from_secs(1);
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(60);

/// The compaction of one node.
pub struct Cleaner {
    cluster: Arc<Cluster>,
    /// The replicas that need a pass.
    due: BTreeMap<GroupId, Due>,
    /// One at most.
    passes: JoinSet<(GroupId, Result<(), Stopped>)>,
}

struct Due {
    tail: Arc<Tail>,
    /// The log's last checkpoint and its number of marks, which each finished pass changes.
    progress: (i64, usize),
    since: Instant,
    /// When its turn comes. The earliest is first.
    turn: Instant,
    retry_pause: Duration,
    /// The log's start, and the limit of a pass.
    records: (i64, i64),
    /// The same when a pass has failed for good. No other begins until they differ.
    failed_on: Option<(i64, i64)>,
}

impl Cleaner {
    pub fn new(cluster: Arc<Cluster>) -> Self {
        Self { cluster, due: BTreeMap::new(), passes: JoinSet::new() }
    }

    /// Notes which of the `compacted` replicas are due, and sets the gauges.
    pub fn sweep(&mut self, compacted: Vec<(Arc<Tail>, TopicSettings)>) {
        let (mut earlier, now, mut backlog) = (std::mem::take(&mut self.due), Instant::now(), 0);
        for (tail, settings) in compacted {
            let (summary, closed) = tail.with_closed();
            let plan = Plan::of((&summary, &closed), &settings, self.cluster.now_ms());
            if plan.is_due || plan.closes.is_some() {
                backlog += plan.dirty_bytes;
                let progress = (closed.cleaned.until, closed.cleaned.marks.len());
                let known = earlier.remove(&tail.group).filter(|it| it.progress == progress);
                let (group, records) = (tail.group, (summary.start, plan.limit));
                let (since, turn, retry_pause, failed_on) = (now, now, RETRY_PAUSE_MIN, None);
                let due = match known {
                    Some(known) => Due { tail, records, ..known },
                    None => Due { tail, progress, since, turn, retry_pause, records, failed_on },
                };
                self.due.insert(group, due);
            }
        }
        let overdue = self.due.values().map(|it| it.since.elapsed().as_secs()).max();
        metrics::gauge!("polyraft_kafka_compaction_backlog_bytes").set(backlog as f64);
        metrics::gauge!("polyraft_kafka_compaction_overdue_seconds")
            .set(overdue.unwrap_or(0) as f64);
    }

    /// Runs the passes that are due and led here, one after the other. Never ends; dropping the future stops no pass.
    pub async fn work(&mut self) {
        loop {
            if self.passes.is_empty()
                && let Some(tail) = self.next()
            {
                let cluster = self.cluster.clone();
                self.passes.spawn(async move { (tail.group, pass::run(&cluster, &tail).await) });
            }
            match self.passes.join_next().await {
                Some(ended) => self.note(ended.expect("a pass does not panic")),
                None => std::future::pending().await,
            }
        }
    }

    fn next(&self) -> Option<Arc<Tail>> {
        let (node, now) = (&self.cluster.node, Instant::now());
        let is_led =
            |group| node.group_by_id(group).is_some_and(|it| it.status().role == Role::Leader);
        let is_ready = |it: &&Due| it.turn <= now && it.failed_on != Some(it.records);
        let ready = self.due.values().filter(is_ready).filter(|it| is_led(it.tail.group));
        ready.min_by_key(|it| it.turn).map(|it| it.tail.clone())
    }

    fn note(&mut self, (group, outcome): (GroupId, Result<(), Stopped>)) {
        let Some(due) = self.due.get_mut(&group) else { return };
        match outcome {
            // The next sweep finds what is left.
            Ok(()) => drop(self.due.remove(&group)),
            Err(why) => {
                let (partition, pause) =
                    (self.cluster.node.metadata().title(group), due.retry_pause);
                match why {
                    Stopped::Waits(why) => {
                        tracing::info!(partition, why, ?pause, "compaction waits")
                    }
                    _ if why.is_permanent() => {
                        due.failed_on = Some(due.records);
                        tracing::error!(partition, %why, "compaction stops until the partition's closed segments change")
                    }
                    _ => {
                        tracing::warn!(partition, %why, ?pause, "compaction has failed, and is repeated")
                    }
                }
                (due.turn, due.retry_pause) =
                    (Instant::now() + pause, RETRY_PAUSE_MAX.min(2 * pause));
            }
        }
    }
}

#[cfg(test)]
mod tests;
