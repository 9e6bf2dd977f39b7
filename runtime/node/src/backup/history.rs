//! The backups of one folder: which of them a restore takes, and which may be deleted. All of it blocks.
//!
//! Promise: a backup is neither passed over nor deleted for a later one that may have less.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

use polyraft_core::cluster::registry::{GroupRecord, Registry};
use polyraft_core::ids::{GroupId, NodeId};
use polyraft_core::mutation::Mutation;
use polyraft_core::ports::Jump;

use super::files::{self, failed};
use super::folder::{self, unfit};
use super::{Backup, BackupError, Manifest, SavedGroup, is_named};

const UNREADABLE: &str =
    "it cannot be read, so it may have what no other has; verify or delete it yourself";

/// The backup in `dir`, or the one below it that has most of the groups which are `asked` for. That is the newest, unless it was
/// taken without a quorum: its replicas may have been away for long.
pub(super) fn choose(dir: &Path, asked: &[String]) -> Result<Backup, BackupError> {
    let is_asked = |it: &SavedGroup| asked.is_empty() || asked.iter().any(|name| it.is_named(name));
    // An unreadable registry is reported once the backup is chosen.
    let has_whole_topics = |it: &Backup| {
        let registry = files::read_registry(it).unwrap_or_default();
        let left_out = left_out_partitions(&it.manifest, &registry);
        !left_out.iter().any(|title| asked.iter().any(|name| is_named(name, (0, "", title))))
    };
    let has_all = |it: &Backup| match asked {
        [] => it.manifest.is_of_all_groups,
        _ => {
            asked.iter().all(|name| it.manifest.groups.iter().any(|it| it.is_named(name)))
                && has_whole_topics(it)
        }
    };
    let is_confirmed = |it: &Manifest| it.groups.iter().all(|it| it.is_confirmed || !is_asked(it));
    let mut newest = folder::find(dir, has_all)?;
    if !newest.manifest.missing.is_empty() {
        let complete = folder::find(dir, |it| it.manifest.is_complete())
            .ok()
            .filter(|it| it.manifest.is_complete());
        newest
            .notes
            .extend(complete.map(|it| format!("the last complete backup is {}", it.dir.display())));
    }
    if is_confirmed(&newest.manifest) || newest.dir == dir {
        return Ok(newest);
    }
    let mut best = newest.clone();
    for older in folder::backups(dir)?.into_iter().filter(|it| *it < newest.dir) {
        let older = folder::read(older)?;
        if !has_all(&older) {
            continue;
        }
        let is_last = is_confirmed(&older.manifest);
        if let Some(ahead) = ahead_in(&older, &best, is_asked) {
            if let Some(behind) = ahead_in(&best, &older, is_asked) {
                let (best, older) = (best.dir.display(), older.dir.display());
                return Err(unfit(
                    dir,
                    format!(
                        "{best} was taken without a quorum, and has more of {behind:?}, but {older} has more of {ahead:?}: \
                     name one of the two, or restore groups one by one"
                    ),
                ));
            }
            let note = format!(
                "{} is newer, but was taken without a quorum, and has less of {ahead:?}",
                best.dir.display()
            );
            best = Backup { notes: vec![note], ..older };
        }
        if is_last {
            break;
        }
    }
    Ok(best)
}

/// The readable backups below `dir` that have all these groups, each given by its name and source. An unchanged group has
/// one source in several backups.
pub(super) fn with_sources(
    dir: &Path,
    sources: &BTreeSet<(String, u64)>,
) -> Result<Vec<PathBuf>, BackupError> {
    let all = folder::backups(dir)?.into_iter().filter_map(|dir| folder::read(dir).ok());
    let has_all = |backup: &Backup| {
        let groups = backup.manifest.groups.iter();
        sources.is_subset(&groups.map(|it| (it.name.clone(), it.source())).collect())
    };
    Ok(all.filter(has_all).map(|it| it.dir).collect())
}

/// The titles of the partitions that a backup was not asked for, although it has others of their topics.
pub(super) fn left_out_partitions(manifest: &Manifest, registry: &Registry) -> Vec<String> {
    let saved = manifest.groups.iter().map(|it| &it.title);
    let asked = BTreeSet::from_iter(saved.chain(manifest.missing.iter().map(|it| &it.title)));
    let topics =
        manifest.groups.iter().filter_map(|it| registry.partition_of(GroupId::new(it.group)));
    let topics = BTreeMap::from_iter(topics.map(|(topic, _)| (topic.name(), topic.partitions())));
    let titles = topics
        .into_iter()
        .flat_map(|(name, count)| (0..count).map(move |at| format!("{name}/{at}")));
    titles.filter(|title| !manifest.is_of_all_groups && !asked.contains(title)).collect()
}

/// The title of a group of which `one` has more than `other`. Indexes rise also through restores and recoveries.
fn ahead_in(
    one: &Backup,
    other: &Backup,
    is_asked: impl Fn(&SavedGroup) -> bool,
) -> Option<String> {
    let indexes = BTreeMap::from_iter(other.manifest.groups.iter().map(|it| (&it.name, it.index)));
    let mut groups = one.manifest.groups.iter().filter(|it| is_asked(it));
    groups.find(|it| indexes.get(&it.name) < Some(&it.index)).map(|it| it.title.clone())
}

/// Follows backups from the newest to the oldest, and tells which have what no later one has.
#[derive(Default)]
struct Walk {
    /// The data directories that recoveries had given up by the time of the last complete backup so far.
    given_up: Option<BTreeSet<(NodeId, u64)>>,
    /// The data directories of that backup's nodes. A new cluster has none of the old one's.
    directories: BTreeSet<u64>,
    /// The ids of its groups.
    ids: BTreeSet<u64>,
    /// Their terms, by name.
    terms: BTreeMap<String, u64>,
    has_moment: bool,
}

impl Walk {
    /// Why the next backup must stay, however many later ones there are.
    fn protects(&mut self, backup: &Backup) -> Option<&'static str> {
        let Ok(registry) = files::read_registry(backup) else { return Some(UNREADABLE) };
        if backup.manifest.lacks_registry() {
            return Some(
                "it was taken without a registry, so it may be all that is left of its cluster",
            );
        }
        let given_up = BTreeSet::from_iter(registry.given_up());
        let directories =
            BTreeSet::from_iter(registry.nodes().values().map(|it| it.data).filter(|it| *it != 0));
        let is_of_earlier_cluster =
            !directories.is_empty() && self.directories.is_disjoint(&directories);
        let went_with_its_nodes = |(id, it): (&GroupId, &GroupRecord)| {
            !it.is_removed
                && !it.replicas.is_empty()
                && !self.ids.contains(&id.get())
                && it.replicas.values().all(|replica| !self.directories.contains(&replica.data))
        };
        let has_lost_group = registry.groups().iter().any(went_with_its_nodes);
        let was_reset = |it: &SavedGroup| {
            self.terms
                .get(&it.name)
                .is_some_and(|later| Jump::is_between((it.term, backup.manifest.began_ms), *later))
        };
        let has_reset_group = backup.manifest.groups.iter().any(was_reset);
        let is_before_loss = self.given_up.as_ref().is_some_and(|later| {
            is_of_earlier_cluster
                || has_lost_group
                || has_reset_group
                || !later.is_subset(&given_up)
        });
        let is_moment = backup.manifest.is_complete() && backup.manifest.is_of_one_moment();
        let is_last_moment = is_moment && !self.has_moment && self.given_up.is_some();
        if backup.manifest.is_complete() {
            self.given_up = Some(given_up);
            self.directories = directories;
            self.ids = backup.manifest.groups.iter().map(|it| it.group).collect();
            self.terms =
                backup.manifest.groups.iter().map(|it| (it.name.clone(), it.term)).collect();
            self.has_moment |= is_moment;
        }
        match is_before_loss && !Mutation::PrunedAfterLoss.is_on() {
            true => Some(
                "it may have what was lost since, with nodes or by a restore; delete it yourself once that is not needed",
            ),
            false => is_last_moment.then_some("no later backup is of one moment"),
        }
    }
}

/// See [`super::list`].
pub(super) fn list(dir: &Path) -> Result<Vec<Result<Backup, BackupError>>, BackupError> {
    let all = folder::backups(dir)?;
    if all.is_empty() {
        return Ok(vec![Ok(folder::find(dir, |_| true)?)]);
    }
    let mut walk = Walk::default();
    let mut noted = |it: Backup| {
        let notes = walk.protects(&it).map(|why| kept(&it.dir, why)).into_iter().collect();
        Backup { notes, ..it }
    };
    Ok(all.into_iter().map(|dir| folder::read(dir).map(&mut noted)).collect())
}

fn kept(dir: &Path, why: &str) -> String {
    format!("{} is kept: {why}", dir.display())
}

/// Deletes what is older than the newest `keep` complete backups, but never `own`, whatever the clock says. Returns a sentence for
/// each that stays all the same.
pub(super) fn prune(dir: &Path, own: &Backup, keep: usize) -> Result<Vec<String>, BackupError> {
    let deleted = dir.join(".polyraft-deleting");
    let (mut walk, mut complete, mut notes) = (Walk::default(), 1, Vec::new());
    walk.protects(own);
    for path in folder::backups(dir)?.into_iter().filter(|it| *it != own.dir) {
        let backup = folder::read(path.clone()).ok();
        let note = backup
            .as_ref()
            .map_or(Some(UNREADABLE), |it| walk.protects(it))
            .map(|why| kept(&path, why));
        if complete < keep {
            complete += usize::from(backup.is_some_and(|it| it.manifest.is_complete()));
        } else if note.is_some() {
            notes.extend(note);
        } else {
            // Half of a backup must not look like one.
            let _ = fs::remove_dir_all(&deleted);
            fs::rename(&path, &deleted)
                .and_then(|()| fs::remove_dir_all(&deleted))
                .map_err(failed(&path))?;
        }
    }
    Ok(notes)
}
