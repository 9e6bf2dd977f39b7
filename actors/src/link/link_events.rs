//! Link events: what arrives from peers, to the actors concerned.
//!
//! ```text
//! Transport ─frame→ decode ─→ PeerMessages → Group
//!              │           └→ Forwarded, ForwardOutcome → Batcher
//!              └ writable, connected, disconnected → PeerLink
//! ```
//!
//! This is no actor: it runs on the transport's threads, so that a message reaches its group without
//! a stop on the way. It keeps no state.
//!
//! Promise: order within (peer, group, lane) is kept. A group whose mailbox is full loses messages,
//! as a network may, and Raft repeats them; a proposal that finds its batcher full, or its group
//! between two lives, is answered at once: nobody waits for what nobody has.
//! Not here: who the sender is (`polyraft-transport` has authenticated it), and whether a message is
//! acceptable (`polyraft_core::raft::validate`).

use std::sync::Arc;

use bytes::Bytes;
use polyraft_core::error::ProposeError;
use polyraft_core::ids::{GroupId, LogIndex, NodeId, ReplicaId};
use polyraft_core::log_tally::LogTally;
use polyraft_core::ports::{Lane, TransportEvents};
use polyraft_core::wire;
use polyraft_core::wire::beat_wire::{self, BeatFrame};
use polyraft_core::wire::copy_wire::{self, CopyFrame};
use polyraft_core::wire::founding_wire;
use polyraft_core::wire::message::{Body, Envelope, Forward, ForwardReply, Freshness, Query, runs};
use polyraft_core::wire::registry_wire::{self, RegistryFrame};

use crate::group::messages::{self, ForwardOutcome, Forwarded, PeerMessages, Read};
use crate::group::proposal_trace::TracedUnit;
use crate::group::remote_reply::{Asked, ReadReplyTo, RemoteReader};
use crate::link::messages::{Connection, Writable};
use crate::node::directory::{Directory, GroupCell};
use crate::node::founder::Founder;
use crate::node::messages::{CopyArrived, RegistryArrived};
use crate::runtime::clock::Clock;
use crate::runtime::mailbox::{ActorKind, Offer, deliver_fact, offer};

/// Receives what the transport has for this node.
pub struct LinkEvents {
    node: NodeId,
    directory: Arc<Directory>,
    clock: Arc<dyn Clock>,
    refused: LogTally,
    founder: Option<Arc<Founder>>,
}

impl LinkEvents {
    /// Events of `node`, for the groups and links in `directory`.
    pub fn new(node: NodeId, directory: Arc<Directory>, clock: Arc<dyn Clock>) -> Self {
        Self { node, directory, clock, refused: LogTally::default(), founder: None }
    }

    /// The same, with someone to tell how peers stand before groups are founded.
    #[must_use]
    pub fn with_founder(self, founder: Option<Arc<Founder>>) -> Self {
        Self { founder, ..self }
    }

    fn receive(&self, from: NodeId, frame: Bytes) {
        if founding_wire::is_founding_frame(&frame) {
            return match (founding_wire::decode(frame), &self.founder) {
                (Ok(status), Some(founder)) => founder.heard(from, status),
                (Ok(_), None) => {}
                (Err(error), _) => self.refuse(from, &error),
            };
        }
        if beat_wire::is_beat_frame(&frame) {
            return match BeatFrame::decode(frame) {
                Ok(beat) => {
                    let now = self.clock.now();
                    self.directory.beats.heard(&self.directory, from, beat, now);
                }
                Err(error) => self.refuse(from, &error),
            };
        }
        if copy_wire::is_copy_frame(&frame) {
            return match (CopyFrame::decode(frame), self.directory.copier()) {
                (Ok(frame), Some(copier)) => {
                    let _ = offer(&copier, ActorKind::Copier, CopyArrived { from, frame });
                }
                (Ok(_), None) => {}
                (Err(error), _) => self.refuse(from, &error),
            };
        }
        if registry_wire::is_registry_frame(&frame) {
            return match (RegistryFrame::decode(frame), self.directory.steward()) {
                (Ok(frame), Some(steward)) => {
                    let _ = offer(&steward, ActorKind::Steward, RegistryArrived { from, frame });
                }
                (Ok(_), None) => {}
                (Err(error), _) => self.refuse(from, &error),
            };
        }
        let mut envelopes = match wire::decode_frame(frame, self.node) {
            Ok(envelopes) => envelopes,
            Err(error) => return self.refuse(from, &error),
        };
        let requests = envelopes.extract_if(.., |envelope| !matches!(envelope.body, Body::Raft(_)));
        let mut answers: Vec<_> =
            requests.filter_map(|one| self.deliver_request(from, one)).collect();
        for (group, envelopes) in runs(envelopes, |envelope| envelope.group) {
            answers.extend(self.deliver(from, group, envelopes));
        }
        if !answers.is_empty() {
            self.directory.send(from, answers);
        }
    }

    fn refuse(&self, from: NodeId, error: &dyn std::error::Error) {
        metrics::counter!("polyraft_link_refused_frames_total").increment(1);
        if let Some(since_last_line) = self.refused.add(self.clock.now()) {
            tracing::warn!(peer = %from, %error, since_last_line, "frame refused");
        }
    }

    fn reconnected(&self, peer: NodeId) {
        if let Some(founder) = &self.founder {
            founder.reconnected(peer);
        }
    }

    /// Hands Raft messages to their group, or says that there is no such group here.
    fn deliver(&self, from: NodeId, group: GroupId, envelopes: Vec<Envelope>) -> Option<Envelope> {
        let Some(cell) = self.directory.group(group) else {
            return envelopes.first().map(|first| reply(first, from, Body::UnknownGroup));
        };
        let addrs = cell.addrs()?; // Restarting: Raft repeats what was sent.
        let _ = offer(&addrs.group, ActorKind::Group, PeerMessages { from, envelopes });
        None
    }

    fn deliver_request(&self, from: NodeId, envelope: Envelope) -> Option<Envelope> {
        let is_request = matches!(envelope.body, Body::Forward(_) | Body::Query(_));
        if envelope.to == ReplicaId::NONE && !is_request {
            self.directory.elsewhere.answered(from, envelope);
            return None;
        }
        let Some(cell) = self.directory.group(envelope.group) else {
            let asked = !matches!(envelope.body, Body::UnknownGroup);
            return asked.then(|| reply(&envelope, from, Body::UnknownGroup));
        };
        match &envelope.body {
            Body::Forward(forward) => self.deliver_forward(from, &cell, &envelope, forward),
            Body::ForwardReply(ForwardReply { request_id, results }) => {
                let addrs = cell.addrs()?; // Those who asked died with their batcher.
                for outcome in results.iter().cloned() {
                    let message = ForwardOutcome { request_id: *request_id, outcome };
                    let _ = offer(&addrs.batcher, ActorKind::Batcher, message);
                }
                None
            }
            Body::Query(query) => {
                self.deliver_query(from, &cell, &envelope, query);
                None
            }
            // Only nodes without a replica ask, and are answered above.
            Body::QueryReply(_) => None,
            Body::UnknownGroup => {
                metrics::counter!("polyraft_link_unknown_group_total").increment(1);
                tracing::debug!(peer = %from, group = %envelope.group, "peer lacks the group");
                None
            }
            Body::Raft(_) => unreachable!("Raft messages go through `deliver`"),
        }
    }

    /// Hands a proposal to its batcher, or says why nothing was proposed. A group without actors
    /// leads nothing, and is asked again once it does.
    fn deliver_forward(
        &self,
        from: NodeId,
        cell: &GroupCell,
        envelope: &Envelope,
        forward: &Forward,
    ) -> Option<Envelope> {
        let group = envelope.group;
        let offered = cell.addrs().map_or(Offer::Closed, |addrs| {
            let message = Forwarded {
                peer: from,
                from: envelope.from,
                forward: forward.clone(),
                trace: forward.trace.map(|trace| TracedUnit::new(trace, self.clock.now())),
            };
            offer(&addrs.batcher, ActorKind::Batcher, message)
        });
        let refusal = match offered {
            Offer::Queued => return None,
            Offer::Dropped => ProposeError::Overloaded { group, what: "the leader's batcher" },
            Offer::Closed => {
                ProposeError::NotLeader { group, term: cell.status().term, leader: None }
            }
        };
        let results = vec![Err(refusal); forward.units.len()];
        let body = ForwardReply { request_id: forward.request_id, results };
        Some(reply(envelope, from, Body::ForwardReply(body)))
    }

    /// Hands a query to its group. What nobody takes is answered as it is dropped: another node may serve it.
    fn deliver_query(&self, from: NodeId, cell: &GroupCell, envelope: &Envelope, query: &Query) {
        let Query { query, freshness, request_id } = query.clone();
        let status = cell.status();
        let awaited =
            if let Freshness::AtLeast(index) = freshness { index } else { LogIndex::ZERO };
        let asked = Asked {
            port: self.directory.clone(),
            group: envelope.group,
            replica: status.replica,
            by: (from, envelope.from),
            request_id,
        };
        let reply = ReadReplyTo::Remote(RemoteReader::new(asked, status.applied.max(awaited)));
        let Some(addrs) = cell.addrs().filter(|_| !cell.has_left()) else { return };
        let _ = match freshness {
            Freshness::Latest | Freshness::OfLeader => {
                let of_leader = freshness == Freshness::OfLeader;
                offer(&addrs.group, ActorKind::Group, Read { query, of_leader, reply })
            }
            Freshness::AtLeast(at_least) => {
                let query = messages::Query { query, at_least, reply };
                offer(&addrs.applier, ActorKind::Applier, query)
            }
        };
    }
}

/// An envelope back to the sender of `about`.
fn reply(about: &Envelope, to_node: NodeId, body: Body) -> Envelope {
    Envelope { group: about.group, from: about.to, to: about.from, to_node, body }
}

impl TransportEvents for LinkEvents {
    fn on_frame(&self, from: NodeId, _: Lane, frame: Bytes) -> Result<(), Bytes> {
        self.receive(from, frame);
        Ok(())
    }

    fn on_writable(&self, peer: NodeId, lane: Lane) {
        if let Some(link) = self.directory.link(peer) {
            deliver_fact(&link, Writable(lane));
        }
    }

    fn on_connected(&self, peer: NodeId) {
        self.directory.elsewhere.connected(peer, true);
        self.reconnected(peer);
        if let Some(link) = self.directory.link(peer) {
            deliver_fact(&link, Connection { up: true });
        }
    }

    fn on_disconnected(&self, peer: NodeId) {
        self.directory.elsewhere.connected(peer, false);
        self.reconnected(peer);
        if let Some(link) = self.directory.link(peer) {
            deliver_fact(&link, Connection { up: false });
        }
    }

    fn on_removed(&self, peer: NodeId) {
        self.directory.elsewhere.removed(peer);
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use polyraft_core::entry::Configuration;
    use polyraft_core::ids::Term;
    use polyraft_core::ports::GroupIdentity;
    use polyraft_core::proposals::priority::Priority;
    use polyraft_core::status::initial_status;

    use super::*;
    use crate::runtime::clock::VirtualClock;
    use crate::testing::unit;

    const GROUP: GroupId = GroupId::new(1);
    const PEER: NodeId = NodeId::new(2);

    /// A node with one group, which is between two lives.
    fn restarting() -> LinkEvents {
        let directory = Arc::new(Directory::default());
        let identity = GroupIdentity { name: "g".into(), replica: ReplicaId::new(101) };
        let status = initial_status(GROUP, &identity, Configuration::default());
        directory.insert_group(GROUP, status);
        LinkEvents::new(NodeId::new(1), directory, Arc::new(VirtualClock::start(0)))
    }

    fn from_peer(body: Body) -> Envelope {
        let (from, to) = (ReplicaId::new(102), ReplicaId::new(101));
        Envelope { group: GROUP, from, to, to_node: NodeId::new(1), body }
    }

    #[test]
    fn a_proposal_for_a_group_between_two_lives_is_refused_at_once() {
        let units = vec![unit(false, &["a"]), unit(false, &["b"])];
        let timeout = Duration::from_secs(1);
        let forward =
            Forward { request_id: 7, units, timeout, trace: None, priority: Priority::Normal };
        let answer = restarting().deliver_request(PEER, from_peer(Body::Forward(forward)));
        let refused =
            Err(ProposeError::NotLeader { group: GROUP, term: Term::default(), leader: None });
        let results = vec![refused.clone(), refused];
        let expected = Envelope {
            group: GROUP,
            from: ReplicaId::new(101),
            to: ReplicaId::new(102),
            to_node: PEER,
            body: Body::ForwardReply(ForwardReply { request_id: 7, results }),
        };
        assert_eq!(answer, Some(expected));
    }

    #[test]
    fn an_answer_whose_asker_is_gone_is_answered_by_nothing() {
        let answer = Body::ForwardReply(ForwardReply { request_id: 7, results: Vec::new() });
        assert_eq!(restarting().deliver_request(PEER, from_peer(answer)), None);
    }
}
