//! Open groups: what the store remembers of them, and does not take from the disk again.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use polyraft_core::ids::{GroupId, LogIndex};

use crate::field_reader::Malformed;

pub(super) const GONE_BACK: Malformed = Malformed("state: it has gone back to an earlier flush");

/// What the store and a group's buffers share.
#[derive(Debug, Default)]
pub(super) struct OpenGroup {
    durable: AtomicU64,
    is_damaged: AtomicBool,
}

impl OpenGroup {
    /// The applied index that the disk has reached. A stale root shows a sound state from before it.
    pub fn durable(&self) -> LogIndex {
        LogIndex::new(self.durable.load(SeqCst))
    }

    pub fn set_durable(&self, index: LogIndex) {
        self.durable.store(index.get(), SeqCst);
    }

    /// Whether a write of the store has met damage.
    pub fn is_damaged(&self) -> bool {
        self.is_damaged.load(SeqCst)
    }
}

#[derive(Debug, Default)]
pub(super) struct OpenGroups(Mutex<Groups>);

#[derive(Debug, Default)]
struct Groups {
    all: BTreeMap<GroupId, Arc<OpenGroup>>,
    /// Those whose digest does not list every row yet.
    unlisted: BTreeSet<GroupId>,
    /// Those of them whose next rows are damaged.
    stuck: BTreeSet<GroupId>,
}

impl OpenGroups {
    fn lock(&self) -> MutexGuard<'_, Groups> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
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
        groups.stuck.remove(&group);
    }

    pub fn note_damaged(&self, group: GroupId, what: &str) {
        if self.lock().all.get(&group).is_some_and(|open| !open.is_damaged.swap(true, SeqCst)) {
            tracing::error!(%group, what, "the state is damaged");
        }
    }

    /// Whether the disk once had a later applied index than `stored`. That is noted as damage.
    pub fn has_gone_back(&self, group: GroupId, stored: LogIndex) -> bool {
        let has_gone_back = self.lock().all.get(&group).is_some_and(|open| stored < open.durable());
        if has_gone_back {
            self.note_damaged(group, GONE_BACK.0);
        }
        has_gone_back
    }

    pub fn unlisted_count(&self) -> usize {
        self.lock().unlisted.len()
    }

    /// Some of the groups whose digests can be built further.
    pub fn unlisted(&self, count_max: usize) -> Vec<GroupId> {
        let groups = self.lock();
        groups.unlisted.difference(&groups.stuck).copied().take(count_max).collect()
    }

    /// The group goes on: it may have no other replica. A read or the scrub acts on the damage.
    pub fn note_stuck(&self, group: GroupId, what: &str) {
        if self.lock().stuck.insert(group) {
            tracing::error!(%group, what, "the state is damaged, so its digest stays incomplete");
        }
    }

    pub fn note_listed(&self, group: GroupId) {
        self.lock().unlisted.remove(&group);
    }
}
