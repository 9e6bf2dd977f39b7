//! Nodes and keyspaces of the running cluster, over HTTP. Any node answers.
//!
//! | path | role | |
//! |---|---|---|
//! | `GET /cluster` | read | a [`ClusterView`]; 503 if no quorum confirms it, unless `?stale=true` is given |
//! | `GET /cluster/check` | read | see [`crate::admin::cluster_check`] |
//! | `POST /cluster/changes` | operate | a [`ClusterChange`], with the options of a [`ChangeRequest`] |
//! | `POST /cluster/removals` | destroy | a [`ClusterRemoval`], likewise |
//! | `POST /cluster/raise-version` | destroy | [`polyraft::Upgrade::raise_version`] |
//! | `POST /cluster/skips/GROUP/ENTRY/COMMAND` | destroy | [`Node::skip_command`]; the numbers are in the path, so the audit line has them |
//!
//! Changes are answered once they are decided; `GET /cluster` tells how far they are carried out. 409: the change
//! breaks a rule or puts groups at risk, which the answer names. 400: an option does not go with the change, or is in the URL. 503: the
//! registry does not answer; to ask again is safe.

use std::collections::{BTreeMap, BTreeSet};

use axum::extract::{Path, Query, RawQuery, State};
use axum::http::StatusCode;
use axum::routing::{get, post};
use axum::{Extension, Json, Router};
use polyraft::{
    Change, ClusterHealth, GroupId, LogIndex, Node, NodeId, NodeState, PartitionName, Placement,
    REGISTRY_GROUP, Registry, RegistryError, RegistryRefusal, ReplicaError, Risk,
};
use serde::Deserialize;

use crate::access::{Access, AccessRole, with_audited_bodies};
use crate::admin::cluster_check;
use crate::cluster::change_refusal;
use crate::cluster::change_request::{ChangeOptions, ChangeRequest};
use crate::cluster::cluster_report::{ClusterChange, ClusterRemoval};
use crate::cluster::cluster_view::{ClusterView, HealthView, out_of_service};
use crate::cluster::keyspace_name;
use crate::cluster::peer_address;
use crate::cluster::wording;
use crate::kinds::Kinds;

/// For the move of a keyspace whose nodes the cluster has chosen so far.
const PINS: &str =
    "warning: this pins it: it keeps no learners, and the balancer neither moves nor repairs it\n";

pub(crate) type Answer = (StatusCode, String);
/// What was done, or why not.
pub(super) type Outcome = Result<String, Answer>;

pub(crate) fn routes(node: Node, kinds: Kinds, access: &Access) -> Router {
    let read = Router::new()
        .route("/cluster", get(view))
        .route("/cluster/check", get(cluster_check::check))
        .with_state(node.clone());
    let change = Router::new().route("/cluster/changes", post(change)).with_state(node.clone());
    let remove = Router::new()
        .route("/cluster/removals", post(remove))
        .route("/cluster/raise-version", post(raise_version))
        .route("/cluster/skips/{group}/{entry}/{command}", post(skip))
        .with_state(node);
    access
        .guard(AccessRole::Read, read)
        .merge(access.guard(AccessRole::Operate, with_audited_bodies(change)))
        .merge(access.guard(AccessRole::Destroy, with_audited_bodies(remove)))
        .layer(Extension(kinds))
}

#[derive(Deserialize)]
struct ViewQuery {
    /// Whether the caller looks at the view's age. Callers that do not know of it take every answer as current.
    #[serde(default)]
    stale: bool,
}

async fn view(
    State(node): State<Node>,
    Extension(kinds): Extension<Kinds>,
    Query(query): Query<ViewQuery>,
) -> Result<Json<ClusterView>, Answer> {
    let view = ClusterView { kinds, ..ClusterView::of(&node).await };
    match view.health.as_ref().and_then(HealthView::staleness) {
        Some(why) if !query.stale => Err((StatusCode::SERVICE_UNAVAILABLE, why + "\n")),
        _ => Ok(Json(view)),
    }
}

async fn change(
    State(node): State<Node>,
    query: RawQuery,
    Json(ChangeRequest { change, options }): Json<ChangeRequest<ClusterChange>>,
) -> Outcome {
    refuse_query(query)?;
    in_service(&node)?;
    match change {
        ClusterChange::MoveKeyspace { name, nodes } => {
            move_keyspace(&node, &name, &nodes, options).await
        }
        _ if !options.is_plain() => Err(bad_request("only move_keyspace takes options")),
        ClusterChange::AddNode { node: id, address } => add_node(&node, id, &address).await,
        ClusterChange::DrainNode { node: id, is_draining } => {
            decided(&node, "", node.drain_node(NodeId::new(id), is_draining).await).await?;
            let what = if is_draining { "transfers its leaderships" } else { "may lead again" };
            Ok(format!("node {id} {what}\n"))
        }
        ClusterChange::CreateKeyspace { name, nodes } => {
            keyspace_name::check(&name).map_err(conflict)?;
            let created = node.add_group(&name, nodes.into_iter().map(NodeId::new)).await;
            let group = decided(&node, &about(&name), created).await?;
            Ok(format!("keyspace {name:?} is group {group}\n"))
        }
        ClusterChange::CreateKeyspaces { names, nodes } => create_all(&node, names, &nodes).await,
    }
}

async fn remove(
    State(node): State<Node>,
    Extension(kinds): Extension<Kinds>,
    query: RawQuery,
    Json(ChangeRequest { change, options }): Json<ChangeRequest<ClusterRemoval>>,
) -> Outcome {
    refuse_query(query)?;
    match change {
        ClusterRemoval::Node { node: id, is_dead } => {
            remove_node(&node, NodeId::new(id), is_dead, options).await
        }
        ClusterRemoval::Keyspace { name }
            if !kinds.is_keyspace(&name) && !lacks_topic(&node, &name) =>
        {
            Err(conflict(format!("{name:?} is not a keyspace: its kind is {}", kinds.of(&name))))
        }
        ClusterRemoval::Keyspace { name } => remove_keyspace(&node, &name, options).await,
    }
}

async fn skip(
    State(node): State<Node>,
    Path((group, index, sub_index)): Path<(u64, u64, u32)>,
    query: RawQuery,
    body: String,
) -> Outcome {
    refuse_options("a skip", query, &body)?;
    in_service(&node)?;
    let about = format!("group {group}, entry {index}, command {sub_index}");
    match node.skip_command(GroupId::new(group), LogIndex::new(index), sub_index).await {
        Ok(()) => Ok(format!("{about} is skipped: the replicas resume\n")),
        Err(ReplicaError::Registry(error)) if change_refusal::is_passing(&error) => {
            Err((StatusCode::SERVICE_UNAVAILABLE, format!("{about}: {error}\n")))
        }
        Err(error) => Err(conflict(format!("{about}: {error}"))),
    }
}

async fn raise_version(State(node): State<Node>, query: RawQuery, body: String) -> Outcome {
    refuse_options("a raise of the version", query, &body)?;
    in_service(&node)?;
    let version = decided(&node, "", node.upgrade().raise_version().await).await?;
    Ok(format!("the cluster version is {version}, the newest that node {} supports\n", node.id()))
}

/// A call that cannot be undone must not ignore an option, such as a dry run.
fn refuse_options(call: &str, RawQuery(query): RawQuery, body: &str) -> Result<(), Answer> {
    if query.is_some() || !matches!(body.trim(), "" | "{}") {
        return Err(bad_request(&format!("{call} takes no options, and has no dry run")));
    }
    Ok(())
}

/// `?dry_run=true` must not be taken for the real change.
pub(super) fn refuse_query(RawQuery(query): RawQuery) -> Result<(), Answer> {
    match query.filter(|query| !query.is_empty()) {
        Some(query) => {
            Err(bad_request(&format!("{query:?}: options go into the body, not the URL")))
        }
        None => Ok(()),
    }
}

async fn add_node(node: &Node, id: u64, address: &str) -> Outcome {
    let members: BTreeMap<NodeId, String> = match registry(node).await? {
        Some(registry) => {
            let kept = registry.nodes().iter().filter(|(_, n)| n.state != NodeState::Removed);
            kept.map(|(id, record)| (*id, record.address.clone())).collect()
        }
        None => {
            let listed = node.config().cluster().nodes().iter();
            listed.filter_map(|peer| Some((peer.node, node.address_of(peer.node)?))).collect()
        }
    };
    let before = members.get(&NodeId::new(id)).cloned();
    if let Some((other, spelled)) = peer_address::holder(members, NodeId::new(id), address).await {
        return Err(conflict(format!("{address}: node {other} has this address, as {spelled}")));
    }
    decided(node, "", node.add_node(NodeId::new(id), address).await).await?;
    let done = match before.filter(|before| before != address && !before.is_empty()) {
        Some(before) => {
            format!("node {id} exists: its address changes from {before} to {address}\n")
        }
        None => format!("node {id} at {address} may join\n"),
    };
    let health = ClusterView::of(node).await.health.unwrap_or_default();
    Ok(done + &health.bootstrap_warnings())
}

/// Answers with the first refusal, if there is one; the others are created all the same. One bad name creates none.
async fn create_all(node: &Node, mut names: Vec<String>, nodes: &[u64]) -> Outcome {
    let mut distinct = BTreeSet::new();
    names.retain(|name| distinct.insert(name.clone()));
    names.iter().try_for_each(|name| keyspace_name::check(name)).map_err(conflict)?;
    let nodes: Vec<_> = nodes.iter().copied().map(NodeId::new).collect();
    let outcomes = node.add_groups(names.iter().map(|name| (name.clone(), nodes.clone()))).await;
    for (name, outcome) in names.iter().zip(outcomes) {
        if !matches!(outcome, Err(RegistryError::Refused(RegistryRefusal::NameTaken(_)))) {
            decided(node, &about(name), outcome).await?;
        }
    }
    Ok(format!("{} keyspaces exist\n", names.len()))
}

async fn move_keyspace(node: &Node, name: &str, nodes: &[u64], options: ChangeOptions) -> Outcome {
    let group = group_of(node, name).await?;
    let group = group.ok_or_else(|| conflict(format!("there is no keyspace {name:?}")))?;
    if is_cancel(options)? {
        decided(node, &about(name), node.cancel_move(group).await).await?;
        return Ok(format!("the move of keyspace {name:?} is cancelled\n"));
    }
    let (placement, to) = match nodes {
        [] => (Placement::Everywhere, "every node".to_owned()),
        _ => (
            Placement::Nodes(nodes.iter().copied().map(NodeId::new).collect()),
            wording::nodes(nodes),
        ),
    };
    let pins = node.metadata().spread(group).map_or("", |_| PINS);
    let accepted = checked(node, Change::MoveGroup { group, placement }, options).await;
    let accepted = accepting(node, &decided(node, &about(name), accepted).await?) + pins;
    Ok(match options.dry_run {
        true => format!("keyspace {name:?} would move to {to}\n{accepted}"),
        false => format!("keyspace {name:?} moves\n{accepted}"),
    })
}

async fn remove_node(node: &Node, id: NodeId, is_dead: bool, options: ChangeOptions) -> Outcome {
    let removed = || Ok(format!("node {id} is removed already\n"));
    if id == node.id() && node.is_removed() && !options.cancel {
        return removed();
    }
    in_service(node)?;
    if is_cancel(options)? {
        decided(node, "", node.cancel_removal(id).await).await?;
        return Ok(format!("node {id} stays\n"));
    }
    let before = registry(node).await?;
    let state = before.as_ref().and_then(|registry| Some(registry.nodes().get(&id)?.state));
    if state == Some(NodeState::Removed) {
        return removed();
    }
    let removal = Change::RemoveNode { node: id, is_dead };
    let names_it =
        |placement: &Placement| matches!(placement, Placement::Nodes(on) if on.contains(&id));
    // Before the change: a node that removes itself may see nobody afterwards.
    let before = match before.filter(|all| all.groups().values().any(|g| names_it(&g.placement))) {
        Some(registry) => Some((registry, node.health().await)),
        None => None,
    };
    let risks = decided(node, "", checked(node, removal.clone(), options).await).await?;
    let shrunk =
        before.map(|(registry, health)| shrunk(&registry, &health, removal, !risks.is_empty()));
    let accepted = accepting(node, &risks) + &shrunk.unwrap_or_default();
    Ok(match (options.dry_run, is_dead) {
        (true, true) => {
            format!("node {id} would leave for good, and its data be given up\n{accepted}")
        }
        (true, false) => format!("node {id} would leave for good\n{accepted}"),
        (false, _) => format!("node {id} leaves\n{accepted}"),
    })
}

/// The cluster version from which a group remembers how many voters it has asked for.
const WITH_VOTERS_ASKED: u32 = 13;

/// A warning about the keyspaces on named nodes that a removal leaves with fewer replicas, if there are any.
fn shrunk(before: &Registry, health: &ClusterHealth, removal: Change, is_forced: bool) -> String {
    let mut after = before.clone();
    // A refusal leaves it as it is.
    let _ = after.apply(health.command(before, removal, is_forced));
    let lines =
        before.groups().iter().filter(|(_, group)| !group.is_removed).filter_map(|(id, group)| {
            let (Placement::Nodes(old), Placement::Nodes(new)) =
                (&group.placement, &after.groups().get(id)?.placement)
            else {
                return None;
            };
            let kept: Vec<_> = new.iter().map(|node| node.get()).collect();
            let (label, on, had) =
                (wording::label_in(before, *id)?, wording::nodes(&kept), old.len());
            (new.len() < had).then(|| format!("{label}: {} of {had} replicas, on {on}", kept.len()))
        });
    let cure = match before.version() >= WITH_VOTERS_ASKED {
        true => "add a node",
        false => "add a node and move them there",
    };
    match wording::lines(lines).as_str() {
        "" => String::new(),
        lines => format!(
            "warning: no spare node takes its place, so these keep fewer replicas until you {cure}:\n{lines}"
        ),
    }
}

fn lacks_topic(node: &Node, name: &str) -> bool {
    let registry = node.metadata();
    registry.partitions_without_topic().any(|group| registry.groups()[&group].name == name)
}

/// A keyspace that is gone is no error: the request may be a repetition.
async fn remove_keyspace(node: &Node, name: &str, options: ChangeOptions) -> Outcome {
    if !(ChangeOptions { dry_run: false, ..options }).is_plain() {
        return Err(bad_request("the removal of a keyspace takes no option but dry_run"));
    }
    in_service(node)?;
    let Some(group) = group_of(node, name).await? else {
        return Ok(format!("there is no keyspace {name:?}: nothing to delete\n"));
    };
    if options.dry_run && PartitionName::parse(name).is_some() && !lacks_topic(node, name) {
        return decided(node, &about(name), Err(RegistryRefusal::Partition(group).into())).await;
    }
    if options.dry_run {
        return Ok(format!("keyspace {name:?} would be deleted, with all that it holds\n"));
    }
    match node.remove_group(group).await {
        Err(RegistryError::Refused(RegistryRefusal::UnknownGroup(_))) => {}
        outcome => decided(node, &about(name), outcome).await?,
    }
    Ok(format!("keyspace {name:?} is deleted\n"))
}

/// Makes or tries a change, unless it has a risk that is not accepted. Returns the accepted ones.
async fn checked(
    node: &Node,
    change: Change,
    options: ChangeOptions,
) -> Result<Vec<Risk>, RegistryError> {
    let risks = match options.dry_run {
        true => node.risks_of(&change).await?,
        false => match node.change(change.clone()).await {
            Err(RegistryError::AtRisk(risks)) => risks,
            outcome => return outcome.map(|()| Vec::new()),
        },
    };
    let (accepted, open): (Vec<_>, Vec<_>) = risks.into_iter().partition(|r| options.accepts(r));
    if !open.is_empty() {
        return Err(RegistryError::AtRisk(open));
    }
    if !options.dry_run {
        node.force_change(change).await?;
    }
    Ok(accepted)
}

fn accepting(node: &Node, risks: &[Risk]) -> String {
    let label_of = |id| wording::label_in(&node.metadata(), id);
    match risks {
        [] => String::new(),
        _ => format!("accepted:\n{}", change_refusal::listed(risks, label_of)),
    }
}

fn is_cancel(options: ChangeOptions) -> Result<bool, Answer> {
    match options.cancel && !(ChangeOptions { cancel: false, ..options }).is_plain() {
        true => Err(bad_request("cancel goes with no other option")),
        false => Ok(options.cancel),
    }
}

/// A node that is out of service will never reach the registry.
pub(super) fn in_service(node: &Node) -> Result<(), Answer> {
    out_of_service(node).map_or(Ok(()), |why| Err(conflict(format!("{why}: ask another node"))))
}

async fn registry(node: &Node) -> Result<Option<Registry>, Answer> {
    decided(node, "", node.registry().await).await
}

async fn group_of(node: &Node, name: &str) -> Result<Option<GroupId>, Answer> {
    Ok(match registry(node).await? {
        Some(registry) => registry.group_named(name).filter(|id| *id != REGISTRY_GROUP),
        None => node.group(name).map(|group| group.id()),
    })
}

/// What begins a refusal that concerns one keyspace.
pub(super) fn about(name: &str) -> String {
    format!("keyspace {name:?}: ")
}

/// What the registry has decided; its error as an answer that begins with `about`.
pub(super) async fn decided<T>(
    node: &Node,
    about: &str,
    result: Result<T, RegistryError>,
) -> Result<T, Answer> {
    let error = match result {
        Ok(value) => return Ok(value),
        Err(error) => error,
    };
    let why = format!("{about}{}", change_refusal::explain(node, &error).await);
    Err(match &error {
        RegistryError::AtRisk(risks) => conflict(why + "\n" + &change_refusal::way_past(risks)),
        _ if change_refusal::is_passing(&error) => (StatusCode::SERVICE_UNAVAILABLE, why + "\n"),
        _ => conflict(why),
    })
}

pub(super) fn conflict(why: impl std::fmt::Display) -> Answer {
    (StatusCode::CONFLICT, format!("{why}\n"))
}

pub(super) fn bad_request(rule: &str) -> Answer {
    (StatusCode::BAD_REQUEST, format!("{rule}\n"))
}
