//! Long commands: one that is too large for the runtime goes through the log in parts.
//!
//! ```text
//! part 0, part 1, … → rows of the state        the last part → the rows go, and the whole command is applied
//! ```
//!
//! Promise: the parts of two commands never mix in a log. Parts that no last one follows go with the next long command, or with
//! the first batch of a later leader.
//! Not here: joining them (`machine`).

use std::sync::{Mutex, PoisonError};

use bytes::Bytes;
use polyraft::limits::COMMAND_BYTES_MAX;
use polyraft::{Applied, ProposeError};

pub(super) const PART: u8 = 19;

type Outcome = Result<Applied, ProposeError>;

/// One node's.
pub struct LongCommands {
    /// A longer command is split into parts of half this size.
    whole_bytes_max: usize,
    /// Held while the parts of one command are submitted.
    order: Mutex<()>,
}

/// A command: its number from 0, whether it is the last, and a piece of the long command.
pub struct Part<'a> {
    pub number: u8,
    pub is_last: bool,
    pub piece: &'a [u8],
}

impl Part<'_> {
    fn command(&self) -> Bytes {
        [&[PART, self.number, self.is_last.into()], self.piece].concat().into()
    }
}

impl Default for LongCommands {
    fn default() -> Self {
        Self::above(COMMAND_BYTES_MAX)
    }
}

impl LongCommands {
    /// No command may have more than 128 times these bytes.
    pub fn above(whole_bytes_max: usize) -> Self {
        Self { whole_bytes_max, order: Mutex::new(()) }
    }

    pub fn is_long(&self, command: &[u8]) -> bool {
        command.len() > self.whole_bytes_max
    }

    pub(super) fn parts(&self, command: &[u8]) -> Vec<Bytes> {
        let pieces = command.chunks(self.whole_bytes_max / 2);
        let last = u8::try_from(pieces.len() - 1).expect("a batch has a limit");
        let part = |(number, piece)| Part { number, is_last: number == last, piece }.command();
        (0..=last).zip(pieces).map(part).collect()
    }

    /// Submits a command, in parts if it is long. `submit` must put them into one pipeline, at the normal priority.
    pub fn submit<F: Future<Output = Outcome>>(
        &self,
        command: Bytes,
        submit: &mut dyn FnMut(Bytes) -> F,
    ) -> impl Future<Output = Outcome> + use<F> {
        let (mut earlier, last) = match self.is_long(&command) {
            false => (Vec::new(), submit(command)),
            true => {
                let parts = self.parts(&command);
                let _alone = self.order.lock().unwrap_or_else(PoisonError::into_inner);
                let mut all: Vec<F> = parts.into_iter().map(submit).collect();
                let last = all.pop().expect("a long command has parts");
                (all, last)
            }
        };
        async move {
            let mut cause = None;
            for part in earlier.drain(..) {
                cause = cause.or(Box::pin(part).await.err());
            }
            match (last.await, cause) {
                (Err(ProposeError::PipelineBroken { .. }), Some(cause)) => Err(cause),
                (outcome, _) => outcome,
            }
        }
    }
}
