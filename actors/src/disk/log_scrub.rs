//! Log scrub: reads each group's live entries once a day, so that damage is found before a follower needs them.
//!
//! Promise: a step is one bounded read. A pass ends however fast the logs grow, and tries nothing twice.
//! Not here: the timer, and what follows from damage (`log_writer`).

use std::ops::Range;
use std::time::Duration;

use polyraft_core::ids::{GroupId, LogIndex};
use polyraft_core::ports::{LogStore, StorageError};

/// Before a node's first round, here and in the scrub of the state: one that is often restarted must get to it.
pub(crate) const FIRST_ROUND_AFTER: Duration = Duration::from_secs(5 * 60);
const PASS_PAUSE: Duration = Duration::from_secs(24 * 60 * 60);
const STEP_PAUSE: Duration = Duration::from_millis(100);
/// Commits wait while a step reads.
const STEP_BYTES: usize = 256 << 10;

/// How far a pass has come.
#[derive(Debug, Default)]
pub(super) struct LogScrub {
    /// The groups that are left, the next one last. Once a group is begun, with its unread entries.
    left: Vec<(GroupId, Option<Range<LogIndex>>)>,
}

impl LogScrub {
    /// Reads on, or begins a pass. After an error the pass goes on behind the bad entry, or else with the next group.
    pub fn step(&mut self, store: &dyn LogStore) -> Result<(), StorageError> {
        if self.left.is_empty() {
            self.left = store.groups().into_iter().map(|(group, _)| (group, None)).collect();
        }
        let Some((group, unread)) = self.left.pop() else { return Ok(()) };
        let log = match store.restore(group, LogIndex::new(u64::MAX)) {
            // It was removed during the pass.
            Err(StorageError::UnknownGroup { .. }) => return Ok(()),
            restored => restored?,
        };
        let unread = unread.unwrap_or(LogIndex::ZERO..log.last.next());
        let start = unread.start.max(log.compacted.index.next());
        if start >= unread.end {
            return Ok(());
        }
        let entries = store.reader().entries(group, start..unread.end, STEP_BYTES);
        let last = match &entries {
            Ok(entries) => entries.last().map(|entry| entry.index),
            Err(StorageError::BadEntry { index, .. }) => Some(*index),
            Err(_) => None,
        };
        let rest = last.map(|last| last.next()..unread.end);
        if rest.as_ref().is_some_and(|rest| !rest.is_empty()) {
            self.left.push((group, rest));
        }
        entries.map(drop)
    }

    /// Until the next step.
    pub fn pause(&self) -> Duration {
        if self.left.is_empty() { PASS_PAUSE } else { STEP_PAUSE }
    }
}
