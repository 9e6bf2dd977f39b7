//! The rules for `[labels]`, `[in_sync]`, `[balance]` and `[compare]`, whose types belong to the core.

use std::time::Duration;

use humantime::format_duration;
use polyraft_core::cluster::balancer::BalanceConfig;
use polyraft_core::cluster::leadership::InSyncConfig;
use polyraft_core::cluster::placement::{
    Domain, LABEL_BYTES_MAX, NodeLabels, WEIGHT_MAX, is_plain_name,
};
use polyraft_core::cluster::planner::Measure;
use polyraft_core::maintenance::comparison::CompareConfig;

use crate::config::error::Findings;

/// The values of `balance.by`.
pub(crate) const MEASURES: [(&str, Measure); 3] =
    [("count", Measure::Count), ("bytes", Measure::Bytes), ("load", Measure::Load)];

const SECOND: Duration = Duration::from_secs(1);
const DAY: Duration = Duration::from_secs(24 * 60 * 60);
/// Longest time between two plans.
pub(crate) const INTERVAL_MAX: Duration = DAY;

/// Records every rule that `[labels]` breaks.
pub(crate) fn check_labels(labels: &NodeLabels, findings: &mut Findings) {
    for domain in Domain::ALL {
        let label = labels.get(*domain);
        findings.require(
            label.is_empty() || is_plain_name(label, LABEL_BYTES_MAX),
            &format!("labels.{domain}"),
            label,
            "must be up to 63 ASCII letters, digits, '.', '_' and '-'",
        );
    }
    let weight = labels.weight;
    findings.require(
        (1..=WEIGHT_MAX).contains(&weight),
        "labels.weight",
        weight,
        "must be 1 to 10000",
    );
}

/// Records every rule that `[in_sync]` breaks.
pub(crate) fn check_in_sync(in_sync: &InSyncConfig, findings: &mut Findings) {
    let entries = in_sync.lag_entries_max;
    findings.require(entries >= 1, "in_sync.lag_entries_max", entries, "must be at least 1");
    findings.require(
        (SECOND / 10..=DAY).contains(&in_sync.lag_time_max),
        "in_sync.lag_time_max",
        format_duration(in_sync.lag_time_max),
        "must be 100ms to 24h",
    );
}

/// Records every rule that `[compare]` breaks.
pub(crate) fn check_compare(compare: &CompareConfig, findings: &mut Findings) {
    let CompareConfig { interval, bytes_per_second: rate, .. } = *compare;
    let is_within = interval.is_zero() || (SECOND..=DAY * 365).contains(&interval);
    findings.require(
        is_within,
        "compare.interval",
        format_duration(interval),
        "must be 0s, or 1s to 365d",
    );
    findings.require(rate >= 64 << 10, "compare.bytes_per_second", rate, "must be at least 64KiB");
}

/// Records every rule that `[balance]` breaks.
pub(crate) fn check_balance(balance: &BalanceConfig, findings: &mut Findings) {
    let BalanceConfig { interval, replace_after, leader_delay, move_timeout, .. } = *balance;
    let year = DAY * 365;
    for (key, time, range, rule) in [
        ("balance.interval", interval, SECOND / 10..=INTERVAL_MAX, "must be 100ms to 24h"),
        ("balance.replace_after", replace_after, SECOND..=year, "must be 1s to 365d"),
        ("balance.leader_delay", leader_delay, Duration::ZERO..=year, "must be at most 365d"),
        ("balance.move_timeout", move_timeout, Duration::ZERO..=year, "must be at most 365d"),
    ] {
        findings.require(range.contains(&time), key, format_duration(time), rule);
    }
    findings.relate(
        move_timeout >= interval.min(INTERVAL_MAX) * 2,
        ("balance.move_timeout", format_duration(move_timeout)),
        "must be at least twice",
        ("balance.interval", format_duration(interval)),
    );
    let (moves, rate) = (balance.moves_max, balance.bytes_per_second);
    findings.require((1..=64).contains(&moves), "balance.moves_max", moves, "must be 1 to 64");
    findings.require(rate >= 64 << 10, "balance.bytes_per_second", rate, "must be at least 64KiB");
}
