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

#[derive(Debug, Default)]
pub(crate) struct Commits {
    /// By group: its name, its first commit index that was seen, and its highest.
    groups: BTreeMap<u64, (String, u64, u64)>,
    /// By node: when it was asked for its last report.
    asked: BTreeMap<u64, Instant>,
    /// In the order of time.
    pub rises: Vec<Rise>,
}

impl Commits {
    pub fn add(&mut self, asked: Instant, report: &NodeReport) {
        let after = self.asked.insert(report.node, asked);
        for group in report.groups.iter().filter(|it| it.group != REGISTRY_GROUP.get()) {
            let first = || (group.name.clone(), group.commit, group.commit);
            let (_, _, highest) = self.groups.entry(group.group).or_insert_with(first);
            let entries = group.commit.saturating_sub(*highest);
            *highest += entries;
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

    /// The ids and names of the groups that have committed at least so many entries since they were first seen.
    pub fn groups_with(&self, entries: u64) -> Vec<(u64, String)> {
        let busy = self.groups.iter().filter(|(_, (_, first, highest))| highest - first >= entries);
        busy.map(|(group, (name, ..))| (*group, name.clone())).collect()
    }
}
