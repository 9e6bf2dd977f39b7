//! The disk: when it takes no more records, and a reserve that lets retention work after something else has filled it.
//!
//! ```text
//! free < margin → all leaders refuse producers        free < margin / 8 → the reserve is deleted
//! ```
//!
//! A removal needs a write and a flush, so a disk without a free byte could not recover by itself.

use std::fs::{self, File};
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use rustix::fs::{FallocateFlags, fallocate, statvfs};

use crate::cluster::Cluster;

const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// In the data directory. Its content means nothing.
const RESERVE_FILE: &str = "reserve";
const RESERVE_BYTES_MAX: u64 = 128 << 20;

/// Free bytes below which a disk of this size takes no records: 5 %, but from 256 MiB to 4 GiB, and a quarter at most.
fn margin(disk_bytes: u64) -> u64 {
    (disk_bytes / 20).clamp(256 << 20, 4 << 30).min(disk_bytes / 4)
}

/// Runs until it is dropped. It does nothing before the cluster has had a client of Kafka's.
pub async fn watch(cluster: Arc<Cluster>) {
    let mut was_full = false;
    metrics::gauge!("polyraft_kafka_disk_full").set(0);
    cluster.in_use().await;
    loop {
        let node = cluster.node.clone();
        let poll = move || {
            let is_full = poll(node.config().data_dir(), node.unflushed_bytes(), was_full);
            is_full.unwrap_or(was_full) || node.is_short_of_space()
        };
        let is_full = tokio::task::spawn_blocking(poll).await.unwrap_or(was_full);
        match (std::mem::replace(&mut was_full, is_full), is_full) {
            (false, true) => tracing::warn!(
                "the disk is nearly full: partitions with a replica here refuse records"
            ),
            (true, false) => tracing::info!("the disk takes records again"),
            _ => {}
        }
        cluster.set_full(is_full);
        metrics::gauge!("polyraft_kafka_disk_full").set(u8::from(is_full));
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Makes or deletes the reserve, and returns whether the disk is full.
fn poll(dir: &Path, unflushed_bytes: u64, was_full: bool) -> io::Result<bool> {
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
    let needed = if was_full { margin + margin / 16 } else { margin };
    Ok(free.saturating_sub(unflushed_bytes) < needed)
}
