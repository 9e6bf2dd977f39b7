//! Router: proposals and reads for one group of the cluster, wherever its replicas are.
//!
//! ```text
//! with a replica here:  Propose → Batcher,  Read → Group,  Query → the apply scheduler
//! without one:          Forward, Query ═link═→ the leader's node, one hop; answers tell when it is another
//! ```
//!
//! Promise: each call looks the group up again, so that it goes on while replicas move. A proposal is sent to a
//! second node only if the first one has not proposed it.
//! The rarer paths are boxed, which keeps the future of every call small.
//! Not here: where replicas are (`route_table`).

use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use polyraft_core::cluster::ack::Condition;
use polyraft_core::cluster::cluster_version::WITH_TOPICS;
use polyraft_core::error::{ProposeError, ReadError};
use polyraft_core::ids::{GroupId, NodeId, ReplicaId};
use polyraft_core::proposals::batch::Unit;
use polyraft_core::proposals::priority::Priority;
use polyraft_core::proposals::propose_batcher::encoded_bytes_within_limits;
use polyraft_core::status::{GroupStatus, Health, Role};
use polyraft_core::trace::TraceContext;
use polyraft_core::wire::message::{AppliedUnit, Body, Envelope, Forward, Freshness, Query};
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, timeout_at};

use crate::directory::leaders::Leaders;
use crate::directory::route_table::{Call, RemoteGroup};
use crate::directory::{Directory, GroupAddrs, GroupCell};
use crate::messages::group::{Propose, Read};
use crate::proposals::proposal::{UnitReply, refusal};
use crate::proposals::proposal_trace::TracedUnit;
use crate::proposals::reply_slots;
use crate::proposals::reply_slots::NoAnswer;
use crate::runtime::clock::Clock;
use crate::runtime::mailbox::{ActorKind, Offer, offer};

/// Time that the outcome of a proposal may take beyond its deadline to reach the caller, so that the
/// batcher's own, more precise answer comes first.
const ANSWER_GRACE: Duration = Duration::from_millis(50);
/// Before the next node is asked, once two have refused.
const ASK_PAUSE: Duration = Duration::from_millis(10);
/// How long a node that has just started may take to learn its cluster's version.
const VERSION_WAIT: Duration = Duration::from_secs(2);
/// Longer deadlines are cut to ten years, which clocks can still add.
const DEADLINE_MAX: Duration = Duration::from_secs(10 * 365 * 86_400);

/// One group of the cluster, for callers on one node.
#[derive(Clone)]
pub struct GroupRouter {
    id: GroupId,
    found: Found,
    /// What its proposals ask for, beside their topic's minimum.
    pub condition: Condition,
    directory: Arc<Directory>,
    clock: Arc<dyn Clock>,
}

/// How a group was found.
#[derive(Clone)]
enum Found {
    Here(Arc<GroupCell>),
    Remote(Arc<RemoteGroup>),
}

/// Where a call is served.
enum Server {
    Here(Arc<GroupAddrs>),
    Remote(Arc<RemoteGroup>),
}

/// What a caller proposes.
#[derive(Clone)]
struct Proposal {
    unit: Unit,
    /// How long it may wait before it is proposed.
    deadline: Duration,
    trace: Option<TracedUnit>,
    priority: Priority,
    condition: Condition,
}

/// How long a caller waits.
#[derive(Clone, Copy)]
struct Wait {
    deadline: Duration,
    until: Instant,
}

impl Wait {
    fn new(deadline: Duration) -> Self {
        let deadline = deadline.min(DEADLINE_MAX);
        Self { deadline, until: Instant::now() + deadline }
    }

    fn left(&self) -> Duration {
        self.until.duration_since(Instant::now())
    }
}

impl GroupRouter {
    /// A group with a replica here.
    pub fn here(
        id: GroupId,
        cell: Arc<GroupCell>,
        directory: Arc<Directory>,
        clock: Arc<dyn Clock>,
    ) -> Self {
        Self { id, found: Found::Here(cell), condition: Condition::default(), directory, clock }
    }

    /// The group with this name, with a replica here or, once this node knows the registry, anywhere.
    pub fn named(name: &str, directory: Arc<Directory>, clock: Arc<dyn Clock>) -> Option<Self> {
        let (id, found) = match directory.group_named(name) {
            Some((id, cell)) => (id, Found::Here(cell)),
            None => {
                let remote = directory.elsewhere.group_named(name)?;
                (remote.id(), Found::Remote(remote))
            }
        };
        Some(Self { id, found, condition: Condition::default(), directory, clock })
    }

    /// The group's id.
    pub fn id(&self) -> GroupId {
        self.id
    }

    /// This node's table of leaders.
    pub fn leaders(&self) -> &Leaders {
        &self.directory.leaders
    }

    /// This node's replica, if it has one.
    pub fn cell(&self) -> Option<Arc<GroupCell>> {
        match &self.found {
            Found::Here(cell) if !cell.is_out() => Some(cell.clone()),
            _ => self.directory.group(self.id),
        }
    }

    /// The replica as it last published itself; without one here, what this node knows of the group.
    pub fn status(&self) -> GroupStatus {
        if let Some(cell) = self.cell() {
            return cell.status();
        }
        match (self.directory.elsewhere.group(self.id), &self.found) {
            (Some(remote), _) => remote.status(),
            (None, Found::Here(cell)) => cell.status(),
            (None, Found::Remote(remote)) => {
                GroupStatus { health: Health::Stopped, ..remote.status() }
            }
        }
    }

    /// The actors of the replica with which the group was found, while they serve it.
    fn running(&self) -> Option<Arc<GroupAddrs>> {
        let Found::Here(cell) = &self.found else { return None };
        cell.addrs().filter(|_| !cell.has_left())
    }

    /// Who serves the group now. While its actors here are being rebuilt, waits for them until `until`.
    async fn server(&self, until: Instant) -> Result<Server, Health> {
        if let Some(addrs) = self.running() {
            return Ok(Server::Here(addrs));
        }
        let mut health = Health::Stopped;
        let mut next = self.directory.group(self.id);
        while let Some(cell) = next.filter(|cell| !cell.has_left()) {
            health = match Box::pin(rebuilt(&cell, until)).await {
                Ok(addrs) => return Ok(Server::Here(addrs)),
                Err(health) => health,
            };
            // Another replica may have taken its place.
            next = self.directory.group(self.id).filter(|next| !Arc::ptr_eq(next, &cell));
        }
        let routes = &self.directory.elsewhere;
        let may_ask = health.is_out() && !routes.is_removed();
        let remote = routes.group(self.id).filter(|_| may_ask).ok_or(health)?;
        self.leaders().of(self.id).inspect(|led| remote.reported(led));
        Ok(Server::Remote(remote))
    }

    /// What a proposal asks for now, or its error if this node never learns more.
    fn full_condition(&self, deadline: Duration) -> Result<Condition, ProposeError> {
        let (group, condition) = (self.id, self.condition);
        let topic = match &self.found {
            Found::Here(cell) => cell.topic,
            Found::Remote(remote) => remote.topic(),
        };
        if let Some(topic) = topic {
            let minimum = self.directory.policies.min_in_sync(topic);
            let minimum = minimum.ok_or(ProposeError::Expired { group, deadline })?;
            return Ok(Condition { min_in_sync: condition.min_in_sync.max(minimum), ..condition });
        }
        match (!condition.is_none()).then(|| self.directory.beats.cluster_version()) {
            Some(version) if version < WITH_TOPICS => {
                Err(ProposeError::OlderCluster { group, version })
            }
            _ => Ok(condition),
        }
    }

    /// The same on a node that has just started.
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

    /// Proposes a unit, and waits until it is applied.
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
        let found = self.full_condition(wait.deadline).ok();
        let proposal = Proposal {
            unit,
            deadline: wait.deadline,
            trace,
            priority,
            condition: found.unwrap_or_default(),
        };
        match found.and_then(|_| self.running()) {
            Some(addrs) => self.propose_here(&addrs, proposal, wait)?.await,
            None => Box::pin(self.propose_anywhere(proposal, wait)).await,
        }
    }

    async fn propose_anywhere(
        &self,
        proposal: Proposal,
        wait: Wait,
    ) -> Result<AppliedUnit, ProposeError> {
        let proposal = Proposal { condition: self.await_condition(wait).await?, ..proposal };
        let deadline = wait.deadline;
        // A peer would refuse the whole frame, with the calls of other groups in it.
        encoded_bytes_within_limits(&proposal.unit)
            .map_err(|reason| refusal(self.id, reason, deadline))?;
        let mut asked = 0;
        loop {
            match self.server(wait.until).await.map_err(|h| self.propose_error(h, deadline))? {
                Server::Here(addrs) => {
                    let proposal = Proposal { deadline: wait.left(), ..proposal };
                    return self.propose_here(&addrs, proposal, wait)?.await;
                }
                Server::Remote(remote) => {
                    let there = self.propose_there(&remote, proposal.clone(), wait);
                    if let Some(outcome) = there.await {
                        return outcome;
                    }
                }
            }
            if !next_turn(&mut asked, wait).await {
                return Err(ProposeError::Expired { group: self.id, deadline });
            }
        }
    }

    /// Offers the unit at once; the future keeps only what the wait needs.
    fn propose_here(
        &self,
        addrs: &GroupAddrs,
        Proposal { unit, deadline, trace, priority, condition }: Proposal,
        wait: Wait,
    ) -> Result<impl Future<Output = Result<AppliedUnit, ProposeError>> + use<>, ProposeError> {
        let group = self.id;
        let (reply, answer) = reply_slots::slot(wait.until + ANSWER_GRACE);
        let propose =
            Propose { unit, deadline, trace, priority, condition, reply: UnitReply::Caller(reply) };
        match offer(&*addrs.batcher_inbox, ActorKind::Batcher, propose) {
            Offer::Queued => {}
            Offer::Dropped => {
                return Err(ProposeError::Overloaded { group, what: "the batcher's mailbox" });
            }
            Offer::Closed => return Err(ProposeError::Stopped { group }),
        }
        let deadline = wait.deadline;
        Ok(async move {
            answer.await.map_err(|why| match why {
                // The actor that held the waiter died: nobody knows.
                NoAnswer::Dropped => ProposeError::Unknown { group },
                NoAnswer::TimedOut => ProposeError::TimedOut { group, deadline },
            })?
        })
    }

    /// `None` if nothing was proposed, and another node may be asked.
    async fn propose_there(
        &self,
        remote: &RemoteGroup,
        Proposal { unit, trace, priority, condition, .. }: Proposal,
        wait: Wait,
    ) -> Option<Result<AppliedUnit, ProposeError>> {
        let (group, deadline) = (self.id, wait.deadline);
        let mut call = self.directory.elsewhere.call(remote)?;
        let (request_id, timeout) = (call.id, wait.left());
        let trace = trace.map(|trace| trace.context());
        let forward =
            Forward { request_id, units: vec![unit], timeout, trace, priority, condition };
        metrics::counter!("polyraft_proposals_forwarded_total").increment(1);
        if !self.send(&call, Body::Forward(forward)) {
            return None;
        }
        let outcome = match timeout_at(wait.until + ANSWER_GRACE, call.answers.recv()).await {
            Ok(Some(Body::ForwardReply(mut reply))) => reply.results.pop()?,
            Ok(Some(_)) => Err(ProposeError::Stopped { group }),
            Ok(None) => Err(ProposeError::Unknown { group }),
            Err(_) => Err(ProposeError::TimedOut { group, deadline }),
        };
        match &outcome {
            Ok(applied) => {
                remote.told_leader(call.at, applied.term, Some(call.at));
                remote.reached(applied.index);
            }
            Err(ProposeError::NotLeader { term, leader, .. }) => {
                remote.told_leader(call.at, *term, *leader);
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

    /// Answers a query from a state as new as `freshness` says. An entry that is not applied yet is waited for,
    /// a minute at most.
    ///
    /// # Errors
    /// See [`ReadError`].
    ///
    /// # Cancellation
    /// Dropping the future is safe.
    pub async fn read(
        &self,
        query: Bytes,
        freshness: Freshness,
        deadline: Duration,
    ) -> Result<Bytes, ReadError> {
        let wait = Wait::new(deadline);
        let mut asked = 0;
        loop {
            let server = self.server(wait.until).await;
            match self.leading(server.map_err(|h| self.read_error(h, deadline))?, freshness) {
                Server::Here(addrs) => {
                    let answer = self.read_here(&addrs, query.clone(), freshness, wait).await;
                    let is_stopped = matches!(answer, Err(ReadError::Stopped { .. }));
                    let may_move = freshness == Freshness::OfLeader;
                    if !is_stopped || !may_move && !self.cell().is_none_or(|cell| cell.has_left()) {
                        return answer;
                    }
                }
                Server::Remote(remote) => {
                    let is_near = asked == 0 && matches!(freshness, Freshness::AtLeast(_));
                    let led = is_near.then(|| self.leaders().of(self.id)).flatten();
                    let (query, near) =
                        (query.clone(), led.and_then(|led| self.directory.policies.nearest(&led)));
                    if let Some(answer) =
                        Box::pin(self.read_there((&remote, near), query, freshness, wait)).await
                    {
                        return answer;
                    }
                }
            }
            if !next_turn(&mut asked, wait).await {
                return Err(ReadError::TimedOut { group: self.id, deadline });
            }
        }
    }

    /// The leader's node, if it has to be that one.
    fn leading(&self, server: Server, freshness: Freshness) -> Server {
        if freshness != Freshness::OfLeader || matches!(server, Server::Remote(_)) {
            return server;
        }
        let status = self.cell().map(|cell| cell.status());
        match status.filter(|status| status.role != Role::Leader) {
            Some(follower) => Server::Remote(Arc::new(RemoteGroup::beside(follower))),
            None => server,
        }
    }

    /// Whether a leader serves the group, with a quorum behind it.
    pub(crate) async fn is_served(&self, deadline: Duration) -> bool {
        // The machine is asked after that was confirmed, whatever it makes of the question.
        let answer = self.read(Bytes::new(), Freshness::Latest, deadline).await;
        matches!(answer, Ok(_) | Err(ReadError::Query { .. }))
    }

    async fn read_here(
        &self,
        addrs: &GroupAddrs,
        query: Bytes,
        freshness: Freshness,
        wait: Wait,
    ) -> Result<Bytes, ReadError> {
        let (group, deadline) = (self.id, wait.deadline);
        let (reader, answer) = oneshot::channel();
        let reply = reader.into();
        let sent = if let Freshness::AtLeast(at_least) = freshness {
            let query = crate::messages::group::Query { query, at_least, reply };
            addrs.desk.ask(query);
            Offer::Queued
        } else {
            let of_leader = freshness == Freshness::OfLeader;
            offer(&*addrs.group_inbox, ActorKind::Group, Read { query, of_leader, reply })
        };
        match sent {
            Offer::Queued => {}
            Offer::Dropped => return Err(ReadError::Overloaded { group, what: "a mailbox" }),
            Offer::Closed => return Err(ReadError::Stopped { group }),
        }
        match timeout_at(wait.until, answer).await {
            Ok(Ok(answer)) => answer,
            Ok(Err(_)) => Err(ReadError::Stopped { group }),
            Err(_) => Err(ReadError::TimedOut { group, deadline }),
        }
    }

    /// `None` if another node may be asked. One that does not answer gets half of the time that is left.
    async fn read_there(
        &self,
        (remote, near): (&RemoteGroup, Option<NodeId>),
        query: Bytes,
        freshness: Freshness,
        wait: Wait,
    ) -> Option<Result<Bytes, ReadError>> {
        let mut call = self.directory.elsewhere.call_near(remote, near)?;
        let mut is_awaited = false;
        let freshness = match freshness {
            Freshness::AtLeast(index) => {
                is_awaited = index > remote.applied();
                Freshness::AtLeast(index.max(remote.applied()))
            }
            other => other,
        };
        let query = Query { request_id: call.id, query, freshness };
        if !self.send(&call, Body::Query(query)) {
            return None;
        }
        let (group, deadline) = (self.id, wait.deadline);
        let until = if is_awaited { wait.until } else { Instant::now() + wait.left() / 2 };
        let answer = match timeout_at(until, gather(&mut call, remote)).await {
            Ok(Some(answer)) => answer,
            Err(_) if is_awaited => Err(ReadError::TimedOut { group, deadline }),
            Ok(None) | Err(_) => Err(ReadError::Stopped { group: self.id }),
        };
        let is_out = |error: &ReadError| {
            use ReadError::{Damaged, Faulted, Stopped};
            matches!(error, Stopped { .. } | Faulted { .. } | Damaged { .. })
        };
        if answer.as_ref().is_err_and(is_out) {
            remote.refused(call.at);
            return None;
        }
        Some(answer)
    }

    fn send(&self, call: &Call<'_>, body: Body) -> bool {
        let (group, to_node) = (self.id, call.at);
        let (from, to) = (ReplicaId::NONE, ReplicaId::NONE);
        self.directory.send(to_node, vec![Envelope { group, from, to, to_node, body }]).is_ok()
    }

    fn propose_error(&self, health: Health, deadline: Duration) -> ProposeError {
        let group = self.id;
        match health {
            Health::Faulted(_) => ProposeError::Faulted { group },
            Health::Stopped => ProposeError::Stopped { group },
            _ => ProposeError::Expired { group, deadline },
        }
    }

    fn read_error(&self, health: Health, deadline: Duration) -> ReadError {
        let group = self.id;
        match health {
            Health::Faulted(_) => ReadError::Faulted { group },
            Health::Stopped => ReadError::Stopped { group },
            _ => ReadError::TimedOut { group, deadline },
        }
    }
}

/// The actors of a group that is being rebuilt, once they are there.
async fn rebuilt(cell: &GroupCell, until: Instant) -> Result<Arc<GroupAddrs>, Health> {
    let mut status = cell.watch();
    loop {
        if let Some(addrs) = cell.addrs() {
            return Ok(addrs);
        }
        let health = status.borrow_and_update().health.clone();
        if health.is_out() || timeout_at(until, status.changed()).await.is_err() {
            return Err(health);
        }
    }
}

/// The parts of an answer, put together. `None` if it will not arrive whole.
async fn gather(call: &mut Call<'_>, remote: &RemoteGroup) -> Option<Result<Bytes, ReadError>> {
    let (mut gathered, mut rest) = (BytesMut::new(), None);
    loop {
        let Some(Body::QueryReply(reply)) = call.answers.recv().await else { return None };
        remote.told_leader(call.at, reply.term, reply.leader);
        remote.reached(reply.applied);
        let part = match reply.result {
            Ok(part) => part,
            Err(error) => return Some(Err(error)),
        };
        if rest.is_some_and(|rest| rest != part.rest + part.data.len() as u64) {
            return None;
        }
        match (part.rest, gathered.is_empty()) {
            (0, true) => return Some(Ok(part.data)),
            _ => gathered.extend_from_slice(&part.data),
        }
        if part.rest == 0 {
            return Some(Ok(gathered.freeze()));
        }
        rest = Some(part.rest);
    }
}

/// Whether another node may be asked: the second one at once, later ones after a pause.
async fn next_turn(asked: &mut u32, wait: Wait) -> bool {
    *asked += 1;
    if *asked > 1 {
        sleep(ASK_PAUSE).await;
    }
    Instant::now() < wait.until
}
