//! Snapshot sessions: the state flusher's part in snapshots, done between two flushes.
//!
//! ```text
//! SnapshotTransfer ─ReadSnapshot→    rows of a group, for a peer ─→ the next chunk
//! SnapshotTransfer ─ReceiveSnapshot→ a chunk from a peer         ─→ durable beside the state
//! ```
//!
//! The flusher's thread is the only one that writes state. What it reads between two flushes is of one moment,
//! and no read transaction has to stay open from one chunk to the next: LMDB could reuse no page meanwhile.

use std::collections::BTreeMap;
use std::time::Duration;

use polyraft_core::ids::GroupId;
use polyraft_core::mutation::Mutation;
use polyraft_core::ports::files::FileEnds;
use polyraft_core::ports::{Chunk, StateFlush, StateSnapshots, StorageError};
use polyraft_core::snapshot::sender::SnapshotSender;
use polyraft_core::time::Moment;

use crate::messages::snapshot::{ReadChunk, RenewSnapshots, SnapshotId};

/// A snapshot that is neither used nor renewed within this time is forgotten.
const IDLE_MAX: Duration = Duration::from_secs(60);

#[derive(Debug)]
struct Given {
    group: GroupId,
    sender: SnapshotSender,
    asked: Moment,
}

/// The snapshots under way.
#[derive(Debug, Default)]
pub(crate) struct SnapshotSessions {
    given: BTreeMap<SnapshotId, Given>,
    /// Groups that receive a snapshot, its number, and since when no more has come: what lies beside their state is
    /// wanted.
    taken: BTreeMap<GroupId, (u64, Moment)>,
    /// Groups whose snapshot was given up, and when: the next one goes on with its files.
    paused: BTreeMap<GroupId, Moment>,
}

impl SnapshotSessions {
    /// A flush is durable: what it changed is sent again.
    pub fn flushed(&mut self, flushes: &[StateFlush]) {
        for given in self.given.values_mut() {
            for flush in flushes.iter().filter(|flush| flush.group == given.group) {
                given.sender.flushed(flush.writes.keys());
            }
        }
    }

    /// The next chunk. `first` begins a snapshot, for a receiver with these files.
    pub fn read(
        &mut self,
        snapshot: SnapshotId,
        group: GroupId,
        first: Option<FileEnds>,
        now: Moment,
        store: &dyn StateSnapshots,
    ) -> ReadChunk {
        self.given.retain(|_, given| now.since(given.asked) < IDLE_MAX);
        if let Some(files) = first {
            self.given
                .insert(snapshot, Given { group, sender: SnapshotSender::to(files), asked: now });
        }
        let given = self.given.get_mut(&snapshot).filter(|given| given.group == group);
        let given = given.ok_or(StorageError::UnknownGroup { group })?;
        given.asked = now;
        // A state that is being deleted, or flushed in parts, may lack files without being damaged.
        let unless_whole = |error: StorageError| match error.is_damage()
            && store.applied(group).is_err_and(|it| !it.is_damage())
        {
            true => StorageError::UnknownGroup { group },
            false => error,
        };
        let read = given.sender.next(group, store).map_err(unless_whole);
        if !matches!(read, Ok((_, None))) {
            self.given.remove(&snapshot);
        }
        read
    }

    /// Restarts the idle time of sessions. One that has ended stays ended.
    pub fn renew(&mut self, live: &RenewSnapshots, now: Moment) {
        for snapshot in &live.outgoing {
            self.given.entry(*snapshot).and_modify(|given| given.asked = now);
        }
        for group in &live.incoming {
            self.taken.entry(*group).and_modify(|(_, since)| *since = now);
        }
    }

    /// Whether all that has come of this snapshot lies beside the group's state. What an earlier flusher received may
    /// have been cleaned up.
    pub fn has_taken(&self, group: GroupId, snapshot: u64) -> bool {
        self.taken.get(&group).is_some_and(|(taken, _)| *taken == snapshot)
    }

    /// Keeps a chunk, or clears a piece of what was left before the first. Returns whether to go on clearing.
    pub fn receive(
        &mut self,
        (group, snapshot): (GroupId, u64),
        chunk: Option<&Chunk>,
        now: Moment,
        store: &dyn StateSnapshots,
    ) -> Result<bool, StorageError> {
        self.taken.insert(group, (snapshot, now));
        match chunk {
            Some(chunk) => store.receive(group, chunk).map(|()| false),
            None => store.files().map_or_else(|| store.clear(group), |files| files.prepare(group)),
        }
    }

    /// The group's state was replaced, or its incoming snapshot given up: its outgoing snapshots begin anew, and what
    /// lies beside it may go.
    pub fn ended(&mut self, group: GroupId) {
        self.taken.remove(&group);
        self.paused.remove(&group);
        self.given.retain(|_, given| given.group != group || Mutation::SenderReplaced.is_on());
    }

    /// As [`Self::ended`], but the files that have come are kept for a while.
    pub fn given_up(&mut self, group: GroupId, now: Moment, store: &dyn StateSnapshots) {
        self.ended(group);
        if store.files().is_some_and(|files| !files.received(group).is_empty()) {
            self.paused.insert(group, now);
        }
    }

    /// Deletes a piece of what nobody wants any more. Returns whether there may be more.
    pub fn clean_up(
        &mut self,
        now: Moment,
        store: &dyn StateSnapshots,
    ) -> Result<bool, StorageError> {
        self.taken.retain(|_, (_, since)| now.since(*since) < IDLE_MAX);
        self.paused.retain(|_, since| now.since(*since) < IDLE_MAX);
        let is_wanted = |group| self.taken.contains_key(&group) || self.paused.contains_key(&group);
        let unwanted = store.leftovers().into_iter().find(|group| !is_wanted(*group));
        unwanted.map_or(Ok(false), |group| store.clear(group).map(|_| true))
    }
}
