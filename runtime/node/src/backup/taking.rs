//! Taking a backup: the groups of the catalogue, a few at a time, into a new folder.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use polyraft_actors::control::maintenance::retried;
use polyraft_core::cluster::cluster_version::NEWEST;
use polyraft_core::cluster::registry::codec;
use polyraft_core::ids::GroupId;
use tokio::sync::mpsc;

use super::files::{self, blocking};
use super::folder::Unfinished;
use super::transfer::{self, Cluster, Meter, RETRY_MAX, Request, each};
use super::{
    Backup, BackupError, BackupOptions, FIRST_SETTING, Manifest, MissingGroup, RATE_MIN, SavedGroup,
};

/// Groups that are read at once. Each holds a few MiB.
const AT_ONCE: usize = 4;
/// Before each further attempt at the groups that have failed.
const PAUSES: [Duration; 2] = [Duration::from_secs(2), Duration::from_secs(8)];

fn now_ms() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_millis() as u64)
}

/// See [`crate::Node::backup`].
pub async fn take(
    cluster: &impl Cluster,
    dir: &Path,
    options: BackupOptions,
) -> Result<Backup, BackupError> {
    let BackupOptions { groups: asked, bytes_per_second, keep, progress } = options;
    if bytes_per_second < RATE_MIN {
        return Err(BackupError::Options(format!(
            "a rate of {bytes_per_second} bytes per second is too low: the least is 1MiB"
        )));
    }
    let began_ms = now_ms();
    let (catalogue, registry) = transfer::catalogue(cluster).await?;
    let wanted = catalogue.select(&asked)?;
    let (above, name) = (dir.to_owned(), catalogue.cluster.clone());
    let known = codec::decode_registry(&registry).unwrap_or_default();
    let is_first = |it: &SavedGroup| {
        let topic = known.partition_of(GroupId::new(it.group));
        topic.is_some_and(|(topic, _)| topic.config().settings.contains_key(FIRST_SETTING))
    };
    let meter = Meter::new("copying", wanted.len(), bytes_per_second, &progress);
    let (first, others) = wanted.into_iter().partition(is_first);
    let open = move || Unfinished::open(&above, (&name, &known), began_ms);
    let folder = Arc::new(blocking(open).await?);
    let (groups, missing) = save_in_order(cluster, &folder, [first, others], &meter).await?;
    let manifest = Manifest {
        cluster: catalogue.cluster,
        cluster_version: final_version(cluster, catalogue.cluster_version).await,
        began_ms: folder.began_ms,
        ended_ms: now_ms(),
        is_of_all_groups: asked.is_empty(),
        registry_crc32c: 0,
        groups,
        missing,
    };
    let backup = blocking(move || {
        let backup = folder.finish(manifest, registry)?;
        let keep = keep.filter(|_| backup.manifest.is_complete());
        keep.map_or(Ok(()), |keep| folder.prune(&backup.dir, keep.get())).map(|()| backup)
    });
    let backup = backup.await?;
    let complete = Request::Complete { began_ms: backup.manifest.began_ms };
    if backup.manifest.is_complete()
        && let Err(error) = transfer::insist(cluster, complete, Bytes::new()).await
    {
        tracing::warn!(%error, "the backup is complete, but the cluster has not noted its time");
    }
    Ok(backup)
}

/// The cluster version after all groups are saved. If it has risen from `first` meanwhile, some may have newer formats.
async fn final_version(cluster: &impl Cluster, first: u32) -> u32 {
    if first >= NEWEST {
        return first;
    }
    match transfer::catalogue(cluster).await {
        Ok((catalogue, _)) => catalogue.cluster_version.max(first),
        Err(error) => {
            tracing::warn!(%error, "the cluster version is unknown: earlier releases may refuse this backup");
            NEWEST
        }
    }
}

async fn save_in_order(
    cluster: &impl Cluster,
    folder: &Arc<Unfinished>,
    stages: [Vec<SavedGroup>; 2],
    meter: &Meter,
) -> Result<(Vec<SavedGroup>, Vec<MissingGroup>), BackupError> {
    let (mut groups, mut missing) = (Vec::new(), Vec::new());
    for stage in stages {
        let (saved, failed) = save_all(cluster, folder, stage, meter).await?;
        groups.extend(saved);
        missing.extend(failed);
    }
    groups.sort_by_key(|it| it.group);
    Ok((groups, missing))
}

/// A group that fails is tried again after the others, unless it was removed meanwhile.
async fn save_all(
    cluster: &impl Cluster,
    folder: &Arc<Unfinished>,
    mut left: Vec<SavedGroup>,
    meter: &Meter,
) -> Result<(Vec<SavedGroup>, Vec<MissingGroup>), BackupError> {
    let (mut saved, mut pauses) = (Vec::new(), PAUSES.into_iter());
    loop {
        let attempts = each(left, AT_ONCE, |group| {
            let (cluster, folder, meter) = (cluster.clone(), folder.clone(), meter.clone());
            async move {
                match save(&cluster, folder, group.clone(), &meter).await {
                    Err(BackupError::Cluster(error)) => Ok(Err((group, error.to_string()))),
                    outcome => outcome.inspect(|_| meter.add(1, 0)).map(Ok),
                }
            }
        });
        let mut failed = Vec::new();
        for attempt in attempts.await? {
            attempt.map_or_else(|it| failed.push(it), |it| saved.push(it));
        }
        if !failed.is_empty() {
            // If the node itself is gone, this fails, and the next run goes on.
            let (now, _) = retried(RETRY_MAX, || transfer::catalogue(cluster)).await?;
            let exist: BTreeSet<u64> = now.groups.into_iter().map(|(group, ..)| group).collect();
            failed.retain(|(it, _)| exist.contains(&it.group));
        }
        let Some(pause) = pauses.next().filter(|_| !failed.is_empty()) else {
            failed.sort_by_key(|(it, _)| it.group);
            let missing = failed.into_iter().map(|(it, why)| MissingGroup { title: it.title, why });
            return Ok((saved, missing.collect()));
        };
        tokio::time::sleep(pause).await;
        left = failed.into_iter().map(|(group, _)| group).collect();
    }
}

async fn save(
    cluster: &impl Cluster,
    folder: Arc<Unfinished>,
    group: SavedGroup,
    meter: &Meter,
) -> Result<SavedGroup, BackupError> {
    let is_whole = |dir: &Path, saved: &SavedGroup| {
        let (dir, saved) = (dir.to_owned(), saved.clone());
        async { blocking(move || files::check(&dir, &saved)).await.is_ok() }
    };
    if let Some(resumed) = folder.resumed.get(&group.group).filter(|it| it.name == group.name)
        && is_whole(&folder.dir, resumed).await
    {
        return Ok(resumed.clone());
    }
    let earlier = folder.earlier.get(&group.group).filter(|(_, it)| it.name == group.name);
    let mut opened =
        transfer::open(cluster, group.group, earlier.map(|(_, it)| it.version())).await?;
    if let Some((dir, earlier)) = earlier.filter(|_| opened.ticket == 0).cloned() {
        if is_whole(&dir, &earlier).await {
            let (title, is_confirmed) = (group.title, opened.is_confirmed);
            let saved = SavedGroup { title, is_confirmed, is_unchanged: true, ..earlier };
            return blocking(move || {
                folder.link(&dir, saved.group).and_then(|()| folder.note(&saved)).map(|()| saved)
            })
            .await;
        }
        tracing::warn!(dir = %dir.display(), group = group.title, "a file of an earlier backup is damaged");
        opened = transfer::open(cluster, group.group, None).await?;
    }
    let ((into, mut parts), path) = (mpsc::channel(4), files::path_of(&folder.dir, group.group));
    let written =
        blocking(move || files::write(&path, std::iter::from_fn(|| parts.blocking_recv())));
    let (written, cut) = tokio::join!(written, transfer::download(cluster, opened, meter, into));
    let ((bytes, crc32c), cut) = (written?, cut?);
    let (index, term, written_ms) = (cut.applied.get(), cut.term.get(), opened.written_ms);
    let saved = SavedGroup {
        index,
        term,
        written_ms,
        is_confirmed: opened.is_confirmed,
        bytes,
        crc32c,
        ..group
    };
    blocking(move || folder.note(&saved).map(|()| saved)).await
}
