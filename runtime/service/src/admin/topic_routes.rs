//! Topics over HTTP. Any node answers, with the statuses of [`super::cluster_routes`].
//!
//! | path | role | |
//! |---|---|---|
//! | `GET /topics?after=NAME` | read | a [`TopicList`] |
//! | `GET /topics/NAME?from=0&limit=10&lag=true` | read | a [`TopicView`] |
//! | `GET /topics/NAME/removal-check?accept_data_loss=true` | read | `{}`, or 409 if a removal would be refused |
//! | `POST /topics/NAME/changes` | operate | a [`TopicChange`]; with strict roles, settings and metadata need destroy |
//! | `POST /topics/NAME/removals` | destroy | `{}`, or `{"epoch":7}` |
//!
//! The name is in the path, so that the audit log has it.

use std::collections::BTreeSet;

use axum::extract::{Path, Query, RawQuery, State};
use axum::http::{HeaderMap, StatusCode};
use axum::routing::{get, post};
use axum::{Extension, Json, Router};
use polyraft::{LeaderError, Node, NodeId, PartitionSpec, Registry, Topic, TopicConfig, TopicSpec};
use serde::Deserialize;

use crate::access::{Access, AccessRole, with_audited_bodies};
use crate::admin::cluster_routes::{Answer, Outcome, bad_request, conflict, refuse_query};
use crate::admin::metadata::{changed, current, viewed};
use crate::cluster::group_state::ROWS_MAX;
use crate::cluster::topic_request::{Pin, TopicChange};
use crate::cluster::topic_view::{TopicList, TopicView};
use crate::kinds::{KEYSPACE, Kinds, TopicAction};

/// Most partitions whose leaders one request asks for their lag.
const LAG_ROWS_MAX: usize = 100;
/// Of a change that names no epoch, while others change the same topic.
const ATTEMPTS_MAX: u32 = 16;

pub(crate) fn routes(node: Node, kinds: Kinds, access: &Access) -> Router {
    let read = Router::new()
        .route("/topics", get(list))
        .route("/topics/{name}", get(describe))
        .route("/topics/{name}/removal-check", get(check_removal));
    let change = Router::new().route("/topics/{name}/changes", post(change));
    let remove = Router::new().route("/topics/{name}/removals", post(remove));
    access
        .guard(AccessRole::Read, read)
        .merge(access.guard(AccessRole::Operate, with_audited_bodies(change)))
        .merge(access.guard(AccessRole::Destroy, with_audited_bodies(remove)))
        .layer(Extension(kinds))
        .layer(Extension(access.clone()))
        .with_state(node)
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct ListQuery {
    after: String,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct DescribeQuery {
    from: u32,
    limit: Option<usize>,
    lag: bool,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Removal {
    epoch: Option<u64>,
    #[serde(default)]
    accept_data_loss: bool,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct RemovalQuery {
    accept_data_loss: bool,
}

async fn list(
    State(node): State<Node>,
    Query(ListQuery { after }): Query<ListQuery>,
) -> Result<Json<TopicList>, Answer> {
    let list = viewed(&node, move |node, registry, conditions| {
        if !conditions.is_confirmed && registry.revision() == 0 {
            let why = "the topics are unknown here: no quorum of the registry has answered since this node's start\n";
            return Err((StatusCode::SERVICE_UNAVAILABLE, why.to_owned()));
        }
        Ok(TopicList::of(node, registry, conditions, &after))
    });
    list.await.map(Json)
}

async fn describe(
    State(node): State<Node>,
    Path(name): Path<String>,
    Query(DescribeQuery { from, limit, lag }): Query<DescribeQuery>,
) -> Result<Json<TopicView>, Answer> {
    let max = if lag { LAG_ROWS_MAX } else { ROWS_MAX };
    let limit = limit.unwrap_or(max);
    if limit > max {
        return Err(bad_request(&format!("limit = {limit}: must be at most {max}")));
    }
    let view = viewed(&node, move |node, registry, conditions| {
        if !conditions.is_confirmed && registry.topic(&name).is_none() {
            let why =
                format!("topic {name:?} is unknown here, and no quorum of the registry answers\n");
            return Err((StatusCode::SERVICE_UNAVAILABLE, why));
        }
        Ok(TopicView::of(node, registry, conditions, find(registry, &name, None)?, (from, limit)))
    });
    let mut view = view.await?;
    if lag {
        view.add_lag(&node).await;
    }
    Ok(Json(view))
}

async fn change(
    State(node): State<Node>,
    Extension(kinds): Extension<Kinds>,
    Extension(access): Extension<Access>,
    Path(name): Path<String>,
    headers: HeaderMap,
    query: RawQuery,
    Json(change): Json<TopicChange>,
) -> Outcome {
    refuse_query(query)?;
    let may_erase = access.has_role_for_data(&headers);
    let takes_any_epoch = matches!(
        change,
        TopicChange::Alter { epoch: None, .. } | TopicChange::AddPartitions { epoch: None, .. }
    );
    let (epoch, mut attempts) = (|registry: &Registry| registry.topic(&name).map(Topic::epoch), 0);
    loop {
        let registry = current(&node).await?;
        let outcome = attempt(&node, &kinds, &registry, &name, change.clone(), may_erase).await;
        let was_overtaken = matches!(outcome, Err((StatusCode::CONFLICT, _)))
            && epoch(&registry) != epoch(&node.metadata());
        attempts += 1;
        if !(takes_any_epoch && was_overtaken) || attempts == ATTEMPTS_MAX {
            return outcome;
        }
    }
}

async fn attempt(
    node: &Node,
    kinds: &Kinds,
    registry: &Registry,
    name: &str,
    change: TopicChange,
    may_erase: bool,
) -> Outcome {
    let topic = match change {
        TopicChange::Create { kind, partitions, pins, config } => {
            let kind = served(kinds, kind)?;
            let config = config.apply(TopicConfig::default()).map_err(conflict)?;
            kinds.check(&kind, registry, TopicAction::Create(&config)).map_err(conflict)?;
            kinds.check_name(name).map_err(conflict)?;
            let spec = TopicSpec::new(name, kind).partitions(partitions);
            changed(node, "", node.create_topic(completed(spec, config, pins)).await).await?
        }
        TopicChange::Alter { epoch, config } => {
            let topic = find(registry, name, epoch)?;
            let has_voters = config.spread.voters.is_some();
            let mut config = config.apply(topic.config().clone()).map_err(conflict)?;
            if !may_erase {
                refuse_other_settings(topic.config(), &config)?;
            }
            if has_voters {
                config.keep_voters(name);
            }
            kinds.check(topic.kind(), registry, TopicAction::Alter(&config)).map_err(conflict)?;
            changed(node, "", node.alter_topic(topic.id(), topic.epoch(), config).await).await?
        }
        TopicChange::AddPartitions { epoch, total, pins } => {
            let topic = find(registry, name, epoch)?;
            kinds.check(topic.kind(), registry, TopicAction::Grow).map_err(conflict)?;
            grow(node, topic, total, pins).await?
        }
        TopicChange::MoveLeader { partition, to } => {
            return move_leader(node, registry, name, partition, to.map(NodeId::new)).await;
        }
    };
    let (name, partitions, epoch) = (topic.name(), topic.partitions(), topic.epoch());
    Ok(format!("topic {name:?} has {partitions} partitions, at epoch {epoch}\n"))
}

/// Only its service knows which of a topic's settings can erase data.
fn refuse_other_settings(old: &TopicConfig, new: &TopicConfig) -> Result<(), Answer> {
    if old.settings == new.settings && old.metadata == new.metadata {
        return Ok(());
    }
    let why = "a topic's settings and metadata can erase its data: with server.admin_roles.strict they need the destroy role\n";
    Err((StatusCode::FORBIDDEN, why.to_owned()))
}

/// A topic that is gone is no error: the request may be a repetition.
async fn remove(
    State(node): State<Node>,
    Extension(kinds): Extension<Kinds>,
    Path(name): Path<String>,
    query: RawQuery,
    Json(Removal { epoch, accept_data_loss }): Json<Removal>,
) -> Outcome {
    refuse_query(query)?;
    let registry = current(&node).await?;
    let Some(topic) = registry.topic(&name) else {
        return Ok(format!("there is no topic {name:?}: nothing to delete\n"));
    };
    kinds.check(topic.kind(), &registry, deletion(&name, accept_data_loss)).map_err(conflict)?;
    changed(&node, "", node.delete_topic(topic.id(), epoch.unwrap_or(topic.epoch())).await).await?;
    Ok(format!("topic {name:?} is deleted\n"))
}

async fn check_removal(
    State(node): State<Node>,
    Extension(kinds): Extension<Kinds>,
    Path(name): Path<String>,
    Query(RemovalQuery { accept_data_loss }): Query<RemovalQuery>,
) -> Result<Json<serde_json::Value>, Answer> {
    let registry = current(&node).await?;
    let kind = find(&registry, &name, None)?.kind();
    kinds.check(kind, &registry, deletion(&name, accept_data_loss)).map_err(conflict)?;
    Ok(Json(serde_json::json!({})))
}

fn deletion(name: &str, accept_data_loss: bool) -> TopicAction<'static> {
    let is_forced = accept_data_loss && name.starts_with("__");
    if is_forced { TopicAction::ForceDelete } else { TopicAction::Delete }
}

fn find<'a>(registry: &'a Registry, name: &str, epoch: Option<u64>) -> Result<&'a Topic, Answer> {
    let topic =
        registry.topic(name).ok_or_else(|| conflict(format!("there is no topic {name:?}")))?;
    registry.topic_at(topic.id(), epoch.unwrap_or(topic.epoch())).map_err(conflict)
}

/// Refuses a kind without a service. The default is `keyspace`, or the only kind of a program that has no keyspaces.
fn served(kinds: &Kinds, kind: Option<String>) -> Result<String, Answer> {
    let known = kinds.all();
    let default = if let [only] = known[..] { only } else { KEYSPACE };
    let kind = kind.unwrap_or_else(|| default.to_owned());
    match known.contains(&kind.as_str()) {
        true => Ok(kind),
        false => Err(conflict(format!("kind {kind:?} has no service; this server has {known:?}"))),
    }
}

fn completed(spec: TopicSpec, config: TopicConfig, pins: Vec<Pin>) -> TopicSpec {
    let spec = spec.spread(config.spread).metadata(config.metadata);
    let spec = config.min_in_sync.into_iter().fold(spec, TopicSpec::min_in_sync);
    let spec =
        config.settings.into_iter().fold(spec, |spec, (key, value)| spec.setting(key, value));
    pins.into_iter()
        .fold(spec, |spec, (index, on)| spec.pin(index, on.into_iter().map(NodeId::new)))
}

async fn grow(node: &Node, topic: &Topic, total: u32, pins: Vec<Pin>) -> Result<Topic, Answer> {
    let (before, new) = (topic.partitions(), topic.partitions()..total);
    if total < before || new.len() > ROWS_MAX {
        return Err(conflict(format!(
            "a total of {total} partitions: the topic has {before}, never shrinks, and grows by {ROWS_MAX} at most at once"
        )));
    }
    let pinned: BTreeSet<u32> = pins.iter().map(|(index, _)| *index).collect();
    if let Some(index) = pinned.iter().find(|index| !new.contains(*index)) {
        return Err(conflict(format!(
            "partition {index} cannot be pinned: it is not among the new ones, {new:?}"
        )));
    }
    if new.is_empty() {
        return Ok(topic.clone());
    }
    let mut added: Vec<PartitionSpec> =
        new.filter(|index| !pinned.contains(index)).map(Into::into).collect();
    for (index, nodes) in pins {
        added.push(PartitionSpec::on(index, nodes.into_iter().map(NodeId::new)));
    }
    changed(node, "", node.add_partitions(topic.id(), topic.epoch(), added).await).await
}

/// The transfer comes first, so that a refused one changes nothing.
async fn move_leader(
    node: &Node,
    registry: &Registry,
    name: &str,
    index: u32,
    to: Option<NodeId>,
) -> Outcome {
    let topic = find(registry, name, None)?;
    let about = format!("partition {index} of topic {name:?}: ");
    let unknown = || conflict(format!("{about}the last partition is {}", topic.partitions() - 1));
    let group = registry.partition(topic, index).ok_or_else(unknown)?;
    if let Some(to) = to {
        node.move_leader(group, to).await.map_err(|error| match error {
            LeaderError::NotInSync { .. } => conflict(format!("{about}{error}")),
            _ => (StatusCode::SERVICE_UNAVAILABLE, format!("{about}{error}\n")),
        })?;
    }
    changed(node, &about, node.set_preferred_leader(group, to).await).await?;
    Ok(match to {
        Some(to) => format!("{about}node {to} leads, and stays the preferred leader\n"),
        None => format!("{about}the balancer chooses the leader\n"),
    })
}
