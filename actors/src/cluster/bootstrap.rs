//! Bootstrap: brings a node without groups to its first ones.
//!
//! ```text
//! peers ─status→ Bootstrapper ─wake→ Supervisor ─step→ tell, save on a worker, or create
//! CreateAndStart ─→ Supervisor ─admit→ noted until then; passed on once the node has groups
//! ```
//!
//! This is no actor: it outlives every supervisor, and peers' words reach it on the transport's threads.
//! It is level-triggered, as its supervisor is: a lost message is sent again at the next step.
//!
//! Promise: `Ok` for a group that waits means that it will be created, also after a restart.
//! Not here: whether groups may be bootstrapped, and why not ([`polyraft_core::cluster::bootstrap`]).

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use actix::prelude::*;
use polyraft_core::cluster::bootstrap::{
    Agreement, Bootstrap, BootstrapRecord, BootstrapStatus, BootstrapStore, DesiredGroup, LISTEN,
    LeaveOutError, Step, WaitsFor,
};
use polyraft_core::entry::{Configuration, Member};
use polyraft_core::ids::{GroupId, NodeId, ReplicaId};
use polyraft_core::log_tally::LogTally;
use polyraft_core::ports::{Contact, GroupAppend, Lane, PeerAddress, StorageError, Transport};
use polyraft_core::time::Moment;
use polyraft_core::wire::bootstrap_wire;
use tokio::sync::oneshot;

use crate::cluster::cluster_memory::ClusterMemory;
use crate::directory::callers::CALLERS_MAX;
use crate::directory::creation::{AskedBy, CreateAndStart};
use crate::directory::{Directory, GroupCell};
use crate::messages::disk::CreateGroup;
use crate::messages::supervisor::BootstrapDue;
use crate::runtime::clock::Clock;
use crate::runtime::workers::Workers;

/// Intervals between two questions to a node that has groups: they seldom change.
const INTERVALS_PER_QUESTION: u32 = 10;

/// The nodes that each group has, or is to have, members on.
type Placement = BTreeMap<GroupId, BTreeSet<NodeId>>;

/// One node's bootstrapper.
pub struct Bootstrapper {
    store: Arc<dyn BootstrapStore>,
    /// Whether the node had no groups at its start.
    pub(crate) was_blank: bool,
    state: Mutex<State>,
    wake: Mutex<Option<Recipient<BootstrapDue>>>,
    failures: LogTally,
}

/// What a step of the bootstrap reads, and where it sends.
pub(crate) struct BootstrapPorts<'a> {
    /// The nodes that this one has links to.
    pub peers: Vec<NodeId>,
    pub directory: &'a Directory,
    pub cluster: &'a ClusterMemory,
    pub transport: &'a Arc<dyn Transport>,
    pub workers: &'a dyn Workers,
    pub clock: &'a Arc<dyn Clock>,
}

struct State {
    protocol: Bootstrap,
    /// Whether this node creates groups as they are asked for.
    has_bootstrapped: bool,
    /// Whether all groups of the configuration have been asked for.
    has_begun: bool,
    is_saving: bool,
    /// The left-out nodes as the disk has them.
    saved_without: BTreeSet<NodeId>,
    pending: BTreeMap<GroupId, Pending>,
    /// Created at the next step.
    ready: Vec<CreateAndStart>,
    /// Of the groups that were bootstrapped, until they are on the disk.
    unstored: Vec<Arc<GroupCell>>,
    /// The last status sent to each peer on its connection.
    told: BTreeMap<NodeId, BootstrapStatus>,
    /// Peers without groups that wait for an answer, each with its data.
    asked_by: BTreeMap<NodeId, u64>,
    /// Members of an existing cluster that the configuration does not list, each with its address.
    members: BTreeMap<NodeId, String>,
    waits_for: Vec<WaitsFor>,
    intervals: u32,
}

/// A group that waits to be bootstrapped.
struct Pending {
    append: GroupAppend,
    cell: Arc<GroupCell>,
    /// Answers the creator once the request is durable.
    reply: Option<oneshot::Sender<Result<(), StorageError>>>,
    asked_by: AskedBy,
}

impl Pending {
    fn request(&self) -> Option<DesiredGroup> {
        let identity = self.append.create.as_ref()?;
        let members = self.append.configuration.as_ref()?.members.clone();
        Some(DesiredGroup { group: self.append.group, name: identity.name.clone(), members })
    }
}

/// What is being saved.
enum Save {
    /// New requests for groups, or to leave nodes out.
    Requests,
    Agreed(Agreement),
    Bootstrapped(Agreement, Placement),
}

impl Bootstrapper {
    /// A bootstrapper that starts in the given state. A node with groups on its disk has bootstrapped.
    pub fn new(protocol: Bootstrap, has_groups: bool, store: Arc<dyn BootstrapStore>) -> Self {
        let state = State {
            saved_without: protocol.agreement().without.clone(),
            protocol,
            has_bootstrapped: has_groups,
            has_begun: false,
            is_saving: false,
            pending: BTreeMap::new(),
            ready: Vec::new(),
            unstored: Vec::new(),
            told: BTreeMap::new(),
            asked_by: BTreeMap::new(),
            members: BTreeMap::new(),
            waits_for: Vec::new(),
            intervals: 0,
        };
        let (wake, failures) = Default::default();
        Self { store, was_blank: !has_groups, state: Mutex::new(state), wake, failures }
    }

    /// Every group of the configuration has been asked for: the node may bootstrap them from now on.
    pub fn begin(&self) {
        self.lock().has_begun = true;
        self.wake();
    }

    /// The nodes that groups which were asked for wait for, and why; empty if none waits.
    pub fn waits_for(&self) -> Vec<WaitsFor> {
        self.lock().waits_for.clone()
    }

    /// An operator says that `nodes` will never answer: groups are bootstrapped without them.
    ///
    /// # Errors
    /// See [`LeaveOutError`].
    pub fn leave_out(
        &self,
        nodes: &BTreeSet<NodeId>,
        contact: &dyn Fn(NodeId) -> Contact,
    ) -> Result<(), LeaveOutError> {
        let mut state = self.lock();
        if state.has_bootstrapped {
            return Err(LeaveOutError::Founded);
        }
        state.protocol.leave_out(nodes, contact)?;
        drop(state);
        self.wake();
        Ok(())
    }

    /// A member of an existing cluster has called, or was found: this node joins that cluster, and bootstraps none.
    /// Returns false if it is too late for that.
    pub fn met_member(&self, PeerAddress { node, address }: PeerAddress) -> bool {
        let mut state = self.lock();
        if state.has_bootstrapped {
            return false;
        }
        if state.members.len() < CALLERS_MAX && state.protocol.met_member(node) {
            state.members.entry(node).or_insert_with(|| {
                tracing::info!(%node, address, "found a member");
                address
            });
        }
        drop(state);
        self.wake();
        true
    }

    /// Those members, until the cluster has taken this node in.
    pub fn members(&self) -> Vec<PeerAddress> {
        let state = self.lock();
        let members = state.members.iter().filter(|_| !state.has_bootstrapped);
        members
            .map(|(node, address)| PeerAddress { node: *node, address: address.clone() })
            .collect()
    }

    /// Whether this node is blank, and cannot know yet whether members of an existing cluster call it.
    pub fn is_listening(&self, now: Moment) -> bool {
        let state = self.lock();
        !state.has_bootstrapped && state.members.is_empty() && now.since_start() < LISTEN
    }

    /// Whether this node has no groups only because nobody has asked for any, and knows of no existing cluster.
    pub(crate) fn has_nothing_to_bootstrap(&self, now: Moment) -> bool {
        let state = self.lock();
        let has_listened = now.since_start() >= LISTEN && state.members.is_empty();
        state.has_begun && state.pending.is_empty() && has_listened
    }

    /// A peer without groups sends its status, or one with groups answers.
    pub(crate) fn heard(&self, from: NodeId, status: BootstrapStatus) {
        let mut state = self.lock();
        if !state.has_bootstrapped {
            state.protocol.heard(from, status);
        } else if status.stored.is_empty() {
            state.asked_by.insert(from, status.data);
        }
        drop(state);
        self.wake();
    }

    /// The connection to a peer came up or ended.
    pub(crate) fn reconnected(&self, peer: NodeId) {
        let mut state = self.lock();
        if !state.has_bootstrapped {
            state.protocol.lost(peer);
            state.told.remove(&peer);
            drop(state);
            self.wake();
        }
    }

    /// The supervisor's next incarnation.
    pub(crate) fn set_supervisor(&self, supervisor: Recipient<BootstrapDue>) {
        *self.wake.lock().unwrap_or_else(PoisonError::into_inner) = Some(supervisor);
    }

    /// Notes a group that is asked for, or gives it back if it may be created now.
    pub(crate) fn admit(&self, message: CreateAndStart, now: Moment) -> Option<CreateAndStart> {
        let mut state = self.lock();
        // Groups that wait already are bootstrapped together, at the next step.
        let is_alone =
            now.since_start() >= LISTEN && state.pending.is_empty() && state.protocol.is_alone();
        if !state.has_bootstrapped && is_alone && self.bootstrap_alone(&mut state) {
            state.has_bootstrapped = true;
        }
        if state.has_bootstrapped {
            return Some(message);
        }
        let CreateAndStart { create: CreateGroup { append, reply }, cell, asked_by } = message;
        let members = append.configuration.iter().flat_map(|configuration| &configuration.members);
        state.protocol.desire_group(append.group, members.map(|member| member.node).collect());
        let reply = if asked_by == AskedBy::Program {
            Some(reply)
        } else {
            // An Err means that the creator has stopped waiting.
            let _ = reply.send(Ok(()));
            None
        };
        state.pending.insert(append.group, Pending { append, cell, reply, asked_by });
        drop(state);
        if asked_by == AskedBy::Program {
            self.wake();
        }
        None
    }

    /// A single node needs no agreement, and stores none unless it was asked to leave others out.
    fn bootstrap_alone(&self, state: &mut State) -> bool {
        let agreement = state.protocol.agreement().clone();
        let record = BootstrapRecord { agreement, wishes: Vec::new() };
        record.agreement == Agreement::default() && self.store.found(&record).is_ok()
    }

    /// A group that was promised could not be created: it is tried again at the next step.
    pub(crate) fn again(&self, append: GroupAppend, cell: Arc<GroupCell>) {
        self.lock().ready.push(promised(append, cell));
    }

    /// A cluster has taken this node in, and tells it which groups it has: it bootstraps none by itself any more.
    /// Returns those that were asked for meanwhile, whose creators get `Ok`; nothing if the node had bootstrapped,
    /// or cannot write this down yet.
    pub(crate) fn join(&self) -> Vec<DesiredGroup> {
        let mut state = self.lock();
        let record = BootstrapRecord::default();
        if state.has_bootstrapped || state.is_saving || self.store.found(&record).is_err() {
            return Vec::new();
        }
        state.protocol.agreed(record.agreement);
        state.has_bootstrapped = true;
        state.waits_for.clear();
        let pending = std::mem::take(&mut state.pending).into_values();
        let desired = pending.filter_map(|mut pending| {
            // An Err means that the creator has stopped waiting.
            let _ = pending.reply.take().map(|reply| reply.send(Ok(())));
            pending.request()
        });
        desired.collect()
    }

    /// The agreement by which this node has bootstrapped its groups, also in an earlier process; else an empty one.
    pub(crate) fn agreement(&self) -> Agreement {
        let state = self.lock();
        if state.has_bootstrapped {
            state.protocol.agreement().clone()
        } else {
            Agreement::default()
        }
    }

    /// Whether this node has groups, or may create some.
    pub(crate) fn has_bootstrapped(&self) -> bool {
        self.lock().has_bootstrapped
    }

    /// Whether a group that this node has bootstrapped is not on its disk yet.
    pub(crate) fn is_creating(&self) -> bool {
        let mut state = self.lock();
        state.unstored.retain(|cell| !cell.is_stored() && !cell.is_out());
        !state.unstored.is_empty()
    }

    /// Takes the next step; returns groups that are to be created now. `is_due`: an interval has passed,
    /// and what may have been lost is said again.
    pub(crate) fn step(
        self: &Arc<Self>,
        ports: &BootstrapPorts<'_>,
        is_due: bool,
    ) -> Vec<CreateAndStart> {
        let mut state = self.lock();
        if state.has_bootstrapped {
            self.answer(&mut state, ports);
            return std::mem::take(&mut state.ready);
        }
        if !state.has_begun || state.is_saving {
            return Vec::new();
        }
        let contact = |node| ports.transport.contact(node);
        let (step, mut waits_for) = (state.protocol.next(&contact), Vec::new());
        tell(&mut state, ports, is_due);
        match step {
            Step::Idle => {}
            Step::Wait(waits) => waits_for = waits,
            _ if ports.clock.now().since_start() < LISTEN => {}
            Step::Agree(agreement) => self.save(&mut state, ports, Save::Agreed(agreement)),
            Step::Found(agreement, groups) => {
                self.save(&mut state, ports, Save::Bootstrapped(agreement, groups));
            }
        }
        if state.pending.is_empty() && state.members.is_empty() {
            waits_for.clear();
        }
        note_waits(&mut state, waits_for);
        let has_news = state.pending.values().any(|pending| pending.reply.is_some())
            || state.saved_without != state.protocol.agreement().without;
        if has_news && !state.is_saving {
            self.save(&mut state, ports, Save::Requests);
        }
        Vec::new()
    }

    /// Makes a step durable on a worker: a disk may take long.
    fn save(self: &Arc<Self>, state: &mut State, ports: &BootstrapPorts<'_>, save: Save) {
        let agreement = match &save {
            Save::Requests => state.protocol.agreement(),
            Save::Agreed(agreement) | Save::Bootstrapped(agreement, _) => agreement,
        };
        let lasting = state.pending.values().filter(|pending| pending.asked_by == AskedBy::Program);
        let wishes: Vec<_> = lasting.filter_map(Pending::request).collect();
        let record = BootstrapRecord { agreement: agreement.clone(), wishes };
        state.is_saving = true;
        let (bootstrapper, clock) = (self.clone(), ports.clock.clone());
        ports.workers.run(Box::new(move || {
            let saved = match &save {
                Save::Bootstrapped(..) => bootstrapper.store.found(&record),
                _ => bootstrapper.store.save(&record),
            };
            bootstrapper.saved(saved, save, &record, clock.now());
        }));
    }

    fn saved(&self, saved: io::Result<()>, save: Save, record: &BootstrapRecord, now: Moment) {
        let mut state = self.lock();
        state.is_saving = false;
        if let Err(error) = saved {
            // The next step tries again: a full disk is waited out.
            if let Some(since_last_line) = self.failures.add(now) {
                tracing::error!(%error, since_last_line, "no group is bootstrapped: the agreement cannot be saved");
            }
            return;
        }
        state.saved_without.clone_from(&record.agreement.without);
        for request in &record.wishes {
            let reply =
                state.pending.get_mut(&request.group).and_then(|pending| pending.reply.take());
            // An Err means that the creator has stopped waiting.
            let _ = reply.map(|reply| reply.send(Ok(())));
        }
        match save {
            Save::Requests => {}
            Save::Agreed(agreement) => state.protocol.agreed(agreement),
            Save::Bootstrapped(agreement, groups) => {
                let founders: Vec<_> = agreement.founders.keys().map(NodeId::to_string).collect();
                tracing::info!(founders = founders.join(","), "groups are bootstrapped");
                state.protocol.agreed(agreement);
                state.has_bootstrapped = true;
                state.waits_for.clear();
                state.told.clear();
                let pending = std::mem::take(&mut state.pending).into_iter();
                state.ready = pending.map(|(group, p)| create(p, groups.get(&group))).collect();
                state.unstored = state.ready.iter().map(|it| it.cell.clone()).collect();
            }
        }
        drop(state);
        self.wake();
    }

    /// Tells peers without groups which groups are here, unless they had another directory before.
    fn answer(self: &Arc<Self>, state: &mut State, ports: &BootstrapPorts<'_>) {
        if state.asked_by.is_empty() {
            return;
        }
        let status = state.protocol.status(stored(ports.directory));
        let frame = bootstrap_wire::encode(&status);
        let map = ports.cluster.map();
        for (peer, data) in std::mem::take(&mut state.asked_by) {
            if map.nodes.get(&peer).is_some_and(|place| place.data == data) {
                // The registry gives it its replicas, under new ids if it had others once.
                continue;
            }
            let (store, transport, frame) =
                (self.store.clone(), ports.transport.clone(), frame.clone());
            ports.workers.run(Box::new(move || {
                if store.knows(peer, data) {
                    // The peer asks again if this is lost.
                    let _ = transport.try_send(peer, Lane::Control, frame);
                }
            }));
        }
    }

    fn wake(&self) {
        let supervisor = self.wake.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(supervisor) = &*supervisor {
            let _ = supervisor.try_send(BootstrapDue);
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Sends this node's status to every connected peer, if it is new to the peer or may have been lost.
fn tell(state: &mut State, ports: &BootstrapPorts<'_>, is_due: bool) {
    state.intervals = state.intervals.wrapping_add(u32::from(is_due));
    let status = state.protocol.status(BTreeMap::new());
    for peer in ports.peers.iter().copied() {
        if ports.transport.contact(peer) != Contact::Connected {
            continue;
        }
        let can_wait = state.protocol.has_groups(peer)
            && !state.intervals.is_multiple_of(INTERVALS_PER_QUESTION);
        let is_news = state.told.get(&peer) != Some(&status);
        if !is_news && (!is_due || can_wait) {
            continue;
        }
        let sent = ports.transport.try_send(peer, Lane::Control, bootstrap_wire::encode(&status));
        if sent.is_ok() {
            state.told.insert(peer, status.clone());
        }
    }
}

fn note_waits(state: &mut State, waits_for: Vec<WaitsFor>) {
    if state.waits_for == waits_for {
        return;
    }
    if !waits_for.is_empty() {
        let reasons: Vec<_> = waits_for.iter().map(WaitsFor::to_string).collect();
        tracing::info!(waits_for = reasons.join("; "), "groups wait to be bootstrapped");
    }
    state.waits_for = waits_for;
}

/// The groups on this node's disk. One that is still being read does not say where its members are.
fn stored(directory: &Directory) -> Placement {
    let groups = directory.groups().into_iter().filter(|(_, cell)| cell.is_stored());
    let nodes = |cell: Arc<GroupCell>| {
        let configuration = cell.status().configuration;
        configuration.members.iter().map(|member| member.node).collect()
    };
    groups.map(|(group, cell)| (group, nodes(cell))).collect()
}

/// The order to create a group that waited, with members on `nodes`.
fn create(pending: Pending, nodes: Option<&BTreeSet<NodeId>>) -> CreateAndStart {
    let Pending { mut append, cell, .. } = pending;
    let own = append.create.as_mut().zip(append.configuration.as_mut()).zip(nodes);
    if let Some(((identity, configuration), nodes)) = own {
        // The first members are numbered in the order of their nodes, on every node alike.
        let node = configuration.node_of(identity.replica);
        let first = configuration.members.first().map_or(identity.replica, |member| member.replica);
        let ids = (first.get()..).map(ReplicaId::new);
        let members = ids.zip(nodes).map(|(replica, node)| Member { replica, node: *node });
        *configuration = Configuration::initial(members.collect());
        let replica = node.and_then(|node| configuration.replica_on(node));
        identity.replica = replica.expect("groups are bootstrapped with a member on this node");
    }
    promised(append, cell)
}

/// A group whose creator has heard `Ok`.
fn promised(append: GroupAppend, cell: Arc<GroupCell>) -> CreateAndStart {
    let (reply, _) = oneshot::channel();
    CreateAndStart { create: CreateGroup { append, reply }, cell, asked_by: AskedBy::Founder }
}
