//! Submit: proposals that keep the order of their calls, for a server that pipelines a client's requests.

use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use polyraft_actors::proposals::pipeline::{PipelineOrder, Position};
use polyraft_core::error::ProposeError;
use polyraft_core::ids::{GroupId, Term};
use polyraft_core::proposals::batch::Unit;
use polyraft_core::status::{GroupStatus, Role};
use polyraft_core::wire::message::AppliedUnit;

use crate::group_handle::{Applied, GroupHandle};

/// Commands for one group, of which those that are applied are the first ones, in order. After a failure all later ones fail, and a
/// new pipeline begins with the command that failed. Made by [`GroupHandle::pipeline`].
#[derive(Debug)]
pub struct Pipeline {
    group: GroupId,
    term: Term,
    order: PipelineOrder,
}

impl Pipeline {
    /// As [`GroupHandle::submit_here`] on `group`, with that handle's deadline and acknowledgement. Its priority should be the same in
    /// all calls: a command that overtakes another fails.
    ///
    /// # Errors
    /// [`ProposeError::PipelineBroken`] after an earlier command has failed. Else as for [`GroupHandle::submit_here`]. A command that
    /// the state machine rejects has not failed.
    ///
    /// # Cancellation
    /// Dropping the future is safe. The command may still be proposed, commit and apply.
    ///
    /// # Panics
    /// Outside a tokio runtime, or if `group` is not the pipeline's.
    pub fn submit<C: Into<Bytes>>(
        &mut self,
        group: &GroupHandle,
        command: C,
    ) -> impl Future<Output = Result<Applied, ProposeError>> + Send + use<C> {
        assert_eq!(group.id(), self.group, "a pipeline has one group");
        group.submit_at(command.into(), Some((self.term, self.order.next_position())))
    }
}

impl GroupHandle {
    /// Queues a command on this node, which must lead the group, before it returns. The future has the outcome.
    ///
    /// Commands of one priority that are applied are applied in the order of these calls. [`GroupHandle::propose`] cannot promise
    /// that, since it retries. This makes one attempt, which counts only in the current term. A command may fail while a later one
    /// succeeds, unless both are in one [`GroupHandle::pipeline`].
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
        self.submit_at(command.into(), None)
    }

    /// A pipeline for commands of which none may be applied unless all before it are. It ends with the current term.
    ///
    /// # Examples
    /// ```
    /// # async fn run(group: polyraft::GroupHandle) {
    /// let mut pipeline = group.pipeline();
    /// let (first, second) = (pipeline.submit(&group, "first"), pipeline.submit(&group, "second"));
    /// if first.await.is_err_and(|error| !error.may_have_committed()) {
    ///     assert!(second.await.is_err());
    /// }
    /// # }
    /// ```
    pub fn pipeline(&self) -> Pipeline {
        let GroupStatus { group, term, .. } = self.status();
        // Term 0 would mean any term.
        Pipeline { group, term: term.max(Term::new(1)), order: PipelineOrder::default() }
    }

    fn submit_at(
        &self,
        command: Bytes,
        position: Option<(Term, Position)>,
    ) -> impl Future<Output = Result<Applied, ProposeError>> + Send + use<> {
        let mut attempt = Box::pin(self.clone().attempt(command, position));
        // The next poll replaces this waker.
        let first = attempt.as_mut().poll(&mut Context::from_waker(Waker::noop()));
        async move {
            match first {
                Poll::Ready(outcome) => outcome,
                Poll::Pending => attempt.await,
            }
        }
    }

    async fn attempt(
        mut self,
        command: Bytes,
        position: Option<(Term, Position)>,
    ) -> Result<Applied, ProposeError> {
        let GroupStatus { group, role, term, leader, .. } = self.status();
        let proposing = self.metrics.propose();
        let outcome = if role == Role::Leader {
            let (first_term, position) = position.unzip();
            self.group.term = first_term.or(self.group.term).or(Some(term));
            let unit = (Unit::single(command), position);
            self.group.propose_in_order(unit, self.deadline, self.trace, self.priority).await
        } else {
            Err(ProposeError::NotLeader { group, term, leader })
        };
        proposing.end(&outcome);
        let AppliedUnit { index, term, first_sub_index, mut responses } = outcome?;
        let response = responses.pop().expect("one command has one response");
        Ok(Applied { index, term, sub_index: first_sub_index, response })
    }
}
