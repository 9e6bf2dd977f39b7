//! [Leader reports](crate::cluster::leader_reports) on the wire: frames of their own on the control lane, in order with node
//! heartbeats. Only a node that has asked gets any.

use std::sync::Arc;

use bytes::Bytes;
use prost::Message as _;

use crate::cluster::leader_reports::Report;
use crate::cluster::leadership::{Leadership, ReplicaSync, SyncState};
use crate::ids::{GroupId, NodeId};
use crate::wire::{WireError, nonzero, proto, term};

/// The first byte of every such frame: field 7, a message.
const FIRST_BYTE: u8 = 7 << 3 | 2;

/// Whether a frame holds a report.
pub fn is_report_frame(frame: &[u8]) -> bool {
    frame.first() == Some(&FIRST_BYTE)
}

/// A report's frame.
pub fn encode(Report { number, is_reset, groups }: Report) -> Bytes {
    let replica = |it: &ReplicaSync| proto::ReplicaSync {
        node: it.node.get(),
        is_voter: it.is_voter,
        state: it.state as u32,
    };
    let groups = groups.into_iter().map(|(group, led)| proto::LedGroup {
        group: group.get(),
        term: led.as_ref().map_or(0, |led| led.term.get()),
        replicas: led.iter().flat_map(|led| &led.replicas).map(replica).collect(),
    });
    let report = Some(proto::Report { number, is_reset, groups: groups.collect() });
    proto::ReportFrame { report }.encode_to_vec().into()
}

/// Reads a frame of the node `leader`.
///
/// # Errors
/// It is not what a correct peer sends.
pub fn decode(frame: Bytes, leader: NodeId) -> Result<Report, WireError> {
    let raw =
        proto::ReportFrame::decode(frame)?.report.ok_or(WireError::Missing { field: "report" })?;
    let replica = |raw: &proto::ReplicaSync| ReplicaSync {
        node: NodeId::new(raw.node),
        is_voter: raw.is_voter,
        state: SyncState::from_wire(raw.state),
    };
    let group = |raw: &proto::LedGroup| {
        let (term, replicas) =
            (term("term", raw.term)?, raw.replicas.iter().map(replica).collect());
        let led = (raw.term != 0).then(|| Arc::new(Leadership { leader, term, replicas }));
        Ok((GroupId::new(nonzero("group", raw.group)?), led))
    };
    let groups = raw.groups.iter().map(group).collect::<Result<_, WireError>>()?;
    Ok(Report { number: raw.number, is_reset: raw.is_reset, groups })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::Term;

    #[test]
    fn a_report_arrives_as_it_left() {
        use SyncState::*;
        let leader = NodeId::new(2);
        let replica = |state| ReplicaSync { node: leader, is_voter: state != Joining, state };
        let replicas = [Unreachable, CatchingUp, Joining, InSync].map(replica).into();
        let led = Some(Arc::new(Leadership { leader, term: Term::new(3), replicas }));
        let groups = vec![(GroupId::new(1), led), (GroupId::new(2), None)];
        let report = Report { number: 9, is_reset: true, groups };
        let frame = encode(report.clone());
        assert!(is_report_frame(&frame));
        assert_eq!(decode(frame, leader), Ok(report));
    }
}
