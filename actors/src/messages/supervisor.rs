//! Messages to the supervisor and its fault collector.

use polyraft_core::cluster::fence::ReplicaFence;
use polyraft_core::ids::{GroupId, ReplicaId};
use polyraft_core::ports::{Cut, GroupIdentity, Jump, StorageError};
use tokio::sync::oneshot;

use crate::messages::store_kind::StoreKind;
use crate::runtime::mailbox::messages;

messages!(
    GroupStored,
    StorageFailed,
    GroupRefused,
    InstallGroup,
    RemoveGroup,
    BootstrapDue,
    Supervise,
    GroupFailed,
    ReplicaStale
);

/// Fact from the log writer or the state flusher to the node, at most one per incarnation: the store failed
/// and the process must stop.
#[derive(Debug)]
pub struct StorageFailed {
    /// The store.
    pub store: StoreKind,
    /// What it said.
    pub error: StorageError,
}

/// Fact from the log writer to the supervisor: the store refuses this group, which must be
/// quarantined; the others are unaffected. At most one per commit, and one group's appends are
/// bounded by its credits.
#[derive(Debug)]
pub struct GroupRefused {
    /// The group.
    pub group: GroupId,
    /// Why: its log is corrupt or is not here, or the flusher has found its state damaged.
    pub error: StorageError,
}

/// Command from the transfer actor: put a snapshot that was received in the place of a group's state, and start the
/// group again. At most one per group.
pub struct InstallGroup {
    /// The group.
    pub group: GroupId,
    /// The snapshot's number, drawn by the receiver.
    pub copy: u64,
    /// The snapshot's end.
    pub cut: Cut,
    /// Set if the snapshot creates this node's replica.
    pub create: Option<GroupIdentity>,
    /// Set by a recovery: there is no snapshot, and the replica's own state moves to the cut.
    pub jump: Option<Box<Jump>>,
    /// Answered once the group runs: whether the snapshot was needed and installed.
    pub done: oneshot::Sender<bool>,
}

/// Command from the reconciler: end a group's replica on this node, and delete all that it stored. At most one per
/// group.
pub struct RemoveGroup {
    /// The group.
    pub group: GroupId,
    /// The replica; another one is left alone.
    pub replica: ReplicaId,
    /// Answered once nothing is left; dropped if that did not succeed, or if an earlier removal still runs.
    pub done: oneshot::Sender<()>,
}

/// Fact from the bootstrapper to the supervisor: a step may be due. Offered: the supervisor also steps it every
/// interval.
pub struct BootstrapDue;

/// To the supervisor, from itself or an earlier one: compare what should run with what does.
pub struct Supervise;

/// Fact from a group: its log cannot be read any more. At most one per incarnation.
#[derive(Debug)]
pub struct GroupFailed {
    /// The group.
    pub group: GroupId,
    /// Why.
    pub error: StorageError,
}

/// Fact from a group: its leader has shown that the replica's log is stale. At most one per incarnation.
#[derive(Debug)]
pub struct ReplicaStale {
    /// The group.
    pub group: GroupId,
    /// What is wrong with it.
    pub fence: ReplicaFence,
}

/// Fact: a new group is durable, and can be started without a check of all others. One per creation.
#[derive(Debug, Clone, Copy)]
pub struct GroupStored(pub GroupId);
