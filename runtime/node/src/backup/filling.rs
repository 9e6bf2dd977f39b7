//! Filling groups, from a backup or from elsewhere.
//!
//! ```text
//! check the names → empty or create all groups → wait until their old replicas are gone → send each → wait for the other replicas
//! ```
//!
//! Promise: no group serves its new state while another still serves its old one. The repetition of an
//! interrupted call keeps the writes to the groups that were filled.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use polyraft_actors::control::maintenance::{Refused, Unavailable, retried};
use polyraft_core::mutation::Mutation;
use polyraft_core::ports::Chunk;
use tokio::time::{Instant, sleep};

use super::files::blocking;
use super::transfer::{
    self, Cluster, DELETION_MAX, Holds, Meter, Request, Restoration, Target, Upload, each,
};
use super::{BackupError, ProgressHook, RestoreOptions};

/// Groups that are sent at once.
pub(super) const AT_ONCE: usize = 4;
/// The same for questions.
const ASKED_AT_ONCE: usize = 16;
/// How long other replicas are waited for while no group gets done; a second more for each MiB of the largest.
const STALL_MAX: Duration = Duration::from_secs(60);
/// Between two checks meanwhile.
const POLL: Duration = Duration::from_millis(250);

const RESUMED: &str = "this continues an interrupted restore, and the groups that it had filled keep their new writes. \
    To delete those too, restore once more";

/// One group on its way back.
pub(super) struct Job {
    pub restoration: Arc<Restoration>,
    pub bytes: u64,
    /// Whether all of its topic that the backup has is restored, with the first partition.
    pub is_of_whole_topic: bool,
    /// Its snapshot. It blocks.
    pub chunks: Box<dyn Iterator<Item = Result<Chunk, BackupError>> + Send>,
}

/// As the fields of [`Restored`](super::Restored).
#[derive(Default)]
pub(super) struct Filled {
    pub restored: Vec<String>,
    pub replaced: Vec<String>,
    pub skipped: Vec<String>,
    pub copying: Vec<String>,
    pub warnings: Vec<String>,
}

pub(super) async fn fill(
    cluster: &impl Cluster,
    jobs: Vec<Job>,
    options: &RestoreOptions,
) -> Result<Filled, BackupError> {
    let RestoreOptions { replace, progress, .. } = options;
    let all = Vec::from_iter(jobs.iter().map(|job| job.restoration.clone()));
    let largest_mib = jobs.iter().map(|job| job.bytes >> 20).max().unwrap_or(0);
    let (mut filled, due) = check(cluster, jobs, options).await?;
    if options.dry_run {
        return Ok(filled);
    }
    // A first partition makes way for the others of its topic.
    let (first, others) = due.into_iter().partition(|it| it.restoration.index() == Some(0));
    let mut batches: Vec<Vec<Job>> = vec![first, others];
    if Mutation::RestoredOneByOne.is_on() {
        batches = batches.into_iter().flatten().map(|job| vec![job]).collect();
    }
    let meter = Meter::new("emptying", filled.restored.len(), u64::MAX, progress);
    let mut begun = Vec::new();
    for batch in batches {
        begun.extend(
            each(batch, ASKED_AT_ONCE, |job| begin(cluster.clone(), job, *replace, meter.clone()))
                .await?,
        );
        if Mutation::RestoredOneByOne.is_on() {
            send_all(cluster, std::mem::take(&mut begun), &meter).await?;
        }
    }
    send_all(cluster, begun, &meter).await?;
    filled.copying =
        replicated(cluster, all, STALL_MAX + Duration::from_secs(largest_mib), progress).await?;
    Ok(filled)
}

/// The outcome in advance, and the jobs that are due. Changes nothing.
async fn check(
    cluster: &impl Cluster,
    jobs: Vec<Job>,
    options: &RestoreOptions,
) -> Result<(Filled, Vec<Job>), BackupError> {
    let meter = Meter::new("checking", jobs.len(), u64::MAX, &options.progress);
    let looked = each(jobs, ASKED_AT_ONCE, |job| {
        let (cluster, meter) = (cluster.clone(), meter.clone());
        async move {
            let title = job.restoration.title();
            let target = transfer::look(&cluster, &job.restoration).await;
            meter.add(1, 0);
            Ok::<_, BackupError>((
                target.map_err(|it| it.about(format_args!("{title:?}")))?,
                title,
                job,
            ))
        }
    });
    let mut looked = looked.await?;
    // A group that exists and is empty would serve that.
    looked.sort_by_cached_key(|(target, title, _)| (target.holds != Holds::Nothing, title.clone()));
    let (mut filled, mut due) = (Filled::default(), Vec::new());
    let (mut first_obstacle, mut warnings) = (None, BTreeSet::new());
    // All groups are emptied before the first is filled, so a call that has left one untouched has filled none.
    let resumes = looked.iter().all(|(target, ..)| target.unfinished.is_some())
        && !Mutation::RestoreBegunAnew.is_on();
    for (Target { holds, mut obstacle, warning, replaces_topic, .. }, title, job) in looked {
        if (resumes || !options.replace) && matches!(holds, Holds::Copying | Holds::Restored) {
            filled.skipped.push(title);
            continue;
        }
        let other_topic = job.restoration.topic().filter(|_| replaces_topic);
        if replaces_topic && !job.is_of_whole_topic {
            let why = "another topic has this name by now: delete it, or restore the whole topic with its partition 0, over that one or under another name";
            obstacle = Some(why.into());
        } else if holds > Holds::Nothing {
            filled.replaced.push(other_topic.map_or(&title[..], |it| it.name()).to_owned());
        }
        first_obstacle =
            first_obstacle.or(obstacle.map(|why| format!("{title:?}: {why}; nothing has changed")));
        warnings.extend(warning);
        filled.restored.push(title);
        due.push(job);
    }
    if !options.replace && !filled.replaced.is_empty() {
        return Err(BackupError::Occupied(filled.replaced));
    }
    if options.replace && !filled.skipped.is_empty() {
        warnings.insert(RESUMED.to_owned());
    }
    filled.warnings.extend(warnings);
    first_obstacle.map_or(Ok((filled, due)), |why| Err(Refused(why).into()))
}

async fn begin(
    cluster: impl Cluster,
    job: Job,
    replaces: bool,
    meter: Meter,
) -> Result<(Job, Upload), BackupError> {
    let upload = Upload::begin(&cluster, &job.restoration, replaces).await;
    let upload = upload.map_err(|it| it.about(format_args!("{:?}", job.restoration.title())))?;
    meter.add(1, 0);
    Ok((job, upload))
}

async fn send_all(
    cluster: &impl Cluster,
    begun: Vec<(Job, Upload)>,
    meter: &Meter,
) -> Result<(), BackupError> {
    meter.restart("deleting earlier replicas", begun.len());
    let all = Vec::from_iter(begun.iter().map(|(job, _)| job.restoration.clone()));
    each(all, ASKED_AT_ONCE, |it| await_deletion(cluster.clone(), it, meter.clone())).await?;
    meter.restart("restoring", begun.len());
    each(begun, AT_ONCE, |(job, upload)| send(cluster.clone(), job, upload, meter.clone()))
        .await
        .map(drop)
}

async fn await_deletion(
    cluster: impl Cluster,
    restoration: Arc<Restoration>,
    meter: Meter,
) -> Result<(), BackupError> {
    let is_deleted = || async {
        meter.add(0, 0);
        match transfer::look(&cluster, &restoration).await.map(|it| it.undeleted) {
            Ok(Some(node)) => {
                Err(Unavailable(format!("node {node} has not deleted its earlier replica yet")))
            }
            // An error of the question itself has had its retries.
            answer => Ok(answer),
        }
    };
    let deleted = retried(DELETION_MAX, is_deleted).await.and_then(|answer| answer);
    deleted.map_err(|it| it.about(format_args!("{:?}", restoration.title())))?;
    meter.add(1, 0);
    Ok(())
}

async fn send(
    cluster: impl Cluster,
    job: Job,
    mut upload: Upload,
    meter: Meter,
) -> Result<(), BackupError> {
    let Job { restoration, mut chunks, .. } = job;
    loop {
        let chunk;
        (chunk, chunks) = blocking(move || Ok((chunks.next().transpose()?, chunks))).await?;
        let Some(chunk) = chunk else { break };
        let sent = upload.send(&cluster, chunk, &meter).await;
        sent.map_err(|it| it.about(format_args!("{:?}", restoration.title())))?;
    }
    meter.add(1, 0);
    Ok(())
}

/// Waits until the groups have their replicas, and then ends the restore. Returns those that have not.
async fn replicated(
    cluster: &impl Cluster,
    mut left: Vec<Arc<Restoration>>,
    patience: Duration,
    progress: &ProgressHook,
) -> Result<Vec<String>, BackupError> {
    let (meter, mut until) =
        (Meter::new("replicating", left.len(), u64::MAX, progress), Instant::now() + patience);
    let mut unfinished = Vec::new();
    while let Some(restoration) = left.last().filter(|_| Instant::now() < until) {
        let target = transfer::look(cluster, restoration).await?;
        match target.holds {
            Holds::Restored => {
                left.pop();
                unfinished.extend(target.unfinished);
                meter.add(1, 0);
                until = Instant::now() + patience;
            }
            Holds::Copying => sleep(POLL).await,
            // Its replica may not be on the disk yet.
            Holds::Nothing if Instant::now() + 8 * POLL < until => sleep(POLL).await,
            Holds::Absent | Holds::Nothing | Holds::Data => {
                return Err(Refused(format!(
                    "{:?} was sent, but does not serve it: see its status",
                    restoration.title()
                ))
                .into());
            }
        }
    }
    if left.is_empty() && !unfinished.is_empty() {
        transfer::insist(cluster, Request::Finish, transfer::json(&unfinished)).await?;
    }
    Ok(left.iter().map(|it| it.title()).collect())
}
