//! Witness: a damaged replica votes and appends for as long as its group has no quorum without it.
//!
//! ```text
//! silent ─the other voters in sync are no majority→ votes from its log ─they are one again→ silent: the repair may replace it
//! ```
//!
//! Each switch waits for a random time. So of two damaged replicas one votes, while the other one is replaced.
//! One that stays needed gets a new state in place (`control::repair`).
//!
//! Promise: a log that is fenced, cannot be restored or ends before its state does not vote.
//! Not here: Raft ([`Witness`]), and the proof that a replica can be spared (`control::repair`).

use std::sync::Arc;
use std::time::Duration;

use polyraft_core::error::with_causes;
use polyraft_core::ids::{GroupId, LogIndex};
use polyraft_core::maintenance::MaintenanceError;
use polyraft_core::raft::output::StepError;
use polyraft_core::raft::replica::Witness;
use polyraft_core::time::Moment;
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::control::maintenance::{Outcome, Refused, Unavailable, blocking};
use crate::directory::GroupCell;
use crate::group::ReadWaiter;
use crate::messages::disk::CreateGroup;
use crate::messages::group::PeerMessage;
use crate::node::node_parts::{NodeActors, NodeParts};
use crate::proposals::proposal::BatchWaiters;
use crate::runtime::mailbox::deliver_fact;
use crate::supervisor::rebuild::{self, RebuildError};

/// Messages that wait for a witness.
const INBOX_MAX: usize = 256;
/// Calls that the log writer leaves unanswered, after which a replica stays silent.
const INTERRUPTIONS_MAX: u32 = 12;

type GroupWitness = Witness<BatchWaiters, ReadWaiter>;

/// Starts a replica's task on this thread. It writes and sends nothing once the result is dropped there.
pub(super) fn start(parts: Arc<NodeParts>, group: GroupId, cell: Arc<GroupCell>) -> JoinSet<()> {
    let mut task = JoinSet::new();
    task.spawn_local(DamagedReplica { parts, group, cell }.run());
    task
}

struct DamagedReplica {
    parts: Arc<NodeParts>,
    group: GroupId,
    cell: Arc<GroupCell>,
}

impl DamagedReplica {
    async fn run(self) {
        let group = self.group;
        let mut interruptions = 0;
        while !self.parts.is_stopping() {
            let mut delay = self.delay();
            while !delay.has_lasted(self.may_vote() && self.is_needed(), self.parts.clock.now()) {
                sleep(self.parts.election_timeout() / 4).await;
            }
            match self.vote().await {
                Ok(()) => tracing::info!(%group, "a damaged replica no longer votes"),
                Err(Unavailable(why)) if interruptions < INTERRUPTIONS_MAX => {
                    interruptions += 1;
                    tracing::warn!(%group, %why, "a damaged replica does not vote for now");
                }
                Err(why) => {
                    tracing::error!(%group, %why, "a damaged replica cannot vote");
                    return;
                }
            }
        }
    }

    /// Two to six election timeouts: an ordinary election is over by then.
    fn delay(&self) -> Delay {
        let percent = 200 + (self.parts.entropy.next_u64() % 400) as u32;
        Delay { length: self.parts.election_timeout() * percent / 100, since: None }
    }

    fn may_vote(&self) -> bool {
        self.parts.has_only_damage(self.group, &self.cell)
            && !self.parts.is_stopping()
            && !self.cell.has_left()
            && self.cell.are_retired_gone()
    }

    fn is_needed(&self) -> bool {
        !self.parts.directory.leaders.has_quorum_without(self.group, self.parts.node)
    }

    /// Runs a witness until it is no longer needed.
    async fn vote(&self) -> Outcome<()> {
        let (parts, group) = (&self.parts, self.group);
        let actors = parts.actors().ok_or_else(interrupted)?;
        let mut witness = self.restore(&actors).await?;
        let damaged = parts.directory.groups().iter().filter(|(_, cell)| cell.is_damaged()).count();
        let bytes_max = parts.settings.log_share.of_one_group(damaged);
        let (sender, mut inbox) = mpsc::channel(INBOX_MAX);
        self.cell.witness().inbox = Some(sender);
        tracing::warn!(%group, "a damaged replica votes: its group has no quorum without it");
        let began = parts.clock.now();
        let mut delay = self.delay();
        // A full journal would stop the node's other groups.
        while witness.unapplied_bytes() <= bytes_max {
            let mut messages = Vec::new();
            // An Err means that a tick has passed without a message.
            let _ = timeout(parts.settings.tick, inbox.recv_many(&mut messages, INBOX_MAX)).await;
            let now = parts.clock.now();
            if !self.may_vote() || delay.has_lasted(!self.is_needed(), now) {
                return Ok(());
            }
            let ticks = now.since(began).as_nanos() / parts.settings.tick.as_nanos();
            witness.on_tick_at(ticks as u64);
            for PeerMessage { from, envelope } in messages {
                match witness.on_message(from, envelope) {
                    Ok(()) => {}
                    Err(StepError::Stale(fence)) => {
                        parts.note_fence(group, fence);
                        return Err(Refused(fence.to_string()));
                    }
                    Err(error) => tracing::debug!(%group, %error, "peer message refused"),
                }
            }
            self.dispatch(&mut witness, &actors).await?;
        }
        Err(Refused(format!("its log has outgrown its share of {bytes_max} bytes")))
    }

    async fn restore(&self, actors: &NodeActors) -> Outcome<GroupWitness> {
        let (state, group) = (self.parts.state.clone(), self.group);
        let applied = blocking(&self.parts, move || state.copies().applied_index(group)).await?;
        // The applied index may be what is damaged. The whole log is then read, for its changes of members.
        let applied = applied.unwrap_or(LogIndex::ZERO);
        let log = rebuild::restore(actors, group, applied).await.map_err(|error| match error {
            RebuildError::Interrupted => interrupted(),
            other => refused(other),
        })?;
        let applied = applied.max(log.compacted.index);
        rebuild::replica(&self.parts, group, log, applied).map(Witness::new).map_err(refused)
    }

    /// Does what the witness's outputs say, until it needs another input.
    async fn dispatch(&self, witness: &mut GroupWitness, actors: &NodeActors) -> Outcome<()> {
        loop {
            let output = witness.take_output();
            for envelope in output.send {
                self.cell.witness().sent_at = Some(self.parts.clock.now());
                // Raft repeats what a link does not take.
                let _ = self.parts.directory.send(envelope.to_node, vec![envelope]);
            }
            if output.appends.is_empty() && output.fetches.is_empty() && output.apply.is_empty() {
                return Ok(());
            }
            for append in output.appends {
                let (reply, written) = oneshot::channel();
                deliver_fact(&actors.log_writer, CreateGroup { append: append.append, reply });
                written.await.map_err(|_| interrupted())?.map_err(refused)?;
                witness.on_persisted(append.number);
            }
            for fetch in output.fetches {
                let (reader, group) = (actors.reader.clone(), self.group);
                let (range, bytes_max) = (fetch.from..fetch.to, fetch.bytes_max);
                let read = blocking(&self.parts, move || reader.entries(group, range, bytes_max));
                witness.on_fetched(fetch, read.await?.map_err(refused)?);
            }
        }
    }
}

/// How long a condition must hold without a break.
struct Delay {
    length: Duration,
    since: Option<Moment>,
}

impl Delay {
    fn has_lasted(&mut self, holds: bool, now: Moment) -> bool {
        self.since = holds.then_some(self.since.unwrap_or(now));
        self.since.is_some_and(|since| now.since(since) >= self.length)
    }
}

fn interrupted() -> MaintenanceError {
    Unavailable("the log writer has not answered".into())
}

fn refused(error: impl std::error::Error + 'static) -> MaintenanceError {
    Refused(with_causes(&error))
}
