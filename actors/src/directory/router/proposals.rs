//! Proposals: a unit's way to its leader, as often as it takes.
//!
//! ```text
//! stamp → attempt ─┬ applied, or refused for good → the caller
//!           ↑      └ leader changed, actor died, link lost
//!           └────────── the same stamp, until the deadline
//! ```
//!
//! Promise: a unit without a stamp is sent to a second node only if the first has not proposed it. Once an attempt may have
//! been applied, no error says otherwise.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use polyraft_core::cluster::ack::Condition;
use polyraft_core::cluster::cluster_version::{WITH_SESSIONS, WITH_TOPICS};
use polyraft_core::error::ProposeError;
use polyraft_core::ids::{LogIndex, NodeId};
use polyraft_core::limits::SESSION_NAME_BYTES_MAX;
use polyraft_core::mutation::Mutation;
use polyraft_core::proposals::batch::Unit;
use polyraft_core::proposals::priority::Priority;
use polyraft_core::proposals::propose_batcher::{
    STAMPED_UNIT_BYTES_MAX, encoded_bytes_within_limits,
};
use polyraft_core::proposals::stamp::{Client, Stamp};
use polyraft_core::status::{Health, Role};
use polyraft_core::trace::TraceContext;
use polyraft_core::wire::message::{AppliedUnit, Body, Forward};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::attempts::{Attempts, GivenUp};
use super::{ASK_PAUSE, Found, GroupRouter, Server, Wait};
use crate::directory::fitness::voter_nodes;
use crate::directory::route_table::{Call, RemoteGroup, Route};
use crate::directory::session::Ticket;
use crate::directory::{GroupAddrs, GroupCell};
use crate::messages::group::Propose;
use crate::proposals::pipeline::Position;
use crate::proposals::proposal::{UnitReply, refusal};
use crate::proposals::proposal_trace::TracedUnit;
use crate::proposals::remote_reply::FORMER_LEADER_WAIT;
use crate::proposals::reply_slots::{self, NoAnswer};
use crate::proposals::resend::{self, Copies};
use crate::runtime::mailbox::{ActorKind, Offer, offer};

/// Time that the outcome of a proposal may take beyond its deadline to reach the caller, so that the
/// batcher's own, more precise answer comes first.
const ANSWER_GRACE: Duration = Duration::from_millis(50);
/// How long a node that has just started may take to learn its cluster's version.
const VERSION_WAIT: Duration = Duration::from_secs(2);
/// Longest pause between two attempts.
const RETRY_PAUSE_MAX: Duration = Duration::from_millis(200);
/// How often a call to this node's replica checks whether that can still answer. Most end before the first time.
const REPLICA_POLL: Duration = Duration::from_secs(1);
/// How often a call to another node checks whether that was replaced as the leader.
const LEADER_POLL: Duration = Duration::from_millis(100);

/// What a caller proposes.
#[derive(Clone)]
struct Proposal {
    unit: Unit,
    /// How long it may wait before it is proposed.
    deadline: Duration,
    trace: Option<TracedUnit>,
    priority: Priority,
    condition: Condition,
    stamp: Option<Stamp>,
    position: Option<Position>,
}

/// A unit that is kept for a retry. Most have one command, and need no allocation.
enum Kept {
    One(Bytes),
    Many(Unit),
}

impl Kept {
    fn of(unit: &Unit) -> Self {
        match &unit.commands[..] {
            [command] => Self::One(command.clone()),
            _ => Self::Many(unit.clone()),
        }
    }

    fn into_unit(self) -> Unit {
        match self {
            Self::One(command) => Unit::single(command),
            Self::Many(unit) => unit,
        }
    }
}

impl GroupRouter {
    /// What a proposal asks for now, or its error if this node never learns more.
    fn full_condition(&self, deadline: Duration) -> Result<Condition, ProposeError> {
        let (group, condition) = (self.id, self.condition);
        if self.directory.awaits_peers(group) {
            return Err(ProposeError::Expired { group, deadline });
        }
        let version = self.directory.beats.cluster_version();
        if self.needs_stamp() && version < WITH_SESSIONS {
            return Err(ProposeError::OlderCluster { group, version });
        }
        let topic = match &self.found {
            Found::Here(cell) => cell.topic,
            Found::Remote(remote) => remote.topic,
        };
        if let Some(topic) = topic.filter(|_| !self.ignores_topic_minimum) {
            let minimum = self.directory.policies.min_for_write(topic, || self.leader_and_voters());
            let minimum = minimum.ok_or(ProposeError::Expired { group, deadline })?;
            return Ok(Condition { min_in_sync: condition.min_in_sync.max(minimum), ..condition });
        }
        if !condition.is_none() && version < WITH_TOPICS {
            return Err(ProposeError::OlderCluster { group, version });
        }
        Ok(condition)
    }

    /// The leader's report comes first: a route counts learners too, and a replica that has not started knows no members.
    fn leader_and_voters(&self) -> (Option<NodeId>, BTreeSet<NodeId>) {
        match self.leaders().of(self.id) {
            Some(led) => (Some(led.leader), led.voters().collect()),
            None => (None, voter_nodes(&self.status().configuration).into_iter().collect()),
        }
    }

    fn needs_stamp(&self) -> bool {
        self.session.is_some() || self.term.is_some()
    }

    /// [`Self::full_condition`] on a node that has just started.
    async fn await_condition(&self, wait: Wait) -> Result<Condition, ProposeError> {
        loop {
            let (found, waited) =
                (self.full_condition(wait.deadline), wait.deadline.saturating_sub(wait.left()));
            let is_final =
                matches!(found, Err(ProposeError::OlderCluster { .. })) && waited > VERSION_WAIT;
            if found.is_ok() || is_final || wait.left() <= ASK_PAUSE {
                return found;
            }
            sleep(ASK_PAUSE).await;
        }
    }

    /// Proposes a unit, and waits until it is applied. It is applied at most once.
    ///
    /// # Errors
    /// See [`ProposeError`].
    ///
    /// # Cancellation
    /// Dropping the future is safe. The unit may still be proposed, commit and apply.
    pub async fn propose(
        &self,
        unit: Unit,
        deadline: Duration,
        trace: Option<TraceContext>,
        priority: Priority,
    ) -> Result<AppliedUnit, ProposeError> {
        let wait = Wait::new(deadline);
        let trace = trace.map(|trace| TracedUnit::new(trace, self.clock.now()));
        let (condition, deadline) = match self.full_condition(wait.deadline).ok() {
            Some(condition) => (condition, wait.deadline),
            None => (Box::pin(self.await_condition(wait)).await?, wait.left()),
        };
        let kept = self.ticket(&unit)?.map(|ticket| (ticket, Kept::of(&unit)));
        let stamp = || kept.as_ref().map(|(ticket, _)| ticket.stamp.clone());
        let proposal = |unit, stamp| Proposal {
            unit,
            deadline,
            trace,
            priority,
            condition,
            stamp,
            position: None,
        };
        let outcome = match self.running() {
            Some(addrs) => self.propose_here(&addrs, proposal(unit, stamp()), wait).await,
            None => Box::pin(self.propose_anywhere(proposal(unit, stamp()), wait)).await,
        };
        match (outcome, kept) {
            (Err(error), Some((ticket, kept))) => {
                Box::pin(self.retry(proposal(kept.into_unit(), None), ticket, error, wait)).await
            }
            (outcome, _) => outcome,
        }
    }

    /// Proposes a unit in one attempt, which counts only in [`Self::term`]. The first poll queues it, or fails.
    ///
    /// # Errors
    /// See [`ProposeError`].
    ///
    /// # Cancellation
    /// As for [`Self::propose`].
    pub async fn propose_once(
        &self,
        unit: Unit,
        deadline: Duration,
        trace: Option<TraceContext>,
        priority: Priority,
    ) -> Result<AppliedUnit, ProposeError> {
        self.propose_in_order((unit, None), deadline, trace, priority).await
    }

    /// As [`Self::propose_once`]. A unit with a position is proposed only behind all earlier ones of its pipeline.
    ///
    /// # Errors
    /// See [`ProposeError`].
    ///
    /// # Cancellation
    /// As for [`Self::propose`].
    pub async fn propose_in_order(
        &self,
        (unit, position): (Unit, Option<Position>),
        deadline: Duration,
        trace: Option<TraceContext>,
        priority: Priority,
    ) -> Result<AppliedUnit, ProposeError> {
        let wait = Wait::new(deadline);
        let (deadline, trace) =
            (wait.deadline, trace.map(|it| TracedUnit::new(it, self.clock.now())));
        let condition = self.full_condition(deadline)?;
        let addrs = self
            .cell()
            .filter(|cell| !cell.has_left() && !self.is_removed())
            .and_then(|cell| cell.addrs());
        let addrs = addrs.ok_or(ProposeError::Stopped { group: self.id })?;
        let mut ticket = self.ticket(&unit)?;
        let mut stamp = ticket.as_ref().map(|ticket| ticket.stamp.clone());
        if let Some((stamp, position)) = stamp.as_mut().zip(position.as_ref()) {
            stamp.since = position.since(stamp.since);
        }
        let proposal = Proposal {
            unit,
            deadline,
            trace,
            priority,
            condition,
            stamp,
            position: position.clone(),
        };
        let outcome = self.propose_here(&addrs, proposal, wait).await;
        position.iter().for_each(if outcome.is_ok() { Position::succeed } else { Position::fail });
        if let (Err(ProposeError::SessionExpired { index, .. }), Some(ticket)) =
            (&outcome, &mut ticket)
        {
            ticket.renew(*index); // For the node's next call.
        }
        outcome
    }

    /// The identity of a call; `None` for one that gets a single attempt.
    fn ticket(&self, unit: &Unit) -> Result<Option<Ticket<'_>>, ProposeError> {
        let (group, term) = (self.id, self.term.unwrap_or_default());
        let (bytes, max) = (unit.encoded_len(), STAMPED_UNIT_BYTES_MAX);
        if self.needs_stamp() && bytes > max {
            return Err(ProposeError::TooLarge { group, bytes, max });
        }
        if let Some((name, asked)) = &self.session {
            let (name_bytes, sequence) = (name.len(), asked.unwrap_or(0));
            if !(1..=SESSION_NAME_BYTES_MAX).contains(&name_bytes) || sequence == u64::MAX {
                return Err(ProposeError::InvalidSession { group, name_bytes, sequence });
            }
            let (client, sequence) = (Client::Named(name.clone()), asked.map_or(0, |it| it + 1));
            let stamp = Stamp { client, slot: 0, sequence, since: self.applied(), term };
            return Ok(Some(Ticket { stamp, session: None }));
        }
        let is_older = self.directory.beats.cluster_version() < WITH_SESSIONS;
        if !self.needs_stamp() && (is_older || bytes > max) {
            return Ok(None);
        }
        let session = match &self.found {
            Found::Here(cell) => &cell.session,
            Found::Remote(remote) => &remote.session,
        };
        let ticket = session.take(term, || self.applied(), || self.directory.elsewhere.unique_id());
        ticket.map(Some).ok_or(ProposeError::Overloaded { group, what: "the node's session" })
    }

    fn applied(&self) -> LogIndex {
        match &self.found {
            Found::Here(cell) => cell.with_status(|status| status.applied),
            Found::Remote(_) => self.status().applied,
        }
    }

    /// Repeats a proposal whose first attempt has ended with `error`.
    async fn retry(
        &self,
        proposal: Proposal,
        mut ticket: Ticket<'_>,
        mut error: ProposeError,
        wait: Wait,
    ) -> Result<AppliedUnit, ProposeError> {
        use ProposeError::*;
        let (group, deadline) = (self.id, wait.deadline);
        let mut is_renewed = false;
        // The error of an attempt that may have been applied.
        let (mut doubt, mut pause) = (None, Duration::from_millis(1));
        loop {
            match error {
                AnswerLost { .. } | Deposed { .. } => return Err(error),
                Unknown { .. } => doubt = doubt.or(Some(error)),
                NotReplicated { .. } => doubt = Some(error),
                TimedOut { .. } | Expired { .. } => {
                    doubt = doubt.or(error.may_have_committed().then_some(error));
                    break;
                }
                // This node may just have known too old an entry.
                SessionExpired { index, .. } if doubt.is_none() && !is_renewed => {
                    is_renewed = ticket.session.is_none() && ticket.stamp.sequence > 0;
                    ticket.renew(index);
                }
                Overloaded { .. } if doubt.is_some() => {}
                NotLeader { .. } | Superseded { .. } => {}
                Stopped { .. } if !self.is_gone() => {}
                _ => return Err(doubt.unwrap_or(error)),
            }
            sleep(pause.min(wait.left())).await;
            pause = (2 * pause).min(RETRY_PAUSE_MAX);
            if wait.left().is_zero() {
                break;
            }
            let again = Proposal { stamp: Some(ticket.stamp.clone()), ..proposal.clone() };
            error = match self.propose_anywhere(again, wait).await {
                Ok(applied) => return Ok(applied),
                Err(error) => error,
            };
        }
        Err(match doubt {
            Some(committed @ NotReplicated { .. }) => committed,
            Some(_) => TimedOut { group, deadline },
            None => Expired { group, deadline },
        })
    }

    async fn propose_anywhere(
        &self,
        proposal: Proposal,
        wait: Wait,
    ) -> Result<AppliedUnit, ProposeError> {
        let deadline = wait.deadline;
        // A peer would refuse the whole frame, with the calls of other groups in it.
        encoded_bytes_within_limits(&proposal.unit)
            .map_err(|reason| refusal(self.id, reason, deadline))?;
        let mut attempts = Attempts::default();
        loop {
            match self.server(wait.until).await.map_err(|h| self.propose_error(h, deadline))? {
                Server::Here(addrs) => {
                    let proposal = Proposal { deadline: wait.left(), ..proposal };
                    return self.propose_here(&addrs, proposal, wait).await;
                }
                Server::Remote(remote) => {
                    let bypassed = self.cell().filter(|cell| cell.is_bypassed());
                    let there = self.propose_there(&remote, proposal.clone(), wait, &mut attempts);
                    if let Some(outcome) = there.await {
                        if let (Some(cell), Ok(applied)) = (bypassed, &outcome) {
                            cell.bypass.note_seen(applied.index);
                        }
                        return outcome;
                    }
                }
            }
            attempts.next(self, wait).await.map_err(|why| match why {
                GivenUp::Late => ProposeError::Expired { group: self.id, deadline },
                GivenUp::Faulted => ProposeError::Faulted { group: self.id },
            })?;
        }
    }

    /// Offers the unit at once; the future keeps only what the wait needs.
    fn propose_here(
        &self,
        addrs: &GroupAddrs,
        Proposal { unit, deadline, trace, priority, condition, stamp, position }: Proposal,
        wait: Wait,
    ) -> impl Future<Output = Result<AppliedUnit, ProposeError>> + use<'_> {
        let group = self.id;
        let first_wait = wait.until - wait.deadline.saturating_sub(REPLICA_POLL);
        let (reply, mut answer) = reply_slots::slot(first_wait + ANSWER_GRACE);
        let propose = Propose {
            unit,
            deadline,
            trace,
            priority,
            condition,
            stamp,
            reply: match position {
                Some(position) => UnitReply::Pipelined(Box::new((reply, position))),
                None => UnitReply::Caller(reply),
            },
        };
        let offered = offer(&*addrs.batcher_inbox, ActorKind::Batcher, propose);
        async move {
            match offered {
                Offer::Queued => {}
                Offer::Dropped => {
                    return Err(ProposeError::Overloaded { group, what: "the batcher's mailbox" });
                }
                Offer::Closed => return Err(ProposeError::Stopped { group }),
            }
            loop {
                match (&mut answer).await {
                    Ok(outcome) => return outcome,
                    // The actor that held the waiter died: nobody knows.
                    Err(NoAnswer::Dropped) => return Err(ProposeError::Unknown { group }),
                    Err(NoAnswer::TimedOut) => answer.extend(self.next_wait(wait)?),
                }
            }
        }
    }

    /// Until when a call waits again. A former leader keeps the calls whose entries are committed until it has applied them, and a
    /// replica that is bypassed, or has left its group, may never do so.
    fn next_wait(&self, wait: Wait) -> Result<Instant, ProposeError> {
        let (group, now, end) = (self.id, Instant::now(), wait.until + ANSWER_GRACE);
        let is_stuck = |cell: Arc<GroupCell>| {
            (cell.is_bypassed() || cell.has_left())
                && cell.with_status(|it| it.role != Role::Leader)
        };
        if now >= end {
            Err(ProposeError::TimedOut { group, deadline: wait.deadline })
        } else if self.cell().is_some_and(is_stuck) && !Mutation::StuckCallsWait.is_on() {
            Err(ProposeError::Unknown { group })
        } else {
            Ok(end.min(now + REPLICA_POLL))
        }
    }

    /// `None` if nothing was proposed, and another node may be asked.
    async fn propose_there(
        &self,
        remote: &RemoteGroup,
        Proposal { unit, trace, priority, condition, stamp, .. }: Proposal,
        wait: Wait,
        attempts: &mut Attempts,
    ) -> Option<Result<AppliedUnit, ProposeError>> {
        let (group, deadline) = (self.id, wait.deadline);
        let route = Route { near: None, is_direct: attempts.have_detours_failed() };
        let mut call = self.directory.elsewhere.call(remote, route)?;
        let (request_id, timeout) = (call.id, wait.left());
        let trace = trace.map(|trace| trace.context());
        let forward =
            Forward { request_id, units: vec![unit], timeout, trace, priority, condition, stamp };
        metrics::counter!("polyraft_proposals_forwarded_total").increment(1);
        if !self.send(&call, Body::Forward(forward.clone())) {
            return None;
        }
        let answer =
            timeout_at(wait.until + ANSWER_GRACE, self.answer_to(&mut call, forward, wait));
        let outcome = answer.await.unwrap_or(Err(ProposeError::TimedOut { group, deadline }));
        attempts.refused_by(call.at, matches!(outcome, Err(ProposeError::Faulted { .. })));
        match &outcome {
            Ok(applied) => {
                if !self.avoids_leader() {
                    remote.told_leader(call.at, applied.term, Some(call.at));
                }
                remote.reached(applied.index);
            }
            Err(ProposeError::NotLeader { term, leader, .. }) => {
                remote.told_leader(call.at, *term, *leader);
                if leader.is_some_and(|leader| self.directory.elsewhere.is_avoided(leader)) {
                    // Another follower may pass it on.
                    remote.refused(call.at);
                }
                return None;
            }
            Err(ProposeError::Stopped { .. } | ProposeError::Faulted { .. }) => {
                remote.refused(call.at);
                return None;
            }
            Err(_) => {}
        }
        Some(outcome)
    }

    /// `Unknown` once there is a new leader, and the node that was asked is silent or has had its time.
    async fn answer_to(
        &self,
        call: &mut Call<'_>,
        forward: Forward,
        wait: Wait,
    ) -> Result<AppliedUnit, ProposeError> {
        let (group, can_retry) = (self.id, forward.stamp.is_some());
        let (mut term, mut waited) = (self.leaders().of(group).map(|led| led.term), Duration::ZERO);
        let (mut resend_at, mut copies) =
            (Instant::now() + resend::wait(wait.left()), Copies::default());
        loop {
            if let Ok(body) = timeout(LEADER_POLL, call.answers.recv()).await {
                let answer = match body.ok_or(ProposeError::Unknown { group })? {
                    Body::ForwardReply(mut reply) => reply.results.pop(),
                    _ => None,
                };
                let answer = answer.unwrap_or(Err(ProposeError::Stopped { group }));
                match copies.on_answer(group, answer) {
                    Some(outcome) => return outcome,
                    None => continue,
                }
            }
            let is_over = Instant::now() >= resend_at || wait.left() <= LEADER_POLL;
            if let Some(lost) = copies.lost().filter(|_| is_over) {
                return Err(lost);
            }
            if can_retry && Instant::now() >= resend_at {
                let again = Forward { timeout: wait.left(), ..forward.clone() };
                if self.send(call, Body::Forward(again)) {
                    copies.on_resent();
                }
                resend_at = Instant::now() + resend::wait(wait.left());
            }
            let Some(led) = self.leaders().of(group) else { continue };
            let is_detour = self.directory.elsewhere.is_avoided(led.leader);
            if led.leader != call.at && !is_detour || led.term != *term.get_or_insert(led.term) {
                waited += LEADER_POLL;
                if self.directory.beats.is_away(call.at) || can_retry && waited > FORMER_LEADER_WAIT
                {
                    return Err(ProposeError::Unknown { group });
                }
            }
        }
    }

    fn propose_error(&self, health: Health, deadline: Duration) -> ProposeError {
        let group = self.id;
        match health {
            Health::Faulted(_) => ProposeError::Faulted { group },
            Health::Stopped => ProposeError::Stopped { group },
            _ => ProposeError::Expired { group, deadline },
        }
    }
}
