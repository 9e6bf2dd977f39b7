//! Node heartbeats in the simulation: which nodes are live, and which no longer lead.

use std::collections::BTreeMap;
use std::mem::take;
use std::sync::Arc;
use std::time::Duration;

use polyraft_core::cluster::cluster_version;
use polyraft_core::cluster::node_support::{LiveNodes, NodeHeartbeat, NodeSupport};
use polyraft_core::cluster::peer_data::DataMark;
use polyraft_core::ids::NodeId;
use polyraft_core::status::Role;
use polyraft_core::time::Moment;
use polyraft_core::wire::heartbeat_wire::{HeartbeatFrame, Lead};

use super::clock::TICK;
use super::network::Parcel;
use super::world::World;
use crate::sim::host::{GROUP, Host, Sabotage};
use crate::sim::invariants::Violation;

/// One node's part in them.
pub(super) struct Heartbeats {
    support: NodeSupport,
    pub live: Arc<LiveNodes>,
    /// The last heartbeat of each peer.
    last: BTreeMap<NodeId, NodeHeartbeat>,
    denied: BTreeMap<NodeId, Vec<Lead>>,
}

impl Heartbeats {
    /// Of a process on `node` that starts `now`, where elections begin after `timeout` ticks.
    pub fn new(node: NodeId, mark: &DataMark, nodes: u64, (timeout, now): (u32, Moment)) -> Self {
        let timeout = TICK * timeout;
        let mut support = NodeSupport::new(mark.data, mark.incarnation, timeout, now);
        support.set_peers((1..=nodes).map(NodeId::new).filter(|peer| *peer != node));
        Self { support, live: Arc::default(), last: BTreeMap::new(), denied: BTreeMap::new() }
    }

    fn heard(&mut self, from: NodeId, frame: &HeartbeatFrame, host: &Host) {
        let leads = |(_, term): &Lead| {
            let status = host.replica().map(|replica| replica.status());
            status.is_some_and(|status| status.role == Role::Leader && status.term == *term)
        };
        let denied = frame.asked.iter().filter(|lead| !leads(lead)).copied();
        self.denied.insert(from, denied.collect());
    }

    /// A late heartbeat of an earlier incarnation, as if it were the next one of the present incarnation.
    fn renewed(&mut self, from: NodeId, heartbeat: &NodeHeartbeat) -> NodeHeartbeat {
        let last = self.last.entry(from).or_insert(*heartbeat);
        if last.data != heartbeat.data || (heartbeat.life, heartbeat.sent) > (last.life, last.sent)
        {
            *last = *heartbeat;
        } else if heartbeat.life < last.life {
            let sent = last.sent.after(Duration::from_nanos(1));
            *last = NodeHeartbeat { life: last.life, sent, ..*heartbeat };
            return *last;
        }
        *heartbeat
    }

    fn heartbeat(&mut self, to: NodeId, host: &Host, now: Moment) -> HeartbeatFrame {
        let status = host.replica().map(|replica| replica.status());
        let follows = status.filter(|s| s.role == Role::Follower && s.leader == Some(to));
        let asked = follows.map(|status| (GROUP, status.term)).into_iter().collect();
        let denied = take(self.denied.entry(to).or_default());
        let heartbeat = self.support.heartbeat(to, now, true);
        HeartbeatFrame {
            probes: Vec::new(),
            disk_percent: 0,
            wall_ms: 0,
            condition: None,
            beat: heartbeat,
            asked,
            denied,
            version: cluster_version::NEWEST,
            hold_version: None,
            sequence: 0,
            reports: Default::default(),
        }
    }

    /// Which nodes are live now.
    fn live_nodes(&mut self, now: Moment, sabotage: Option<Sabotage>) -> Arc<LiveNodes> {
        let mut live = self.support.live_nodes(now);
        live.is_new &= sabotage != Some(Sabotage::VotesAtOnce);
        if sabotage == Some(Sabotage::RestartsUnseen) {
            live.restarts = 0;
        }
        if sabotage == Some(Sabotage::EpochRenewed) {
            live.supported.values_mut().for_each(|epoch| epoch.number = 0);
        }
        if live != *self.live {
            self.live = Arc::new(live);
        }
        self.live.clone()
    }
}

impl World {
    /// A heartbeat arrives at a process that runs.
    pub fn heartbeat_arrived(
        &mut self,
        at: usize,
        from: NodeId,
        frame: &HeartbeatFrame,
    ) -> Result<(), Violation> {
        let seat = &mut self.seats[at];
        let (node, now) = (seat.host.node(), seat.clock.now());
        let heartbeat = match self.sabotage {
            Some(Sabotage::LateHeartbeatBelieved) => seat.heartbeats.renewed(from, &frame.beat),
            Some(Sabotage::SupportFromArrival) => NodeHeartbeat {
                support: frame.beat.support.map(|(epoch, _)| (epoch, now)),
                ..frame.beat
            },
            _ => frame.beat,
        };
        seat.heartbeats.support.on_heartbeat(from, &heartbeat, now);
        let counted = seat.heartbeats.support.is_supported_by(from, now);
        self.history.supports.counts((node, from), &frame.beat, counted)?;
        seat.heartbeats.heard(from, frame, &seat.host);
        for (_, term) in
            frame.denied.iter().filter(|_| self.sabotage != Some(Sabotage::DenialsIgnored))
        {
            if let Some(replica) = seat.host.replica_mut() {
                replica.on_denied(*term);
            }
        }
        Ok(())
    }

    /// A tick of the node: the replica is told which nodes are live, and each peer is sent a heartbeat.
    pub fn send_heartbeats(&mut self, at: usize) -> Result<(), Violation> {
        self.tell_live_nodes(at)?; // First: a peer may vote once a heartbeat tells it that its restart is known.
        let now = self.now();
        let (node, time) = (self.seats[at].host.node(), self.seats[at].clock.now());
        for to in (1..=self.seats.len() as u64).map(NodeId::new).filter(|to| *to != node) {
            let seat = &mut self.seats[at];
            let mut frame = seat.heartbeats.heartbeat(to, &seat.host, time);
            if let (Some(Sabotage::EpochRenewed), Some((epoch, _))) =
                (self.sabotage, &mut frame.beat.support)
            {
                epoch.number = 0;
            }
            let parcel = Parcel::Heartbeat(to, Box::new(frame));
            self.network.send(&mut self.dice, self.weather, now, node, parcel);
        }
        Ok(())
    }

    /// Tells the replica which nodes are live.
    pub fn tell_live_nodes(&mut self, at: usize) -> Result<(), Violation> {
        let nodes = (1..=self.seats.len() as u64).map(NodeId::new);
        let now = u32::try_from(self.now()).expect("a short run");
        let seat = &mut self.seats[at];
        let stalled = now.saturating_sub(u32::try_from(seat.wrote).expect("before now"));
        seat.heartbeats.support.set_stall(TICK * stalled);
        let live = seat.heartbeats.live_nodes(seat.clock.now(), self.sabotage);
        for peer in nodes {
            let epoch = live.supported.get(&peer).copied();
            self.history.supports.gives(seat.mark.data, peer, epoch)?;
        }
        if let Some(replica) = seat.host.replica_mut() {
            let was_quiesced = replica.is_quiesced();
            if !(was_quiesced && self.sabotage == Some(Sabotage::QuiescesOnEndedEpoch)) {
                replica.set_live_nodes(&live);
            }
            self.history.counts.woken += usize::from(was_quiesced && !replica.is_quiesced());
        }
        // Heartbeats under way outlive their connection here. A new directory may so get one that was meant for the lost one.
        let (node, is_judged) = (seat.host.node(), self.has_leases && seat.replicas == 1);
        for (peer, epoch) in live.supporting.iter().filter(|_| is_judged) {
            let giver = &self.seats[peer.get() as usize - 1].mark;
            self.history.supports.relies((node, *peer), *epoch, giver)?;
        }
        Ok(())
    }
}
