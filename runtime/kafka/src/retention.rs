//! Retention: one sweep per node finds the partitions with a segment to remove, and their leaders propose that.
//!
//! Promise: it reads only the tails, so idle partitions stay idle. A partition without a quorum delays no other.
//! It removes nothing for ten minutes after a recovery of the registry, except from a full disk.
//! Not here: what becomes of the compacted topics that the sweep meets (`compaction`).

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use polyraft::{GroupHandle, GroupId, Priority, Registry, Role};
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};

use crate::cluster::Cluster;
use crate::compaction::Cleaner;
use crate::partition::{Tail, Tails, Trim};
use crate::topic_settings::{TopicSettings, WITH_COMPACTION};

const SWEEP_INTERVAL: Duration = Duration::from_secs(1);
/// The interval is a multiple with more replicas than this, or the sweeps would be a tenth of an idle node's work.
const REPLICAS_PER_INTERVAL: usize = 2_000;
const INTERVALS_MAX: usize = 5;
/// Proposals at once. The others wait for the next sweep.
const TRIMS_MAX: usize = 1_024;

pub struct Retention {
    cluster: Arc<Cluster>,
    tails: Arc<Tails>,
    cleaner: Cleaner,
    trims: JoinSet<GroupId>,
    trimming: HashSet<GroupId>,
    /// The partitions with a segment to remove: its base offset, and since when.
    due: HashMap<GroupId, (i64, Instant)>,
    /// Whether the last removals have waited for a recovery's ten minutes.
    is_waiting: bool,
}

impl Retention {
    pub fn new(cluster: Arc<Cluster>, tails: Arc<Tails>) -> Self {
        Self {
            cleaner: Cleaner::new(cluster.clone()),
            cluster,
            tails,
            trims: JoinSet::new(),
            trimming: HashSet::new(),
            due: HashMap::new(),
            is_waiting: false,
        }
    }

    /// Runs until it is dropped.
    pub async fn run(mut self) {
        loop {
            while let Some(Ok(group)) = self.trims.try_join_next() {
                self.trimming.remove(&group);
            }
            let tails = self.tails.all();
            let intervals = (tails.len() / REPLICAS_PER_INTERVAL).clamp(1, INTERVALS_MAX);
            let mut led = self.sweep(tails);
            if !led.is_empty()
                && let Some(registry) = self.cluster.registry_for_removals().await
            {
                self.hold_after_recovery(&mut led);
                led.into_iter().for_each(|(group, tail)| self.propose(&registry, group, &tail));
            }
            let _ = timeout(SWEEP_INTERVAL * intervals as u32, self.cleaner.work()).await;
        }
    }

    /// Sets the gauges, and returns the partitions that are due and led here.
    fn sweep(&mut self, tails: Vec<Arc<Tail>>) -> Vec<(GroupHandle, Arc<Tail>)> {
        let (node, earlier) = (&self.cluster.node, std::mem::take(&mut self.due));
        // The gauges count by any clock. Only a checked one removes records.
        let (registry, now_ms) = (node.metadata(), self.cluster.now_ms());
        let (mut by_topic, mut bytes, mut led, mut compacted) =
            (HashMap::new(), 0, Vec::new(), Vec::new());
        for tail in tails {
            let summary = tail.summary();
            bytes += summary.bytes;
            let of_topic =
                || registry.topic_by_id(tail.topic).map(|it| TopicSettings::of(&registry, it));
            let Some(settings) = by_topic.entry(tail.topic).or_insert_with(of_topic) else {
                continue;
            };
            if settings.compaction.is_some() {
                compacted.push((tail.clone(), settings.clone()));
            }
            let Some(oldest) = summary.due(&Trim::of(settings, now_ms)) else { continue };
            let known = earlier.get(&tail.group).filter(|(base, _)| *base == oldest.base);
            self.due.insert(tail.group, known.copied().unwrap_or((oldest.base, Instant::now())));
            let group = node.group_by_id(tail.group).filter(|it| it.status().role == Role::Leader);
            led.extend(group.map(|group| (group, tail)));
        }
        self.cleaner.sweep(compacted);
        let overdue = self.due.values().map(|(_, since)| since.elapsed().as_secs()).max();
        metrics::gauge!("polyraft_kafka_log_bytes").set(bytes as f64);
        metrics::gauge!("polyraft_kafka_retention_overdue_seconds")
            .set(overdue.unwrap_or(0) as f64);
        led
    }

    fn hold_after_recovery(&mut self, led: &mut Vec<(GroupHandle, Arc<Tail>)>) {
        let waits = self.cluster.node.fitness().is_just_recovered();
        if waits && !self.is_waiting {
            tracing::info!("retention waits until ten minutes after the registry's recovery");
        }
        self.is_waiting = waits;
        led.retain(|(group, _)| !self.cluster.holds_removals(group));
    }

    fn propose(&mut self, registry: &Registry, group: GroupHandle, tail: &Tail) {
        let Some(topic) = registry.topic_by_id(tail.topic) else { return };
        let mut trim = Trim::of(&TopicSettings::of(registry, topic), self.cluster.expiry_ms());
        if tail.summary().due(&trim).is_none() {
            return;
        }
        if self.cluster.node.cluster_version() < WITH_COMPACTION {
            trim = trim.without_fresh();
        }
        if self.trims.len() >= TRIMS_MAX || !self.trimming.insert(tail.group) {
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
