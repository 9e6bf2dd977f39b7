//! Space watch: the one place that measures a node's free space for others, and keeps its reserve.
//!
//! ```text
//! a store is short    → `LowSpace` for groups outside of topics, and for the kinds that keep a margin
//! free < margin       → `LowSpace` for those kinds
//! free < margin / 4   → `NoSpace` for those kinds
//! free < margin / 8   → the reserve shrinks to what starts need
//! ```
//!
//! Heartbeats carry the obstacles to all nodes. A removal needs a write and a flush, so a disk without a free byte could not
//! recover by itself.

use std::collections::BTreeSet;
use std::io::{self, ErrorKind};
use std::path::PathBuf;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::sync::{Arc, PoisonError};
use std::thread::{Builder, JoinHandle};
use std::time::{Duration, Instant};

use polyraft_actors::directory::fitness::SpaceLeft;
use polyraft_actors::messages::store_kind::StoreKind;
use polyraft_actors::node::node_parts::NodeParts;
use polyraft_core::cluster::fitness::Obstacle;
use polyraft_storage::data_dir::reserve;
use polyraft_storage::state::state_store::TableStateStore;
use polyraft_storage::table::lmdb::LmdbTable;

use crate::space::{MarginKinds, is_short, margin};

/// Between two polls; and the same once a kind keeps a margin, since bulk data fills a disk fast.
const POLL_INTERVALS: [Duration; 2] = [Duration::from_secs(1), Duration::from_millis(200)];
/// After a start, services name their kinds within this time, and the node learns how far its replicas are behind.
const START_HOLD: Duration = Duration::from_secs(4);
/// The largest reserve: for starts alone, and for deletions too.
const RESERVE_BYTES_MAX: [u64; 2] = [8 << 20, 128 << 20];

/// How much of the margin is left.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Level {
    Normal,
    Low,
    Critical,
}

/// The node whose space is watched.
pub(super) struct Space {
    pub parts: Arc<NodeParts>,
    pub dir: PathBuf,
    pub log: LmdbTable,
    pub state: Arc<TableStateStore<LmdbTable>>,
    pub kinds: MarginKinds,
}

/// The watching thread; dropping this ends it.
pub(super) struct SpaceWatch {
    stop: Sender<()>,
    thread: JoinHandle<()>,
}

struct Watcher {
    space: Space,
    level: Level,
    /// What it has told the other nodes. A service may set more.
    obstacles: BTreeSet<(String, Obstacle)>,
    can_reserve: bool,
    started: Instant,
}

impl SpaceWatch {
    /// Fails if there is no thread to be had.
    pub fn start(space: Space) -> io::Result<Self> {
        let (stop, stopped) = mpsc::channel();
        let mut watcher = Watcher {
            space,
            level: Level::Normal,
            obstacles: BTreeSet::new(),
            can_reserve: true,
            started: Instant::now(),
        };
        let watch = move || {
            while stopped.recv_timeout(watcher.poll()) == Err(RecvTimeoutError::Timeout) {}
        };
        Ok(Self { stop, thread: Builder::new().name("polyraft-space".to_owned()).spawn(watch)? })
    }

    /// Ends the thread. Blocks.
    pub fn join(self) {
        drop(self.stop);
        if self.thread.join().is_err() {
            tracing::error!("the space watch panicked");
        }
    }
}

impl Watcher {
    /// Returns the time until the next poll.
    fn poll(&mut self) -> Duration {
        let kinds = self.space.kinds.lock().unwrap_or_else(PoisonError::into_inner).clone();
        if let Some((free, margin)) = self.measure("") {
            self.keep_reserve(free, margin, !kinds.is_empty());
        }
        if let Some((free, margin)) = self.measure("state") {
            let free = free.saturating_sub(self.space.state.unflushed_bytes() as u64);
            self.level = level(free, margin, self.level);
            *self.space.parts.directory.fitness.space() = SpaceLeft {
                // Well above the critical level, since catching up takes space too.
                missing_bytes: (margin / 2).saturating_sub(free),
                // Log and state each store them, and deletions need the rest.
                spare_bytes: Some(free / 4),
            };
        }
        let Space { parts, log, state, .. } = &self.space;
        let is_held = self.level == Level::Critical && self.started.elapsed() < START_HOLD;
        parts.directory.fitness.holds_entries_back.store(is_held, Relaxed);
        let is_short = is_short(StoreKind::Log, log) || is_short(StoreKind::State, state.table());
        let now = obstacles(&kinds, self.level, is_short);
        for changed @ (kind, obstacle) in self.obstacles.symmetric_difference(&now) {
            let is_present = now.contains(changed);
            parts.directory.fitness.conditions().set_obstacle(kind, *obstacle, is_present);
        }
        self.obstacles = now;
        POLL_INTERVALS[usize::from(!kinds.is_empty())]
    }

    /// The free bytes and the margin of a folder's disk, unless its file system tells nothing.
    fn measure(&self, folder: &str) -> Option<(u64, u64)> {
        let disk = rustix::fs::statvfs(self.space.dir.join(folder)).ok()?;
        let bytes = |blocks: u64| blocks.saturating_mul(disk.f_frsize);
        (disk.f_blocks > 0).then(|| (bytes(disk.f_bavail), margin(bytes(disk.f_blocks))))
    }

    fn keep_reserve(&mut self, free: u64, margin: u64, has_bulk_data: bool) {
        let reserved = reserve::bytes(&self.space.dir);
        let wanted = reserve_bytes(reserved, free, margin, has_bulk_data);
        if wanted == reserved || wanted > reserved && !self.can_reserve {
            return;
        }
        match reserve::resize(&self.space.dir, wanted) {
            Ok(()) if wanted > reserved => {}
            Ok(()) => tracing::warn!(free, "the disk is full: its reserve is used for deletions"),
            Err(error) if error.kind() == ErrorKind::StorageFull => {}
            Err(error) => {
                if std::mem::take(&mut self.can_reserve) {
                    tracing::warn!(%error, "no space is kept for a start on a full disk");
                }
            }
        }
    }
}

/// The length that a reserve should have.
fn reserve_bytes(reserved: u64, free: u64, margin: u64, has_bulk_data: bool) -> u64 {
    let for_starts = RESERVE_BYTES_MAX[0].min(margin / 16);
    let (full, kept_free) = match has_bulk_data {
        true => (RESERVE_BYTES_MAX[1].min(margin / 2), margin),
        false => (for_starts, margin / 4),
    };
    match free {
        free if free < margin / 8 => reserved.min(for_starts),
        free if free > kept_free + 2 * full => reserved.max(full),
        _ => reserved,
    }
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

fn obstacles(
    kinds: &BTreeSet<String>,
    level: Level,
    is_short: bool,
) -> BTreeSet<(String, Obstacle)> {
    let mut all = BTreeSet::from_iter(is_short.then_some((String::new(), Obstacle::LowSpace)));
    for kind in kinds {
        all.extend((is_short || level >= Level::Low).then(|| (kind.clone(), Obstacle::LowSpace)));
        all.extend((level == Level::Critical).then(|| (kind.clone(), Obstacle::NoSpace)));
    }
    all
}

#[cfg(test)]
mod tests {
    use super::Level::*;
    use super::*;
    use crate::space::balanced_bytes;

    #[test]
    fn a_level_outlasts_the_space_at_which_it_began() {
        let mut now = Normal;
        let levels = [1_600, 1_599, 400, 399, 499, 500, 1_699, 1_700].map(|free| {
            now = level(free, 1_600, now);
            now
        });
        assert_eq!(levels, [Normal, Low, Low, Critical, Critical, Low, Low, Normal]);
    }

    #[test]
    fn deletions_get_the_reserve_but_for_what_starts_need() {
        let mut now = 0;
        let lengths = [3_200, 3_201, 200, 199, 0, 3_201].map(|free| {
            now = reserve_bytes(now, free, 1_600, true);
            now
        });
        assert_eq!(lengths, [0, 800, 800, 100, 100, 800]);
        assert_eq!([600, 601].map(|free| reserve_bytes(0, free, 1_600, false)), [0, 100]);
    }

    #[test]
    fn a_disk_that_the_balancer_leaves_alone_takes_bulk_data() {
        let kinds = MarginKinds::new(BTreeSet::from(["log".to_owned()]).into());
        for disk in [256 << 20, 1 << 30, 2 << 30, 1 << 40] {
            let free = disk - balanced_bytes(disk, &kinds) / 100 * 85;
            assert_eq!(level(free, margin(disk), Low), Normal, "{disk}");
        }
        assert_eq!(balanced_bytes(1 << 40, &kinds), 1 << 40);
    }

    #[test]
    fn bulk_data_stops_before_other_groups_do() {
        let kinds = BTreeSet::from(["log".to_owned()]);
        let of = |level, is_short| Vec::from_iter(obstacles(&kinds, level, is_short));
        let [other, low] = ["", "log"].map(|kind| (kind.to_owned(), Obstacle::LowSpace));
        assert_eq!(of(Normal, false), []);
        assert_eq!(of(Critical, false), [low.clone(), ("log".to_owned(), Obstacle::NoSpace)]);
        assert_eq!(of(Normal, true), [other, low]);
    }
}
