//! Intake: what comes to a group's inbox, fed to its replica.

use polyraft_core::error::ReadError;
use polyraft_core::failpoint::{self, Step};
use polyraft_core::raft::output::{Refusal, Refused, StepError};
use polyraft_core::status::Role;
use polyraft_core::time::Moment;
use polyraft_core::wire::message::Body;

use crate::group::{Group, ReadWaiter, SPENT};
use crate::messages::disk::AppendPersisted;
use crate::messages::group::{
    CommitLearned, ConfirmIndex, GroupMail, PeerMessage, Read, Submit, SubmitRefused,
};
use crate::messages::supervisor::ReplicaStale;
use crate::metric_catalogue::Stage;
use crate::runtime::mailbox::deliver_fact;

/// Reads that may wait for a leader's confirmation, one queue for all of a group's callers here.
/// Without a leader nothing else bounds them (RT-2).
const READS_WAITING_MAX: usize = 16_384;

impl Group {
    /// Feeds all that has come. Returns the time, if anything has.
    pub(super) fn take_mail(&mut self) -> Option<Moment> {
        let mut mail = self.inbox.take();
        // After the mail was taken: a lease answers reads as of this moment, which must not be before any of them.
        let now = (!mail.is_empty()).then(|| self.observe())?;
        self.dirty = true;
        self.replica.reuse(SPENT.take());
        for mail in mail.drain(..) {
            match mail {
                GroupMail::PeerMessage(message) => self.on_message(now, message),
                GroupMail::Submit(submit) => self.on_submit(now, submit),
                GroupMail::AppendPersisted(persisted) => self.on_persisted(persisted),
                GroupMail::Read(read) => self.on_read(now, read),
                GroupMail::ConfirmIndex(ConfirmIndex { reply }) => {
                    self.replica.read(ReadWaiter {
                        query: None,
                        of_leader: false,
                        reply,
                        asked: now,
                    });
                }
                GroupMail::CommitLearned(CommitLearned { index, term }) => {
                    self.replica.learn_commit(index, term);
                }
            }
        }
        self.inbox.reuse(mail);
        Some(now)
    }

    fn on_message(&mut self, now: Moment, PeerMessage { from, envelope }: PeerMessage) {
        failpoint::pass(Step::MessageReceived);
        if self.ignores(from, &envelope.body, now) {
            return count_refusal("slow_link");
        }
        let has_entries =
            matches!(&envelope.body, Body::Raft(message) if !message.entries.is_empty());
        let stepped = match has_entries && self.saves_space() {
            true => Err(StepError::DiskBacklogFull(self.id)),
            false => self.replica.on_message(from, envelope),
        };
        let Err(error) = stepped else { return };
        if let StepError::Stale(fence) = error
            && let Some(scheduler) = self.ports.stale.take()
        {
            deliver_fact(&scheduler, ReplicaStale { group: self.id, fence });
        }
        let reason = match error {
            StepError::Invalid(_) | StepError::Stale(_) => "invalid",
            StepError::ApplyBacklogFull(_) => "apply_backlog_full",
            StepError::DiskBacklogFull(_) => "disk_backlog_full",
            _ => "raft",
        };
        count_refusal(reason);
        tracing::debug!(group = %self.id, peer = %from, %error, "peer message refused");
    }

    fn on_submit(&mut self, now: Moment, Submit { batch, mut waiters }: Submit) {
        if self.leading.transfer.is_some() {
            return deliver_fact(
                &self.ports.refused,
                SubmitRefused { batch, waiters, why: Refusal::NotLeader },
            );
        }
        let Some(batch) = waiters.keep_in_order(self.id, batch) else { return };
        let waited = waiters.since(now);
        waiters.submitted(now);
        self.linger.submitted(now);
        match self.replica.propose(batch, waiters) {
            Ok(()) => {
                if let Some(waited) = waited {
                    self.ports.metrics.reached(Stage::Submitted, waited);
                }
            }
            Err(Refused { waiter, batch, why }) => {
                waiter.break_pipelines();
                deliver_fact(&self.ports.refused, SubmitRefused { batch, waiters: waiter, why });
            }
        }
    }

    fn on_persisted(&mut self, AppendPersisted { incarnation, upto, at, .. }: AppendPersisted) {
        if incarnation == self.incarnation {
            failpoint::pass(Step::AppendPersisted);
            let metrics = &self.ports.metrics;
            self.stages.persisted(upto, at, |took| metrics.reached(Stage::Persisted, took));
            self.replica.on_persisted(upto);
        }
    }

    fn on_read(&mut self, asked: Moment, Read { query, of_leader, reply }: Read) {
        if of_leader && self.replica.role() != Role::Leader {
            return self.ask_leader(query, reply);
        }
        let (group, waiter) = (self.id, ReadWaiter { query: Some(query), of_leader, reply, asked });
        if self.replica.reads_waiting() >= READS_WAITING_MAX {
            waiter.fail(ReadError::Overloaded { group, what: "waiting reads" });
        } else {
            self.replica.read(waiter);
        }
    }
}

fn count_refusal(reason: &'static str) {
    metrics::counter!("polyraft_peer_messages_refused_total", "reason" => reason).increment(1);
}
