//! Full replicas: replaces those that take no entries for lack of space, once their groups have shrunk enough to fit.
//!
//! ```text
//! ask the leaders for their sizes ─all of it would fit→ the leader reads all of its state ─ReplaceReplica→ a new, smaller replica
//! ```
//!
//! Such a replica never applies the deletions that would free its disk. Those whose groups have grown beyond the disk are marked,
//! and stay behind even if their groups need them.
//!
//! Promise: a replica goes only while a majority is in sync without it, and after its leader's copy is verified.
//! Not here: moving replicas to other nodes ([`super::balancing`]).

use std::cmp::Reverse;
use std::sync::Arc;
use std::time::Duration;

use polyraft_core::cluster::registry::Command;
use polyraft_core::ids::{GroupId, NodeId};
use tokio::time::{Instant, sleep};

use crate::control::maintenance::{Outcome, Unavailable};
use crate::control::scrub::verify_replica;
use crate::control::{balancing, registry_client};
use crate::directory::GroupCell;
use crate::directory::bypass::Bypass;
use crate::directory::router::GroupRouter;
use crate::node::node_parts::NodeParts;

/// Between two rounds. The replicas of one are deleted before the next.
const INTERVAL: Duration = Duration::from_secs(10);
/// Between two looks for replicas that were never measured.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// Less is not worth a snapshot.
const FREED_BYTES_MIN: u64 = 1 << 20;
/// The pause after a round with a failure is this many times as long as the round: it may have read whole replicas.
const PAUSE_FACTOR: u32 = 10;

/// A replica that takes no entries.
struct Behind {
    group: GroupId,
    cell: Arc<GroupCell>,
    leader: NodeId,
    /// By how many bytes it is larger than its leader's; negative if it is smaller.
    excess: i128,
}

/// Never ends.
pub(super) async fn run(parts: Arc<NodeParts>) {
    tokio::join!(keep_marks(&parts), keep_replacing(&parts));
}

/// Marks the replicas that lack too much. One that was never measured waits for that, so it is due at once.
async fn keep_marks(parts: &Arc<NodeParts>) {
    let mut due = Instant::now();
    loop {
        sleep(POLL_INTERVAL).await;
        let cells = cells_behind(parts);
        if Instant::now() < due && cells.iter().all(|(_, cell)| cell.bypass.is_measured()) {
            continue;
        }
        let behind = measure(parts, cells).await;
        let mut spare = i128::from(parts.directory.fitness.space().spare_bytes.unwrap_or(u64::MAX));
        for replica in behind {
            spare += replica.excess.min(0);
            replica.cell.bypass.set_too_far_behind(spare < 0);
        }
        due = Instant::now() + INTERVAL;
    }
}

async fn keep_replacing(parts: &Arc<NodeParts>) {
    loop {
        sleep(INTERVAL).await;
        let began = Instant::now();
        if !round(parts).await {
            sleep(PAUSE_FACTOR * began.elapsed()).await;
        }
    }
}

/// Replaces as few replicas as give the node space again. Returns false if one of them had to stay.
async fn round(parts: &Arc<NodeParts>) -> bool {
    let behind = measure(parts, cells_behind(parts)).await;
    let space = *parts.directory.fitness.space();
    let mut missing = i128::from(space.missing_bytes.max(FREED_BYTES_MIN));
    // Otherwise a new replica would fall behind too, and before it has a vote.
    if behind.iter().map(|replica| replica.excess).sum::<i128>() < missing {
        return true;
    }
    let mut is_complete = true;
    for replica in behind {
        if missing <= 0 || replica.excess <= 0 {
            break;
        }
        let Behind { group, excess, .. } = replica;
        match replace(parts, &replica).await {
            Ok(()) => {
                tracing::warn!(%group, freed_bytes = excess, "a replica is replaced to free its disk");
                missing -= excess;
            }
            Err(why) => {
                tracing::warn!(%group, %why, "a replica on a full disk is kept for now");
                is_complete = false;
            }
        }
    }
    is_complete
}

fn is_behind(cell: &GroupCell) -> bool {
    cell.bypass.get() == Some(Bypass::NoSpace) && !cell.has_left() && !cell.is_out()
}

fn cells_behind(parts: &NodeParts) -> Vec<(GroupId, Arc<GroupCell>)> {
    if !parts.directory.fitness.conditions().own().lacks_any_space() {
        return Vec::new();
    }
    parts.directory.groups().into_iter().filter(|(_, cell)| is_behind(cell)).collect()
}

/// Those with snapshots and known sizes, the greatest excess first. Others whose leaders answer are marked as fitting.
async fn measure(parts: &Arc<NodeParts>, groups: Vec<(GroupId, Arc<GroupCell>)>) -> Vec<Behind> {
    if groups.is_empty() {
        return Vec::new();
    }
    let usages = balancing::usages(parts).await;
    let measured = |(group, cell): (GroupId, Arc<GroupCell>)| {
        let leader = parts.directory.leaders.of(group)?.leader;
        let led = usages.get(&leader)?.led.get(&group)?;
        let Some((own, leaders)) = cell.state_bytes().zip(led.bytes).filter(|_| !led.is_fixed)
        else {
            cell.bypass.set_too_far_behind(false);
            return None;
        };
        Some(Behind { group, cell, leader, excess: i128::from(own) - i128::from(leaders) })
    };
    let mut behind = Vec::from_iter(groups.into_iter().filter_map(measured));
    behind.sort_by_key(|replica| Reverse(replica.excess));
    behind
}

async fn replace(parts: &Arc<NodeParts>, behind: &Behind) -> Outcome<()> {
    let Behind { group, leader, ref cell, .. } = *behind;
    if parts.store_damage().is_accepted() {
        return Err(Unavailable("the data directory has the file `accept-damage`".into()));
    }
    verify_replica(parts, leader, group).await?;
    // That may have taken long, and the report of an idle leader may be old.
    let router =
        GroupRouter::here(group, cell.clone(), parts.directory.clone(), parts.clock.clone());
    let leaders = &parts.directory.leaders;
    let is_spare = router.is_served(registry_client::ANSWER_MAX).await
        && leaders.of(group).is_some_and(|led| led.leader == leader)
        && leaders.has_quorum_without(group, parts.node);
    if !is_spare || !is_behind(cell) {
        return Err(Unavailable("its group needs it, or has changed".into()));
    }
    let replica = cell.with_status(|status| status.replica);
    registry_client::tell(parts, Command::ReplaceReplica { group, replica }).await?;
    Ok(())
}
