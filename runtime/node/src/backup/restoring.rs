//! Restoring a backup, or importing rows from elsewhere.
//!
//! ```text
//! check the files → check the names → for each group: empty or create it, send its file → wait for the other replicas
//! ```

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use polyraft_actors::control::maintenance::Refused;
use polyraft_core::entry::{Configuration, Member};
use polyraft_core::ids::{GroupId, LogIndex, NodeId, ReplicaId, Term};
use polyraft_core::maintenance::frames;
use polyraft_core::ports::{Chunk, Cut};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep};

use super::files::{self, blocking};
use super::manifest::{check_unambiguous, is_named};
use super::transfer::{self, Cluster, Holds, Meter, PART_BYTES_MAX, Restoration, each};
use super::{
    Backup, BackupError, Manifest, ProgressHook, RestoreOptions, Restored, SavedGroup, folder,
    listed,
};

/// Groups that are sent at once.
const AT_ONCE: usize = 4;
/// The same for questions.
const ASKED_AT_ONCE: usize = 16;
/// How long other replicas are waited for while no group gets done; a second more for each MiB of the largest.
const STALL_MAX: Duration = Duration::from_secs(60);
/// Between two checks meanwhile.
const POLL: Duration = Duration::from_millis(250);
/// Bytes of imported rows in one chunk.
const CHUNK_BYTES: usize = 1 << 20;

/// Sends a group's stream to the function that it is given, until that returns false. It blocks.
type Stream = Box<dyn FnOnce(&dyn Fn(Bytes) -> bool) -> Result<(), BackupError> + Send>;

/// One group on its way back.
struct Job {
    title: String,
    restoration: Restoration,
    bytes: u64,
    stream: Stream,
}

/// See [`crate::Node::restore`].
pub async fn restore(
    cluster: &impl Cluster,
    dir: &Path,
    options: RestoreOptions,
) -> Result<Restored, BackupError> {
    let (dir, asked) = (dir.to_owned(), options.groups.clone());
    let has_all = move |it: &Manifest| match &asked[..] {
        [] => it.is_of_all_groups,
        asked => asked.iter().all(|asked| it.groups.iter().any(|it| it.is_named(asked))),
    };
    let found = blocking(move || {
        let backup = folder::find(&dir, has_all)?;
        Ok((files::read_registry(&backup)?, backup))
    });
    let (registry, backup) = found.await?;
    let groups = select(&backup, &transfer::catalogue(cluster).await?.0.cluster, &options)?;
    let meter = Meter::new("verifying", groups.len(), u64::MAX, &options.progress);
    let checks = each(groups.clone(), AT_ONCE, |group| {
        let (dir, meter) = (backup.dir.clone(), meter.clone());
        blocking(move || files::check(&dir, &group).map(|()| meter.add(1, group.bytes)))
    });
    checks.await?;
    let job = |group: SavedGroup| {
        let described =
            Restoration::new(GroupId::new(group.group), group.name.clone(), group.source());
        let (restoration, title) = match options.rename.clone().filter(|name| *name != group.name) {
            Some(name) => (described.as_in(&registry).renamed(name.clone()), name),
            None => (described.as_in(&registry), group.title.clone()),
        };
        let (dir, bytes) = (backup.dir.clone(), group.bytes);
        let stream: Stream = Box::new(move |send| files::read(&dir, &group, |part| Ok(send(part))));
        Job { title, restoration, bytes, stream }
    };
    let jobs = groups.into_iter().map(job).collect();
    let [restored, skipped, copying, warnings] =
        run(cluster, jobs, options.replace, &options.progress).await?;
    Ok(Restored { backup, restored, skipped, copying, warnings })
}

/// Makes a group of `rows`, about `bytes` of them, as a restore would. `source` tells them from others. Returns whether it
/// was needed: an earlier run may have done it.
pub async fn import(
    cluster: &impl Cluster,
    (name, source, bytes): (String, u64, u64),
    rows: impl Iterator<Item = Result<(Bytes, Bytes), BackupError>> + Send + 'static,
    options: RestoreOptions,
) -> Result<bool, BackupError> {
    let stream: Stream = Box::new(move |send| {
        let send_all = |chunk| {
            let frame = frames::encode(chunk);
            frame.chunks(PART_BYTES_MAX).all(|part| send(frame.slice_ref(part)))
        };
        let (mut chunk, mut bytes) = (Chunk::default(), 0);
        for row in rows {
            let (key, value) = row?;
            bytes += key.len() + value.len();
            chunk.rows.push((key, Some(value)));
            if bytes >= CHUNK_BYTES {
                bytes = 0;
                if !send_all(std::mem::take(&mut chunk)) {
                    return Ok(());
                }
            }
        }
        // Only the entry counts, and the group's log begins far behind it.
        let configuration = Configuration::initial(vec![Member {
            replica: ReplicaId::new(1),
            node: NodeId::new(1),
        }]);
        send_all(Chunk {
            cut: Some(Cut { applied: LogIndex::new(1), term: Term::new(1), configuration }),
            ..chunk
        });
        Ok(())
    });
    let restoration = Restoration::new(GroupId::new(0), name.clone(), source.max(1));
    let job = Job { title: name.clone(), restoration, bytes, stream };
    let [imported, _, copying, _] =
        run(cluster, vec![job], options.replace, &options.progress).await?;
    match copying.is_empty() {
        true => Ok(!imported.is_empty()),
        false => Err(Refused(format!(
            "{name:?} is imported, but may not have all replicas yet: see its status"
        ))
        .into()),
    }
}

fn select(
    backup: &Backup,
    cluster: &str,
    options: &RestoreOptions,
) -> Result<Vec<SavedGroup>, BackupError> {
    let Manifest { cluster: of, groups, missing, .. } = &backup.manifest;
    let unfit = |why: String| Err(BackupError::Unfit { dir: backup.dir.clone(), why });
    let expected = options.from_cluster.as_deref().unwrap_or(cluster);
    if of != expected {
        return unfit(format!("this backup is of cluster {of:?}, not {expected:?}"));
    }
    let is_asked = |group: (u64, &str, &str)| {
        options.groups.is_empty() || options.groups.iter().any(|asked| is_named(asked, group))
    };
    let lacking: Vec<_> = missing
        .iter()
        .filter(|it| is_asked((0, "", &it.title)))
        .map(|it| it.title.clone())
        .collect();
    if !lacking.is_empty() && !options.accept_missing {
        return unfit(format!("this backup is incomplete: it lacks {}", listed(&lacking)));
    }
    let is_unknown = |asked: &&String| !groups.iter().any(|it| it.is_named(asked));
    if let Some(unknown) = options.groups.iter().find(is_unknown) {
        return unfit(format!("this backup has no group or topic {unknown:?}"));
    }
    for asked in &options.groups {
        check_unambiguous(asked, groups.iter().map(SavedGroup::names))
            .map_err(BackupError::Options)?;
    }
    let groups: Vec<_> = groups.iter().filter(|it| is_asked(it.names())).cloned().collect();
    match (&options.rename, groups.len()) {
        (Some(name), count @ (0 | 2..)) => Err(BackupError::Options(format!(
            "one group can get the name {name:?}, not {count}: choose it"
        ))),
        (Some(_), _) => check_kind(&groups[0], options).map(|()| groups),
        _ => Ok(groups),
    }
}

fn check_kind(renamed: &SavedGroup, options: &RestoreOptions) -> Result<(), BackupError> {
    match (crate::PartitionName::parse(&renamed.name), &options.kinds_renamed) {
        (Some(it), Some(kinds)) if !kinds.iter().any(|kind| kind == it.kind) => {
            Err(BackupError::Options(format!(
                "{:?} is a partition of the kind {:?}, and can be restored only under its own name",
                renamed.title, it.kind
            )))
        }
        _ => Ok(()),
    }
}

/// Returns the titles of the groups that were restored, skipped, and are still being copied; and warnings.
async fn run(
    cluster: &impl Cluster,
    jobs: Vec<Job>,
    replaces: bool,
    progress: &ProgressHook,
) -> Result<[Vec<String>; 4], BackupError> {
    let all: Vec<_> =
        jobs.iter().map(|job| (job.title.clone(), Arc::new(job.restoration.clone()))).collect();
    let patience =
        STALL_MAX + Duration::from_secs(jobs.iter().map(|job| job.bytes >> 20).max().unwrap_or(0));
    let meter = Meter::new("checking", jobs.len(), u64::MAX, progress);
    let looked = each(jobs, ASKED_AT_ONCE, |job| {
        let (cluster, meter) = (cluster.clone(), meter.clone());
        async move {
            let target = transfer::look(&cluster, &job.restoration)
                .await
                .map_err(|it| it.about(format_args!("{:?}", job.title)))?;
            meter.add(1, 0);
            Ok::<_, BackupError>((target, job))
        }
    });
    let mut looked = looked.await?;
    // A group that exists and is empty would serve that.
    looked.sort_by_cached_key(|(target, job)| (target.holds != Holds::Nothing, job.title.clone()));
    let is_done = |holds| !replaces && matches!(holds, Holds::Copying | Holds::Restored);
    let (skipped, due): (Vec<_>, Vec<_>) =
        looked.into_iter().partition(|(target, _)| is_done(target.holds));
    let titles = |jobs: &[(_, Job)]| Vec::from_iter(jobs.iter().map(|(_, job)| job.title.clone()));
    let occupied = due.iter().filter(|(target, _)| !replaces && target.holds == Holds::Data);
    let occupied: Vec<_> = occupied.map(|(_, job)| job.title.clone()).collect();
    if !occupied.is_empty() {
        return Err(BackupError::Occupied(occupied));
    }
    if let Some((why, job)) =
        due.iter().find_map(|(target, job)| Some((target.obstacle.as_ref()?, job)))
    {
        return Err(Refused(format!("{:?}: {why}; nothing has changed", job.title)).into());
    }
    let warnings = BTreeSet::from_iter(due.iter().filter_map(|(it, _)| it.warning.clone()));
    let (restored, meter) = (titles(&due), Meter::new("restoring", due.len(), u64::MAX, progress));
    each(due, AT_ONCE, |(_, job)| send(cluster.clone(), job, replaces, meter.clone())).await?;
    let copying = replicated(cluster, all, patience, progress).await?;
    Ok([restored, titles(&skipped), copying, Vec::from_iter(warnings)])
}

async fn send(
    cluster: impl Cluster,
    job: Job,
    replaces: bool,
    meter: Meter,
) -> Result<(), BackupError> {
    let (Job { title, restoration, stream, .. }, (into, parts)) = (job, mpsc::channel(4));
    let read = blocking(move || stream(&|part| into.blocking_send(part).is_ok()));
    let (read, sent) =
        tokio::join!(read, transfer::upload(&cluster, (&restoration, replaces), &meter, parts));
    read?;
    sent.map_err(|error| error.about(format_args!("{title:?}")))?;
    meter.add(1, 0);
    Ok(())
}

/// Waits until the groups have their replicas. Returns those that have not.
async fn replicated(
    cluster: &impl Cluster,
    mut left: Vec<(String, Arc<Restoration>)>,
    patience: Duration,
    progress: &ProgressHook,
) -> Result<Vec<String>, BackupError> {
    let (meter, mut until) =
        (Meter::new("replicating", left.len(), u64::MAX, progress), Instant::now() + patience);
    while let Some((title, restoration)) = left.last().filter(|_| Instant::now() < until) {
        match transfer::look(cluster, restoration).await?.holds {
            Holds::Restored => {
                left.pop();
                meter.add(1, 0);
                until = Instant::now() + patience;
            }
            Holds::Copying => sleep(POLL).await,
            // Its replica may not be on the disk yet.
            Holds::Nothing if Instant::now() + 8 * POLL < until => sleep(POLL).await,
            Holds::Absent | Holds::Nothing | Holds::Data => {
                return Err(Refused(format!(
                    "{title:?} was sent, but does not serve it: see its status"
                ))
                .into());
            }
        }
    }
    Ok(left.into_iter().map(|(title, _)| title).collect())
}
