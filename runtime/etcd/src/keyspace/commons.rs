//! Commons: what the keyspaces of one node share.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU32, AtomicU64};

use polyraft::Node;
use polyraft_service::memory;
use polyraft_service::process::request_threads::half_of_the_cores;

use super::deletion_room::{self, Growth};
use super::page_counts::PageCounts;
use super::spaces::Spaces;
use crate::auth::token_uses::TokenUses;
use crate::limits::event_memory::{self, EventMemory};
use crate::limits::room::Memory;
use crate::limits::shares::Shares;
use crate::limits::{Bounds, Limit, limits_in, line_room, refusals};
use crate::messages::keyspace::{Limits, Space};
use crate::metric_catalogue::REQUEST_LIMITS;

/// The one from which they have proofs of tokens: see `Command::is_version_4`.
const WITH_PROOFS: u32 = 4;
/// The one from which they sweep little: see `Command::is_version_5`.
pub(crate) const WITH_PACED_SWEEPS: u32 = 5;
/// The one from which they carry counts: see `Command::counts`.
pub(crate) const WITH_COUNTS: u32 = 12;
/// The one from which they renew tokens: see `Command::renew_token`.
pub(super) const WITH_RENEWALS: u32 = 15;
/// The one from which they can need authentication: see `Command::needs_auth`.
pub(super) const WITH_CLOSED_KEYSPACES: u32 = 15;

/// What the keyspaces of one node share.
pub(crate) struct Commons {
    pub node: Node,
    /// The cluster version at the last poll.
    version: AtomicU32,
    pub bounds: Bounds,
    pub tokens: TokenUses,
    pub memory: Arc<Memory>,
    pub event_memory: EventMemory,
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
    pub json_lines: line_room::LineShares,
    /// Hashes and checks of passwords, which take a thread for some 50 ms.
    pub passwords: Shares,
    /// Slices of reads, but for the first one of each.
    pub reads: Shares,
    pub range_streams: Shares,
    /// Writes that look at more than [`crate::limits::ROWS_WITHOUT_TURN`]. Nothing interrupts one that is in the log.
    pub long_writes: Shares,
    /// Snapshots, which take temporary files of twice their keyspace's size until they are read.
    pub snapshots: Shares,
    /// Of watchers, keep-alives, observers, and candidates that wait.
    pub streams: Shares,
    pub watchers: Shares,
    pub(super) pages: PageCounts,
    pub(super) growth: Growth,
    pub(super) spaces: Spaces,
    /// Bytes of the writes that add data and are not answered yet.
    pub proposed: AtomicU64,
}

impl Commons {
    pub fn new(node: Node, bounds: Bounds) -> Arc<Self> {
        // Exported from the start: a panel without series looks broken.
        REQUEST_LIMITS.into_iter().for_each(|limit| refusals(limit).increment(0));
        let half = half_of_the_cores();
        let memory = Arc::new(Memory::new(bounds.answer_bytes_max, memory::for_answers(&node)));
        let event_memory = EventMemory::new(memory::part(&node, 16, event_memory::BYTES_MAX));
        let json_lines = line_room::shares(memory::part(&node, 16, line_room::NODE_BYTES_MAX));
        Arc::new(Self {
            node,
            version: AtomicU32::new(0),
            bounds,
            tokens: TokenUses::new(bounds.token_lifetime),
            memory,
            event_memory,
            defragmentations: Shares::new(Limit::Disk, "defragmentations", (1, 1), 16),
            deletions: Shares::new(Limit::Disk, "large deletions", deletion_room::UNITS, 4_096),
            tight_deletions: Shares::new(Limit::Disk, "waiting deletions", (1, 32), 4_096),
            additions: Shares::new(Limit::Disk, "waiting writes", (1, 1), 65_536),
            remote_additions: Shares::new(Limit::Disk, "waiting writes", (1, 1 << 20), 65_536),
            json_lines,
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

    /// The cluster version. It is polled only until it reaches the last one that changes commands.
    pub fn version(&self) -> u32 {
        if self.version.load(Relaxed) < WITH_RENEWALS {
            self.version.fetch_max(self.node.cluster_version(), Relaxed);
        }
        self.version.load(Relaxed)
    }

    /// Seconds after 1970, by the clocks of most nodes.
    pub fn now_s(&self) -> u64 {
        self.node.fitness().time_ms() / 1_000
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
