//! Gauges: the metrics of consumer groups.
//!
//! Promise: they cover all nodes of a process, which share one recorder, and forget a coordinator that has ended.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};

use super::group::Phase;

/// The largest lag of each coordinator in this process.
static LAGS: Mutex<BTreeMap<u64, u64>> = Mutex::new(BTreeMap::new());

/// Counts one group in its state until it is dropped.
#[derive(Debug)]
pub struct GroupCount(Phase);

/// One coordinator's part in the largest lag, until it is dropped.
#[derive(Debug)]
pub struct LagShare(u64);

/// Exports all series at 0: a panel without series looks broken.
pub fn export() {
    for phase in [Phase::Empty, Phase::PreparingRebalance, Phase::Stable] {
        groups(phase).increment(0.0);
    }
    count_rebalances(0);
    LagShare::new().set(0);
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

    pub fn set(&self, records: u64) {
        let mut lags = LAGS.lock().unwrap_or_else(PoisonError::into_inner);
        match records {
            0 => lags.remove(&self.0),
            _ => lags.insert(self.0, records),
        };
        let largest = lags.values().copied().max().unwrap_or(0);
        metrics::gauge!("polyraft_kafka_consumer_lag_max_records").set(largest as f64);
    }
}

impl Drop for LagShare {
    fn drop(&mut self) {
        self.set(0);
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
