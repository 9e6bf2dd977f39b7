//! Resend: a forward with a stamp is sent again while it has no answer.
//!
//! A live link drops a request or its answer when a queue is full, or when its actor dies. The copy has the same request id,
//! so the answer to the first one still counts, and a leader that is only slow costs its caller nothing.

use std::time::Duration;

use polyraft_core::error::ProposeError;
use polyraft_core::ids::GroupId;
use polyraft_core::wire::message::AppliedUnit;

const WAIT_MIN: Duration = Duration::from_millis(500);
const WAIT_MAX: Duration = Duration::from_secs(10);

/// How long a forward waits for its answer, with `left` until its deadline. A busy leader admits only what it expects to
/// apply within half of that, so overload causes few copies.
pub(crate) fn wait(left: Duration) -> Duration {
    (left / 2).clamp(WAIT_MIN, WAIT_MAX)
}

/// What an answer says about a forward that was sent more than once: a refusal covers only one of the copies. `None` if the
/// answer to another one is worth waiting for.
pub(crate) fn outcome(
    group: GroupId,
    answer: Result<AppliedUnit, ProposeError>,
) -> Option<Result<AppliedUnit, ProposeError>> {
    match answer {
        Err(ProposeError::Overloaded { .. } | ProposeError::Expired { .. }) => None,
        Err(error) if !error.may_have_committed() => Some(Err(ProposeError::Unknown { group })),
        answer => Some(answer),
    }
}

#[cfg(test)]
mod tests {
    use polyraft_core::ids::{LogIndex, Term};

    use super::*;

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
