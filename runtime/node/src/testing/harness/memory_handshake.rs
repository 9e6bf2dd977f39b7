//! Handshakes between nodes in memory: what QUIC does before a link is up.

use std::sync::Arc;

use polyraft_actors::node::node_parts::NodeParts;
use polyraft_core::cluster::peer_data::{ForeignData, Hello, PeerRegister, Replacement, Seen};
use polyraft_core::ids::NodeId;
use polyraft_core::mutation::Mutation;
use polyraft_core::ports::{Caller, TransportEvents};

use super::memory_records::Records;

/// One incarnation of a node, as others meet it.
#[derive(Clone)]
pub struct Endpoint {
    pub parts: Arc<NodeParts>,
    pub events: Arc<dyn TransportEvents>,
    pub records: Arc<Records>,
    /// As of its start.
    pub hello: Hello,
}

impl Endpoint {
    /// Whether it stores any, or may create some. A node without groups holds nobody to their data.
    pub fn has_groups(&self) -> bool {
        let is_stored = || self.parts.directory.groups().iter().any(|(_, cell)| cell.is_stored());
        let has_bootstrapped = self.records.lock().has_bootstrapped;
        self.hello.has_groups || has_bootstrapped || is_stored()
    }

    fn seen(&self, peer: NodeId) -> Option<Seen> {
        self.records.seen(peer).filter(|_| self.has_groups())
    }

    /// Whether both accept each other's data. An older copy is told what it is.
    pub fn shake_hands(&self, other: &Self) -> bool {
        let is_older = |one: &Self, other: &Self| {
            let is_older = one.hello.is_older_than(other.seen(one.parts.node));
            is_older.then(|| one.events.on_older_copy(other.parts.node)).is_some()
        };
        !(is_older(self, other) | is_older(other, self)) && self.admits(other) & other.admits(self)
    }

    fn admits(&self, other: &Self) -> bool {
        let peer = other.parts.node;
        if !self.has_groups() {
            self.records.lock().known.remove(&peer);
        }
        let admitted = self.records.admit(peer, &other.hello);
        if let (Err(ForeignData::Replaced { known, shown }), false) =
            (&admitted, other.has_groups())
        {
            self.records.refused_empty(Replacement { peer, known: *known, shown: *shown });
        }
        if matches!(admitted, Err(ForeignData::GivenUp)) && !Mutation::GivenUpUntold.is_on() {
            other.events.on_given_up(self.parts.node);
        }
        admitted.is_ok()
    }

    /// Both accept the data that the other shows, whatever it showed before.
    pub fn trust(&self, other: &Self) -> bool {
        self.records.lock().known.insert(other.parts.node, other.hello.mark.into());
        other.records.lock().known.insert(self.parts.node, self.hello.mark.into());
        true
    }

    /// Dials a node that does not have this one as a peer.
    pub fn call(&self, other: &Self) {
        let node = self.parts.node;
        let seen = self.seen(other.parts.node);
        let (knows, knows_later) = (seen.map(|it| it.mark.data), other.hello.is_older_than(seen));
        let (address, has_groups) = (format!("node-{node}:1"), self.has_groups());
        if other.events.on_caller(Caller { node, address, has_groups, knows, knows_later }) {
            self.events.on_removed(other.parts.node);
        }
    }
}
