//! Link events: what arrives from peers, to the actors concerned.
//!
//! ```text
//! Transport ─frame→ decode ─→ PeerMessage → Group
//!              │           └→ Forwarded, ForwardOutcome → Batcher
//!              └ writable, connected, disconnected → PeerLink
//! ```
//!
//! This is no actor: it runs on the transport's threads, so that a message reaches its group without
//! a stop on the way. It keeps only the pieces of long messages.
//!
//! Promise: order within (peer, group, lane) is kept. A group whose inbox is full loses messages,
//! as a network may, and Raft repeats them; a proposal that finds its batcher full, or its group
//! between two incarnations, is answered at once: nobody waits for what nobody has.
//! Not here: who the sender is (`polyraft-transport` has authenticated it), and whether a message is
//! acceptable (`polyraft_core::raft::validate`).

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use polyraft_core::error::{ProposeError, ReadError};
use polyraft_core::ids::{GroupId, LogIndex, NodeId, ReplicaId};
use polyraft_core::log_tally::LogTally;
use polyraft_core::ports::{Caller, Lane, PeerAddress, TransportEvents};
use polyraft_core::status::Health;
use polyraft_core::wire;
use polyraft_core::wire::bootstrap_wire;
use polyraft_core::wire::heartbeat_wire::{self, HeartbeatFrame};
use polyraft_core::wire::long_wire::{self, LongReceiver};
use polyraft_core::wire::message::{Body, Envelope, Forward, ForwardReply, Freshness, Query};
use polyraft_core::wire::registry_wire::{self, RegistryFrame};
use polyraft_core::wire::report_wire;
use polyraft_core::wire::snapshot_wire::{self, SnapshotFrame};

use crate::cluster::bootstrap::Bootstrapper;
use crate::directory::{Directory, GroupAddrs, GroupCell};
use crate::messages::group::{ForwardOutcome, Forwarded, PeerMessage, Read};
use crate::messages::link::{Connection, Writable};
use crate::messages::reconciler::{Called, RegistryArrived};
use crate::messages::snapshot::SnapshotArrived;
use crate::proposals::proposal_trace::TracedUnit;
use crate::proposals::remote_reply::{Asked, ReadReplyTo, RemoteReader};
use crate::runtime::clock::Clock;
use crate::runtime::mailbox::{ActorKind, Offer, deliver_fact, offer};

/// A group on this node, with its actors unless it is between two incarnations.
type Found = (Option<Arc<GroupAddrs>>, Arc<GroupCell>);

/// Receives what the transport has for this node.
pub struct LinkEvents {
    node: NodeId,
    directory: Arc<Directory>,
    clock: Arc<dyn Clock>,
    refused: LogTally,
    bootstrapper: Option<Arc<Bootstrapper>>,
    long: Mutex<BTreeMap<NodeId, LongReceiver>>,
}

impl LinkEvents {
    /// Events of `node`, for the groups and links in `directory`.
    pub fn new(node: NodeId, directory: Arc<Directory>, clock: Arc<dyn Clock>) -> Self {
        Self {
            node,
            directory,
            clock,
            refused: LogTally::default(),
            bootstrapper: None,
            long: Mutex::default(),
        }
    }

    /// The same, with a bootstrapper that gets the peers' bootstrap status.
    #[must_use]
    pub fn with_bootstrapper(self, bootstrapper: Option<Arc<Bootstrapper>>) -> Self {
        Self { bootstrapper, ..self }
    }

    fn receive(&self, from: NodeId, frame: Bytes) {
        if bootstrap_wire::is_bootstrap_frame(&frame) {
            return match (bootstrap_wire::decode(frame), &self.bootstrapper) {
                (Ok(status), Some(bootstrapper)) => bootstrapper.heard(from, status),
                (Ok(_), None) => {}
                (Err(error), _) => self.refuse(from, &error),
            };
        }
        if heartbeat_wire::is_heartbeat_frame(&frame) {
            return match HeartbeatFrame::decode(frame) {
                Ok(heartbeat) => {
                    let now = self.clock.now();
                    self.directory.beats.heard(&self.directory, from, heartbeat, now);
                }
                Err(error) => self.refuse(from, &error),
            };
        }
        if let Some(number) = heartbeat_wire::decode_probe(&frame) {
            return self.directory.beats.probed(from, number);
        }
        if report_wire::is_report_frame(&frame) {
            return match report_wire::decode(frame, from) {
                Ok(report) => self.directory.leaders.on_report(from, report),
                Err(error) => self.refuse(from, &error),
            };
        }
        if snapshot_wire::is_snapshot_frame(&frame) {
            return match (SnapshotFrame::decode(frame), self.directory.snapshot_transfer()) {
                (Ok(frame), Some(transfer)) => {
                    let _ = offer(&transfer, ActorKind::Copier, SnapshotArrived { from, frame });
                }
                (Ok(_), None) => {}
                (Err(error), _) => self.refuse(from, &error),
            };
        }
        if registry_wire::is_registry_frame(&frame) {
            return match (RegistryFrame::decode(frame), self.directory.reconciler()) {
                (Ok(frame), Some(reconciler)) => {
                    let _ = offer(&reconciler, ActorKind::Steward, RegistryArrived { from, frame });
                }
                (Ok(_), None) => {}
                (Err(error), _) => self.refuse(from, &error),
            };
        }
        let envelopes = match long_wire::is_long_frame(&frame) {
            true => {
                self.long().entry(from).or_default().receive(frame, self.node).map(Vec::from_iter)
            }
            false => wire::decode_frame(frame, self.node),
        };
        match envelopes {
            Ok(envelopes) => self.deliver_all(from, envelopes),
            Err(error) => self.refuse(from, &error),
        }
    }

    fn long(&self) -> MutexGuard<'_, BTreeMap<NodeId, LongReceiver>> {
        self.long.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Consecutive envelopes of one group share one lookup in the directory.
    fn deliver_all(&self, from: NodeId, envelopes: Vec<Envelope>) {
        let groups = envelopes.chunk_by(|one, next| one.group == next.group);
        if groups.clone().nth(1).is_some() {
            self.directory.prefetch(groups.map(|run| run[0].group));
        }
        let (mut answers, mut last) = (Vec::new(), None::<(GroupId, Option<Found>)>);
        for envelope in envelopes {
            let group = envelope.group;
            let is_new = last.as_ref().is_none_or(|(last, _)| *last != group);
            if is_new {
                let found = self.directory.group(group).map(|cell| (cell.addrs(), cell));
                last = Some((group, found));
            }
            let found = last.as_ref().and_then(|(_, found)| found.as_ref());
            match (&envelope.body, found) {
                (Body::Raft(_), Some((Some(addrs), _))) => {
                    let message = PeerMessage { from, envelope };
                    let _ = offer(&*addrs.group_inbox, ActorKind::Group, message);
                }
                (Body::Raft(_), None) if is_new => {
                    answers.push(reply(&envelope, from, Body::UnknownGroup));
                }
                (Body::Raft(_), None) => {}
                (Body::Raft(_), Some((None, cell))) => {
                    cell.witness().offer(PeerMessage { from, envelope });
                }
                _ => answers.extend(self.deliver_request(from, found, envelope)),
            }
        }
        if !answers.is_empty() {
            let _ = self.directory.send(from, answers); // The peer asks again.
        }
    }

    fn refuse(&self, from: NodeId, error: &dyn std::error::Error) {
        metrics::counter!("polyraft_link_refused_frames_total").increment(1);
        if let Some(since_last_line) = self.refused.add(self.clock.now()) {
            tracing::warn!(peer = %from, %error, since_last_line, "frame refused");
        }
    }

    fn wake_reconciler(&self) {
        if let Some(reconciler) = self.directory.reconciler() {
            let _ = offer(&reconciler, ActorKind::Steward, Called);
        }
    }

    fn reconnected(&self, peer: NodeId) {
        if let Some(bootstrapper) = &self.bootstrapper {
            bootstrapper.reconnected(peer);
        }
    }

    fn deliver_request(
        &self,
        from: NodeId,
        found: Option<&Found>,
        mut envelope: Envelope,
    ) -> Option<Envelope> {
        let is_request = matches!(envelope.body, Body::Forward(_) | Body::Query(_));
        if envelope.to == ReplicaId::NONE && !is_request {
            self.directory.elsewhere.answered(from, envelope);
            return None;
        }
        let Some(found @ (addrs, cell)) = found else {
            let asked = !matches!(envelope.body, Body::UnknownGroup);
            return asked.then(|| reply(&envelope, from, Body::UnknownGroup));
        };
        match std::mem::replace(&mut envelope.body, Body::UnknownGroup) {
            Body::Forward(forward) => self.deliver_forward(from, found, &envelope, forward),
            Body::ForwardReply(ForwardReply { request_id, results }) => {
                let addrs = addrs.as_ref()?; // Those who asked died with their batcher.
                for outcome in results {
                    let message = ForwardOutcome { request_id, outcome };
                    let _ = offer(&*addrs.batcher_inbox, ActorKind::Batcher, message);
                }
                None
            }
            Body::Query(query) => {
                self.deliver_query(from, cell, &envelope, query);
                None
            }
            // Only nodes without a replica ask, and are answered above.
            Body::QueryReply(_) => None,
            Body::UnknownGroup => {
                metrics::counter!("polyraft_link_unknown_group_total").increment(1);
                tracing::debug!(peer = %from, group = %envelope.group, "peer lacks the group");
                None
            }
            Body::Raft(_) => unreachable!("Raft messages are no requests"),
        }
    }

    /// Hands a proposal to its batcher, or says why nothing was proposed. A group without actors
    /// leads nothing, and is asked again once it does.
    fn deliver_forward(
        &self,
        from: NodeId,
        (addrs, cell): &Found,
        envelope: &Envelope,
        forward: Forward,
    ) -> Option<Envelope> {
        let (group, request_id, units) = (envelope.group, forward.request_id, forward.units.len());
        let offered = addrs.as_ref().map_or(Offer::Closed, |addrs| {
            let trace = forward.trace.map(|trace| TracedUnit::new(trace, self.clock.now()));
            let message = Forwarded { peer: from, from: envelope.from, forward, trace };
            offer(&*addrs.batcher_inbox, ActorKind::Batcher, message)
        });
        let refusal = match offered {
            Offer::Queued => return None,
            Offer::Dropped => ProposeError::Overloaded { group, what: "the leader's batcher" },
            // A router asks the next node. A follower's batcher waits for the next leader.
            Offer::Closed if envelope.from == ReplicaId::NONE && is_faulted(cell) => {
                ProposeError::Faulted { group }
            }
            Offer::Closed => {
                ProposeError::NotLeader { group, term: cell.status().term, leader: None }
            }
        };
        let body = ForwardReply { request_id, results: vec![Err(refusal); units] };
        Some(reply(envelope, from, Body::ForwardReply(body)))
    }

    /// Hands a query to its group. What nobody takes is answered as it is dropped: another node may serve it.
    fn deliver_query(&self, from: NodeId, cell: &GroupCell, envelope: &Envelope, query: Query) {
        let Query { query, freshness, request_id } = query;
        let status = cell.status();
        let awaited = freshness.at_least().unwrap_or(LogIndex::ZERO);
        let asked = Asked {
            port: self.directory.clone(),
            group: envelope.group,
            replica: status.replica,
            by: (from, envelope.from),
            request_id,
        };
        let reply = ReadReplyTo::Remote(RemoteReader::new(asked, status.applied.max(awaited)));
        if is_faulted(cell) {
            return reply.send(Err(ReadError::Faulted { group: envelope.group }));
        }
        let Some(addrs) = cell.addrs().filter(|_| !cell.has_left()) else { return };
        match freshness {
            Freshness::Latest | Freshness::OfLeader => {
                let read = Read { query, of_leader: freshness == Freshness::OfLeader, reply };
                let _ = offer(&*addrs.group_inbox, ActorKind::Group, read);
            }
            Freshness::AtLeast(at_least) | Freshness::Feed(at_least) => {
                let of_feed = matches!(freshness, Freshness::Feed(_));
                addrs.desk.ask(crate::messages::group::Query { query, at_least, of_feed, reply });
            }
        }
    }
}

fn is_faulted(cell: &GroupCell) -> bool {
    cell.with_status(|status| matches!(status.health, Health::Faulted(_)))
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
        self.long().remove(&peer);
        self.directory.beats.heard_on_link().remove(&peer);
        self.directory.elsewhere.connected(peer, false);
        self.reconnected(peer);
        if let Some(link) = self.directory.link(peer) {
            deliver_fact(&link, Connection { up: false });
        }
    }

    fn on_removed(&self, peer: NodeId) {
        self.directory.elsewhere.removed(peer);
        self.wake_reconciler();
    }

    fn on_caller(&self, caller: Caller) -> bool {
        let is_removed = self.directory.elsewhere.has_removed(caller.node);
        if caller.has_groups && !is_removed {
            let member = PeerAddress { node: caller.node, address: caller.address.clone() };
            if !self
                .bootstrapper
                .as_ref()
                .is_some_and(|bootstrapper| bootstrapper.met_member(member))
            {
                self.directory.callers.called(&caller);
            }
            self.wake_reconciler();
        }
        is_removed
    }

    fn on_given_up(&self, peer: NodeId) {
        self.directory.callers.heard().has_given_up = Some(peer);
        self.wake_reconciler();
    }

    fn on_older_copy(&self, peer: NodeId) {
        self.directory.callers.knows_later(peer);
        self.wake_reconciler();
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

    /// The answer of a node whose group is between two incarnations.
    fn answer_while_restarting(body: Body) -> Option<Envelope> {
        let directory = Arc::new(Directory::default());
        let identity = GroupIdentity { name: "g".into(), replica: ReplicaId::new(101) };
        let status = initial_status(GROUP, &identity, Configuration::default());
        let (cell, _) = directory.insert_group(GROUP, status);
        let events = LinkEvents::new(NodeId::new(1), directory, Arc::new(VirtualClock::start(0)));
        events.deliver_request(PEER, Some(&(cell.addrs(), cell)), from_peer(body))
    }

    fn from_peer(body: Body) -> Envelope {
        let (from, to) = (ReplicaId::new(102), ReplicaId::new(101));
        Envelope { group: GROUP, from, to, to_node: NodeId::new(1), body }
    }

    #[test]
    fn a_proposal_for_a_restarting_group_is_refused_at_once() {
        let units = vec![unit(false, &["a"]), unit(false, &["b"])];
        let timeout = Duration::from_secs(1);
        let forward = Forward {
            request_id: 7,
            units,
            timeout,
            trace: None,
            priority: Priority::Normal,
            condition: Default::default(),
            stamp: None,
        };
        let answer = answer_while_restarting(Body::Forward(forward));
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
        assert_eq!(answer_while_restarting(answer), None);
    }
}
