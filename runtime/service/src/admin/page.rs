//! The console's page, which changes nothing. Its files are joined as they are, without a build step.
//!
//! | path | answers |
//! |---|---|
//! | `/` | the page: one answer that needs nothing else, readable without a token because it holds no data |
//! | `/summary` | this node, as JSON: see [`crate::admin::summary`]; with the cluster's `health` and `placement`, and why the node is `fenced` |
//! | `/events?after=SEQ` | rows of the event log after a number, ascending: see [`crate::admin::event_log`] |
//!
//! ```text
//! browser ─GET /→ the page ─every second→ /console/VIEW, and for this node's view /summary
//! ```
//!
//! Promise: the page runs only the script that it came with, talks only to the address that it came
//! from, and cannot be framed. What the node says gets onto it as text, never as markup. A token that it
//! is given stays in its memory.
//! Not here: who may ask ([`crate::access`]), and the views of the cluster ([`crate::admin::console`]).

use axum::extract::{Query, State};
use axum::http::header;
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use axum::{Json, Router};
use polyraft::Node;
use serde::{Deserialize, Serialize};

use crate::admin::Admin;
use crate::admin::event_log::Event;
use crate::admin::health_summary::HealthSummary;
use crate::admin::summary::Summary;
use crate::cluster::balance_view::{BalanceView, VERSION_WITH_BALANCING};
use crate::cluster::group_state::Conditions;

const PAGE: &str = concat!(
    "<!doctype html>\n<html lang=\"en\">\n<head>\n",
    include_str!("page/head.html"),
    "<style nonce=\"{nonce}\">\n",
    include_str!("page/style.css"),
    "</style>\n</head>\n<body>\n",
    include_str!("page/body.html"),
    "<script nonce=\"{nonce}\">\n",
    include_str!("page/elements.js"),
    include_str!("page/lists.js"),
    include_str!("page/overview.js"),
    include_str!("page/node.js"),
    include_str!("page/main.js"),
    "</script>\n</body>\n</html>\n",
);
/// What stands in the page for the nonce of one answer.
const NONCE: &str = "{nonce}";
/// Rows in one answer.
const EVENTS_MAX: usize = 200;
/// Groups that are named as under-replicated or moving.
const GROUPS_LISTED_MAX: usize = 5;

/// The page itself.
pub(crate) fn open_routes() -> Router<Admin> {
    Router::new().route("/", get(page))
}

/// What it shows.
pub(crate) fn read_routes() -> Router<Admin> {
    Router::new().route("/summary", get(summary)).route("/events", get(events))
}

async fn page() -> Response {
    // What was not there when the page was written cannot know it.
    let nonce = format!("{:032x}", rand::random::<u128>());
    let headers = [
        (header::CONTENT_TYPE, "text/html; charset=utf-8".to_owned()),
        (header::CONTENT_SECURITY_POLICY, policy(&nonce)),
        (header::CACHE_CONTROL, "no-store".to_owned()),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff".to_owned()),
        (header::REFERRER_POLICY, "no-referrer".to_owned()),
    ];
    (headers, PAGE.replace(NONCE, &nonce)).into_response()
}

fn policy(nonce: &str) -> String {
    format!(
        "default-src 'none'; script-src 'nonce-{nonce}'; style-src 'nonce-{nonce}'; \
         connect-src 'self'; img-src data:; base-uri 'none'; form-action 'none'; \
         frame-ancestors 'none'"
    )
}

/// The answer of `/summary`.
#[derive(Serialize)]
struct Shown {
    #[serde(flatten)]
    summary: Summary,
    /// None until the node's first survey has ended.
    health: Option<HealthSummary>,
    /// None until the cluster has labels and reports of leaders.
    placement: Option<BalanceView>,
    fenced: Option<String>,
}

async fn summary(State(admin): State<Admin>) -> Json<Shown> {
    let Admin { node, metrics, groups_expected, summary, .. } = &admin;
    let placement = placement(node.clone()).await;
    Json(Shown {
        placement,
        summary: summary.look(node, metrics, *groups_expected),
        health: node.last_health().as_deref().map(|health| HealthSummary::of(node, health)),
        fenced: node.fenced(),
    })
}

/// Made on request from the node's memory, so it costs nothing while nobody looks. No quorum confirms it.
async fn placement(node: Node) -> Option<BalanceView> {
    let registry = Some(node.metadata()).filter(|it| it.version() >= VERSION_WITH_BALANCING)?;
    let conditions = Conditions::of(&node, &registry, false);
    let view = move || BalanceView::of(&node, &registry, conditions, None, GROUPS_LISTED_MAX);
    tokio::task::spawn_blocking(view).await.ok()
}

#[derive(Deserialize)]
struct After {
    #[serde(default)]
    after: u64,
}

async fn events(
    State(admin): State<Admin>,
    Query(After { after }): Query<After>,
) -> Json<Vec<Event>> {
    Json(admin.summary.events().after(after, EVENTS_MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Goal: the page works under its own policy, with nothing from elsewhere. Method: look for what
    /// the policy would block, and for ways from text to markup.
    #[test]
    fn the_page_needs_nothing_else_and_makes_no_markup_of_text() {
        for tag in ["<script", "<style"] {
            let tags: Vec<_> = PAGE.split(tag).skip(1).collect();
            assert_eq!(tags.len(), 1, "{tag}");
            assert!(tags[0].starts_with(" nonce=\"{nonce}\">"), "{tag}");
        }
        let forbidden = [
            "http://",
            "https://",
            "src=",
            "style=\"",
            "onclick=",
            "innerHTML",
            "outerHTML",
            "insertAdjacentHTML",
            "document.write",
            "eval(",
            "localStorage",
            "sessionStorage",
            "method:",
        ];
        for word in forbidden {
            assert!(!PAGE.contains(word), "{word}");
        }
        assert!(PAGE.len() < 64 << 10, "{} bytes", PAGE.len());
    }

    #[test]
    fn the_policy_lets_one_script_run_and_nothing_in_from_elsewhere() {
        let policy = policy("abc");
        assert!(policy.starts_with("default-src 'none'; script-src 'nonce-abc'; "), "{policy}");
        assert!(!policy.contains("unsafe") && !policy.contains('*'), "{policy}");
    }
}
