//! Route table: the groups of the cluster, for callers on a node that has no replica of them.
//!
//! ```text
//! Reconciler ─learn→ names and places ─group_named→ GroupRouter ─call→ a node that has a replica
//! LinkEvents ─connected, answered→ the calls that wait
//! ```
//!
//! A route is made from the registry at its first use: most nodes never call most groups.
//!
//! Promise: a call ends as soon as its answer cannot arrive any more. Only connected nodes are asked, and those behind
//! a faulty link last.
//! Not here: what a caller does with an answer (`router`).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock};

use polyraft_core::cluster::leadership::Leadership;
use polyraft_core::cluster::registry::{
    GroupRecord, NodeRecord, NodeState, REGISTRY_GROUP, Registry, ReplicaState,
};
use polyraft_core::cluster::topic::{PartitionName, TopicId};
use polyraft_core::entry::{Configuration, Member};
use polyraft_core::ids::{GroupId, LogIndex, NodeId, ReplicaId, Term};
use polyraft_core::ports::GroupIdentity;
use polyraft_core::status::{GroupStatus, Health, initial_status};
use polyraft_core::wire::message::{Body, Envelope};
use tokio::sync::mpsc;

use crate::directory::events::Events;
use crate::directory::session::NodeSession;

/// Calls of one node that may wait for answers.
const CALLS_MAX: usize = 16_384;

/// A group as the registry places it, and what its answers have reported.
pub struct RemoteGroup {
    /// Without what answers have reported.
    status: GroupStatus,
    /// Of the registry's record.
    generation: u64,
    told: Mutex<Told>,
    /// Of a partition.
    pub(super) topic: Option<TopicId>,
    pub(super) session: NodeSession,
}

/// What answers have reported about a group.
#[derive(Debug, Clone, Copy, Default)]
struct Told {
    term: Term,
    leader: Option<NodeId>,
    /// The last entry that was reported to a caller here.
    applied: LogIndex,
    /// The last node that could not help: while nobody leads, the next one is asked.
    passed: Option<NodeId>,
}

impl RemoteGroup {
    fn new(id: GroupId, name: &str, generation: u64, members: Vec<Member>, told: Told) -> Self {
        let identity = GroupIdentity { name: name.to_owned(), replica: ReplicaId::NONE };
        let status = initial_status(id, &identity, Configuration::initial(members));
        let status = GroupStatus { health: Health::Healthy, ..status };
        let topic = PartitionName::parse(name).map(|name| name.topic);
        Self { status, generation, told: Mutex::new(told), topic, session: NodeSession::default() }
    }

    fn of(id: GroupId, record: &GroupRecord, told: Told) -> Self {
        // Those that leave serve until the others vote. On one node, the later replica stands for both.
        let kept = record.replicas.iter().filter(|(_, r)| r.state != ReplicaState::Retired);
        let on: BTreeMap<NodeId, ReplicaId> = kept.map(|(replica, r)| (r.node, *replica)).collect();
        let members = on.into_iter().map(|(node, replica)| Member { replica, node });
        Self::new(id, &record.name, record.generation, members.collect(), told)
    }

    /// A group of which this node has a replica too, which was last seen so.
    pub(crate) fn beside(status: GroupStatus) -> Self {
        let GroupStatus { term, leader, applied, .. } = status;
        let told = Told { term, leader, applied, passed: None };
        Self {
            status,
            generation: 0,
            told: Mutex::new(told),
            topic: None,
            session: NodeSession::default(),
        }
    }

    fn told(&self) -> MutexGuard<'_, Told> {
        self.told.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The group's id.
    pub fn id(&self) -> GroupId {
        self.status.group
    }

    /// What this node knows of the group: where it is, and what answers have reported.
    pub fn status(&self) -> GroupStatus {
        let Told { term, leader, applied, .. } = *self.told();
        GroupStatus { term, leader, last: applied, commit: applied, applied, ..self.status.clone() }
    }

    /// Takes over a leader's report, unless answers have told of its term.
    pub(super) fn reported(&self, led: &Leadership) {
        let mut told = self.told();
        if led.term > told.term {
            (told.term, told.leader) = (led.term, Some(led.leader));
        }
    }

    /// The last entry that was reported to a caller here.
    pub(crate) fn applied(&self) -> LogIndex {
        self.told().applied
    }

    /// Whom to ask: the leader, or one node after the other.
    fn candidate(&self, is_connected: impl Fn(&NodeId) -> bool) -> Option<NodeId> {
        let Told { leader, passed, .. } = *self.told();
        if let Some(leader) = leader.filter(&is_connected) {
            return Some(leader);
        }
        let nodes = self.status.configuration.members.iter().map(|member| member.node);
        let connected: BTreeSet<NodeId> = nodes.filter(is_connected).collect();
        let next = connected.iter().find(|node| Some(**node) > passed);
        next.or(connected.first()).copied()
    }

    /// A node has reported the leader, or that it knows none.
    pub(crate) fn told_leader(&self, by: NodeId, term: Term, leader: Option<NodeId>) {
        let mut told = self.told();
        if term >= told.term && (leader.is_some() || told.leader == Some(by)) {
            (told.term, told.leader) = (term, leader);
        }
        if leader.is_none() {
            told.passed = Some(by);
        }
    }

    /// A node does not serve the group.
    pub(crate) fn refused(&self, by: NodeId) {
        let mut told = self.told();
        told.leader = told.leader.filter(|leader| *leader != by);
        told.passed = Some(by);
    }

    /// A caller learnt that this entry is applied.
    pub(crate) fn reached(&self, applied: LogIndex) {
        let mut told = self.told();
        told.applied = told.applied.max(applied);
    }
}

/// The cluster's groups and the calls for them.
#[derive(Default)]
pub struct RouteTable {
    /// The newest one, confirmed or not. Locked before `table`.
    registry: RwLock<Arc<Registry>>,
    table: RwLock<Table>,
    calls: Mutex<Calls>,
}

#[derive(Default)]
struct Table {
    groups: BTreeMap<GroupId, Arc<RemoteGroup>>,
    names: BTreeMap<Arc<str>, GroupId>,
    /// The cluster's nodes, as the registry has them.
    nodes: BTreeMap<NodeId, NodeRecord>,
    open_changes: usize,
    revision: u64,
    is_closed: bool,
}

impl Table {
    fn insert(&mut self, group: Arc<RemoteGroup>) {
        self.names.insert(group.status.name.clone(), group.id());
        self.groups.insert(group.id(), group);
    }
}

#[derive(Default)]
struct Calls {
    next: u64,
    connected: BTreeSet<NodeId>,
    /// Peers to which calls are stuck.
    avoided: BTreeSet<NodeId>,
    /// Peers that have dropped this node, and have not connected since.
    removed_by: BTreeSet<NodeId>,
    waiting: BTreeMap<u64, Waiting>,
}

struct Waiting {
    at: NodeId,
    group: GroupId,
    /// Whether another member could take it.
    has_detour: bool,
    answers: mpsc::UnboundedSender<Body>,
}

/// Which member a call should go to. By default that is the leader, or a follower if the link to the leader is faulty.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Route {
    /// This one, if it is connected.
    pub near: Option<NodeId>,
    /// Whether a faulty link is taken like any other.
    pub is_direct: bool,
}

/// A call that waits for its answers.
pub(crate) struct Call<'e> {
    routes: &'e RouteTable,
    /// The request's id.
    pub(crate) id: u64,
    /// The node that is asked.
    pub(crate) at: NodeId,
    /// Ends when no answer can arrive any more.
    pub(crate) answers: mpsc::UnboundedReceiver<Body>,
}

impl Drop for Call<'_> {
    fn drop(&mut self) {
        self.routes.calls().waiting.remove(&self.id);
    }
}

impl RouteTable {
    /// Knows no group yet. Calls count from `first_call`, which must not repeat those of an earlier process.
    pub fn new(first_call: u64) -> Self {
        let calls = Calls { next: first_call, ..Calls::default() };
        Self { calls: Mutex::new(calls), ..Self::default() }
    }

    fn calls(&self) -> MutexGuard<'_, Calls> {
        self.calls.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// A group of the cluster, wherever its replicas are.
    pub fn group(&self, group: GroupId) -> Option<Arc<RemoteGroup>> {
        let known =
            self.table.read().unwrap_or_else(PoisonError::into_inner).groups.get(&group).cloned();
        known.or_else(|| self.make_route(|_| Some(group)))
    }

    /// The same by its name.
    pub fn group_named(&self, name: &str) -> Option<Arc<RemoteGroup>> {
        let table = self.table.read().unwrap_or_else(PoisonError::into_inner);
        let known = table.names.get(name).and_then(|id| table.groups.get(id)).cloned();
        drop(table);
        known.or_else(|| self.make_route(|registry| registry.group_named(name)))
    }

    fn make_route(
        &self,
        find: impl FnOnce(&Registry) -> Option<GroupId>,
    ) -> Option<Arc<RemoteGroup>> {
        let registry = self.registry.read().unwrap_or_else(PoisonError::into_inner);
        let id = find(&registry).filter(|id| *id != REGISTRY_GROUP)?;
        let record = registry.groups().get(&id).filter(|record| !record.is_removed)?;
        let mut table = self.table.write().unwrap_or_else(PoisonError::into_inner);
        // In an unconfirmed registry a name may mean an earlier group. A partition's name is never used again.
        if table.is_closed || table.revision == 0 && registry.partition_of(id).is_none() {
            return None;
        }
        let new = || Arc::new(RemoteGroup::of(id, record, Told::default()));
        let route = table.groups.entry(id).or_insert_with(new).clone();
        table.names.entry(route.status.name.clone()).or_insert(id);
        Some(route)
    }

    /// Lets go of the registry while `next` runs, so that it can change without a copy.
    pub(crate) fn replace_registry(&self, next: impl FnOnce() -> Arc<Registry>) {
        let mut registry = self.registry.write().unwrap_or_else(PoisonError::into_inner);
        *registry = Arc::default();
        *registry = next();
    }

    /// Nodes and groups that are not yet as they were asked to be, as far as this node knows.
    pub fn open_changes(&self) -> usize {
        self.table.read().unwrap_or_else(PoisonError::into_inner).open_changes
    }

    /// The cluster's nodes, as the registry had them when this one read it last; none without a registry.
    pub fn nodes(&self) -> BTreeMap<NodeId, NodeRecord> {
        self.table.read().unwrap_or_else(PoisonError::into_inner).nodes.clone()
    }

    /// Whether the registry has removed a node, as far as this one knows.
    pub(crate) fn has_removed(&self, node: NodeId) -> bool {
        let table = self.table.read().unwrap_or_else(PoisonError::into_inner);
        table.nodes.get(&node).is_some_and(|record| record.state == NodeState::Removed)
    }

    /// The revision of the registry that the names and places are from.
    pub fn revision(&self) -> u64 {
        self.table.read().unwrap_or_else(PoisonError::into_inner).revision
    }

    /// The groups that have a route.
    pub(crate) fn ids(&self) -> Vec<GroupId> {
        self.table.read().unwrap_or_else(PoisonError::into_inner).groups.keys().copied().collect()
    }

    /// Renews the routes of the `changed` groups from a confirmed registry. Those that were added since it was read stay.
    pub(super) fn learn(&self, registry: &Registry, changed: &BTreeSet<GroupId>, events: &Events) {
        let summary = (registry.nodes().clone(), registry.open_changes(), registry.revision());
        let mut table = self.table.write().unwrap_or_else(PoisonError::into_inner);
        if table.is_closed {
            return;
        }
        (table.nodes, table.open_changes, table.revision) = summary;
        for id in changed {
            let record = registry.groups().get(id);
            match record.filter(|record| !record.is_removed) {
                Some(record) => events.add(*id, &record.name),
                None if registry.is_forgotten(*id) => events.remove(*id),
                None => {}
            }
            let Some(known) = table.groups.get(id).cloned() else { continue };
            if let Some(record) = record.filter(|record| !record.is_removed) {
                let told = *known.told();
                let is_member = |node: &NodeId| record.wished_nodes().contains(node);
                let told = Told { leader: told.leader.filter(is_member), ..told };
                table.insert(Arc::new(RemoteGroup::of(*id, record, told)));
            } else if known.generation <= registry.revision() {
                table.groups.remove(id);
                if table.names.get(&known.status.name) == Some(id) {
                    table.names.remove(&known.status.name);
                }
            }
        }
    }

    /// Knows a group that the registry has added with `generation`, and whose replicas are to be on `nodes`.
    pub fn add(&self, group: GroupId, name: &str, generation: u64, nodes: &BTreeSet<NodeId>) {
        let members = nodes.iter().map(|node| Member { replica: ReplicaId::NONE, node: *node });
        let added = RemoteGroup::new(group, name, generation, members.collect(), Told::default());
        let mut table = self.table.write().unwrap_or_else(PoisonError::into_inner);
        if !table.is_closed && generation > table.revision && !table.groups.contains_key(&group) {
            table.insert(Arc::new(added));
        }
    }

    /// Lets a group with a route be subscribed to before [`Self::learn`] has seen it.
    pub(super) fn announce(&self, group: GroupId, events: &Events) {
        let table = self.table.read().unwrap_or_else(PoisonError::into_inner);
        table.groups.get(&group).inspect(|route| events.add(group, &route.status.name));
    }

    /// The node is stopping: from now on it knows no group of others.
    pub fn close(&self) {
        let table = Table { is_closed: true, ..Table::default() };
        *self.table.write().unwrap_or_else(PoisonError::into_inner) = table;
        self.calls().waiting.clear();
    }

    /// A number that no other call or session of any node has, since each process counts from a random one.
    pub(super) fn unique_id(&self) -> u64 {
        let mut calls = self.calls();
        calls.next += 1;
        calls.next - 1
    }

    /// Begins a call at a node that has a replica of the group, as far as is known; `None` if there is no
    /// connection to any, or too many calls wait.
    pub(crate) fn call(&self, group: &RemoteGroup, route: Route) -> Option<Call<'_>> {
        let mut calls = self.calls();
        let is_connected = |node: &NodeId| calls.connected.contains(node);
        let is_preferred = |node: &NodeId| {
            is_connected(node) && (route.is_direct || !calls.avoided.contains(node))
        };
        let at = route.near.filter(is_preferred).or_else(|| group.candidate(is_preferred));
        let at = at.or_else(|| group.candidate(is_connected))?;
        if calls.waiting.len() >= CALLS_MAX {
            return None;
        }
        let (sender, answers) = mpsc::unbounded_channel();
        let id = calls.next;
        calls.next += 1;
        let has_detour = !route.is_direct && group.status.configuration.members.len() > 1;
        calls.waiting.insert(id, Waiting { at, group: group.id(), has_detour, answers: sender });
        Some(Call { routes: self, id, at, answers })
    }

    /// Calls go to these peers only if there is no other. Those that wait for a newly avoided one end, if they may find another.
    pub(crate) fn avoid(&self, peers: BTreeSet<NodeId>) {
        let mut calls = self.calls();
        if calls.avoided != peers {
            let before = std::mem::take(&mut calls.avoided);
            if !calls.connected.is_subset(&peers) {
                let is_new = |peer| peers.contains(&peer) && !before.contains(&peer);
                calls.waiting.retain(|_, it| !(it.has_detour && is_new(it.at)));
            }
            calls.avoided = peers;
        }
    }

    /// Whether `peer` is one of those.
    pub(crate) fn is_avoided(&self, peer: NodeId) -> bool {
        self.calls().avoided.contains(&peer)
    }

    /// A connection is up, or gone, and answers with it.
    pub(crate) fn connected(&self, peer: NodeId, is_up: bool) {
        let mut calls = self.calls();
        if is_up {
            calls.connected.insert(peer);
            calls.removed_by.remove(&peer);
        } else {
            calls.connected.remove(&peer);
            calls.waiting.retain(|_, waiting| waiting.at != peer);
        }
    }

    /// A peer has dropped this node. Its connection has ended before.
    pub(crate) fn removed(&self, by: NodeId) {
        self.calls().removed_by.insert(by);
    }

    /// A peer has dropped this node before its start. That counts unless it has connected since.
    pub(crate) fn removed_earlier(&self, by: NodeId) {
        let mut calls = self.calls();
        if !calls.connected.contains(&by) {
            calls.removed_by.insert(by);
        }
    }

    /// The peers that have dropped this node, and have not connected since.
    pub(crate) fn removed_by(&self) -> BTreeSet<NodeId> {
        self.calls().removed_by.clone()
    }

    /// Whether the cluster goes on without this node: peers have said so, and no more are connected than those. Nodes that
    /// were removed together stay connected.
    pub fn is_removed(&self) -> bool {
        let calls = self.calls();
        !calls.removed_by.is_empty() && calls.removed_by.len() >= calls.connected.len()
    }

    /// An answer from a peer. One that says that the group is not there is for all calls about it.
    pub(crate) fn answered(&self, from: NodeId, Envelope { group, body, .. }: Envelope) {
        let calls = self.calls();
        let request = match &body {
            Body::ForwardReply(reply) => reply.request_id,
            Body::QueryReply(reply) => reply.request_id,
            _ => {
                let waiting = calls.waiting.values();
                for call in waiting.filter(|call| (call.at, call.group) == (from, group)) {
                    // An Err means that the caller has stopped waiting.
                    let _ = call.answers.send(body.clone());
                }
                return;
            }
        };
        if let Some(call) = calls.waiting.get(&request).filter(|call| call.at == from) {
            // As above.
            let _ = call.answers.send(body);
        }
    }
}

#[cfg(test)]
mod tests {
    use polyraft_core::wire::message::ForwardReply;

    use super::*;

    const GROUP: GroupId = GroupId::new(7);

    fn node(id: u64) -> NodeId {
        NodeId::new(id)
    }

    /// A group on nodes 1 to 3, all connected.
    fn placed() -> (RouteTable, Arc<RemoteGroup>) {
        let routes = RouteTable::new(100);
        routes.add(GROUP, "g", 5, &[1, 2, 3].map(node).into());
        (1..=3).for_each(|id| routes.connected(node(id), true));
        let group = routes.group_named("g").expect("it was added");
        (routes, group)
    }

    fn envelope(body: Body) -> Envelope {
        let (from, to) = (ReplicaId::new(9), ReplicaId::NONE);
        Envelope { group: GROUP, from, to, to_node: node(4), body }
    }

    #[test]
    fn the_leader_is_asked_and_without_one_each_node_in_turn() {
        let (routes, group) = placed();
        let asked = || routes.call(&group, Route::default()).expect("all are connected").at;
        assert_eq!(asked(), node(1));
        group.refused(node(1));
        assert_eq!(asked(), node(2));
        group.told_leader(node(2), Term::new(4), Some(node(3)));
        assert_eq!(asked(), node(3));
        group.told_leader(node(1), Term::new(3), Some(node(1)));
        assert_eq!(asked(), node(3), "an older term says nothing");
        group.told_leader(node(3), Term::new(5), None);
        assert_eq!(asked(), node(1), "it leads no more");
    }

    #[test]
    fn an_avoided_leader_is_asked_only_if_no_other_node_is_connected() {
        let (routes, group) = placed();
        group.told_leader(node(1), Term::new(4), Some(node(1)));
        let mut call = routes.call(&group, Route::default()).expect("all are connected");
        routes.avoid([node(1)].into());
        assert_eq!(call.answers.try_recv(), Err(mpsc::error::TryRecvError::Disconnected));
        assert_eq!(routes.call(&group, Route::default()).expect("all are connected").at, node(2));
        let direct = Route { is_direct: true, ..Route::default() };
        assert_eq!(routes.call(&group, direct).expect("all are connected").at, node(1));
        let mut call = routes.call(&group, Route::default()).expect("all are connected");
        routes.avoid([1, 2, 3].map(node).into());
        assert_eq!(
            call.answers.try_recv(),
            Err(mpsc::error::TryRecvError::Empty),
            "none is better"
        );
        routes.avoid([node(1)].into());
        [2, 3].into_iter().for_each(|peer| routes.connected(node(peer), false));
        let mut call = routes.call(&group, Route::default()).expect("node 1 is connected");
        routes.avoid([node(1), node(2)].into());
        assert_eq!(
            (call.at, call.answers.try_recv()),
            (node(1), Err(mpsc::error::TryRecvError::Empty))
        );
    }

    #[test]
    fn a_call_ends_with_its_connection() {
        let (routes, group) = placed();
        let mut call = routes.call(&group, Route::default()).expect("all are connected");
        routes.connected(node(2), false);
        assert_eq!(call.answers.try_recv(), Err(mpsc::error::TryRecvError::Empty));
        routes.connected(node(1), false);
        assert_eq!(call.answers.try_recv(), Err(mpsc::error::TryRecvError::Disconnected));
        drop(call);
        assert_eq!(routes.call(&group, Route::default()).expect("node 3 is connected").at, node(3));
        routes.connected(node(3), false);
        assert!(routes.call(&group, Route::default()).is_none());
    }

    #[test]
    fn a_node_is_removed_once_most_peers_have_said_so() {
        let (routes, _) = placed();
        routes.connected(node(1), false);
        routes.removed(node(1));
        assert!(!routes.is_removed(), "two others may not know yet, or know better");
        routes.connected(node(2), false);
        routes.removed(node(2));
        assert!(routes.is_removed(), "node 3 was removed, too");
        [1, 2].into_iter().for_each(|peer| routes.connected(node(peer), true));
        [1, 2, 3].into_iter().for_each(|peer| routes.connected(node(peer), false));
        assert!(!routes.is_removed(), "it was a peer again, and is cut off");
    }

    #[test]
    fn answers_reach_the_call_that_they_are_for() {
        let (routes, group) = placed();
        let mut calls: Vec<_> =
            (0..2).map(|_| routes.call(&group, Route::default()).expect("room")).collect();
        let reply = |request_id| {
            envelope(Body::ForwardReply(ForwardReply { request_id, results: Vec::new() }))
        };
        routes.answered(node(2), reply(calls[0].id));
        assert!(calls[0].answers.try_recv().is_err(), "node 2 was not asked");
        routes.answered(node(1), reply(calls[1].id));
        assert!(calls[0].answers.try_recv().is_err());
        assert_eq!(calls[1].answers.try_recv(), Ok(reply(calls[1].id).body));
        routes.answered(node(1), envelope(Body::UnknownGroup));
        for call in &mut calls {
            assert_eq!(call.answers.try_recv(), Ok(Body::UnknownGroup));
        }
    }

    #[test]
    fn a_group_that_was_just_added_outlives_an_older_view_of_the_registry() {
        let (routes, _) = placed();
        routes.learn(&Registry::default(), &[GROUP].into(), &Events::default());
        assert!(routes.group(GROUP).is_some());
        routes.close();
        routes.add(GROUP, "g", 5, &BTreeSet::new());
        assert!(routes.group(GROUP).is_none() && routes.group_named("g").is_none());
    }
}
