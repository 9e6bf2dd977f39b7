//! Corrections: every place where polyraft changes raft-rs's own state, and the line that makes it do so.
//!
//! | raft-rs 0.7.0 | what it does | here |
//! |---|---|---|
//! | `raft.rs:1068` | counts ticks one by one, and draws election timeouts from randomness of its own | [`tell_elapsed`], [`was_reset`] |
//! | `raft.rs:1214` | panics if a sole voter wins before its log is durable | [`would_win_unpersisted`] |
//! | `raft.rs:1333` | refuses votes for as long as it knows a leader, even one that campaigns again | [`forget_leader`] |
//! | `raft.rs:352` | starts without a leader, so a rebuilt follower would vote during its leader's lease | `Replica::resume` in `replica/stickiness.rs` sets `leader_id` |
//! | `raft.rs:1100` | checks once per election timeout who has answered, so that two may pass | [`step_down`] |
//! | `raft.rs:2674` | goes on leading without a vote, and panics at its next commit | [`step_down`] |
//! | `raft.rs:962` | leaves a joint configuration without telling the followers | [`applied`] |
//! | `raft_log.rs:126` | takes term 0 for that of an entry beyond the log | [`learn_commit`] |
//! | `read_only.rs:66` | has a leader ask a quorum for each read, or none for any | [`trust_leader`] |
//! | `raft.rs:2473` | acknowledges appends that only tell of a commit | [`leave_unsaid`] |
//! | `tracker/progress.rs:194` | goes back behind what a follower has, where entries may be compacted | [`skip_to`] |
//! | `tracker/progress.rs:151` | never lowers what a follower has committed, although a restart may | [`forget_commit`] |
//! | `tracker/inflights.rs:51` | bounds what is under way in messages, not in bytes | [`allow_in_flight`] |
//! | `raw_node.rs:548` | remembers every ready until all before it are durable | [`take_without_ready`] |
//!
//! Calls of its own that send what is due, or abort a leadership transfer, are no corrections: as raft-rs is never ticked, they
//! are made elsewhere, where the time has come.
//!
//! What it says wrongly is corrected where messages are translated ([`super::raft_bridge`]), what would make it
//! panic is kept away from it ([`super::validate`]), and questions for a read index are named apart, as
//! `read_only.rs:89` takes two with one context for one ([`super::replica`]).

use raft::eraftpb::{Message, MessageType};
use raft::{Progress, RawNode, ReadOnlyOption, ReadState, StateRole};

use crate::ids::{LogIndex, ReplicaId, Term};
use crate::limits::APPEND_INFLIGHT_MAX;
use crate::raft::log_tail::LogTail;

type Raft = raft::Raft<LogTail>;

/// This many ticks have passed since raft-rs last began to count them anew. It is never ticked itself; it asks only
/// whether a follower's leader is to be protected from candidates.
pub(crate) fn tell_elapsed(raft: &mut Raft, ticks: usize) {
    raft.election_elapsed = ticks.max(1);
}

/// Whether raft-rs has begun to count anew since this was asked last: it heard of a leader, gave its vote, campaigned, or
/// began to transfer leadership.
pub(crate) fn was_reset(raft: &mut Raft) -> bool {
    std::mem::replace(&mut raft.election_elapsed, 1) == 0
}

/// Whether an election now would end at once, and with a panic.
pub(crate) fn would_win_unpersisted(raft: &Raft) -> bool {
    let is_unpersisted = raft.raft_log.persisted < raft.raft_log.last_index();
    raft.state != StateRole::Leader && raft.prs().is_singleton() && is_unpersisted
}

/// Nobody is known to lead any more.
pub(crate) fn forget_leader(raft: &mut Raft) {
    raft.leader_id = 0;
}

/// A leader leads no more, and knows no other.
pub(crate) fn step_down(raft: &mut Raft) {
    raft.become_follower(raft.term, 0);
}

/// Everything up to `index` is applied. If this ends a joint configuration, the followers learn it at once, and
/// not with the next heartbeat.
pub(crate) fn applied(node: &mut RawNode<LogTail>, index: LogIndex) {
    let last = node.raft.raft_log.last_index();
    node.advance_apply_to(index.get());
    if node.raft.raft_log.last_index() > last {
        node.raft.bcast_append();
    }
}

/// The entry `index` of `term` is committed. A follower that has it need not wait for a message that says so.
pub(crate) fn learn_commit(raft: &mut Raft, index: LogIndex, term: Term) {
    if raft.state == StateRole::Follower && term > Term::default() {
        raft.raft_log.maybe_commit(index.get(), term.get());
    }
}

/// Takes the whole durable log for committed, without a quorum.
pub(crate) fn commit_all(raft: &mut Raft) {
    step_down(raft);
    let persisted = raft.raft_log.persisted;
    raft.raft_log.commit_to(persisted);
}

/// Takes back what raft-rs has said since `said`, if it only acknowledges the entries up to `known`.
pub(crate) fn leave_unsaid(raft: &mut Raft, said: usize, known: LogIndex) {
    let is_known = |message: &Message| {
        message.get_msg_type() == MessageType::MsgAppendResponse
            && !message.reject
            && message.index == known.get()
    };
    if raft.msgs[said..].iter().all(is_known) {
        raft.msgs.truncate(said);
    }
}

/// Whether a question for a read index is answered without asking a quorum.
pub(crate) fn trust_leader(raft: &mut Raft, is_trusted: bool) {
    raft.read_only.option =
        if is_trusted { ReadOnlyOption::LeaseBased } else { ReadOnlyOption::Safe };
}

/// A leader goes on behind what `follower` has: its matched entries, and those up to `commit`, which it knows to
/// be committed and which are therefore in this leader's log too.
pub(crate) fn skip_to(raft: &mut Raft, follower: ReplicaId, commit: LogIndex) {
    let last = raft.raft_log.last_index();
    if raft.state == StateRole::Leader
        && let Some(progress) = raft.mut_prs().get_mut(follower.get())
    {
        let has = progress.matched.max(commit.get().min(last));
        progress.next_idx = progress.next_idx.max(has + 1);
    }
}

/// A leader no longer knows how far `follower` has committed, until its next answer.
pub(crate) fn forget_commit(raft: &mut Raft, follower: ReplicaId) {
    if let Some(progress) = raft.mut_prs().get_mut(follower.get()) {
        progress.committed_index = 0;
    }
}

/// Lets at most this many appends be under way to a follower; one in any case.
pub(crate) fn allow_in_flight(progress: &mut Progress, messages: usize) {
    progress.ins.set_cap(messages.clamp(1, APPEND_INFLIGHT_MAX));
}

/// Messages and read indexes, if nothing else is ready: while a disk is stalled, or is full, a ready for each
/// of them would be remembered for long.
pub(crate) fn take_without_ready(
    node: &mut RawNode<LogTail>,
) -> Option<(Vec<Message>, Vec<ReadState>)> {
    let messages = std::mem::take(&mut node.raft.msgs);
    let reads = std::mem::take(&mut node.raft.read_states);
    if node.has_ready() {
        (node.raft.msgs, node.raft.read_states) = (messages, reads);
        return None;
    }
    Some((messages, reads))
}
