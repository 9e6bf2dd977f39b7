//! What each node has made durable, and since when. Each configuration of a partition is checked as it is written.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use polyraft::{Configuration, GroupId, LogIndex, NodeId, REGISTRY_GROUP, Term};
use polyraft_core::ports::GroupAppend;
use polyraft_core::proposals::batch;
use tokio::time::Instant;

use super::{Datacenters, REMOTE, VOTERS};
use crate::sim::nodes::stores::Event;

#[derive(Default)]
pub(super) struct Disks {
    pub datacenters: Datacenters,
    /// Every command of a client that was ever in a log.
    pub commands: BTreeSet<Bytes>,
    /// Those of deleted replicas stay: an answer may arrive after a move.
    logs: BTreeMap<(GroupId, NodeId), Log>,
}

#[derive(Default)]
pub(super) struct Log {
    /// The highest term of an entry or a snapshot.
    pub term: Term,
    snapshot: LogIndex,
    entries: BTreeMap<LogIndex, (Term, Instant)>,
}

impl Log {
    pub fn has(&self, index: LogIndex, term: Term) -> bool {
        index <= self.snapshot || self.entries.get(&index).is_some_and(|(it, _)| *it == term)
    }

    /// The last index that has been durable for `age`.
    pub fn last(&self, age: Duration) -> LogIndex {
        let last = self.entries.iter().rfind(|(_, (_, at))| at.elapsed() >= age);
        last.map_or(LogIndex::ZERO, |(index, _)| *index)
    }

    /// How many entries it lacks up to `index`.
    pub fn lag(&self, index: LogIndex) -> u64 {
        index.get().saturating_sub(self.last(Duration::ZERO).max(self.snapshot).get())
    }
}

impl Disks {
    pub fn log(&self, group: GroupId, node: NodeId) -> Option<&Log> {
        self.logs.get(&(group, node))
    }

    /// The nodes that have a committed entry.
    pub fn holders(&self, group: GroupId, index: LogIndex, term: Term) -> BTreeSet<NodeId> {
        let logs = self.logs.iter().filter(|((of, _), log)| *of == group && log.has(index, term));
        logs.map(|((_, node), _)| *node).collect()
    }

    pub fn note(&mut self, node: NodeId, event: Event<'_>) {
        if let Event::Appended(appends) = event {
            appends.iter().for_each(|append| self.append(node, append));
        }
    }

    fn append(&mut self, node: NodeId, append: &GroupAppend) {
        let log = self.logs.entry((append.group, node)).or_default();
        if let Some(point) = append.compact {
            (log.snapshot, log.term) = (point.index, log.term.max(point.term));
        }
        for entry in &append.entries {
            log.entries.split_off(&entry.index);
            log.entries.insert(entry.index, (entry.term, Instant::now()));
            log.term = log.term.max(entry.term);
        }
        if append.group != REGISTRY_GROUP {
            let batches =
                append.entries.iter().filter_map(|it| batch::decode(it.data.clone()).ok());
            self.commands.extend(batches.flat_map(|it| it.units).flat_map(|it| it.commands));
            append.configuration.iter().for_each(|it| self.check(append.group, it));
        }
    }

    fn check(&self, group: GroupId, configuration: &Configuration) {
        let Configuration { voters, voters_outgoing, .. } = configuration;
        assert!(voters.len() >= VOTERS.into(), "g{group}: too few voters: {configuration:?}");
        for voter in voters {
            let node = configuration.node_of(*voter).expect("a voter is a member");
            assert!(self.datacenters.of(node) != REMOTE, "g{group}: a remote copy votes: n{node}");
            let is_new = !voters_outgoing.is_empty() && !voters_outgoing.contains(voter);
            let has_data = self.log(group, node).is_some_and(|log| log.term > Term::default());
            assert!(!is_new || has_data, "g{group}: n{node} votes before it has any data");
        }
    }
}
