//! Late leader: a replica takes no orders from a node whose links are too slow for it to lead.
//!
//! Promise: if the others elect nobody, that node is obeyed again, but for a short attempt now and then. A slow group is better than none.
//! Not here: which node that is ([`Conditions::should_ignore`](polyraft_core::cluster::fitness::Conditions::should_ignore)).

use polyraft_core::ids::NodeId;
use polyraft_core::time::Moment;
use polyraft_core::wire::message::{Body, RaftKind};

use crate::directory::fitness::voter_nodes;
use crate::group::Group;

/// Election timeouts for which a node is ignored in one attempt.
const IGNORED_TIMEOUTS: u32 = 6;
/// Election timeouts between two later attempts. Each attempt that fails makes the late leader campaign again.
const RETRY_TIMEOUTS: u32 = 60;
/// A node that has not been a late leader for this many is a new case. It is also the least time before a second attempt.
const REMEMBERED_TIMEOUTS: u32 = 30;

/// The node that a replica has ignored last.
#[derive(Debug, Clone, Copy)]
pub(super) struct LateLeader {
    node: NodeId,
    /// Its first and its last late message.
    first: Moment,
    last: Moment,
}

impl Group {
    /// Once another node leads, the attempt has succeeded. If the late one returns, that is a new case.
    pub(super) fn forget_replaced_leader(&mut self, leader: Option<NodeId>) {
        self.late_leader.take_if(|late| leader.is_some_and(|leader| leader != late.node));
    }

    /// Whether a message is dropped, because it would keep its sender in the lead.
    pub(super) fn ignores(&mut self, from: NodeId, body: &Body, now: Moment) -> bool {
        use RaftKind::{Append, Heartbeat, RequestVote};
        let directory = &self.ports.directory;
        let leads =
            matches!(body, Body::Raft(it) if matches!(it.kind, Append | Heartbeat | RequestVote));
        if !leads || !directory.fitness.may_miss(from) {
            return false;
        }
        let voters = self.ports.cell.with_status(|status| voter_nodes(&status.configuration));
        let led = directory.leaders.of(self.id);
        let conditions = directory.fitness.conditions();
        if !conditions.should_ignore(from, &voters, led.as_deref()) {
            return false;
        }
        let timeout = conditions.election_timeout();
        drop(conditions);
        let goes_on = |late: &LateLeader| {
            late.node == from && now.since(late.last) < REMEMBERED_TIMEOUTS * timeout
        };
        let first = self.late_leader.filter(goes_on).map_or(now, |late| late.first);
        self.late_leader = Some(LateLeader { node: from, first, last: now });
        if now.since(first) < REMEMBERED_TIMEOUTS * timeout {
            return now.since(first) < IGNORED_TIMEOUTS * timeout;
        }
        // The followers may have begun at different times, and must try together.
        let time_ms = directory.fitness.time_ms(self.ports.clock.wall_ms(), now);
        let timeouts = u128::from(time_ms) / timeout.as_millis().max(1);
        timeouts % u128::from(RETRY_TIMEOUTS) < u128::from(IGNORED_TIMEOUTS)
    }
}
