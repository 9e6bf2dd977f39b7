//! Probes for supervisors and load balancers: `/livez`, `/readyz` and `/readyz/KIND`.
//!
//! `/readyz` stays at 200 in an outage of one service that all nodes have: the other services and the operator's commands must
//! still reach them. `/readyz/KIND` is for the clients of one service, and fails then.
//!
//! Promise: no probe waits for a group, a disk or a peer.

use std::time::Duration;

use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::routing::get;
use axum::{Extension, Router};
use polyraft::{Node, Outage, REGISTRY_GROUP};
use polyraft_api::report::readiness_of;

use super::Admin;
use super::cluster_routes::Answer;
use crate::kinds::Kinds;

/// A node whose threads have been silent for this long hangs.
pub(crate) const SILENCE_MAX: Duration = Duration::from_secs(15);

pub(super) fn routes(kinds: Kinds) -> Router<Admin> {
    Router::new()
        .route("/livez", get(livez))
        .route("/readyz", get(readyz))
        .route("/readyz/{kind}", get(readyz_for_kind).layer(Extension(kinds)))
}

async fn livez(State(admin): State<Admin>) -> Answer {
    // Not every failure asks for a restart: the process may hold the only copy of a deleted file.
    if admin.node.storage_failure().is_some()
        && let Ok(reason) = tokio::time::timeout(Duration::ZERO, admin.node.needs_restart()).await
    {
        return (StatusCode::SERVICE_UNAVAILABLE, format!("a store has failed: {reason}\n"));
    }
    liveness(admin.node.silent_for())
}

/// Whether a node is live, given how long its slowest thread has been silent. What a restart does not heal,
/// such as a lost quorum or a slow disk, is no part of it.
fn liveness(silent_for: Duration) -> Answer {
    if silent_for < SILENCE_MAX {
        return (StatusCode::OK, "ok\n".to_owned());
    }
    let reason = format!("a thread has not answered for {} s\n", silent_for.as_secs());
    (StatusCode::SERVICE_UNAVAILABLE, reason)
}

async fn readyz(State(admin): State<Admin>) -> Answer {
    readiness(&unready(&admin))
}

async fn readyz_for_kind(
    State(admin): State<Admin>,
    Extension(kinds): Extension<Kinds>,
    Path(kind): Path<String>,
) -> Answer {
    if !kinds.probed().contains(&kind.as_str()) {
        let known = kinds.probed().join(", ");
        return (
            StatusCode::NOT_FOUND,
            format!("kind {kind:?} is unknown: the kinds are {known}\n"),
        );
    }
    let mut reasons = unready(&admin);
    let refusal = match kinds.has_listener(&kind) {
        true => admin.node.fitness().refusal(&kind),
        false => Some(format!("this node has no listener for {kind:?}")),
    };
    // The node's own reasons have it if a peer does better.
    reasons.extend(refusal.filter(|why| !reasons.contains(why)));
    reasons.extend(outage_of_all(&admin.node, &kinds, &kind));
    readiness(&reasons)
}

fn unready(admin: &Admin) -> Vec<String> {
    readiness_of(&admin.node, admin.groups_expected).err().unwrap_or_default()
}

fn readiness(reasons: &[String]) -> Answer {
    match reasons {
        [] => (StatusCode::OK, "ok\n".to_owned()),
        _ => (StatusCode::SERVICE_UNAVAILABLE, reasons.join("\n") + "\n"),
    }
}

/// A line if there are groups of `kind`, and not one of them answers even reads.
fn outage_of_all(node: &Node, kinds: &Kinds, kind: &str) -> Option<String> {
    let (registry, mut first) = (node.metadata(), None);
    for (&group, record) in registry.groups() {
        if group == REGISTRY_GROUP || record.is_removed || kinds.of(&record.name) != kind {
            continue;
        }
        match node.fitness().outage(group)? {
            // Where this node's links are the cause, its own reasons say so.
            Outage::Unknown => return None,
            outage if outage.allows_reads() => return None,
            outage => first.get_or_insert((group, outage)),
        };
    }
    let (group, outage) = first?;
    let why = match registry.restored_from(group) {
        (_, Some(_)) => "its restore is unfinished".to_owned(),
        (_, None) => outage.to_string(),
    };
    Some(format!("no group of kind {kind:?} serves its clients; {}: {why}", registry.title(group)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_lives_until_a_thread_has_been_silent_for_too_long() {
        let just = SILENCE_MAX - Duration::from_millis(1);
        assert_eq!(liveness(just), (StatusCode::OK, "ok\n".to_owned()));
        let (code, reason) = liveness(SILENCE_MAX);
        assert_eq!(code, StatusCode::SERVICE_UNAVAILABLE);
        assert_eq!(reason, "a thread has not answered for 15 s\n");
    }
}
