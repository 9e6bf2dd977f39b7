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
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use actix::prelude::*;
use polyraft_core::cluster::bootstrap::DesiredGroup;
use polyraft_core::cluster::cluster_map::ClusterMap;
use polyraft_core::cluster::cluster_version::{WITH_MACHINES, WITH_TOPICS};
use polyraft_core::cluster::health::ClusterHealth;
use polyraft_core::cluster::peer_data::Replacement;
use polyraft_core::cluster::reconciler::{self, LocalNode, LocalReplica, Step};
use polyraft_core::cluster::registry::{
    Accepted, Command, LayoutCommand, REGISTRY_GROUP, Registry, RegistryError, codec,
};
use polyraft_core::ids::{GroupId, NodeId};
use polyraft_core::ports::{Lane, PeerAddress};
use polyraft_core::status::{Health, Role};
use polyraft_core::wire::registry_wire::{RegistryBody, RegistryFrame};
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout};

use crate::control::absent_members::AbsentMembers;
use crate::control::maintenance::{self, comparison};
use crate::control::registry_client::{ANSWER_MAX, serving_here};
use crate::control::steps::carry_out;
pub use crate::control::steps::placement;
use crate::control::{
    applied_entries, balancing, block_repair, caller_check, detour_reads, earlier_damage,
    entry_repair, first_nodes, full_replicas, holds, last_copy, leader_calls, peer_registries,
    readiness, registry_client, repair, saved_registry, scrub, step_aside, survey, version_raise,
};
use crate::directory::router::GroupRouter;
use crate::messages::group::GetProgress;
use crate::messages::reconciler::{Called, RegistryArrived};
use crate::node::node_parts::NodeParts;
use crate::runtime::guard::{DownGuard, killable};
use crate::runtime::mailbox::messages;

messages!(Reconcile);

/// Between two passes. Each reads the registry.
const PASS_INTERVAL: Duration = Duration::from_millis(500);
/// Between two passes over this node's groups while nothing changes, there or in the registry.
const FULL_PASS_INTERVAL: Duration = Duration::from_secs(5);
/// The same for each group, where that is longer: such passes then cost a fixed share of the time.
const FULL_PASS_INTERVAL_PER_GROUP: Duration = Duration::from_millis(2);
/// After a pass that had something to do.
const BUSY_PASS_INTERVAL: Duration = Duration::from_millis(50);
/// The same for each group, where that is longer.
const BUSY_PASS_INTERVAL_PER_GROUP: Duration = Duration::from_micros(20);
/// A pass that takes longer is given up, and begins anew.
const PASS_MAX: Duration = Duration::from_secs(60);

/// To itself: reconcile now.
struct Reconcile;

/// The actor.
pub struct Reconciler {
    parts: Arc<NodeParts>,
    /// The registry's, in the last pass.
    revision: u64,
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
            revision: 0,
            settled: None,
            is_reconciling: false,
            is_listening: false,
            _guard: guard,
        }
    }

    fn reconcile(&mut self, ctx: &mut Context<Self>) {
        self.parts.slots.cluster.reconciler_silence.store(0, Relaxed);
        self.heed_callers();
        self.parts.heed_store_damage();
        applied_entries::wake(&self.parts);
        earlier_damage::end_tolerance(&self.parts);
        self.parts.list_damage();
        self.parts.save_fences();
        self.parts.slots.transfers.sweep();
        scrub::record_age(&self.parts);
        repair::wake(&self.parts);
        if self.is_reconciling || self.parts.is_stopping() || self.parts.fencing.of_node().is_some()
        {
            return;
        }
        readiness::arrive(&self.parts);
        first_nodes::await_registry(&self.parts);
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
        let pass = reconcile(self.parts.clone(), self.revision, lost, is_settled);
        let passed =
            timeout(PASS_MAX, pass).into_actor(self).map(move |passed, reconciler, ctx| {
                reconciler.is_reconciling = false;
                if let Ok(Some((registry, is_busy))) = passed {
                    let is_new = registry.revision() != reconciler.revision;
                    if !is_settled || is_new {
                        let is_done = !is_busy && registry.open_changes() == 0;
                        reconciler.settled = is_done.then(|| (changes, Instant::now()));
                    }
                    reconciler.revision = registry.revision();
                    if is_busy {
                        ctx.notify_later(Reconcile, reconciler.busy_interval());
                    }
                }
            });
        ctx.spawn(passed);
    }

    fn busy_interval(&self) -> Duration {
        BUSY_PASS_INTERVAL
            .max(BUSY_PASS_INTERVAL_PER_GROUP * self.parts.directory.groups_len() as u32)
    }

    /// Fences the node if others have shown that it is stale, and links a blank node to the members that it has met.
    fn heed_callers(&self) {
        caller_check::judge(&self.parts);
        self.parts.note_removal();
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
                ctx.notify_later(Reconcile, reconciler.busy_interval());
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
            | RegistryBody::Usage(_)
            | RegistryBody::Machine(_)
            | RegistryBody::Maintained(_)
            | RegistryBody::Replication(_)
            | RegistryBody::Inventory(_) => {
                parts.slots.cluster.registry_calls.answered(request, frame.body);
            }
            RegistryBody::Read { since } => self.answer(from, request, ctx, async move {
                RegistryBody::State(
                    registry_client::read_here(&parts, codec::encode_query(since)).await,
                )
            }),
            RegistryBody::Follow(position) => self.answer(from, request, ctx, async move {
                RegistryBody::State(registry_client::read_here(&parts, position.encode()).await)
            }),
            RegistryBody::FollowUnconfirmed(at) => self.answer(from, request, ctx, async move {
                let state = peer_registries::answer(&parts, &at).await;
                RegistryBody::State(state.ok_or_else(|| "its replica does not answer".into()))
            }),
            // A node that cannot store anything must not get replicas.
            RegistryBody::Measure if parts.storage_failure().is_some() => {}
            RegistryBody::Measure => self.answer(from, request, ctx, async move {
                RegistryBody::Usage(balancing::usage(&parts))
            }),
            RegistryBody::AskLeader(group, to) => self.answer(from, request, ctx, async move {
                RegistryBody::Replication(leader_calls::ask_here(&parts, group, to).await)
            }),
            RegistryBody::AskMachine(group, hold) => self.answer(from, request, ctx, async move {
                RegistryBody::Machine(holds::answer(&parts, group, hold).await)
            }),
            RegistryBody::Maintain(call) => self.answer(from, request, ctx, async move {
                RegistryBody::Maintained(maintenance::answer(&parts, call).await)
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
    let is_first = first_nodes::initiator(parts) == parts.node;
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
    known: u64,
    lost: Vec<Replacement>,
    is_settled: bool,
) -> Option<(Arc<Registry>, bool)> {
    connect(&parts);
    parts
        .directory
        .policies
        .measure(&parts.settings.profile.labels, &parts.transport.link_status());
    let registry = read(&parts).await?;
    if version_raise::stop_if_unsupported(&parts, &registry) {
        return None;
    }
    holds::follow(&parts, &registry).await;
    let raise = version_raise::automatic(&parts, &registry);
    if registry.revision() == 0 || is_settled && registry.revision() == known && raise.is_none() {
        return Some((registry, false));
    }
    metrics::gauge!("polyraft_changes_open").set(registry.open_changes() as f64);
    let backed_up = Duration::from_millis(registry.backed_up_ms().unwrap_or(0));
    metrics::gauge!("polyraft_backup_timestamp_seconds").set(backed_up);
    // Before the map: it no longer names these directories.
    maintenance::follow_given_up(&parts, &registry).await;
    let is_remembered = parts.cluster.learn(ClusterMap::of(&registry), &*parts.workers);
    connect(&parts);
    if !is_remembered {
        // A node with groups of a registry that it forgets could bootstrap a second one.
        return Some((registry, true));
    }
    let lost = dispensable(&parts, lost).await;
    let mut steps: Vec<Step> = raise.into_iter().map(Step::Tell).collect();
    steps.extend(reconciler::replaced(&registry, &lost));
    if registry.nodes().get(&parts.node).is_some_and(|node| node.data == parts.data) {
        steps.extend(groups_of_file(&parts, &registry).into_iter().map(Step::Tell));
        steps.extend(nodes_of_file(&parts, &registry));
        steps.extend(profile_of_file(&parts, &registry));
        forget_undesired(&parts, &registry);
    }
    // The registry takes a replica for lost if its node's first report lacks it.
    let is_creating = parts.founder.as_ref().is_some_and(|bootstrapper| bootstrapper.is_creating());
    let local = local_node(&parts, &registry).await;
    parts.note_apart(reconciler::bootstrapped_apart(&registry, &local));
    // The registry has refused these groups already: it has others of the same ids or names.
    let apart = parts.apart();
    let is_told =
        |groups: &[GroupId]| !groups.is_empty() && groups.iter().all(|g| apart.contains(g));
    let next = reconciler::next(&registry, &local).into_iter();
    steps.extend(
        next.filter(
            |step| !matches!(step, Step::Register(groups) if is_creating || is_told(groups)),
        ),
    );
    last_copy::hold_back(&parts, &registry, &local, &mut steps);
    // A leader may find no fit successor for a long time.
    let is_busy = steps.iter().any(|step| !matches!(step, Step::HandOver { .. }));
    steps.retain(|step| holds::allows(&parts, &registry, step));
    let hands_over = carry_out(&parts, steps).await;
    Some((registry, is_busy || is_creating || hands_over))
}

/// The registry as a quorum confirms it.
async fn read(parts: &NodeParts) -> Option<Arc<Registry>> {
    let followed = registry_client::follow(parts).await;
    if let Err(why) = &followed {
        tracing::debug!(why, "the registry does not answer");
        learn_from_own(parts).await;
        find(parts);
    }
    // After this node's own replica, so that peers send only what that lacks.
    parts.slots.cluster.is_registry_silent.store(followed.is_err(), Relaxed);
    followed.ok()
}

/// This node's labels and machines, unless the registry has them.
fn profile_of_file(parts: &NodeParts, registry: &Registry) -> Option<Step> {
    let mut profile = parts.settings.profile.clone();
    if registry.version() < WITH_MACHINES {
        profile.machines.clear();
    }
    let is_news =
        registry.version() >= WITH_TOPICS && registry.profile(parts.node) != Some(&profile);
    is_news.then(|| Step::Tell(LayoutCommand::SetProfile(parts.node, profile).into()))
}

/// The lost directories whose groups all have a quorum without them. To give up another one would be final, and its disk
/// may just not be mounted.
async fn dispensable(parts: &Arc<NodeParts>, lost: Vec<Replacement>) -> Vec<Replacement> {
    if lost.is_empty() {
        return lost;
    }
    let health = survey::survey(parts).await;
    let mut spared = Vec::new();
    for lost in lost {
        let is_given_up = parts.register.given_up().contains(&(lost.peer, lost.known));
        if is_given_up || have_quorums_without(parts, &health, lost.peer).await {
            spared.push(lost);
        }
    }
    spared
}

/// Whether each group of `node` has a quorum without it. Unlike the survey, this counts a witness that follows a sound leader.
async fn have_quorums_without(parts: &NodeParts, health: &ClusterHealth, node: NodeId) -> bool {
    for (id, g) in &health.groups {
        if g.has_quorum || !g.voters.contains(&node) {
            continue;
        }
        let leaders = &parts.directory.leaders;
        let has_sound_leader = leaders.of(*id).is_some_and(|led| g.live.contains(&led.leader));
        if !has_sound_leader || !leaders.has_quorum_without(*id, node) {
            return false;
        }
        // The leader's report may be old. A read shows that its quorum still answers.
        let is_served = if *id == REGISTRY_GROUP {
            health.is_confirmed
        } else {
            match GroupRouter::named(&g.name, parts.directory.clone(), parts.clock.clone()) {
                Some(router) => router.id() == *id && router.is_served(ANSWER_MAX).await,
                None => false,
            }
        };
        if !is_served {
            return false;
        }
    }
    true
}

/// Without the registry's quorum, this node's replica of it may still know a node that the quorum needs.
async fn learn_from_own(parts: &NodeParts) {
    if let Some(registry) =
        registry_client::follow_own(parts).await.and(parts.registry_view().newest())
    {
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
/// One that was left out of the bootstrap needs an operator, since it may have a registry of its own.
fn nodes_of_file(parts: &NodeParts, registry: &Registry) -> impl Iterator<Item = Step> {
    let is_new = |peer: &&PeerAddress| {
        !registry.nodes().contains_key(&peer.node) && registry.node_at(&peer.address).is_none()
    };
    let new = first_nodes::all(parts).filter(is_new);
    new.map(|PeerAddress { node, address }| {
        Step::Tell(Command::AddNode { node: *node, address: address.clone() })
    })
}

/// What is on this node. For groups that are led here and have an open change, also their members' progress.
async fn local_node(parts: &NodeParts, registry: &Registry) -> LocalNode {
    let (mut replicas, mut absent) = (BTreeMap::new(), AbsentMembers::new(parts));
    for (group, cell) in parts.directory.groups().into_iter().filter(|(_, cell)| cell.is_stored()) {
        let status = cell.status();
        let leads = status.role == Role::Leader && status.health == Health::Healthy;
        let configuration = status.configuration.clone();
        let mut led = None;
        if leads && reconciler::has_pending_change(registry, parts.node, group, &configuration) {
            let (reply, progress) = oneshot::channel();
            if parts.directory.tell(group, GetProgress { reply }) {
                led = timeout(ANSWER_MAX, progress).await.ok().and_then(Result::ok);
            }
            if let Some(led) = &mut led {
                absent.mark(&status, led).await;
            }
        }
        let replica = status.replica;
        let is_damaged = cell.is_damaged() && cell.supports_snapshots();
        replicas.insert(group, LocalReplica { replica, configuration, led, is_damaged });
    }
    LocalNode { node: parts.node, data: parts.data, replicas }
}

impl Actor for Reconciler {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Self::Context) {
        ctx.run_interval(PASS_INTERVAL, |reconciler, ctx| reconciler.reconcile(ctx));
        ctx.spawn(balancing::run(self.parts.clone()).into_actor(self));
        ctx.spawn(comparison::run(self.parts.clone()).into_actor(self));
        ctx.spawn(repair::run(self.parts.clone()).into_actor(self));
        ctx.spawn(block_repair::run(self.parts.clone()).into_actor(self));
        ctx.spawn(applied_entries::run(self.parts.clone()).into_actor(self));
        ctx.spawn(entry_repair::run(self.parts.clone()).into_actor(self));
        ctx.spawn(earlier_damage::run(self.parts.clone()).into_actor(self));
        ctx.spawn(last_copy::run(self.parts.clone()).into_actor(self));
        ctx.spawn(full_replicas::run(self.parts.clone()).into_actor(self));
        ctx.spawn(scrub::run(self.parts.clone()).into_actor(self));
        ctx.spawn(step_aside::run(self.parts.clone()).into_actor(self));
        ctx.spawn(step_aside::watch_state_disk(self.parts.clone()).into_actor(self));
        ctx.spawn(detour_reads::run(self.parts.clone()).into_actor(self));
        ctx.spawn(peer_registries::run(self.parts.clone()).into_actor(self));
        ctx.spawn(saved_registry::run(self.parts.clone()).into_actor(self));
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
