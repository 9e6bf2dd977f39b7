//! Proposals in flight: the waiters that travel with a committed entry, and how they are answered.
//!
//! ```text
//! BatchWaiters ─with the entry→ worker ─resolve→ each caller's slot
//! ```
//!
//! Waiters are woken by the worker itself, one per unit, as soon as the entry is applied (AP-11).
//! A waiter that is dropped unanswered tells its caller the same as [`ProposeError::Unknown`].

use std::fmt;
use std::sync::Arc;
use std::task::Waker;
use std::time::Duration;

use bytes::Bytes;
use polyraft_core::apply::executor::NotApplied;
use polyraft_core::cluster::ack::Condition;
use polyraft_core::entry::LogEntry;
use polyraft_core::error::ProposeError;
use polyraft_core::ids::{GroupId, LogIndex, Term};
use polyraft_core::ports::state_machine::Response;
use polyraft_core::prefetch;
use polyraft_core::proposals::batch;
use polyraft_core::proposals::priority::Priority;
use polyraft_core::proposals::propose_batcher::RefuseReason;
use polyraft_core::time::Moment;
use polyraft_core::wire::message::AppliedUnit;
use tokio::sync::oneshot;

use crate::proposals::pipeline::Position;
use crate::proposals::proposal_trace::{TraceOutlet, TracedBatch, TracedUnit};
use crate::proposals::remote_reply::{RemoteReplies, RemoteReply};
use crate::proposals::reply_slots::{CallerReply, Outcome};
use crate::proposals::stage_clock::Durable;

/// Where the outcome of one unit goes.
#[derive(Debug)]
pub enum UnitReply {
    /// A caller of a handle on this node, who may have gone.
    Caller(CallerReply),
    /// The same, of a command in a pipeline.
    Pipelined(Box<(CallerReply, Position)>),
    /// Anybody else on this node; it has a timer of its own.
    Local(oneshot::Sender<Result<AppliedUnit, ProposeError>>),
    /// A caller's node, which forwarded the unit.
    Remote(RemoteReply),
}

impl UnitReply {
    /// Answers. An answer that cannot be delivered is of no interest any more.
    pub fn send(self, outcome: Result<AppliedUnit, ProposeError>) {
        match self {
            Self::Caller(mut reply) => reply.send(Outcome::Any(outcome)),
            Self::Pipelined(mut pipelined) => pipelined.0.send(Outcome::Any(outcome)),
            Self::Local(reply) => drop(reply.send(outcome)),
            Self::Remote(reply) => reply.send(outcome),
        }
    }

    fn position(&self) -> Option<&Position> {
        match self {
            Self::Pipelined(pipelined) => Some(&pipelined.1),
            _ => None,
        }
    }
}

/// A waiter for one unit of a batch.
#[derive(Debug)]
pub struct UnitWaiter {
    /// Commands in the unit; its share of the entry's responses.
    pub commands: u32,
    /// Where the outcome goes.
    pub reply: UnitReply,
    /// How long the caller was ready to wait, and until when: for a unit that goes back in line.
    pub patience: (Duration, Moment),
    /// If the caller is sampled.
    pub trace: Option<TracedUnit>,
    /// For a unit that goes back in line.
    pub priority: Priority,
    /// When it is acknowledged.
    pub condition: Condition,
}

/// Units of a committed entry whose answers wait for one condition.
pub(crate) struct HeldUnits {
    pub condition: Condition,
    /// Each caller, and what the state machine has for it.
    replies: Vec<(UnitReply, oneshot::Receiver<Result<AppliedUnit, ProposeError>>)>,
    /// So that held answers count against the batches in flight.
    _credit: Arc<Option<BatchCredit>>,
}

impl HeldUnits {
    /// Answers once the entry is applied: only then is it known what became of each unit.
    pub async fn release(self, group: GroupId, is_met: bool) {
        let unmet =
            |unit: AppliedUnit| Err(ProposeError::NotReplicated { group, index: unit.index });
        for (reply, applied) in self.replies {
            if let Ok(outcome) = applied.await {
                reply.send(if is_met { outcome } else { outcome.and_then(unmet) });
            }
        }
    }

    pub fn fail(self, error: &ProposeError) {
        self.replies.into_iter().for_each(|(reply, _)| reply.send(Err(error.clone())));
    }
}

/// Takes back the credit of a batch that has ended.
pub trait Creditor: Send + Sync {
    /// Called once for each credit.
    fn on_decided(&self);
}

/// One batch in flight; gives its credit back to the batcher when dropped, whichever way it ended.
pub struct BatchCredit(Arc<dyn Creditor>);

impl BatchCredit {
    /// A credit of the batcher `of`.
    pub fn new(of: Arc<dyn Creditor>) -> Self {
        Self(of)
    }
}

impl fmt::Debug for BatchCredit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("BatchCredit")
    }
}

impl Drop for BatchCredit {
    fn drop(&mut self) {
        self.0.on_decided();
    }
}

/// All waiters for one entry, in the order of its units.
#[derive(Debug, Default)]
pub struct BatchWaiters {
    units: Vec<UnitWaiter>,
    /// When the stage was reached that the batch is in.
    reached: Option<Moment>,
    /// If one of the units is sampled, and somebody wants to know.
    traced: Option<Box<TracedBatch>>,
    credit: Option<BatchCredit>,
    /// Whether a unit asks for more than the commit.
    pub(crate) has_conditions: bool,
    has_pipelines: bool,
}

impl BatchWaiters {
    /// Waiters in the order of the batch's units.
    pub fn new(units: Vec<UnitWaiter>, credit: Option<BatchCredit>) -> Self {
        let has_conditions = units.iter().any(|unit| !unit.condition.is_none());
        let has_pipelines = units.iter().any(|unit| unit.reply.position().is_some());
        Self { units, reached: None, traced: None, credit, has_conditions, has_pipelines }
    }

    /// Refuses the units whose pipelines have a gap before them, and returns `batch` without them; `None` if none is left. The
    /// others count as proposed, unless [`Self::break_pipelines`] follows.
    pub(crate) fn keep_in_order(&mut self, group: GroupId, batch: Bytes) -> Option<Bytes> {
        if !self.has_pipelines {
            return Some(batch);
        }
        let is_next = |unit: &UnitWaiter| unit.reply.position().is_none_or(Position::advance);
        let is_kept: Vec<bool> = self.units.iter().map(is_next).collect();
        if !is_kept.contains(&false) {
            return Some(batch);
        }
        let mut verdicts = is_kept.iter();
        for refused in self.units.extract_if(.., |_| verdicts.next() == Some(&false)) {
            refused.reply.send(Err(ProposeError::PipelineBroken { group }));
        }
        let is_any_left = !self.units.is_empty();
        is_any_left.then(|| batch::retain(batch, &is_kept).expect("the batcher has encoded it"))
    }

    /// The batch was refused: no later unit of its pipelines may be proposed.
    pub(crate) fn break_pipelines(&self) {
        self.units.iter().filter_map(|unit| unit.reply.position()).for_each(Position::fail);
    }

    /// Diverts the answers of the units whose conditions must wait.
    pub(crate) fn hold(&mut self, must_wait: impl Fn(Condition) -> bool) -> Vec<HeldUnits> {
        let (mut held, mut credit) = (Vec::new(), None);
        for run in self.units.chunk_by_mut(|one, next| one.condition == next.condition) {
            let condition = run[0].condition;
            if must_wait(condition) {
                let replies = run.iter_mut().map(|unit| {
                    let (apply, applied) = oneshot::channel();
                    (std::mem::replace(&mut unit.reply, UnitReply::Local(apply)), applied)
                });
                let credit = credit.get_or_insert_with(|| Arc::new(self.credit.take()));
                held.push(HeldUnits {
                    condition,
                    replies: replies.collect(),
                    _credit: credit.clone(),
                });
            }
        }
        held
    }

    /// The same waiters, whose batch has reached its next stage.
    #[must_use]
    pub fn reached(self, now: Moment) -> Self {
        Self { reached: Some(now), ..self }
    }

    /// The same waiters; the stages of those that are sampled are reported there, when the batch ends.
    #[must_use]
    pub fn told_to(mut self, outlet: Option<&TraceOutlet>) -> Self {
        let outlet = outlet.filter(|_| self.units.iter().any(|unit| unit.trace.is_some()));
        self.traced = outlet.map(|outlet| Box::new(TracedBatch::new(outlet.clone())));
        self
    }

    pub(crate) fn prefetch(&self) {
        prefetch::value(&*self.units);
        self.credit.iter().for_each(|credit| prefetch::shared(&credit.0));
    }

    /// The batch is in the leader's log.
    pub(crate) fn submitted(&mut self, now: Moment) {
        if let Some(traced) = &mut self.traced {
            traced.submitted(now);
        }
    }

    /// The same waiters, whose batch goes to the applier.
    #[must_use]
    pub(crate) fn committed(mut self, durable: Option<Durable>, now: Moment) -> Self {
        if let Some(traced) = &mut self.traced {
            traced.committed(durable, now);
        }
        self.reached(now)
    }

    /// How long the batch has been in its stage, if anybody measures it.
    pub fn since(&self, now: Moment) -> Option<Duration> {
        self.reached.map(|reached| now.since(reached))
    }

    /// The waiters, unanswered; the credit is given back, and no stage is reported.
    pub fn into_units(self) -> Vec<UnitWaiter> {
        self.units
    }

    /// Answers every waiter with its share of `responses`. [`BatchWaiters::reached`] comes first: the
    /// batch was applied then.
    ///
    /// # Panics
    /// If the units' commands are not as many as the responses: callers would get each other's.
    pub fn resolve(self, index: LogIndex, term: Term, responses: Vec<Response>) {
        self.resolve_all(index, term, responses, Vec::new());
    }

    /// As [`Self::resolve`], where some units were not applied, and have no responses.
    pub(crate) fn resolve_all(
        mut self,
        index: LogIndex,
        term: Term,
        responses: Vec<Response>,
        not_applied: NotApplied,
    ) {
        let (expected, got) = (self.applied_commands(&not_applied), responses.len());
        assert!(expected == got, "entry {index}: {got} responses for {expected} commands");
        let mut not_applied = not_applied.into_iter().peekable();
        let trace = self.trace();
        let mut responses = responses.into_iter();
        let (mut first_sub_index, mut remote) = (0, RemoteReplies::default());
        let (mut callers, mut local) = (Vec::with_capacity(self.units.len()), Vec::new());
        for unit in &self.units {
            if let UnitReply::Caller(reply) = &unit.reply {
                reply.prefetch();
            }
        }
        for UnitWaiter { commands, reply, .. } in self.units {
            if let Some((_, outcome)) = not_applied.next_if(|(at, _)| *at == first_sub_index) {
                reply.send(outcome);
                first_sub_index += commands;
                continue;
            }
            let mut own = responses.by_ref().take(commands as usize);
            let applied = |responses| AppliedUnit { index, term, first_sub_index, responses };
            match reply {
                UnitReply::Caller(mut reply) => {
                    let outcome = match (commands == 1).then(|| own.next()).flatten() {
                        Some(response) => Outcome::One(index, term, first_sub_index, response),
                        None => Outcome::Any(Ok(applied(own.collect()))),
                    };
                    callers.extend(reply.fill(outcome).inspect(prefetch::waker));
                }
                reply @ UnitReply::Pipelined(_) => reply.send(Ok(applied(own.collect()))),
                UnitReply::Local(reply) => local.push((reply, applied(own.collect()))),
                UnitReply::Remote(reply) => remote.add(reply, applied(own.collect())),
            }
            first_sub_index += commands;
        }
        // Those with the longer way first: a caller that wakes may take this thread's core.
        drop(remote);
        callers.into_iter().for_each(Waker::wake);
        local.into_iter().for_each(|(reply, applied)| drop(reply.send(Ok(applied))));
        // Last, so that callers who propose again at once share the next batch with those that wait for this one.
        drop(self.credit);
        if let (Some((traced, units)), Some(applied)) = (trace, self.reached) {
            traced.applied(&units, applied, index);
        }
    }

    fn applied_commands(&self, not_applied: &NotApplied) -> usize {
        let (mut position, mut applied) = (0, 0);
        for unit in &self.units {
            if not_applied.binary_search_by_key(&position, |(at, _)| *at).is_err() {
                applied += unit.commands as usize;
            }
            position += unit.commands;
        }
        applied
    }

    /// Answers every waiter with `error`.
    pub fn fail_all(mut self, error: &ProposeError) {
        let trace = self.trace();
        for unit in self.units {
            unit.reply.send(Err(error.clone()));
        }
        if let Some((traced, units)) = trace {
            traced.failed(&units, error);
        }
    }

    /// What there is to tell, and of whom.
    fn trace(&mut self) -> Option<(Box<TracedBatch>, Vec<TracedUnit>)> {
        let traced = self.traced.take()?;
        Some((traced, self.units.iter().filter_map(|unit| unit.trace).collect()))
    }
}

/// An entry that the group has committed, with its waiters on this node.
#[derive(Debug)]
pub struct CommittedEntry {
    /// The entry.
    pub entry: LogEntry,
    /// The waiters; `None` for entries proposed elsewhere, in an earlier incarnation, or by Raft itself.
    pub waiters: Option<BatchWaiters>,
}

/// The caller's error for a unit that was not queued.
pub(crate) fn refusal(group: GroupId, reason: RefuseReason, deadline: Duration) -> ProposeError {
    let max = polyraft_core::limits::BATCH_COMMANDS_MAX;
    match reason {
        RefuseReason::Length { commands } => ProposeError::BatchLength { group, commands, max },
        RefuseReason::TooLarge { bytes, max } => ProposeError::TooLarge { group, bytes, max },
        RefuseReason::Expired => ProposeError::Expired { group, deadline },
        RefuseReason::Stopped => ProposeError::Stopped { group },
        _ => ProposeError::Overloaded { group, what: "the propose queue" },
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use polyraft_core::ids::{GroupId, NodeId};
    use polyraft_core::trace::TraceContext;

    use super::*;
    use crate::proposals::proposal_trace::{ProposalTrace, TraceSink};
    use crate::runtime::clock::VirtualClock;

    fn waiters(
        commands: &[u32],
    ) -> (BatchWaiters, Vec<oneshot::Receiver<Result<AppliedUnit, ProposeError>>>) {
        let (units, replies) = commands
            .iter()
            .map(|&commands| {
                let (reply, receiver) = oneshot::channel();
                let (reply, patience) = (UnitReply::Local(reply), (Duration::ZERO, Moment::START));
                let priority = Priority::Normal;
                (
                    UnitWaiter {
                        commands,
                        reply,
                        patience,
                        trace: None,
                        priority,
                        condition: Default::default(),
                    },
                    receiver,
                )
            })
            .unzip();
        (BatchWaiters::new(units, None), replies)
    }

    fn response(n: u8) -> Response {
        Response::Accepted(Bytes::copy_from_slice(&[n]))
    }

    #[test]
    fn each_unit_gets_its_own_share() {
        let (batch, mut replies) = waiters(&[2, 1]);
        drop(replies.remove(0));
        let (index, term) = (LogIndex::new(9), Term::new(4));
        batch.resolve(index, term, vec![response(0), response(1), response(2)]);
        let expected =
            AppliedUnit { index, term, first_sub_index: 2, responses: vec![response(2)] };
        assert_eq!(replies[0].try_recv().expect("answered"), Ok(expected));
    }

    /// Goal: proposals that nobody samples carry nothing for those that are. Method: the same outlet
    /// with and without a sampled unit, and no outlet.
    #[test]
    fn only_a_sampled_unit_makes_a_batch_traced() {
        let context = TraceContext::from_traceparent(
            "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01",
        );
        let trace = context.map(|context| TracedUnit::new(context, Moment::START));
        let outlet = TraceOutlet {
            sink: Arc::new(Deaf),
            clock: Arc::new(VirtualClock::start(0)),
            node: NodeId::new(1),
            group: GroupId::new(1),
        };
        let is_traced = |trace, outlet| {
            let (mut batch, _replies) = waiters(&[1, 1]);
            batch.units[1].trace = trace;
            batch.told_to(outlet).traced.is_some()
        };
        assert!(is_traced(trace, Some(&outlet)));
        assert!(!is_traced(None, Some(&outlet)) && !is_traced(trace, None));
    }

    #[derive(Debug)]
    struct Deaf;

    impl TraceSink for Deaf {
        fn ended(&self, _: &ProposalTrace) {}
    }

    #[test]
    fn failing_answers_everyone() {
        let (batch, replies) = waiters(&[1, 5, 1]);
        let error = ProposeError::Unknown { group: GroupId::new(1) };
        batch.fail_all(&error);
        for mut reply in replies {
            assert_eq!(reply.try_recv().expect("answered"), Err(error.clone()));
        }
    }

    #[test]
    #[should_panic(expected = "2 responses for 3 commands")]
    fn a_wrong_number_of_responses_is_never_spread() {
        let (batch, _replies) = waiters(&[2, 1]);
        batch.resolve(LogIndex::new(1), Term::new(1), vec![response(0), response(1)]);
    }
}
