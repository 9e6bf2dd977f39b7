//! Registry client: reads the registry and sends it commands, from any node.
//!
//! ```text
//! with a replica of the registry: Read, Propose → its actors
//! without one:                    RegistryFrame → a node that has one, says this node's map of the cluster
//! there is no registry yet:       → the first node of the configuration, which bootstraps it
//! ```
//!
//! Promise: a registry that is returned has been confirmed by a quorum. A command is repeated across the registry's
//! leader changes, and carried out once; one that gets no answer may be carried out all the same.
//! Not here: what follows from the registry (`reconciler`).

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use polyraft_core::cluster::bootstrap::WaitReason;
use polyraft_core::cluster::cluster_version::WITH_REGISTRY;
use polyraft_core::cluster::registry::feed::{Position, Reader};
use polyraft_core::cluster::registry::{
    Accepted, Command, FIRST_REPLICA, REGISTRY_GROUP, REGISTRY_NAME, Refusal, Registry,
    RegistryError, codec,
};
use polyraft_core::entry::{Configuration, Member};
use polyraft_core::error::{ProposeError, ReadError};
use polyraft_core::ids::{GroupId, LogIndex, NodeId};
use polyraft_core::mutation::Mutation;
use polyraft_core::ports::state_machine::Response;
use polyraft_core::ports::{Contact, GroupAppend, GroupIdentity, Lane, SendError};
use polyraft_core::proposals::batch::Unit;
use polyraft_core::proposals::priority::Priority;
use polyraft_core::status::{Health, Role, initial_status};
use polyraft_core::wire::registry_wire::{RegistryBody, RegistryFrame};
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use crate::control::{first_nodes, saved_registry, survey};
use crate::directory::GroupCell;
use crate::directory::creation::{AskedBy, CreateAndStart};
use crate::directory::router::GroupRouter;
use crate::messages::disk::CreateGroup;
use crate::messages::group::{GroupMail, Query, Read};
use crate::node::node_parts::NodeParts;
use crate::proposals::remote_reply::ReadReplyTo;
use crate::runtime::mailbox::{ActorKind, Offer, offer};

/// Longest that the registry may take to answer: an election may come first.
pub(crate) const ANSWER_MAX: Duration = Duration::from_secs(10);
/// Longest wait for a node's consent to a registry. A node that has just started may have missed the question.
const CONSENT_MAX: Duration = Duration::from_secs(2);
/// Between two attempts at a lane that is full.
const ROOM_POLL: Duration = Duration::from_millis(1);
/// Between two checks whether the registry's first replica leads.
const LEADS_POLL: Duration = Duration::from_millis(10);
/// Before a change is proposed again to a registry that was busy or being started.
const BUSY_PAUSE: Duration = Duration::from_millis(100);
/// Before a command is repeated whose refusal may pass.
const REGISTERED_POLL: Duration = Duration::from_millis(100);

/// An objection to a registry that only an operator can end. Earlier versions use the same words.
const FILES_DIFFER: &str = "its configuration lists other nodes";

/// This node's replica of the registry, if it has one.
pub fn registry_here(parts: &NodeParts) -> Option<Arc<GroupCell>> {
    parts.directory.group(REGISTRY_GROUP).filter(|cell| cell.is_stored())
}

/// The same, if it is a member, knows a leader, and leads or keeps up.
pub(crate) fn serving_here(parts: &NodeParts) -> Option<Arc<GroupCell>> {
    registry_here(parts).filter(|cell| {
        let status = cell.status();
        let is_member = status.configuration.node_of(status.replica).is_some();
        let is_in_service = !cell.has_left() && !status.health.is_out() && !cell.is_bypassed();
        status.leader.is_some() && is_member && is_in_service
    })
}

/// Whether the cluster has a registry, as far as this node knows.
pub fn is_in_reach(parts: &NodeParts) -> bool {
    registry_here(parts).is_some() || parts.cluster.map().has_registry()
}

/// Another node with a replica of the registry: whose turn it is, or the next one with a sound link.
fn holder(parts: &NodeParts) -> Option<NodeId> {
    let map = parts.cluster.map();
    let mut holders: Vec<NodeId> = map.holders().filter(|node| *node != parts.node).collect();
    let first = parts.slots.cluster.registry_calls.lock().turn % holders.len().max(1);
    holders.rotate_left(first);
    let is_connected = |node: &&NodeId| parts.transport.contact(**node) == Contact::Connected;
    let is_sound =
        |node: &&NodeId| is_connected(node) && !parts.directory.elsewhere.is_avoided(**node);
    let connected = || holders.iter().find(is_connected);
    holders.iter().find(is_sound).or_else(connected).or(holders.first()).copied()
}

/// Asks a node with a replica of the registry. What it cannot answer, the next one is asked.
async fn call_holder(
    parts: &NodeParts,
    holder: NodeId,
    body: RegistryBody,
) -> Result<RegistryBody, String> {
    let answer = call(parts, holder, body, ANSWER_MAX).await;
    let is_help = !matches!(
        answer,
        None | Some(
            RegistryBody::State(Err(_)) | RegistryBody::Outcome(Err(RegistryError::Unavailable(_)))
        )
    );
    if !is_help {
        prefer_next_holder(parts);
    }
    answer.ok_or_else(|| format!("node {holder} does not answer"))
}

fn prefer_next_holder(parts: &NodeParts) {
    let mut calls = parts.slots.cluster.registry_calls.lock();
    calls.turn = calls.turn.wrapping_add(1);
}

/// Whether this node has groups, or had some.
pub(crate) fn has_bootstrapped(parts: &NodeParts) -> bool {
    parts.founder.as_ref().is_none_or(|bootstrapper| bootstrapper.has_bootstrapped())
}

/// Whether this node has groups, or has none only because there are none for it. A node with an empty directory may just
/// not have heard of its cluster: it cannot tell before all nodes of its configuration have let it in.
pub fn knows_cluster(parts: &NodeParts) -> bool {
    let is_connected = |peer: NodeId| parts.transport.contact(peer) == Contact::Connected;
    has_bootstrapped(parts)
        || has_nothing_to_bootstrap(parts)
            && !is_in_reach(parts)
            && parts.peers().into_iter().all(is_connected)
}

fn has_nothing_to_bootstrap(parts: &NodeParts) -> bool {
    parts
        .founder
        .as_ref()
        .is_some_and(|bootstrapper| bootstrapper.has_nothing_to_bootstrap(parts.clock.now()))
}

/// Refuses what a node cannot do because it is no longer part of its cluster.
fn check_member(parts: &NodeParts) -> Result<(), RegistryError> {
    match parts.fencing.of_node() {
        Some(_) => Err(Refusal::OtherData(parts.node).into()),
        None if parts.is_removed() => Err(Refusal::RemovedNode(parts.node).into()),
        None => Ok(()),
    }
}

fn unavailable(why: impl Into<String>) -> RegistryError {
    RegistryError::Unavailable(why.into())
}

/// The answer of this node's replica, confirmed by a quorum.
pub(crate) async fn read_here(parts: &NodeParts, query: Bytes) -> Result<Bytes, String> {
    let cell = serving_here(parts).ok_or("it has no leader")?;
    let answer = tokio::select! {
        biased;
        answer = ask(&cell, |reply| Read { query, of_leader: false, reply }) => answer,
        () = parts.directory.fitness.until_bypass(|| cell.is_bypassed()) => None,
    };
    answer.ok_or("its leader does not answer".into())
}

/// The answer of this node's replica, however old that is.
pub(crate) async fn read_own(parts: &NodeParts, position: &Position) -> Option<Bytes> {
    let (addrs, (reply, answer)) = (registry_here(parts)?.addrs()?, oneshot::channel());
    addrs.desk.ask(Query {
        query: position.encode(),
        at_least: LogIndex::ZERO,
        of_feed: false,
        reply: reply.into(),
    });
    wait(answer).await
}

/// Waits until this node's replica has started, and has applied what it knows to be committed, or cannot.
pub(crate) async fn await_own(parts: &NodeParts) {
    let is_behind = |cell: Arc<GroupCell>| {
        cell.with_status(|it| {
            !it.health.is_out() && (it.health != Health::Healthy || it.applied < it.commit)
        })
    };
    let until = Instant::now() + ANSWER_MAX / 2;
    while registry_here(parts).is_some_and(is_behind) && Instant::now() < until {
        sleep(BUSY_PAUSE).await;
    }
}

/// The revision of this node's replica; `None` without an answer. `known` keeps the answer short.
pub(crate) async fn own_revision(parts: &NodeParts, known: &Registry) -> Option<u64> {
    let position = Position { since: known.revision(), after: Bytes::new() };
    let answer = read_own(parts, &position).await?;
    if answer.is_empty() { Some(known.revision()) } else { codec::decode_revision(answer).ok() }
}

/// Brings this node's view as far as its saved copy and its own replica.
pub(crate) async fn follow_own(parts: &NodeParts) -> Option<()> {
    saved_registry::follow(parts).await;
    let view = parts.registry_view();
    let mut reader = Reader::new(view.newest().map_or(0, |known| known.revision()));
    while let Some(position) = reader.position() {
        view.learn(reader.take(read_own(parts, &position).await?).ok()?, &parts.directory);
    }
    Some(())
}

/// Brings this node's view up to date, and returns the registry as a quorum has confirmed it.
pub(crate) async fn follow(parts: &NodeParts) -> Result<Arc<Registry>, String> {
    let view = parts.registry_view();
    if Mutation::UnconfirmedRegistry.is_on()
        && view.age().is_none()
        && follow_own(parts).await.is_some()
    {
        return Ok(view.confirm(&parts.directory));
    }
    let mut reader = Reader::new(view.newest().map_or(0, |known| known.revision()));
    while let Some(position) = reader.position() {
        let update = reader.take(read(parts, position).await?);
        view.learn(
            update.map_err(|error| format!("its answer is invalid: {error}"))?,
            &parts.directory,
        );
    }
    Ok(view.confirm(&parts.directory))
}

/// The answer to a question. One that was refused has dropped its sender.
async fn wait(answer: oneshot::Receiver<Result<Bytes, ReadError>>) -> Option<Bytes> {
    timeout(ANSWER_MAX, answer).await.ok()?.ok()?.ok()
}

/// As [`read_here`], from any node. A replica that has left the registry's group may not know, and gets no answer.
async fn read(parts: &NodeParts, position: Position) -> Result<Bytes, String> {
    let here = read_here(parts, position.encode()).await;
    let Some(holder) = holder(parts).filter(|_| here.is_err()) else { return here };
    // The first question stays open, since its answer may only be slow.
    tokio::select! {
        biased;
        page = read_of(parts, holder, position.clone()) => page,
        page = read_again(parts, position), if !Mutation::RegistryAskedOnce.is_on() => Ok(page),
    }
}

/// Asks the other holders in turn, until one gives the page. A node that starts, dies or hangs drops a question in silence.
async fn read_again(parts: &NodeParts, position: Position) -> Bytes {
    let is_connected = |node: &NodeId| parts.transport.contact(*node) == Contact::Connected;
    let mut wait = parts.election_timeout();
    let mut due = Instant::now() + wait;
    loop {
        sleep_until(due).await;
        due = Instant::now() + parts.election_timeout();
        prefer_next_holder(parts);
        let Some(holder) = holder(parts).filter(is_connected) else { continue };
        match call(parts, holder, RegistryBody::Follow(position.clone()), wait).await {
            Some(RegistryBody::State(Ok(page))) => return page,
            Some(_) => {}
            // A page may be under way on a narrow link, and more copies would only delay it.
            None => wait = ANSWER_MAX.min(2 * wait),
        }
    }
}

/// Reads every row of this node's replica, which checks them on the way.
pub(crate) async fn read_all_own(parts: &NodeParts) -> Result<(), String> {
    let mut reader = Reader::new(0);
    while let Some(position) = reader.position() {
        let page = read_own(parts, &position).await.ok_or("its replica does not answer")?;
        let update = reader.take(page);
        update.map_err(|error| format!("its answer is invalid: {error}"))?;
    }
    Ok(())
}

async fn read_of(parts: &NodeParts, holder: NodeId, position: Position) -> Result<Bytes, String> {
    match call_holder(parts, holder, RegistryBody::Follow(position)).await? {
        RegistryBody::State(state) => state,
        _ => Err(format!("node {holder} answers something else")),
    }
}

/// Asks the group actor of this node's replica something that a quorum confirms first.
pub(crate) async fn ask<M: actix::Message + Into<GroupMail>>(
    cell: &GroupCell,
    question: impl FnOnce(ReadReplyTo) -> M,
) -> Option<Bytes> {
    let addrs = cell.addrs()?;
    let (reply, answer) = oneshot::channel();
    let _ = offer(&*addrs.group_inbox, ActorKind::Group, question(reply.into()));
    wait(answer).await
}

/// The registry, as a quorum confirms it now; `None` if the cluster has none.
///
/// # Errors
/// It does not answer, or this node has just been started and does not know whether there is one.
///
/// # Cancellation
/// Dropping the future is safe.
pub async fn registry(parts: &NodeParts) -> Result<Option<Registry>, RegistryError> {
    Ok(confirmed(parts).await?.map(Arc::unwrap_or_clone))
}

/// As [`registry`], without a copy.
///
/// # Errors
/// As for [`registry`].
pub async fn confirmed(parts: &NodeParts) -> Result<Option<Arc<Registry>>, RegistryError> {
    check_member(parts)?;
    if !is_in_reach(parts) {
        return match knows_cluster(parts) {
            true => Ok(None),
            false => Err(unavailable(
                "this node has no groups yet, and no other node has reported a registry",
            )),
        };
    }
    let registry = follow(parts).await.map_err(unavailable)?;
    Ok((registry.revision() > 0).then_some(registry))
}

/// An error of the registry's own group, whose id would tell an operator nothing.
fn without_id(error: &impl ToString) -> String {
    error.to_string().replace(&format!("group {REGISTRY_GROUP}: "), "")
}

/// Waits until this node knows every group that the cluster had when this was called.
///
/// # Errors
/// It cannot tell: the registry does not answer, or the node has not joined its cluster.
///
/// # Cancellation
/// Dropping the future is safe.
pub async fn catch_up(parts: &NodeParts, wait_max: Duration) -> Result<(), RegistryError> {
    check_member(parts)?;
    if !knows_cluster(parts) {
        return Err(unavailable("this node has not joined its cluster yet"));
    }
    let caught_up = async { follow(parts).await.map(drop).map_err(unavailable) };
    match is_in_reach(parts) {
        true => timeout(wait_max, caught_up).await.map_err(|_| unavailable("it has no quorum"))?,
        false => Ok(()),
    }
}

/// As [`tell`], but waits for nodes that have yet to say which groups they store, or to delete a group of the same name.
///
/// # Errors
/// See [`RegistryError`].
///
/// # Cancellation
/// As for [`tell`].
pub async fn insist(parts: &Arc<NodeParts>, command: Command) -> Result<Accepted, RegistryError> {
    check_member(parts)?;
    let until = Instant::now() + ANSWER_MAX;
    while parts
        .founder
        .as_ref()
        .is_some_and(|bootstrapper| bootstrapper.is_listening(parts.clock.now()))
        && !is_in_reach(parts)
    {
        sleep(REGISTERED_POLL).await;
    }
    loop {
        let has_all_groups =
            parts.registry_view().confirmed().is_some_and(|it| it.unregistered().is_none());
        let outcome = tell(parts, command.clone()).await;
        let waits = match outcome {
            Err(RegistryError::Refused(Refusal::UnknownGroup(_))) => !has_all_groups,
            Err(RegistryError::Refused(Refusal::NotRegistered(_))) => true,
            Err(RegistryError::Refused(Refusal::BeingDeleted(node))) => {
                node == parts.node || parts.transport.contact(node) == Contact::Connected
            }
            _ => false,
        };
        if !waits || Instant::now() > until {
            return outcome;
        }
        sleep(REGISTERED_POLL).await;
    }
}

/// Sends the registry a command, from any node, and bootstraps the registry if there is none.
///
/// # Errors
/// See [`RegistryError`].
///
/// # Cancellation
/// Dropping the future is safe. The command may be carried out all the same.
pub async fn tell(parts: &Arc<NodeParts>, command: Command) -> Result<Accepted, RegistryError> {
    // A peer would drop the frame, and a replica of an earlier version would fault.
    if codec::decode_command(&codec::encode_command(&command)) == Err(codec::CodecError::ZeroId) {
        return Err(Refusal::ZeroId.into());
    }
    let (is_known, holder) = (is_in_reach(parts), holder(parts));
    if serving_here(parts).is_some() || registry_here(parts).is_some() && holder.is_none() {
        let outcome = propose(parts, vec![command.clone()]).await.remove(0);
        if outcome != Err(Refusal::NotFounded.into()) {
            return outcome;
        }
        // The node stopped between the two steps of the bootstrap.
        begin(parts).await?;
        return propose(parts, vec![command]).await.remove(0);
    }
    let first = first_nodes::initiator(parts);
    if !is_known && first == parts.node {
        bootstrap_once(parts).await?;
        return propose(parts, vec![command]).await.remove(0);
    }
    let to = holder.unwrap_or(first);
    match call_holder(parts, to, RegistryBody::Command(command)).await.map_err(unavailable)? {
        RegistryBody::Outcome(outcome) => outcome,
        _ => Err(unavailable(format!("node {to} answers something else"))),
    }
}

/// Has this node's replica of the registry propose commands, as one entry; one outcome each, in order.
pub(crate) async fn propose(
    parts: &NodeParts,
    commands: Vec<Command>,
) -> Vec<Result<Accepted, RegistryError>> {
    let count = commands.len();
    let commands = commands.iter().map(codec::encode_command).collect();
    match propose_unit(parts, commands).await {
        Ok(responses) => responses.iter().map(outcome).collect(),
        Err(why) => (0..count).map(|_| Err(unavailable(why.clone()))).collect(),
    }
}

async fn propose_unit(parts: &NodeParts, commands: Vec<Bytes>) -> Result<Vec<Response>, String> {
    let until = Instant::now() + ANSWER_MAX;
    loop {
        let cell = registry_here(parts).filter(|cell| !cell.is_out() && !cell.has_left());
        let cell = cell.ok_or("it does not run on this node")?;
        let router =
            GroupRouter::here(REGISTRY_GROUP, cell, parts.directory.clone(), parts.clock.clone());
        let unit = Unit { atomic: false, commands: commands.clone() };
        match router.propose(unit, until - Instant::now(), None, Priority::Normal).await {
            Ok(unit) => return Ok(unit.responses),
            // Nothing was proposed. The changes of one call are many, and wait for one another.
            Err(ProposeError::Overloaded { .. } | ProposeError::Stopped { .. })
                if Instant::now() + BUSY_PAUSE < until =>
            {
                sleep(BUSY_PAUSE).await;
            }
            Err(error) => return Err(without_id(&error)),
        }
    }
}

fn outcome(response: &Response) -> Result<Accepted, RegistryError> {
    let foreign = |error: codec::CodecError| unavailable(error.to_string());
    match response {
        Response::Accepted(body) => codec::decode_accepted(body).map_err(foreign),
        Response::Rejected(body) => Err(codec::decode_refusal(body).map_err(foreign)?.into()),
    }
}

/// Asks a peer, and waits up to `wait_max` for its answer.
pub(crate) async fn call(
    parts: &NodeParts,
    to: NodeId,
    body: RegistryBody,
    wait_max: Duration,
) -> Option<RegistryBody> {
    let (answer, answered) = oneshot::channel();
    let request = {
        let mut calls = parts.slots.cluster.registry_calls.lock();
        if calls.last == 0 {
            // An answer to an earlier process may still arrive.
            calls.last = parts.entropy.next_u64() >> 1;
        }
        calls.last += 1;
        let request = calls.last;
        // Those that got no answer, or were given up.
        calls.waiting.retain(|_, waiting| !waiting.is_closed());
        calls.waiting.insert(request, answer);
        request
    };
    let frame = RegistryFrame { request, body }.encode();
    let asked = async { if send(parts, to, frame).await { answered.await.ok() } else { None } };
    timeout(wait_max, asked).await.ok().flatten()
}

/// Sends a frame on the lane of requests as soon as that has room; false if the peer cannot be reached.
pub(crate) async fn send(parts: &NodeParts, to: NodeId, frame: Bytes) -> bool {
    loop {
        match parts.transport.try_send(to, Lane::Request, frame.clone()) {
            Err(SendError::Full) => sleep(ROOM_POLL).await,
            sent => return sent.is_ok(),
        }
    }
}

/// Bootstraps the registry before the first change, if that is this node's part. Without one a node that has
/// lost its data is refused for good.
///
/// # Errors
/// See [`RegistryError`]: every configured node has to agree, except those that are left out or have lost their data; or it is
/// another node's part, and this one has not heard of a registry yet.
///
/// # Cancellation
/// Dropping the future is safe; another call goes on.
pub async fn bootstrap_early(parts: &Arc<NodeParts>) -> Result<(), RegistryError> {
    parts.slots.cluster.is_registry_wanted.store(true, Relaxed);
    if parts.cluster.map().has_registry() {
        return Ok(());
    }
    match first_nodes::initiator(parts) {
        first if first == parts.node => bootstrap_once(parts).await,
        first => Err(unavailable(format!("node {first} has not bootstrapped it yet"))),
    }
}

/// Waits while this node is bootstrapping the registry, for another caller.
pub(crate) async fn wait_for_bootstrap(parts: &NodeParts) {
    drop(parts.slots.cluster.registry_calls.bootstrap.lock().await);
}

/// Bootstraps the registry, or goes on where a call before has stopped.
async fn bootstrap_once(parts: &Arc<NodeParts>) -> Result<(), RegistryError> {
    let _one_at_a_time = parts.slots.cluster.registry_calls.bootstrap.lock().await;
    if registry_here(parts).is_some() { begin(parts).await } else { bootstrap(parts).await }
}

/// Creates the registry's first replica here, if every node of the configuration that has its data agrees, and names
/// the nodes.
async fn bootstrap(parts: &Arc<NodeParts>) -> Result<(), RegistryError> {
    if let Some(objection) = objection(parts, &listed(parts), None) {
        return Err(unavailable(format!("it cannot be bootstrapped: {objection}")));
    }
    for node in first_nodes::with_data(parts).filter(|node| *node != parts.node) {
        let consent = RegistryBody::Consent(listed(parts));
        match call(parts, node, consent, CONSENT_MAX).await {
            Some(RegistryBody::Consented(None)) => {}
            Some(RegistryBody::Consented(Some(objection))) if objection == FILES_DIFFER => {
                return Err(Refusal::FilesDiffer(node).into());
            }
            Some(RegistryBody::Consented(Some(objection))) => {
                let why = format!("it cannot be bootstrapped: node {node}: {objection}");
                return Err(unavailable(why));
            }
            _ if parts.transport.contact(node) == Contact::Older => {
                return Err(Refusal::OlderNode(node).into());
            }
            _ => {
                return Err(unavailable(format!(
                    "it cannot be bootstrapped before every node answers: node {node} does not. Start it, with an empty \
                     directory if its disk is lost"
                )));
            }
        }
    }
    let member = Member { replica: FIRST_REPLICA, node: parts.node };
    create(parts, REGISTRY_GROUP, REGISTRY_NAME, vec![member]).await.map_err(unavailable)?;
    let leads = || registry_here(parts).is_some_and(|cell| cell.status().role == Role::Leader);
    let elected = async {
        while !leads() {
            sleep(LEADS_POLL).await;
        }
    };
    timeout(ANSWER_MAX, elected).await.map_err(|_| unavailable("it has no leader yet"))?;
    begin(parts).await
}

/// Names the nodes of the configuration to a registry that knows none.
async fn begin(parts: &NodeParts) -> Result<(), RegistryError> {
    let nodes = first_nodes::all(parts).map(|peer| (peer.node, peer.address.clone())).collect();
    let first = Command::Found { founder: parts.node, nodes };
    // A new cluster starts at the newest version that all nodes support and allow. This one has the only replica.
    let upgraded = survey::upgraded(parts);
    let version = parts.allowed_version();
    // Releases of version 1 do not know the command.
    let is_new = first_nodes::all(parts).all(|peer| upgraded.contains(&peer.node))
        && version > WITH_REGISTRY;
    let raise = Command::RaiseVersion { version, nodes: upgraded };
    match propose(parts, [first].into_iter().chain(is_new.then_some(raise)).collect())
        .await
        .remove(0)
    {
        Ok(_) | Err(RegistryError::Refused(Refusal::Founded)) => Ok(()),
        Err(error) => Err(error),
    }
}

fn listed(parts: &NodeParts) -> BTreeSet<NodeId> {
    parts.listed.iter().map(|peer| peer.node).collect()
}

/// Whether this node has no groups because `initiator` has some: only a registry can give it its part of them.
fn waits_beside(parts: &NodeParts, initiator: NodeId) -> bool {
    let waits = parts.founder.iter().flat_map(|own| own.waits_for());
    waits
        .into_iter()
        .any(|wait| wait.node == initiator && matches!(wait.reason, WaitReason::HasData { .. }))
}

/// What speaks against a registry for a cluster of `nodes` that `initiator`, if it is another one, asks for.
pub(crate) fn objection(
    parts: &NodeParts,
    nodes: &BTreeSet<NodeId>,
    initiator: Option<NodeId>,
) -> Option<String> {
    if is_in_reach(parts) {
        return Some("there is a registry already".into());
    }
    if initiator.is_some() && parts.slots.cluster.registry_calls.bootstrap.try_lock().is_err() {
        return Some("it bootstraps one itself".into());
    }
    if initiator.is_some_and(|node| first_nodes::left_out(parts).contains(&node)) {
        return Some("its groups were bootstrapped without this node".into());
    }
    let is_beside = initiator.is_some_and(|initiator| waits_beside(parts, initiator));
    if !has_bootstrapped(parts) && !has_nothing_to_bootstrap(parts) && !is_beside {
        return Some("it has not bootstrapped its groups yet".into());
    }
    (listed(parts) != *nodes).then(|| FILES_DIFFER.into())
}

/// Creates this node's replica of a group, durably, and has it started.
pub(crate) async fn create(
    parts: &NodeParts,
    group: GroupId,
    name: &str,
    members: Vec<Member>,
) -> Result<(), String> {
    let configuration = Configuration::initial(members);
    let replica = configuration.replica_on(parts.node).ok_or("it has no replica here")?;
    let identity = GroupIdentity { name: name.to_owned(), replica };
    let status = initial_status(group, &identity, configuration.clone());
    let (cell, _) = parts.directory.insert_group(group, status);
    if !cell.claim() {
        return Err("it is being created".into());
    }
    let append = GroupAppend {
        create: Some(identity),
        configuration: Some(configuration),
        ..GroupAppend::empty(group)
    };
    let (reply, created) = oneshot::channel();
    let create = CreateGroup { append, reply };
    let message = CreateAndStart { create, cell, asked_by: AskedBy::Registry };
    let supervisor = parts.supervisor().ok_or("the node is stopping")?;
    if offer(&supervisor, ActorKind::Supervisor, message) != Offer::Queued {
        return Err("the node is busy".into());
    }
    match timeout(ANSWER_MAX, created).await {
        Ok(Ok(Ok(()))) => Ok(()),
        Ok(Ok(Err(error))) => Err(error.to_string()),
        _ => Err("the log writer does not answer".into()),
    }
}
