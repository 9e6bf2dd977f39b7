//! Beats between the simulated nodes: who is near, and who does not lead any more.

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
pub(super) struct Beats {
    support: NodeSupport,
    pub near: Arc<LiveNodes>,
    /// The last beat of each peer.
    last: BTreeMap<NodeId, NodeHeartbeat>,
    denied: BTreeMap<NodeId, Vec<Lead>>,
}

impl Beats {
    /// Of a process on `node` that starts `now`, where elections begin after `patience` ticks.
    pub fn new(node: NodeId, mark: &DataMark, nodes: u64, (patience, now): (u32, Moment)) -> Self {
        let patience = TICK * patience;
        let mut support = NodeSupport::new(mark.data, mark.incarnation, patience, now);
        support.set_peers((1..=nodes).map(NodeId::new).filter(|peer| *peer != node));
        Self { support, near: Arc::default(), last: BTreeMap::new(), denied: BTreeMap::new() }
    }

    fn heard(&mut self, from: NodeId, frame: &HeartbeatFrame, host: &Host) {
        let leads = |(_, term): &Lead| {
            let status = host.replica().map(|replica| replica.status());
            status.is_some_and(|status| status.role == Role::Leader && status.term == *term)
        };
        let denied = frame.asked.iter().filter(|lead| !leads(lead)).copied();
        self.denied.insert(from, denied.collect());
    }

    /// A late beat of an earlier life, as if it were the next one of the present life.
    fn renewed(&mut self, from: NodeId, beat: &NodeHeartbeat) -> NodeHeartbeat {
        let last = self.last.entry(from).or_insert(*beat);
        if last.data != beat.data || (beat.life, beat.sent) > (last.life, last.sent) {
            *last = *beat;
        } else if beat.life < last.life {
            let sent = last.sent.after(Duration::from_nanos(1));
            *last = NodeHeartbeat { life: last.life, sent, ..*beat };
            return *last;
        }
        *beat
    }

    fn beat(&mut self, to: NodeId, host: &Host, now: Moment) -> HeartbeatFrame {
        let status = host.replica().map(|replica| replica.status());
        let follows = status.filter(|s| s.role == Role::Follower && s.leader == Some(to));
        let asked = follows.map(|status| (GROUP, status.term)).into_iter().collect();
        let denied = take(self.denied.entry(to).or_default());
        let beat = self.support.heartbeat(to, now, true);
        HeartbeatFrame { beat, asked, denied, version: cluster_version::NEWEST, sequence: 0 }
    }

    /// Who is near now.
    fn look(&mut self, now: Moment, sabotage: Option<Sabotage>) -> Arc<LiveNodes> {
        let mut near = self.support.live_nodes(now);
        near.is_new &= sabotage != Some(Sabotage::VotesAtOnce);
        if sabotage == Some(Sabotage::RestartsUnseen) {
            near.restarts = 0;
        }
        if sabotage == Some(Sabotage::EpochRenewed) {
            near.supported.values_mut().for_each(|epoch| epoch.number = 0);
        }
        if near != *self.near {
            self.near = Arc::new(near);
        }
        self.near.clone()
    }
}

impl World {
    /// A beat arrives at a process that runs.
    pub fn beat_arrived(
        &mut self,
        at: usize,
        from: NodeId,
        frame: &HeartbeatFrame,
    ) -> Result<(), Violation> {
        let seat = &mut self.seats[at];
        let (node, now) = (seat.host.node(), seat.clock.now());
        let beat = match self.sabotage {
            Some(Sabotage::LateBeatBelieved) => seat.beats.renewed(from, &frame.beat),
            Some(Sabotage::SupportFromArrival) => NodeHeartbeat {
                support: frame.beat.support.map(|(epoch, _)| (epoch, now)),
                ..frame.beat
            },
            _ => frame.beat,
        };
        seat.beats.support.on_heartbeat(from, &beat, now);
        let counted = seat.beats.support.is_supported_by(from, now);
        self.history.supports.counts((node, from), &frame.beat, counted)?;
        seat.beats.heard(from, frame, &seat.host);
        for (_, term) in
            frame.denied.iter().filter(|_| self.sabotage != Some(Sabotage::DenialsIgnored))
        {
            if let Some(replica) = seat.host.replica_mut() {
                replica.on_denied(*term);
            }
        }
        Ok(())
    }

    /// A tick of the node: the replica is told who is near, and each peer is sent a beat.
    pub fn beat(&mut self, at: usize) -> Result<(), Violation> {
        self.look(at)?; // First: a peer may vote once a beat tells it that its restart is known.
        let now = self.now();
        let (node, time) = (self.seats[at].host.node(), self.seats[at].clock.now());
        for to in (1..=self.seats.len() as u64).map(NodeId::new).filter(|to| *to != node) {
            let seat = &mut self.seats[at];
            let mut frame = seat.beats.beat(to, &seat.host, time);
            if let (Some(Sabotage::EpochRenewed), Some((epoch, _))) =
                (self.sabotage, &mut frame.beat.support)
            {
                epoch.number = 0;
            }
            let parcel = Parcel::Beat(to, Box::new(frame));
            self.network.send(&mut self.dice, self.weather, now, node, parcel);
        }
        Ok(())
    }

    /// Tells the replica who is near.
    pub fn look(&mut self, at: usize) -> Result<(), Violation> {
        let nodes = (1..=self.seats.len() as u64).map(NodeId::new);
        let now = u32::try_from(self.now()).expect("a short run");
        let seat = &mut self.seats[at];
        let stalled = now.saturating_sub(u32::try_from(seat.wrote).expect("before now"));
        seat.beats.support.set_stall(TICK * stalled);
        let near = seat.beats.look(seat.clock.now(), self.sabotage);
        for peer in nodes {
            let epoch = near.supported.get(&peer).copied();
            self.history.supports.gives(seat.mark.data, peer, epoch)?;
        }
        if let Some(replica) = seat.host.replica_mut() {
            let rested = replica.is_quiesced();
            if !(rested && self.sabotage == Some(Sabotage::RestsOnEndedEpoch)) {
                replica.set_live_nodes(&near);
            }
            self.history.counts.woken += usize::from(rested && !replica.is_quiesced());
        }
        // Beats under way outlive their connection here. A new directory may so get one that was meant for the lost one.
        let (node, is_judged) = (seat.host.node(), self.has_leases && seat.replicas == 1);
        for (peer, epoch) in near.supporting.iter().filter(|_| is_judged) {
            let giver = &self.seats[peer.get() as usize - 1].mark;
            self.history.supports.relies((node, *peer), *epoch, giver)?;
        }
        Ok(())
    }
}
