//! Messages that move a snapshot: to the transfer actor, and from it to the state flusher.

use polyraft_core::ids::{GroupId, LogIndex, NodeId, Term};
use polyraft_core::ports::files::FileEnds;
use polyraft_core::ports::{Chunk, Cut, GroupIdentity, Jump, StateFlush, StorageError};
use polyraft_core::wire::snapshot_wire::SnapshotFrame;
use tokio::sync::oneshot;

use crate::runtime::address::mailbox;
use crate::runtime::guard::Kill;
use crate::runtime::mailbox::messages;
use crate::runtime::stall::Stall;

messages!(
    InstallSnapshot,
    EndSnapshot,
    RenewSnapshots,
    ReadSnapshot,
    BeginPass,
    EndPasses,
    ReceiveSnapshot,
    FetchSnapshot,
    SnapshotArrived
);

mailbox! {
    /// The mailbox of the snapshot transfer actor.
    SnapshotTransferMailbox: SnapshotArrived, Kill, Stall, FetchSnapshot
}

/// Command from the supervisor, once the group's actors are down: put the snapshot that was received in the place
/// of the group's state.
#[derive(Debug)]
pub struct InstallSnapshot {
    /// The group.
    pub group: GroupId,
    /// The snapshot's number, drawn by the receiver.
    pub copy: u64,
    /// The snapshot's end.
    pub cut: Cut,
    /// Set by a recovery, in the place of a snapshot.
    pub jump: Option<Box<Jump>>,
    /// Answered in turn, once it is durable; dropped if the flusher dies first, has not received this snapshot
    /// whole, or finds another state than the jump expects.
    pub reply: oneshot::Sender<Result<(), StorageError>>,
}

/// Fact from the transfer actor: nobody continues the snapshot that this group was receiving.
#[derive(Debug, Clone, Copy)]
pub struct EndSnapshot(pub GroupId);

/// Command from the transfer actor, every ten seconds: keep these sessions, however long their chunks take.
#[derive(Debug)]
#[non_exhaustive]
pub struct RenewSnapshots {
    /// The snapshots that this node sends.
    pub outgoing: Vec<SnapshotId>,
    /// The groups that receive one.
    pub incoming: Vec<GroupId>,
}

/// A snapshot, by the node that receives it and the number that this node has drawn.
pub type SnapshotId = (NodeId, u64);

/// What the flusher has read: a chunk, and the moment that it shows if it is the last. A backup's pass that shows no
/// one moment ends with entry 0.
pub type ReadChunk = Result<(Chunk, Option<(LogIndex, Term)>), StorageError>;

/// Command from the transfer actor: read the next chunk of a snapshot. At most one per snapshot is outstanding.
#[derive(Debug)]
pub struct ReadSnapshot {
    /// The snapshot.
    pub copy: SnapshotId,
    /// The group.
    pub group: GroupId,
    /// Whether it begins; else it goes on, and is refused if it is not known.
    pub is_first: bool,
    /// If it begins: the state files that the receiver has.
    pub files: FileEnds,
    /// Answered at once.
    pub reply: oneshot::Sender<ReadChunk>,
}

/// Command from a backup: begin a pass, behind the group's flushes so far. At most two per session are outstanding.
pub(crate) struct BeginPass {
    pub copy: SnapshotId,
    pub group: GroupId,
    /// Begins the session, for a receiver with these files.
    pub files: Option<FileEnds>,
    /// Pins the pass to a write buffer, which lies on top of this index.
    pub unflushed: Option<(LogIndex, StateFlush)>,
    pub reply: oneshot::Sender<Result<(), StorageError>>,
}

/// Command from a backup: forget these sessions. One per backup.
pub(crate) struct EndPasses(pub Vec<SnapshotId>);

/// Command from the transfer actor: keep part of a snapshot. At most one per group is outstanding.
#[derive(Debug)]
pub struct ReceiveSnapshot {
    /// The group.
    pub group: GroupId,
    /// The snapshot's number, drawn by the receiver.
    pub copy: u64,
    /// The part; `None` to clear what an earlier snapshot left, before the first.
    pub chunk: Option<Chunk>,
    /// Answered once it is durable; dropped if the parts before went to an earlier flusher, or another snapshot has
    /// begun.
    pub reply: oneshot::Sender<Result<(), StorageError>>,
}

/// Command from a group that is too far behind for its leader's log, or from the reconciler for a new replica. Offered;
/// repeated until there is no need for it.
#[derive(Debug, Clone)]
pub struct FetchSnapshot {
    /// The group.
    pub group: GroupId,
    /// The node that leads it.
    pub from: NodeId,
    /// Set if this node has no replica yet: the one that the snapshot creates.
    pub create: Option<GroupIdentity>,
}

/// Fact from a link: a message about a snapshot. Offered; what is lost is asked for again.
#[derive(Debug)]
pub struct SnapshotArrived {
    /// The authenticated sender.
    pub from: NodeId,
    /// The message.
    pub frame: SnapshotFrame,
}
