//! Mutations: bugs that the simulator switches on in production code, to show that it would find them.
//!
//! Promise: without the feature `mutations`, which only the tests enable, none is ever on and the compiler removes them.
//! Not here: bugs that a wrapper around a port can inject.

use std::cell::Cell;

/// A deliberate bug.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Mutation {
    /// A majority of the nodes bootstraps without waiting for the others.
    BootstrapByMajority,
    /// A node that does not answer counts as one that agrees to a bootstrap.
    SilenceIsConsent,
    /// A node bootstraps a group that a peer stores with other members.
    DataIgnored,
    /// A restarted node acts on its own replica of the registry before a quorum confirms it.
    UnconfirmedRegistry,
    /// A node's first report to the registry omits the groups that it stores.
    StoredGroupLeftOut,
    /// The registry forgets removed groups, so that a configuration file brings them back.
    RemovalsForgotten,
    /// Learners count as caught up before they have a snapshot.
    EarlyPromotion,
    /// No leader leaves a joint configuration.
    JointNeverLeft,
    /// A transfer goes on although its sender has installed a snapshot itself.
    SenderReplaced,
    /// A snapshot resets the log only if it is too short, not if it disagrees.
    LogComparedByLength,
    /// A snapshot is installed although the replica has caught up by its log.
    OldSnapshotInstalled,
    /// The log is dropped before the snapshot is the group's state.
    LogDroppedFirst,
    /// An acknowledgement counts entries that were only sent.
    SentCountsAsDurable,
    /// A learner counts towards the minimum of voters in sync.
    LearnerCountsAsVoter,
    /// Two replicas in one datacentre count as two datacentres.
    DatacenterCountedTwice,
    /// Too few replicas in sync are found, and reported as a refusal, only after the append.
    RefusedAfterAppend,
    /// A new leader takes all members to be in sync, as they were in the term before.
    InSyncInherited,
    /// An idle leader keeps a replica in sync whose node is dead.
    IdleKeepsDeadReplica,
    /// An idle leader keeps a replica in sync that is out of service.
    IdleKeepsFaultedReplica,
    /// Of two reports about a group, that of the older term counts.
    OlderTermWins,
    /// A node never asks again after it has missed a report.
    LostReportIgnored,
    /// Nodes repeat their reports although nothing has changed.
    PeriodicReports,
    /// A batch of topics is not checked against itself.
    DuplicatesInBatch,
    /// A topic is changed whichever epoch the caller expects.
    EpochIgnored,
    /// The cluster version is raised before every member supports it.
    VersionRaisedEarly,
    /// A node's heartbeats leave out that it holds the cluster version.
    HoldUnannounced,
    /// The registry's changes leave out deleted rows.
    DeletionOmitted,
    /// A replica leaves before its successor has caught up.
    OldReplicaRemovedEarly,
    /// A replica that should stay a learner gets a vote.
    RemoteLearnerPromoted,
    /// The planner makes moves that gain nothing, so replicas go back and forth.
    MovesWithoutGain,
    /// A unit is applied although its session has its sequence.
    DuplicatesApplied,
    /// A session that has expired begins anew with a retry.
    ExpiredSessionAccepted,
    /// A leader's proposal counts in a later term too.
    TermIgnored,
    /// A rejected command's changes stay in the feed.
    RejectedChangesKept,
    /// A recovery keeps the survivor on the lowest node, whatever its log.
    FirstSurvivorChosen,
    /// A survivor goes on in the configuration that it had.
    OldMembersKept,
    /// A directory that a recovery has given up is not told so.
    GivenUpUntold,
    /// A recovered registry is taken to have lost nothing.
    RegistryTrusted,
    /// A restored log goes on with the next index.
    LostEntriesReused,
    /// A machine is not told that its state was restored.
    RestoreUntold,
    /// A backup is read before the acknowledged writes are in the durable state.
    BackupUnconfirmed,
    /// A backup holds no proposals, and takes each group's entry from one round of questions.
    MomentUnchecked,
    /// A pinned pass of a snapshot reads what later flushes have written.
    PinnedRowsOverwritten,
    /// A restore fills each group as soon as it has emptied it, while others still serve their old state.
    RestoredOneByOne,
    /// The repetition of an interrupted replacement empties the groups that were filled already.
    RestoreBegunAnew,
    /// Old backups are deleted although a recovery has lost data since.
    PrunedAfterLoss,
    /// A group on every node has a voter on each, although one zone has most of them.
    ZonesIgnored,
    /// Replicas are compared at different entries.
    EntriesMixed,
    /// A file's new end is committed before its bytes are durable.
    FileEndCommittedFirst,
    /// A removed file is deleted before the removal is committed.
    FileDeletedFirst,
    /// A snapshot leaves out what was appended to its files meanwhile.
    FileTailOmitted,
    /// Rows are read without their digest.
    DigestIgnored,
    /// The registry's rows are loaded although they do not add up to their sum.
    RegistrySumIgnored,
    /// The registry's rows are served as the disk returns them.
    RegistryPageUnchecked,
    /// A damaged replica is deleted before the source of its successor has been read.
    SourceUnverified,
    /// A replica that applies nothing goes on leading and serving.
    StuckReplicaKept,
    /// A replica counts as stuck only while it has entries to apply.
    WaitingQueriesIgnored,
    /// A leader stays although another voter reaches more nodes.
    BrokenLinksIgnored,
    /// A link counts as sound while its heartbeats pass.
    SlowLinksIgnored,
    /// Followers obey a leader whose heartbeats are as late as its entries.
    LateLeaderObeyed,
    /// No follower passes on the calls of a node that does not reach the leader.
    NoDetour,
    /// A call goes on waiting for a former leader that applies nothing.
    StuckCallsWait,
    /// A leader stays on a node that its clients cannot reach.
    ObstaclesIgnored,
    /// Leadership returns to a preferred leader that would give it up again.
    UnfitLeaderPreferred,
    /// A leader stamps its own clock, whatever the others show.
    OwnClockStamped,
    /// A group's time stands still while it is ahead of the clocks.
    GroupTimeStops,
    /// A pipeline's command is proposed although the one before it was not.
    PipelineGapIgnored,
    /// Reads go on waiting for a replica that is bypassed, and clients are sent to it.
    BypassesUntold,
    /// An idle link to an overloaded follower counts as better than the leader's.
    IdleLinksTrusted,
    /// A disk counts as sound while each write ends within an election timeout.
    SlowDisksIgnored,
    /// An actor that takes no messages counts as sound while its thread runs.
    HungActorsIgnored,
    /// A group shrinks onto any voters that answer heartbeats.
    NextVotersUntested,
    /// A leader tells its successor only once to campaign.
    TransferNotRepeated,
    /// A change of members counts on a replica that applies nothing, or is behind a faulty link.
    HalfWorkingMembersCounted,
    /// The verdict on every group is that it serves.
    OutagesUnreported,
    /// Each group keeps a long log for an absent member, however many others do.
    LogBudgetIgnored,
    /// A node forgets at its start that the cluster has removed it.
    OwnRemovalForgotten,
    /// A group's only voter serves after a start although its node has met no peer.
    LoneStartServes,
    /// A read of the registry waits for the first node that it has asked.
    RegistryAskedOnce,
    /// Queries for entries that may never come share their limit with all other reads.
    LongPollsCounted,
    /// A feed leaves a query behind with each cancelled call.
    FeedAsksAgain,
    /// The answer to the second copy of a forward counts, although the first one's is under way.
    ResendLosesAnswer,
}

thread_local! {
    static ON: Cell<Option<Mutation>> = const { Cell::new(None) };
}

impl Mutation {
    /// Whether this bug is switched on for the current thread.
    #[inline]
    pub fn is_on(self) -> bool {
        cfg!(feature = "mutations") && ON.get() == Some(self)
    }

    /// Switches one bug on for the current thread, or none.
    #[cfg(feature = "mutations")]
    pub fn set(mutation: Option<Self>) {
        ON.set(mutation);
    }
}
