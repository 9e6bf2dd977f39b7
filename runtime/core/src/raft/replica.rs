//! One replica of one group: raft-rs behind inputs and outputs.
//!
//! ```text
//! on_message ─┐                        ┌→ appends   → on_persisted
//! on_tick ────┤                        ├→ send
//! propose ────┼→ RawNode ─take_output─→├→ apply     → on_applied
//! read ───────┤                        ├→ undecided, reads, events
//! on_… ───────┘                        └→ fetches   → on_fetched
//! ```
//!
//! Promise: nothing that depends on durability leaves before `on_persisted` covers it; entries are
//! released in order, once; every waiter comes back exactly once.
//! Invariants, asserted: `compacted ≤ durable applied ≤ applied ≤ commit ≤ last`, `persisted ≤ last`.
//! Not here: clocks (ticks come in, `replica/time.rs`), randomness (a seed comes in), I/O (ports).
//! Source: raft-rs `RawNode`, async ready; Raft thesis §10.2.1.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use raft::eraftpb::{Entry, Message, MessageType};
use raft::{RaftState, RawNode, StateRole};

use crate::apply::apply_queue::{ApplyQueue, Next};
use crate::entry::{Configuration, HardState, LogEntry, Member};
use crate::ids::{GroupId, LogIndex, NodeId, ReadyNumber, ReplicaId, Term};
use crate::ports::{GroupAppend, RestoredLog};
use crate::prefetch;
use crate::proposals::pending::{PendingProposals, Undecided};
use crate::raft::append_window::AppendWindows;
use crate::raft::compaction::{Compaction, Retention};
use crate::raft::corrections;
use crate::raft::disk_stall::DiskStall;
use crate::raft::election_timer::{EarlyCampaign, ElectionTimer};
use crate::raft::log_tail::{self, Fetch, LogTail};
use crate::raft::output::{Append, Committed, Output, Refusal, Refused, StepError};
use crate::raft::quorum_contact::QuorumContact;
use crate::raft::raft_bridge;
use crate::raft::raft_log;
use crate::raft::read_lease::ReadLease;
use crate::raft::read_queue::ReadQueue;
use crate::raft::replica::quiescence::QuiescenceSign;
use crate::raft::validate::{InvalidMessage, ReplicaView, validate};
use crate::status::{GroupEvent, GroupStatus, Health, Role};
use crate::time::Moment;
use crate::wire::message::{Body, Envelope, RaftKind, RaftMessage};

#[doc(hidden)]
pub use crate::deprecated::replica::*;
pub use wake_filter::WakeFilter;
pub use witness::Witness;

/// The settings of a replica that are not in its log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReplicaConfig {
    /// The group.
    pub group: GroupId,
    /// Election timeouts are drawn from `[election_ticks, 2 × election_ticks)`.
    pub election_ticks: u64,
    /// A leader's heartbeat interval, in ticks; less than `election_ticks`.
    pub heartbeat_ticks: u64,
    /// Random, and different in every incarnation: seeds election timeouts and read contexts.
    pub seed: u64,
    /// Entries kept in memory once applied, for members that lack them, in bytes.
    pub tail_bytes_max: usize,
    /// Committed entries that the applier may hold, in bytes.
    pub apply_in_flight_bytes_max: usize,
    /// Committed entries not yet applied, in bytes, beyond which proposals are refused; a follower
    /// refuses appends beyond twice this.
    pub apply_backlog_bytes_max: usize,
    /// Entries under way to one follower, in bytes; the append that crosses it still goes (RF-6).
    pub append_in_flight_bytes_max: usize,
    /// What stays in the log after it was compacted.
    pub retention: Retention,
    /// How long a leader answers reads without asking, after a quorum has followed it: at most
    /// [`read_lease`](crate::raft::read_lease::read_lease). Zero if clocks are not to be trusted: then a quorum is asked
    /// for each.
    pub read_lease: Duration,
    /// Whether this replica campaigns early when it starts. One of a group's members should, so that a
    /// new group does not wait for an election timeout. A replica that voted for itself last does so too,
    /// and after a restart takes back what it led; the one picked here leaves it the turn. Pre-vote
    /// keeps both from disturbing a leader.
    pub stands_first: bool,
}

/// A replica. `W` waits for a proposal, `R` for a read; both belong to the shell.
pub struct Replica<W, R> {
    config: ReplicaConfig,
    name: Arc<str>,
    id: ReplicaId,
    raft: RawNode<LogTail>,
    configuration: Arc<Configuration>,
    pending: PendingProposals<W>,
    reads: ReadQueue<R>,
    lease: ReadLease,
    applying: ApplyQueue,
    /// Lowers a follower's limit of waiting entries, while the node has too many.
    memory_share: usize,
    windows: AppendWindows,
    compaction: Compaction,
    timer: ElectionTimer,
    early_campaign: Option<EarlyCampaign>,
    stall: DiskStall,
    contact: QuorumContact,
    tracking: replication::Tracking,
    /// Questions for a read index that this leader was asked by others.
    asked: u64,
    tick: u64,
    now: Moment,
    /// Until this tick an earlier incarnation may have promised its vote.
    owes_until: u64,
    waits: time::Waits,
    quiescence: quiescence::Quiescence,
    held: VecDeque<outgoing::Held>,
    appended: ReadyNumber,
    persisted: ReadyNumber,
    configured: ReadyNumber,
    promised: ReadyNumber,
    announced: LogIndex,
    voter_test: Option<Box<members::VoterTest>>,
    saved_hard_state: HardState,
    unknown_peers: VecDeque<Member>,
    /// Since which tick the leader keeps no entries up to an index that is not known to be committed here.
    gap: Option<(u64, LogIndex)>,
    doubt: Option<staleness::Doubt>,
    seen: (Role, Term, Option<NodeId>),
    output: Output<W, R>,
}

/// Most senders outside the configuration whose nodes are remembered.
const UNKNOWN_PEERS_MAX: usize = 8;
/// Bytes that stay in memory of entries that are applied here and that every member has. Only a new member needs them.
const REPLICATED_BYTES_MAX: usize = 1 << 10;

impl<W, R> Replica<W, R> {
    /// A replica over what storage restored, behind a state that has durably applied `applied`.
    ///
    /// # Errors
    /// raft-rs refused the configuration: the restored log is inconsistent. Or there is none: a
    /// replica that joins starts with the one that the group was created with, else the changes in
    /// the log would add up to another.
    pub fn new(
        config: ReplicaConfig,
        restored: RestoredLog,
        applied: LogIndex,
    ) -> Result<Self, raft::Error> {
        assert!(
            restored.compacted.index <= applied && applied <= restored.last,
            "group {}: applied {applied} outside the log ({}, {}]",
            config.group,
            restored.compacted.index,
            restored.last
        );
        if restored.configuration.voters.is_empty() {
            return Err(raft::Error::ConfigInvalid("a configuration without voters".into()));
        }
        let id = restored.identity.replica;
        let raft = RawNode::new(
            &raft_bridge::raft_config(&config, id, applied),
            restored_tail(&restored, applied),
            &raft_log::logger(config.group),
        )?;
        let read_retry = 2 * config.heartbeat_ticks;
        let tail = raft.store();
        let mut compaction = Compaction::new(config.retention, applied);
        compaction.log_changed(tail.tail_start(), tail.last(), tail.end_bytes());
        let mut replica = Self {
            name: restored.identity.name.as_str().into(),
            id,
            configuration: Arc::new(restored.configuration),
            pending: PendingProposals::default(),
            reads: ReadQueue::new(id, config.seed, read_retry, 3 * config.election_ticks),
            lease: ReadLease::new(config.read_lease),
            applying: ApplyQueue::new(applied, config.apply_in_flight_bytes_max),
            memory_share: usize::MAX,
            windows: AppendWindows::new(config.append_in_flight_bytes_max),
            compaction,
            timer: ElectionTimer::new(config.election_ticks, config.seed),
            early_campaign: None,
            stall: DiskStall::default(),
            contact: QuorumContact::default(),
            tracking: replication::Tracking::default(),
            asked: 0,
            tick: 0,
            now: Moment::START,
            owes_until: 0,
            waits: time::Waits::default(),
            quiescence: quiescence::Quiescence::default(),
            held: VecDeque::new(),
            appended: ReadyNumber::default(),
            persisted: ReadyNumber::default(),
            configured: ReadyNumber::default(),
            promised: ReadyNumber::default(),
            announced: LogIndex::ZERO,
            voter_test: None,
            saved_hard_state: restored.hard_state,
            unknown_peers: VecDeque::new(),
            gap: None,
            doubt: None,
            seen: (Role::Follower, restored.hard_state.term, None),
            output: Output::default(),
            config,
            raft,
        };
        replica.plan_first_campaign();
        replica.heed_resets();
        Ok(replica)
    }

    /// Asks the processor for the memory that the next inputs will need, beside the replica itself.
    pub fn prefetch(&self) {
        prefetch::shared(&self.name);
        prefetch::shared(&self.configuration);
        prefetch::queue(&self.held);
        prefetch::room(&self.raft.raft.raft_log.unstable.entries);
        self.raft.store().prefetch();
        self.applying.prefetch();
        self.pending.prefetch();
        prefetch::value(&*self.configuration.members);
        prefetch::value(&*self.configuration.voters);
        if let Some(held) = self.held.front() {
            prefetch::value(&*held.messages);
        }
        self.raft.raft.prs().iter().for_each(|(_, progress)| prefetch::value(progress));
    }

    /// A message from the replica's peer on the authenticated node `from`.
    ///
    /// # Errors
    /// It was refused and changed nothing; see [`StepError`].
    pub fn on_message(&mut self, from: NodeId, envelope: Envelope) -> Result<(), StepError> {
        let Envelope { from: sender, to, body, .. } = envelope;
        let Body::Raft(mut message) = body else { return Err(StepError::NotRaft) };
        let valid = validate(&self.view(), from, sender, to, &message);
        self.check_own_log(sender, &message, valid)?;
        if self.is_of_other_group(sender) {
            return Err(InvalidMessage::OtherGroup { from: sender }.into());
        }
        let backlog_max = 2 * self.config.apply_backlog_bytes_max.min(self.memory_share);
        if !message.entries.is_empty() && self.applying.backlog_bytes() > backlog_max {
            return Err(StepError::ApplyBacklogFull(self.config.group));
        }
        if !message.entries.is_empty() && self.is_disk_behind(backlog_max) {
            return Err(StepError::DiskBacklogFull(self.config.group));
        }
        if self.would_break_stickiness(sender, &message) || self.takes_back(sender, &message) {
            return Ok(());
        }
        // raft-rs would pass it on to this replica's leader, whose answer never reaches the reader. That one asks again.
        if message.kind == RaftKind::ReadIndex && self.raft.raft.state != StateRole::Leader {
            return Ok(());
        }
        self.meet(Member { replica: sender, node: from });
        let (term, floor, commit) = (message.term.get(), message.compact_floor, message.commit);
        let is_refused_vote = message.kind == RaftKind::RequestVoteResponse && message.reject;
        self.before_answer(sender, &message);
        if message.kind == RaftKind::HeartbeatResponse {
            corrections::skip_to(&mut self.raft.raft, sender, commit);
        }
        self.name_once(&mut message);
        self.forget_ended_leader(sender, &message);
        self.heed_shorter_log(&message);
        self.tell_elapsed();
        let sign = QuiescenceSign::of(&message);
        let is_read = message.kind == RaftKind::ReadIndex && self.holds_lease();
        corrections::trust_leader(&mut self.raft.raft, is_read);
        let known = message.unanswered.then_some(message.index);
        let answers = self.raft.raft.msgs.len();
        let stepped = self.raft.step(raft_bridge::message_to_raft(message, sender, self.id));
        if let Some(index) = known {
            corrections::leave_unsaid(&mut self.raft.raft, answers, index);
        }
        corrections::trust_leader(&mut self.raft.raft, false);
        corrections::skip_to(&mut self.raft.raft, sender, LogIndex::ZERO);
        if is_read {
            self.renew_lease();
        }
        if is_refused_vote {
            self.campaign_again_in_turn(term);
        }
        if term == self.raft.raft.term && sender.get() == self.raft.raft.leader_id {
            self.compaction.raise_floor(floor);
            self.notice_gap(floor);
        }
        self.heed_resets();
        self.note_quiescence(sender, &sign);
        match stepped {
            Ok(()) | Err(raft::Error::StepPeerNotFound) => Ok(()),
            Err(error) => Err(StepError::Raft(error)),
        }
    }

    /// Whether more than this many bytes of entries wait for the disk. A leader sends on to any follower that answers
    /// its heartbeats, which a follower does while its disk is stalled.
    fn is_disk_behind(&self, bytes_max: usize) -> bool {
        let (tail, persisted) = (self.raft.store(), self.raft.raft.raft_log.persisted);
        let waiting = || tail.entries_after(LogIndex::new(persisted)).map(log_tail::charged_bytes);
        tail.bytes() > bytes_max && waiting().sum::<usize>() > bytes_max
    }

    /// A leader never campaigns in its own term. One that campaigns for a later term has restarted or
    /// stepped down, so that nobody needs to be kept from disturbing it, nor to wait for it. Should
    /// its log have become too short to win, the other voters campaign one after the other.
    fn forget_ended_leader(&mut self, sender: ReplicaId, message: &RaftMessage) {
        let campaigns = matches!(message.kind, RaftKind::RequestPreVote | RaftKind::RequestVote);
        let raft = &mut self.raft.raft;
        if campaigns && raft.leader_id == sender.get() && message.term.get() > raft.term {
            corrections::forget_leader(raft);
            self.campaign_early(1 + self.turn());
        }
    }

    /// What a follower's answer frees must be known before raft-rs sends more because of it.
    fn before_answer(&mut self, follower: ReplicaId, message: &RaftMessage) {
        let raft = &mut self.raft.raft;
        if raft.state != StateRole::Leader || message.term.get() != raft.term {
            return;
        }
        self.contact.leads(raft.term, self.tick);
        self.contact.heard(follower.get(), self.tick);
        self.tracking.heard(follower, self.tick);
        match message.kind {
            RaftKind::AppendResponse if !message.reject => {
                self.windows.acknowledging(raft, follower.get(), message.index.get());
            }
            RaftKind::HeartbeatResponse => {
                self.windows.heartbeat_answered(raft, follower.get());
                self.repeat_transfer(follower);
            }
            _ => {}
        }
    }

    /// A sender that the configuration does not name: this replica lags behind, and catches up only
    /// if it can answer.
    fn meet(&mut self, sender: Member) {
        if self.configuration.node_of(sender.replica).is_some() {
            return;
        }
        self.unknown_peers.retain(|known| known.replica != sender.replica);
        self.unknown_peers.push_back(sender);
        if self.unknown_peers.len() > UNKNOWN_PEERS_MAX {
            self.unknown_peers.pop_front();
        }
    }

    fn node_of(&self, replica: ReplicaId) -> Option<NodeId> {
        let unknown_peer =
            || self.unknown_peers.iter().find(|s| s.replica == replica).map(|s| s.node);
        self.configuration.node_of(replica).or_else(unknown_peer)
    }

    /// Every append up to `number` is durable.
    pub fn on_persisted(&mut self, number: ReadyNumber) {
        assert!(number <= self.appended, "append {number} was never produced");
        if number > self.persisted {
            self.persisted = number;
            self.on_disk_progress();
        }
        self.release_held();
    }

    /// The log writer died with appends in hand, and nobody knows which of them are durable: what is
    /// not known to be is submitted again, as one append. To write it twice is harmless, because
    /// nothing that it promises has left yet.
    pub fn on_log_writer_replaced(&mut self) {
        if self.persisted == self.appended {
            return;
        }
        let persisted = LogIndex::new(self.raft.raft.raft_log.persisted);
        let tail = self.raft.store();
        let append = GroupAppend {
            hard_state: Some(self.saved_hard_state),
            configuration: (self.configured > self.persisted)
                .then(|| (*self.configuration).clone()),
            entries: tail.entries_after(persisted).cloned().map(log_entry).collect(),
            compact: Some(tail.compacted()).filter(|point| point.index > LogIndex::ZERO),
            ..GroupAppend::empty(self.config.group)
        };
        self.submit(append);
    }

    /// The applier has applied everything up to `index`, and made it durable up to `durable`.
    pub fn on_applied(&mut self, index: LogIndex, durable: LogIndex) {
        assert!(durable <= index, "durable state {durable} is ahead of applied {index}");
        self.applying.on_applied(index);
        corrections::applied(&mut self.raft, index);
        self.compaction.durable_applied(durable);
        let tail = self.raft.mut_store();
        tail.evict(REPLICATED_BYTES_MAX, index.min(self.compaction.floor()));
        tail.evict(self.config.tail_bytes_max, index);
    }

    /// Charged bytes of the entries in memory.
    pub fn bytes_in_memory(&self) -> usize {
        self.raft.store().bytes()
    }

    /// Until the next call, a follower takes no entries while more than twice `share` bytes wait for its disk or its applier. A
    /// leader's callers hold their commands anyway, and are not refused. Unless `keeps_applied`, applied entries leave the memory.
    pub fn hold_within(&mut self, share: usize, keeps_applied: bool) {
        self.memory_share = share;
        if !keeps_applied {
            let applied = self.applied();
            self.raft.mut_store().evict(0, applied);
        }
    }

    /// The last index passed to [`Self::on_applied`].
    pub fn applied(&self) -> LogIndex {
        self.applying.applied()
    }

    /// Whether [`Self::on_applied`] may let anything go on. If not, it can wait until just before the next input.
    pub fn awaits_apply(&self) -> bool {
        self.applying.has_queued() || self.configuration.auto_leave
    }

    /// Durable entries that [`Output::fetches`] asked for. Every fetch is answered, unless compaction
    /// overtook it: the same entries are not asked for again before.
    pub fn on_fetched(&mut self, fetch: Fetch, entries: Vec<LogEntry>) {
        let entries = entries.into_iter().map(raft_bridge::entry_to_raft).collect();
        self.raft.mut_store().fetch_ended(fetch.from);
        self.raft.mut_store().set_fetched(entries);
        self.windows.fetched(&mut self.raft.raft);
        self.raft.on_entries_fetched(fetch.context);
        self.raft.mut_store().set_fetched(Vec::new());
    }

    /// Messages to the replica on `node` were dropped, or its link is down.
    pub fn on_unreachable(&mut self, node: NodeId) {
        if let Some(replica) = self.configuration.replica_on(node) {
            self.raft.report_unreachable(replica.get());
        }
    }

    /// Proposes one encoded batch (see [`crate::proposals::batch`]) as one entry. `waiter` is registered first.
    ///
    /// # Errors
    /// The entry was not appended; waiter and batch come back.
    pub fn propose(&mut self, batch: Bytes, waiter: W) -> Result<(), Refused<W>> {
        if let Some(why) = self.refuse_proposal() {
            return Err(Refused { waiter, batch, why });
        }
        let index = LogIndex::new(self.raft.raft.raft_log.last_index()).next();
        let term = Term::new(self.raft.raft.term);
        self.pending.register(index, term, waiter);
        let entry = Entry { data: batch.clone(), ..Entry::default() };
        if self.step_proposal(entry).is_err() {
            let waiter = self.pending.unregister_last().expect("it was registered above");
            return Err(Refused { waiter, batch, why: Refusal::UncommittedFull });
        }
        assert_eq!(self.raft.raft.raft_log.last_index(), index.get(), "one batch, one entry");
        Ok(())
    }

    /// Reads that wait for their index.
    pub fn reads_waiting(&self) -> usize {
        self.reads.len()
    }

    /// Asks for the index at which a linearizable read may be answered.
    pub fn read(&mut self, reader: R) {
        self.reads.push(self.tick, reader);
    }

    /// Asks this leader to hand leadership to the replica on `node`. The outcome is an event.
    pub fn transfer_leader(&mut self, node: NodeId) {
        let leads = self.raft.raft.state == StateRole::Leader;
        if let Some(replica) = self.configuration.replica_on(node).filter(|_| leads) {
            self.raft.transfer_leader(replica.get());
            self.heed_resets();
        }
    }

    /// Campaigns now, if it has a vote that no leader counts on.
    pub fn campaign(&mut self) {
        let raft = &self.raft.raft;
        let may_campaign = self.may_vote() && !self.is_sticky();
        if may_campaign && raft.promotable() && !corrections::would_win_unpersisted(raft) {
            let _ = self.raft.campaign();
        }
        self.heed_resets();
    }

    /// The last commit index that this replica has sent to followers.
    pub fn announced(&self) -> LogIndex {
        self.announced
    }

    /// The commit index of this leader, if its followers have not been sent it. It goes out with the
    /// next append; where none follows, the shell asks for it after a while.
    pub fn unannounced(&self) -> Option<LogIndex> {
        let commit = LogIndex::new(self.raft.raft.raft_log.committed);
        (self.raft.raft.state == StateRole::Leader && commit > self.announced).then_some(commit)
    }

    /// Sends the commit index to the followers, unless they were sent `upto` or a later one already.
    /// Returns whether there is output to take.
    pub fn announce_commit(&mut self, upto: LogIndex) -> bool {
        let is_due = self.announced < upto && self.unannounced().is_some();
        if is_due {
            self.raft.raft.bcast_append();
            self.announced = LogIndex::new(self.raft.raft.raft_log.committed);
        }
        is_due
    }

    /// Another node's leader has applied the entry `index` of `term`, so it is committed with all before
    /// it. A follower that has the entry need not wait for a message that says so.
    pub fn learn_commit(&mut self, index: LogIndex, term: Term) {
        corrections::learn_commit(&mut self.raft.raft, index, term);
    }

    /// Whether a tick has left something for [`Self::take_output`]. Most leave nothing.
    pub fn has_output(&self) -> bool {
        !self.reads.is_empty() || !self.output.reads_failed.is_empty() || self.raft.has_ready()
    }

    /// Everything that followed from the inputs since the last call.
    pub fn take_output(&mut self) -> Output<W, R> {
        loop {
            self.start_reads();
            self.release_committed();
            self.windows.fill(&mut self.raft.raft);
            if self.pass_on() {
                continue;
            }
            if !self.raft.has_ready() {
                break;
            }
            self.process_ready();
        }
        self.heed_resets();
        self.review_members(false);
        self.compact();
        self.output.fetches = self.raft.mut_store().take_fetches();
        std::mem::take(&mut self.output)
    }

    /// Builds the next output in the memory of an earlier one, of any replica.
    ///
    /// # Panics
    /// If appends, messages or entries are left in `spent`.
    pub fn reuse(&mut self, spent: Output<W, R>) {
        self.output.reuse(spent);
    }

    /// Takes every waiter and reader: the replica stops.
    pub fn drain(&mut self) -> (Vec<W>, Vec<R>) {
        (self.pending.leadership_lost(LogIndex::ZERO).collect(), self.reads.drain())
    }

    /// A copy of what is worth publishing.
    pub fn status(&self) -> GroupStatus {
        let log = &self.raft.raft.raft_log;
        let status = GroupStatus {
            group: self.config.group,
            name: self.name.clone(),
            replica: self.id,
            health: Health::Healthy,
            role: self.role(),
            term: Term::new(self.raft.raft.term),
            leader: self.leader(),
            compacted: self.raft.store().compacted().index,
            last: LogIndex::new(log.last_index()),
            persisted: LogIndex::new(log.persisted),
            commit: LogIndex::new(log.committed),
            applied: self.applying.applied(),
            replicated: match self.raft.raft.state {
                StateRole::Leader => self.replicated_floor(),
                _ => LogIndex::ZERO,
            },
            configuration: self.configuration.clone(),
        };
        assert!(status.compacted <= status.applied, "compacted beyond applied: {status:?}");
        assert!(status.applied <= status.commit, "applied beyond commit: {status:?}");
        assert!(status.commit <= status.last, "commit beyond last: {status:?}");
        assert!(status.persisted <= status.last, "persisted beyond last: {status:?}");
        status
    }

    /// This replica's role.
    pub fn role(&self) -> Role {
        match self.raft.raft.state {
            StateRole::Follower => Role::Follower,
            StateRole::PreCandidate => Role::PreCandidate,
            StateRole::Candidate => Role::Candidate,
            StateRole::Leader => Role::Leader,
        }
    }

    /// The leader's node, if known.
    pub fn leader(&self) -> Option<NodeId> {
        let leader = self.raft.raft.leader_id;
        (leader != 0).then(|| self.node_of(ReplicaId::new(leader))).flatten()
    }

    fn view(&self) -> ReplicaView<'_> {
        let log = &self.raft.raft.raft_log;
        ReplicaView {
            replica: self.id,
            term: Term::new(self.raft.raft.term),
            commit: LogIndex::new(log.committed),
            last: LogIndex::new(log.last_index()),
            last_term: Term::new(log.last_term()),
            persisted: LogIndex::new(log.persisted),
            leads: self.raft.raft.state == StateRole::Leader,
            configuration: &self.configuration,
        }
    }

    fn refuse_proposal(&self) -> Option<Refusal> {
        let raft = &self.raft.raft;
        let is_leaving = raft.lead_transferee.is_some() || !self.configuration.is_voter(self.id);
        if raft.state != StateRole::Leader || is_leaving {
            return Some(Refusal::NotLeader);
        }
        let full = self.applying.backlog_bytes() > self.config.apply_backlog_bytes_max;
        full.then_some(Refusal::ApplyBacklogFull)
    }

    fn step_proposal(&mut self, entry: Entry) -> raft::Result<()> {
        self.windows.proposing(&mut self.raft.raft, entry.data.len());
        let mut message = Message { from: self.id.get(), ..Message::default() };
        message.set_msg_type(MessageType::MsgPropose);
        message.set_entries(vec![entry].into());
        self.raft.raft.step(message)?;
        self.announced = LogIndex::new(self.raft.raft.raft_log.committed);
        Ok(())
    }

    fn process_ready(&mut self) {
        let mut ready = self.raft.ready();
        let number = ready.number();
        let mut messages = ready.take_messages();
        self.windows.sent(&messages);
        if messages.is_empty() {
            messages = ready.take_persisted_messages(); // raft-rs has all of them in one of the two.
        }
        let entries = ready.take_entries();
        self.grow_log(&entries);
        if ready.must_sync() {
            self.append(&entries);
        }
        let behind_log = self.send_what_may_go(messages);
        self.hold(number, behind_log);
        self.confirm_reads(ready.take_read_states());
        self.applying.push(ready.take_committed_entries());
        self.raft.advance_append_async(ready);
        self.observe_role();
        self.release_held();
    }

    fn grow_log(&mut self, entries: &[Entry]) {
        let Some(first) = entries.first().map(|entry| LogIndex::new(entry.index)) else { return };
        let tail = self.raft.mut_store();
        tail.append(entries);
        self.compaction.log_changed(first, tail.last(), tail.end_bytes());
    }

    /// A hard state that only learned a commit index is not worth a sync: it goes with the next one.
    fn append(&mut self, entries: &[Entry]) {
        let hard_state = raft_bridge::hard_state_from_raft(&self.raft.raft.hard_state());
        let changed = (hard_state != self.saved_hard_state).then_some(hard_state);
        let is_promise = |state: HardState| (state.term, state.vote);
        let promises = is_promise(hard_state) != is_promise(self.saved_hard_state);
        self.saved_hard_state = hard_state;
        self.submit(GroupAppend {
            hard_state: changed,
            entries: entries.iter().cloned().map(log_entry).collect(),
            ..GroupAppend::empty(self.config.group)
        });
        if promises {
            self.promised = self.appended;
        }
    }

    fn submit(&mut self, append: GroupAppend) {
        self.appended = self.appended.next();
        self.stall.waits(self.tick);
        self.output.appends.push(Append { number: self.appended, append });
    }

    /// The applier passes a conf entry only when the configuration is durable: state and log are
    /// made durable apart, and a restart replays no change that the state has already passed.
    fn release_committed(&mut self) {
        while self.configured <= self.persisted
            && let Some(next) = self.applying.take_next()
        {
            match next {
                Next::Configure(entry) => self.configure(&entry),
                Next::Hand(entry) => self.begin_transfer(entry),
            }
        }
    }

    fn begin_transfer(&mut self, entry: Entry) {
        let (index, term) = (LogIndex::new(entry.index), Term::new(entry.term));
        let undecided = &mut self.output.undecided;
        let waiter = self.pending.committed(index, term, |waiter| {
            undecided.push((waiter, Undecided::Superseded));
        });
        let entry = log_entry(entry);
        self.output.apply.push(Committed { entry, waiter });
    }

    fn observe_role(&mut self) {
        let now = (self.role(), Term::new(self.raft.raft.term), self.leader());
        let was = std::mem::replace(&mut self.seen, now);
        if was == now {
            return;
        }
        let (role, term, leader) = now;
        // Several inputs are observed at once: it may have gone on to campaign, or even to lead again.
        let has_resigned = was.0 == Role::Leader && (role != Role::Leader || was.1 != term);
        if has_resigned {
            let commit = LogIndex::new(self.raft.raft.raft_log.committed);
            let lost = self.pending.leadership_lost(commit);
            self.output.undecided.extend(lost.map(|waiter| (waiter, Undecided::Unknown)));
        }
        if has_resigned || was.0 != Role::Follower && role == Role::Follower {
            self.output.events.push(GroupEvent::BecameFollower { term });
        }
        if role == Role::Leader && (has_resigned || was.0 != Role::Leader) {
            self.output.events.push(GroupEvent::BecameLeader { term });
        }
        if (was.1, was.2) != (term, leader) {
            self.output.events.push(GroupEvent::LeaderChanged { term, leader });
        }
    }
}

/// The commit index is persisted lazily, so the state may have durably applied more than it says.
fn restored_tail(restored: &RestoredLog, applied: LogIndex) -> LogTail {
    let mut hard_state = restored.hard_state;
    hard_state.commit = hard_state.commit.max(applied);
    let is_alone = restored.configuration.voters == [restored.identity.replica];
    if is_alone && hard_state.term < restored.compacted.term {
        // Its log has jumped ahead, and no leader will tell it the term.
        (hard_state.term, hard_state.vote) = (restored.compacted.term, None);
    }
    assert!(hard_state.commit <= restored.last, "commit {} is not in the log", hard_state.commit);
    let initial = RaftState::new(
        raft_bridge::hard_state_to_raft(hard_state),
        raft_bridge::conf_state_to_raft(&restored.configuration),
    );
    let entries = restored.entries.iter().cloned().map(raft_bridge::entry_to_raft).collect();
    let runs = restored.term_runs.clone();
    LogTail::new(initial, restored.compacted, runs, restored.last, entries)
}

/// An entry of this replica's own log, in our terms.
fn log_entry(entry: Entry) -> LogEntry {
    raft_bridge::entry_from_raft(entry).expect("only entries of our kinds enter the log")
}

mod fitness;
mod floor;
mod members;
mod outgoing;
mod quiescence;
mod reads;
mod replication;
mod staleness;
mod stickiness;
mod time;
mod wake_filter;
mod witness;

#[cfg(test)]
mod tests;
