//! Faults of one node each, and their end.

use std::time::Duration;

use bytes::Bytes;
use polyraft::{Ack, Health, NodeId, REGISTRY_GROUP};
use polyraft_actors::runtime::mailbox::ActorKind;
use polyraft_core::cluster::cluster_version::WITH_TOPICS;
use polyraft_core::wire::decode_frame;
use polyraft_core::wire::heartbeat_wire::{HeartbeatFrame, is_heartbeat_frame};
use polyraft_core::wire::report_wire::is_report_frame;

use super::{Topics, lock};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Fault {
    Crash,
    Cut,
    /// Its links stay up, and nothing arrives at it.
    Deaf,
    LostFrames,
    LostReports,
    SlowDisk,
    StalledDisk,
    FaultedReplica,
}

/// What happens to chosen frames.
#[derive(Default)]
pub(super) struct Frames {
    /// The node that imitates a release without topics.
    pub older: Option<NodeId>,
    /// Whether only node heartbeats and the registry's reads may be sent.
    pub is_idle: bool,
    deaf: Option<NodeId>,
    misses_reports: Option<NodeId>,
}

impl Frames {
    pub fn carry(&self, from: NodeId, to: NodeId, frame: Bytes) -> Option<Bytes> {
        if self.is_idle {
            assert!(!is_report_frame(&frame), "idle groups send a report from n{from}");
            for envelope in decode_frame(frame.clone(), to).unwrap_or_default() {
                assert!(envelope.group == REGISTRY_GROUP, "idle groups send {envelope:?}");
            }
        }
        if self.deaf == Some(to) || self.misses_reports == Some(to) && is_report_frame(&frame) {
            return None;
        }
        // In both directions, or the older node would raise the version itself.
        if self.older.is_some_and(|it| it == from || it == to) && is_heartbeat_frame(&frame) {
            let heartbeat = HeartbeatFrame::decode(frame).expect("a node has encoded it");
            return Some(HeartbeatFrame { version: WITH_TOPICS - 1, ..heartbeat }.encode());
        }
        Some(frame)
    }
}

impl Topics {
    /// One of these faults, on any node.
    pub(super) async fn inflict_any(&mut self, faults: &[Fault]) {
        let (fault, node) = (self.world.dice.pick(faults), self.world.any_running().id);
        self.inflict(fault, node).await;
    }

    pub(super) async fn inflict(&mut self, fault: Fault, id: NodeId) {
        self.world.note("fault", || format!("{fault:?} of n{id}"));
        let (group, degree) = (self.world.any_group(), 20 + self.world.dice.below(180));
        let node = self.world.node(id);
        match fault {
            Fault::Crash => {
                let remains = self.world.crash(id).await;
                self.world.down.insert(id, remains);
            }
            Fault::Cut => self.world.set_cut([id]),
            Fault::Deaf => lock(&self.frames).deaf = Some(id),
            Fault::LostFrames => node.transport.set_loss_per_mille(degree as u32),
            Fault::LostReports => lock(&self.frames).misses_reports = Some(id),
            Fault::SlowDisk => {
                node.gate.set_takes(ActorKind::LogWriter, Duration::from_millis(degree))
            }
            Fault::StalledDisk => node.gate.shut(ActorKind::LogWriter, true),
            Fault::FaultedReplica => {
                if let Some(poison) = self.poisons.remove(&id) {
                    self.write(group, poison, Ack::Quorum, 0);
                }
            }
        }
    }

    /// Ends all faults. A node whose state machine has failed, or still may, restarts.
    pub(super) async fn heal(&mut self) {
        self.world.set_cut([]);
        let older = lock(&self.frames).older;
        *lock(&self.frames) = Frames { older, ..Frames::default() };
        for id in self.world.running() {
            let node = self.world.node(id);
            node.transport.set_loss_per_mille(0);
            node.gate.set_takes(ActorKind::LogWriter, Duration::ZERO);
            node.gate.shut(ActorKind::LogWriter, false);
            if self.poisons.contains_key(&id) {
                for status in node.api.status().groups {
                    assert!(!matches!(status.health, Health::Faulted(_)), "faulted: {status:?}");
                }
            } else {
                self.inflict(Fault::Crash, id).await;
            }
        }
        while let Some((node, remains)) = self.world.down.pop_first() {
            self.start(node, remains);
        }
        self.outages.clear();
        self.calm_from = tokio::time::Instant::now() + super::judge::NOTICED;
    }
}
