//! Limits: what the keyspaces of a node may take of it, and the refusals that name them.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex, PoisonError};

use polyraft::metric_catalogue::REQUEST_LIMITS;
use polyraft::{GroupId, Node};
use tonic::Status;

use super::page_counts::PageCounts;
use super::room::Memory;
use super::shares::Shares;
use crate::proto::keyspace::Limits;
use crate::request_threads::half_of_the_cores;

/// The default of `server.answer_bytes_max`.
pub(crate) const ANSWER_BYTES_DEFAULT: u64 = 256 << 20;
/// Keys that one request deletes at most. Each takes some 600 bytes of memory until it is flushed.
pub(super) const DELETED_KEYS_MAX: u64 = 1 << 20;
/// The same on a node that is short of space: a deletion writes a row for each key.
pub(super) const DELETED_KEYS_MAX_IF_SHORT: u64 = 1 << 15;
/// Bytes that a keyspace's deletions may add there, until it is compacted.
const GROWTH_BYTES_MAX_IF_SHORT: u64 = 2 << 20;
/// Rows that a request which writes may look at.
pub(super) const ROWS_MAX: u64 = 1 << 21;
/// The cluster version from which commands have limits.
pub(super) const WITH_LIMITS: u32 = 3;

/// A limit that refuses requests. In the order of [`REQUEST_LIMITS`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Limit {
    Answer,
    Deletion,
    Disk,
    Memory,
    Passwords,
    Quota,
    Reads,
    Rows,
    Snapshots,
    Streams,
    Watchers,
}

impl Limit {
    /// Counts a refusal, and says it.
    pub fn refuse(self, message: impl Into<String>) -> Status {
        refusals(REQUEST_LIMITS[self as usize]).increment(1);
        Status::resource_exhausted(message)
    }
}

fn refusals(limit: &'static str) -> metrics::Counter {
    metrics::counter!("polyraft_requests_refused_total", "limit" => limit)
}

/// The least size of each keyspace since the node ran short of space. A deletion adds rows, and only a compaction frees any.
#[derive(Default)]
pub(super) struct Growth(Mutex<HashMap<GroupId, u64>>);

impl Growth {
    /// Refuses a deletion in a keyspace that has grown too much, to `bytes`.
    pub fn check(&self, keyspace: GroupId, bytes: u64) -> Result<(), Status> {
        let mut sizes = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let least = sizes.entry(keyspace).or_insert(bytes);
        *least = bytes.min(*least);
        match bytes - *least > GROWTH_BYTES_MAX_IF_SHORT {
            true => Err(Limit::Disk.refuse(
                "polyraft: the disk is nearly full, and deleted keys take room until they are compacted; compact this \
                 keyspace, then go on",
            )),
            false => Ok(()),
        }
    }

    /// The node has room.
    pub fn forget(&self) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).clear();
    }
}

/// What the keyspaces of one node share.
pub(super) struct Commons {
    node: Node,
    has_limits: AtomicBool,
    pub memory: Arc<Memory>,
    pub defragmentations: Shares,
    /// Hashes and checks of passwords, which take a thread for some 50 ms.
    pub passwords: Shares,
    /// Slices of reads, but for the first one of each.
    pub reads: Shares,
    /// Snapshots, which take temporary files of twice their keyspace's size until they are read.
    pub snapshots: Shares,
    /// Of watchers, keep-alives and observers.
    pub streams: Shares,
    pub watchers: Shares,
    pub pages: PageCounts,
    pub growth: Growth,
}

impl Commons {
    pub fn new(node: Node, answer_bytes_max: u64) -> Arc<Self> {
        // Exported from the start: a panel without series looks broken.
        REQUEST_LIMITS.into_iter().for_each(|limit| refusals(limit).increment(0));
        let half = half_of_the_cores();
        Arc::new(Self {
            node,
            has_limits: AtomicBool::new(false),
            memory: Arc::new(Memory::new(answer_bytes_max)),
            defragmentations: Shares::new(Limit::Disk, "defragmentations", (1, 1), 16),
            passwords: Shares::new(Limit::Passwords, "password checks", (half, 2 * half), 4_096),
            // The workers take keyspaces in turn, so the node needs no limit of its own.
            reads: Shares::new(Limit::Reads, "large reads", (1, 1 << 20), 4_096),
            snapshots: Shares::new(Limit::Snapshots, "snapshots", (2, 64), 16),
            streams: Shares::new(Limit::Streams, "streams", (1 << 15, 1 << 17), usize::MAX),
            watchers: Shares::new(Limit::Watchers, "watchers", (1 << 18, 1 << 20), usize::MAX),
            pages: PageCounts::default(),
            growth: Growth::default(),
        })
    }

    pub fn is_short_of_space(&self) -> bool {
        self.node.is_short_of_space()
    }

    /// The limits of a command whose answer may have so many bytes; `None` while some node would ignore them.
    pub fn limits(&self, answer_bytes: u64) -> Option<Limits> {
        if !self.has_limits.load(Relaxed) {
            (self.node.cluster_version() >= WITH_LIMITS)
                .then(|| self.has_limits.store(true, Relaxed))?;
        }
        let is_short = self.is_short_of_space();
        let deleted_keys = if is_short { DELETED_KEYS_MAX_IF_SHORT } else { DELETED_KEYS_MAX };
        Some(Limits { answer_bytes, deleted_keys, rows: ROWS_MAX })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deletions_on_a_short_disk_wait_for_a_compaction() {
        let (growth, [a, b]) = (Growth::default(), [1, 2].map(GroupId::new));
        let passes = |keyspace, mebibytes: u64| growth.check(keyspace, mebibytes << 20).is_ok();
        assert_eq!(
            [passes(a, 50), passes(a, 52), passes(a, 53), passes(b, 53)],
            [true, true, false, true]
        );
        assert_eq!([passes(a, 40), passes(a, 43)], [true, false]);
        growth.forget();
        assert!(passes(a, 43));
    }

    #[test]
    fn limits_are_counted_under_their_own_names() {
        use Limit::*;
        let all = [
            Answer, Deletion, Disk, Memory, Passwords, Quota, Reads, Rows, Snapshots, Streams,
            Watchers,
        ];
        assert_eq!(all.map(|limit| format!("{limit:?}").to_lowercase()), REQUEST_LIMITS);
    }
}
