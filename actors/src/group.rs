//! Group: the actor that owns one replica and does what its outputs say.
//!
//! ```text
//! Tick, PeerLink, Batcher, LogWriter, Applier ─→ feed ─(dirty)→ Flush: take, dispatch
//! ```
//!
//! Every handler only feeds the replica; one `Flush` behind all that is in the mailbox takes the
//! output, so that a burst of messages makes one append and one send. The actor never waits.
//! Not here: anything about terms or quorums (`polyraft_core::raft::replica`).

pub mod applier;
pub mod apply_progress;
mod apply_slice;
pub mod batcher;
mod commit_linger;
mod election_watch;
pub(crate) mod entry_figures;
pub mod group_life;
pub mod held_answers;
pub mod log_share;
pub(crate) mod machine_lease;
pub mod members;
pub mod messages;
pub mod proposal;
pub mod proposal_trace;
pub mod remote_reply;
mod stage_clock;

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::Arc;
use std::time::Duration;

use actix::prelude::*;
use bytes::Bytes;
use polyraft_core::entry::LogEntry;
use polyraft_core::error::{ProposeError, ReadError};
use polyraft_core::failpoint::{self, Step};
use polyraft_core::ids::{GroupId, Incarnation, LogIndex, NodeId};
use polyraft_core::ports::{LogReader, StorageError};
use polyraft_core::proposals::pending::Undecided;
use polyraft_core::raft::log_tail::Fetch;
use polyraft_core::raft::output::{self, Committed, Refused, StepError};
use polyraft_core::raft::replica::Replica;
use polyraft_core::status::{GroupEvent, Role};
use polyraft_core::time::Moment;
use polyraft_core::wire::message::{Envelope, runs};

use crate::group::apply_progress::ApplyProgress;
use crate::group::commit_linger::CommitLinger;
use crate::group::election_watch::ElectionWatch;
use crate::group::entry_figures::EntryFigures;
use crate::group::log_share::LogShare;
use crate::group::messages::{
    Applied, Apply, Campaign, CommitLearned, LeaderChanged, LeaderDenied, LogWriterReplaced,
    PeerMessages, PeerUnreachable, Query, Read, Submit, SubmitRefused, TransferLeader,
};
use crate::group::proposal::{BatchWaiters, CommittedEntry};
use crate::group::remote_reply::ReadReplyTo;
use crate::group::stage_clock::StageClock;
use crate::metric_catalogue::Stage;
use crate::node::directory::{Directory, GroupCell};
use crate::node::log_writer_progress::LogWriterProgress;
use crate::node::messages::{Append, AppendPersisted, Appends, GroupFailed, TakeCopy, TickGroup};
use crate::node::next_tick::NextTick;
use crate::node::store_kind::{StoreKind, note_damage};
use crate::runtime::address::OwnRecipient;
use crate::runtime::clock::Clock;
use crate::runtime::gauge_share::GaugeShare;
use crate::runtime::guard::{DownGuard, killable};
use crate::runtime::mailbox::{ActorKind, FairShare, Turn, deliver_fact, messages, offer};
use crate::runtime::turn_end::at_turn_end;
use crate::runtime::workers::Workers;

messages!(Fetched, Flush, AnnounceCommit);

/// Reads that may wait for a leader's confirmation, one queue for all of a group's callers here.
/// Without a leader nothing else bounds them (RT-2).
const READS_WAITING_MAX: usize = 16_384;

/// Fact from a worker: durable entries that the replica asked for. One per fetch in flight.
#[derive(Debug)]
struct Fetched {
    fetch: Fetch,
    entries: std::thread::Result<Result<Vec<LogEntry>, StorageError>>,
}

/// To itself, behind everything that is already in the mailbox.
struct Flush;

/// To itself: the followers should know by now that everything up to here is committed.
struct AnnounceCommit(LogIndex);

/// Who a group's outputs go to, in one life.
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
    pub apply: Recipient<Apply>,
    /// How far it is.
    pub applying: Arc<ApplyProgress>,
    /// Answers queries.
    pub query: Recipient<Query>,
    /// Links to peers, and the copier.
    pub directory: Arc<Directory>,
    /// How much of the log is kept for members that are away.
    pub log_share: LogShare,
    /// Where the group is published.
    pub cell: Arc<GroupCell>,
    /// Hears who leads.
    pub leader_changed: Recipient<LeaderChanged>,
    /// Takes back batches that could not be proposed.
    pub refused: Recipient<SubmitRefused>,
    /// Hears that the group cannot go on.
    pub failed: Recipient<GroupFailed>,
    pub(crate) figures: Arc<EntryFigures>,
}

/// A read that waits for its index.
pub struct ReadWaiter {
    /// `None` if the index is all that is wanted.
    query: Option<Bytes>,
    of_leader: bool,
    reply: ReadReplyTo,
    asked: Moment,
}

/// A replica with those who wait for it.
pub(crate) type GroupReplica = Replica<BatchWaiters, ReadWaiter>;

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
    /// The version of who is near that the replica knows.
    near_seen: u64,
    dirty: bool,
    announcing: bool,
    linger: CommitLinger,
    share: FairShare,
    persisted: OwnRecipient<AppendPersisted>,
    turn: Turn,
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
        read_deadline: Duration,
        guard: DownGuard,
    ) -> Self {
        let incarnation = guard.incarnation();
        let elections = ElectionWatch::new(ports.clock.now(), replica.status().term);
        Self {
            id,
            node,
            incarnation,
            replica,
            ports,
            read_deadline,
            commits_seen: 0,
            near_seen: 0,
            dirty: false,
            announcing: false,
            linger: CommitLinger::default(),
            share: FairShare::default(),
            persisted: OwnRecipient::new(),
            turn: Turn::of(ActorKind::Group),
            elections,
            stages: StageClock::default(),
            reads_waiting: GaugeShare::new(metrics::gauge!("polyraft_reads_waiting")),
            _guard: guard,
        }
    }

    /// The replica, told how late it is, who is near, and how disk and applier do.
    fn replica(&mut self) -> &mut GroupReplica {
        // The time first: a peer whose restart is noticed only now had not voted by then.
        self.replica.set_now(self.ports.clock.now());
        self.replica.set_tick(self.ports.next_tick.now());
        if let Some(near) = self.ports.directory.beats.news(&mut self.near_seen) {
            self.replica.set_near(&near);
        }
        let commits = self.ports.log_progress.durable_commits();
        if std::mem::replace(&mut self.commits_seen, commits) != commits {
            self.replica.on_disk_progress();
        }
        self.learn_applied();
        &mut self.replica
    }

    fn learn_applied(&mut self) {
        let applied = self.ports.applying.applied();
        if applied > self.replica.applied() {
            self.replica.on_applied(applied, LogIndex::ZERO);
        }
    }

    /// Asks for one flush behind all that waits in the mailbox.
    fn touched(&mut self, ctx: &mut Context<Self>) {
        self.turn.message();
        if !self.dirty {
            self.dirty = true;
            ctx.notify(Flush);
        }
    }

    fn flush(&mut self, ctx: &mut Context<Self>) {
        let now = self.ports.clock.now();
        self.learn_applied();
        let output = self.replica.take_output();
        self.ports.applying.set_awaited(self.replica.awaits_apply());
        let leads = self.replica.role() == Role::Leader;
        // First, so that the followers' disks and this one's work at the same time.
        self.send(output.send);
        for append in output.appends {
            if let Some(last) = append.append.entries.last().filter(|_| leads) {
                self.stages.left(append.number, last.index, now);
            }
            self.append(append, ctx);
        }
        for fetch in output.fetches {
            self.fetch(fetch, ctx);
        }
        self.apply(output.apply, now);
        for (waiters, why) in output.undecided {
            waiters.fail_all(&match why {
                Undecided::Superseded => ProposeError::Superseded { group: self.id },
                Undecided::Unknown => ProposeError::Unknown { group: self.id },
            });
        }
        let took = output.reads.first().map(|(reader, _)| now.since(reader.asked));
        self.ports.figures.reads(output.read_rounds, took);
        for (ReadWaiter { query, of_leader, reply, .. }, at_least) in output.reads {
            match query {
                _ if of_leader && !leads => reply.send(Err(ReadError::Stopped { group: self.id })),
                Some(query) => deliver_fact(&self.ports.query, Query { query, at_least, reply }),
                None => reply.send(Ok(at_least.get().to_be_bytes().to_vec().into())),
            }
        }
        let status = self.replica.status();
        for waiter in output.reads_failed {
            waiter.fail(match status.has_left() {
                true => ReadError::Stopped { group: self.id },
                false => self.read_timed_out(),
            });
        }
        if output.needs_copy && self.ports.cell.is_copyable() {
            self.take_copy(status.leader);
        }
        self.elections.observe(now, &status, &output.events).record();
        self.reads_waiting.set(self.replica.reads_waiting() as u64);
        self.raise(output.events);
        self.ports.cell.publish(status);
        self.ports.next_tick.set(self.replica.due());
        self.announce_later(ctx);
    }

    fn take_copy(&self, leader: Option<NodeId>) {
        if let (Some(copier), Some(from)) = (self.ports.directory.copier(), leader) {
            let take = TakeCopy { group: self.id, from, create: None };
            let _ = offer(&copier, ActorKind::Copier, take);
        }
    }

    fn append(&self, append: output::Append, ctx: &mut Context<Self>) {
        failpoint::pass(Step::AppendSubmit);
        if append.append.compact.is_some() {
            failpoint::pass(Step::CompactionSubmit);
            metrics::counter!("polyraft_compactions_total").increment(1);
        }
        let message = Append {
            append: append.append,
            incarnation: self.incarnation,
            number: append.number,
            done: self.persisted.get(ctx),
        };
        at_turn_end(&self.ports.log, message, |log, mut appends| {
            // Once an actor is gone, its successor may have read the log.
            appends.retain(|append| append.done.connected());
            deliver_fact(log, Appends(appends));
        });
    }

    /// One timer at a time: proposals that keep coming take the commit index along, and cancel
    /// nothing.
    fn announce_later(&mut self, ctx: &mut Context<Self>) {
        if !self.announcing
            && let Some(commit) = self.replica.unannounced()
        {
            self.announcing = true;
            ctx.notify_later(AnnounceCommit(commit), self.linger.get());
        }
    }

    /// A link that cannot take the messages has dropped them: Raft must know (TR-4).
    fn send(&mut self, mut envelopes: Vec<Envelope>) {
        envelopes.sort_by_key(|envelope| envelope.to_node);
        for (node, envelopes) in runs(envelopes, |envelope| envelope.to_node) {
            failpoint::pass(Step::MessageSend);
            if !self.ports.directory.send(node, envelopes) {
                self.replica.on_unreachable(node);
            }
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

    fn apply(&mut self, committed: Vec<Committed<BatchWaiters>>, now: Moment) {
        if committed.is_empty() {
            return;
        }
        let mut entries = Vec::with_capacity(committed.len());
        for Committed { entry, waiter } in committed {
            let durable = self.stages.committed(entry.index).filter(|_| waiter.is_some());
            if let Some(durable) = durable {
                self.ports.figures.reached(Stage::Committed, now.since(durable.since));
            }
            if let Some(took) = waiter.as_ref().and_then(|waiters| waiters.since(now)) {
                self.linger.committed(now, took);
            }
            let waiters = waiter.map(|waiters| waiters.committed(durable, now));
            entries.push(CommittedEntry { entry, waiters });
        }
        deliver_fact(&self.ports.apply, Apply { incarnation: self.incarnation, entries });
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
        self.touched(ctx);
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

impl Handler<Flush> for Group {
    type Result = ();

    fn handle(&mut self, _: Flush, ctx: &mut Self::Context) {
        self.dirty = false;
        self.turn.end();
        self.flush(ctx);
    }
}

impl Handler<AnnounceCommit> for Group {
    type Result = ();

    fn handle(&mut self, AnnounceCommit(upto): AnnounceCommit, ctx: &mut Self::Context) {
        self.announcing = false;
        if self.replica.announce_commit(upto) {
            self.touched(ctx);
        } else {
            self.announce_later(ctx);
        }
    }
}

impl Handler<TickGroup> for Group {
    type Result = ();

    fn handle(&mut self, tick: TickGroup, ctx: &mut Self::Context) {
        let is_copyable = self.ports.cell.is_copyable();
        let log_bytes = || self.ports.log_share.of_one_group(self.ports.directory.groups_len());
        self.replica.keep_for_members(if is_copyable { log_bytes() } else { u64::MAX });
        let tick = self.ports.next_tick.since_began(tick.tick);
        self.replica().on_tick_at(tick);
        if self.replica.has_output() {
            self.touched(ctx);
        } else {
            self.ports.next_tick.set(self.replica.due());
        }
    }
}

impl Handler<PeerMessages> for Group {
    type Result = ();

    fn handle(&mut self, PeerMessages { from, envelopes }: PeerMessages, ctx: &mut Self::Context) {
        failpoint::pass(Step::MessageReceived);
        let (group, replica) = (self.id, self.replica());
        for envelope in envelopes {
            if let Err(error) = replica.on_message(from, envelope) {
                let reason = match error {
                    StepError::Invalid(_) => "invalid",
                    StepError::ApplyBacklogFull(_) => "apply_backlog_full",
                    StepError::DiskBacklogFull(_) => "disk_backlog_full",
                    _ => "raft",
                };
                metrics::counter!("polyraft_peer_messages_refused_total", "reason" => reason)
                    .increment(1);
                tracing::debug!(%group, peer = %from, %error, "peer message refused");
            }
        }
        self.touched(ctx);
    }
}

impl Handler<Submit> for Group {
    type Result = ();

    fn handle(&mut self, submit: Submit, ctx: &mut Self::Context) {
        let Submit { batch, mut waiters } = submit;
        let now = self.ports.clock.now();
        let waited = waiters.since(now);
        waiters.submitted(now);
        self.linger.submitted(now);
        match self.replica().propose(batch, waiters) {
            Ok(()) => {
                if let Some(waited) = waited {
                    self.ports.figures.reached(Stage::Submitted, waited);
                }
                self.touched(ctx);
            }
            Err(Refused { waiter, batch, why }) => {
                let refused = SubmitRefused { batch, waiters: waiter, why };
                deliver_fact(&self.ports.refused, refused);
            }
        }
    }
}

impl Handler<CommitLearned> for Group {
    type Result = ();

    fn handle(&mut self, learned: CommitLearned, ctx: &mut Self::Context) {
        self.replica.learn_commit(learned.index, learned.term);
        self.touched(ctx);
    }
}

impl Handler<Read> for Group {
    type Result = ();

    fn handle(&mut self, Read { query, of_leader, reply }: Read, ctx: &mut Self::Context) {
        self.share.take(ctx);
        if of_leader && self.replica.role() != Role::Leader {
            return reply.send(Err(ReadError::Stopped { group: self.id }));
        }
        let (query, asked) = (Some(query), self.ports.clock.now());
        let waiter = ReadWaiter { query, of_leader, reply, asked };
        if self.replica.reads_waiting() >= READS_WAITING_MAX {
            let (group, what) = (self.id, "waiting reads");
            return waiter.fail(ReadError::Overloaded { group, what });
        }
        self.replica().read(waiter);
        self.touched(ctx);
    }
}

impl Handler<AppendPersisted> for Group {
    type Result = ();

    fn handle(&mut self, persisted: AppendPersisted, ctx: &mut Self::Context) {
        if persisted.incarnation == self.incarnation {
            failpoint::pass(Step::AppendPersisted);
            for took in self.stages.persisted(persisted.upto, self.ports.clock.now()) {
                self.ports.figures.reached(Stage::Persisted, took);
            }
            self.replica().on_persisted(persisted.upto);
            self.touched(ctx);
        }
    }
}

impl Handler<LogWriterReplaced> for Group {
    type Result = ();

    fn handle(&mut self, replaced: LogWriterReplaced, ctx: &mut Self::Context) {
        self.ports.log = replaced.log;
        self.ports.reader = replaced.reader;
        self.replica().on_log_writer_replaced();
        self.touched(ctx);
    }
}

impl Handler<Applied> for Group {
    type Result = ();

    fn handle(&mut self, applied: Applied, ctx: &mut Self::Context) {
        if applied.incarnation == self.incarnation {
            if applied.has_own_storage {
                self.ports.cell.mark_own_storage();
            }
            self.replica.on_applied(self.ports.applying.applied(), applied.durable);
            self.touched(ctx);
        }
    }
}

impl Handler<Fetched> for Group {
    type Result = ();

    fn handle(&mut self, Fetched { fetch, entries }: Fetched, ctx: &mut Self::Context) {
        match entries.unwrap_or_else(|panic| resume_unwind(panic)) {
            Ok(entries) => {
                self.replica.on_fetched(fetch, entries);
                self.touched(ctx);
            }
            // Compaction overtook the read: raft-rs asks again from where the log starts now.
            Err(StorageError::Compacted { .. }) => {}
            Err(error) => {
                note_damage(StoreKind::Log, &error);
                // The fault desk takes the group out of service.
                deliver_fact(&self.ports.failed, GroupFailed { group: self.id, error });
            }
        }
    }
}

impl Handler<PeerUnreachable> for Group {
    type Result = ();

    fn handle(&mut self, PeerUnreachable { node }: PeerUnreachable, ctx: &mut Self::Context) {
        self.replica.on_unreachable(node);
        self.touched(ctx);
    }
}

impl Handler<LeaderDenied> for Group {
    type Result = ();

    fn handle(&mut self, LeaderDenied { term }: LeaderDenied, ctx: &mut Self::Context) {
        self.replica().on_denied(term);
        self.touched(ctx);
    }
}

impl Handler<TransferLeader> for Group {
    type Result = ();

    fn handle(&mut self, TransferLeader { to }: TransferLeader, ctx: &mut Self::Context) {
        self.replica().transfer_leader(to);
        self.touched(ctx);
    }
}

impl Handler<Campaign> for Group {
    type Result = ();

    fn handle(&mut self, _: Campaign, ctx: &mut Self::Context) {
        self.replica().campaign();
        self.touched(ctx);
    }
}
