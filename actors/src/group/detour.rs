//! Detour: a follower passes on the calls of a node that does not reach the leader.
//!
//! Promise: it does so only while heartbeats report that link as faulty, and its own as sound.
//! Not here: the choice of the follower ([`crate::directory::route_table`]), and proposals on their way (`batcher`).

use std::time::Duration;

use bytes::Bytes;
use polyraft_core::error::ReadError;
use polyraft_core::ids::NodeId;
use polyraft_core::mutation::Mutation;
use polyraft_core::wire::message::Freshness;

use crate::directory::router::GroupRouter;
use crate::directory::{Directory, GroupCell};
use crate::group::Group;
use crate::proposals::remote_reply::ReadReplyTo;

/// How long the leader has to answer a query that is passed on. Its reader may then ask again.
const ANSWER_WAIT: Duration = Duration::from_secs(10);

/// Whether the follower of `cell` passes the calls of `peer` on to `leader`.
pub(super) fn passes_on(
    directory: &Directory,
    cell: &GroupCell,
    peer: NodeId,
    leader: NodeId,
) -> bool {
    !cell.is_bypassed()
        && !directory.elsewhere.is_avoided(leader)
        && directory.fitness.conditions().are_calls_stuck(peer, leader)
        && !Mutation::NoDetour.is_on()
}

impl Group {
    /// Passes on or refuses a query that only the leader may answer. This replica does not lead.
    pub(super) fn ask_leader(&self, query: Bytes, reply: ReadReplyTo) {
        let (directory, cell) = (&self.ports.directory, &self.ports.cell);
        let refusal = Err(ReadError::Stopped { group: self.id });
        let (peer, leader) = (reply.peer(), cell.with_status(|status| status.leader));
        match peer.zip(leader) {
            Some((peer, leader)) if passes_on(directory, cell, peer, leader) => {
                let clock = self.ports.clock.clone();
                let router = GroupRouter::here(self.id, cell.clone(), directory.clone(), clock);
                actix::spawn(async move {
                    let answer = router.read_on(leader, query, Freshness::OfLeader, ANSWER_WAIT);
                    match answer.await {
                        Some((answer, applied)) => reply.send_as_of(applied, answer),
                        None => reply.send(refusal),
                    }
                });
            }
            _ => reply.send(refusal),
        }
    }
}
