//! A network that loses, repeats, delays and reorders, and can be cut in any direction.

use std::collections::{BTreeMap, BTreeSet};

use polyraft_core::ids::NodeId;
use polyraft_core::wire::heartbeat_wire::HeartbeatFrame;
use polyraft_core::wire::message::{Body, Envelope, RaftKind};

use super::Dice;

/// How bad a network is.
#[derive(Debug, Clone, Copy)]
pub(super) struct Weather {
    /// Messages lost, in a thousand.
    pub lost: u64,
    /// Messages that arrive twice, in a thousand.
    pub repeated: u64,
    /// Longest delay, in ticks; messages overtake each other.
    pub delay_max: u64,
}

/// What one node sends another.
#[derive(Debug, Clone)]
pub(super) enum Parcel {
    /// Of a group.
    Envelope(Envelope),
    /// To a node.
    Heartbeat(NodeId, Box<HeartbeatFrame>),
}

impl Parcel {
    /// Where it goes.
    pub fn to(&self) -> NodeId {
        match self {
            Self::Envelope(envelope) => envelope.to_node,
            Self::Heartbeat(to, _) => *to,
        }
    }
}

/// Messages under way, by the tick at which they arrive.
#[derive(Debug, Default)]
pub(super) struct Network {
    flights: BTreeMap<(u64, u64), (NodeId, Parcel)>,
    next_flight: u64,
    cut: BTreeSet<(NodeId, NodeId)>,
    /// Where node heartbeats arrive, and messages of groups do not.
    muted: BTreeSet<(NodeId, NodeId)>,
}

impl Network {
    /// Sends a message. Returns whether it goes out at all.
    pub fn send(
        &mut self,
        dice: &mut Dice,
        weather: Weather,
        now: u64,
        from: NodeId,
        parcel: Parcel,
    ) -> bool {
        let way = (from, parcel.to());
        let is_muted = matches!(parcel, Parcel::Envelope(_)) && self.muted.contains(&way);
        if dice.per_mille(weather.lost) || self.cut.contains(&way) || is_muted {
            return false;
        }
        if dice.per_mille(weather.repeated) {
            self.launch(now + dice.below(weather.delay_max + 1), from, parcel.clone());
        }
        self.launch(now + dice.below(weather.delay_max + 1), from, parcel);
        true
    }

    /// Brings a message to its addressee at `due`.
    pub fn launch(&mut self, due: u64, from: NodeId, parcel: Parcel) {
        self.next_flight += 1;
        self.flights.insert((due, self.next_flight), (from, parcel));
    }

    /// Orders to campaign that are under way arrive at `due` instead.
    pub fn delay_transfers(&mut self, due: u64) {
        let is_order = |parcel: &Parcel| match parcel {
            Parcel::Envelope(Envelope { body: Body::Raft(message), .. }) => {
                message.kind == RaftKind::TimeoutNow
            }
            _ => false,
        };
        let orders: Vec<_> =
            self.flights.extract_if(.., |_, (_, parcel)| is_order(parcel)).collect();
        for (_, (from, parcel)) in orders {
            self.launch(due, from, parcel);
        }
    }

    /// The next message that arrives by `now`.
    pub fn arrival(&mut self, now: u64) -> Option<(NodeId, Parcel)> {
        let first = self.flights.first_entry()?;
        (first.key().0 <= now).then(|| first.remove())
    }

    /// Cuts one direction between two nodes.
    pub fn cut(&mut self, from: NodeId, to: NodeId) {
        self.cut.insert((from, to));
    }

    /// Loses the messages of groups in one direction between two nodes.
    pub fn mute(&mut self, from: NodeId, to: NodeId) {
        self.muted.insert((from, to));
    }

    /// Heals every cut.
    pub fn heal(&mut self) {
        self.cut.clear();
        self.muted.clear();
    }
}
