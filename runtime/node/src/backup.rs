//! Backups: plain files with the state of a live cluster's groups, and the way back from them.
//!
//! ```no_run
//! use polyraft::backup::{self, BackupOptions, RestoreOptions};
//!
//! # async fn run(node: polyraft::Node, new: polyraft::Node) -> Result<(), Box<dyn std::error::Error>> {
//! let taken = node.backup("backups", BackupOptions::default()).await?; // a new folder in there
//! backup::verify(&taken.dir)?; // needs no cluster
//! new.restore("backups", RestoreOptions::default()).await?; // the newest one, into a cluster of any size
//! # Ok(()) }
//! ```
//!
//! The groups are saved as a crash of all nodes at [one moment](Manifest::is_of_one_moment) could have left them.
//! `deploy/BACKUP.md` is the manual.

mod encryption;
mod files;
mod filling;
mod folder;
mod group_copy;
mod group_files;
mod history;
mod manifest;
mod restoring;
mod served;
mod taking;
mod targets;
#[doc(hidden)]
pub mod transfer;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};

pub use encryption::{Decrypt, Encrypt};
pub use manifest::{Manifest, MissingGroup, SavedGroup};
pub(crate) use manifest::{REGISTRY_TITLE, check_unambiguous, is_named};
#[doc(hidden)]
pub use restoring::{import, recreate, restore};
#[doc(hidden)]
pub use taking::take;

use crate::MaintenanceError;
use crate::node::Node;
use crate::{Registry, Topic, TopicId};

/// The partitions of a topic with this key in its [settings](crate::TopicConfig::settings) are copied before all other groups
/// if a backup cannot have one moment. Its value does not matter. Use it for groups that refer to positions in others.
pub const FIRST_SETTING: &str = "polyraft.backup.first";

/// The lowest rate of a backup, in bytes per second.
pub const RATE_MIN: u64 = 1 << 20;

/// How a backup is taken.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct BackupOptions {
    /// Only these: names of groups, names of topics, `TOPIC/INDEX` or `id:ID`. Default: none, which means all.
    pub groups: Vec<String>,
    /// At least [`RATE_MIN`]; default 32 MiB. What the groups write meanwhile is read without a limit.
    pub bytes_per_second: u64,
    /// After a complete backup of all groups, keep this many such backups and delete older ones, but for the last one before each
    /// recovery or restore, and the last of one moment. Default: delete nothing.
    pub keep: Option<std::num::NonZeroUsize>,
    /// Is told how far it is.
    pub progress: ProgressHook,
    /// Encrypts the groups' data. The manifest and the registry stay readable, with all names, sizes and topics' settings and metadata.
    /// Needs cluster version 15. A folder that has had an encrypted backup takes no plain one. Default: none.
    pub encryption: Option<Arc<dyn Encrypt>>,
}

impl Default for BackupOptions {
    fn default() -> Self {
        let (groups, keep, progress, encryption) = Default::default();
        Self { groups, bytes_per_second: 32 << 20, keep, progress, encryption }
    }
}

/// How a backup is restored.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct RestoreOptions {
    /// Only these, as in [`BackupOptions::groups`].
    pub groups: Vec<String>,
    /// Another name for the one group or topic that is restored. A topic of one partition stays a topic if it is named as `TOPIC/`.
    pub rename: Option<String>,
    /// The kinds of partitions that may leave their topic by a new name. That name selects the state machine, which must understand their state.
    /// Default: all.
    pub kinds_renamed: Option<Vec<String>>,
    /// **Delete** what groups and topics of the same names hold now. Without it only empty ones are replaced.
    pub replace: bool,
    /// With `replace`, also **delete** the writes to groups that an interrupted call has restored from this backup. Below cluster
    /// version 13 any earlier call may have been interrupted: see [`BackupError::RestoredBefore`]. From a folder of backups, the
    /// newest is then taken even if the interrupted call used another.
    pub anew: bool,
    /// The name of the backup's cluster, if this one has another.
    pub from_cluster: Option<String>,
    /// Restore a backup that lacks groups.
    pub accept_missing: bool,
    /// Make every check, and say what would be done, but change nothing.
    pub dry_run: bool,
    /// By kind, [settings](crate::TopicConfig::settings) that restored topics get before they serve. Below cluster version 13, a
    /// topic that exists does not get them. Where it has a greater number, it keeps that.
    pub settings: BTreeMap<String, BTreeMap<String, String>>,
    /// By kind, the cluster versions that have changed its state. This cluster needs each that the backup's cluster had:
    /// an earlier release would misread the state.
    pub state_versions: BTreeMap<String, Vec<u32>>,
    /// More of those settings, for a service whose topics inherit some from their cluster.
    pub topic_settings: Option<TopicSettingsHook>,
    /// Needed if the backup is encrypted.
    pub decryption: Option<Arc<dyn Decrypt>>,
    /// Is told how far it is.
    pub progress: ProgressHook,
}

/// Gets the backup's registry, the cluster's, and the topics as they are to be restored. Returns settings for some of those.
pub type TopicSettingsHook =
    fn(&Registry, &Registry, &[&Topic]) -> BTreeMap<TopicId, BTreeMap<String, String>>;

/// How far a backup or a restore is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct Progress {
    /// What is being done, such as "copying".
    pub stage: &'static str,
    /// Groups that have passed this stage.
    pub done: usize,
    /// Groups that have to.
    pub groups: usize,
    /// Bytes that were read or written so far.
    pub bytes: u64,
}

/// A function that is called with each step's [`Progress`], on any thread. It must not block. The default does nothing.
#[derive(Clone, Default)]
pub struct ProgressHook(Option<Arc<dyn Fn(Progress) + Send + Sync>>);

impl<F: Fn(Progress) + Send + Sync + 'static> From<F> for ProgressHook {
    fn from(hook: F) -> Self {
        Self(Some(Arc::new(hook)))
    }
}

impl fmt::Debug for ProgressHook {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ProgressHook")
    }
}

/// A backup on a disk.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Backup {
    /// Its folder.
    pub dir: PathBuf,
    /// What is in it. Look at [`Manifest::missing`] and [`SavedGroup::is_confirmed`].
    pub manifest: Manifest,
    /// Sentences about the backups of its folder: why one is not deleted, or was passed over.
    pub notes: Vec<String>,
    /// Of one that was just taken: the bytes that came from the cluster. The rest is linked from the backup before.
    pub copied_bytes: u64,
    /// Likewise: the longest time for which proposals had to wait.
    pub longest_hold: Duration,
}

impl Backup {
    fn new(manifest: Manifest, dir: PathBuf) -> Self {
        Self { dir, manifest, notes: Vec::new(), copied_bytes: 0, longest_hold: Duration::ZERO }
    }
}

/// What a restore has done.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Restored {
    /// What it has read.
    pub backup: Backup,
    /// The groups that it has restored, by the names in messages.
    pub restored: Vec<String>,
    /// The groups and topics whose data it has deleted for that.
    pub replaced: Vec<String>,
    /// Those that an earlier run has restored from the same files. They are left as they are.
    pub skipped: Vec<String>,
    /// Those that serve, but whose other replicas were not done when the wait ended. The cluster goes on with them.
    pub copying: Vec<String>,
    /// Those that were restored, now or earlier, and have a faulted replica. They may serve nothing: see their status.
    /// The restore stays unfinished meanwhile, so that a repetition keeps new writes.
    pub faulted: Vec<String>,
    /// What an operator must see to, such as a topic that asks for more nodes than there are.
    pub warnings: Vec<String>,
    /// Whether the restored topics have got [`RestoreOptions::settings`].
    pub has_settings: bool,
}

/// Why a backup was not taken, verified or restored.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum BackupError {
    /// A file or a folder cannot be read or written.
    #[error("{} cannot be used", path.display())]
    Io {
        /// It.
        path: PathBuf,
        /// What the system said.
        source: io::Error,
    },
    /// A file is missing, or is not what was written.
    #[error("{} is damaged: {what}", path.display())]
    Damaged {
        /// The file.
        path: PathBuf,
        /// What is wrong with it.
        what: String,
    },
    /// The folder has no backup, or one that is unfinished, incomplete, newer or of another cluster, or is in use.
    #[error("{}: {why}", dir.display())]
    Unfit {
        /// The folder.
        dir: PathBuf,
        /// Which of these, and what to do.
        why: String,
    },
    /// The options break a rule, or name what is not there. Nothing has changed.
    #[error("{0}")]
    Options(String),
    /// Groups of these names hold data. Nothing has changed.
    #[error("these hold data, which only a replacement may overwrite: {}", listed(.0))]
    Occupied(Vec<String>),
    /// These groups serve the backup already, and the cluster cannot tell whether the caller repeats an interrupted restore.
    /// Call without [`RestoreOptions::replace`] to keep their writes, or with [`RestoreOptions::anew`]. Nothing has changed.
    #[error("these were restored from this backup before, and below cluster version 13 it is unknown whether that was interrupted: {}", listed(.0))]
    RestoredBefore(Vec<String>),
    /// The cluster has refused a step, or does not answer. To call again goes on with what is left.
    #[error(transparent)]
    Cluster(#[from] MaintenanceError),
}

/// The first few of many names.
fn listed(names: &[String]) -> String {
    let shown = Vec::from_iter(names.iter().take(10).map(|name| format!("{name:?}"))).join(", ");
    match names.len().saturating_sub(10) {
        0 => shown,
        more => format!("{shown} and {more} more"),
    }
}

/// Reads all of a backup, and checks every checksum. `dir` is a backup's folder, or the one above, whose newest is taken. Blocks.
///
/// Of an encrypted backup this finds damaged and missing files. Only [`verify_with`] shows that a key opens it.
///
/// # Errors
/// The first thing that is wrong with it. A backup that lacks groups is no error: its manifest lists them.
pub fn verify(dir: impl AsRef<Path>) -> Result<Backup, BackupError> {
    check(dir.as_ref(), None)
}

/// As [`verify`], and decrypts all of it. Blocks.
///
/// # Errors
/// As for [`verify`]; [`BackupError::Unfit`] if the key does not fit.
pub fn verify_with(dir: impl AsRef<Path>, key: Arc<dyn Decrypt>) -> Result<Backup, BackupError> {
    check(dir.as_ref(), Some(key))
}

fn check(dir: &Path, key: encryption::Key) -> Result<Backup, BackupError> {
    let backup = folder::find(dir, |_| true)?;
    files::read_registry(&backup)?;
    backup
        .manifest
        .groups
        .iter()
        .try_for_each(|group| group_files::check(&backup.dir, group, &key))?;
    Ok(backup)
}

/// The backups in a folder, the newest first. It reads only manifests and registries. Blocks.
///
/// # Errors
/// The folder cannot be read, or has no backup. One whose manifest cannot be read is an error in the list.
pub fn list(dir: impl AsRef<Path>) -> Result<Vec<Result<Backup, BackupError>>, BackupError> {
    history::list(dir.as_ref())
}

impl Node {
    /// Saves groups in a new folder below `dir`, which is created if it is missing. Works on any node, also without a quorum.
    ///
    /// Proposals to these groups wait for about three round trips between nodes, and 0.8 s at most unless that fails three times.
    ///
    /// Unchanged groups, and the old bytes of state files, are linked from the backup before. A backup that was interrupted less than 12
    /// hours ago is continued. A group that no replica can give is listed in [`Manifest::missing`], and the others are saved.
    ///
    /// # Errors
    /// See [`BackupError`]. No earlier backup is harmed.
    ///
    /// # Cancellation
    /// Dropping the future is safe.
    ///
    /// # Examples
    /// See [`crate::backup`].
    pub async fn backup(
        &self,
        dir: impl AsRef<Path>,
        options: BackupOptions,
    ) -> Result<Backup, BackupError> {
        take(self, dir.as_ref(), options).await
    }

    /// Brings groups and topics back from a backup, and waits until their replicas are in place. `dir` is as for [`verify`].
    ///
    /// Groups keep their ids, if those are free. All are emptied before the first is filled, and one serves nothing until all of it is there. Its machine is then
    /// [told](crate::StateMachine::after_restore), and its indexes and terms jump ahead. Needs cluster version 9.
    ///
    /// A topic that was created again under the same name is deleted, and its handles end: look the topic up again.
    ///
    /// # Errors
    /// See [`BackupError`]. Files and names are checked before anything is changed.
    ///
    /// # Cancellation
    /// Dropping the future is safe. Groups that were begun serve nothing until the call is repeated. That keeps the new
    /// writes of the groups that were filled; with [`RestoreOptions::replace`], only from cluster version 13 on. If `dir` has a newer
    /// backup by then, the repetition is refused until it names one of the two.
    ///
    /// # Examples
    /// See [`crate::backup`].
    pub async fn restore(
        &self,
        dir: impl AsRef<Path>,
        options: RestoreOptions,
    ) -> Result<Restored, BackupError> {
        restore(self, dir.as_ref(), options).await
    }

    /// Makes [lost partitions](crate::ClusterHealth::lost_partitions) anew, **empty**, and returns their titles. Each name is that
    /// of a topic, or `TOPIC/INDEX`. Their machines are told as after a restore, and no other partition is touched.
    ///
    /// # Errors
    /// A name means no lost partition, or the cluster refuses a step.
    ///
    /// # Cancellation
    /// As for [`Self::restore`].
    pub async fn recreate_partitions(&self, names: &[String]) -> Result<Vec<String>, BackupError> {
        recreate(self, names, ProgressHook::default()).await
    }
}
