//! Mutations: deliberate bugs of the services, which the simulator must catch.
//!
//! Without the feature `mutations` every switch is off at compile time, and [`may_pause`] does nothing.

use std::cell::{Cell, RefCell};
use std::time::Duration;

/// One bug.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mutation {
    /// New data is taken although too few voters have space.
    FullDisksIgnored,
    /// Kafka: a batch is appended behind one that was refused.
    RefusedBatchOvertaken,
    /// A node that knows no leader keeps its clients.
    NoRedirect,
    /// A node's copy of the users counts however old it is.
    UsersNeverAge,
    /// Kafka: a half-sent request keeps memory that others wait for.
    StalledSendersKept,
    /// Kafka: an unknown producer may begin with any batch.
    FirstBatchOvertaken,
    /// Kafka: a batch that is sent again is appended again.
    DuplicatesAppended,
    /// After a restore or a recovery, a partition gives the lost offsets to new records.
    LostOffsetsReused,
    /// Kafka: a topic that is restored after its deletion keeps its producers' sequences.
    OtherSequencesKept,
    /// Kafka: a topic that is restored in place forgets its producers' sequences.
    OwnSequencesForgotten,
    /// Kafka: a topic that returns after its deletion, or in another cluster, stores a retry from before its backup again.
    RestoredRetriesAppended,
    /// Kafka: below cluster version 16, a leader acknowledges every duplicate from before a restore.
    RestoredDuplicatesUnchecked,
    /// Kafka: below cluster version 13, a leader takes every restore for the beginning of a leader epoch.
    SharedEpochIgnored,
    /// Kafka: a batch gets its node's time, whatever those before it have.
    AppendTimeFalls,
    /// Kafka: a member of an earlier generation may commit offsets.
    GenerationIgnored,
    /// Kafka: compaction skips a segment whose first batches lose nothing.
    SmallGainSkipped,
    /// Kafka: a pass of compaction has its checkpoint before it removes anything.
    CheckpointFirst,
    /// Kafka: a tombstone's time counts from its append.
    TombstonesAgeFromAppend,
    /// Kafka: a survivor of compaction is indexed under its own offset.
    IndexedByOwnOffset,
    /// Kafka: compaction may drop the log's last record.
    LastBatchDropped,
    /// Kafka: the id of a deleted topic finds the newest topic.
    OldIdReachesNewTopic,
    /// Kafka: `read_committed` gets the records of open transactions.
    OpenRecordsFetched,
    /// Kafka: compaction goes beyond the last stable offset.
    OpenCompacted,
    /// Kafka: an aborted record replaces the earlier ones of its key.
    AbortedKeysMapped,
    /// Kafka: a producer goes on in its epoch after its transaction has timed out.
    TimeoutKeepsEpoch,
    /// Kafka: a transaction is complete after its first marker.
    CompletedEarly,
    /// Kafka: an offset is fetched although an open transaction may replace it.
    StableUnchecked,
    /// Kafka: a participant never asks about a transaction that stays open.
    NothingResolved,
    /// Kafka: a marker replaces the records that have its key.
    MarkersAreKeys,
    /// Kafka: an abort is overlooked if its marker is beyond the batches that were read.
    LaterAbortsForgotten,
    /// Kafka: the aborts of batches count although their file has been replaced since.
    FileUnconfirmed,
    /// Kafka: a marker ends whichever transaction of its producer is open.
    EndIgnoresNumbers,
    /// Kafka: a late EndTxn of an older client ends the next transaction.
    NoConnectionGuard,
    /// Kafka: a producer keeps its id after its coordinator is restored.
    ProducerIdKept,
    /// Kafka: a batch is appended although its transaction has ended since the coordinator was asked.
    NumberUnchecked,
    /// Kafka: a partition forgets the end of a transaction that has written nothing there.
    EmptyEndForgotten,
    /// Kafka: a transaction times out only by the time in its entry.
    TimeoutByLogTime,
    /// Kafka: a backup leaves the coordinators of transactions out.
    CoordinatorsLeftOut,
    /// Kafka: a restore aborts the transactions that were decided.
    DecidedAborted,
    /// etcd: a node that leads again goes on with the deadlines that its leases had.
    LeaseTermIgnored,
    /// etcd: a watcher that is one revision behind does not catch up.
    WatchSkipsRevision,
    /// etcd: streams go on without a leader.
    StreamsOutliveLeader,
    /// etcd: a linearizable read is answered by the local replica.
    ReadsAreLocal,
}

thread_local! {
    static ON: Cell<Option<Mutation>> = const { Cell::new(None) };
    static PAUSES: RefCell<Option<Pauses>> = const { RefCell::new(None) };
}

/// Gives the length of each pause, if there is to be one.
pub type Pauses = Box<dyn Fn() -> Option<Duration>>;

/// Marks a gap between two steps, which the simulator widens so that other tasks come between.
pub async fn may_pause() {
    if cfg!(feature = "mutations")
        && let Some(pause) = PAUSES.with_borrow(|pauses| pauses.as_ref()?())
    {
        tokio::time::sleep(pause).await;
    }
}

/// Decides about [`may_pause`] on the current thread.
#[cfg(feature = "mutations")]
pub fn set_pauses(pauses: Option<Pauses>) {
    PAUSES.set(pauses);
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
