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

use polyraft_core::cluster::registry::REGISTRY_GROUP;
use polyraft_core::ids::GroupId;
use polyraft_core::log_tally::LogTally;
use polyraft_core::mutation::Mutation;
use polyraft_core::ports::files::FileEnds;
use polyraft_core::ports::{Chunk, Jump, StateFlush, StateSnapshots, StorageError};
use polyraft_core::snapshot::sender::{PassState, SnapshotSender};
use polyraft_core::time::Moment;

use crate::messages::snapshot::{BeginPass, ReadChunk, RenewSnapshots, SnapshotId};

/// A snapshot that is neither used nor renewed within this time is forgotten.
const IDLE_MAX: Duration = Duration::from_secs(60);

#[derive(Debug)]
struct Given {
    group: GroupId,
    sender: SnapshotSender,
    asked: Moment,
    /// Whether a backup begins its passes. It then outlasts a cut.
    is_of_backup: bool,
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
    lost_pins: LogTally,
}

impl SnapshotSessions {
    /// These flushes are next: pinned passes keep what they overwrite or remove.
    pub fn before_flush(&mut self, flushes: &[StateFlush], store: &dyn StateSnapshots) {
        self.each_sender(flushes, |sender, it| sender.before_flush(it, store));
    }

    /// They are durable: what they changed is sent again. All senders together keep `memory_bytes_max` for that.
    pub fn flushed(&mut self, flushes: &[StateFlush], memory_bytes_max: usize) {
        self.each_sender(flushes, |sender, flush| sender.flushed(flush.writes.keys()));
        let mut bytes: usize = self.given.values().map(|it| it.sender.memory_bytes()).sum();
        while bytes > memory_bytes_max
            && let Some(largest) = self.given.values_mut().max_by_key(|it| it.sender.memory_bytes())
        {
            bytes -= largest.sender.memory_bytes();
            largest.sender.free_memory();
            bytes += largest.sender.memory_bytes();
        }
    }

    fn each_sender(
        &mut self,
        flushes: &[StateFlush],
        visit: impl Fn(&mut SnapshotSender, &StateFlush),
    ) {
        if self.given.is_empty() {
            return;
        }
        let mut by_group = BTreeMap::<_, Vec<_>>::new();
        flushes.iter().for_each(|flush| by_group.entry(flush.group).or_default().push(flush));
        for Given { group, sender, .. } in self.given.values_mut() {
            by_group.get(group).into_iter().flatten().for_each(|flush| visit(sender, flush));
        }
    }

    /// Begins the next pass of a backup.
    pub fn begin_pass(&mut self, pass: BeginPass, now: Moment, store: &dyn StateSnapshots) {
        let BeginPass { copy, group, files, unflushed, reply } = pass;
        if let Some(sender) = files.map(SnapshotSender::to) {
            self.given.insert(copy, Given { group, sender, asked: now, is_of_backup: true });
        }
        // A flush that was refused, or sent to an earlier flusher, leaves a gap below the buffer.
        let fits = unflushed
            .as_ref()
            .is_none_or(|(base, _)| store.applied(group).is_ok_and(|it| it.0 == *base));
        let given = self.given.get_mut(&copy).filter(|_| fits);
        let begun = given.ok_or(StorageError::UnknownGroup { group }).and_then(|given| {
            given.sender.begin_pass(group, unflushed.as_ref().map(|(_, buffer)| buffer), store)
        });
        // An Err means that the backup has stopped waiting.
        let _ = reply.send(begun.map_err(|error| unless_whole(error, group, store)));
    }

    /// Forgets a backup's sessions.
    pub fn end_passes(&mut self, sessions: &[SnapshotId]) {
        sessions.iter().for_each(|session| drop(self.given.remove(session)));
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
        if let Some(files) = first {
            check_unmarked(group, store)?;
            let sender = SnapshotSender::to(files);
            self.given.insert(snapshot, Given { group, sender, asked: now, is_of_backup: false });
        }
        let given = self
            .given
            .get_mut(&snapshot)
            .filter(|it| it.group == group && now.since(it.asked) < IDLE_MAX);
        let given = given.ok_or(StorageError::UnknownGroup { group })?;
        given.asked = now;
        let read = match given.is_of_backup {
            true => given.sender.next_of_pass(group, store).map(|(chunk, state)| match state {
                PassState::Open => (chunk, None),
                PassState::Inexact => (chunk, Some(Default::default())),
                PassState::Cut(index, term) => (chunk, Some((index, term))),
            }),
            false => given.sender.next(group, store),
        };
        if let Some(why) = given.sender.take_lost_pin()
            && let Some(since_last_line) = self.lost_pins.add(now)
        {
            tracing::warn!(%group, why, since_last_line, "a snapshot or backup needs another pass");
        }
        if !read.as_ref().is_ok_and(|(_, cut)| cut.is_none() || given.is_of_backup) {
            self.given.remove(&snapshot);
        }
        read.map_err(|error| unless_whole(error, group, store))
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
        self.given.retain(|_, given| now.since(given.asked) < IDLE_MAX);
        self.taken.retain(|_, (_, since)| now.since(*since) < IDLE_MAX);
        self.paused.retain(|_, since| now.since(*since) < IDLE_MAX);
        let is_wanted = |group| self.taken.contains_key(&group) || self.paused.contains_key(&group);
        let unwanted = store.leftovers().into_iter().find(|group| !is_wanted(*group));
        unwanted.map_or(Ok(false), |group| store.clear(group).map(|_| true))
    }
}

/// A recovered registry applies its mark before any peer gets it: an earlier release would drop the topics in it.
fn check_unmarked(group: GroupId, store: &dyn StateSnapshots) -> Result<(), StorageError> {
    if group == REGISTRY_GROUP && store.value_of(group, &Jump::mark_key())?.is_some() {
        let source = "the registry has only just been recovered".into();
        return Err(StorageError::Io { doing: "reading a snapshot", source });
    }
    Ok(())
}

/// A state that is being deleted, or flushed in parts, may lack files without being damaged.
fn unless_whole(error: StorageError, group: GroupId, store: &dyn StateSnapshots) -> StorageError {
    match error.is_damage() && store.applied(group).is_err_and(|it| !it.is_damage()) {
        true => StorageError::UnknownGroup { group },
        false => error,
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use bytes::Bytes;
    use polyraft_core::ids::{LogIndex, NodeId, Term};
    use polyraft_core::ports::Cut;

    use super::*;

    /// Every group has only this row.
    struct OneRow(Bytes);

    impl StateSnapshots for OneRow {
        fn rows_after(
            &self,
            _: GroupId,
            _: &[u8],
            _: usize,
        ) -> Result<(Vec<(Bytes, Bytes)>, bool), StorageError> {
            Ok((vec![(self.0.clone(), Bytes::new())], true))
        }

        fn value_of(&self, _: GroupId, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
            Ok((self.0 == key).then(Bytes::new))
        }

        fn applied(&self, _: GroupId) -> Result<(LogIndex, Term), StorageError> {
            Ok((LogIndex::new(1), Term::new(1)))
        }

        fn receive(&self, _: GroupId, _: &Chunk) -> Result<(), StorageError> {
            unreachable!("it only gives snapshots")
        }

        fn install(&self, _: GroupId, _: &Cut) -> Result<(), StorageError> {
            unreachable!("it only gives snapshots")
        }

        fn leftovers(&self) -> BTreeSet<GroupId> {
            BTreeSet::new()
        }

        fn clear(&self, _: GroupId) -> Result<bool, StorageError> {
            Ok(false)
        }
    }

    #[test]
    fn only_the_registry_gives_no_snapshot_with_the_mark_of_its_recovery() {
        let begins = |group, key| {
            let (id, first) = ((NodeId::new(2), 1), Some(FileEnds::default()));
            SnapshotSessions::default().read(id, group, first, Moment::START, &OneRow(key)).is_ok()
        };
        assert!(!begins(REGISTRY_GROUP, Jump::mark_key()));
        assert!(begins(REGISTRY_GROUP, "row".into()));
        assert!(begins(GroupId::new(1), Jump::mark_key()));
    }
}
