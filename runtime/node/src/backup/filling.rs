//! Filling groups, from a backup or from elsewhere.
//!
//! ```text
//! check the names → empty or create all groups → wait until their old replicas are gone → send each → wait for the other replicas
//! ```
//!
//! Promise: no group serves its new state while another still serves its old one. The repetition of an
//! interrupted call keeps the writes to the groups that were filled.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use polyraft_actors::control::maintenance::{Refused, Unavailable, retried};
use polyraft_core::mutation::Mutation;
use polyraft_core::ports::Chunk;
use tokio::sync::Mutex;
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

const RESUMED: &str = "this continues an interrupted restore, and the groups that serve this backup keep their new writes. \
    To delete those too, restore once more";

/// One group on its way back.
pub(super) struct Job {
    pub restoration: Arc<Restoration>,
    pub bytes: u64,
    /// Whether all of its topic is restored but what the caller does without, and the first partition in any case.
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
    pub faulted: Vec<String>,
    pub warnings: Vec<String>,
}

impl Filled {
    /// The groups that may lack a replica in service.
    pub fn incomplete(&self) -> Vec<String> {
        [&self.copying[..], &self.faulted].concat()
    }
}

#[derive(Default)]
struct Plan {
    /// The outcome in advance.
    filled: Filled,
    due: Vec<Job>,
    /// The ids of those of them that an earlier call has restored from the same backup.
    restored_before: Vec<u64>,
}

pub(super) async fn fill(
    cluster: &impl Cluster,
    jobs: Vec<Job>,
    options: &RestoreOptions,
) -> Result<Filled, BackupError> {
    let RestoreOptions { replace, progress, .. } = options;
    let all = Vec::from_iter(jobs.iter().map(|job| job.restoration.clone()));
    let largest_mib = jobs.iter().map(|job| job.bytes >> 20).max().unwrap_or(0);
    let Plan { mut filled, due, restored_before } = check(cluster, jobs, options).await?;
    if options.dry_run {
        return Ok(filled);
    }
    // In one step, before any is emptied: a repetition must not take them for this call's work.
    report(cluster, Request::Forget, &restored_before).await?;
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
    (filled.copying, filled.faulted) =
        replicated(cluster, all, STALL_MAX + Duration::from_secs(largest_mib), progress).await?;
    Ok(filled)
}

async fn report(
    cluster: &impl Cluster,
    request: Request,
    groups: &[u64],
) -> Result<(), BackupError> {
    if !groups.is_empty() {
        transfer::insist(cluster, request, transfer::json(&groups)).await?;
    }
    Ok(())
}

/// Changes nothing.
async fn check(
    cluster: &impl Cluster,
    jobs: Vec<Job>,
    options: &RestoreOptions,
) -> Result<Plan, BackupError> {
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
    let Plan { mut filled, mut due, mut restored_before } = Plan::default();
    let (mut first_obstacle, mut warnings) = (None, BTreeSet::new());
    let resumes = looked.iter().any(|(target, ..)| target.is_unfinished)
        && !options.anew
        && !Mutation::RestoreBegunAnew.is_on();
    let mut without_note = Vec::new();
    for (Target { holds, mut obstacle, warning, replaces_topic, group, .. }, title, job) in looked {
        if matches!(holds, Holds::Copying | Holds::Restored) {
            if resumes || !options.replace {
                filled.skipped.push(title);
                continue;
            }
            match group {
                Some(group) => restored_before.push(group),
                None => without_note.push(title.clone()),
            }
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
    if !options.anew && !without_note.is_empty() {
        return Err(BackupError::RestoredBefore(without_note));
    }
    if options.replace && !filled.skipped.is_empty() {
        warnings.insert(RESUMED.to_owned());
    }
    filled.warnings.extend(warnings);
    first_obstacle.map_or(Ok(Plan { filled, due, restored_before }), |why| Err(Refused(why).into()))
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
    let begun =
        each(begun, ASKED_AT_ONCE, |it| await_deletion(cluster.clone(), it, meter.clone())).await?;
    meter.restart("restoring", begun.len());
    // A node that fails gets no further group, and the others get theirs.
    let failures = Arc::new(Mutex::new(BTreeMap::new()));
    let sends = each(begun, AT_ONCE, |(job, upload)| {
        let (node, failures) = (upload.seed.node, failures.clone());
        let sent = send(cluster.clone(), job, upload, meter.clone());
        async move {
            if failures.lock().await.contains_key(&node) {
                return Ok(());
            }
            match sent.await {
                Err(BackupError::Cluster(error)) => drop(failures.lock().await.insert(node, error)),
                outcome => outcome?,
            }
            Ok::<_, BackupError>(())
        }
    });
    sends.await?;
    failures.lock().await.pop_first().map_or(Ok(()), |(_, error)| Err(error.into()))
}

async fn await_deletion(
    cluster: impl Cluster,
    (job, mut upload): (Job, Upload),
    meter: Meter,
) -> Result<(Job, Upload), BackupError> {
    let restoration = job.restoration.clone();
    let is_deleted = || async {
        meter.add(0, 0);
        match transfer::look(&cluster, &restoration).await {
            Ok(Target { undeleted: Some(node), .. }) => {
                Err(Unavailable(format!("node {node} has not deleted its earlier replica yet")))
            }
            // An error of the question itself has had its retries.
            answer => Ok(answer),
        }
    };
    let deleted = retried(DELETION_MAX, is_deleted).await.and_then(|answer| answer);
    let target = deleted.map_err(|it| it.about(format_args!("{:?}", restoration.title())))?;
    // A node of release 0.1.2 names neither the group nor what is undeleted.
    upload.is_cleared = target.group.is_some();
    meter.add(1, 0);
    Ok((job, upload))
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

/// Waits until the groups have their replicas, and then ends the restore. Returns those that have not, and those with a faulted one.
async fn replicated(
    cluster: &impl Cluster,
    mut left: Vec<Arc<Restoration>>,
    patience: Duration,
    progress: &ProgressHook,
) -> Result<(Vec<String>, Vec<String>), BackupError> {
    let (meter, mut until) =
        (Meter::new("replicating", left.len(), u64::MAX, progress), Instant::now() + patience);
    let (mut unfinished, mut copying, mut faulted) = (Vec::new(), Vec::new(), Vec::new());
    while let Some(restoration) = left.last() {
        meter.add(0, 0);
        let target = transfer::look(cluster, restoration).await?;
        match target.holds {
            Holds::Restored => {
                faulted.extend(left.pop().filter(|_| target.is_faulted).map(|it| it.title()));
                unfinished.extend(target.group.filter(|_| target.is_unfinished));
                meter.add(1, 0);
                until = Instant::now() + patience;
            }
            Holds::Copying if copying.is_empty() && Instant::now() < until => sleep(POLL).await,
            Holds::Copying => copying.extend(left.pop().map(|it| it.title())),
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
    // Otherwise the caller repeats it, which must keep the new writes.
    if copying.is_empty() && faulted.is_empty() {
        report(cluster, Request::Finish, &unfinished).await?;
    }
    Ok((copying, faulted))
}
