//! Limits: what the keyspaces of a node may take of it, and the refusals that name them.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use polyraft::Node;
use polyraft_service::process::request_threads::half_of_the_cores;
use tonic::Status;

use super::deletions::{self, Growth};
use super::line_room;
use super::page_counts::PageCounts;
use super::room::Memory;
use super::shares::Shares;
use super::spaces::Spaces;
use crate::auth::token_uses::TokenUses;
use crate::messages::keyspace::{Limits, Space};
use crate::metric_catalogue::REQUEST_LIMITS;

/// A message that exceeds the largest request by more than this is refused unread, as in etcd.
const FRAME_MARGIN_BYTES: usize = 512 << 10;
/// Keys that one request deletes at most. Each takes 0.8 to 2 KB of memory until it is flushed.
pub(super) const DELETED_KEYS_MAX: u64 = 1 << 20;
/// The same on a node that is short of space: a deletion writes a row for each key.
pub(super) const DELETED_KEYS_MAX_IF_SHORT: u64 = 1 << 15;
/// Rows that a request which writes may look at.
pub(super) const ROWS_MAX: u64 = 1 << 21;
/// The same unless it has its keyspace's turn for long writes: some milliseconds.
pub(super) const ROWS_WITHOUT_TURN: u64 = 1 << 14;
/// Longest that a request waits for memory in all, or for a turn to write.
pub(super) const WAIT_MAX: Duration = Duration::from_secs(20);
/// The cluster version from which commands have limits.
const WITH_LIMITS: u32 = 3;
/// The one from which they have proofs of tokens: see `Command::is_version_4`.
const WITH_PROOFS: u32 = 4;
/// The one from which they sweep little: see `Command::is_version_5`.
pub(super) const WITH_PACED_SWEEPS: u32 = 5;

/// The limits that are settings. The server's `ServerSettings` describes each under the same name.
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
pub struct Bounds {
    /// Size of the largest answer.
    pub answer_bytes_max: u64,
    /// Size of the largest request that writes.
    pub request_bytes_max: usize,
    /// Most comparisons of a transaction, and most operations of either branch.
    pub txn_ops_max: usize,
    /// How long a user's token is valid after its last use.
    pub token_lifetime: Duration,
}

impl Bounds {
    /// The defaults of the settings.
    pub const DEFAULT: Self = Self {
        answer_bytes_max: 256 << 20,
        request_bytes_max: 1536 << 10,
        txn_ops_max: 128,
        token_lifetime: Duration::from_secs(30 * 60),
    };

    /// Larger messages are refused unread.
    pub(super) fn frame_bytes_max(&self) -> usize {
        self.request_bytes_max + FRAME_MARGIN_BYTES
    }
}

/// Those of a command, if a cluster of this `version` understands them.
pub(super) fn limits_in(space: Space, version: u32, answer_bytes: u64) -> Option<Limits> {
    let deleted_keys = if space.is_short { DELETED_KEYS_MAX_IF_SHORT } else { DELETED_KEYS_MAX };
    (version >= WITH_LIMITS).then_some(Limits { answer_bytes, deleted_keys, rows: ROWS_MAX })
}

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

/// What the keyspaces of one node share.
pub(super) struct Commons {
    pub node: Node,
    /// The cluster version at the last poll.
    version: AtomicU32,
    pub bounds: Bounds,
    pub tokens: TokenUses,
    pub memory: Arc<Memory>,
    pub defragmentations: Shares,
    /// Deletions that need much of the room on the disk.
    pub deletions: Shares,
    /// Deletions while the disk has little room.
    pub tight_deletions: Shares,
    /// Writes that wait for earlier ones to be flushed.
    pub additions: Shares,
    /// The same for keyspaces on other nodes.
    pub remote_additions: Shares,
    /// Large messages of JSON streams, in KiB.
    pub json_lines: Arc<Shares>,
    /// Hashes and checks of passwords, which take a thread for some 50 ms.
    pub passwords: Shares,
    /// Slices of reads, but for the first one of each.
    pub reads: Shares,
    pub range_streams: Shares,
    /// Writes that look at more than [`ROWS_WITHOUT_TURN`]. Nothing interrupts one that is in the log.
    pub long_writes: Shares,
    /// Snapshots, which take temporary files of twice their keyspace's size until they are read.
    pub snapshots: Shares,
    /// Of watchers, keep-alives, observers, and candidates that wait.
    pub streams: Shares,
    pub watchers: Shares,
    pub pages: PageCounts,
    pub growth: Growth,
    pub spaces: Spaces,
    /// Bytes of the writes that add data and are not answered yet.
    pub proposed: AtomicU64,
}

impl Commons {
    pub fn new(node: Node, bounds: Bounds) -> Arc<Self> {
        // Exported from the start: a panel without series looks broken.
        REQUEST_LIMITS.into_iter().for_each(|limit| refusals(limit).increment(0));
        let half = half_of_the_cores();
        Arc::new(Self {
            node,
            version: AtomicU32::new(0),
            bounds,
            tokens: TokenUses::new(bounds.token_lifetime),
            memory: Arc::new(Memory::new(bounds.answer_bytes_max)),
            defragmentations: Shares::new(Limit::Disk, "defragmentations", (1, 1), 16),
            deletions: Shares::new(Limit::Disk, "large deletions", deletions::UNITS, 4_096),
            tight_deletions: Shares::new(Limit::Disk, "waiting deletions", (1, 32), 4_096),
            additions: Shares::new(Limit::Disk, "waiting writes", (1, 1), 65_536),
            remote_additions: Shares::new(Limit::Disk, "waiting writes", (1, 1 << 20), 65_536),
            json_lines: line_room::shares(),
            passwords: Shares::new(Limit::Passwords, "password checks", (half, 2 * half), 4_096),
            // The workers take keyspaces in turn, so the node needs no limit of its own.
            reads: Shares::new(Limit::Reads, "large reads", (1, 1 << 20), 4_096),
            range_streams: Shares::new(Limit::Reads, "streamed ranges", (16, 256), 4_096),
            long_writes: Shares::new(Limit::Rows, "long writes", (1, 1 << 20), 4_096),
            snapshots: Shares::new(Limit::Snapshots, "snapshots", (2, 64), 16),
            streams: Shares::new(Limit::Streams, "streams", (1 << 15, 1 << 17), usize::MAX),
            watchers: Shares::new(Limit::Watchers, "watchers", (1 << 18, 1 << 20), usize::MAX),
            pages: PageCounts::default(),
            growth: Growth::default(),
            spaces: Spaces::default(),
            proposed: AtomicU64::new(0),
        })
    }

    pub fn version(&self) -> u32 {
        if self.version.load(Relaxed) < WITH_PACED_SWEEPS {
            self.version.fetch_max(self.node.cluster_version(), Relaxed);
        }
        self.version.load(Relaxed)
    }

    /// Whether every node understands the proofs of tokens.
    pub fn has_proofs(&self) -> bool {
        self.version() >= WITH_PROOFS
    }

    /// See [`limits_in`].
    pub fn limits(&self, space: Space, answer_bytes: u64) -> Option<Limits> {
        limits_in(space, self.version(), answer_bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
