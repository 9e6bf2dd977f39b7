//! Messages to the actors that all groups of a node share: for disks, ticks, copies and the registry.
//!
//! A *fact* has happened and cannot be refused; a *command* may be. Each says whether it is offered, which a full
//! mailbox drops, or delivered, and what then bounds it.

use std::sync::Arc;
use std::time::Duration;

use actix::Recipient;
use polyraft_core::copy::Cut;
use polyraft_core::copy::chunk::Chunk;
use polyraft_core::ids::{GroupId, Incarnation, LogIndex, NodeId, ReadyNumber, ReplicaId, Term};
use polyraft_core::membership::fence::ReplicaFence;
use polyraft_core::ports::{
    GroupAppend, GroupIdentity, GroupState, RestoredLog, StateFlush, StorageError,
};
use polyraft_core::time::Moment;
use polyraft_core::wire::copy_wire::CopyFrame;
use polyraft_core::wire::registry_wire::RegistryFrame;
use tokio::sync::oneshot;

#[doc(hidden)]
pub use crate::deprecated::StewardMailbox;
use crate::node::next_tick::NextTick;
use crate::node::stall::Stall;
use crate::node::store_kind::StoreKind;
use crate::runtime::address::{Receives, mailbox};
use crate::runtime::guard::Kill;
use crate::runtime::mailbox::messages;

messages!(
    Appends,
    AppendPersisted,
    CreateGroup,
    Restore,
    StorageFailed,
    GroupRefused,
    Flush,
    Flushed,
    OpenState,
    InstallCopy,
    RemoveState,
    EndCopy,
    ReadCopy,
    ReceiveCopy,
    TickGroup,
    HeartbeatInterval,
    RegisterGroup,
    RegisterLink,
    InstallGroup,
    RemoveGroup,
    LookAround,
    LookAtFounding,
    TakeCopy,
    CopyArrived,
    RegistryArrived,
    Called,
    GroupFailed,
    ReplicaStale
);

mailbox! {
    /// The mailbox of the copier.
    CopierMailbox: CopyArrived, Kill, Stall, TakeCopy
}

mailbox! {
    /// The mailbox of the reconciler.
    ReconcilerMailbox: Called, Kill, RegistryArrived, Stall
}

/// Command from the groups of a shard: make the readies of one turn durable. A fact by its credits: a group has a
/// bounded number of unpersisted readies, so the mailbox cannot fill.
pub struct Appends(pub Vec<Append>);

/// One ready of one group.
pub struct Append {
    /// What to write; its entries are never copied on the way.
    pub append: GroupAppend,
    /// The group actor's life, given back.
    pub incarnation: Incarnation,
    /// The ready that this append belongs to; ascending within one incarnation.
    pub number: ReadyNumber,
    /// Gets the [`AppendPersisted`].
    pub done: Arc<dyn Receives<AppendPersisted>>,
}

/// Fact from the log writer to a group, at most one per group and commit: durable up to here.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AppendPersisted {
    /// The group.
    pub group: GroupId,
    /// The life that sent the append.
    pub incarnation: Incarnation,
    /// Every ready up to and including this one is durable.
    pub upto: ReadyNumber,
    /// Since when.
    pub at: Moment,
}

/// Command from the supervisor: create a group durably. One per creation in progress.
#[derive(Debug)]
pub struct CreateGroup {
    /// With `create` set; usually also the first hard state and configuration.
    pub append: GroupAppend,
    /// Answered after the sync; dropped if the writer dies first or the store refuses the group.
    pub reply: oneshot::Sender<Result<(), StorageError>>,
}

/// Command from the supervisor: read a group's durable log. Served behind every append that was
/// queued before it, so that a rebuilt group sees all that its earlier life wrote.
#[derive(Debug)]
pub struct Restore {
    /// The group.
    pub group: GroupId,
    /// Entries up to and including this one are not wanted.
    pub applied: LogIndex,
    /// Answered in turn; dropped if the writer dies first.
    pub reply: oneshot::Sender<Result<RestoredLog, StorageError>>,
}

/// Fact from the log writer or the state flusher to the node, at most one per life: the store failed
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
    /// Why: its log is corrupt, or is not here.
    pub error: StorageError,
}

/// Command from an applier: make a frozen buffer durable. Each group has at most one outstanding.
#[derive(Debug)]
pub struct Flush {
    /// The buffer.
    pub flush: StateFlush,
    /// Gets the [`Flushed`].
    pub done: Recipient<Flushed>,
}

/// Fact from the state flusher to an applier, one per [`Flush`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Flushed {
    /// The group.
    pub group: GroupId,
    /// The applied index that the durable state has reached.
    pub applied: LogIndex,
}

/// Command from the supervisor, once an earlier life's applier is down: open a group's state.
pub struct OpenState {
    /// The group.
    pub group: GroupId,
    /// Answered in turn; dropped if the flusher dies first.
    pub reply: oneshot::Sender<Result<Box<dyn GroupState>, StorageError>>,
}

/// Command from the supervisor, once the group's actors are down: put the copy that was received in the place
/// of the group's state.
#[derive(Debug)]
pub struct InstallCopy {
    /// The group.
    pub group: GroupId,
    /// The copy, as the copier numbers it.
    pub copy: u64,
    /// The copy's end.
    pub cut: Cut,
    /// Answered in turn, once it is durable; dropped if the flusher dies first, or has not received this copy whole.
    pub reply: oneshot::Sender<Result<(), StorageError>>,
}

/// Command from the supervisor, once the group's actors are down: delete the group's state.
#[derive(Debug)]
pub struct RemoveState {
    /// The group.
    pub group: GroupId,
    /// Answered once nothing is left; dropped if the flusher dies first.
    pub reply: oneshot::Sender<Result<(), StorageError>>,
}

/// Fact from the copier: nobody continues the copy that this group was receiving.
#[derive(Debug, Clone, Copy)]
pub struct EndCopy(pub GroupId);

/// A copy, by the node that takes it and the number that this node has drawn.
pub type CopyId = (NodeId, u64);

/// What the flusher has read: a chunk, and the moment that it shows if it is the last.
pub type ReadChunk = Result<(Chunk, Option<(LogIndex, Term)>), StorageError>;

/// Command from the copier: read the next chunk of a copy. At most one per copy is outstanding.
#[derive(Debug)]
pub struct ReadCopy {
    /// The copy.
    pub copy: CopyId,
    /// The group.
    pub group: GroupId,
    /// Whether it begins; else it goes on, and is refused if it is not known.
    pub is_first: bool,
    /// Answered at once.
    pub reply: oneshot::Sender<ReadChunk>,
}

/// Command from the copier: keep part of a copy. At most one per group is outstanding.
#[derive(Debug)]
pub struct ReceiveCopy {
    /// The group.
    pub group: GroupId,
    /// The copy, as the copier numbers it.
    pub copy: u64,
    /// The part; `None` to clear what an earlier copy left, before the first.
    pub chunk: Option<Chunk>,
    /// Answered once it is durable; dropped if the parts before went to an earlier flusher, or another copy has begun.
    pub reply: oneshot::Sender<Result<(), StorageError>>,
}

/// Command from the tick actor to a group, at each tick that it needs. Dropped and counted when the group's mailbox
/// is full; the next tick then takes its place.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TickGroup {
    /// Its number on this node.
    pub tick: u64,
    /// The time.
    pub now: Moment,
    /// Since the tick before; well above the interval after a pause of the process.
    pub gap: Duration,
}

/// Command from the tick actor to a link: send the heartbeats that were collected. Dropped and
/// counted when the link's mailbox is full.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HeartbeatInterval {
    /// The time.
    pub now: Moment,
}

/// Command from a group that starts, or the supervisor: tick it. Replaces an earlier registration.
#[derive(Debug)]
pub struct RegisterGroup {
    /// The group.
    pub group: GroupId,
    /// Its actor.
    pub to: Recipient<TickGroup>,
    /// The ticks that it needs.
    pub next: Arc<NextTick>,
}

/// Command from a link that starts. Replaces an earlier registration; a link that is gone
/// unregisters itself by being gone.
#[derive(Debug)]
pub struct RegisterLink {
    /// The peer.
    pub peer: NodeId,
    /// The link's actor.
    pub to: Recipient<HeartbeatInterval>,
}

/// Command from the copier: put a copy that was received in the place of a group's state, and start the group
/// again. At most one per group.
pub struct InstallGroup {
    /// The group.
    pub group: GroupId,
    /// The copy, as the copier numbers it.
    pub copy: u64,
    /// The copy's end.
    pub cut: Cut,
    /// Set if the copy creates this node's replica.
    pub create: Option<GroupIdentity>,
    /// Answered once the group runs: whether the copy was needed and installed.
    pub done: oneshot::Sender<bool>,
}

/// Command from the reconciler: end a group's replica on this node, and delete all that it stored. At most one per
/// group.
pub struct RemoveGroup {
    /// The group.
    pub group: GroupId,
    /// The replica; another one is left alone.
    pub replica: ReplicaId,
    /// Answered once nothing is left; dropped if that did not succeed.
    pub done: oneshot::Sender<()>,
}

/// Fact from the founder to the supervisor: a step may be due. Offered: the supervisor looks anyway.
pub struct LookAtFounding;

/// To the supervisor, from itself or an earlier one: compare what should run with what does.
pub struct LookAround;

/// Command from a group that is too far behind for its leader's log, or from the reconciler for a new replica. Offered;
/// repeated until there is no need for it.
#[derive(Debug, Clone)]
pub struct TakeCopy {
    /// The group.
    pub group: GroupId,
    /// The node that leads it.
    pub from: NodeId,
    /// Set if this node has no replica yet: the one that the copy creates.
    pub create: Option<GroupIdentity>,
}

/// Fact from a link: a message about a copy. Offered; what is lost is asked for again.
#[derive(Debug)]
pub struct CopyArrived {
    /// The authenticated sender.
    pub from: NodeId,
    /// The message.
    pub frame: CopyFrame,
}

/// Fact from a link: a message about the registry. Offered; what is lost is asked for again.
#[derive(Debug)]
pub struct RegistryArrived {
    /// The authenticated sender.
    pub from: NodeId,
    /// The message.
    pub frame: RegistryFrame,
}

/// Fact from a group: its log cannot be read any more. At most one per life.
#[derive(Debug)]
pub struct GroupFailed {
    /// The group.
    pub group: GroupId,
    /// Why.
    pub error: StorageError,
}

/// Fact from a group: its leader has shown that the replica's log is stale. At most one per life.
#[derive(Debug)]
pub struct ReplicaStale {
    /// The group.
    pub group: GroupId,
    /// What is wrong with it.
    pub fence: ReplicaFence,
}

/// To the reconciler, from the transport: another node has said something about this one. Offered; the next look finds it too.
pub struct Called;
