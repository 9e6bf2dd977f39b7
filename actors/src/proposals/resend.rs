//! Resend: a forward with a stamp is sent again while it has no answer.
//!
//! A live link drops a request or its answer when a queue is full, or when its actor dies. The copy has the same request id,
//! so the answer to the first one still counts, and a leader that is only slow costs its caller nothing.

use std::time::Duration;

use polyraft_core::error::ProposeError;
use polyraft_core::ids::GroupId;
use polyraft_core::mutation::Mutation;
use polyraft_core::wire::message::AppliedUnit;

const WAIT_MIN: Duration = Duration::from_millis(500);
const WAIT_MAX: Duration = Duration::from_secs(10);

/// How long a forward waits for its answer, with `left` until its deadline. A busy leader admits only what it expects to
/// apply within half of that, so overload causes few copies.
pub(crate) fn wait(left: Duration) -> Duration {
    (left / 2).clamp(WAIT_MIN, WAIT_MAX)
}

/// The copies of one forward.
#[derive(Default)]
pub(crate) struct Copies {
    /// Those after the first that have no answer yet.
    unanswered: u32,
    is_resent: bool,
    /// What a copy got that found the unit applied, and its answer too large to be kept.
    lost: Option<ProposeError>,
}

impl Copies {
    pub fn on_resent(&mut self) {
        (self.unanswered, self.is_resent) = (self.unanswered + 1, true);
    }

    /// The outcome if no other answer comes before the next resend is due: another copy would get the same.
    pub fn lost(&self) -> Option<ProposeError> {
        self.lost.clone()
    }

    /// What an answer says about the forward: a refusal covers only one of the copies. `None` if the answer to another one is
    /// worth waiting for.
    pub fn on_answer(
        &mut self,
        group: GroupId,
        answer: Result<AppliedUnit, ProposeError>,
    ) -> Option<Result<AppliedUnit, ProposeError>> {
        let is_last = self.unanswered == 0;
        self.unanswered = self.unanswered.saturating_sub(1);
        match answer {
            answer if !self.is_resent => Some(answer),
            // The large answer to the first copy is slower than this small one.
            Err(lost @ ProposeError::AnswerLost { .. })
                if !is_last && !Mutation::ResendLosesAnswer.is_on() =>
            {
                self.lost = Some(lost);
                None
            }
            Err(ProposeError::Overloaded { .. } | ProposeError::Expired { .. }) => None,
            Err(error) if !error.may_have_committed() => Some(Err(ProposeError::Unknown { group })),
            answer => Some(answer),
        }
    }
}

#[cfg(test)]
mod tests {
    use polyraft_core::ids::{LogIndex, Term};

    use super::*;

    /// The first answer to a forward that was sent twice.
    fn outcome(
        group: GroupId,
        answer: Result<AppliedUnit, ProposeError>,
    ) -> Option<Result<AppliedUnit, ProposeError>> {
        let mut copies = Copies::default();
        copies.on_resent();
        copies.on_answer(group, answer)
    }

    #[test]
    fn an_answer_is_not_lost_while_that_of_another_copy_may_come() {
        let (group, mut copies) = (GroupId::new(1), Copies::default());
        let lost = ProposeError::AnswerLost { group, index: LogIndex::new(2) };
        copies.on_resent();
        assert_eq!(copies.on_answer(group, Err(lost.clone())), None);
        assert_eq!(copies.lost(), Some(lost.clone()));
        assert_eq!(copies.on_answer(group, Err(lost.clone())), Some(Err(lost)));
    }

    #[test]
    fn no_refusal_of_one_copy_says_that_nothing_was_applied() {
        let (group, index) = (GroupId::new(1), LogIndex::new(2));
        let refusals = [
            ProposeError::NotLeader { group, term: Term::new(3), leader: None },
            ProposeError::SessionExpired { group, index },
            ProposeError::Superseded { group },
        ];
        for refusal in refusals {
            assert_eq!(outcome(group, Err(refusal)), Some(Err(ProposeError::Unknown { group })));
        }
        assert_eq!(outcome(group, Err(ProposeError::Overloaded { group, what: "" })), None);
        let committed = Err(ProposeError::NotReplicated { group, index });
        assert_eq!(outcome(group, committed.clone()), Some(committed));
    }
}
