//! Group: the actor that owns one replica and does what its outputs say.
//!
//! ```text
//! links, Batcher, LogWriter, readers ─→ inbox ─┬→ feed ─→ one turn: take the output, dispatch it
//! Tick, Reconciler, Applier ─→ mailbox ───────────┘
//! ```
//!
//! Every message only feeds the replica. One turn behind all of them takes the output, so that a burst of messages
//! makes one append and one send. Inputs that would let nothing go on wait for the next turn. The actor never waits.
//! Not here: anything about terms or quorums (`polyraft_core::raft::replica`).

pub mod applier;
pub mod batcher;
mod commit_linger;
mod detour;
mod election_watch;
mod intake;
mod late_leader;
mod leading;
pub mod log_share;
pub mod members;

#[doc(hidden)]
pub use crate::deprecated::group::*;

use std::cell::Cell;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use actix::prelude::*;
use bytes::Bytes;
use polyraft_core::entry::LogEntry;
use polyraft_core::error::{ProposeError, ReadError};
use polyraft_core::failpoint::{self, Step};
use polyraft_core::ids::{GroupId, Incarnation, LogIndex, NodeId};
use polyraft_core::mutation::Mutation;
use polyraft_core::ports::{LogReader, StorageError};
use polyraft_core::prefetch;
use polyraft_core::proposals::pending::Undecided;
use polyraft_core::raft::log_tail::Fetch;
use polyraft_core::raft::output::{self, Committed, Output};
use polyraft_core::raft::replica::{Replica, WakeFilter};
use polyraft_core::status::{GroupEvent, Role};
use polyraft_core::time::Moment;
use polyraft_core::wire::message::Envelope;

use crate::apply::backlog::Queries;
use crate::apply::scheduler::ApplyScheduler;
use crate::directory::bypass::Bypass;
use crate::directory::{Directory, GroupCell};
use crate::disk::log_writer_progress::LogWriterProgress;
use crate::group::commit_linger::CommitLinger;
use crate::group::election_watch::ElectionWatch;
use crate::group::leading::Leading;
use crate::group::log_share::LogShare;
use crate::link::outgoing;
use crate::messages::disk::{Append, Appends};
use crate::messages::group::{
    Applied, Campaign, GroupMail, InSyncChanged, LeaderChanged, LeaderDenied, LogWriterReplaced,
    PeerUnreachable, Query, SubmitRefused,
};
use crate::messages::snapshot::FetchSnapshot;
use crate::messages::store_kind::{StoreKind, note_damage};
use crate::messages::supervisor::{GroupFailed, ReplicaStale};
use crate::messages::tick::TickGroup;
use crate::metric_catalogue::Stage;
use crate::proposals::entry_metrics::EntryMetrics;
use crate::proposals::proposal::{BatchWaiters, CommittedEntry};
use crate::proposals::remote_reply::ReadReplyTo;
use crate::proposals::stage_clock::StageClock;
use crate::runtime::clock::Clock;
use crate::runtime::gauge_share::GaugeShare;
use crate::runtime::guard::{DownGuard, killable};
use crate::runtime::inbox::{OwnInbox, TakesTurns};
use crate::runtime::mailbox::{ActorKind, deliver_fact, messages, offer};
use crate::runtime::memory_budget::Charge;
use crate::runtime::next_tick::NextTick;
use crate::runtime::turn_end::at_turn_end;
use crate::runtime::workers::Workers;

messages!(Fetched, AnnounceCommit);

/// Fact from a worker: durable entries that the replica asked for. One per fetch in flight.
#[derive(Debug)]
struct Fetched {
    fetch: Fetch,
    entries: std::thread::Result<Result<Vec<LogEntry>, StorageError>>,
}

/// To itself: the followers should know by now that everything up to here is committed.
struct AnnounceCommit(LogIndex);

/// Where a group's outputs go, in one incarnation.
pub struct GroupPorts {
    /// The journal.
    pub log: Arc<Recipient<Appends>>,
    /// Durable entries older than the tail.
    pub reader: Arc<dyn LogReader>,
    /// Runs reads of the journal.
    pub workers: Arc<dyn Workers>,
    /// Measures.
    pub clock: Arc<dyn Clock>,
    /// How the log writer is doing.
    pub log_progress: Arc<LogWriterProgress>,
    /// The ticks that the replica needs.
    pub next_tick: Arc<NextTick>,
    /// The state machine.
    pub desk: Arc<ApplyScheduler<GroupCell>>,
    /// Links to peers, and the snapshot transfer.
    pub directory: Arc<Directory>,
    /// How much of the log is kept.
    pub log_share: LogShare,
    /// Counts the log towards [`LogShare::bytes`].
    pub(crate) log_budget: Charge,
    /// Counts the entries in memory.
    pub memory: Charge,
    /// Where the group is published.
    pub cell: Arc<GroupCell>,
    /// Receives leader changes.
    pub leader_changed: Recipient<LeaderChanged>,
    /// Receives who is in sync.
    pub in_sync_changed: Recipient<InSyncChanged>,
    /// Takes back batches that could not be proposed.
    pub refused: Recipient<SubmitRefused>,
    /// Is notified when the group cannot go on.
    pub failed: Recipient<GroupFailed>,
    /// Gets the report that the replica is stale, once.
    pub stale: Option<Recipient<ReplicaStale>>,
    pub(crate) metrics: Arc<EntryMetrics>,
}

/// A read that waits for its index.
pub struct ReadWaiter {
    /// `None` if the index is all that is wanted.
    query: Option<Bytes>,
    of_leader: bool,
    reply: ReadReplyTo,
    asked: Moment,
}

/// A replica with its waiters.
pub(crate) type GroupReplica = Replica<BatchWaiters, ReadWaiter>;

thread_local! {
    /// What is left of this thread's last output. Its memory is still in the cache.
    static SPENT: Cell<Output<BatchWaiters, ReadWaiter>> = Cell::default();
}

/// The actor.
pub struct Group {
    id: GroupId,
    node: NodeId,
    incarnation: Incarnation,
    replica: GroupReplica,
    ports: GroupPorts,
    read_deadline: Duration,
    /// Of the log writer, when something was fed last.
    commits_seen: u64,
    /// The version of the set of live nodes that the replica knows.
    live_seen: u64,
    inbox: OwnInbox<GroupMail>,
    /// Whether the replica was fed since its output was taken.
    dirty: bool,
    /// Whether the replica was quiesced after the last turn.
    was_quiesced: bool,
    /// The commit index that waits for an append to travel with, and its timer.
    announcing: Option<(LogIndex, SpawnHandle)>,
    linger: CommitLinger,
    leading: Leading,
    late_leader: Option<late_leader::LateLeader>,
    elections: ElectionWatch,
    stages: StageClock,
    reads_waiting: GaugeShare,
    _guard: DownGuard,
}

impl Group {
    /// The group `id` on `node`, over a restored replica.
    pub fn new(
        (node, id): (NodeId, GroupId),
        replica: GroupReplica,
        ports: GroupPorts,
        inbox: OwnInbox<GroupMail>,
        read_deadline: Duration,
        guard: DownGuard,
    ) -> Self {
        let incarnation = guard.incarnation();
        let elections = ElectionWatch::new(ports.clock.now(), replica.status().term);
        Self {
            id,
            node,
            incarnation,
            late_leader: None,
            replica,
            ports,
            read_deadline,
            commits_seen: 0,
            live_seen: 0,
            inbox,
            dirty: true,
            was_quiesced: false,
            announcing: None,
            linger: CommitLinger::default(),
            leading: Leading::default(),
            elections,
            stages: StageClock::default(),
            reads_waiting: GaugeShare::new(metrics::gauge!("polyraft_reads_waiting")),
            _guard: guard,
        }
    }

    /// The replica, for an input from the mailbox. It has all that came to the inbox before.
    fn replica(&mut self) -> &mut GroupReplica {
        if self.take_mail().is_none() {
            self.observe();
        }
        &mut self.replica
    }

    /// Tells the replica how late it is, which nodes are live, and how disk and machine do. Returns the time.
    fn observe(&mut self) -> Moment {
        // The time first: a peer whose restart is noticed only now had not voted by then.
        let now = self.ports.clock.now();
        self.replica.set_now(now);
        self.replica.set_tick(self.ports.next_tick.now());
        if let Some(live) = self.ports.directory.beats.news(&mut self.live_seen) {
            self.replica.set_live_nodes(&live);
        }
        let commits = self.ports.log_progress.durable_commits();
        if std::mem::replace(&mut self.commits_seen, commits) != commits {
            self.replica.on_disk_progress();
        }
        self.learn_applied();
        now
    }

    fn learn_applied(&mut self) {
        let applied = self.ports.desk.progress.applied();
        if applied > self.replica.applied() {
            self.replica.on_applied(applied, LogIndex::ZERO);
        }
    }

    fn flush(&mut self, now: Moment, ctx: &mut Context<Self>) {
        let mut output = self.replica.take_output();
        let leads = self.replica.role() == Role::Leader;
        // First, so that the followers' disks and this one's work at the same time.
        self.send(&mut output.send);
        for append in output.appends.drain(..) {
            if let Some(last) = append.append.entries.last().filter(|_| leads) {
                self.stages.left(append.number, last.index, now);
            }
            self.append(append);
        }
        for fetch in output.fetches {
            self.fetch(fetch, ctx);
        }
        let entries = self.committed(&mut output.apply, now);
        let Output { appends, send, apply, .. } = output;
        SPENT.set(Output { appends, send, apply, ..Output::default() });
        for (waiters, why) in output.undecided {
            waiters.fail_all(&match why {
                Undecided::Superseded => ProposeError::Superseded { group: self.id },
                Undecided::Unknown => ProposeError::Unknown { group: self.id },
            });
        }
        let took = output.reads.first().map(|(reader, _)| now.since(reader.asked));
        self.ports.metrics.reads(output.read_rounds, took);
        let queries = self.confirmed(output.reads, leads);
        let status = self.replica.status();
        for waiter in output.reads_failed {
            waiter.fail(match status.has_left() {
                true => ReadError::Stopped { group: self.id },
                false => self.read_timed_out(),
            });
        }
        if output.needs_copy && self.ports.cell.supports_snapshots() && !self.saves_space() {
            self.fetch_snapshot(status.leader);
        }
        self.forget_replaced_leader(status.leader);
        self.elections.observe(now, &status, &output.events).record();
        self.reads_waiting.set(self.replica.reads_waiting() as u64);
        let had_left = self.ports.cell.has_left();
        self.ports.cell.publish(status, &self.ports.desk.progress);
        if !had_left && self.ports.cell.has_left() {
            self.ports.directory.fitness.note_departure();
        }
        // After the status, which a subscriber reads next.
        self.raise(output.events);
        if self.has_news() {
            self.publish_leadership(now);
        }
        if !self.leading.held.is_empty() {
            self.release_held();
        }
        // After the commit index was published: a worker may publish the entries as applied at once.
        if !entries.is_empty() || !queries.is_empty() {
            self.ports.desk.enqueue(entries, queries);
        }
        self.ports.next_tick.set(self.replica.due());
        self.announce_later(ctx);
    }

    /// Not after each turn: reads leave a group quiesced, and use its inbox.
    fn shrink_once_quiesced(&mut self) {
        let was_quiesced = std::mem::replace(&mut self.was_quiesced, self.replica.is_quiesced());
        if self.was_quiesced && !was_quiesced {
            self.replica.shrink_to_fit();
            self.inbox.shrink_to_fit();
        }
    }

    /// Answers the confirmed reads that need no state machine, and returns the others.
    fn confirmed(&self, reads: Vec<(ReadWaiter, LogIndex)>, leads: bool) -> Queries {
        let mut queries = Queries { urgent: Vec::new(), others: Vec::with_capacity(reads.len()) };
        for (ReadWaiter { query, of_leader, reply, .. }, at_least) in reads {
            match query {
                _ if of_leader && !leads => reply.send(Err(ReadError::Stopped { group: self.id })),
                Some(query) if of_leader => {
                    queries.urgent.push(Query { query, at_least, of_feed: false, reply })
                }
                Some(query) => {
                    queries.others.push(Query { query, at_least, of_feed: false, reply })
                }
                None => reply.send(Ok(at_least.get().to_be_bytes().to_vec().into())),
            }
        }
        queries
    }

    /// Bounds the log by its share of the node's. A group without snapshots has nothing but its log for new
    /// members.
    fn share_log(&mut self) {
        if self.ports.directory.has_snapshots(&self.ports.cell) {
            let (share, groups) = (self.ports.log_share, self.ports.directory.groups_len());
            // The receiver of an export needs every entry since it began.
            let exporting = self.ports.directory.exporting.len_with(&self.ports.cell);
            let sharing = exporting.unwrap_or(groups);
            let must_shrink =
                self.ports.log_budget.is_exceeded() && !Mutation::LogBudgetIgnored.is_on();
            self.replica.keep_for_members(match must_shrink {
                true => share.beyond_budget(sharing, self.replica.log_bytes()),
                false => share.of_one_group(sharing),
            });
            self.replica.keep_for_catch_up(share.catch_up_of_one_group(groups));
            self.replica.expire_tail();
        }
    }

    /// Whether the replica falls behind on purpose, since its disk is nearly full.
    fn saves_space(&self) -> bool {
        let (cell, fitness) = (&self.ports.cell, &self.ports.directory.fitness);
        cell.bypass.get() == Some(Bypass::NoSpace)
            || fitness.holds_entries_back.load(Relaxed) && cell.is_partition()
    }

    fn fetch_snapshot(&self, leader: Option<NodeId>) {
        if let (Some(transfer), Some(from)) = (self.ports.directory.snapshot_transfer(), leader) {
            let take = FetchSnapshot { group: self.id, from, create: None };
            let _ = offer(&transfer, ActorKind::Copier, take);
        }
    }

    fn append(&self, append: output::Append) {
        failpoint::pass(Step::AppendSubmit);
        if append.append.compact.is_some() {
            failpoint::pass(Step::CompactionSubmit);
            metrics::counter!("polyraft_compactions_total").increment(1);
        }
        let message = Append {
            append: append.append,
            incarnation: self.incarnation,
            number: append.number,
            done: self.inbox.address(),
        };
        at_turn_end(&self.ports.log, [message], |log, mut appends| {
            // Once an actor is gone, its successor may have read the log.
            appends.retain(|append| append.done.connected());
            deliver_fact(log, Appends(appends));
        });
    }

    /// One timer at a time, which an append cancels: it takes the commit index along.
    fn announce_later(&mut self, ctx: &mut Context<Self>) {
        let announced = self.replica.announced();
        if let Some((_, timer)) = self.announcing.take_if(|(commit, _)| *commit <= announced) {
            ctx.cancel_future(timer);
        }
        if self.announcing.is_none()
            && let Some(commit) = self.replica.unannounced()
        {
            let timer = ctx.notify_later(AnnounceCommit(commit), self.linger.get());
            self.announcing = Some((commit, timer));
        }
    }

    fn send(&self, envelopes: &mut Vec<Envelope>) {
        if !envelopes.is_empty() {
            failpoint::pass(Step::MessageSend);
            outgoing::send(&self.ports.directory, envelopes.drain(..));
        }
    }

    fn fetch(&self, fetch: Fetch, ctx: &mut Context<Self>) {
        let (group, reader) = (self.id, self.ports.reader.clone());
        let done = ctx.address().recipient::<Fetched>();
        self.ports.workers.run(Box::new(move || {
            // A panic is raised again in the actor.
            let read = || reader.entries(group, fetch.from..fetch.to, fetch.bytes_max);
            let entries = catch_unwind(AssertUnwindSafe(read));
            deliver_fact(&done, Fetched { fetch, entries });
        }));
    }

    /// The entries with their waiters, which have reached the next stage.
    fn committed(
        &mut self,
        committed: &mut Vec<Committed<BatchWaiters>>,
        now: Moment,
    ) -> Vec<CommittedEntry> {
        let mut entries = Vec::with_capacity(committed.len());
        for Committed { entry, waiter } in committed.drain(..) {
            let durable = self.stages.committed(entry.index).filter(|_| waiter.is_some());
            if let Some(durable) = durable {
                self.ports.metrics.reached(Stage::Committed, now.since(durable.since));
            }
            if let Some(took) = waiter.as_ref().and_then(|waiters| waiters.since(now)) {
                self.linger.committed(now, took);
            }
            let mut waiters = waiter.map(|waiters| waiters.committed(durable, now));
            if let Some(waiters) = waiters.as_mut().filter(|waiters| waiters.has_conditions) {
                self.hold(entry.index, waiters);
            }
            entries.push(CommittedEntry { entry, waiters });
        }
        entries
    }

    fn raise(&mut self, events: Vec<GroupEvent>) {
        for event in events {
            match &event {
                GroupEvent::BecameFollower { .. } => self.stages.forget(),
                GroupEvent::BecameLeader { term } => {
                    tracing::debug!(group = %self.id, %term, "became leader");
                }
                GroupEvent::LeaderChanged { term, leader } => {
                    metrics::counter!("polyraft_leader_changes_total").increment(1);
                    let leads = *leader == Some(self.node);
                    let message = LeaderChanged { term: *term, leader: *leader, leads };
                    deliver_fact(&self.ports.leader_changed, message);
                }
                _ => {}
            }
            self.ports.cell.raise(event);
        }
    }

    fn read_timed_out(&self) -> ReadError {
        ReadError::TimedOut { group: self.id, deadline: self.read_deadline }
    }
}

impl ReadWaiter {
    fn fail(self, error: ReadError) {
        self.reply.send(Err(error));
    }
}

impl Actor for Group {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Self::Context) {
        Self::begin_turns(ctx);
    }

    fn stopped(&mut self, _: &mut Self::Context) {
        self.ports.next_tick.set(0); // Tick finds this actor gone, and forgets it.
        let (waiters, readers) = self.replica.drain();
        for waiters in waiters {
            waiters.fail_all(&ProposeError::Unknown { group: self.id });
        }
        for reader in readers {
            reader.fail(ReadError::Stopped { group: self.id });
        }
    }
}

killable!(Group);

impl TakesTurns for Group {
    type Mail = GroupMail;

    fn inbox(&self) -> &OwnInbox<GroupMail> {
        &self.inbox
    }

    fn turn(&mut self, ctx: &mut Context<Self>) -> Option<WakeFilter> {
        self.inbox.prefetch();
        prefetch::shared(&self.ports.next_tick);
        prefetch::shared(&self.ports.cell);
        prefetch::shared(&self.ports.desk);
        self.stages.prefetch();
        self.replica.prefetch();
        let now = self.take_mail().or_else(|| self.dirty.then(|| self.ports.clock.now()))?;
        while self.dirty {
            self.learn_applied();
            self.flush(now, ctx);
            let (is_awaited, applied) = (self.replica.awaits_apply(), self.replica.applied());
            self.dirty = self.ports.desk.progress.set_awaited(is_awaited, applied);
            self.dirty |= self.transfer_if_drained(ctx);
        }
        let share = self.ports.memory.hold(self.replica.bytes_in_memory());
        self.replica.hold_within(share, self.ports.memory.has_spare());
        self.ports.log_budget.hold(self.replica.log_bytes() as usize);
        self.shrink_once_quiesced();
        // Any acknowledgement may release a held answer.
        Some(if self.leading.held.is_empty() {
            self.replica.wake_filter()
        } else {
            WakeFilter::default()
        })
    }
}

impl Handler<AnnounceCommit> for Group {
    type Result = ();

    fn handle(&mut self, AnnounceCommit(upto): AnnounceCommit, _: &mut Self::Context) {
        self.announcing = None;
        self.replica().announce_commit(upto);
        self.dirty = true;
        self.inbox.ring();
    }
}

impl Handler<TickGroup> for Group {
    type Result = ();

    fn handle(&mut self, tick: TickGroup, _: &mut Self::Context) {
        let tick = self.ports.next_tick.since_began(tick.tick);
        self.replica.set_write_time(self.ports.directory.fitness.vote_delay(&self.ports.cell));
        self.replica().on_tick_at(tick);
        if self.replica.has_output() || self.has_news() {
            self.dirty = true;
        } else {
            self.ports.next_tick.set(self.replica.due());
        }
    }
}

impl Handler<LogWriterReplaced> for Group {
    type Result = ();

    fn handle(&mut self, replaced: LogWriterReplaced, _: &mut Self::Context) {
        self.ports.log = replaced.log;
        self.ports.reader = replaced.reader;
        self.replica().on_log_writer_replaced();
        self.dirty = true;
    }
}

impl Handler<Applied> for Group {
    type Result = ();

    fn handle(&mut self, applied: Applied, _: &mut Self::Context) {
        if applied.incarnation == self.incarnation {
            if applied.has_own_storage {
                self.ports.cell.storage.mark_own();
            }
            self.share_log();
            let index = applied.index.max(self.replica.applied());
            self.replica.on_applied(index, applied.durable);
            self.dirty = true;
        }
    }
}

impl Handler<Fetched> for Group {
    type Result = ();

    fn handle(&mut self, Fetched { fetch, entries }: Fetched, _: &mut Self::Context) {
        match entries.unwrap_or_else(|panic| resume_unwind(panic)) {
            Ok(entries) => {
                self.replica.on_fetched(fetch, entries);
                self.dirty = true;
            }
            // Compaction overtook the read: raft-rs asks again from where the log starts now.
            Err(StorageError::Compacted { .. }) => {}
            Err(error) => {
                note_damage(StoreKind::Log, &error);
                // The fault collector has the group rebuilt, or takes it out of service.
                deliver_fact(&self.ports.failed, GroupFailed { group: self.id, error });
            }
        }
    }
}

impl Handler<PeerUnreachable> for Group {
    type Result = ();

    fn handle(&mut self, PeerUnreachable { node }: PeerUnreachable, _: &mut Self::Context) {
        self.replica.on_unreachable(node);
        self.dirty = true;
    }
}

impl Handler<LeaderDenied> for Group {
    type Result = ();

    fn handle(&mut self, LeaderDenied { term }: LeaderDenied, _: &mut Self::Context) {
        self.replica().on_denied(term);
        self.dirty = true;
    }
}

impl Handler<Campaign> for Group {
    type Result = ();

    fn handle(&mut self, _: Campaign, _: &mut Self::Context) {
        self.replica().campaign();
        self.dirty = true;
    }
}
