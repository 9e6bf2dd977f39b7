//! Scrub: a replica reads all of its rows and state files, so that damage is found while a good copy exists.
//!
//! ```text
//! this node's rounds, a repair, a recovery ─Scrub→ one step between two slices of the group ─Scrubbed→ the next call
//! ```
//!
//! Promise: damage has the same effect as at a client's read. A scrub needs no leader, writes no entry and sends no Raft message,
//! so an idle group stays idle. The caller keeps the cursor, and sets the pace.
//! Not here: what a step reads ([`polyraft_core::apply::executor::Executor::scrub`]). The log is not read.

use std::sync::{Arc, PoisonError};
use std::time::Duration;

use polyraft_core::apply::executor::QueryError;
use polyraft_core::cluster::fence::ReplicaFence;
use polyraft_core::cluster::registry::REGISTRY_GROUP;
use polyraft_core::error::with_causes;
use polyraft_core::ids::{GroupId, NodeId};
use polyraft_core::maintenance::proto::call::Kind;
use polyraft_core::maintenance::proto::scrub_cursor::Place;
use polyraft_core::maintenance::proto::{Scrub, Scrubbed};
use polyraft_core::snapshot::pace::Pace;
use polyraft_core::status::Health;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use crate::control::block_repair::{BlockRepair, reaches_most_members};
use crate::control::maintenance::{
    self, Outcome, Refused, Unavailable, retried, running, with_executor,
};
use crate::control::registry_client;
use crate::disk::log_scrub::FIRST_ROUND_AFTER;
use crate::node::node_parts::NodeParts;

/// How long a step is repeated while its replica restarts.
const RETRY_MAX: Duration = Duration::from_secs(5);
/// A step counts as at least this many bytes for the rate.
const STEP_BYTES_MIN: u64 = 32 << 10;
/// A scrub gives up after this much of one replica's rows. New ones may keep appearing ahead of it.
const ROW_BYTES_MAX: u64 = 1 << 40;

/// Has `node` read its whole replica of `group` now, at full speed. It repairs bad blocks on the way, and needs no leader.
///
/// # Errors
/// [`Refused`] names the damage. [`Unavailable`] if it is unknown whether there is any.
///
/// # Cancellation
/// Dropping the future is safe.
pub async fn verify_replica(parts: &Arc<NodeParts>, node: NodeId, group: GroupId) -> Outcome<()> {
    let mut next = Some(first_step(group));
    while let Some(step) = next {
        let read = retried(RETRY_MAX, || ask(parts, node, step.clone())).await;
        next = verdict(node, group, read.map_err(|why| Unavailable(why.to_string()))?)?;
    }
    Ok(())
}

/// Since the last round that read every replica in service; `None` if none has since the node started.
pub fn age(parts: &NodeParts) -> Option<Duration> {
    let ended = *parts.slots.cluster.scrubbed.lock().unwrap_or_else(PoisonError::into_inner);
    ended.map(|ended| parts.clock.now().since(ended))
}

/// The known damage in this node's replica of a group that is not repaired yet.
pub fn damage(parts: &NodeParts, group: GroupId) -> Option<String> {
    let cell = parts.directory.group(group)?;
    let known = damage_that_faults(parts, group).or_else(|| cell.tolerated()).or_else(|| {
        let blocks = cell.bad_blocks();
        Some(format!("{} is bad ({} in all)", blocks.first()?, blocks.len()))
    });
    let earlier = "it was damaged before the restart, and has not been read again yet";
    known.or_else(|| parts.fencing.is_unverified(group).then(|| earlier.to_owned()))
}

/// For how long the repair of a state file has been failing; `None` if it has no known bad block on this node.
pub fn file_damage(parts: &NodeParts, group: GroupId, file: u64) -> Option<Duration> {
    parts.directory.group(group)?.unrepaired_for(file)
}

fn damage_that_faults(parts: &NodeParts, group: GroupId) -> Option<String> {
    let cell = parts.directory.group(group)?;
    let (health, replica) = cell.with_status(|status| (status.health.clone(), status.replica));
    let Health::Faulted(why) = health else { return None };
    let differs = parts.fencing.of_replica(group, replica) == Some(ReplicaFence::Differs);
    (cell.is_damaged() || differs).then_some(why)
}

pub(super) fn record_age(parts: &NodeParts) {
    let age = age(parts);
    let interval = parts.settings.compare.interval;
    // Unlike the age, this does not look better after a restart.
    let is_up_to_date = interval.is_zero() || age.is_some_and(|age| age <= interval);
    metrics::gauge!("polyraft_scrub_up_to_date").set(f64::from(is_up_to_date));
    let age = age.unwrap_or_else(|| parts.clock.now().since_start());
    metrics::gauge!("polyraft_scrub_age_seconds").set(age);
}

/// Scrubs this node's replicas, one after the other, once an interval.
pub(super) async fn run(parts: Arc<NodeParts>) {
    let config = parts.settings.compare;
    if config.interval.is_zero() {
        tracing::warn!("no scrub looks for damage: compare.interval is 0s");
        return;
    }
    let mut pace = Pace::new(config.bytes_per_second);
    let mut due = Instant::now() + config.interval.min(FIRST_ROUND_AFTER);
    loop {
        sleep_until(due).await;
        due = Instant::now() + config.interval;
        let mut is_complete = true;
        for step in plan_round(&parts).await {
            let group = GroupId::new(step.group);
            if let Err(why) = scrub_here(&parts, step, &mut pace).await {
                tracing::warn!(%group, %why, "a replica is not scrubbed");
                is_complete = false;
            }
        }
        if is_complete {
            *parts.slots.cluster.scrubbed.lock().unwrap_or_else(PoisonError::into_inner) =
                Some(parts.clock.now());
        }
    }
}

/// The first step for each replica. Rounds that restarts cut short must not always miss the same data. So a round begins with a
/// random group, and a node's first one with a random file of it.
async fn plan_round(parts: &NodeParts) -> Vec<Scrub> {
    let groups = parts.directory.groups().into_iter();
    let mut steps = Vec::from_iter(groups.map(|(group, _)| first_step(group)));
    let random = parts.clock.wall_ms();
    let count = steps.len().max(1) as u64;
    steps.rotate_left((random % count) as usize);
    let Some(group) = steps.last().map(|step| step.group) else { return steps };
    if let (None, Ok((_, addrs))) = (age(parts), running(parts, group)) {
        let cursor = with_executor(&addrs, move |it| it.scrub_cursor_at_file(random / count));
        if let Ok(Ok(Some(cursor))) = timeout(RETRY_MAX, cursor).await {
            steps.insert(0, Scrub { group, cursor: Some(cursor), row_bytes: 0 });
        }
    }
    steps
}

/// Reads a replica from `first` on, for as long as it is in service. Each step acts on the damage that it meets.
async fn scrub_here(parts: &Arc<NodeParts>, first: Scrub, pace: &mut Pace) -> Outcome<()> {
    let group = GroupId::new(first.group);
    let serves = || parts.directory.group(group).is_some_and(|it| it.is_stored() && !it.is_out());
    let mut next = Some(first);
    while let Some(step) = next.filter(|_| serves()) {
        let read = match retried(RETRY_MAX, || ask(parts, parts.node, step.clone())).await {
            Err(_) if !serves() => break,
            read => read?,
        };
        pay(parts, pace, read.bytes).await;
        next = read.next;
    }
    Ok(())
}

pub(super) fn first_step(group: GroupId) -> Scrub {
    Scrub { group: group.get(), ..Scrub::default() }
}

/// Has a node do one step.
pub(super) async fn ask(parts: &Arc<NodeParts>, node: NodeId, step: Scrub) -> Outcome<Scrubbed> {
    let answer = maintenance::call(parts, node, Kind::Scrub(step)).await?;
    answer.scrubbed.ok_or_else(|| Unavailable(format!("node {node} answers something else")))
}

/// For a caller that needs a sound replica: the next step, or the damage.
pub(super) fn verdict(node: NodeId, group: GroupId, read: Scrubbed) -> Outcome<Option<Scrub>> {
    if read.is_partial {
        tracing::warn!(%group, %node, "own storage that shows no rows cannot be verified");
    }
    match read.damage {
        Some(damage) => Err(Refused(format!("node {node}: its replica is damaged: {damage}"))),
        None => Ok(read.next),
    }
}

/// Waits for as long as a step that has read `bytes` costs.
pub(super) async fn pay(parts: &NodeParts, pace: &mut Pace, bytes: u64) {
    let now = parts.clock.now();
    pace.charge(bytes.max(STEP_BYTES_MIN) as usize, now);
    sleep(pace.pause(now)).await;
}

/// This node's answer.
pub(super) async fn answer(parts: &NodeParts, call: Scrub) -> Outcome<Scrubbed> {
    let group = GroupId::new(call.group);
    let damaged = |why: String| Scrubbed { damage: Some(why), ..Scrubbed::default() };
    if let Some(why) = damage_that_faults(parts, group) {
        return Ok(damaged(why));
    }
    if call.row_bytes > ROW_BYTES_MAX {
        return Err(Refused(format!("its rows do not end within {ROW_BYTES_MAX} bytes")));
    }
    let (cell, addrs) = running(parts, call.group)?;
    if group == REGISTRY_GROUP && call.cursor.is_none() {
        // Its machine notices hidden and stale rows even where the state has no digest.
        registry_client::read_all_own(parts).await.map_err(Unavailable)?;
    }
    let cursor = call.cursor.unwrap_or_default();
    let reads_rows = !matches!(cursor.place, Some(Place::BlocksBefore(_)));
    let step = match with_executor(&addrs, move |executor| executor.scrub(cursor)).await? {
        Ok(step) => step,
        Err(QueryError::Machine(error)) => return Err(Refused(with_causes(&error))),
        Err(QueryError::Damaged(damage)) => {
            match reaches_most_members(parts, &cell) {
                true => parts.heed_damage(group, &damage),
                // It may be all that a recovery has left to go on from.
                false => cell.note_tolerated(&damage),
            }
            return Ok(damaged(damage.to_string()));
        }
    };
    let mut damage = None;
    if let Some(block) = step.bad_block {
        let repair = BlockRepair { parts, group, cell: &cell };
        damage = repair.mend(block).await.err().map(|why| why.to_string());
    }
    let row_bytes = call.row_bytes + if reads_rows { step.bytes } else { 0 };
    let next =
        step.next.map(|cursor| Scrub { group: group.get(), cursor: Some(cursor), row_bytes });
    Ok(Scrubbed { next, bytes: step.bytes, damage, is_partial: step.is_partial })
}
