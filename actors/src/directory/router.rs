//! Router: proposals and reads for one group of the cluster, wherever its replicas are.
//!
//! ```text
//! with a replica here:  Propose → Batcher,  Read → Group,  Query → the apply scheduler
//! without one:          Forward, Query ═link═→ the leader's node, or a follower's if that link is faulty
//! ```
//!
//! Promise: each call looks the group up again, so that it goes on while replicas move.
//! The rarer paths are boxed, which keeps the future of every call small.
//! Not here: where replicas are (`route_table`).

mod attempts;
mod proposals;

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use polyraft_core::cluster::ack::Condition;
use polyraft_core::cluster::cluster_version::WITH_SESSIONS;
use polyraft_core::cluster::registry::REGISTRY_GROUP;
use polyraft_core::error::ReadError;
use polyraft_core::ids::{GroupId, LogIndex, NodeId, ReplicaId, Term};
use polyraft_core::status::{GroupEvent, GroupStatus, Health, Role};
use polyraft_core::wire::message::{Body, Envelope, Freshness, Query};
use tokio::sync::{broadcast, oneshot};
use tokio::time::error::Elapsed;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use self::attempts::{Attempts, GivenUp};
use crate::apply::backlog::QUERY_WAIT_MAX;
use crate::directory::bypass::Bypass;
use crate::directory::leaders::Leaders;
use crate::directory::route_table::{Call, RemoteGroup, Route};
use crate::directory::{Directory, GroupAddrs, GroupCell};
use crate::messages::group::Read;
use crate::runtime::clock::Clock;
use crate::runtime::mailbox::{ActorKind, Offer, offer};

/// Before the next node is asked, once two have refused.
const ASK_PAUSE: Duration = Duration::from_millis(10);
/// A read that has waited this long also watches whether its replica is bypassed. Most never pay for that.
const PATIENCE: Duration = Duration::from_millis(100);
/// The time after its start by which a node has usually read the registry.
const ROUTES_KNOWN_WITHIN: Duration = Duration::from_secs(5);
/// Longer deadlines are cut to ten years, which clocks can still add.
const DEADLINE_MAX: Duration = Duration::from_secs(10 * 365 * 86_400);

/// One group of the cluster, for callers on one node.
#[derive(Clone)]
pub struct GroupRouter {
    id: GroupId,
    found: Found,
    /// What its proposals ask for, beside their topic's minimum.
    pub condition: Condition,
    /// A caller's own session and sequence, in the place of the node's. Without a sequence, a proposal opens the session.
    pub session: Option<(Arc<str>, Option<u64>)>,
    /// The only term in which its proposals count.
    pub term: Option<Term>,
    /// Whether its proposals leave out their topic's minimum.
    pub ignores_topic_minimum: bool,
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
        Self::new(id, Found::Here(cell), directory, clock)
    }

    fn new(id: GroupId, found: Found, directory: Arc<Directory>, clock: Arc<dyn Clock>) -> Self {
        let (condition, session, term, ignores_topic_minimum) = Default::default();
        Self { id, found, condition, session, term, ignores_topic_minimum, directory, clock }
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
        Some(Self::new(id, found, directory, clock))
    }

    /// The group's id.
    pub fn id(&self) -> GroupId {
        self.id
    }

    /// This node's table of leaders.
    pub fn leaders(&self) -> &Leaders {
        &self.directory.leaders
    }

    /// The group's events on this node, until it is removed or the node stops.
    pub fn subscribe(&self) -> broadcast::Receiver<GroupEvent> {
        let events = &self.directory.news.events;
        self.directory.elsewhere.announce(self.id, events);
        events.of_group(self.id)
    }

    /// Whether a subscription would be open: the group is not removed, and the node runs.
    pub fn is_known(&self) -> bool {
        let events = &self.directory.news.events;
        self.directory.elsewhere.announce(self.id, events);
        events.has(self.id)
    }

    /// Whether this node serves the group no more, neither itself nor through others.
    pub fn is_gone(&self) -> bool {
        let routes = &self.directory.elsewhere;
        self.is_removed()
            || self.cell().is_none_or(|cell| cell.is_out() || cell.has_left())
                && (routes.group(self.id).is_none() || routes.is_removed())
    }

    /// This node's replica, if it has one.
    pub fn cell(&self) -> Option<Arc<GroupCell>> {
        match &self.found {
            Found::Here(cell) if !cell.is_out() => Some(cell.clone()),
            _ => self.directory.group(self.id),
        }
    }

    /// The replica as it last published itself; without one here, what this node knows of the group. Of a bypassed replica, with
    /// the last entry that this node's callers have seen elsewhere; of a stuck one, also with a leader that it has missed.
    pub fn status(&self) -> GroupStatus {
        if let Some(cell) = self.cell() {
            let mut status = cell.status();
            if cell.bypass.get().is_some_and(Bypass::is_stuck)
                && let Some(led) = self.leaders().of(self.id)
                && (led.term > status.term || led.term == status.term && status.leader.is_none())
                && status.configuration.node_of(status.replica) != Some(led.leader)
            {
                (status.role, status.term, status.leader) =
                    (Role::Follower, led.term, Some(led.leader));
            }
            // Readers wait for the entry after this one. The replicas that answer them must not have that already.
            return match self.bypass(&cell).map_or(cell.bypass.seen(), |route| route.applied()) {
                seen if seen > status.applied => {
                    let (commit, last) = (status.commit.max(seen), status.last.max(seen));
                    GroupStatus { applied: seen, commit, last, ..status }
                }
                _ => status,
            };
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
        cell.addrs().filter(|_| !cell.has_left() && !cell.is_bypassed() && !self.is_removed())
    }

    /// Whether the cluster has removed this node. What its replicas acknowledged then would be lost.
    fn is_removed(&self) -> bool {
        self.directory.is_removed.load(Ordering::Relaxed)
    }

    /// The route to the other replicas, if the one here is bypassed.
    fn bypass(&self, cell: &GroupCell) -> Option<Arc<RemoteGroup>> {
        let remote =
            (cell.is_bypassed() && !cell.is_out()).then(|| self.directory.route_around(cell))?;
        self.leaders().of(self.id).inspect(|led| remote.reported(led));
        // Callers may have read this much here.
        remote.reached(cell.with_status(|status| status.applied));
        Some(remote)
    }

    /// Who serves the group now. While its actors here are being rebuilt, waits for them until `until`.
    async fn server(&self, until: Instant) -> Result<Server, Health> {
        if let Some(addrs) = self.running() {
            return Ok(Server::Here(addrs));
        }
        let mut health = Health::Stopped;
        let mut next = self.directory.group(self.id);
        if self.is_removed() {
            return Err(health);
        }
        if let Some(remote) = next.as_deref().and_then(|cell| self.bypass(cell)) {
            return Ok(Server::Remote(remote));
        }
        while let Some(cell) = next.filter(|cell| !cell.has_left()) {
            // A hung actor keeps the next incarnation from starting.
            let actors = self.unless_bypassed(rebuilt(&cell), until, || cell.is_bypassed());
            health = match Box::pin(actors).await {
                Ok(Some(Ok(addrs))) => return Ok(Server::Here(addrs)),
                Ok(Some(Err(health))) => health,
                Ok(None) | Err(_) => match self.bypass(&cell) {
                    Some(remote) => return Ok(Server::Remote(remote)),
                    None => cell.with_status(|status| status.health.clone()),
                },
            };
            // Another replica may have taken its place.
            next = self.directory.group(self.id).filter(|next| !Arc::ptr_eq(next, &cell));
        }
        let routes = &self.directory.elsewhere;
        if matches!(health, Health::Faulted(_)) && self.directory.expects_routes {
            Box::pin(self.await_route(until)).await;
        }
        let may_ask = health.is_out() && !routes.is_removed();
        let remote = routes.group(self.id).filter(|_| may_ask).ok_or(health)?;
        self.leaders().of(self.id).inspect(|led| remote.reported(led));
        Ok(Server::Remote(remote))
    }

    /// A replica may fault at its node's start, before the node has read where the others are.
    async fn await_route(&self, until: Instant) {
        let routes = &self.directory.elsewhere;
        let is_starting = || self.clock.now().since_start() < ROUTES_KNOWN_WITHIN;
        let may_come = || self.id != REGISTRY_GROUP && routes.revision() == 0 && is_starting();
        while may_come() && routes.group(self.id).is_none() && Instant::now() < until {
            sleep(ASK_PAUSE).await;
        }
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
        while freshness.at_least().is_none() && self.directory.awaits_peers(self.id) {
            if wait.left().is_zero() {
                return Err(ReadError::TimedOut { group: self.id, deadline });
            }
            Box::pin(sleep(ASK_PAUSE)).await;
        }
        self.read_until(query, freshness, wait).await
    }

    async fn read_until(
        &self,
        query: Bytes,
        freshness: Freshness,
        wait: Wait,
    ) -> Result<Bytes, ReadError> {
        let (deadline, mut attempts) = (wait.deadline, Attempts::default());
        loop {
            let server = self.server(wait.until).await;
            match self.leading(server.map_err(|h| self.read_error(h, deadline))?, freshness) {
                Server::Here(addrs) => {
                    let answer = self.read_here(&addrs, query.clone(), freshness, wait).await;
                    let is_elsewhere = |cell: Arc<GroupCell>| {
                        let is_faulted =
                            cell.with_status(|it| matches!(it.health, Health::Faulted(_)));
                        is_faulted || cell.has_left() || cell.is_bypassed()
                    };
                    let may_move = freshness == Freshness::OfLeader;
                    match answer {
                        Err(ReadError::Faulted { .. }) => {}
                        Err(ReadError::Stopped { .. })
                            if may_move || self.cell().is_none_or(is_elsewhere) => {}
                        _ => return answer,
                    }
                    attempts.stuck_on = attempts.stuck_on.or(self.own_node_if_stuck());
                }
                Server::Remote(remote) => {
                    let is_near = attempts.count == 0 && freshness.at_least().is_some();
                    let led = is_near.then(|| self.leaders().of(self.id)).flatten();
                    let near = led.and_then(|led| self.directory.policies.nearest(&led));
                    let (query, near) = (query.clone(), near.filter(|node| self.keeps_up(*node)));
                    let bypassed = self.cell().filter(|cell| cell.is_bypassed());
                    let there =
                        self.read_there((&remote, near), query, freshness, wait, &mut attempts);
                    if let Some(answer) = Box::pin(there).await {
                        // The replica here may serve again by now, and lack what the answer shows.
                        bypassed.inspect(|cell| cell.bypass.note_seen(remote.applied()));
                        return answer;
                    }
                }
            }
            attempts.next(self, wait).await.map_err(|why| match why {
                GivenUp::Late => ReadError::TimedOut { group: self.id, deadline },
                GivenUp::Faulted => ReadError::Faulted { group: self.id },
            })?;
        }
    }

    fn own_node_if_stuck(&self) -> Option<NodeId> {
        let cell = self.cell().filter(|cell| cell.bypass.get() == Some(Bypass::Stuck))?;
        cell.with_status(|status| status.configuration.node_of(status.replica))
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
        let answer = self.read_until(Bytes::new(), Freshness::Latest, Wait::new(deadline)).await;
        matches!(answer, Ok(_) | Err(ReadError::Query { .. }))
    }

    /// Waits until the replica on `node` has applied `index` and answers. False if it has not within `deadline`.
    pub(crate) async fn await_applied_on(
        &self,
        node: NodeId,
        index: LogIndex,
        deadline: Duration,
    ) -> bool {
        // The feed's first page is empty, and the machine is not asked.
        let answer = self.read_on(node, Bytes::new(), Freshness::Feed(index), deadline).await;
        matches!(answer, Some((Ok(_), _)))
    }

    /// Asks the replica on another `node`, once. Returns its answer, and the last entry that this may reflect.
    /// `None` if it has not answered within `deadline`.
    pub(crate) async fn read_on(
        &self,
        node: NodeId,
        query: Bytes,
        freshness: Freshness,
        deadline: Duration,
    ) -> Option<(Result<Bytes, ReadError>, LogIndex)> {
        let remote = RemoteGroup::beside(self.status());
        let call =
            self.directory.elsewhere.call(&remote, Route { near: Some(node), is_direct: true });
        let mut call = call.filter(|call| call.at == node)?;
        if !self.send(&call, Body::Query(Query { request_id: call.id, query, freshness })) {
            return None;
        }
        let answer = timeout(deadline, gather(&mut call, &remote)).await.ok()??;
        Some((answer, remote.applied()))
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
        let sent = if let Some(at_least) = freshness.at_least() {
            let of_feed = matches!(freshness, Freshness::Feed(_));
            let at_least = at_least.max(self.seen_elsewhere());
            let query = crate::messages::group::Query { query, at_least, of_feed, reply };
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
        let is_left_out = || self.cell().is_some_and(|cell| cell.is_bypassed() || cell.has_left());
        match self.unless_bypassed(answer, wait.until, is_left_out).await {
            Ok(Some(Ok(answer))) => answer,
            Ok(_) => Err(ReadError::Stopped { group }),
            Err(_) => Err(ReadError::TimedOut { group, deadline }),
        }
    }

    /// The last entry that callers have seen while the replica here was bypassed.
    fn seen_elsewhere(&self) -> LogIndex {
        match &self.found {
            Found::Here(cell) if !cell.is_out() => cell.bypass.seen(),
            _ => self.cell().map_or(LogIndex::ZERO, |cell| cell.bypass.seen()),
        }
    }

    /// Whether calls take a detour around the leader that was reported last.
    fn avoids_leader(&self) -> bool {
        self.leaders()
            .of(self.id)
            .is_some_and(|led| self.directory.elsewhere.is_avoided(led.leader))
    }

    fn keeps_up(&self, node: NodeId) -> bool {
        self.directory.fitness.conditions().keeps_up(node)
    }

    /// Waits for an answer until `until`; `None` once the replica that owes it `is_bypassed`. A long poll would otherwise be
    /// silent to its end, while other replicas go on.
    async fn unless_bypassed<T>(
        &self,
        answer: impl Future<Output = T>,
        until: Instant,
        is_bypassed: impl Fn() -> bool,
    ) -> Result<Option<T>, Elapsed> {
        let mut answer = std::pin::pin!(answer);
        if let Ok(answer) = timeout_at(until.min(Instant::now() + PATIENCE), &mut answer).await {
            return Ok(Some(answer));
        }
        let watched = async {
            tokio::select! {
                biased;
                answer = answer => Some(answer),
                () = self.directory.fitness.until_bypass(is_bypassed) => None,
            }
        };
        Box::pin(timeout_at(until, watched)).await
    }

    /// `None` if another node may be asked. One that does not answer gets half of the time that is left.
    async fn read_there(
        &self,
        (remote, near): (&RemoteGroup, Option<NodeId>),
        query: Bytes,
        freshness: Freshness,
        wait: Wait,
        attempts: &mut Attempts,
    ) -> Option<Result<Bytes, ReadError>> {
        let is_direct = attempts.have_detours_failed();
        let mut call = self.directory.elsewhere.call(remote, Route { near, is_direct })?;
        let is_awaited = freshness.at_least().is_some_and(|index| index > remote.applied());
        let freshness = match freshness {
            Freshness::AtLeast(index) => Freshness::AtLeast(index.max(remote.applied())),
            // An older node would pass the cursor to its machine.
            Freshness::Feed(_) if self.directory.beats.cluster_version() < WITH_SESSIONS => {
                let what = "a feed on a node without a replica needs cluster version 7".to_owned();
                return Some(Err(ReadError::Query { group: self.id, what }));
            }
            // A read of a file. A feed has its cursor, and so cannot go back.
            Freshness::Feed(LogIndex::ZERO) => Freshness::Feed(remote.applied()),
            other => other,
        };
        let query = Query { request_id: call.id, query, freshness };
        if !self.send(&call, Body::Query(query)) {
            return None;
        }
        let (group, deadline) = (self.id, wait.deadline);
        let at = call.at;
        // A query that hangs must not be passed on until it has stopped every replica.
        let runs_machine = !is_awaited && !matches!(freshness, Freshness::Feed(_));
        let is_last = runs_machine && attempts.stuck_on.is_some_and(|node| node != at);
        let until =
            if is_awaited || is_last { wait.until } else { Instant::now() + wait.left() / 2 };
        let is_bypassed = || {
            let led = self.leaders().of(group).filter(|led| led.leader != at);
            led.is_some_and(|led| !is_last && !self.keeps_up(at) || led.is_unreachable(at))
        };
        let answer = match self.unless_bypassed(gather(&mut call, remote), until, is_bypassed).await
        {
            // A replica with many polls ends them early, to be rid of the cancelled ones.
            Ok(Some(Some(Err(ReadError::TimedOut { .. }))))
                if freshness.at_least().is_some() && deadline - wait.left() < QUERY_WAIT_MAX =>
            {
                return None;
            }
            Ok(Some(Some(answer))) => answer,
            Err(_) if is_awaited => Err(ReadError::TimedOut { group, deadline }),
            unanswered => {
                let may_hang = unanswered.is_err() || !self.keeps_up(at);
                attempts.stuck_on = attempts.stuck_on.or(may_hang.then_some(at));
                Err(ReadError::Stopped { group })
            }
        };
        let is_out = |error: &ReadError| {
            use ReadError::{Damaged, Faulted, Stopped};
            matches!(error, Stopped { .. } | Faulted { .. } | Damaged { .. })
        };
        if answer.as_ref().is_err_and(is_out) {
            remote.refused(call.at);
            attempts.refused_by(call.at, !matches!(answer, Err(ReadError::Stopped { .. })));
            return None;
        }
        Some(answer)
    }

    fn send(&self, call: &Call<'_>, body: Body) -> bool {
        let (group, to_node) = (self.id, call.at);
        let (from, to) = (ReplicaId::NONE, ReplicaId::NONE);
        self.directory.send(to_node, vec![Envelope { group, from, to, to_node, body }]).is_ok()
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
async fn rebuilt(cell: &GroupCell) -> Result<Arc<GroupAddrs>, Health> {
    loop {
        let (changed, health) = cell.with_status(|status| {
            (cell.changed.get_or_init(Default::default).notified(), status.health.clone())
        });
        if let Some(addrs) = cell.addrs() {
            return Ok(addrs);
        }
        if cell.has_left() && !health.is_out() {
            return Err(Health::Stopped);
        }
        if health.is_out() {
            return Err(health);
        }
        changed.await;
    }
}

/// The parts of an answer, put together. `None` if it will not arrive whole.
async fn gather(call: &mut Call<'_>, remote: &RemoteGroup) -> Option<Result<Bytes, ReadError>> {
    let (mut gathered, mut rest) = (BytesMut::new(), None);
    loop {
        let Some(Body::QueryReply(reply)) = call.answers.recv().await else { return None };
        remote.told_leader(call.at, reply.term, reply.leader);
        // With other errors, it may be an entry that was only waited for.
        if matches!(reply.result, Ok(_) | Err(ReadError::Query { .. })) {
            remote.reached(reply.applied);
        }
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
