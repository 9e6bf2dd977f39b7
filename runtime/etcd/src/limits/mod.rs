//! Limits: what the keyspaces of a node may take of it, and the refusals that name them.

pub(crate) mod event_memory;
pub(crate) mod line_room;
pub(crate) mod room;
pub(crate) mod shares;
pub(crate) mod statuses;

use std::time::Duration;

use tonic::Status;

use crate::messages::keyspace::{Limits, Space};
use crate::metric_catalogue::REQUEST_LIMITS;

/// A message that exceeds the largest request by more than this is refused unread, as in etcd.
const FRAME_MARGIN_BYTES: usize = 512 << 10;
/// Keys that one request deletes at most. Each takes 0.8 to 2 KB of memory until it is flushed.
pub(crate) const DELETED_KEYS_MAX: u64 = 1 << 20;
/// The same on a node that is short of space: a deletion writes a row for each key.
pub(crate) const DELETED_KEYS_MAX_IF_SHORT: u64 = 1 << 15;
/// Rows that a request which writes may look at.
pub(crate) const ROWS_MAX: u64 = 1 << 21;
/// The same unless it has its keyspace's turn for long writes: some milliseconds.
pub(crate) const ROWS_WITHOUT_TURN: u64 = 1 << 14;
/// Longest that a request waits for memory in all, or for a turn to write.
pub(crate) const WAIT_MAX: Duration = Duration::from_secs(20);
/// The cluster version from which commands have limits.
const WITH_LIMITS: u32 = 3;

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
    pub(crate) fn frame_bytes_max(&self) -> usize {
        self.request_bytes_max + FRAME_MARGIN_BYTES
    }
}

/// Those of a command, if a cluster of this `version` understands them.
pub(crate) fn limits_in(space: Space, version: u32, answer_bytes: u64) -> Option<Limits> {
    let deleted_keys = if space.is_short { DELETED_KEYS_MAX_IF_SHORT } else { DELETED_KEYS_MAX };
    (version >= WITH_LIMITS).then_some(Limits { answer_bytes, deleted_keys, rows: ROWS_MAX })
}

/// A limit that refuses requests. In the order of [`REQUEST_LIMITS`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Limit {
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
        self.count_refusal();
        Status::resource_exhausted(message)
    }

    fn count_refusal(self) {
        refusals(REQUEST_LIMITS[self as usize]).increment(1);
    }
}

pub(crate) fn refusals(limit: &'static str) -> metrics::Counter {
    metrics::counter!("polyraft_requests_refused_total", "limit" => limit)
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
