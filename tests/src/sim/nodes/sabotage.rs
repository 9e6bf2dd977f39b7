//! Sabotage: the broken variants that the simulator of whole nodes must catch.

use std::sync::Mutex;

use polyraft_core::mutation::Mutation;
use polyraft_service::mutation::Mutation as ServiceMutation;

use super::{Run, Workload, services, topics};

/// Seeds within which each variant must be caught.
const SEEDS_MAX: u64 = 200;

/// What is broken on purpose: production code, a port, or a rule for operators.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Sabotage {
    /// A bug in production code.
    Code(Mutation),
    /// One in a service.
    Service(ServiceMutation),
    /// Disks report syncs that never happened, and crashes take back what was not synced.
    LyingDisks,
    /// The log is written without terms, votes and commit indexes.
    ForgottenVotes,
    /// State is made durable under the applied index of the flush before.
    StateWithoutIndex,
    /// The network repeats requests, and sessions do not notice.
    RepeatedRequests,
    /// State machines read their own replica's clock.
    OwnClock,
    /// A node that lost its data is let in, and stays.
    WipedAdmitted,
    /// Reads do not ask whether there is a newer leader.
    UnconfirmedReads,
    /// A crash takes back what a blank node agreed to.
    ForgottenAgreement,
    /// A crash takes it back although the node has created its group since.
    AgreementChanged,
    /// Snapshots claim one entry more than they hold.
    SnapshotsAhead,
    /// Rows that change during a transfer are not sent again.
    ChangesNotSent,
    /// The last row of a snapshot is missing.
    HalfSnapshots,
    /// A snapshot counts as installed, and is not.
    NothingInstalled,
    /// The log is not kept for a member that receives a snapshot.
    LogNotKept,
    /// The chunks of a snapshot go into the state that is in use.
    StateOverwritten,
    /// A snapshot has no configuration.
    ConfigurationLeftOut,
    /// A node that comes back with an older copy of its disks is let in.
    OldDisksAdmitted,
    /// A node whose replicas are lost keeps the identity of its data.
    LostLogAdmitted,
    /// A node deletes a replica because a peer does not know its group.
    DeletedWhenUnknown,
    /// Peers compare only how often a directory was started.
    StartsOnlyCounted,
    /// Peers do not compare where a directory's journal ended.
    RecordsNotCompared,
    /// A node ignores callers that are not its peers.
    CallersUnheard,
    /// Removals and moves are made whatever the risks.
    ChangesUnchecked,
    /// A node is ready before its replicas vote.
    ReadyAtOnce,
    /// A leader gives up voters for nodes that do not run.
    VotersNotKept,
    /// A fence is not written down.
    FencesForgotten,
    /// Snapshots lack the rows of sessions.
    SessionsNotSent,
    /// Snapshots lack the changes of the feed.
    FeedNotSent,
    /// The redo log has no parity, and so takes a damaged last frame for a torn one.
    ParityIgnored,
}

impl Sabotage {
    const OF_TOPICS: &[Self] = &[
        Self::Code(Mutation::SentCountsAsDurable),
        Self::Code(Mutation::LearnerCountsAsVoter),
        Self::Code(Mutation::DatacenterCountedTwice),
        Self::Code(Mutation::RefusedAfterAppend),
        Self::Code(Mutation::InSyncInherited),
        Self::Code(Mutation::IdleKeepsDeadReplica),
        Self::Code(Mutation::IdleKeepsFaultedReplica),
        Self::Code(Mutation::OlderTermWins),
        Self::Code(Mutation::LostReportIgnored),
        Self::Code(Mutation::PeriodicReports),
        Self::Code(Mutation::DuplicatesInBatch),
        Self::Code(Mutation::EpochIgnored),
        Self::Code(Mutation::VersionRaisedEarly),
        Self::Code(Mutation::HoldUnannounced),
        Self::Code(Mutation::DeletionOmitted),
        Self::Code(Mutation::OldReplicaRemovedEarly),
        Self::Code(Mutation::RemoteLearnerPromoted),
        Self::Code(Mutation::MovesWithoutGain),
    ];

    const OF_DAMAGE: &[Self] = &[
        Self::Code(Mutation::RegistrySumIgnored),
        Self::Code(Mutation::RegistryPageUnchecked),
        Self::Code(Mutation::SourceUnverified),
        Self::Code(Mutation::DigestIgnored),
        Self::ParityIgnored,
    ];

    const OF_LASTING: &[Self] = &[
        Self::Code(Mutation::StuckReplicaKept),
        Self::Code(Mutation::BrokenLinksIgnored),
        Self::Code(Mutation::ObstaclesIgnored),
        Self::Code(Mutation::UnfitLeaderPreferred),
        Self::Code(Mutation::SlowLinksIgnored),
        Self::Code(Mutation::NoDetour),
        Self::Code(Mutation::StuckCallsWait),
        Self::Code(Mutation::WaitingQueriesIgnored),
        Self::Code(Mutation::OwnClockStamped),
        Self::Code(Mutation::GroupTimeStops),
        Self::Code(Mutation::PipelineGapIgnored),
        Self::Code(Mutation::HungActorsIgnored),
    ];

    const OF_ABSENCE: &[Self] = &[
        Self::Code(Mutation::LogBudgetIgnored),
        Self::Code(Mutation::OwnRemovalForgotten),
        Self::Code(Mutation::LoneStartServes),
    ];

    const OF_WAITS: &[Self] = &[
        Self::Code(Mutation::LongPollsCounted),
        Self::Code(Mutation::FeedAsksAgain),
        Self::Code(Mutation::ResendLosesAnswer),
        Self::Code(Mutation::RegistryAskedOnce),
    ];

    const OF_KAFKA: &[Self] = &[
        Self::Service(ServiceMutation::FullDisksIgnored),
        Self::Service(ServiceMutation::RefusedBatchOvertaken),
        Self::Service(ServiceMutation::NoRedirect),
        Self::Service(ServiceMutation::UsersNeverAge),
        Self::Service(ServiceMutation::DuplicatesAppended),
        Self::Service(ServiceMutation::AppendTimeFalls),
        Self::Service(ServiceMutation::GenerationIgnored),
        Self::Service(ServiceMutation::StalledSendersKept),
        Self::Service(ServiceMutation::FirstBatchOvertaken),
        Self::Code(Mutation::OutagesUnreported),
        Self::Code(Mutation::StuckReplicaKept),
        Self::Code(Mutation::BrokenLinksIgnored),
        Self::Code(Mutation::ObstaclesIgnored),
        Self::Code(Mutation::BypassesUntold),
    ];

    const OF_COMPACTION: &[Self] = &[
        Self::Service(ServiceMutation::SmallGainSkipped),
        Self::Service(ServiceMutation::CheckpointFirst),
        Self::Service(ServiceMutation::TombstonesAgeFromAppend),
        Self::Service(ServiceMutation::IndexedByOwnOffset),
        Self::Service(ServiceMutation::LastBatchDropped),
        Self::Service(ServiceMutation::OldIdReachesNewTopic),
        Self::Service(ServiceMutation::OtherSequencesKept),
        Self::Service(ServiceMutation::RestoredRetriesAppended),
    ];

    const OF_TRANSACTIONS: &[Self] = &[
        Self::Service(ServiceMutation::OpenRecordsFetched),
        Self::Service(ServiceMutation::OpenCompacted),
        Self::Service(ServiceMutation::AbortedKeysMapped),
        Self::Service(ServiceMutation::TimeoutKeepsEpoch),
        Self::Service(ServiceMutation::CompletedEarly),
        Self::Service(ServiceMutation::StableUnchecked),
        Self::Service(ServiceMutation::NothingResolved),
        Self::Service(ServiceMutation::MarkersAreKeys),
        Self::Service(ServiceMutation::LaterAbortsForgotten),
        Self::Service(ServiceMutation::FileUnconfirmed),
        Self::Service(ServiceMutation::EndIgnoresNumbers),
        Self::Service(ServiceMutation::NoConnectionGuard),
        Self::Service(ServiceMutation::ProducerIdKept),
        Self::Service(ServiceMutation::NumberUnchecked),
        Self::Service(ServiceMutation::EmptyEndForgotten),
        Self::Service(ServiceMutation::TimeoutByLogTime),
        Self::Service(ServiceMutation::CoordinatorsLeftOut),
        Self::Service(ServiceMutation::DecidedAborted),
    ];

    const OF_ETCD: &[Self] = &[
        Self::Service(ServiceMutation::FullDisksIgnored),
        Self::Service(ServiceMutation::LeaseTermIgnored),
        Self::Service(ServiceMutation::WatchSkipsRevision),
        Self::Service(ServiceMutation::StreamsOutliveLeader),
        Self::Service(ServiceMutation::NoRedirect),
        Self::Service(ServiceMutation::ReadsAreLocal),
        Self::Service(ServiceMutation::UsersNeverAge),
        Self::Code(Mutation::StuckReplicaKept),
        Self::Code(Mutation::BrokenLinksIgnored),
        Self::Code(Mutation::BypassesUntold),
    ];

    const OF_SESSIONS: &[Self] = &[
        Self::Code(Mutation::DuplicatesApplied),
        Self::Code(Mutation::ExpiredSessionAccepted),
        Self::Code(Mutation::TermIgnored),
        Self::Code(Mutation::RejectedChangesKept),
        Self::SessionsNotSent,
        Self::FeedNotSent,
    ];

    const OF_DISASTERS: &[Self] = &[
        Self::Code(Mutation::FirstSurvivorChosen),
        Self::Code(Mutation::OldMembersKept),
        Self::Code(Mutation::GivenUpUntold),
        Self::Code(Mutation::RegistryTrusted),
        Self::Code(Mutation::LostEntriesReused),
        Self::Code(Mutation::RestoreUntold),
        Self::Code(Mutation::BackupUnconfirmed),
    ];

    const OF_BACKUPS: &[Self] = &[
        Self::Code(Mutation::MomentUnchecked),
        Self::Code(Mutation::PinnedRowsOverwritten),
        Self::Code(Mutation::RestoredOneByOne),
        Self::Code(Mutation::RestoreBegunAnew),
        Self::Code(Mutation::PrunedAfterLoss),
        Self::Code(Mutation::ZonesIgnored),
        Self::Service(ServiceMutation::LostOffsetsReused),
        Self::Service(ServiceMutation::OwnSequencesForgotten),
        Self::Service(ServiceMutation::RestoredRetriesAppended),
    ];

    const OF_HELD: &[Self] = &[
        Self::Service(ServiceMutation::RestoredDuplicatesUnchecked),
        Self::Service(ServiceMutation::SharedEpochIgnored),
    ];

    /// The variants that a workload must catch.
    pub fn of(workload: Workload) -> &'static [Self] {
        use Sabotage::*;
        match workload {
            Workload::Faults => &[
                LyingDisks,
                ForgottenVotes,
                StateWithoutIndex,
                RepeatedRequests,
                OwnClock,
                WipedAdmitted,
                UnconfirmedReads,
                SnapshotsAhead,
            ],
            Workload::Bootstrap => &[
                Code(Mutation::BootstrapByMajority),
                Code(Mutation::SilenceIsConsent),
                Code(Mutation::DataIgnored),
                ForgottenAgreement,
                AgreementChanged,
            ],
            Workload::Snapshots => &[
                Code(Mutation::SenderReplaced),
                Code(Mutation::LogComparedByLength),
                Code(Mutation::OldSnapshotInstalled),
                Code(Mutation::LogDroppedFirst),
                LogNotKept,
                StateOverwritten,
                ChangesNotSent,
                HalfSnapshots,
                NothingInstalled,
            ],
            Workload::Members => &[
                Code(Mutation::UnconfirmedRegistry),
                Code(Mutation::StoredGroupLeftOut),
                Code(Mutation::RemovalsForgotten),
                Code(Mutation::EarlyPromotion),
                Code(Mutation::JointNeverLeft),
                SnapshotsAhead,
                ConfigurationLeftOut,
                OldDisksAdmitted,
                LostLogAdmitted,
                DeletedWhenUnknown,
            ],
            Workload::Careless => &[
                StartsOnlyCounted,
                RecordsNotCompared,
                CallersUnheard,
                ChangesUnchecked,
                ReadyAtOnce,
                VotersNotKept,
                FencesForgotten,
            ],
            Workload::Topics => Self::OF_TOPICS,
            Workload::Files => &[Code(Mutation::FileTailOmitted)],
            Workload::Backups => Self::OF_BACKUPS,
            Workload::Held => Self::OF_HELD,
            Workload::Disasters => Self::OF_DISASTERS,
            Workload::Comparisons => &[Code(Mutation::EntriesMixed)],
            Workload::Damage => Self::OF_DAMAGE,
            Workload::Lasting => Self::OF_LASTING,
            Workload::Absence => Self::OF_ABSENCE,
            Workload::Waits => Self::OF_WAITS,
            Workload::Kafka => Self::OF_KAFKA,
            Workload::Transactions => Self::OF_TRANSACTIONS,
            Workload::Compaction => Self::OF_COMPACTION,
            Workload::Etcd => Self::OF_ETCD,
            Workload::Sessions => Self::OF_SESSIONS,
        }
    }

    /// A seed that fails with this variant, and its failure.
    ///
    /// # Errors
    /// No seed fails, or the first one fails for another reason or also without the variant.
    pub fn catch(self, workload: Workload) -> Result<(u64, String), String> {
        // The seeds before it take minutes, and do not show that variant.
        let first = match self {
            Self::Service(ServiceMutation::RefusedBatchOvertaken) => 113,
            Self::Service(ServiceMutation::FileUnconfirmed) => 24,
            _ => 1,
        };
        for run in (first..=SEEDS_MAX).chain(1..first).map(|seed| Run::new(workload, seed)) {
            let symptom = match workload {
                Workload::Topics => topics::symptom(self, run.seed),
                Workload::Kafka | Workload::Etcd | Workload::Transactions => {
                    services::can_show(self, run.seed).then_some("")
                }
                _ => Some(""),
            };
            let Some(symptom) = symptom else { continue };
            let Some(failure) = Run { sabotage: Some(self), ..run }.play().failure else {
                continue;
            };
            return match failure_of_control(run) {
                Some(failure) => Err(format!("{failure}\n  {}", run.command())),
                None if failure.contains(symptom) => Ok((run.seed, failure)),
                None => Err(format!("seed {} fails for another reason: {failure}", run.seed)),
            };
        }
        Err(format!("not caught within {SEEDS_MAX} seeds"))
    }

    pub(super) fn service_mutation(self) -> Option<ServiceMutation> {
        if let Self::Service(mutation) = self { Some(mutation) } else { None }
    }

    pub(super) fn mutation(self) -> Option<Mutation> {
        match self {
            Self::Code(mutation) => Some(mutation),
            Self::RepeatedRequests => Some(Mutation::DuplicatesApplied),
            _ => None,
        }
    }
}

/// Of a run without a variant. Many variants are caught by the same seed, which is played once if it passes.
fn failure_of_control(run: Run) -> Option<String> {
    static PASSED: Mutex<Vec<(Workload, u64)>> = Mutex::new(Vec::new());
    let (passed, key) =
        (|| PASSED.lock().expect("no thread panics with it"), (run.workload, run.seed));
    if passed().contains(&key) {
        return None;
    }
    run.play().failure.or_else(|| {
        passed().push(key);
        None
    })
}
