//! Console: the whole cluster as any node sees it, for [the page](super::page).
//!
//! ```text
//! survey, as for `cluster check` ─┐            ┌→ findings → verdict
//! each node's Report ─────────────┴→ Snapshot ─┴→ rows → searched, sorted, paged
//! ```
//!
//! | path | answers |
//! |---|---|
//! | `/console/overview` | the verdict, its findings, and totals |
//! | `/console/LIST?q=TEXT&sort=state&from=0` | 50 rows of `nodes`, `topics`, `partitions`, `keyspaces`, `consumers` or `moves`. `topic=NAME` selects one topic's partitions |
//!
//! The answers are for the page of the same release, and may change.
//!
//! Promise: all views show one snapshot, which is never healthy while `cluster check` fails. Snapshots are taken only while
//! somebody looks, and however many do, once in 2 s at most.

mod findings;
mod report;
mod rows;
mod snapshot;
#[cfg(test)]
mod tests;
mod views;

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::{Path, Query, State};
use axum::http::StatusCode;
use axum::routing::get;
use axum::{Json, Router};
use polyraft::Node;
use tokio::sync::{Notify, watch};
use tokio::time::{sleep, timeout};

pub(crate) use self::report::Reporters;
pub use self::report::{ConsumerGroup, Lag, Report};
use self::snapshot::{History, Snapshot};
use self::views::{ListQuery, View};
use crate::admin::cluster_routes::Answer;

/// Between two snapshots.
const INTERVAL: Duration = Duration::from_secs(2);
/// The same for each group, where that is longer.
const INTERVAL_PER_GROUP: Duration = Duration::from_micros(300);
/// Beyond the interval, a snapshot that nobody has asked for is dropped after this: a first look waits for a new one.
const UNWANTED_MAX: Duration = Duration::from_secs(1);
/// While the next is being taken, a snapshot is shown for this long beyond its interval. Then requests wait.
const OVERDUE_MAX: Duration = Duration::from_secs(6);
/// Longest such wait.
const WAIT_MAX: Duration = Duration::from_secs(9);

/// One node's console. Clones share it.
#[derive(Clone)]
pub(crate) struct Console {
    node: Node,
    latest: watch::Sender<Option<Arc<Snapshot>>>,
    is_wanted: Arc<Notify>,
}

impl Console {
    pub fn new(node: Node) -> Self {
        Self { node, latest: watch::Sender::default(), is_wanted: Arc::default() }
    }

    pub fn routes(self) -> Router {
        Router::new().route("/console/{view}", get(view)).with_state(self)
    }

    /// Takes the snapshots, and answers the consoles of all nodes.
    pub async fn run(self, reporters: Reporters) -> Infallible {
        tokio::select! {
            never = report::serve(self.node.clone(), reporters) => never,
            never = self.take_snapshots() => never,
        }
    }

    async fn take_snapshots(&self) -> Infallible {
        let mut history = History::default();
        loop {
            if timeout(UNWANTED_MAX, self.is_wanted.notified()).await.is_err() {
                self.latest.send_replace(None);
                self.is_wanted.notified().await;
            }
            let snapshot = Snapshot::take(&self.node, &mut history).await.map(Arc::new);
            let pause = snapshot.as_deref().map_or(INTERVAL, interval);
            self.latest.send_replace(snapshot);
            sleep(pause).await;
        }
    }

    async fn snapshot(&self) -> Option<Arc<Snapshot>> {
        let is_fresh = |latest: &Option<Arc<Snapshot>>| {
            latest.as_ref().is_some_and(|it| it.taken.elapsed() < interval(it) + OVERDUE_MAX)
        };
        self.is_wanted.notify_one();
        let mut latest = self.latest.subscribe();
        let fresh = timeout(WAIT_MAX, latest.wait_for(is_fresh)).await;
        fresh.ok()?.ok()?.clone()
    }
}

fn interval(snapshot: &Snapshot) -> Duration {
    let groups = snapshot.lists.partitions.len() + snapshot.lists.keyspaces.len();
    INTERVAL.max(INTERVAL_PER_GROUP.saturating_mul(groups.try_into().unwrap_or(u32::MAX)))
}

async fn view(
    State(console): State<Console>,
    Path(name): Path<String>,
    Query(query): Query<ListQuery>,
) -> Result<Json<View>, Answer> {
    let late = || {
        let why =
            format!("this node has not surveyed its cluster within {WAIT_MAX:?}: ask another\n");
        (StatusCode::SERVICE_UNAVAILABLE, why)
    };
    let snapshot = console.snapshot().await.ok_or_else(late)?;
    let view = tokio::task::spawn_blocking(move || View::of(&snapshot, &name, &query)).await;
    let view = view.map_err(|error| (StatusCode::INTERNAL_SERVER_ERROR, format!("{error}\n")))?;
    view.map(Json).map_err(|why| (StatusCode::NOT_FOUND, why))
}
