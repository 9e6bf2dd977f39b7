//! The disk: when it takes no more records, and a reserve that lets retention work after something else has filled it.
//!
//! ```text
//! free < margin     → leaders move away; a partition without enough other voters refuses producers
//! free < margin / 4 → replicas fall behind where their partitions can do without them
//! free < margin / 8 → the reserve is deleted
//! ```
//!
//! A removal needs a write and a flush, so a disk without a free byte could not recover by itself.

use std::fs::{self, File};
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use polyraft::Obstacle;
use rustix::fs::{FallocateFlags, fallocate, statvfs};

use crate::cluster::{Cluster, PARTITION_KIND};

const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// In the data directory. Its content means nothing.
const RESERVE_FILE: &str = "reserve";
const RESERVE_BYTES_MAX: u64 = 128 << 20;

/// Free bytes below which a disk of this size takes no records: 5 %, but from 256 MiB to 4 GiB, and a quarter at most.
fn margin(disk_bytes: u64) -> u64 {
    (disk_bytes / 20).clamp(256 << 20, 4 << 30).min(disk_bytes / 4)
}

/// How much of the margin is left.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Level {
    Normal,
    Low,
    Critical,
}

/// Runs until it is dropped. It does nothing before the cluster has had a client of Kafka's.
pub async fn watch(cluster: Arc<Cluster>) {
    let mut level = Level::Normal;
    metrics::gauge!("polyraft_kafka_disk_full").set(0);
    cluster.in_use().await;
    loop {
        let (node, before) = (cluster.node.clone(), level);
        let poll = move || {
            let level = poll(node.config().data_dir(), node.unflushed_bytes(), before);
            let of_stores = if node.is_short_of_space() { Level::Low } else { Level::Normal };
            level.unwrap_or(before).max(of_stores)
        };
        level = tokio::task::spawn_blocking(poll).await.unwrap_or(before);
        let is_full = level != Level::Normal;
        match (before != Level::Normal, is_full) {
            (false, true) => tracing::warn!(
                "the disk is nearly full: partitions that need the replica here refuse records"
            ),
            (true, false) => tracing::info!("the disk takes records again"),
            _ => {}
        }
        cluster.set_full(is_full);
        let is_critical = level == Level::Critical;
        cluster.node.fitness().set_obstacle(PARTITION_KIND, Obstacle::NoSpace, is_critical);
        metrics::gauge!("polyraft_kafka_disk_full").set(u8::from(is_full));
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Makes or deletes the reserve, and returns the level.
fn poll(dir: &Path, unflushed_bytes: u64, before: Level) -> io::Result<Level> {
    let disk = statvfs(dir)?;
    let (free, margin) = (disk.f_bavail * disk.f_frsize, margin(disk.f_blocks * disk.f_frsize));
    let (reserve, reserve_bytes) = (dir.join(RESERVE_FILE), RESERVE_BYTES_MAX.min(margin / 2));
    let has_reserve = reserve.exists();
    if has_reserve && free < margin / 8 && fs::remove_file(&reserve).is_ok() {
        tracing::warn!(
            free,
            "the disk is full: its reserve is used, so that records can be deleted"
        );
    } else if !has_reserve && free > margin + 2 * reserve_bytes {
        // A file system that cannot allocate keeps the empty file, and is not asked again.
        let allocate = |file: File| Ok(fallocate(file, FallocateFlags::empty(), 0, reserve_bytes)?);
        if let Err(error) = File::create(&reserve).and_then(allocate) {
            tracing::debug!(%error, "the disk has no reserve");
        }
    }
    Ok(level(free.saturating_sub(unflushed_bytes), margin, before))
}

/// A level ends only with some more space than it began with.
fn level(free: u64, margin: u64, before: Level) -> Level {
    let is_at = |level, bytes| free < if before >= level { bytes + margin / 16 } else { bytes };
    match (is_at(Level::Critical, margin / 4), is_at(Level::Low, margin)) {
        (true, _) => Level::Critical,
        (false, true) => Level::Low,
        (false, false) => Level::Normal,
    }
}

#[cfg(test)]
mod tests {
    use super::Level::*;
    use super::*;

    #[test]
    fn a_level_outlasts_the_space_at_which_it_began() {
        let mut now = Normal;
        let levels = [1_600, 1_599, 400, 399, 499, 500, 1_699, 1_700].map(|free| {
            now = level(free, 1_600, now);
            now
        });
        assert_eq!(levels, [Normal, Low, Low, Critical, Critical, Low, Low, Normal]);
    }
}
