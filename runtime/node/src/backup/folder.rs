//! The folder that holds backups: one subfolder each, named by its time. All of it blocks.
//!
//! ```text
//! DIR/lock
//! DIR/encrypted           empty; there once an encrypted backup has begun
//! DIR/20261229T030000Z/   manifest.json, registry, the groups' files
//! DIR/unfinished/         the same without a manifest; `progress` has a line for each pass that is done
//! ```
//!
//! Promise: a subfolder gets its name only once all of it is durable, and is never changed afterwards.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, DirBuilder, File};
use std::io::Write;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use bytes::Bytes;
use polyraft_core::cluster::registry::Registry;
use polyraft_core::crc;
use rustix::fs::FlockOperation::{NonBlockingLockExclusive, Unlock};

use super::files::{self, REGISTRY_FILE, failed, sync};
use super::group_files::{chunks_path, part_path};
use super::transfer::WITHOUT_REGISTRY;
use super::{Backup, BackupError, Encrypt, Manifest, SavedGroup, manifest};

const UNFINISHED: &str = "unfinished";
const ENCRYPTED_FILE: &str = "encrypted";
const PROGRESS_FILE: &str = "progress";
/// A backup that was just cancelled keeps the lock until its last write has ended.
const LOCK_PAUSE: Duration = Duration::from_millis(50);
const LOCK_PAUSES_MAX: u32 = 100;
/// An interrupted backup that began earlier is not continued.
const RESUMED_WITHIN_MS: u64 = 12 * 60 * 60 * 1_000;

pub(super) fn unfit(dir: &Path, why: impl Into<String>) -> BackupError {
    BackupError::Unfit { dir: dir.into(), why: why.into() }
}

fn name_at(time_ms: u64) -> String {
    let time = humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_millis(time_ms));
    time.to_string().replace(['-', ':'], "")
}

/// The backups in `dir`, the newest first.
pub(super) fn backups(dir: &Path) -> Result<Vec<PathBuf>, BackupError> {
    let is_time =
        |name: &str| name.replace(|c: char| c.is_ascii_digit(), "0") == "00000000T000000Z";
    let mut all = Vec::new();
    for entry in fs::read_dir(dir).map_err(failed(dir))? {
        let entry = entry.map_err(failed(dir))?;
        all.extend(entry.file_name().to_str().is_some_and(is_time).then(|| entry.path()));
    }
    all.sort_by(|one, other| other.cmp(one));
    Ok(all)
}

pub(super) fn read(dir: PathBuf) -> Result<Backup, BackupError> {
    if !dir.join(manifest::FILE).exists() {
        return Err(unfit(
            &dir,
            format!("this backup is incomplete: it has no {}", manifest::FILE),
        ));
    }
    Ok(Backup::new(Manifest::read(&dir)?, dir))
}

/// The backup in `dir`; or of those below it, the newest that is `wanted`, else the newest. A damaged one is never passed over.
pub(super) fn find(dir: &Path, wanted: impl Fn(&Backup) -> bool) -> Result<Backup, BackupError> {
    let below = backups(dir)?;
    if [manifest::FILE, REGISTRY_FILE, PROGRESS_FILE].iter().any(|file| dir.join(file).exists()) {
        return read(dir.into());
    }
    let mut newest = None;
    for backup in below.into_iter().map(read) {
        match backup? {
            backup if wanted(&backup) => return Ok(backup),
            other => newest = newest.or(Some(other)),
        }
    }
    newest.ok_or_else(|| match dir.join(UNFINISHED).exists() {
        true => unfit(dir, "its only backup is unfinished: take it again to go on with it"),
        false => unfit(dir, "there is no backup in this folder"),
    })
}

/// A backup that is being taken. Nobody else writes to its folder.
pub(super) struct Unfinished {
    pub above: PathBuf,
    pub dir: PathBuf,
    /// What an interrupted run has saved, by id.
    pub resumed: BTreeMap<u64, SavedGroup>,
    /// Each group's newest file in the latest backups, and its folder.
    pub earlier: BTreeMap<u64, (PathBuf, SavedGroup)>,
    pub encryption: Option<Arc<dyn Encrypt>>,
    progress: File,
    lock: File,
}

impl Drop for Unfinished {
    fn drop(&mut self) {
        // Closing is not enough: a child process shares the descriptor between its fork and its exec.
        let _ = rustix::fs::flock(&self.lock, Unlock);
    }
}

impl Unfinished {
    /// `registry` is `None` if the cluster has one, and none of its replicas answers.
    pub fn open(
        above: &Path,
        (cluster, registry): (&str, Option<&Registry>),
        now_ms: u64,
        encryption: Option<Arc<dyn Encrypt>>,
    ) -> Result<Self, BackupError> {
        let mut folders = DirBuilder::new();
        folders.recursive(true).mode(0o700).create(above).map_err(failed(above))?;
        if above.join(manifest::FILE).exists() {
            return Err(unfit(
                above,
                "this is one backup, which is never changed: name the folder above",
            ));
        }
        let earlier = earlier(above, cluster)?;
        check_continued(above, registry)?;
        // The mark also stands for a backup that is unfinished or unreadable.
        let mark = above.join(ENCRYPTED_FILE);
        if encryption.is_some() {
            files::write(&mark, &[])?;
        } else if mark.is_file() || earlier.values().any(|(_, it)| it.is_encrypted()) {
            let why = "it is for encrypted backups, and this one would be plain: give a public key, or name another folder";
            return Err(unfit(above, why));
        }
        let path = above.join("lock");
        let lock = File::options().create(true).append(true).open(&path).map_err(failed(&path))?;
        let mut pauses = 0..LOCK_PAUSES_MAX;
        while rustix::fs::flock(&lock, NonBlockingLockExclusive)
            == Err(rustix::io::Errno::WOULDBLOCK)
        {
            pauses
                .next()
                .ok_or_else(|| unfit(above, "another backup is being written to this folder"))?;
            #[expect(clippy::disallowed_methods, reason = "this thread is for blocking work")]
            std::thread::sleep(LOCK_PAUSE);
        }
        let dir = above.join(UNFINISHED);
        let (began_ms, resumed) =
            resumed(&dir, cluster, now_ms).unwrap_or((now_ms, BTreeMap::new()));
        folders.create(&dir).map_err(failed(&dir))?;
        let progress = files::create(&dir.join(PROGRESS_FILE))?;
        let this = Self { above: above.into(), dir, resumed, earlier, encryption, progress, lock };
        this.note(&(cluster, began_ms))?;
        this.resumed.values().try_for_each(|group| this.note(group))?;
        Ok(this)
    }

    /// Adds a line to the progress. It needs no sync: a group without its line is read again.
    pub fn note(&self, line: &impl serde::Serialize) -> Result<(), BackupError> {
        let line = serde_json::to_string(line).expect("it is plain data") + "\n";
        (&self.progress).write_all(line.as_bytes()).map_err(failed(&self.dir))
    }

    /// Writes registry and manifest, and gives the folder its name.
    pub fn finish(&self, mut manifest: Manifest, registry: Bytes) -> Result<Backup, BackupError> {
        let mut kept = BTreeSet::new();
        for saved in &manifest.groups {
            kept.insert(chunks_path(&self.dir, saved.group));
            kept.extend(saved.parts().map(|part| part_path(&self.dir, saved.group, &part)));
        }
        for entry in fs::read_dir(&self.dir).map_err(failed(&self.dir))?.flatten() {
            let path = entry.path();
            if path.extension().is_some_and(|it| it == "chunks" || it == "part")
                && !kept.contains(&path)
            {
                fs::remove_file(&path).map_err(failed(&path))?;
            }
        }
        manifest.registry_crc32c = crc::of(&registry);
        files::write(&self.dir.join(REGISTRY_FILE), &registry)?;
        files::write(&self.dir.join(manifest::FILE), &manifest.encode())?;
        fs::remove_file(self.dir.join(PROGRESS_FILE)).map_err(failed(&self.dir))?;
        sync(&self.dir)?;
        // Behind the newest, if that has a name of the next minute.
        let names = (manifest.ended_ms..).step_by(1_000).map(|ms| self.above.join(name_at(ms)));
        let taken = names.clone().take(60).enumerate().filter(|(_, dir)| dir.exists()).last();
        let mut later = names.skip(taken.map_or(0, |(at, _)| at));
        let dir = later.find(|dir| !dir.exists()).expect("numbers do not end");
        fs::rename(&self.dir, &dir).map_err(failed(&dir))?;
        sync(&self.above).map(|()| Backup::new(manifest, dir))
    }
}

/// A cluster that was bootstrapped anew must not hide or delete the backups that it is to be restored from.
fn check_continued(above: &Path, registry: Option<&Registry>) -> Result<(), BackupError> {
    let of_all = |dir| read(dir).ok().filter(|it| it.manifest.is_of_all_groups);
    let Some(last) = backups(above)?.into_iter().find_map(of_all) else { return Ok(()) };
    let directories = |of: &Registry| {
        let present = of.nodes().iter().map(|(node, it)| (*node, it.data));
        BTreeSet::from_iter(present.chain(of.given_up()).filter(|(_, data)| *data != 0))
    };
    let earlier = directories(&files::read_registry(&last).unwrap_or_default());
    let is_of_single_node = earlier.is_empty() && !last.manifest.lacks_registry();
    if is_of_single_node || registry.is_some_and(|it| !earlier.is_disjoint(&directories(it))) {
        return Ok(());
    }
    let Some(registry) = registry else {
        let why = format!("{WITHOUT_REGISTRY}: ask another node, or name an empty folder");
        return Err(unfit(above, why));
    };
    let is_restored =
        |name| registry.group_named(name).is_some_and(|it| registry.restored_from(it).0 != 0);
    match last.manifest.groups.iter().find(|it| !is_restored(&it.name)) {
        Some(SavedGroup { title, .. }) => Err(unfit(
            above,
            format!(
                "its backups are of an earlier cluster of this name, and {title:?} is not restored: restore it, or name another folder"
            ),
        )),
        None => Ok(()),
    }
}

/// The groups of the backups up to the newest one of all groups.
fn earlier(
    above: &Path,
    cluster: &str,
) -> Result<BTreeMap<u64, (PathBuf, SavedGroup)>, BackupError> {
    let mut groups = BTreeMap::new();
    for Backup { dir, manifest, .. } in backups(above)?.into_iter().filter_map(|dir| read(dir).ok())
    {
        if manifest.cluster != cluster {
            let other = manifest.cluster;
            return Err(unfit(
                above,
                format!(
                    "it has backups of cluster {other:?}, not {cluster:?}: name another folder"
                ),
            ));
        }
        for group in manifest.groups {
            groups.entry(group.group).or_insert((dir.clone(), group));
        }
        if manifest.is_of_all_groups {
            break;
        }
    }
    Ok(groups)
}

/// When an interrupted backup began, and its groups, if it is recent and of this cluster.
fn resumed(dir: &Path, cluster: &str, now_ms: u64) -> Option<(u64, BTreeMap<u64, SavedGroup>)> {
    let text = fs::read_to_string(dir.join(PROGRESS_FILE)).ok()?;
    let (of, began_ms): (String, u64) = serde_json::from_str(text.lines().next()?).ok()?;
    let is_recent = now_ms.checked_sub(began_ms)? < RESUMED_WITHIN_MS;
    let groups = text.lines().filter_map(|line| serde_json::from_str::<SavedGroup>(line).ok());
    let groups: BTreeMap<_, _> = groups.map(|it| (it.group, it)).collect();
    (of == cluster && is_recent && !groups.is_empty()).then_some((began_ms, groups))
}
