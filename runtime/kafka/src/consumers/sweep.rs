//! Sweep: removes expired offsets, those of deleted topics, and groups that have neither members nor offsets.
//!
//! Promise: it works page by page, and proposes nothing while nothing is due. An offset goes with its topic only after the
//! registry has confirmed the deletion. None goes in the week after a restore, nor with its topic in the week after a
//! recovery of the registry.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use polyraft::{REGISTRY_GROUP, Registry, Term, TopicId, with_causes};

use super::commands::{Change, DeleteGroup, OffsetKeys, Partitions, Question, Surveyed};
use super::coordinator::{Coordinator, Failure, answer};
use super::group::Group;
use super::limits::{OFFSET_RETENTION_MS, PAGE_ROWS_MAX};
use super::rows::OffsetKey;
use super::table::Table;
use super::transactions::open_transactions;
use crate::cluster::Cluster;

/// Between two sweeps, as in Kafka.
const INTERVAL: Duration = Duration::from_secs(600);
/// The same while groups near their limit. Those that were only left behind then make room in time.
const CROWDED_INTERVAL: Duration = Duration::from_secs(20);

/// Sweeps until the coordinator must be loaded again.
pub async fn run(coordinator: &Coordinator, cluster: &Cluster) -> Result<(), Failure> {
    loop {
        for _ in 0..INTERVAL.as_secs() / CROWDED_INTERVAL.as_secs() {
            tokio::time::sleep(CROWDED_INTERVAL).await;
            if coordinator.visit(|table| table.is_crowded())? {
                break;
            }
        }
        match sweep(coordinator, cluster).await {
            Err(Failure::Read(error)) => {
                tracing::warn!(error = with_causes(&error), "cannot sweep consumer offsets");
            }
            outcome => outcome?,
        }
    }
}

/// One pass over all offsets and groups. What a full queue refuses is left to the next.
pub async fn sweep(coordinator: &Coordinator, cluster: &Cluster) -> Result<(), Failure> {
    let now_ms = cluster.expiry_ms();
    // Topics come back one by one, and consumers later still.
    let is_just_restored = has_just_jumped(coordinator.term, now_ms);
    // Before the others: its end makes a transaction's offsets such ones.
    let open = open_transactions(&coordinator.partition).await?;
    let (mut with_offsets, mut after) =
        (BTreeSet::from_iter(open.into_iter().flat_map(|it| it.groups)), None);
    loop {
        let page = coordinator.read_stale(Question::Survey(now_ms).of("", after)).await?;
        let keys: Vec<_> =
            page.surveyed.iter().filter_map(|it| OffsetKey::parse(&it.key)).collect();
        with_offsets
            .extend(keys.chunk_by(|a, b| a.group == b.group).map(|it| it[0].group.to_owned()));
        if !is_just_restored {
            remove_expired(coordinator, &page.surveyed).await?;
            remove_of_deleted_topics(coordinator, cluster, keys).await;
        }
        after = page.last;
        if after.is_none() {
            return remove_unused_groups(coordinator, &with_offsets).await;
        }
    }
}

/// Whether a group in this term was restored or recovered in the last week. Either sets the term to the clock's milliseconds.
fn has_just_jumped(term: Term, now_ms: u64) -> bool {
    term.get().saturating_add(OFFSET_RETENTION_MS) > now_ms
}

/// The state does not know of members that have joined and not synced yet, so the table has a say.
async fn remove_expired(coordinator: &Coordinator, page: &[Surveyed]) -> Result<(), Failure> {
    let written = coordinator.visit(|table| {
        let is_vacant = |key: OffsetKey<'_>| table.group(key.group).is_none_or(Group::is_vacant);
        let due = page
            .iter()
            .filter(|it| it.is_expired && OffsetKey::parse(&it.key).is_some_and(is_vacant));
        let keys: Vec<_> = due.map(|it| it.key.clone()).collect();
        (!keys.is_empty()).then(|| table.write(Change::Expire(OffsetKeys { keys }).of("")))
    })?;
    if let Some(Ok(written)) = written {
        answer(written).await.map_err(|_| Failure::Closed)?;
    }
    Ok(())
}

pub(super) async fn remove_of_deleted_topics(
    coordinator: &Coordinator,
    cluster: &Cluster,
    mut keys: Vec<OffsetKey<'_>>,
) {
    let is_deleted = |registry: &Registry, key: &OffsetKey<'_>| {
        registry.topic_by_id(TopicId::new(key.partition.topic())).is_none()
    };
    let copy = cluster.node.metadata();
    keys.retain(|key| is_deleted(&copy, key));
    if keys.is_empty() {
        return;
    }
    let Ok(current) = cluster.node.read_metadata().await else { return };
    // A recovered registry may lack topics that nobody has deleted, and that a restore brings back.
    let led = cluster.node.leadership(REGISTRY_GROUP);
    if led.is_none_or(|led| has_just_jumped(led.term, cluster.expiry_ms())) {
        return;
    }
    let mut by_group = BTreeMap::<_, Partitions>::new();
    for key in keys.iter().filter(|key| is_deleted(&current, key)) {
        by_group.entry(key.group).or_default().partitions.push(key.partition);
    }
    for (group, partitions) in by_group {
        let _ = coordinator.write(Change::DeleteOffsets(partitions).of(group)).await;
    }
}

async fn remove_unused_groups(
    coordinator: &Coordinator,
    with_offsets: &BTreeSet<String>,
) -> Result<(), Failure> {
    let ids =
        coordinator.visit(|table| table.groups().map(|(id, _)| id.clone()).collect::<Vec<_>>())?;
    for ids in ids.chunks(PAGE_ROWS_MAX) {
        let deletions = coordinator.visit(|table| {
            let delete = |id: &str| {
                let is_due = !with_offsets.contains(id) && table.is_unused(id);
                is_due.then(|| table.delete(id, DeleteGroup { unless_offsets: true }).ok())?
            };
            ids.iter().map(|id| &**id).filter_map(delete).collect::<Vec<_>>()
        })?;
        for deletion in deletions {
            if !answer(deletion).await.map_err(|_| Failure::Closed)?.is_accepted() {
                return Err(Failure::Diverged);
            }
        }
    }
    coordinator.visit(Table::mark_unused)
}
