//! Open groups: what the store remembers of them, and does not take from the disk again.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use polyraft_core::ids::{GroupId, LogIndex};
use polyraft_core::ports::StorageError;

use crate::state::applied_row::Placement;
use crate::state::masking::UnmaskedFiles;

/// The part that the store and a group's buffers share.
#[derive(Debug, Default)]
pub(super) struct OpenGroup {
    durable: AtomicU64,
}

impl OpenGroup {
    /// The applied index that the disk has reached. A stale root shows a sound state from before it.
    pub fn durable(&self) -> LogIndex {
        LogIndex::new(self.durable.load(SeqCst))
    }

    pub fn set_durable(&self, index: LogIndex) {
        self.durable.store(index.get(), SeqCst);
    }
}

#[derive(Debug, Default)]
pub(super) struct OpenGroups {
    groups: Mutex<Groups>,
    pub unmasked: UnmaskedFiles,
}

#[derive(Debug, Default)]
struct Groups {
    all: BTreeMap<GroupId, Arc<OpenGroup>>,
    /// Those whose digest does not list every row yet.
    unlisted: BTreeSet<GroupId>,
    /// Those with files, and without a [masked row](super::masked_row).
    without_masked_row: BTreeSet<GroupId>,
    /// Those in which a write has met damage.
    damaged: BTreeSet<GroupId>,
    /// Their damage, until it is taken.
    unreported: BTreeMap<GroupId, StorageError>,
    /// The same for each of a group's files.
    unreported_files: BTreeMap<GroupId, BTreeMap<u64, StorageError>>,
    /// Files that may be another group's.
    unknown_files: BTreeSet<(GroupId, u64)>,
    /// Those whose log did not continue their state at the start. One outlasts [`OpenGroups::close`].
    with_kept_files: BTreeSet<GroupId>,
    /// All but the default. One outlasts [`OpenGroups::close`], until its rows are deleted.
    placements: BTreeMap<GroupId, Placement>,
}

impl OpenGroups {
    fn lock(&self) -> MutexGuard<'_, Groups> {
        self.groups.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Takes the place of the group's earlier entry.
    pub fn open(&self, group: GroupId, durable: LogIndex, is_listed: bool) -> Arc<OpenGroup> {
        self.close(group);
        let (open, mut groups) = (Arc::<OpenGroup>::default(), self.lock());
        open.set_durable(durable);
        groups.all.insert(group, open.clone());
        groups.unlisted.extend((!is_listed).then_some(group));
        open
    }

    pub fn close(&self, group: GroupId) {
        let mut groups = self.lock();
        groups.all.remove(&group);
        groups.unlisted.remove(&group);
        groups.without_masked_row.remove(&group);
        groups.damaged.remove(&group);
        groups.unreported.remove(&group);
        groups.unreported_files.remove(&group);
        groups.unknown_files.retain(|(of, _)| *of != group);
        self.unmasked.remove(group, |_| true);
    }

    /// Notes damage that a write has met, once.
    pub fn note_damaged(&self, group: GroupId, what: &str) {
        let mut groups = self.lock();
        if groups.damaged.insert(group) {
            groups.unreported.insert(group, StorageError::Corrupt { group, what: what.into() });
        }
    }

    pub fn note_damaged_file(&self, group: GroupId, file: u64, damage: StorageError) {
        self.lock().unreported_files.entry(group).or_default().insert(file, damage);
    }

    pub fn note_unknown(&self, group: GroupId, file: u64, is_unknown: bool) {
        let files = &mut self.lock().unknown_files;
        let _ = if is_unknown { files.insert((group, file)) } else { files.remove(&(group, file)) };
    }

    pub fn is_unknown(&self, group: GroupId, file: u64) -> bool {
        self.lock().unknown_files.contains(&(group, file))
    }

    /// Until a state is replaced or deleted, its rows may be an older copy that does not know all of its files.
    pub fn keep_files(&self, group: GroupId, keeps: bool) {
        let groups = &mut self.lock().with_kept_files;
        let _ = if keeps { groups.insert(group) } else { groups.remove(&group) };
    }

    pub fn keeps_files(&self, group: GroupId) -> bool {
        self.lock().with_kept_files.contains(&group)
    }

    pub fn take_damage(&self) -> Vec<(GroupId, StorageError)> {
        let mut groups = self.lock();
        let mut all = Vec::from_iter(std::mem::take(&mut groups.unreported));
        for (group, files) in std::mem::take(&mut groups.unreported_files) {
            all.extend(files.into_values().map(|damage| (group, damage)));
        }
        all
    }

    /// Notes where a group's state is: its applied row may become unreadable.
    pub fn set_placement(&self, group: GroupId, placement: Placement) {
        if placement == Placement::default() {
            self.lock().placements.remove(&group);
        } else {
            self.lock().placements.insert(group, placement);
        }
    }

    pub fn placement(&self, group: GroupId) -> Placement {
        self.lock().placements.get(&group).copied().unwrap_or_default()
    }

    pub fn with_leftovers(&self) -> BTreeSet<GroupId> {
        let groups = self.lock();
        let with = groups.placements.iter().filter(|(_, placement)| placement.has_leftovers);
        with.map(|(group, _)| *group).filter(|it| !groups.with_kept_files.contains(it)).collect()
    }

    /// See [`OpenGroup::durable`]; 0 for a group that is not open.
    pub fn durable(&self, group: GroupId) -> LogIndex {
        self.lock().all.get(&group).map_or(LogIndex::ZERO, |open| open.durable())
    }

    /// Those with rows that no digest lists, or with files that are not known to have masks.
    pub fn unprotected_count(&self) -> usize {
        let Groups { unlisted, without_masked_row, .. } = &*self.lock();
        let is_counted = |group| unlisted.contains(&group) || without_masked_row.contains(&group);
        unlisted.union(without_masked_row).count() + self.unmasked.count_beside(is_counted)
    }

    pub fn note_masked_row(&self, group: GroupId, exists: bool) {
        let groups = &mut self.lock().without_masked_row;
        let _ = if exists { groups.remove(&group) } else { groups.insert(group) };
    }

    /// Some of the groups that lack only that row.
    pub fn due_masked_rows(&self, count_max: usize) -> Vec<GroupId> {
        let groups = self.lock();
        let lacking = groups.without_masked_row.iter().copied();
        lacking.filter(|group| !self.unmasked.has_any(*group)).take(count_max).collect()
    }

    /// Some of the groups whose digests can be built further.
    pub fn unlisted(&self, count_max: usize) -> Vec<GroupId> {
        let groups = self.lock();
        groups.unlisted.difference(&groups.damaged).copied().take(count_max).collect()
    }

    pub fn note_listed(&self, group: GroupId) {
        self.lock().unlisted.remove(&group);
    }
}
