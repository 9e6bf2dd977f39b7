//! Notice: what a feed tells a stream of watchers.

use tonic::Status;

use super::large_revision::LargeRevision;
use super::permit::Permit;
use crate::messages::etcdserverpb::WatchResponse;
use crate::messages::mvccpb::Event;

/// What a stream of watchers receives, in order.
#[derive(Debug)]
pub(crate) enum Notice {
    /// What happened to the keys of a watcher, up to a revision.
    Events { watch: i64, events: Vec<Event>, revision: i64, may_be_cut: bool },
    /// The same for one revision, whose events are still to be read.
    Large { watch: i64, events: Box<LargeRevision> },
    /// What a watcher wants next is compacted; the oldest revision that is not.
    Compacted { watch: i64, oldest: i64 },
    /// A watcher cannot go on behind a revision.
    Cancelled { watch: i64, reason: String, revision: i64 },
    /// A watcher begins, and the response that says so.
    Created(WatchResponse, Box<Permit>),
    /// What the stream says itself.
    Answer(WatchResponse),
    /// The last.
    End(Status),
}
