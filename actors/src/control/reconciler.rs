//! Reconciler: brings this node to the registry's desired state.
//!
//! ```text
//! every interval: read the registry → cluster memory → links to its nodes → steps → Supervisor: create, delete a replica
//!                                                                → SnapshotTransfer: fetch one
//!                                                                → Group: change members, transfer leadership
//!                                                                → registry: what was done
//! ```
//!
//! It is level-triggered: a step that was lost or refused is found again in the next pass, also by a later reconciler.
//! Not here: which steps ([`polyraft_core::cluster::reconciler`]).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use actix::prelude::*;
use polyraft_core::cluster::bootstrap::DesiredGroup;
use polyraft_core::cluster::cluster_map::ClusterMap;
use polyraft_core::cluster::cluster_version::NEWEST;
use polyraft_core::cluster::peer_data::Replacement;
use polyraft_core::cluster::reconciler::{self, LocalNode, LocalReplica, Progress, Step};
use polyraft_core::cluster::registry::{
    Accepted, Command, Placement, REGISTRY_GROUP, Registry, RegistryError, StoredGroup, codec,
};
use polyraft_core::entry::Configuration;
use polyraft_core::ids::{GroupId, LogIndex, NodeId, ReplicaId};
use polyraft_core::ports::{Contact, GroupIdentity, Lane, PeerAddress};
use polyraft_core::status::{Health, Role};
use polyraft_core::wire::registry_wire::{RegistryBody, RegistryFrame};
use tokio::sync::oneshot;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};

use crate::control::registry_client::{ANSWER_MAX, serving_here};
use crate::control::{caller_check, readiness, registry_client, survey};
use crate::directory::GroupCell;
use crate::directory::router::GroupRouter;
use crate::messages::group::{
    ChangeMembers, ConfirmIndex, GetProgress, GroupMailbox, TransferLeader,
};
use crate::messages::reconciler::{Called, RegistryArrived};
use crate::messages::snapshot::FetchSnapshot;
use crate::messages::supervisor::RemoveGroup;
use crate::node::node_parts::NodeParts;
use crate::runtime::guard::{DownGuard, killable};
use crate::runtime::mailbox::{ActorKind, Offer, Port, messages, offer};

messages!(Reconcile);

/// Between two passes. Each reads the registry.
const PASS_INTERVAL: Duration = Duration::from_millis(500);
/// Between two passes over this node's groups while nothing changes, there or in the registry.
const FULL_PASS_INTERVAL: Duration = Duration::from_secs(5);
/// The same for each group, where that is longer: such passes then cost a fixed share of the time.
const FULL_PASS_INTERVAL_PER_GROUP: Duration = Duration::from_millis(2);
/// After a pass that had something to do.
const BUSY_PASS_INTERVAL: Duration = Duration::from_millis(50);
/// A pass that takes longer is given up, and begins anew.
const PASS_MAX: Duration = Duration::from_secs(60);
/// Commands that one entry of the registry carries.
const COMMANDS_MAX: usize = 256;

/// To itself: reconcile now.
struct Reconcile;

/// The actor.
pub struct Reconciler {
    parts: Arc<NodeParts>,
    /// As it was read last.
    registry: Arc<Registry>,
    /// How often this node's groups had changed when nothing was left to do, and when that was.
    settled: Option<(u64, Instant)>,
    is_reconciling: bool,
    is_listening: bool,
    _guard: DownGuard,
}

impl Reconciler {
    /// The reconciler of a node.
    pub fn new(parts: Arc<NodeParts>, guard: DownGuard) -> Self {
        Self {
            parts,
            registry: Arc::default(),
            settled: None,
            is_reconciling: false,
            is_listening: false,
            _guard: guard,
        }
    }

    fn reconcile(&mut self, ctx: &mut Context<Self>) {
        self.heed_callers();
        self.parts.save_fences();
        if self.is_reconciling || self.parts.is_stopping() || self.parts.fencing.of_node().is_some()
        {
            return;
        }
        readiness::arrive(&self.parts);
        if !registry_client::is_in_reach(&self.parts) {
            return find(&self.parts);
        }
        self.listen(ctx);
        self.is_reconciling = true;
        let (lost, changes) = (self.parts.lost_data(), self.parts.directory.changes());
        let pause = FULL_PASS_INTERVAL
            .max(FULL_PASS_INTERVAL_PER_GROUP * self.parts.directory.groups_len() as u32);
        let is_settled = lost.is_empty()
            && self.settled.is_some_and(|(at, since)| at == changes && since.elapsed() < pause);
        let pass = reconcile(self.parts.clone(), self.registry.clone(), lost, is_settled);
        let passed =
            timeout(PASS_MAX, pass).into_actor(self).map(move |passed, reconciler, ctx| {
                reconciler.is_reconciling = false;
                if let Ok((registry, is_busy)) = passed {
                    let is_new = !Arc::ptr_eq(&registry, &reconciler.registry);
                    if !is_settled || is_new {
                        let is_done = !is_busy && registry.open_changes() == 0;
                        reconciler.settled = is_done.then(|| (changes, Instant::now()));
                    }
                    reconciler.registry = registry;
                    if is_busy {
                        ctx.notify_later(Reconcile, BUSY_PASS_INTERVAL);
                    }
                }
            });
        ctx.spawn(passed);
    }

    /// Fences the node if others have shown that it is stale, and links a blank node to the members that it has met.
    fn heed_callers(&self) {
        caller_check::judge(&self.parts);
        if self
            .parts
            .founder
            .as_ref()
            .is_some_and(|bootstrapper| !bootstrapper.members().is_empty())
        {
            connect(&self.parts);
        }
    }

    /// Reconciles as soon as this node's replica of the registry has applied something, if there is one.
    fn listen(&mut self, ctx: &mut Context<Self>) {
        let cell = registry_client::registry_here(&self.parts).filter(|_| !self.is_listening);
        let Some(mut status) = cell.map(|cell| cell.watch()) else { return };
        let applied = status.borrow_and_update().applied;
        self.is_listening = true;
        let heard = async move { status.wait_for(|status| status.applied > applied).await.is_ok() };
        ctx.spawn(heard.into_actor(self).map(|is_news, reconciler, ctx| {
            reconciler.is_listening = false;
            if is_news {
                ctx.notify_later(Reconcile, BUSY_PASS_INTERVAL);
            }
        }));
    }

    fn arrived(&mut self, from: NodeId, frame: RegistryFrame, ctx: &mut Context<Self>) {
        let (parts, request) = (self.parts.clone(), frame.request);
        match frame.body {
            RegistryBody::Find { since } => tell_where(&parts, from, since),
            RegistryBody::Map(map) => {
                parts.cluster.learn(map, &*parts.workers);
            }
            RegistryBody::Survey => self.answer(from, request, ctx, async move {
                RegistryBody::Inventory(survey::inventory(&parts))
            }),
            RegistryBody::State(_)
            | RegistryBody::Outcome(_)
            | RegistryBody::Consented(_)
            | RegistryBody::Inventory(_) => {
                parts.slots.cluster.registry_calls.answered(request, frame.body);
            }
            RegistryBody::Read { since } => self.answer(from, request, ctx, async move {
                RegistryBody::State(registry_client::read_here(&parts, since).await)
            }),
            RegistryBody::Command(command) => self.answer(from, request, ctx, async move {
                RegistryBody::Outcome(tell_for_peer(&parts, command).await)
            }),
            RegistryBody::Consent(nodes) => {
                let objection = registry_client::objection(&parts, &nodes, Some(from));
                self.answer(from, request, ctx, async { RegistryBody::Consented(objection) });
            }
        }
    }

    fn answer(
        &self,
        to: NodeId,
        request: u64,
        ctx: &mut Context<Self>,
        body: impl Future<Output = RegistryBody> + 'static,
    ) {
        let parts = self.parts.clone();
        let answered = async move {
            let frame = RegistryFrame { request, body: body.await }.encode();
            // A peer that gets no answer asks again.
            let _ = timeout(ANSWER_MAX, registry_client::send(&parts, to, frame)).await;
        };
        ctx.spawn(answered.into_actor(self));
    }
}

/// A peer's command is passed on to the registry, or bootstraps it here; it is not sent to a third node.
async fn tell_for_peer(
    parts: &Arc<NodeParts>,
    command: Command,
) -> Result<Accepted, RegistryError> {
    registry_client::wait_for_bootstrap(parts).await;
    let is_first = registry_client::first_node(parts) == parts.node;
    let may_bootstrap = is_first && !registry_client::is_in_reach(parts);
    if serving_here(parts).is_none() && !may_bootstrap {
        return Err(RegistryError::Unavailable(format!("node {} cannot reach it", parts.node)));
    }
    registry_client::tell(parts, command).await
}

/// One pass. Returns the registry, and whether there was something to do. If all `is_settled` here, only a change of
/// the registry can make it so.
async fn reconcile(
    parts: Arc<NodeParts>,
    known: Arc<Registry>,
    lost: Vec<Replacement>,
    is_settled: bool,
) -> (Arc<Registry>, bool) {
    connect(&parts);
    let Some(registry) = read(&parts, &known).await else { return (known, false) };
    let raise = registry.raise(NEWEST, survey::upgraded(&parts)).ok();
    let raise = raise.filter(|_| (1..NEWEST).contains(&registry.version()));
    if is_settled && Arc::ptr_eq(&registry, &known) && raise.is_none() {
        return (known, false);
    }
    if registry.revision() == 0 {
        return (registry, false);
    }
    metrics::gauge!("polyraft_changes_open").set(registry.open_changes() as f64);
    let is_remembered = parts.cluster.learn(ClusterMap::of(&registry), &*parts.workers);
    connect(&parts);
    if !is_remembered {
        // A node with groups of a registry that it forgets could bootstrap a second one.
        return (registry, true);
    }
    let lost = dispensable(&parts, lost).await;
    let mut steps: Vec<Step> = raise.into_iter().map(Step::Tell).collect();
    steps.extend(reconciler::replaced(&registry, &lost));
    if registry.nodes().get(&parts.node).is_some_and(|node| node.data == parts.data) {
        steps.extend(groups_of_file(&parts, &registry).into_iter().map(Step::Tell));
        steps.extend(nodes_of_file(&parts, &registry));
        forget_undesired(&parts, &registry);
    }
    let local = local_node(&parts, &registry).await;
    parts.note_apart(reconciler::bootstrapped_apart(&registry, &local));
    // The registry has refused these groups already: it has others of the same ids or names.
    let apart = parts.apart();
    let is_told =
        |groups: &[GroupId]| !groups.is_empty() && groups.iter().all(|g| apart.contains(g));
    let next = reconciler::next(&registry, &local).into_iter();
    steps.extend(next.filter(|step| !matches!(step, Step::Register(groups) if is_told(groups))));
    let is_busy = !steps.is_empty();
    carry_out(&parts, steps).await;
    (registry, is_busy)
}

/// The registry as a quorum confirms it, which is `known` unless it has changed.
async fn read(parts: &NodeParts, known: &Arc<Registry>) -> Option<Arc<Registry>> {
    let registry = match registry_client::read(parts, known.revision()).await {
        Ok(bytes) if bytes.is_empty() => known.clone(),
        Ok(bytes) => {
            let decoded = codec::decode_registry(&bytes);
            let told = |error: &_| tracing::error!(%error, "the registry cannot be read");
            let registry = decoded.inspect_err(told).ok()?;
            parts.directory.learn(&registry);
            Arc::new(registry)
        }
        Err(why) => {
            tracing::debug!(why, "the registry does not answer");
            learn_from_own(parts).await;
            find(parts);
            return None;
        }
    };
    parts.registry_view().learn(&registry, true);
    Some(registry)
}

/// The lost directories whose groups all have a quorum without them. To give up another one would be final, and its disk
/// may just not be mounted.
async fn dispensable(parts: &Arc<NodeParts>, mut lost: Vec<Replacement>) -> Vec<Replacement> {
    if !lost.is_empty() {
        let groups = survey::survey(parts).await.groups;
        lost.retain(|lost| groups.values().all(|g| g.has_quorum || !g.voters.contains(&lost.peer)));
    }
    lost
}

/// Without the registry's quorum, this node's replica of it may still know a node that the quorum needs.
async fn learn_from_own(parts: &NodeParts) {
    let state = registry_client::read_stale(parts).await;
    if let Some(registry) = state.and_then(|state| codec::decode_registry(&state).ok()) {
        parts.cluster.learn(ClusterMap::of(&registry), &*parts.workers);
        connect(parts);
    }
}

/// Asks every peer where the nodes of the cluster are: this node has known none that could tell, or those have
/// gone.
fn find(parts: &NodeParts) {
    let body = RegistryBody::Find { since: parts.cluster.map().revision };
    let frame = RegistryFrame { request: 0, body }.encode();
    for peer in parts.peers() {
        // It is asked again.
        let _ = parts.transport.try_send(peer, Lane::Control, frame.clone());
    }
}

fn tell_where(parts: &NodeParts, to: NodeId, since: u64) {
    let map = parts.cluster.map();
    if map.revision > since {
        let frame = RegistryFrame { request: 0, body: RegistryBody::Map((*map).clone()) }.encode();
        let _ = parts.transport.try_send(to, Lane::Control, frame);
    }
}

/// Has links to every node of the cluster. Where the configuration says where a node is, it is believed.
fn connect(parts: &NodeParts) {
    let map = parts.cluster.map();
    let known = map.nodes.iter().map(|(node, place)| (*node, place.address.clone()));
    let mut peers: BTreeMap<NodeId, String> = known.collect();
    for member in parts.founder.iter().flat_map(|bootstrapper| bootstrapper.members()) {
        peers.insert(member.node, member.address);
    }
    let is_trusted = map.has_registry() && !parts.is_stranded();
    let is_left = |node: &NodeId| is_trusted && !map.nodes.contains_key(node);
    let listed = parts.listed.iter().filter(|peer| !is_left(&peer.node));
    peers.extend(listed.map(|peer| (peer.node, peer.address.clone())));
    parts.set_peers(
        peers.into_iter().map(|(node, address)| PeerAddress { node, address }).collect(),
    );
}

/// What a node that joins had been asked for before: its file names groups that the cluster may have already.
fn groups_of_file(parts: &NodeParts, registry: &Registry) -> Vec<Command> {
    let requested =
        parts.founder.as_ref().map(|bootstrapper| bootstrapper.join()).unwrap_or_default();
    let new =
        requested.into_iter().filter(|request| !registry.groups().contains_key(&request.group));
    new.map(|DesiredGroup { group, name, members }| {
        let nodes = members.iter().map(|member| member.node).collect();
        Command::AddGroup { group: Some(group), name, placement: placement(parts, nodes) }
    })
    .collect()
}

/// A group of the file waits in the directory for its replica. If none is to come, its callers must go to other nodes.
fn forget_undesired(parts: &NodeParts, registry: &Registry) {
    for (group, cell) in parts.directory.groups().into_iter().filter(|(_, cell)| !cell.is_stored())
    {
        let is_elsewhere =
            registry.groups().get(&group).map_or(registry.is_forgotten(group), |record| {
                record.is_removed || !registry.nodes_of(record).contains(&parts.node)
            });
        if is_elsewhere && registry_client::has_bootstrapped(parts) && cell.claim() {
            parts.directory.remove_group(group);
        }
    }
}

/// Nodes that the registry has never heard of, and that this node's file lists: somebody has added them there.
fn nodes_of_file(parts: &NodeParts, registry: &Registry) -> impl Iterator<Item = Step> {
    let is_new = |peer: &&PeerAddress| {
        !registry.nodes().contains_key(&peer.node) && registry.node_at(&peer.address).is_none()
    };
    let new = parts.listed.iter().filter(is_new);
    new.map(|PeerAddress { node, address }| {
        Step::Tell(Command::AddNode { node: *node, address: address.clone() })
    })
}

/// A group with a replica on each node of the configuration is meant for every node.
pub fn placement(parts: &NodeParts, nodes: std::collections::BTreeSet<NodeId>) -> Placement {
    let is_everywhere = parts.listed.iter().all(|peer| nodes.contains(&peer.node));
    if is_everywhere { Placement::Everywhere } else { Placement::Nodes(nodes) }
}

/// What is on this node. For groups that are led here and have an open change, also their members' progress.
async fn local_node(parts: &NodeParts, registry: &Registry) -> LocalNode {
    let mut replicas = BTreeMap::new();
    for (group, cell) in parts.directory.groups().into_iter().filter(|(_, cell)| cell.is_stored()) {
        let status = cell.status();
        let leads = status.role == Role::Leader && status.health == Health::Healthy;
        let configuration = status.configuration;
        let mut led = None;
        if leads && reconciler::has_pending_change(registry, parts.node, group, &configuration) {
            let (reply, progress) = oneshot::channel();
            if send(&cell, GetProgress { reply }) {
                led = timeout(ANSWER_MAX, progress).await.ok().and_then(Result::ok);
                led.iter_mut().for_each(|led| note_absent(parts, &configuration, led));
            }
        }
        let replica = status.replica;
        let is_damaged = cell.is_damaged() && cell.supports_snapshots();
        replicas.insert(group, LocalReplica { replica, configuration, led, is_damaged });
    }
    LocalNode { node: parts.node, data: parts.data, replicas }
}

/// A leader remembers for an election timeout who answered. A member whose disk was lost since then answers no more, and
/// a group that shrank onto it would be blocked for good: it counts only while its node is connected.
fn note_absent(
    parts: &NodeParts,
    configuration: &Configuration,
    led: &mut BTreeMap<ReplicaId, Progress>,
) {
    for (replica, progress) in led {
        let is_here =
            |node| node == parts.node || parts.transport.contact(node) == Contact::Connected;
        progress.is_active &= configuration.node_of(*replica).is_some_and(is_here);
    }
}

/// Offers a message to a group's actor; false if it was not taken.
fn send<M>(cell: &GroupCell, message: M) -> bool
where
    M: Message,
    dyn GroupMailbox: Port<M>,
{
    let addrs = cell.addrs();
    addrs.is_some_and(|addrs| offer(&addrs.group, ActorKind::Group, message) == Offer::Queued)
}

/// Carries steps out, deletions last: they cannot be taken back.
async fn carry_out(parts: &Arc<NodeParts>, steps: Vec<Step>) {
    let (mut commands, mut damaged, mut deletions) = (Vec::new(), Vec::new(), Vec::new());
    for step in steps {
        tracing::debug!(?step, "step towards the desired state");
        match step {
            Step::Tell(command) => commands.push(command),
            Step::Register(groups) => commands.extend(registration(parts, &groups)),
            Step::Settle { group, seen, generation } => {
                if is_in_force(parts, group, seen).await {
                    commands.push(Command::Settle { group, generation });
                }
            }
            Step::Create { group, name, members, .. } => {
                if let Err(why) = registry_client::create(parts, group, &name, members).await {
                    tracing::warn!(%group, why, "a replica is not created yet");
                }
            }
            Step::Fetch { group, name, replica, from } => {
                let create = Some(GroupIdentity { name, replica });
                // It may have been installed since the node was surveyed.
                let is_stored = parts.directory.group(group).is_some_and(|cell| cell.is_stored());
                if let Some(transfer) = parts.directory.snapshot_transfer().filter(|_| !is_stored) {
                    let take = FetchSnapshot { group, from, create };
                    let _ = offer(&transfer, ActorKind::Copier, take);
                }
            }
            Step::Change { group, seen, change } => {
                let cell = parts.directory.group(group);
                cell.map(|cell| send(&cell, ChangeMembers { seen, change }));
            }
            Step::HandOver { group, to } => {
                let cell = parts.directory.group(group);
                cell.map(|cell| send(&cell, TransferLeader { to }));
            }
            Step::Replace { group, replica } => damaged.push((group, replica)),
            Step::Delete { group, replica } => deletions.push((group, replica)),
        }
    }
    commands.extend(replacements(parts, damaged).await);
    tell_all(parts, commands).await;
    for (group, replica) in deletions {
        delete(parts, group, replica).await;
    }
}

/// Asks the registry to replace damaged replicas, but only those whose groups are served by others: what is left of
/// the other groups may be needed yet.
async fn replacements(
    parts: &Arc<NodeParts>,
    damaged: Vec<(GroupId, ReplicaId)>,
) -> impl Iterator<Item = Command> {
    let mut asked = JoinSet::new();
    for (group, replica) in damaged {
        let Some(cell) = parts.directory.group(group) else { continue };
        let any = GroupRouter::here(group, cell, parts.directory.clone(), parts.clock.clone());
        asked.spawn(async move {
            // The registry itself has just answered.
            let is_served = group == REGISTRY_GROUP || any.is_served(ANSWER_MAX).await;
            is_served.then_some(Command::ReplaceReplica { group, replica })
        });
    }
    asked.join_all().await.into_iter().flatten()
}

async fn tell_all(parts: &Arc<NodeParts>, mut commands: Vec<Command>) {
    let mut outcomes = Vec::new();
    while !commands.is_empty() {
        let rest = commands.split_off(commands.len().min(COMMANDS_MAX));
        if serving_here(parts).is_some() {
            outcomes.extend(registry_client::propose(parts, commands).await);
        } else {
            for command in commands {
                outcomes.push(registry_client::tell(parts, command).await);
            }
        }
        commands = rest;
    }
    for outcome in outcomes {
        match outcome {
            Ok(Accepted { conflicts, .. }) => parts.note_apart(conflicts),
            // The registry has moved on: the next pass sees how.
            Err(error) => tracing::debug!(%error, "a command to the registry failed"),
        }
    }
}

/// The command that tells the registry of groups on this node; none while one of them is still being read.
fn registration(parts: &NodeParts, groups: &[GroupId]) -> Option<Command> {
    let mut stored = Vec::new();
    for group in groups {
        let status = parts.directory.group(*group)?.status();
        let members = status.configuration.members.clone();
        if members.is_empty() && !status.health.is_out() {
            return None;
        }
        let nodes = members.iter().map(|member| member.node).collect();
        let is_everywhere =
            parts.everywhere.contains(group) || placement(parts, nodes) == Placement::Everywhere;
        let name = status.name.to_string();
        if name.is_empty() {
            // Its identity cannot be read: its peers tell of it.
            continue;
        }
        stored.push(StoredGroup { group: *group, name, members, is_everywhere });
    }
    Some(Command::RegisterGroups { node: parts.node, groups: stored })
}

/// Whether the configuration that this node saw is still the group's latest: a leader that was deposed does not
/// know.
async fn is_in_force(parts: &NodeParts, group: GroupId, seen: LogIndex) -> bool {
    let Some(cell) = parts.directory.group(group) else { return false };
    let confirmed = registry_client::ask(&cell, |reply| ConfirmIndex { reply }).await;
    let index = confirmed.and_then(|bytes| Some(u64::from_be_bytes(bytes[..].try_into().ok()?)));
    let status = cell.status();
    index.is_some_and(|index| status.applied.get() >= index && status.configuration.index == seen)
}

async fn delete(parts: &NodeParts, group: GroupId, replica: ReplicaId) {
    let (done, deleted) = oneshot::channel();
    let Some(supervisor) = parts.supervisor() else { return };
    let remove = RemoveGroup { group, replica, done };
    if offer(&supervisor, ActorKind::Supervisor, remove) == Offer::Queued {
        // A longer deletion goes on, and a later pass sees its end.
        let _ = timeout(ANSWER_MAX, deleted).await;
    }
}

impl Actor for Reconciler {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Self::Context) {
        ctx.run_interval(PASS_INTERVAL, |reconciler, ctx| reconciler.reconcile(ctx));
    }
}

killable!(Reconciler);

impl Handler<Reconcile> for Reconciler {
    type Result = ();

    fn handle(&mut self, _: Reconcile, ctx: &mut Self::Context) {
        self.reconcile(ctx);
    }
}

impl Handler<Called> for Reconciler {
    type Result = ();

    fn handle(&mut self, _: Called, _: &mut Self::Context) {
        self.heed_callers();
    }
}

impl Handler<RegistryArrived> for Reconciler {
    type Result = ();

    fn handle(&mut self, message: RegistryArrived, ctx: &mut Self::Context) {
        self.arrived(message.from, message.frame, ctx);
    }
}
