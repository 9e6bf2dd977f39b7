//! Node heartbeats on the wire: what two nodes tell each other each heartbeat interval, whatever groups they share.
//!
//! ```text
//! NodeSupport ─NodeHeartbeat─┐
//! quiesced groups ─asked─────┼→ a frame of its own ═control lane═ is_heartbeat_frame → decode
//! asked, not led ─denied─────┘
//! ```
//!
//! A node that knows nothing of node heartbeats skips such a frame as an unknown field, and is never live.

use std::time::Duration;

use bytes::Bytes;
use prost::Message as _;

use crate::cluster::cluster_version::WITH_REGISTRY;
use crate::cluster::fitness::{DiskCondition, HUNG_GROUPS_MAX, NodeCondition, Obstacle};
use crate::cluster::leader_reports::ReportStatus;
use crate::cluster::node_support::{Epoch, NodeHeartbeat};
use crate::ids::{GroupId, NodeId, Term};
use crate::ports::Lane;
use crate::time::Moment;
use crate::wire::{WireError, nonzero, proto, term};

/// The first byte of every such frame: field 5, a message.
const FIRST_BYTE: u8 = 5 << 3 | 2;
/// That of a probe: field 8, a number.
const PROBE_FIRST_BYTE: u8 = 8 << 3;

/// A group, and the term in which it is led.
pub type Lead = (GroupId, Term);

/// What one node tells another.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HeartbeatFrame {
    /// The support between the two nodes.
    pub beat: NodeHeartbeat,
    /// What the receiver leads, as the sender believes: quiesced groups would not notice otherwise.
    pub asked: Vec<Lead>,
    /// What the sender does not lead, although the receiver believed so.
    pub denied: Vec<Lead>,
    /// The newest [cluster version](crate::cluster::cluster_version) that the sender supports.
    pub version: u32,
    /// The cluster version must not rise above this by itself.
    pub hold_version: Option<u32>,
    /// The last durable record of its journal; 0 if it does not say.
    pub sequence: u64,
    /// How far the leader reports between the two nodes are.
    pub reports: ReportStatus,
    /// How full the sender's disk is, rounded up; 0 if it does not say.
    pub disk_percent: u32,
    /// The sender's wall clock; 0 if it does not say.
    pub wall_ms: u64,
    /// How well the sender can serve, if it says.
    pub condition: Option<NodeCondition>,
    /// The receiver's [probes](encode_probe) that have arrived since the last heartbeat.
    pub probes: Vec<u64>,
}

/// A frame that tests a lane. Numbers begin at 1.
pub fn encode_probe(number: u64) -> Bytes {
    proto::ProbeFrame { number }.encode_to_vec().into()
}

/// The number of such a frame; `None` for any other.
pub fn decode_probe(frame: &[u8]) -> Option<u64> {
    let probe =
        (frame.first() == Some(&PROBE_FIRST_BYTE)).then(|| proto::ProbeFrame::decode(frame));
    Some(probe?.ok()?.number)
}

/// Whether a frame holds a node heartbeat.
pub fn is_heartbeat_frame(frame: &[u8]) -> bool {
    frame.first() == Some(&FIRST_BYTE)
}

impl HeartbeatFrame {
    /// The frame's bytes.
    pub fn encode(&self) -> Bytes {
        let NodeHeartbeat { data, life, sent, heard, support, asks, patience, is_stalled } =
            self.beat;
        let heard = heard.map(|(life, sent)| proto::HeardBeat { life, sent: nanos(sent) });
        let support = support.map(|(Epoch { life, number }, by)| proto::Support {
            life,
            number,
            renewed_by: nanos(by),
        });
        let (asked, denied) = (leads(&self.asked), leads(&self.denied));
        let (sent, patience) = (nanos(sent), patience.as_nanos() as u64);
        let beat = proto::Beat {
            data,
            life,
            sent,
            heard,
            support,
            asks,
            asked,
            denied,
            patience,
            is_stalled,
            decompresses: self.version >= WITH_REGISTRY,
            version: self.version,
            hold_version: self.hold_version,
            sequence: self.sequence,
            disk_percent: self.disk_percent,
            wall_ms: self.wall_ms,
            condition: self.condition.as_ref().map(condition_to_proto),
            probes: self.probes.clone(),
            report_sent: self.reports.sent,
            report_missed: self.reports.missed,
            out: self.reports.out.iter().map(|group| group.get()).collect(),
        };
        proto::BeatFrame { beat: Some(beat) }.encode_to_vec().into()
    }

    /// Reads a frame.
    ///
    /// # Errors
    /// It is not what a correct peer sends.
    pub fn decode(frame: Bytes) -> Result<Self, WireError> {
        let beat = proto::BeatFrame::decode(frame)?.beat;
        let raw = beat.ok_or(WireError::Missing { field: "beat" })?;
        let heard = raw.heard.map(|heard| (heard.life, moment(heard.sent)));
        let support = raw.support.map(|support| {
            let epoch = Epoch { life: support.life, number: support.number };
            (epoch, moment(support.renewed_by))
        });
        let (data, life, sent, asks) = (raw.data, raw.life, moment(raw.sent), raw.asks);
        let (patience, is_stalled) = (Duration::from_nanos(raw.patience), raw.is_stalled);
        let beat = NodeHeartbeat { data, life, sent, heard, support, asks, patience, is_stalled };
        let (asked, denied) = (leads_from_proto(raw.asked)?, leads_from_proto(raw.denied)?);
        let version = raw.version.max(if raw.decompresses { WITH_REGISTRY } else { 0 });
        let out = raw.out.into_iter().map(GroupId::new).collect();
        let reports = ReportStatus { sent: raw.report_sent, missed: raw.report_missed, out };
        Ok(Self {
            beat,
            asked,
            denied,
            version,
            hold_version: raw.hold_version,
            sequence: raw.sequence,
            reports,
            disk_percent: raw.disk_percent,
            wall_ms: raw.wall_ms,
            condition: raw.condition.map(condition_from_proto),
            probes: raw.probes,
        })
    }
}

fn condition_to_proto(condition: &NodeCondition) -> proto::NodeCondition {
    let obstacle = |(kind, what): &(String, Obstacle)| proto::Obstacle {
        kind: kind.clone(),
        what: *what as u32,
    };
    let slow = |lane| {
        condition.slow.iter().filter(|(_, of)| *of == lane).map(|(node, _)| node.get()).collect()
    };
    proto::NodeCondition {
        slow_appends: slow(Lane::Append),
        slow_requests: slow(Lane::Request),
        doubted: condition.doubted.iter().map(|node| node.get()).collect(),
        disk: condition.disk as u32,
        commit_ms: u32::try_from(condition.commit_time.as_millis()).unwrap_or(u32::MAX),
        still_commits: condition.still_commits,
        is_cut_off: condition.is_cut_off,
        has_bypasses: condition.has_bypasses,
        starts_no_replicas: condition.starts_no_replicas,
        hung: condition.hung.iter().map(|group| group.get()).collect(),
        at_quota: condition.at_quota.iter().map(|group| group.get()).collect(),
        missing: condition.missing.iter().map(|node| node.get()).collect(),
        obstacles: condition.obstacles.iter().map(obstacle).collect(),
    }
}

/// An obstacle of a later release is left out, and such a disk is not taken for sound.
fn condition_from_proto(raw: proto::NodeCondition) -> NodeCondition {
    let disks = [DiskCondition::Sound, DiskCondition::Slow, DiskCondition::Stalled];
    let obstacles =
        [Obstacle::LowSpace, Obstacle::NoSpace, Obstacle::NoListener, Obstacle::FailingDuty];
    let obstacle = |raw: proto::Obstacle| Some((raw.kind, *obstacles.get(raw.what as usize)?));
    let slow = |nodes: Vec<u64>, lane| nodes.into_iter().map(move |it| (NodeId::new(it), lane));
    NodeCondition {
        slow: slow(raw.slow_appends, Lane::Append)
            .chain(slow(raw.slow_requests, Lane::Request))
            .collect(),
        doubted: raw.doubted.into_iter().map(NodeId::new).collect(),
        disk: disks.get(raw.disk as usize).copied().unwrap_or(DiskCondition::Slow),
        commit_time: Duration::from_millis(raw.commit_ms.into()),
        still_commits: raw.still_commits,
        is_cut_off: raw.is_cut_off,
        has_bypasses: raw.has_bypasses,
        starts_no_replicas: raw.starts_no_replicas,
        hung: raw.hung.into_iter().take(HUNG_GROUPS_MAX).map(GroupId::new).collect(),
        at_quota: raw.at_quota.into_iter().take(HUNG_GROUPS_MAX).map(GroupId::new).collect(),
        missing: raw.missing.into_iter().map(NodeId::new).collect(),
        obstacles: raw.obstacles.into_iter().filter_map(obstacle).collect(),
    }
}

fn nanos(moment: Moment) -> u64 {
    moment.since_start().as_nanos() as u64
}

fn moment(nanos: u64) -> Moment {
    Moment::new(Duration::from_nanos(nanos))
}

fn leads(leads: &[Lead]) -> Vec<proto::Lead> {
    leads.iter().map(|(group, term)| proto::Lead { group: group.get(), term: term.get() }).collect()
}

fn leads_from_proto(leads: Vec<proto::Lead>) -> Result<Vec<Lead>, WireError> {
    let lead = |raw: proto::Lead| {
        Ok((GroupId::new(nonzero("group", raw.group)?), term("term", raw.term)?))
    };
    leads.into_iter().map(lead).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::decode_frame;

    fn frame() -> HeartbeatFrame {
        let at = |ms| Moment::new(Duration::from_millis(ms));
        let lead = |group, term| (GroupId::new(group), Term::new(term));
        let support = Some((Epoch { life: 3, number: 0 }, at(70)));
        let (sent, heard) = (at(90), Some((2, at(80))));
        let (asks, patience, is_stalled) = (true, Duration::from_secs(1), true);
        let beat =
            NodeHeartbeat { data: 9, life: 3, sent, heard, support, asks, patience, is_stalled };
        HeartbeatFrame {
            beat,
            asked: vec![lead(1, 5), lead(2, 6)],
            denied: vec![lead(7, 1)],
            version: 2,
            hold_version: Some(1),
            sequence: 8,
            disk_percent: 81,
            wall_ms: 1_800_000_000_000,
            probes: vec![3, 4],
            condition: Some(NodeCondition {
                doubted: [NodeId::new(5)].into(),
                disk: DiskCondition::Stalled,
                commit_time: Duration::from_millis(300),
                still_commits: true,
                is_cut_off: true,
                has_bypasses: true,
                starts_no_replicas: true,
                hung: [GroupId::new(7)].into(),
                at_quota: [GroupId::new(8)].into(),
                missing: [NodeId::new(4)].into(),
                slow: [(NodeId::new(2), Lane::Append), (NodeId::new(3), Lane::Request)].into(),
                obstacles: [
                    Obstacle::LowSpace,
                    Obstacle::NoSpace,
                    Obstacle::NoListener,
                    Obstacle::FailingDuty,
                ]
                .map(|obstacle| (format!("{obstacle:?}"), obstacle))
                .into(),
            }),
            reports: ReportStatus { sent: 4, missed: 5, out: vec![GroupId::new(6)] },
        }
    }

    #[test]
    fn a_probe_has_its_number_and_no_envelope() {
        assert_eq!(
            [&encode_probe(300), &frame().encode()].map(|it| decode_probe(it)),
            [Some(300), None]
        );
        assert_eq!(decode_frame(encode_probe(300), NodeId::new(1)), Ok(Vec::new()));
    }

    #[test]
    fn a_node_heartbeat_arrives_as_it_left() {
        let silent = NodeHeartbeat { heard: None, support: None, asks: false, ..frame().beat };
        let silent = HeartbeatFrame {
            beat: silent,
            asked: vec![],
            denied: vec![],
            probes: vec![],
            version: 0,
            hold_version: None,
            sequence: 0,
            reports: ReportStatus::default(),
            disk_percent: 0,
            wall_ms: 0,
            condition: None,
        };
        for frame in [frame(), silent] {
            let bytes = frame.encode();
            assert!(is_heartbeat_frame(&bytes));
            assert_eq!(HeartbeatFrame::decode(bytes), Ok(frame));
        }
    }

    #[test]
    fn a_node_that_only_says_that_it_decompresses_supports_version_1() {
        let beat = Some(proto::Beat { decompresses: true, ..proto::Beat::default() });
        let frame = HeartbeatFrame::decode(proto::BeatFrame { beat }.encode_to_vec().into());
        assert_eq!(frame.map(|frame| frame.version), Ok(1));
    }

    #[test]
    fn a_node_that_does_not_know_node_heartbeats_skips_them() {
        let envelopes = decode_frame(frame().encode(), NodeId::new(1));
        assert_eq!(envelopes.map(|envelopes| envelopes.len()), Ok(0));
    }

    #[test]
    fn a_group_without_a_number_is_refused() {
        let asked = vec![(GroupId::new(0), Term::new(1))];
        let refused = HeartbeatFrame::decode(HeartbeatFrame { asked, ..frame() }.encode());
        assert_eq!(refused, Err(WireError::ZeroId { field: "group" }));
    }
}
