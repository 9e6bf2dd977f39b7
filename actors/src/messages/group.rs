//! Messages to a group's actors: from each other, from links, from callers.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use actix::Recipient;
use bytes::Bytes;
use polyraft_core::apply::executor::ApplyFault;
use polyraft_core::cluster::ack::Condition;
use polyraft_core::cluster::conf_change::ConfChange;
use polyraft_core::cluster::leadership::{Leadership, Replication};
use polyraft_core::cluster::reconciler::Progress;
use polyraft_core::error::ProposeError;
use polyraft_core::ids::{GroupId, Incarnation, LogIndex, NodeId, ReplicaId, Term};
use polyraft_core::ports::LogReader;
use polyraft_core::proposals::batch::Unit;
use polyraft_core::proposals::priority::Priority;
use polyraft_core::proposals::propose_batcher::BatcherStats;
use polyraft_core::proposals::stamp::Stamp;
use polyraft_core::raft::output::Refusal;
use polyraft_core::raft::replica::WakeFilter;
use polyraft_core::time::Moment;
use polyraft_core::wire::message::{AppliedUnit, Envelope, Forward};
use tokio::sync::oneshot;

use crate::messages::disk::{AppendPersisted, Appends, Flush};
use crate::messages::tick::TickGroup;
use crate::proposals::held_answers::HeldAnswer;
use crate::proposals::proposal::{BatchWaiters, UnitReply};
use crate::proposals::proposal_trace::TracedUnit;
use crate::proposals::remote_reply::ReadReplyTo;
use crate::runtime::address::mailbox;
use crate::runtime::guard::Kill;
use crate::runtime::inbox::{Mail, mail};
use crate::runtime::mailbox::{ActorKind, messages};
use crate::runtime::stall::Stall;

messages!(
    PeerMessage,
    BatchDecided,
    Submit,
    CommitLearned,
    Read,
    PeerUnreachable,
    TransferLeader,
    Campaign,
    LogWriterReplaced,
    LeaderDenied,
    GetProgress,
    GetLatestChange,
    ChangeMembers,
    CommitAll,
    ConfirmIndex,
    Propose,
    Forwarded,
    ForwardOutcome,
    ForwardsLost,
    LeaderChanged,
    SubmitRefused,
    HoldAnswers,
    GetBatcherStats,
    Applied,
    ApplyFailed,
    FlushTick,
    FlusherReplaced,
    AskLeader,
    MemberOut,
    StepDown,
    InSyncChanged
);

mailbox! {
    /// The mailbox of a group's own actor.
    GroupMailbox: Applied, AskLeader, Campaign, ChangeMembers, CommitAll, GetLatestChange, GetProgress, Kill, LeaderDenied,
        LogWriterReplaced, MemberOut, PeerUnreachable, Stall, StepDown, TickGroup, TransferLeader
}

mail! {
    /// What the inbox of a group's own actor takes.
    GroupMail: AppendPersisted, CommitLearned, ConfirmIndex, PeerMessage, Read, Submit
}

impl Mail for GroupMail {
    const ACTOR: ActorKind = ActorKind::Group;
    type Patience = WakeFilter;

    fn can_wait(&self, wake_filter: &WakeFilter) -> bool {
        match self {
            Self::AppendPersisted(_) => wake_filter.for_disk,
            Self::PeerMessage(message) => wake_filter.covers(&message.envelope),
            _ => false,
        }
    }
}

mailbox! {
    /// The mailbox of a batcher.
    BatcherMailbox: ForwardsLost, GetBatcherStats, InSyncChanged, Kill, LeaderChanged, Stall, SubmitRefused
}

mail! {
    /// What the inbox of a batcher takes.
    BatcherMail: BatchDecided, ForwardOutcome, Forwarded, Propose
}

impl Mail for BatcherMail {
    const ACTOR: ActorKind = ActorKind::Batcher;
    /// Whether the batcher's queue is empty.
    type Patience = bool;

    fn can_wait(&self, is_empty: &bool) -> bool {
        *is_empty && matches!(self, Self::BatchDecided(_))
    }
}

mailbox! {
    /// The mailbox of an applier.
    ApplierMailbox: FlushTick, FlusherReplaced, HoldAnswers, Kill, Stall
}

/// Fact from a link: a peer's message for this group. Offered; when the inbox is full it is dropped, as a network
/// may, and Raft repeats it.
#[derive(Debug)]
pub struct PeerMessage {
    /// The authenticated sender.
    pub from: NodeId,
    /// Its message.
    pub envelope: Envelope,
}

/// Fact from a batch's credit to the batcher: the batch has ended, at this moment. One per `Submit`.
#[derive(Debug, Clone, Copy)]
pub struct BatchDecided(pub Moment);

/// Command from the batcher: propose one batch. A fact by its credits: batches in flight are capped.
#[derive(Debug)]
pub struct Submit {
    /// The encoded batch.
    pub batch: Bytes,
    /// Its waiter.
    pub waiters: BatchWaiters,
}

/// Fact from the batcher: another node's leader has applied an entry. At most one per turn of the
/// batcher.
#[derive(Debug, Clone, Copy)]
pub struct CommitLearned {
    /// The entry.
    pub index: LogIndex,
    /// Its term.
    pub term: Term,
}

/// Command from a handle: a linearizable read. Refused when the inbox is full, or when
/// `READS_WAITING_MAX` wait.
#[derive(Debug)]
pub struct Read {
    /// The query for the state machine.
    pub query: Bytes,
    /// Whether it fails unless this replica leads.
    pub of_leader: bool,
    /// Where the answer goes.
    pub reply: ReadReplyTo,
}

/// Fact from a link: messages to a peer were dropped, or its connection is gone. Offered.
#[derive(Debug, Clone, Copy)]
pub struct PeerUnreachable {
    /// The peer.
    pub node: NodeId,
}

/// Command from a handle or the supervisor: transfer leadership to the replica on `to`. Offered.
#[derive(Debug, Clone, Copy)]
pub struct TransferLeader {
    /// The node to lead.
    pub to: NodeId,
}

/// Question of a caller on any node: how far the members are. Offered; the caller asks again.
#[derive(Debug)]
pub struct AskLeader {
    /// The node to transfer leadership to, if it has a voter that is in sync.
    pub transfer_to: Option<NodeId>,
    /// Answered at once; with `None` if this replica does not lead.
    pub reply: oneshot::Sender<Option<Replication>>,
}

/// Command: a leader ends its leadership, since its links are too slow for a transfer. Offered; a later round repeats it.
#[derive(Debug, Clone, Copy)]
pub struct StepDown;

/// Fact from a peer: its replica is out of service. Offered; its heartbeats repeat it.
#[derive(Debug, Clone, Copy)]
pub struct MemberOut {
    /// The peer.
    pub node: NodeId,
}

/// Fact from a group that leads, to its batcher: who is in sync. One per change.
#[derive(Debug)]
pub struct InSyncChanged(pub Arc<Leadership>);

/// Command from the supervisor: campaign now. Offered.
#[derive(Debug, Clone, Copy)]
pub struct Campaign;

/// Fact from a peer: this group's replica there does not lead in that term. Offered; the peer is asked again.
#[derive(Debug, Clone, Copy)]
pub struct LeaderDenied {
    /// The term in which it was believed to lead.
    pub term: Term,
}

/// Fact from the supervisor: the log writer died and this is its successor. What was under way is
/// submitted again.
pub struct LogWriterReplaced {
    /// The new log writer.
    pub log: Arc<Recipient<Appends>>,
    /// Reads what it writes.
    pub reader: Arc<dyn LogReader>,
}

/// Command of a recovery: take the whole log for committed. Offered; one per call.
#[derive(Debug)]
pub struct CommitAll;

/// Question of the reconciler: the progress of the group's members. Offered; one per pass.
#[derive(Debug)]
pub struct GetProgress {
    /// Answered at once; with nothing if this replica does not lead.
    pub reply: oneshot::Sender<BTreeMap<ReplicaId, Progress>>,
}

/// Question of the reconciler: the index of the group's latest change of members. Offered; one per pass.
#[derive(Debug)]
pub struct GetLatestChange {
    /// Answered at once; with `None` if this replica does not lead, or a change may be pending.
    pub(crate) reply: oneshot::Sender<Option<LogIndex>>,
}

/// Command from the reconciler: propose a change of members. Offered; the next pass shows the result.
#[derive(Debug)]
pub struct ChangeMembers {
    /// The index of the configuration that the change was made for. With another one nothing is proposed.
    pub seen: LogIndex,
    /// The change.
    pub change: ConfChange,
}

/// Question of the reconciler: an index that everything committed by now is within. Offered.
#[derive(Debug)]
pub struct ConfirmIndex {
    /// Answered with the index, 8 bytes big-endian, once a quorum has confirmed the leader.
    pub reply: ReadReplyTo,
}

/// Command from a handle: propose one unit. Refused when the inbox is full: the caller gets
/// that the group is overloaded.
#[derive(Debug)]
pub struct Propose {
    /// What to propose.
    pub unit: Unit,
    /// How long it may wait before it is proposed.
    pub deadline: Duration,
    /// If the caller is sampled.
    pub trace: Option<TracedUnit>,
    /// The priority in the queue.
    pub priority: Priority,
    /// When it is acknowledged.
    pub condition: Condition,
    /// Its identity in a session.
    pub stamp: Option<Stamp>,
    /// Where the outcome goes.
    pub reply: UnitReply,
}

/// Fact from a link: a peer forwards one of its callers' units. Offered; the peer's caller times out
/// if it is dropped.
#[derive(Debug)]
pub struct Forwarded {
    /// The node that forwards.
    pub peer: NodeId,
    /// Its replica of the group, if it has one.
    pub from: ReplicaId,
    /// The request.
    pub forward: Forward,
    /// The request's own, as of its arrival.
    pub trace: Option<TracedUnit>,
}

/// Fact from a link: the outcome of a unit that was forwarded. Offered.
#[derive(Debug)]
pub struct ForwardOutcome {
    /// The request.
    pub request_id: u64,
    /// What the leader's node said.
    pub outcome: Result<AppliedUnit, ProposeError>,
}

/// Fact from a link: the connection to a peer is gone, and answers with it.
#[derive(Debug, Clone, Copy)]
pub struct ForwardsLost {
    /// The peer.
    pub peer: NodeId,
}

/// Fact from the group: who leads. One per change.
#[derive(Debug, Clone, Copy)]
pub struct LeaderChanged {
    /// The term.
    pub term: Term,
    /// The leader's node, if known.
    pub leader: Option<NodeId>,
    /// Whether that is this node.
    pub leads: bool,
}

/// Fact from the group: a batch was not proposed. One per `Submit` at most.
#[derive(Debug)]
pub struct SubmitRefused {
    /// The batch.
    pub batch: Bytes,
    /// Its waiter.
    pub waiters: BatchWaiters,
    /// Why.
    pub why: Refusal,
}

/// Fact from a batcher to the applier: outcomes that arrived in one turn. Bounded by the units that
/// are forwarded and unanswered.
#[derive(Debug)]
pub struct HoldAnswers(pub(crate) Vec<HeldAnswer>);

/// Asks for the metrics (BP-21).
#[derive(Debug)]
pub struct GetBatcherStats {
    /// Where they go.
    pub reply: oneshot::Sender<BatcherStats>,
}

/// Fact from the applier to the group: once when the state is open, then one per flush, and one per
/// slice while the group waits for it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Applied {
    /// The group.
    pub group: GroupId,
    /// The incarnation that it belongs to.
    pub incarnation: Incarnation,
    /// The last applied index.
    pub index: LogIndex,
    /// The last applied index that is durable: compaction stays below it.
    pub durable: LogIndex,
    /// Entries that wait here.
    pub backlog_entries: usize,
    /// Charged bytes of the entries that wait here.
    pub backlog_bytes: usize,
    /// Whether the machine has storage of its own.
    pub has_own_storage: bool,
}

/// Fact from the applier to the group or its supervisor, at most one per incarnation: the group is faulted.
#[derive(Debug)]
pub struct ApplyFailed {
    /// The group.
    pub group: GroupId,
    /// The incarnation that it belongs to.
    pub incarnation: Incarnation,
    /// The entry that could not be applied; the applied index is the one before.
    pub index: LogIndex,
    /// Why.
    pub reason: ApplyFault,
}

/// A query for the applier's scheduler. Refused when too many wait.
#[derive(Debug)]
pub struct Query {
    /// For the machine.
    pub query: Bytes,
    /// Answered once this index is applied, by event.
    pub at_least: LogIndex,
    /// Whether it is a cursor of the feed instead.
    pub of_feed: bool,
    /// Where the answer goes. Dropped if the applier dies first; a read may be repeated.
    pub reply: ReadReplyTo,
}

/// Command from a timer, every flush interval: bring the durable state up to the applied one.
#[derive(Debug, Clone, Copy)]
pub struct FlushTick;

/// Fact from the supervisor: the flusher died and this is its successor. What was outstanding is
/// sent again; flushing twice is harmless.
#[derive(Debug)]
pub struct FlusherReplaced {
    /// The new flusher.
    pub to: Recipient<Flush>,
}
