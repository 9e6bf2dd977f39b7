//! Commits: when each group's commit index was seen to rise. They stand for the writes of a workload that keeps no history here.

use std::collections::BTreeMap;

use polyraft::REGISTRY_GROUP;
use polyraft_api::report::NodeReport;
use tokio::time::Instant;

/// Entries that were committed between two polls of one node.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Rise {
    pub group: u64,
    pub entries: u64,
    pub after: Instant,
    pub before: Instant,
}

#[derive(Debug)]
struct Group {
    name: String,
    /// The highest commit index, and the term in which it was seen.
    highest: (u64, u64),
    /// Since it was first seen.
    entries: u64,
}

#[derive(Debug, Default)]
pub(crate) struct Commits {
    groups: BTreeMap<u64, Group>,
    /// By node: when it was asked for its last report.
    asked: BTreeMap<u64, Instant>,
    /// In the order of time.
    pub rises: Vec<Rise>,
}

impl Commits {
    pub fn add(&mut self, asked: Instant, report: &NodeReport) {
        let after = self.asked.insert(report.node, asked);
        for group in report.groups.iter().filter(|it| it.group != REGISTRY_GROUP.get()) {
            let highest = (group.commit, group.term);
            let first = || Group { name: group.name.clone(), highest, entries: 0 };
            let known = self.groups.entry(group.group).or_insert_with(first);
            let (commit, term) = known.highest;
            if group.commit <= commit {
                continue;
            }
            // A new leader commits an entry of its own.
            let entries = group.commit - commit - u64::from(group.term > term);
            (known.highest, known.entries) = (highest, known.entries + entries);
            if let Some(after) = after.filter(|_| entries > 0) {
                self.rises.push(Rise {
                    group: group.group,
                    entries,
                    after,
                    before: Instant::now(),
                });
            }
        }
    }

    /// Returns the ids and names of the groups that have committed at least so many entries since they were first seen.
    pub fn groups_with(&self, entries: u64) -> Vec<(u64, String)> {
        let busy = self.groups.iter().filter(|(_, group)| group.entries >= entries);
        busy.map(|(id, group)| (*id, group.name.clone())).collect()
    }

    /// Whether a group has committed an entry after `start`.
    pub fn has_risen(&self, group: u64, start: Instant) -> bool {
        let mut recent = self.rises.iter().rev().take_while(|rise| rise.before >= start);
        recent.any(|rise| rise.group == group && rise.after >= start)
    }
}
