//! Gauges: the metrics of consumer groups.
//!
//! Promise: they cover all nodes of a process, which share one recorder, and forget a coordinator that has ended.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use super::group::Phase;

/// Groups that get a series of their own. A series stays until the process ends.
const NAMED_MAX: usize = 512;
/// Half of them are kept for groups with this lag, so that short-lived groups do not take all.
const NOTABLE_RECORDS: u64 = 1_000;
/// The label of the series that has the largest lag of all other groups.
const OTHERS: &str = "(others)";

static LAGS: Mutex<AllLags> =
    Mutex::new(AllLags { by_coordinator: BTreeMap::new(), named: BTreeSet::new() });

struct AllLags {
    by_coordinator: BTreeMap<u64, BTreeMap<Arc<str>, Lag>>,
    named: BTreeSet<Arc<str>>,
}

/// One group's.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Lag {
    /// `None` while it is unknown.
    pub records: Option<u64>,
    pub has_members: bool,
}

/// Counts one group in its state until it is dropped.
#[derive(Debug)]
pub struct GroupCount(Phase);

/// One coordinator's part in the lags, until it is dropped.
#[derive(Debug)]
pub struct LagShare(u64);

/// Exports all series at 0: a panel without series looks broken.
pub fn export() {
    for phase in [Phase::Empty, Phase::PreparingRebalance, Phase::Stable] {
        groups(phase).increment(0.0);
    }
    count_rebalances(0);
    LagShare::new().set(BTreeMap::new());
}

pub fn count_rebalances(count: u64) {
    metrics::counter!("polyraft_kafka_rebalances_total").increment(count);
}

impl GroupCount {
    pub fn new(phase: Phase) -> Self {
        groups(phase).increment(1.0);
        Self(phase)
    }

    pub fn set(&mut self, phase: Phase) {
        if self.0 != phase {
            *self = Self::new(phase);
        }
    }
}

impl Drop for GroupCount {
    fn drop(&mut self) {
        groups(self.0).decrement(1.0);
    }
}

impl LagShare {
    pub fn new() -> Self {
        static NEXT: AtomicU64 = AtomicU64::new(0);
        Self(NEXT.fetch_add(1, Ordering::Relaxed))
    }

    /// Replaces the lags of its groups.
    pub fn set(&self, groups: BTreeMap<Arc<str>, Lag>) {
        let mut lags = LAGS.lock().unwrap_or_else(PoisonError::into_inner);
        match groups.is_empty() {
            true => lags.by_coordinator.remove(&self.0),
            false => lags.by_coordinator.insert(self.0, groups),
        };
        let all = lags.by_coordinator.values().flat_map(BTreeMap::values);
        let largest = all.filter(|lag| lag.has_members).filter_map(|lag| lag.records).max();
        metrics::gauge!("polyraft_kafka_consumer_lag_max_records").set(largest.unwrap_or(0) as f64);
        for (group, records) in lags.series() {
            metrics::gauge!("polyraft_kafka_consumer_lag_records", "consumer_group" => group)
                .set(records.map_or(f64::NAN, |it| it as f64));
        }
    }
}

impl Drop for LagShare {
    fn drop(&mut self) {
        self.set(BTreeMap::new());
    }
}

impl AllLags {
    /// The value of each series. That of a group that is not coordinated here any more is unknown.
    fn series(&mut self) -> BTreeMap<Arc<str>, Option<u64>> {
        let others = Arc::<str>::from(OTHERS);
        let mut series = BTreeMap::<_, Option<u64>>::new();
        for (group, Lag { records, .. }) in self.by_coordinator.values().flatten() {
            let limit = if *records >= Some(NOTABLE_RECORDS) { NAMED_MAX } else { NAMED_MAX / 2 };
            if self.named.len() < limit {
                self.named.insert(group.clone());
            }
            let name = if self.named.contains(group) { group } else { &others };
            let value = series.entry(name.clone()).or_default();
            *value = (*value).max(*records);
        }
        for name in &self.named {
            series.entry(name.clone()).or_default();
        }
        series.entry(others).or_insert(Some(0));
        series
    }
}

fn groups(phase: Phase) -> metrics::Gauge {
    let state = match phase {
        Phase::Empty => "empty",
        Phase::PreparingRebalance | Phase::CompletingRebalance => "rebalancing",
        Phase::Stable => "stable",
    };
    metrics::gauge!("polyraft_kafka_consumer_groups", "state" => state)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn series_are_bounded_and_small_lags_leave_some_for_large_ones() {
        let mut lags = AllLags { by_coordinator: BTreeMap::new(), named: BTreeSet::new() };
        let mut series_with = |prefix: &str, records| {
            let lag = Lag { records, has_members: false };
            let groups = (0..1_000).map(|number| (format!("{prefix}{number:03}").into(), lag));
            lags.by_coordinator.insert(1, groups.collect());
            lags.series()
        };
        let small = series_with("small", Some(7));
        assert_eq!(small.len(), NAMED_MAX / 2 + 1);
        assert_eq!([small["small000"], small[OTHERS]], [Some(7); 2]);
        assert_eq!(series_with("small", None)["small000"], None);
        let large = series_with("large", Some(5_000));
        assert_eq!((large.len(), large["small000"]), (NAMED_MAX + 1, None));
        assert_eq!([large["large000"], large[OTHERS]], [Some(5_000); 2]);
    }
}
