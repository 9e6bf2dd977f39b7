//! Pipeline: the order of one caller's commands, which the group checks as it proposes them.
//!
//! ```text
//! submit → [position n] → batcher → group: is n − 1 in the log? ─yes→ proposed
//!                                                               └no─→ refused, and so are all later ones
//! ```
//!
//! A command can fail at many points on its way, and later ones are under way by then. None of those points has to know of
//! pipelines: a command that does not arrive leaves a gap.
//!
//! Promise: the commands of a pipeline that enter the log are its first ones, in order.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};

use polyraft_core::ids::LogIndex;
use polyraft_core::mutation::Mutation;

/// The caller's end.
#[derive(Debug, Default)]
pub struct PipelineOrder {
    progress: Arc<Progress>,
    submitted: u64,
}

/// One command's place in its pipeline.
#[derive(Debug, Clone)]
pub struct Position {
    progress: Arc<Progress>,
    number: u64,
}

#[derive(Debug, Default)]
struct Progress {
    proposed: AtomicU64,
    /// How many commands are known to be applied.
    applied: AtomicU64,
    /// Of the stamps of those that are not.
    since: AtomicU64,
    is_broken: AtomicBool,
}

impl PipelineOrder {
    /// The position of the next command.
    pub fn next_position(&mut self) -> Position {
        self.submitted += 1;
        Position { progress: self.progress.clone(), number: self.submitted - 1 }
    }
}

impl Position {
    /// Counts the command as proposed, if all before it are.
    pub(crate) fn advance(&self) -> bool {
        let Progress { proposed, is_broken, .. } = &*self.progress;
        Mutation::PipelineGapIgnored.is_on()
            || !is_broken.load(SeqCst)
                && proposed.compare_exchange(self.number, self.number + 1, SeqCst, SeqCst).is_ok()
    }

    /// The `since` for the command's stamp: `newest`, unless an earlier command is open. The group may yet refuse that one's
    /// stamp as too old, and must then refuse this one's too.
    pub(crate) fn since(&self, newest: LogIndex) -> LogIndex {
        let Progress { applied, since, .. } = &*self.progress;
        if applied.load(SeqCst) == self.number {
            since.store(newest.get(), SeqCst);
        }
        LogIndex::new(since.load(SeqCst))
    }

    /// The command is applied, and so are all before it.
    pub(crate) fn succeed(&self) {
        self.progress.applied.fetch_max(self.number + 1, SeqCst);
    }

    /// The command has failed after [`Self::advance`]. No further one is proposed.
    pub(crate) fn fail(&self) {
        self.progress.is_broken.store(true, SeqCst);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_renewed_session_counts_only_once_all_earlier_commands_are_applied() {
        let mut order = PipelineOrder::default();
        let [first, second, third] = [(); 3].map(|()| order.next_position());
        assert_eq!(first.since(LogIndex::new(5)), LogIndex::new(5));
        assert_eq!(second.since(LogIndex::new(9)), LogIndex::new(5));
        second.succeed();
        first.succeed();
        assert_eq!(third.since(LogIndex::new(9)), LogIndex::new(9));
    }
}
