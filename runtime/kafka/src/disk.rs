//! The disk: has the runtime keep a margin for partitions, and shows when that is reached.
//!
//! Not here: measuring, and telling nodes of this release (`polyraft::Fitness::keep_space_margin`).

use std::sync::Arc;
use std::time::Duration;

use polyraft::{Impairment, Obstacle};

use crate::cluster::{Cluster, PARTITION_KIND};

const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Runs until it is dropped. It does nothing before the cluster has had a client of Kafka's.
pub async fn watch(cluster: Arc<Cluster>) {
    let (gauge, fitness) = (metrics::gauge!("polyraft_kafka_disk_full"), cluster.node.fitness());
    gauge.set(0);
    cluster.in_use().await;
    fitness.keep_space_margin(PARTITION_KIND);
    loop {
        let is_full = fitness.impairments().iter().any(|it| {
            matches!(it, Impairment::Obstacle { kind, obstacle: Obstacle::LowSpace, .. } if kind == PARTITION_KIND)
        });
        cluster.publish_full(is_full);
        gauge.set(u8::from(is_full));
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
