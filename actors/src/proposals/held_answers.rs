//! Held answers: proposals that another node's leader has applied and this node's replica has not.
//!
//! ```text
//! leader's node ─ForwardOutcome→ Batcher ─HoldAnswers→ Applier ─index applied→ caller
//! ```
//!
//! A caller that reads from the node it wrote through finds its write, also with a stale read.
//!
//! Promise: every one of them is answered `Ok`, because its proposal is committed. That a replica is
//! far behind, fails or is rebuilt only ends the wait: an answer is sent when its value is dropped.

use std::collections::BTreeMap;
use std::time::Duration;

use polyraft_core::ids::{LogIndex, Term};
use polyraft_core::time::Moment;
use polyraft_core::wire::message::AppliedUnit;

use crate::proposals::proposal::UnitReply;

/// How often answers that wait are compared with the time until which they may.
pub(crate) const HOLD_SWEEP: Duration = Duration::from_millis(20);

/// One answer. Dropping it sends it.
#[derive(Debug)]
pub(crate) struct HeldAnswer {
    answer: Option<(UnitReply, AppliedUnit)>,
    at: (LogIndex, Term),
    until: Moment,
}

impl HeldAnswer {
    /// The answer `unit` for a caller that is ready to wait until `expires`. Half of that time goes
    /// into waiting for the replica at most, so that the answer does not race the caller's deadline.
    pub(crate) fn new(reply: UnitReply, unit: AppliedUnit, now: Moment, expires: Moment) -> Self {
        let (at, until) = ((unit.index, unit.term), now.after(expires.since(now) / 2));
        Self { answer: Some((reply, unit)), at, until }
    }

    /// The entry that carried the unit.
    pub(crate) fn at(&self) -> (LogIndex, Term) {
        self.at
    }
}

impl Drop for HeldAnswer {
    fn drop(&mut self) {
        if let Some((reply, unit)) = self.answer.take() {
            reply.send(Ok(unit));
        }
    }
}

/// The answers that wait at one applier, by index.
#[derive(Default)]
pub(crate) struct HeldAnswers {
    waiting: BTreeMap<(LogIndex, u64), HeldAnswer>,
    next: u64,
}

impl HeldAnswers {
    /// Holds `answer` until its index is applied.
    pub(crate) fn hold(&mut self, answer: HeldAnswer) {
        self.next += 1;
        self.waiting.insert((answer.at.0, self.next), answer);
    }

    /// Takes out what waits for `applied` or less.
    pub(crate) fn take_applied(&mut self, applied: LogIndex) -> Self {
        if self.waiting.first_key_value().is_none_or(|((index, _), _)| *index > applied) {
            return Self::default();
        }
        let later = self.waiting.split_off(&(applied.next(), 0));
        Self { waiting: std::mem::replace(&mut self.waiting, later), next: self.next }
    }

    /// Sends what has waited long enough.
    pub(crate) fn expire(&mut self, now: Moment) {
        self.waiting.retain(|_, answer| answer.until > now);
    }

    pub(crate) fn len(&self) -> usize {
        self.waiting.len()
    }
}
