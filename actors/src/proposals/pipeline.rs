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
        let Progress { proposed, is_broken } = &*self.progress;
        Mutation::PipelineGapIgnored.is_on()
            || !is_broken.load(SeqCst)
                && proposed.compare_exchange(self.number, self.number + 1, SeqCst, SeqCst).is_ok()
    }

    /// The command has failed after [`Self::advance`]. No further one is proposed.
    pub(crate) fn fail(&self) {
        self.progress.is_broken.store(true, SeqCst);
    }
}
