//! Group costs: the keyspaces whose state machines take most of a node's time.
//!
//! ```text
//! /groups?by=cost ─two samples of each group's busy time→ the costliest first
//! ```
//!
//! Reads cost time and commit nothing, so the rate of entries does not show them.

use std::time::{Duration, Instant};

use polyraft::{GroupHandle, Node};
use serde::{Deserialize, Serialize};

use crate::admin::group_ranking::RankedGroup;

/// The value of `by` that asks for this.
pub const BY_COST: &str = "cost";
/// Between the two samples.
const WINDOW: Duration = Duration::from_secs(1);

/// As [`RankedGroups`](crate::admin::group_ranking::RankedGroups), by cost.
#[derive(Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct CostlyGroups {
    /// The node that answers.
    pub node: u64,
    /// Always [`BY_COST`].
    pub by: String,
    /// How many groups the node has.
    pub groups_total: usize,
    /// The costliest groups, in descending order.
    pub groups: Vec<CostlyGroup>,
}

/// A group and its cost.
#[derive(Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct CostlyGroup {
    /// The group.
    #[serde(flatten)]
    pub ranked: RankedGroup,
    /// The part of one thread that its state machine has taken, from 0 to 1.
    pub busy: f64,
}

/// The `top` groups that cost most within the next second.
pub(crate) async fn costliest(
    node: &Node,
    top: usize,
    ranked: impl Fn(&GroupHandle) -> RankedGroup,
) -> CostlyGroups {
    let (groups, began) = (node.groups(), Instant::now());
    let before: Vec<Duration> = groups.iter().map(GroupHandle::busy_time).collect();
    tokio::time::sleep(WINDOW).await;
    let taken = groups
        .iter()
        .zip(before)
        .map(|(group, before)| (group.busy_time().saturating_sub(before), group));
    let (mut taken, window) = (taken.collect::<Vec<_>>(), began.elapsed());
    taken.sort_by_key(|(time, _)| std::cmp::Reverse(*time));
    // A slice counts when it ends, and may have begun before the window.
    let costly = |(time, group): (Duration, _)| CostlyGroup {
        ranked: ranked(group),
        busy: time.div_duration_f64(window).min(1.0),
    };
    CostlyGroups {
        node: node.id().get(),
        by: BY_COST.to_owned(),
        groups_total: groups.len(),
        groups: taken.into_iter().take(top).map(costly).collect(),
    }
}
