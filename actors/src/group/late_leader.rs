//! Late leader: a replica takes no orders from a node whose links are too slow for it to lead.
//!
//! Promise: if the others elect nobody, that node is obeyed again. A slow group is better than none.
//! Not here: which node that is ([`Conditions::should_ignore`](polyraft_core::cluster::fitness::Conditions::should_ignore)).

use polyraft_core::ids::NodeId;
use polyraft_core::time::Moment;
use polyraft_core::wire::message::{Body, RaftKind};

use crate::directory::fitness::voter_nodes;
use crate::group::Group;

/// Election timeouts for which a node is ignored, and after which that is tried again.
const IGNORED_TIMEOUTS: u32 = 6;
const RETRY_TIMEOUTS: u32 = 30;

/// The node that a replica has ignored last.
#[derive(Debug, Clone, Copy)]
pub(super) struct LateLeader {
    node: NodeId,
    since: Moment,
}

impl Group {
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
        let goes_on = |late: &LateLeader| {
            late.node == from && now.since(late.since) < RETRY_TIMEOUTS * timeout
        };
        let late =
            self.late_leader.filter(goes_on).unwrap_or(LateLeader { node: from, since: now });
        self.late_leader = Some(late);
        now.since(late.since) < IGNORED_TIMEOUTS * timeout
    }
}
