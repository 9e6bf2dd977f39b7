//! Submit: proposals that keep the order of their calls, for a server that pipelines a client's requests.

use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use polyraft_core::error::ProposeError;
use polyraft_core::proposals::batch::Unit;
use polyraft_core::status::{GroupStatus, Role};
use polyraft_core::wire::message::AppliedUnit;

use crate::group_handle::{Applied, GroupHandle};

impl GroupHandle {
    /// Queues a command on this node, which must lead the group, before it returns. The future has the outcome.
    ///
    /// Commands of one priority that are applied are applied in the order of these calls. [`GroupHandle::propose`] cannot promise
    /// that, since it retries. This makes one attempt, which counts only in the current term. A command may fail while a later one
    /// succeeds.
    ///
    /// # Errors
    /// [`ProposeError::NotLeader`] on any other node; [`ProposeError::Deposed`] or [`ProposeError::Unknown`] if the leadership ends
    /// meanwhile. Else as for [`GroupHandle::propose`].
    ///
    /// # Cancellation
    /// Dropping the future is safe. The command may still be proposed, commit and apply.
    ///
    /// # Panics
    /// Outside a tokio runtime.
    ///
    /// # Examples
    /// ```
    /// # async fn run(group: polyraft::GroupHandle) -> Result<(), polyraft::ProposeError> {
    /// let (first, second) = (group.submit_here("first"), group.submit_here("second"));
    /// let (second, first) = (second.await?, first.await?);
    /// assert!((first.index, first.sub_index) < (second.index, second.sub_index));
    /// # Ok(()) }
    /// ```
    pub fn submit_here<C: Into<Bytes>>(
        &self,
        command: C,
    ) -> impl Future<Output = Result<Applied, ProposeError>> + Send + use<C> {
        let mut attempt = Box::pin(self.clone().attempt(command.into()));
        // The next poll replaces this waker.
        let first = attempt.as_mut().poll(&mut Context::from_waker(Waker::noop()));
        async move {
            match first {
                Poll::Ready(outcome) => outcome,
                Poll::Pending => attempt.await,
            }
        }
    }

    async fn attempt(mut self, command: Bytes) -> Result<Applied, ProposeError> {
        let GroupStatus { group, role, term, leader, .. } = self.status();
        let proposing = self.metrics.propose();
        let outcome = if role == Role::Leader {
            self.group.term.get_or_insert(term);
            let unit = Unit::single(command);
            self.group.propose_once(unit, self.deadline, self.trace, self.priority).await
        } else {
            Err(ProposeError::NotLeader { group, term, leader })
        };
        proposing.end(&outcome);
        let AppliedUnit { index, term, first_sub_index, mut responses } = outcome?;
        let response = responses.pop().expect("one command has one response");
        Ok(Applied { index, term, sub_index: first_sub_index, response })
    }
}
