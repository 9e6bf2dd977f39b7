//! Leading: a leader reports who is in sync, holds answers until their conditions are met, and transfers leadership
//! without leaving an outcome unknown.
//!
//! ```text
//! committed ─condition not met yet→ held, with its batch's credit ─┬ met, and applied → Ok
//!                                                                  └ cannot be met → NotReplicated
//! ```
//!
//! Not here: whether a condition is met ([`polyraft_core::cluster::ack`]), and the refusal before the append (`batcher`).

use std::sync::Arc;
use std::time::Duration;

use actix::prelude::*;
use polyraft_core::cluster::ack::Verdict;
use polyraft_core::cluster::leadership::{Leadership, SyncState};
use polyraft_core::ids::{LogIndex, NodeId};
use polyraft_core::mutation::Mutation;
use polyraft_core::status::{GroupEvent, Role};
use polyraft_core::time::Moment;

use crate::group::Group;
use crate::messages::group::{AskLeader, InSyncChanged, MemberOut, StepDown, TransferLeader};
use crate::proposals::proposal::{BatchWaiters, HeldUnits};
use crate::runtime::mailbox::deliver_fact;

/// Longest that a leadership transfer waits for the proposals before it.
const DRAIN_MAX: Duration = Duration::from_millis(500);

/// What only a leader has.
#[derive(Default)]
pub(super) struct Leading {
    published: Option<Arc<Leadership>>,
    /// Whether all followers of this term have had their chance to answer.
    is_formed: bool,
    pub held: Vec<(LogIndex, HeldUnits)>,
    /// A transfer that waits, and its timer. Meanwhile nothing is proposed.
    pub transfer: Option<(NodeId, SpawnHandle)>,
}

impl Group {
    /// Whether the replica's leadership differs from the published one.
    pub(super) fn has_news(&self) -> bool {
        self.replica.leadership().map(Arc::as_ptr)
            != self.leading.published.as_ref().map(Arc::as_ptr)
    }

    pub(super) fn publish_leadership(&mut self, now: Moment) {
        let leaders = &self.ports.directory.leaders;
        let before =
            std::mem::replace(&mut self.leading.published, self.replica.leadership().cloned());
        let Some(led) = self.leading.published.clone() else {
            return before.iter().for_each(|before| leaders.resign(self.id, before));
        };
        leaders.lead(self.id, led.clone(), now);
        let before = before.filter(|before| self.leading.is_formed && before.term == led.term);
        self.leading.is_formed =
            before.is_some() || led.replicas.iter().all(|it| it.state != SyncState::Joining);
        if before.is_some_and(|before| before.in_sync().ne(led.in_sync())) {
            metrics::counter!("polyraft_in_sync_changes_total").increment(1);
            self.ports
                .cell
                .raise(GroupEvent::IsrChanged { term: led.term, in_sync: led.in_sync().collect() });
        }
        deliver_fact(&self.ports.in_sync_changed, InSyncChanged(led));
    }

    /// Takes over the answers of a committed entry that must wait.
    pub(super) fn hold(&mut self, index: LogIndex, waiters: &mut BatchWaiters) {
        let (replica, policies) = (&self.replica, &self.ports.directory.policies);
        let held = waiters.hold(|condition| {
            replica.must_hold(condition)
                && replica.acknowledges(index, condition, &policies.topology()) != Verdict::Met
        });
        self.leading.held.extend(held.into_iter().map(|units| (index, units)));
    }

    pub(super) fn release_held(&mut self) {
        let (group, topology) = (self.id, self.ports.directory.policies.topology());
        for (index, units) in std::mem::take(&mut self.leading.held) {
            let condition = units.condition;
            match (
                self.replica.acknowledges(index, condition, &topology),
                self.replica.leadership(),
            ) {
                (Verdict::Pending, _) => self.leading.held.push((index, units)),
                (Verdict::Unmet, Some(led)) if Mutation::RefusedAfterAppend.is_on() => {
                    units.fail(&condition.refusal(group, led, &topology));
                }
                (verdict, _) => drop(actix::spawn(units.release(group, verdict == Verdict::Met))),
            }
        }
    }

    fn plan_transfer(&mut self, to: NodeId, ctx: &mut Context<Self>) {
        let timer = self.leading.transfer.map(|(_, timer)| timer).unwrap_or_else(|| {
            ctx.run_later(DRAIN_MAX, |group, _| {
                if let Some((to, _)) = group.leading.transfer.take() {
                    group.replica().transfer_leader(to);
                    group.dirty = true;
                    group.inbox.ring();
                }
            })
        });
        self.leading.transfer = Some((to, timer));
        self.dirty = true;
    }

    /// Begins a waiting transfer once every proposal is committed and no answer is held. Returns whether it has.
    pub(super) fn transfer_if_drained(&mut self, ctx: &mut Context<Self>) -> bool {
        let Some((to, timer)) = self.leading.transfer else { return false };
        let status = self.replica.status();
        if status.role == Role::Leader
            && (status.commit.min(status.persisted) < status.last || !self.leading.held.is_empty())
        {
            return false;
        }
        ctx.cancel_future(timer);
        self.leading.transfer = None;
        self.replica.transfer_leader(to);
        true
    }
}

/// Also after a panic. The outcomes of held answers are unknown.
impl Drop for Group {
    fn drop(&mut self) {
        if let Some(led) = &self.leading.published {
            self.ports.directory.leaders.resign(self.id, led);
        }
        self.ports.cell.step_down();
    }
}

impl Handler<TransferLeader> for Group {
    type Result = ();

    fn handle(&mut self, TransferLeader { to }: TransferLeader, ctx: &mut Self::Context) {
        if self.replica().role() == Role::Leader {
            self.plan_transfer(to, ctx);
        }
        self.dirty = true;
    }
}

impl Handler<StepDown> for Group {
    type Result = ();

    fn handle(&mut self, _: StepDown, _: &mut Self::Context) {
        self.replica().step_down();
        self.dirty = true;
    }
}

impl Handler<AskLeader> for Group {
    type Result = ();

    fn handle(&mut self, AskLeader { transfer_to, reply }: AskLeader, ctx: &mut Self::Context) {
        // An Err means that the caller has stopped waiting.
        let _ = reply.send(self.replica().replication());
        let is_fit = |to: &NodeId| {
            *to != self.node
                && self
                    .replica
                    .leadership()
                    .is_some_and(|led| led.in_sync().any(|node| node == *to))
        };
        if let Some(to) = transfer_to.filter(is_fit) {
            self.plan_transfer(to, ctx);
        }
        self.dirty = true;
    }
}

impl Handler<MemberOut> for Group {
    type Result = ();

    fn handle(&mut self, MemberOut { node }: MemberOut, _: &mut Self::Context) {
        self.replica().on_member_out(node);
        self.dirty = true;
    }
}
