//! Group handle: what an embedder holds of one group.
//!
//! ```text
//! propose ─→ Batcher ─→ … committed, applied ─→ Applied
//! read ────→ Group ─index confirmed→ Applier ─→ the machine's answer
//! ```
//!
//! A handle is a cheap clone and stays valid across restarts of the group's actors, and while its replicas move.
//! It works on every node: a follower forwards proposals to its leader and asks it for read indexes, and a node
//! without a replica has the leader's node answer. Calls need a tokio runtime with time enabled, any one; the node
//! itself runs on threads of its own.

mod durability;
pub(crate) mod feed;
pub(crate) mod files;
pub(crate) mod leader_guard;
mod replication;
mod session;
pub(crate) mod slices;
pub(crate) mod submit;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use polyraft_actors::directory::GroupCell;
use polyraft_actors::directory::router::GroupRouter;
use polyraft_actors::messages::group::{GetBatcherStats, TransferLeader};
use polyraft_core::error::{ProposeError, ReadError};
use polyraft_core::ids::{GroupId, LogIndex, NodeId, Term};
use polyraft_core::ports::state_machine::Response;
use polyraft_core::proposals::batch::Unit;
use polyraft_core::proposals::priority::Priority;
use polyraft_core::proposals::propose_batcher::BatcherStats;
use polyraft_core::status::{GroupEvent, GroupStatus, Role};
use polyraft_core::trace::TraceContext;
use polyraft_core::wire::message::{AppliedUnit, Freshness};
use tokio::sync::{broadcast, oneshot};

use crate::group_handle::files::FileReader;
use crate::metrics::calls::CallMetrics;

/// A command that was committed and applied.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Applied {
    /// The entry that carried it.
    pub index: LogIndex,
    /// The entry's term.
    pub term: Term,
    /// The command's position within the entry, from 0.
    pub sub_index: u32,
    /// What the state machine answered.
    pub response: Response,
}

/// Commands that were committed and applied as one contiguous run of one entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AppliedBatch {
    /// The entry that carried them.
    pub index: LogIndex,
    /// The entry's term.
    pub term: Term,
    /// The first command's position within the entry, from 0; the others follow it.
    pub first_sub_index: u32,
    /// One answer per command, in order.
    pub responses: Vec<Response>,
}

/// One group of the cluster, for callers on one node.
#[derive(Clone)]
pub struct GroupHandle {
    group: GroupRouter,
    deadline: Duration,
    metrics: Arc<CallMetrics>,
    /// `None` on a simulated node.
    /// Weak, or a handle would keep the data directory of a dropped node locked.
    files: Option<std::sync::Weak<FileReader>>,
    trace: Option<TraceContext>,
    priority: Priority,
}

impl GroupHandle {
    pub(crate) fn new(
        group: GroupRouter,
        deadline: Duration,
        metrics: Arc<CallMetrics>,
        files: Option<std::sync::Weak<FileReader>>,
    ) -> Self {
        Self { group, deadline, metrics, files, trace: None, priority: Priority::Normal }
    }

    pub(crate) fn cell(&self) -> Option<Arc<GroupCell>> {
        self.group.cell()
    }

    pub(crate) fn is_known(&self) -> bool {
        self.group.is_known()
    }

    /// The group's id.
    pub fn id(&self) -> GroupId {
        self.group.id()
    }

    /// The group's name.
    pub fn name(&self) -> Arc<str> {
        self.status().name
    }

    /// Whether this node has a replica of the group.
    pub fn is_here(&self) -> bool {
        self.group.cell().is_some()
    }

    /// The replica as it last published itself. Never waits for the group.
    ///
    /// On a node without a replica: where the registry places the group, and the term, the leader and the last
    /// entry that answers to this node's calls have reported. The replica is [`ReplicaId::NONE`](crate::ReplicaId::NONE) then.
    pub fn status(&self) -> GroupStatus {
        self.group.status()
    }

    /// How long the group's state machine has worked on this node since it got its replica or started, for commands and
    /// queries. Zero on a node without a replica. Never waits.
    pub fn busy_time(&self) -> Duration {
        self.group.cell().map_or(Duration::ZERO, |cell| cell.busy_time())
    }

    /// The group's events from now on, those of this node's replica. 256 wait for a slow receiver; one
    /// that falls further behind gets `Lagged` with how many it missed, and goes on with the oldest
    /// that is kept. It slows down neither the group nor other receivers. It lasts while replicas come
    /// and go, and is closed when the group is removed or the node stops.
    ///
    /// # Examples
    /// ```
    /// # use polyraft::GroupEvent;
    /// # use tokio::sync::broadcast::error::RecvError;
    /// # async fn run(group: polyraft::GroupHandle) -> Result<(), Box<dyn std::error::Error>> {
    /// let mut events = group.subscribe();
    /// loop {
    ///     match events.recv().await {
    ///         Ok(GroupEvent::LeaderChanged { leader, .. }) => println!("leader: {leader:?}"),
    ///         Ok(_) => {}
    ///         // Events were dropped: the status has the current leader.
    ///         Err(RecvError::Lagged(_)) => println!("leader: {:?}", group.status().leader),
    ///         Err(RecvError::Closed) => break,
    ///     }
    /// }
    /// # Ok(()) }
    /// ```
    pub fn subscribe(&self) -> broadcast::Receiver<GroupEvent> {
        self.group.subscribe()
    }

    /// The same handle with another deadline for its calls; the default is the configured one. It
    /// counts from the call, and waiting for a group that is being rebuilt is part of it. [`Duration::MAX`] waits
    /// without end, but a proposal expires if a leader on another node has not proposed it within an hour.
    ///
    /// # Examples
    /// ```
    /// # use std::time::Duration;
    /// # use polyraft::{Priority, ProposeError};
    /// # async fn run(group: polyraft::GroupHandle) -> Result<(), Box<dyn std::error::Error>> {
    /// let bulk = group.with_priority(Priority::Low).with_deadline(Duration::from_secs(60));
    /// match bulk.propose("import row 1").await {
    ///     Ok(applied) => println!("{:?}", applied.response),
    ///     Err(ProposeError::Expired { .. }) => println!("still queued after 60 s; safe to retry"),
    ///     Err(error) => return Err(error.into()),
    /// }
    /// # Ok(()) }
    /// ```
    #[must_use]
    pub fn with_deadline(&self, deadline: Duration) -> Self {
        Self { deadline, ..self.clone() }
    }

    /// The same handle for calls that are part of a sampled trace: of each proposal, the node that leads
    /// tells its own sink ([`crate::NodeConfig::with_trace_sink`]) which stages it reached when. Reads
    /// tell nothing.
    ///
    /// # Examples
    /// ```
    /// # use polyraft::TraceContext;
    /// # async fn run(group: polyraft::GroupHandle, traceparent: &str) -> Result<(), Box<dyn std::error::Error>> {
    /// let group = match TraceContext::from_traceparent(traceparent) {
    ///     Some(trace) => group.with_trace(trace),
    ///     None => group, // The header is malformed, or the request is not sampled.
    /// };
    /// group.propose("add apple").await?;
    /// # Ok(()) }
    /// ```
    #[must_use]
    pub fn with_trace(&self, trace: TraceContext) -> Self {
        Self { trace: Some(trace), ..self.clone() }
    }

    /// The same handle for proposals of another priority than [`Priority::Normal`]. Where several wait for the group, a
    /// higher one is proposed first; of 17 batches at least one is of each priority that waits. Two proposals
    /// of different priorities may change places. Reads have no priority.
    ///
    /// # Examples
    /// See [`GroupHandle::with_deadline`].
    #[must_use]
    pub fn with_priority(&self, priority: Priority) -> Self {
        Self { priority, ..self.clone() }
    }

    /// Proposes one command, up to [`crate::limits::COMMAND_BYTES_MAX`] bytes, and waits until it is
    /// committed **and** applied by the leader, and by this node's replica: a [`GroupHandle::read_stale`]
    /// that follows finds it.
    ///
    /// It is applied at most once. If the leader changes or fails, the runtime retries until the deadline, and a retry
    /// gets the first answer. To retry beyond the deadline, use [`GroupHandle::with_session`].
    ///
    /// Where another node leads, a replica that is behind is waited for during half of the time that is
    /// left until the deadline; one that fails or is rebuilt is not waited for. The answer is `Ok` then,
    /// too, because the command is committed.
    ///
    /// # Errors
    /// See [`ProposeError`]; [`ProposeError::may_have_committed`] tells whether a plain retry is safe.
    ///
    /// # Cancellation
    /// Dropping the future is safe. The command may still be proposed, commit and apply.
    ///
    /// # Examples
    /// ```
    /// # async fn run(group: polyraft::GroupHandle) -> Result<(), Box<dyn std::error::Error>> {
    /// match group.propose("withdraw 10").await {
    ///     Ok(applied) if applied.response.is_accepted() => println!("applied at index {}", applied.index),
    ///     Ok(applied) => println!("rejected by the state machine: {:?}", applied.response.body()),
    ///     // A second call could withdraw twice, unless both have the same session and sequence.
    ///     Err(error) if error.may_have_committed() => println!("outcome unknown: {error}"),
    ///     Err(error) if error.is_retryable() => println!("not committed, safe to retry: {error}"),
    ///     Err(error) => return Err(error.into()),
    /// }
    /// # Ok(()) }
    /// ```
    pub async fn propose(&self, command: impl Into<Bytes>) -> Result<Applied, ProposeError> {
        let unit = Unit { atomic: false, commands: vec![command.into()] };
        let AppliedUnit { index, term, first_sub_index, mut responses } = self.run(unit).await?;
        let response = responses.pop().expect("one command has one response");
        Ok(Applied { index, term, sub_index: first_sub_index, response })
    }

    /// Proposes independent commands as one contiguous run of one entry: all are committed, or none.
    /// Each is accepted or rejected by the state machine on its own. One command to
    /// [`crate::limits::BATCH_COMMANDS_MAX`], together no larger than one entry.
    ///
    /// # Errors
    /// As for [`GroupHandle::propose`].
    ///
    /// # Cancellation
    /// As for [`GroupHandle::propose`].
    ///
    /// # Examples
    /// ```
    /// # async fn run(group: polyraft::GroupHandle) -> Result<(), Box<dyn std::error::Error>> {
    /// let batch = group.propose_batch(vec!["add apple".into(), "add pear".into()]).await?;
    /// for (position, response) in batch.responses.iter().enumerate() {
    ///     if !response.is_accepted() {
    ///         println!("command {position} was rejected: {:?}", response.body());
    ///     }
    /// }
    /// # Ok(()) }
    /// ```
    pub async fn propose_batch(&self, commands: Vec<Bytes>) -> Result<AppliedBatch, ProposeError> {
        self.run(Unit { atomic: false, commands }).await.map(AppliedBatch::from)
    }

    /// Proposes commands that take effect together: if the state machine rejects one, none does,
    /// and every response is a rejection; the one that caused it keeps its body. As many
    /// commands and bytes as in [`GroupHandle::propose_batch`].
    ///
    /// # Errors
    /// As for [`GroupHandle::propose`].
    ///
    /// # Cancellation
    /// As for [`GroupHandle::propose`].
    ///
    /// # Examples
    /// ```
    /// # async fn run(group: polyraft::GroupHandle) -> Result<(), Box<dyn std::error::Error>> {
    /// let transfer = group.propose_atomic(vec!["debit alice 10".into(), "credit bob 10".into()]).await?;
    /// if transfer.responses.iter().any(|response| !response.is_accepted()) {
    ///     println!("neither account has changed: {:?}", transfer.responses);
    /// }
    /// # Ok(()) }
    /// ```
    pub async fn propose_atomic(&self, commands: Vec<Bytes>) -> Result<AppliedBatch, ProposeError> {
        self.run(Unit { atomic: true, commands }).await.map(AppliedBatch::from)
    }

    /// Answers a query from a state that reflects every proposal acknowledged before the call, on
    /// any node. Costs a round trip to the leader, and now and then a heartbeat round, shared by many reads
    /// ([`ClusterConfig::read_leases`](crate::ClusterConfig::read_leases)).
    /// Source: Raft thesis §6.4.
    ///
    /// # Errors
    /// See [`ReadError`]. A read may always be repeated. Without a leader it fails with [`ReadError::TimedOut`], in the last
    /// second of its deadline.
    ///
    /// # Cancellation
    /// Dropping the future is safe.
    ///
    /// # Examples
    /// ```
    /// # use polyraft::ReadError;
    /// # async fn run(group: polyraft::GroupHandle) -> Result<(), Box<dyn std::error::Error>> {
    /// match group.read("balance").await {
    ///     Ok(balance) => println!("current: {balance:?}"),
    ///     // Without a quorum, this caller accepts an old value.
    ///     Err(ReadError::TimedOut { .. }) => println!("possibly stale: {:?}", group.read_stale("balance").await?),
    ///     Err(error) => return Err(error.into()),
    /// }
    /// # Ok(()) }
    /// ```
    pub async fn read(&self, query: impl Into<Bytes>) -> Result<Bytes, ReadError> {
        self.answer(query.into(), Freshness::Latest).await
    }

    /// Answers a query from what this node has applied, which may be old; on a node without a replica, from what
    /// the nearest one in sync has, and never from before a proposal's result or an answer that this node has received.
    ///
    /// # Errors
    /// See [`ReadError`].
    ///
    /// # Cancellation
    /// Dropping the future is safe.
    ///
    /// # Examples
    /// See [`GroupHandle::read`].
    pub async fn read_stale(&self, query: impl Into<Bytes>) -> Result<Bytes, ReadError> {
        self.answer(query.into(), Freshness::AtLeast(LogIndex::ZERO)).await
    }

    /// Answers a query once the entry `index` is applied here, from a state that reflects it; on a node without a
    /// replica, where it is applied first. A caller that asks again for the entry behind [`GroupStatus::applied`], read
    /// before the call, follows all changes of the group without polling. Waits for a minute at most.
    ///
    /// # Errors
    /// [`ReadError::TimedOut`] if there was no such entry until the deadline; else see [`ReadError`].
    ///
    /// # Cancellation
    /// Dropping the future is safe.
    ///
    /// # Examples
    /// Watch a value:
    ///
    /// ```
    /// # use polyraft::{LogIndex, ReadError};
    /// # async fn run(group: polyraft::GroupHandle) -> Result<(), ReadError> {
    /// let mut next = LogIndex::ZERO;
    /// loop {
    ///     let applied = group.status().applied; // Before the read, so that no change is missed.
    ///     match group.read_behind(next, "balance").await {
    ///         Ok(balance) => println!("{balance:?}"),
    ///         Err(ReadError::TimedOut { .. }) => continue, // No new entry yet.
    ///         Err(error) => return Err(error),
    ///     }
    ///     next = applied.next();
    /// }
    /// # }
    /// ```
    pub async fn read_behind(
        &self,
        index: LogIndex,
        query: impl Into<Bytes>,
    ) -> Result<Bytes, ReadError> {
        self.group.read(query.into(), Freshness::AtLeast(index), self.deadline).await
    }

    /// As [`GroupHandle::read`], but always answered by the replica that leads, on whichever node. A state machine
    /// may keep there, beside the replicated state, what only the leader needs: who was heard when, for example.
    /// What it keeps so is gone with the leadership. These queries are answered in order, and ahead of all others that wait.
    ///
    /// # Errors
    /// See [`ReadError`].
    ///
    /// # Cancellation
    /// Dropping the future is safe.
    ///
    /// # Examples
    /// ```
    /// # use polyraft::ReadError;
    /// # async fn run(group: polyraft::GroupHandle) -> Result<(), Box<dyn std::error::Error>> {
    /// // The leader's state machine tracks client sessions in memory.
    /// match group.read_of_leader("live sessions").await {
    ///     Ok(sessions) => println!("{sessions:?}"),
    ///     Err(ReadError::TimedOut { .. }) => println!("no leader answered; try again"),
    ///     Err(error) => return Err(error.into()),
    /// }
    /// # Ok(()) }
    /// ```
    pub async fn read_of_leader(&self, query: impl Into<Bytes>) -> Result<Bytes, ReadError> {
        self.answer(query.into(), Freshness::OfLeader).await
    }

    /// Asks this node's replica, which leads, to transfer leadership to the voter on `to`. Returns whether
    /// the request was taken: false if this replica does not lead, if there is no voter on `to`, and if
    /// the group is down or busy. The outcome is a [`GroupEvent::LeaderChanged`].
    /// Source: Raft thesis §3.10.
    ///
    /// # Examples
    /// ```
    /// # use polyraft::NodeId;
    /// # async fn run(group: polyraft::GroupHandle) -> Result<(), Box<dyn std::error::Error>> {
    /// let target = NodeId::new(2);
    /// if !group.transfer_leader(target) {
    ///     println!("transfer not started; the leader is {:?}", group.status().leader);
    /// }
    /// # Ok(()) }
    /// ```
    pub fn transfer_leader(&self, to: NodeId) -> bool {
        let Some(cell) = self.group.cell() else { return false };
        let GroupStatus { role, configuration, .. } = cell.status();
        let heir = configuration.replica_on(to).filter(|heir| configuration.is_voter(*heir));
        role == Role::Leader
            && heir.is_some()
            && cell.addrs().is_some_and(|a| a.group.try_send(TransferLeader { to }).is_ok())
    }

    /// The batcher's counters and queue; `None` while the group is down, or not on this node.
    pub async fn batcher_stats(&self) -> Option<BatcherStats> {
        let (reply, stats) = oneshot::channel();
        self.group.cell()?.addrs()?.batcher.try_send(GetBatcherStats { reply }).ok()?;
        stats.await.ok()
    }

    async fn run(&self, unit: Unit) -> Result<AppliedUnit, ProposeError> {
        let proposing = self.metrics.propose();
        let outcome = self.group.propose(unit, self.deadline, self.trace, self.priority).await;
        proposing.end(&outcome);
        outcome
    }

    async fn answer(&self, query: Bytes, freshness: Freshness) -> Result<Bytes, ReadError> {
        let (started, is_stale) =
            (std::time::Instant::now(), matches!(freshness, Freshness::AtLeast(_)));
        let (asked, mut left) = (tokio::time::Instant::now(), self.deadline);
        let outcome = loop {
            let outcome = self.group.read(query.clone(), freshness, left).await;
            let Err(ReadError::TimedOut { group, .. }) = outcome else { break outcome };
            // A replica gives up after three election timeouts. An election on slow disks may take longer.
            left = self.deadline.saturating_sub(asked.elapsed());
            if left < Duration::from_secs(1) {
                break Err(ReadError::TimedOut { group, deadline: self.deadline });
            }
        };
        self.metrics.read(is_stale, started, &outcome);
        outcome
    }
}

impl std::fmt::Debug for GroupHandle {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("GroupHandle").field(&self.id()).finish()
    }
}

impl From<AppliedUnit> for AppliedBatch {
    fn from(unit: AppliedUnit) -> Self {
        let AppliedUnit { index, term, first_sub_index, responses } = unit;
        Self { index, term, first_sub_index, responses }
    }
}
