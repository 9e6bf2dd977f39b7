//! Placement and balancing over HTTP. Any node answers, with the statuses of [`super::cluster_routes`].
//!
//! | path | role | |
//! |---|---|---|
//! | `GET /balance?group=ID` | read | a [`BalanceView`] of all groups, or of one |
//! | `GET /balance/plan` | read | a [`PlanView`] |
//! | `POST /balance/resume`, `pause`, `cancel` | operate | `{}` |
//! | `POST /cluster/spreads` | operate | a [`KeyspaceSpread`] |

use axum::extract::{Path, Query, RawQuery, State};
use axum::http::StatusCode;
use axum::routing::{get, post};
use axum::{Json, Router};
use polyraft::{GroupId, Node, REGISTRY_GROUP, Registry, Spread, TopicConfig};
use serde::Deserialize;

use crate::access::{Access, AccessRole, with_audited_bodies};
use crate::admin::cluster_routes::{
    Answer, Outcome, about, conflict, decided, in_service, refuse_query,
};
use crate::admin::metadata::{changed, current, viewed};
use crate::cluster::balance_view::{BalanceView, PlanView, VERSION_WITH_BALANCING};
use crate::cluster::keyspace_name;
use crate::cluster::topic_request::KeyspaceSpread;

/// Most groups that a view lists.
const GROUPS_LISTED_MAX: usize = 100;

pub(crate) fn routes(node: Node, access: &Access) -> Router {
    let read = Router::new().route("/balance", get(view)).route("/balance/plan", get(plan));
    let change = Router::new()
        .route("/balance/{action}", post(control))
        .route("/cluster/spreads", post(spread));
    access
        .guard(AccessRole::Read, read)
        .merge(access.guard(AccessRole::Operate, with_audited_bodies(change)))
        .with_state(node)
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ViewQuery {
    group: Option<u64>,
}

#[derive(Deserialize)]
#[serde(rename_all = "snake_case")]
enum Action {
    Resume,
    Pause,
    Cancel,
}

/// `{"dry_run":true}` must not be taken for the real change.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct NoOptions {}

async fn view(
    State(node): State<Node>,
    Query(ViewQuery { group }): Query<ViewQuery>,
) -> Result<Json<BalanceView>, Answer> {
    let view = viewed(&node, move |node, registry, conditions| {
        check_version(registry)?;
        Ok(BalanceView::of(node, registry, conditions, group, GROUPS_LISTED_MAX))
    });
    view.await.map(Json)
}

async fn plan(State(node): State<Node>) -> Result<Json<PlanView>, Answer> {
    viewed(&node, |_, registry, _| check_version(registry)).await?;
    let plan = decided(&node, "", node.plan_balance().await).await?;
    Ok(Json(PlanView::of(&node.metadata(), plan)))
}

fn check_version(registry: &Registry) -> Result<(), Answer> {
    let why = match registry.version() {
        0 => "this node has read no registry yet".to_owned(),
        VERSION_WITH_BALANCING.. => return Ok(()),
        older => format!("balancing needs cluster version {VERSION_WITH_BALANCING}, not {older}"),
    };
    Err((StatusCode::SERVICE_UNAVAILABLE, why + ": see `polyraft cluster status`\n"))
}

async fn control(
    State(node): State<Node>,
    Path(action): Path<Action>,
    query: RawQuery,
    _: Json<NoOptions>,
) -> Outcome {
    refuse_query(query)?;
    in_service(&node)?;
    let (outcome, state) = match action {
        Action::Resume => (node.resume_balancing().await, "runs"),
        Action::Pause => (node.pause_balancing().await, "is paused, and replaces no dead node"),
        Action::Cancel => (
            node.cancel_balancing().await,
            "takes its moves back; it is paused, and replaces no dead node",
        ),
    };
    changed(&node, "", outcome).await.map(|()| format!("the balancer {state}\n"))
}

async fn spread(
    State(node): State<Node>,
    query: RawQuery,
    Json(change): Json<KeyspaceSpread>,
) -> Outcome {
    refuse_query(query)?;
    in_service(&node)?;
    match change {
        KeyspaceSpread::CreateKeyspace { name, spread } => {
            keyspace_name::check(&name).map_err(conflict)?;
            let spread = spread.apply(TopicConfig::default().spread).map_err(conflict)?;
            let created = node.add_spread_group(name.clone(), spread).await;
            let group = changed(&node, &about(&name), created).await?;
            Ok(format!("keyspace {name:?} is group {group}\n"))
        }
        KeyspaceSpread::MoveKeyspace { name, spread } => {
            let registry = current(&node).await?;
            let group = registry.group_named(&name).filter(|id| *id != REGISTRY_GROUP);
            let group = group.ok_or_else(|| conflict(format!("there is no keyspace {name:?}")))?;
            let spread = spread.apply(spread_of(&registry, group)).map_err(conflict)?;
            changed(&node, &about(&name), node.spread_group(group, spread).await).await?;
            Ok(format!("the balancer chooses the nodes of keyspace {name:?}\n"))
        }
    }
}

/// A pinned group starts from its topic's spread, or else from its number of voters.
fn spread_of(registry: &Registry, group: GroupId) -> Spread {
    let of_topic = registry.partition_of(group).map(|(topic, _)| &topic.config().spread);
    let voters = registry.assignment(group).unwrap_or_default().voters.len();
    registry.spread(group).or(of_topic).cloned().unwrap_or_else(|| Spread::voters(voters as u8))
}
