//! Batcher: one group's proposals, from every caller, into batches; or on to the leader's node.
//!
//! ```text
//! handle ─Propose→ ┐           ┌ leads here  → Submit → Group
//! link ─Forwarded→ ├ [queue] ──┤ leads there → Forward → PeerLink ⇄ leader's batcher
//! Group ─refused→  ┘           └ no leader   → waits, each unit until its deadline
//! ```
//!
//! Promise: every unit is answered once: applied, by this node's replica too, or failed with an error that says whether it may
//! still commit. A unit is forwarded one hop, or two around a faulty link; what the other node refuses without proposing comes
//! back into the queue, what it may have proposed does not.
//! Not here: when a batch is cut (`polyraft_core::proposals::propose_batcher`).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use actix::prelude::*;
use bytes::Bytes;
use polyraft_core::cluster::ack::{Condition, Verdict};
use polyraft_core::cluster::cluster_version::{WITH_LONG_KEYS, WITH_REGISTRY};
use polyraft_core::cluster::leadership::Leadership;
use polyraft_core::error::ProposeError;
use polyraft_core::ids::{GroupId, NodeId, ReplicaId, Term};
use polyraft_core::prefetch;
use polyraft_core::proposals::batch::{self, Unit};
use polyraft_core::proposals::batch_config::BatchConfig;
use polyraft_core::proposals::compression::CompressionConfig;
use polyraft_core::proposals::group_time::GroupTime;
use polyraft_core::proposals::priority::Priority;
use polyraft_core::proposals::propose_batcher::{ProposeBatcher, Refused};
use polyraft_core::proposals::stamp::Stamp;
use polyraft_core::raft::output::Refusal;
use polyraft_core::time::Moment;
use polyraft_core::wire::message::{Body, Envelope, Forward};
use tokio::sync::watch;

use crate::directory::{Directory, GroupCell};
use crate::group::detour;
use crate::link::outgoing;
use crate::messages::group::{
    BatchDecided, BatcherMail, CommitLearned, ForwardOutcome, Forwarded, ForwardsLost,
    GetBatcherStats, GroupMail, HoldAnswers, InSyncChanged, LeaderChanged, Propose, Submit,
    SubmitRefused,
};
use crate::proposals::entry_metrics::EntryMetrics;
use crate::proposals::held_answers::HeldAnswer;
use crate::proposals::proposal::{
    BatchCredit, BatchWaiters, Creditor, UnitReply, UnitWaiter, refusal,
};
use crate::proposals::proposal_trace::{TraceOutlet, TracedUnit};
use crate::proposals::remote_reply::{Asked, FORMER_LEADER_WAIT, RemoteReply};
use crate::proposals::resend::{self, Copies};
use crate::runtime::address::Mailbox;
use crate::runtime::clock::Clock;
use crate::runtime::gauge_share::GaugeShare;
use crate::runtime::guard::{DownGuard, killable};
use crate::runtime::inbox::{Inbox, OwnInbox, TakesTurns};
use crate::runtime::mailbox::deliver_fact;

/// Units forwarded and unanswered, beyond which the rest waits in the queue.
const FORWARDS_MAX: usize = 16_384;
/// Pause after a node, this one included, said that it does not lead, before units are sent to it
/// again: a leader refuses proposals until its leadership transfer has succeeded or failed.
const REFORWARD_PAUSE: Duration = Duration::from_millis(10);
/// How often forwarded units are held against their deadlines: a link may lose them silently.
const FORWARD_SWEEP: Duration = Duration::from_millis(100);

const VALID: &str = "the node checks its batching";

/// Where a batcher sends to, in one incarnation of its group.
pub struct BatcherPorts {
    /// The group.
    pub group: Arc<Inbox<GroupMail>>,
    /// The applier: holds answers until this replica has applied them.
    pub hold: Recipient<HoldAnswers>,
    /// Links to peers.
    pub directory: Arc<Directory>,
    /// The group's published status.
    pub cell: Arc<GroupCell>,
    /// Monotonic and wall time.
    pub clock: Arc<dyn Clock>,
    /// Where sampled proposals are reported, if anywhere.
    pub traces: Option<TraceOutlet>,
    /// When batches are cut, once that has been changed.
    pub batching: watch::Receiver<Option<BatchConfig>>,
    /// Which batches are compressed.
    pub compression: CompressionConfig,
    pub(crate) metrics: Arc<EntryMetrics>,
}

/// A waiter and its timeout.
struct Waiter {
    reply: UnitReply,
    deadline: Duration,
    expires: Moment,
    /// Boxed, as few have one and waiters are moved several times.
    trace: Option<Box<TracedUnit>>,
    priority: Priority,
    condition: Condition,
    stamp: Option<Stamp>,
}

impl Waiter {
    /// Whether its unit is of a pipeline that ends with `term`, or has before. A guard's unit goes on to the next leader, which
    /// alone can say whether an earlier attempt was applied.
    fn counts_only_until(&self, term: Term) -> bool {
        matches!(self.reply, UnitReply::Pipelined(_))
            && self.stamp.as_ref().is_some_and(|it| it.term <= term)
    }
}

/// A unit on another node.
struct Outstanding {
    peer: NodeId,
    unit: Unit,
    waiter: Waiter,
    /// The term in which it was sent.
    term: Term,
    /// When it is sent again, if it has a stamp.
    resend_at: Moment,
    copies: Copies,
}

impl Outstanding {
    /// `None` if the peer has no replica.
    fn envelope(&self, cell: &GroupCell, request_id: u64, now: Moment) -> Option<Envelope> {
        let Self { peer, unit, waiter, .. } = self;
        let (group, from, to) =
            cell.with_status(|s| Some((s.group, s.replica, s.configuration.replica_on(*peer)?)))?;
        let forward = Forward {
            request_id,
            units: vec![unit.clone()],
            timeout: waiter.expires.since(now),
            trace: waiter.trace.as_deref().map(TracedUnit::context),
            priority: waiter.priority,
            condition: waiter.condition,
            stamp: waiter.stamp.clone(),
        };
        Some(Envelope { group, from, to, to_node: *peer, body: Body::Forward(forward) })
    }
}

/// Brings the credits of batches back to their batcher.
struct Credits {
    inbox: Arc<Inbox<BatcherMail>>,
    clock: Arc<dyn Clock>,
}

impl Creditor for Credits {
    fn on_decided(&self) {
        deliver_fact(&*self.inbox, BatchDecided(self.clock.now()));
    }
}

/// The actor.
pub struct Batcher {
    group: GroupId,
    batcher: ProposeBatcher<Waiter>,
    time: GroupTime,
    ports: BatcherPorts,
    leader: LeaderChanged,
    leader_since: Moment,
    /// The last term in which this replica has led.
    led_term: Term,
    /// Who was in sync when this replica led last.
    led: Option<Arc<Leadership>>,
    /// Those of the queued units, each with its last deadline.
    conditions: Vec<(Condition, Moment)>,
    forwards: BTreeMap<u64, Outstanding>,
    next_request: u64,
    /// Applied elsewhere, and not yet handed to the applier.
    held: Vec<HeldAnswer>,
    hold_until: Moment,
    sweep_at: Moment,
    inbox: OwnInbox<BatcherMail>,
    /// Whether something has changed since the last cut.
    dirty: bool,
    credits: Arc<Credits>,
    wake: Option<(Moment, SpawnHandle)>,
    queued: GaugeShare,
    _guard: DownGuard,
}

impl Batcher {
    /// A batcher for one incarnation of a group. `first_request` must not repeat ids of an earlier incarnation.
    pub fn new(
        group: GroupId,
        batching: BatchConfig,
        ports: BatcherPorts,
        inbox: OwnInbox<BatcherMail>,
        first_request: u64,
        guard: DownGuard,
    ) -> Self {
        let credits = Arc::new(Credits { inbox: inbox.address(), clock: ports.clock.clone() });
        Self {
            group,
            batcher: ProposeBatcher::new(batching).expect(VALID),
            time: GroupTime::default(),
            ports,
            leader: LeaderChanged { term: Term::default(), leader: None, leads: false },
            leader_since: Moment::START,
            led_term: Term::default(),
            led: None,
            conditions: Vec::new(),
            forwards: BTreeMap::new(),
            next_request: first_request,
            held: Vec::new(),
            hold_until: Moment::START,
            sweep_at: Moment::START,
            inbox,
            dirty: false,
            credits,
            wake: None,
            queued: GaugeShare::new(metrics::gauge!("polyraft_propose_queue_commands")),
            _guard: guard,
        }
    }

    fn now(&self) -> Moment {
        self.ports.clock.now()
    }

    fn push(&mut self, now: Moment, unit: Unit, mut waiter: Waiter) {
        if !self.leader.leads && waiter.counts_only_until(self.led_term) {
            return waiter.reply.send(Err(self.not_leader()));
        }
        let expires = waiter.expires;
        if let Some(trace) = &mut waiter.trace {
            **trace = trace.queued(now);
        }
        if !waiter.condition.is_none() {
            match self.conditions.iter_mut().find(|(known, _)| *known == waiter.condition) {
                Some((_, until)) => *until = expires.max(*until),
                None => self.conditions.push((waiter.condition, expires)),
            }
        }
        let pushed = self.batcher.push_with(waiter.priority, now, unit, Some(expires), waiter);
        if let Err(Refused { waiter, reason }) = pushed {
            let error = refusal(self.group, reason, waiter.deadline);
            waiter.reply.send(Err(error));
        }
    }

    /// Takes in all that has come. Returns the time, if anything has.
    fn take_mail(&mut self) -> Option<Moment> {
        let mut mail = self.inbox.take();
        let now = (!mail.is_empty()).then(|| self.now())?;
        self.dirty = true;
        for mail in &mail {
            if let BatcherMail::Propose(propose) = mail {
                prefetch::value(&*propose.unit.commands);
            }
        }
        for mail in mail.drain(..) {
            match mail {
                BatcherMail::Propose(Propose {
                    unit,
                    deadline,
                    trace,
                    priority,
                    condition,
                    stamp,
                    reply,
                }) => {
                    let expires = now.after(deadline);
                    let trace = trace.map(Box::new);
                    self.push(
                        now,
                        unit,
                        Waiter { reply, deadline, expires, trace, priority, condition, stamp },
                    );
                }
                BatcherMail::Forwarded(forwarded) => self.on_forwarded(now, forwarded),
                BatcherMail::ForwardOutcome(outcome) => self.on_outcome(now, outcome),
                BatcherMail::BatchDecided(BatchDecided(at)) => self.batcher.on_decided(at),
            }
        }
        self.inbox.reuse(mail);
        Some(now)
    }

    fn on_forwarded(&mut self, now: Moment, forwarded: Forwarded) {
        let Forwarded { peer, from, forward, trace } = forwarded;
        let Forward { request_id, units, timeout, priority, condition, mut stamp, .. } = forward;
        let expires = now.after(timeout);
        let is_taken = self.leader.leads || self.passes_on(peer, from);
        for unit in units {
            let reply = UnitReply::Remote(RemoteReply::new(Asked {
                port: self.ports.directory.clone(),
                group: self.group,
                replica: self.ports.cell.with_status(|status| status.replica),
                by: (peer, from),
                request_id,
            }));
            if is_taken {
                let trace = trace.map(Box::new);
                self.push(
                    now,
                    unit,
                    Waiter {
                        reply,
                        deadline: timeout,
                        expires,
                        trace,
                        priority,
                        condition,
                        stamp: stamp.take(),
                    },
                );
            } else {
                reply.send(Err(self.not_leader()));
            }
        }
    }

    /// Whether this follower forwards the units of a node that does not reach the leader. Only a router's: those of another
    /// replica's batcher could go in a circle.
    fn passes_on(&self, peer: NodeId, from: ReplicaId) -> bool {
        let leader = self.leader.leader.filter(|_| from == ReplicaId::NONE);
        let (directory, cell) = (&self.ports.directory, &self.ports.cell);
        leader.is_some_and(|leader| detour::passes_on(directory, cell, peer, leader))
    }

    fn on_outcome(&mut self, now: Moment, message: ForwardOutcome) {
        let Some(mut outstanding) = self.forwards.remove(&message.request_id) else { return };
        let Some(outcome) = outstanding.copies.on_answer(self.group, message.outcome) else {
            self.forwards.insert(message.request_id, outstanding);
            return;
        };
        match outcome {
            // Not proposed there: it goes back in line, until its deadline.
            Err(ProposeError::NotLeader { .. }) => {
                self.hold_until = now.after(REFORWARD_PAUSE);
                self.push(now, outstanding.unit, outstanding.waiter);
            }
            // This replica will not apply what comes after it has left.
            Ok(unit) if self.ports.cell.has_left() => outstanding.waiter.reply.send(Ok(unit)),
            Ok(unit) => {
                let Waiter { reply, expires, .. } = outstanding.waiter;
                self.held.push(HeldAnswer::new(reply, unit, now, expires));
            }
            outcome => outstanding.waiter.reply.send(outcome),
        }
    }

    fn cut(&mut self, now: Moment) {
        if self.ports.batching.has_changed().unwrap_or(false)
            && let Some(batching) = *self.ports.batching.borrow_and_update()
        {
            self.batcher.reconfigure(batching).expect(VALID);
        }
        self.send_held();
        for waiter in self.batcher.expire(now) {
            let (group, deadline) = (self.group, waiter.deadline);
            waiter.reply.send(Err(ProposeError::Expired { group, deadline }));
        }
        self.expire_forwards(now);
        if self.leader.leads {
            self.submit_due(now);
        } else if let Some(leader) = self.leader.leader {
            self.forward_due(now, leader);
        }
    }

    fn submit_due(&mut self, now: Moment) {
        if now < self.hold_until {
            return;
        }
        let is_held = self.ports.cell.are_proposals_held(now);
        if is_held || !self.conditions.is_empty() && !self.check_conditions(now) {
            self.hold_until = now.after(REFORWARD_PAUSE);
            return;
        }
        self.ports.group.prefetch();
        if self.ports.directory.beats.cluster_version() >= WITH_LONG_KEYS {
            self.batcher.allow_long_keys();
        }
        let wall_ms =
            self.ports.directory.fitness.earliest_time_ms(self.ports.clock.wall_ms(), now);
        let time_ms = self.time.next(wall_ms, self.ports.cell.time_ms(), now);
        while let Some(cut) =
            self.batcher.poll_stamped(now, time_ms, |waiter| waiter.stamp.as_ref())
        {
            self.ports.metrics.cut(&cut);
            let units = cut.waiters.into_iter().map(|(waiter, commands)| UnitWaiter {
                commands: u32::try_from(commands).expect("a unit's commands are capped"),
                reply: waiter.reply,
                patience: (waiter.deadline, waiter.expires),
                trace: waiter.trace.map(|trace| *trace),
                priority: waiter.priority,
                condition: waiter.condition,
            });
            let credit = BatchCredit::new(self.credits.clone());
            let waiters = BatchWaiters::new(units.collect(), Some(credit))
                .reached(cut.oldest)
                .told_to(self.ports.traces.as_ref());
            deliver_fact(&*self.ports.group, Submit { batch: self.compressed(cut.batch), waiters });
        }
    }

    /// Refuses the queued units whose conditions the replicas in sync cannot meet. Returns false while one of them waits for a
    /// replica that is joining; the others wait with it, and keep their order.
    fn check_conditions(&mut self, now: Moment) -> bool {
        let Some(led) = self.led.as_ref().filter(|led| led.term == self.leader.term) else {
            return false;
        };
        let (topology, mut may_cut) = (self.ports.directory.policies.topology(), true);
        self.conditions.retain(|&(condition, until)| {
            let verdict = condition.before_append(led, &topology);
            if verdict == Verdict::Unmet {
                let error = condition.refusal(self.group, led, &topology);
                let refused = self.batcher.fail_if(|waiter| waiter.condition == condition);
                refused.into_iter().for_each(|waiter| waiter.reply.send(Err(error.clone())));
            }
            may_cut &= verdict != Verdict::Pending;
            verdict != Verdict::Unmet && now <= until
        });
        may_cut
    }

    fn compressed(&self, batch: Bytes) -> Bytes {
        let CompressionConfig { codec, bytes_min } = self.ports.compression;
        let is_wanted = batch.len() >= bytes_min
            && self.ports.directory.beats.cluster_version() >= WITH_REGISTRY;
        if is_wanted { batch::compress(batch, codec) } else { batch }
    }

    fn forward_due(&mut self, now: Moment, leader: NodeId) {
        if now < self.hold_until {
            return;
        }
        let mut envelopes = Vec::new();
        while self.forwards.len() < FORWARDS_MAX {
            let Some((unit, waiter)) = self.batcher.pass_on(now) else { break };
            envelopes.extend(self.forward(now, leader, unit, waiter));
        }
        self.ports.metrics.forwarded.increment(envelopes.len() as u64);
        outgoing::send(&self.ports.directory, envelopes);
    }

    fn forward(
        &mut self,
        now: Moment,
        peer: NodeId,
        unit: Unit,
        waiter: Waiter,
    ) -> Option<Envelope> {
        let resend_at = now.after(resend::wait(waiter.expires.since(now)));
        let (term, request_id) = (self.leader.term, self.next_request);
        let outstanding =
            Outstanding { peer, unit, waiter, term, resend_at, copies: Copies::default() };
        let envelope = outstanding.envelope(&self.ports.cell, request_id, now)?;
        self.next_request += 1;
        self.forwards.insert(request_id, outstanding);
        Some(envelope)
    }

    /// The applier answers once it has applied them. That the leader has done so proves that they are
    /// committed, which this replica would otherwise learn with the next append or heartbeat.
    fn send_held(&mut self) {
        if let Some((index, term)) = self.held.iter().map(HeldAnswer::at).max() {
            deliver_fact(&self.ports.hold, HoldAnswers(std::mem::take(&mut self.held)));
            deliver_fact(&*self.ports.group, CommitLearned { index, term });
        }
    }

    /// Answers what is outstanding at `peer`: it may have been proposed there.
    fn forwards_lost(&mut self, peer: NodeId) {
        let group = self.group;
        let lost = self.forwards.extract_if(.., |_, outstanding| outstanding.peer == peer);
        for (_, outstanding) in lost {
            outstanding.waiter.reply.send(Err(ProposeError::Unknown { group }));
        }
    }

    /// Gives up on what has been outstanding beyond its deadline: its frame, or the answer, was lost. Forwards to a
    /// former leader end at once if its node is away: the connection would take seconds more to close.
    fn expire_forwards(&mut self, now: Moment) {
        if now < self.sweep_at {
            return;
        }
        self.sweep_at = now.after(FORWARD_SWEEP);
        let group = self.group;
        let is_over = |it: &Outstanding| it.resend_at.min(it.waiter.expires) <= now;
        for (_, it) in
            self.forwards.extract_if(.., |_, it| it.copies.lost().is_some() && is_over(it))
        {
            it.waiter.reply.send(Err(it.copies.lost().expect("it was just seen")));
        }
        let expired = self.forwards.extract_if(.., |_, unit| unit.waiter.expires <= now);
        for (_, Outstanding { waiter: Waiter { reply, deadline, .. }, .. }) in expired {
            reply.send(Err(ProposeError::TimedOut { group, deadline }));
        }
        if self.leader.leader.is_some() && now.since(self.leader_since) >= FORMER_LEADER_WAIT {
            let is_old = |it: &Outstanding| it.term < self.leader.term && it.waiter.stamp.is_some();
            for (_, old) in self.forwards.extract_if(.., |_, it| is_old(it)) {
                old.waiter.reply.send(Err(ProposeError::Unknown { group }));
            }
        }
        if let Some((_, &Outstanding { peer, .. })) = self.forwards.first_key_value()
            && self.leader.leader.is_some_and(|leader| leader != peer)
            && self.ports.directory.beats.is_away(peer)
        {
            self.forwards_lost(peer);
        }
        self.resend_due(now);
    }

    fn resend_due(&mut self, now: Moment) {
        let mut envelopes = Vec::new();
        for (request_id, it) in &mut self.forwards {
            if it.waiter.stamp.is_some() && it.resend_at <= now {
                it.resend_at = now.after(resend::wait(it.waiter.expires.since(now)));
                it.copies.on_resent();
                envelopes.extend(it.envelope(&self.ports.cell, *request_id, now));
            }
        }
        outgoing::send(&self.ports.directory, envelopes);
    }

    /// Wakes up at the next moment at which anything may be due.
    fn schedule(&mut self, now: Moment, ctx: &mut Context<Self>) {
        let held = (self.hold_until > now).then_some(self.hold_until);
        let next = match self.batcher.next_wake(now) {
            Some(at) if self.leader.leader.is_some() => Some(at.max(held.unwrap_or(at))),
            // Without a leader only deadlines matter; they need no better resolution than this.
            Some(at) => Some(at.max(now.after(Duration::from_millis(10)))),
            None => None,
        };
        let sweep = (!self.forwards.is_empty()).then_some(self.sweep_at);
        let next = next.into_iter().chain(sweep).min();
        let next = next.map(|at| at.max(now.after(Duration::from_micros(100))));
        let pending = self.wake.as_ref().map(|(at, _)| *at).filter(|at| *at > now);
        if next == pending || matches!((next, pending), (Some(n), Some(p)) if p <= n) {
            return;
        }
        if let Some((_, handle)) = self.wake.take() {
            ctx.cancel_future(handle);
        }
        let ring = |batcher: &mut Self, _: &mut Context<Self>| {
            batcher.dirty = true;
            batcher.inbox.ring();
        };
        self.wake = next.map(|at| (at, ctx.run_later(at.since(now), ring)));
    }

    fn not_leader(&self) -> ProposeError {
        let LeaderChanged { term, leader, .. } = self.leader;
        ProposeError::NotLeader { group: self.group, term, leader }
    }
}

impl Actor for Batcher {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Self::Context) {
        Self::begin_turns(ctx);
    }

    fn stopped(&mut self, _: &mut Self::Context) {
        let group = self.group;
        for waiter in self.batcher.stop() {
            waiter.reply.send(Err(ProposeError::Stopped { group }));
        }
        for (_, outstanding) in std::mem::take(&mut self.forwards) {
            outstanding.waiter.reply.send(Err(ProposeError::Unknown { group }));
        }
    }
}

killable!(Batcher);

impl TakesTurns for Batcher {
    type Mail = BatcherMail;

    fn inbox(&self) -> &OwnInbox<BatcherMail> {
        &self.inbox
    }

    fn turn(&mut self, ctx: &mut Context<Self>) -> Option<bool> {
        self.inbox.prefetch();
        prefetch::shared(&self.ports.group);
        prefetch::shared(&self.credits);
        self.batcher.prefetch();
        let now = self.take_mail().or_else(|| self.dirty.then(|| self.now()))?;
        self.dirty = false;
        self.cut(now);
        self.schedule(now, ctx);
        let queued = self.batcher.stats().pending_commands;
        self.queued.set(queued as u64);
        if queued == 0 {
            self.conditions.clear();
        }
        Some(queued == 0)
    }
}

impl Handler<ForwardsLost> for Batcher {
    type Result = ();

    fn handle(&mut self, ForwardsLost { peer }: ForwardsLost, _: &mut Self::Context) {
        self.take_mail(); // Answers that arrived before the connection went.
        self.forwards_lost(peer);
    }
}

impl Handler<LeaderChanged> for Batcher {
    type Result = ();

    fn handle(&mut self, changed: LeaderChanged, _: &mut Self::Context) {
        if self.leader.leads && !changed.leads {
            // A node that is cut off would keep them until their deadlines, and their clients from going elsewhere.
            let (group, LeaderChanged { term, leader, .. }) = (self.group, changed);
            for waiter in self.batcher.fail_if(|waiter| waiter.counts_only_until(self.led_term)) {
                waiter.reply.send(Err(ProposeError::NotLeader { group, term, leader }));
            }
        }
        self.led_term = if changed.leads { changed.term } else { self.led_term };
        (self.leader, self.leader_since) = (changed, self.now());
        (self.hold_until, self.sweep_at) = (Moment::START, Moment::START);
        self.dirty = true;
    }
}

impl Handler<InSyncChanged> for Batcher {
    type Result = ();

    fn handle(&mut self, InSyncChanged(led): InSyncChanged, _: &mut Self::Context) {
        (self.led, self.hold_until, self.dirty) = (Some(led), Moment::START, true);
    }
}

impl Handler<SubmitRefused> for Batcher {
    type Result = ();

    fn handle(&mut self, refused: SubmitRefused, _: &mut Self::Context) {
        let SubmitRefused { batch, waiters, why } = refused;
        let what = match why {
            Refusal::ApplyBacklogFull => "the apply backlog",
            Refusal::UncommittedFull | Refusal::ChangePending => "the uncommitted log",
            Refusal::NotLeader => {
                // The leader is transferring leadership. In any other case the batcher already knows the new leader.
                if self.leader.leads {
                    self.hold_until = self.now().after(REFORWARD_PAUSE);
                }
                self.requeue(batch, waiters);
                self.dirty = true;
                return;
            }
        };
        for unit in waiters.into_units() {
            unit.reply.send(Err(ProposeError::Overloaded { group: self.group, what }));
        }
    }
}

impl Batcher {
    /// Leadership went elsewhere before the batch was proposed: its units go back in line, with the
    /// deadlines that they came with.
    fn requeue(&mut self, batch: Bytes, waiters: BatchWaiters) {
        let (batch, stamps) = batch::decode_stamped(batch).expect("it was encoded here");
        for ((unit, stamp), waiter) in batch.units.into_iter().zip(stamps).zip(waiters.into_units())
        {
            let (deadline, expires) = waiter.patience;
            let UnitWaiter { reply, trace, priority, condition, .. } = waiter;
            // It counts only here and now. Behind later units it would also lose its order.
            if stamp.as_ref().is_some_and(|stamp| stamp.term != Term::default()) {
                reply.send(Err(self.not_leader()));
                continue;
            }
            let trace = trace.map(Box::new);
            self.push(
                self.now(),
                unit,
                Waiter { reply, deadline, expires, trace, priority, condition, stamp },
            );
        }
    }
}

impl Handler<GetBatcherStats> for Batcher {
    type Result = ();

    fn handle(&mut self, GetBatcherStats { reply }: GetBatcherStats, _: &mut Self::Context) {
        self.take_mail();
        // An Err means that nobody waits any more.
        let _ = reply.send(self.batcher.stats());
    }
}
