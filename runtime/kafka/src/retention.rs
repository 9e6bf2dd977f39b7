//! Retention: one sweep per node finds the partitions with a segment to remove, and their leaders propose that.
//!
//! Promise: it reads only the tails, so idle partitions stay idle. A partition without a quorum delays no other.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use polyraft::{GroupId, Node, Priority, Role, TopicId};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use crate::partition::{Tail, Tails, Trim};
use crate::topic_settings::TopicSettings;
use crate::wall_clock::now_ms;

const SWEEP_INTERVAL: Duration = Duration::from_secs(1);
/// Proposals at once. The others wait for the next sweep.
const TRIMS_MAX: usize = 1_024;

pub struct Retention {
    node: Node,
    tails: Arc<Tails>,
    trims: JoinSet<GroupId>,
    trimming: HashSet<GroupId>,
    /// The partitions with a segment to remove: its base offset, and since when.
    due: HashMap<GroupId, (i64, Instant)>,
}

impl Retention {
    pub fn new(node: Node, tails: Arc<Tails>) -> Self {
        Self { node, tails, trims: JoinSet::new(), trimming: HashSet::new(), due: HashMap::new() }
    }

    /// Runs until it is dropped.
    pub async fn run(mut self) {
        loop {
            let bytes = self.sweep();
            let overdue = self.due.values().map(|(_, since)| since.elapsed()).max();
            metrics::gauge!("polyraft_kafka_log_bytes").set(bytes as f64);
            metrics::gauge!("polyraft_kafka_retention_overdue_seconds")
                .set(overdue.unwrap_or_default().as_secs() as f64);
            sleep(SWEEP_INTERVAL).await;
        }
    }

    /// Returns the bytes of all replicas here.
    fn sweep(&mut self) -> u64 {
        while let Some(Ok(group)) = self.trims.try_join_next() {
            self.trimming.remove(&group);
        }
        let (registry, now_ms, earlier) =
            (self.node.metadata(), now_ms(), std::mem::take(&mut self.due));
        let (mut trims, mut bytes) = (HashMap::<TopicId, Option<Trim>>::new(), 0);
        for tail in self.tails.all() {
            let summary = tail.summary();
            bytes += summary.bytes;
            let of_topic = || {
                registry.topic_by_id(tail.topic).map(|it| Trim::of(&TopicSettings::of(it), now_ms))
            };
            if let Some(trim) = *trims.entry(tail.topic).or_insert_with(of_topic)
                && let Some(oldest) = summary.due(&trim)
            {
                let known = earlier.get(&tail.group).filter(|(base, _)| *base == oldest.base);
                self.due
                    .insert(tail.group, known.copied().unwrap_or((oldest.base, Instant::now())));
                self.propose(&tail, trim);
            }
        }
        bytes
    }

    fn propose(&mut self, tail: &Tail, trim: Trim) {
        let Some(group) = self.node.group_by_id(tail.group) else { return };
        if group.status().role != Role::Leader
            || self.trims.len() >= TRIMS_MAX
            || !self.trimming.insert(tail.group)
        {
            return;
        }
        self.trims.spawn(async move {
            let urgent = group.with_priority(Priority::High).without_topic_minimum();
            if let Err(error) = urgent.propose(trim.command()).await {
                tracing::debug!(%error, "old records are not removed yet");
            }
            group.id()
        });
    }
}
