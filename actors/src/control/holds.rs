//! Holds: a node's part in a [skip](polyraft_core::cluster::skip). It answers for its machines, and follows the registry.
//!
//! Promise: a hold ends only once the registry can no longer take its skip. A new replica is created only after its
//! group's skips are on this node's disk.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use polyraft_core::cluster::reconciler::Step;
use polyraft_core::cluster::registry::{Command, GroupRecord, Registry};
use polyraft_core::cluster::skip::{CommandAt, MachineReport, Mark, SKIPS_MAX};
use polyraft_core::ids::{GroupId, LogIndex};
use tokio::time::{sleep, timeout};

use crate::control::registry_client;
use crate::node::node_parts::NodeParts;

/// Longest wait for a hold to be durable.
const SAVE_MAX: Duration = Duration::from_secs(2);
/// Between two checks meanwhile.
const SAVE_POLL: Duration = Duration::from_millis(50);
/// After this long without a decision the caller has failed, and the node asks the registry to end its holds.
const HOLD_SECONDS_MAX: u64 = 10;

/// The report of this node's machine, once the command is held for that generation, if one is given. `None` if it cannot be.
pub(super) async fn answer(
    parts: &NodeParts,
    group: GroupId,
    hold: Option<(CommandAt, u64)>,
) -> Option<MachineReport> {
    if parts.apart().contains(&group) {
        return Some(MachineReport::default());
    }
    if let Some((at, generation)) = hold {
        let mark = Mark::Held(generation);
        parts.slots.cluster.held_at_seconds.store(seconds(parts), Relaxed);
        parts.change_marks(group, |marks| {
            if marks.get(&at) < Some(&mark) && marks.len() < 2 * SKIPS_MAX {
                marks.insert(at, mark);
            }
        });
        let saved = async {
            while !parts.fencing.has_saved(group, at, mark) {
                sleep(SAVE_POLL).await;
            }
        };
        timeout(SAVE_MAX, saved).await.ok()?;
    }
    Some(match parts.directory.group(group).filter(|cell| cell.is_stored()) {
        Some(cell) => MachineReport {
            has_snapshots: cell.storage.is_known() && cell.supports_snapshots(),
            ..parts.fencing.gate(group).report()
        },
        None => MachineReport { reached: Some(LogIndex::ZERO), ..MachineReport::default() },
    })
}

/// Takes over the decisions of a confirmed registry, and asks it to end holds that are overdue.
pub(super) async fn follow(parts: &Arc<NodeParts>, registry: &Registry) {
    let groups: BTreeSet<_> = registry.groups_with_skips().chain(parts.fencing.marked()).collect();
    for group in groups {
        let Some(record) = registry.groups().get(&group) else {
            if registry.is_forgotten(group) && parts.directory.group(group).is_none() {
                parts.change_marks(group, |marks| marks.clear());
            }
            continue;
        };
        let (is_here, generation) = (is_here(parts, group, record), record.generation);
        let mut is_held = false;
        parts.change_marks(group, |marks| {
            if is_here || !marks.is_empty() {
                marks.extend(registry.skipped(group).map(|at| (at, Mark::Skipped)));
            }
            marks.retain(|_, mark| *mark >= Mark::Held(generation));
            is_held = marks.values().any(|mark| *mark == Mark::Held(generation));
        });
        let held_at = parts.slots.cluster.held_at_seconds.load(Relaxed);
        if is_held && seconds(parts) > held_at + HOLD_SECONDS_MAX {
            let end = Command::DecideSkip { group, generation, skip: None };
            // The next pass sees what came of it.
            let _ = registry_client::tell(parts, end).await;
        }
    }
}

/// Whether a step may be taken yet. A new replica's snapshot may end before a skipped command.
pub(super) fn allows(parts: &NodeParts, registry: &Registry, step: &Step) -> bool {
    let (Step::Create { group, .. } | Step::Fetch { group, .. }) = step else { return true };
    registry.skipped(*group).all(|at| parts.fencing.has_saved(*group, at, Mark::Skipped))
}

/// Whether this node has one of the record's replicas, or is to get one.
fn is_here(parts: &NodeParts, group: GroupId, record: &GroupRecord) -> bool {
    let cell = parts.directory.group(group).filter(|cell| cell.is_stored());
    let stored = cell.map(|cell| cell.with_status(|status| status.replica));
    let mut replicas = record.replicas.iter();
    replicas.any(|(id, replica)| replica.node == parts.node && stored.is_none_or(|it| it == *id))
}

fn seconds(parts: &NodeParts) -> u64 {
    parts.clock.now().since_start().as_secs()
}
