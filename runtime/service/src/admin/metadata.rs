//! The cluster's metadata for the routes of topics and balancing.
//!
//! Promise: a view is made within seconds, with or without a quorum, and bootstraps no registry.

use std::sync::Arc;
use std::time::Duration;

use axum::http::StatusCode;
use polyraft::{MetadataError, Node, Registry};
use tokio::time::timeout;

use crate::admin::cluster_routes::{Answer, conflict, decided, in_service};
use crate::cluster::group_state::Conditions;

/// Longest that a view waits for a quorum.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(3);

/// Makes a view of the newest metadata. It may visit every group, so it does not run on the threads that serve clients.
pub(super) async fn viewed<T: Send + 'static>(
    node: &Node,
    view: impl FnOnce(&Node, &Registry, Conditions) -> Result<T, Answer> + Send + 'static,
) -> Result<T, Answer> {
    in_service(node)?;
    let confirmed = async {
        match node.has_registry() {
            true => node.read_metadata().await.ok(),
            false => node.registry().await.ok().map(|found| Arc::new(found.unwrap_or_default())),
        }
    };
    let confirmed = timeout(CONFIRM_TIMEOUT, confirmed).await.ok().flatten();
    let is_confirmed = confirmed.is_some();
    let (registry, node) = (confirmed.unwrap_or_else(|| node.metadata()), node.clone());
    let conditions = Conditions::of(&node, &registry, is_confirmed);
    let made = tokio::task::spawn_blocking(move || view(&node, &registry, conditions)).await;
    made.map_err(|error| (StatusCode::INTERNAL_SERVER_ERROR, format!("{error}\n")))?
}

/// The metadata that a change starts from.
pub(super) async fn current(node: &Node) -> Result<Arc<Registry>, Answer> {
    in_service(node)?;
    decided(node, "", node.read_metadata().await).await
}

/// The outcome of a change; its error as an answer that begins with `about`.
pub(super) async fn changed<T>(
    node: &Node,
    about: &str,
    result: Result<T, MetadataError>,
) -> Result<T, Answer> {
    match result {
        Err(MetadataError::Registry(error)) => decided(node, about, Err(error)).await,
        other => other.map_err(|error| conflict(format!("{about}{error}"))),
    }
}
