//! Surveyor: checks the whole cluster every few seconds, for metrics and the status page.
//!
//! On a thread of its own: a survey of thousands of groups takes milliseconds, and may wait for peers that hang.

use std::sync::{Arc, Mutex, PoisonError};
use std::thread::JoinHandle;
use std::time::Duration;

use polyraft_actors::control::survey::survey;
use polyraft_actors::node::node_parts::NodeParts;
use polyraft_actors::runtime::gauge_share::GaugeShare;
use polyraft_core::cluster::health::ClusterHealth;
use tokio::sync::oneshot;
use tokio::time::sleep;

use crate::metrics::replication;

/// Between two surveys.
const INTERVAL: Duration = Duration::from_secs(5);
/// The same for each group, where that is longer: surveys then cost a fixed share of the time.
const INTERVAL_PER_GROUP: Duration = Duration::from_millis(3);
/// Before the first one, so that links are up.
const FIRST_AFTER: Duration = Duration::from_secs(1);

/// The result of the last survey.
pub(crate) type LastHealth = Arc<Mutex<Option<Arc<ClusterHealth>>>>;

/// The thread that surveys; dropping it ends the thread.
pub(crate) struct Surveyor {
    stop: oneshot::Sender<()>,
    thread: JoinHandle<()>,
}

impl Surveyor {
    /// Starts to survey.
    ///
    /// # Errors
    /// There is no thread to be had.
    pub(crate) fn start(parts: Arc<NodeParts>, last: LastHealth) -> std::io::Result<Self> {
        let (stop, stopped) = oneshot::channel();
        let builder = std::thread::Builder::new().name("polyraft-survey".to_owned());
        let thread = builder.spawn(move || {
            match tokio::runtime::Builder::new_current_thread().enable_time().build() {
                Ok(runtime) => {
                    runtime.spawn(replication::run(parts.clone()));
                    runtime.spawn(run(parts, last));
                    let _ = runtime.block_on(stopped);
                }
                Err(error) => tracing::error!(%error, "the cluster is not surveyed"),
            }
        })?;
        Ok(Self { stop, thread })
    }

    /// Ends the thread, and waits for it. Blocks.
    pub(crate) fn join(self) {
        drop(self.stop);
        if self.thread.join().is_err() {
            tracing::error!("the surveyor panicked");
        }
    }
}

async fn run(parts: Arc<NodeParts>, last: LastHealth) {
    let mut gauges = [
        metrics::gauge!("polyraft_cluster_nodes_down"),
        metrics::gauge!("polyraft_cluster_groups_lacking_replicas"),
        metrics::gauge!("polyraft_cluster_groups_without_quorum"),
        metrics::gauge!("polyraft_cluster_groups_refusing_writes"),
    ]
    .map(GaugeShare::new);
    let is_refusing = |group| parts.write_outage(group).is_some();
    // A survey passes neither a faulty link nor a hung reconciler.
    let is_only_hidden = |group, lacks_answers: bool| {
        let has_faulty_links = parts.directory.fitness.conditions().faulty_links().next().is_some();
        (has_faulty_links || lacks_answers)
            && (parts.is_served_by_detour(group) || parts.commits(group))
    };
    sleep(FIRST_AFTER).await;
    loop {
        let health = survey(&parts).await;
        let lacks_answers = health.nodes.values().any(|node| node.is_up && !node.has_answered);
        let counts = [
            health.nodes.values().filter(|node| !node.is_up).count(),
            health.groups.values().filter(|group| group.lacks_replicas()).count(),
            health
                .groups
                .iter()
                .filter(|(id, it)| !it.has_quorum && !is_only_hidden(**id, lacks_answers))
                .count()
                + health.lost_partitions().len(),
            health.groups.keys().filter(|group| is_refusing(**group)).count(),
        ];
        // A node that is no member any more sees nobody, and has nothing to say about the cluster.
        let is_member = !parts.is_removed() && parts.fencing.of_node().is_none();
        for (gauge, count) in gauges.iter_mut().zip(counts) {
            gauge.set(if is_member { count as u64 } else { 0 });
        }
        let groups = u32::try_from(health.groups.len()).unwrap_or(u32::MAX);
        *last.lock().unwrap_or_else(PoisonError::into_inner) = Some(Arc::new(health));
        sleep(INTERVAL.max(INTERVAL_PER_GROUP * groups)).await;
    }
}
