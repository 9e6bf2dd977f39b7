//! The network of a run: every node dials its peers again and again, as QUIC does.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use polyraft_core::ids::NodeId;
use polyraft_transport::MemoryNetwork;

use super::Sabotage;
use crate::harness::memory_handshake::Endpoint;

/// The highest id of a node.
pub(super) const NODES_MAX: u64 = 7;
/// Between two dials.
const DIAL_INTERVAL: Duration = Duration::from_millis(400);

pub(super) struct Network {
    links: MemoryNetwork,
    sabotage: Option<Sabotage>,
    endpoints: BTreeMap<NodeId, Endpoint>,
    /// Ascending pairs whose link is up.
    up: BTreeSet<(NodeId, NodeId)>,
    /// Nodes that reach no other.
    pub cut: BTreeSet<NodeId>,
    /// An ascending pair that has no link.
    pub broken: Option<(NodeId, NodeId)>,
    /// Pairs, in both orders, that were linked in the present incarnation of both.
    pub admitted: BTreeSet<(NodeId, NodeId)>,
}

impl Network {
    /// It dials until it is dropped.
    pub fn start(links: MemoryNetwork, sabotage: Option<Sabotage>) -> Rc<RefCell<Self>> {
        pairs().for_each(|(a, b)| links.disconnect(a, b));
        let (endpoints, up, cut, broken, admitted) = Default::default();
        let network =
            Rc::new(RefCell::new(Self { links, sabotage, endpoints, up, cut, broken, admitted }));
        let weak = Rc::downgrade(&network);
        actix::spawn(async move {
            while weak.upgrade().map(|network| network.borrow_mut().dial()).is_some() {
                tokio::time::sleep(DIAL_INTERVAL).await;
            }
        });
        network
    }

    pub fn started(&mut self, mut endpoint: Endpoint) {
        let starts = &mut endpoint.hello.starts.0;
        match self.sabotage {
            Some(Sabotage::StartsOnlyCounted) => starts.clear(),
            Some(Sabotage::RecordsNotCompared) => {
                starts.values_mut().for_each(|start| start.sequence = u64::MAX);
            }
            _ => {}
        }
        self.endpoints.insert(endpoint.parts.node, endpoint);
    }

    pub fn stopped(&mut self, node: NodeId) {
        self.endpoints.remove(&node);
        self.admitted.retain(|(a, b)| *a != node && *b != node);
        self.dial();
    }

    /// Brings every link up that may be, and takes the others down.
    pub fn dial(&mut self) {
        for (a, b) in pairs() {
            match (self.broken != Some((a, b)) && self.may_link(a, b), self.up.contains(&(a, b))) {
                (true, false) => {
                    self.up.insert((a, b));
                    self.admitted.extend([(a, b), (b, a)]);
                    self.links.reconnect(a, b);
                }
                (false, true) => {
                    self.up.remove(&(a, b));
                    self.links.disconnect(a, b);
                }
                _ => {}
            }
        }
    }

    fn may_link(&self, a: NodeId, b: NodeId) -> bool {
        let reach = |node: NodeId| {
            let endpoint = self.endpoints.get(&node).filter(|_| !self.cut.contains(&node));
            endpoint.filter(|endpoint| endpoint.parts.fencing.of_node().is_none())
        };
        let (Some(one), Some(other)) = (reach(a), reach(b)) else { return false };
        let is_trusting =
            matches!(self.sabotage, Some(Sabotage::OldDisksAdmitted | Sabotage::LostLogAdmitted));
        match (one.parts.peers().contains(&b), other.parts.peers().contains(&a)) {
            (true, true) if self.up.contains(&(a, b)) => return true,
            (true, true) if is_trusting => return one.trust(other),
            (true, true) => return one.shake_hands(other),
            _ if self.sabotage == Some(Sabotage::CallersUnheard) => {}
            (true, false) => one.call(other),
            (false, true) => other.call(one),
            (false, false) => {}
        }
        false
    }
}

fn pairs() -> impl Iterator<Item = (NodeId, NodeId)> {
    let after = |a: u64| (a + 1..=NODES_MAX).map(move |b| (NodeId::new(a), NodeId::new(b)));
    (1..=NODES_MAX).flat_map(after)
}
