//! Deliberately broken shells: the negative controls of the simulator (CH-6).

use bytes::Bytes;
use polyraft_core::cluster::conf_change::{ConfChange, ConfChangeKind};
use polyraft_core::entry::{Configuration, EntryKind, LogEntry, Member};
use polyraft_core::ports::GroupAppend;
use polyraft_core::proposals::batch;
use polyraft_core::raft::output::Committed;

/// One way to break a host's shell. Each must be noticed, by an invariant or by an assertion.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Sabotage {
    /// Tells the replica that appends are durable as soon as they are queued.
    AcknowledgeBeforeDurable,
    /// Tells the replica that all queued appends are durable when the first of them are.
    AcknowledgeOutOfOrder,
    /// Goes on acknowledging after a commit has failed.
    AcknowledgeAfterFailure,
    /// Leaves the hard state out of every commit.
    HardStateUnsaved,
    /// Saves the term and forgets the vote.
    VoteUnsaved,
    /// Leaves configurations out of every commit.
    ConfigurationUnsaved,
    /// Saves a configuration with the entry that proposes it, before that is committed.
    ConfigurationEarly,
    /// Forgets the old voters of a joint configuration when it is saved.
    JointQuorumIgnored,
    /// Writes appends over the old log without truncating it: drops each conflicting append.
    TruncationSkipped,
    /// Reads damaged entries as if their checksums were right.
    ChecksumIgnored,
    /// Has no parity for the redo log's last frame, and so takes a damaged one for torn.
    ParityIgnored,
    /// Does not tell the replica that its appends died with the log writer.
    LostAppends,
    /// Comes back on an empty disk under the id that it had.
    WipedUnderOldId,
    /// Applies the second of two committed entries first.
    ApplyOutOfOrder,
    /// Applies the first entry after a restart twice.
    AppliedTwice,
    /// Passes over the last entry of a slice.
    EntrySkipped,
    /// Makes state durable without the applied index that it belongs to.
    StateWithoutIndex,
    /// Answers a proposal when it is submitted.
    AnswerOnSubmit,
    /// Answers whoever waits for an entry's index, whichever term they proposed in.
    WaitersByIndex,
    /// Drops the units that wait when leadership is lost, without an answer.
    QueueDropped,
    /// Answers reads at the applied index without asking a leader.
    StaleRead,
    /// Ticks only when nothing waits to be applied.
    HeartbeatsBehindApply,
    /// Lets a leader count on its followers for longer than they keep to it.
    LeaseTooLong,
    /// Counts a leader's lease in ticks, of which a pause has none.
    LeaseInTicks,
    /// Votes as soon as it has started, although leaders may count on its earlier incarnation.
    VotesAtOnce,
    /// Does not tell leaders that a peer has started anew.
    RestartsUnseen,
    /// Renews support between nodes in an epoch that has ended, as if nobody had written its end down.
    EpochRenewed,
    /// Takes a late node heartbeat of a peer's earlier incarnation for a current one.
    LateHeartbeatBelieved,
    /// Lets a sticky follower enter any later term that it hears of.
    AnyTermFollowed,
    /// Lets a sticky follower campaign when it is told to.
    CampaignsOnCommand,
    /// Lets a leader that transfers leadership count on its followers meanwhile.
    TransferUntold,
    /// Leaves out a leader's ticks once it has committed everything, whatever its followers lack.
    QuiescesEarly,
    /// Counts on a peer's support from when it arrives, not from when it was asked for.
    SupportFromArrival,
    /// Does not tell a replica that is rebuilt in a running process which leader it followed.
    RebuiltForgets,
    /// Lets a follower forget a leader that a change of members has left without a vote.
    DroppedLeaderForgotten,
    /// Does not tell a quiesced leader the time, so that it counts its followers' silence from before it quiesced.
    QuiescenceCountsAsSilence,
    /// Does not tell a quiesced replica that support has ended.
    QuiescesOnEndedEpoch,
    /// Does not tell a follower that its leader's node denies leading the group.
    DenialsIgnored,
}

impl Sabotage {
    /// Every one of them.
    pub const ALL: [Self; 38] = [
        Self::AcknowledgeBeforeDurable,
        Self::AcknowledgeOutOfOrder,
        Self::AcknowledgeAfterFailure,
        Self::HardStateUnsaved,
        Self::VoteUnsaved,
        Self::ConfigurationUnsaved,
        Self::ConfigurationEarly,
        Self::JointQuorumIgnored,
        Self::TruncationSkipped,
        Self::ChecksumIgnored,
        Self::ParityIgnored,
        Self::LostAppends,
        Self::WipedUnderOldId,
        Self::ApplyOutOfOrder,
        Self::AppliedTwice,
        Self::EntrySkipped,
        Self::StateWithoutIndex,
        Self::AnswerOnSubmit,
        Self::WaitersByIndex,
        Self::QueueDropped,
        Self::StaleRead,
        Self::HeartbeatsBehindApply,
        Self::LeaseTooLong,
        Self::LeaseInTicks,
        Self::VotesAtOnce,
        Self::RestartsUnseen,
        Self::EpochRenewed,
        Self::LateHeartbeatBelieved,
        Self::AnyTermFollowed,
        Self::CampaignsOnCommand,
        Self::TransferUntold,
        Self::QuiescesEarly,
        Self::SupportFromArrival,
        Self::RebuiltForgets,
        Self::DroppedLeaderForgotten,
        Self::QuiescenceCountsAsSilence,
        Self::QuiescesOnEndedEpoch,
        Self::DenialsIgnored,
    ];

    /// Whether it is about leaders that answer reads without asking.
    pub fn is_of_leases(self) -> bool {
        use Sabotage::{LeaseInTicks, LeaseTooLong, RestartsUnseen, TransferUntold, VotesAtOnce};
        matches!(self, LeaseTooLong | LeaseInTicks | VotesAtOnce | RestartsUnseen | TransferUntold)
            || matches!(self, Self::SupportFromArrival | Self::RebuiltForgets)
    }

    /// What becomes of an append on its way to a log of `len` entries, saved with `configuration`.
    pub(super) fn spoil(self, append: &mut GroupAppend, len: usize, configuration: &Configuration) {
        match self {
            Self::HardStateUnsaved => append.hard_state = None,
            Self::VoteUnsaved => {
                if let Some(hard_state) = &mut append.hard_state {
                    hard_state.vote = None;
                }
            }
            Self::ConfigurationUnsaved => append.configuration = None,
            Self::ConfigurationEarly => {
                let entry = append.entries.iter().find(|e| e.kind == EntryKind::ConfChange);
                let early = entry.and_then(|entry| configured_early(configuration, entry));
                append.configuration = early.or(append.configuration.take());
            }
            Self::JointQuorumIgnored => {
                if let Some(configuration) = &mut append.configuration {
                    configuration.voters_outgoing.clear();
                    configuration.auto_leave = false;
                }
            }
            Self::TruncationSkipped => {
                let end = len as u64;
                if append.entries.first().is_some_and(|first| first.index.get() <= end) {
                    append.entries.retain(|entry| entry.index.get() > end);
                }
            }
            _ => {}
        }
    }

    /// What becomes of a slice of committed entries on its way to the machine.
    pub(super) fn spoil_slice<W>(self, slice: &mut [Committed<W>]) {
        match (self, slice) {
            (Self::ApplyOutOfOrder, [first, second, ..]) => {
                std::mem::swap(&mut first.entry, &mut second.entry);
                std::mem::swap(&mut first.entry.index, &mut second.entry.index);
            }
            (Self::EntrySkipped, [_, .., last]) => last.entry.data = Bytes::new(),
            _ => {}
        }
    }
}

/// The configuration that a change of one replica leads to.
fn configured_early(before: &Configuration, entry: &LogEntry) -> Option<Configuration> {
    let change = ConfChange::decode(&entry.data).ok()?;
    let step = change.steps.first()?;
    let mut after = before.clone();
    after.voters.retain(|id| *id != step.replica);
    after.learners.retain(|id| *id != step.replica);
    match step.kind {
        ConfChangeKind::AddVoter => after.voters.push(step.replica),
        ConfChangeKind::AddLearner => after.learners.push(step.replica),
        ConfChangeKind::Remove => after.members.retain(|m| m.replica != step.replica),
    }
    let is_new = |m: &&Member| !after.members.contains(m);
    let new: Vec<_> = change.members.iter().filter(is_new).copied().collect();
    after.members.extend(new);
    after.voters.sort();
    after.index = entry.index;
    Some(after)
}

/// The entry with every unit of its batch twice.
pub(super) fn repeated(entry: &LogEntry) -> LogEntry {
    let Ok(batch) = batch::decode(entry.data.clone()) else { return entry.clone() };
    let twice = batch.units.iter().chain(&batch.units);
    LogEntry { data: batch::encode(batch.time_ms, twice), ..entry.clone() }
}
