//! The registry on the wire: for nodes without a replica of it, and for those that are about to bootstrap it.
//!
//! ```text
//! node that does not know where the registry is ─Find→ any peer ─Map→
//! node without a replica ─Read, Command→ node with a replica ─State, Outcome→
//! bootstrapping node ─Consent→ every node of its file ─Consented→
//! any node ─Survey, Measure→ every connected peer ─Inventory, Usage→
//! any node ─AskLeader→ a group's leader ─Replication→
//! any node ─AskMachine→ the nodes of a group's replicas ─Machine→
//! any node ─Maintain→ any node ─Maintained→
//! ```
//!
//! A node that knows nothing of the registry skips such a frame as an unknown field, and is asked in vain.

use std::collections::BTreeSet;

use bytes::Bytes;
use prost::Message as _;

use super::usage_wire;
use crate::cluster::balancer::Usage;
use crate::cluster::cluster_map::{ClusterMap, MappedNode};
use crate::cluster::cluster_version::WITH_REGISTRY;
use crate::cluster::health::{HeldReplica, Inventory};
use crate::cluster::leadership::Replication;
use crate::cluster::registry::codec::{
    self, CodecError, accepted_from_proto, accepted_to_proto, proto, refusal_from_proto,
    refusal_to_proto,
};
use crate::cluster::registry::feed::Position;
use crate::cluster::registry::{Accepted, Command, RegistryError};
use crate::cluster::skip::{CommandAt, MachineReport};
use crate::entry::Member;
use crate::ids::{GroupId, LogIndex, NodeId, ReplicaId, Term};

/// The first byte of every such frame: field 4, a message.
const FIRST_BYTE: u8 = 4 << 3 | 2;

/// A message about the registry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RegistryFrame {
    /// Drawn by the requester, and repeated in the answer.
    pub request: u64,
    /// What it says.
    pub body: RegistryBody,
}

/// What a [`RegistryFrame`] says.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RegistryBody {
    /// Asks where the nodes of the cluster are. Peers whose map is not newer do not answer.
    Find {
        /// The revision of the sender's map.
        since: u64,
    },
    /// Where they are.
    Map(ClusterMap),
    /// Asks for the registry, unless its revision is still `since`.
    Read {
        /// The revision that the asker has.
        since: u64,
    },
    /// The whole registry, or nothing if the asker has it; or why it cannot be read.
    State(Result<Bytes, String>),
    /// A change.
    Command(Command),
    /// What became of it.
    Outcome(Result<Accepted, RegistryError>),
    /// The sender is about to bootstrap the registry of a cluster of these nodes.
    Consent(BTreeSet<NodeId>),
    /// What speaks against it, if anything.
    Consented(Option<String>),
    /// Asks a node what it has. Needs cluster version 2 of the receiver.
    Survey,
    /// What it has.
    Inventory(Inventory),
    /// Asks for what a [reader](crate::cluster::registry::feed) lacks. Earlier versions take it for a `Read`.
    Follow(Position),
    /// The same of the receiver's replica, however old that is. Needs cluster version 7.
    FollowUnconfirmed(Position),
    /// Asks a node for its usage. Needs cluster version 6 of the receiver.
    Measure,
    /// Its usage.
    Usage(Usage),
    /// Asks a group's leader about its members, and to transfer leadership to this node if it is in sync.
    AskLeader(GroupId, Option<NodeId>),
    /// The members; `None` if the sender does not lead.
    Replication(Option<Replication>),
    /// Asks about a group's machine, after holding a command for a generation, if given. Needs cluster version 7 of the receiver.
    AskMachine(GroupId, Option<(CommandAt, u64)>),
    /// Its report; `None` if the hold is not durable.
    Machine(Option<MachineReport>),
    /// An encoded [call](crate::maintenance::proto::Call). Needs cluster version 8 of the receiver.
    Maintain(Bytes),
    /// Its encoded answer.
    Maintained(Bytes),
}

/// Whether a frame is about the registry.
pub fn is_registry_frame(frame: &[u8]) -> bool {
    frame.first() == Some(&FIRST_BYTE)
}

impl RegistryFrame {
    /// The frame's bytes.
    pub fn encode(self) -> Bytes {
        use proto::message::Body;
        let body = match self.body {
            RegistryBody::Find { since } => {
                Body::Find(proto::Query { since, ..Default::default() })
            }
            RegistryBody::Map(map) => Body::Map(map_to_proto(map)),
            RegistryBody::Read { since } => {
                Body::Read(proto::Query { since, ..Default::default() })
            }
            RegistryBody::State(result) => {
                use proto::state::Result::{Failed, Snapshot};
                let result = result.map_or_else(Failed, Snapshot);
                Body::State(proto::State { result: Some(result) })
            }
            RegistryBody::Command(command) => Body::Command(codec::to_proto(&command)),
            RegistryBody::Outcome(result) => Body::Outcome(outcome_to_proto(result)),
            RegistryBody::Consent(nodes) => {
                Body::Consent(proto::Consent { nodes: nodes.iter().map(|n| n.get()).collect() })
            }
            RegistryBody::Consented(objection) => {
                Body::Consented(proto::Consented { objection: objection.unwrap_or_default() })
            }
            RegistryBody::Survey => Body::Survey(proto::Survey {}),
            RegistryBody::Inventory(inventory) => Body::Inventory(inventory_to_proto(inventory)),
            RegistryBody::Follow(position) => Body::Read(position.to_proto()),
            RegistryBody::FollowUnconfirmed(position) => {
                Body::Read(proto::Query { is_unconfirmed: true, ..position.to_proto() })
            }
            RegistryBody::Measure => Body::Measure(proto::Survey {}),
            RegistryBody::Usage(usage) => Body::Usage(usage_wire::usage_to_proto(usage)),
            RegistryBody::AskLeader(group, to) => Body::AskLeader(proto::AskLeader {
                group: group.get(),
                transfer_to: to.map_or(0, NodeId::get),
            }),
            RegistryBody::AskMachine(group, hold) => {
                let (at, generation) = hold.unzip();
                Body::AskMachine(codec::skip_to_proto(group, generation.unwrap_or(0), at))
            }
            RegistryBody::Machine(report) => {
                Body::Machine(report.map(machine_to_proto).unwrap_or_default())
            }
            RegistryBody::Maintain(call) => Body::Maintain(call),
            RegistryBody::Maintained(answer) => Body::Maintained(answer),
            RegistryBody::Replication(led) => {
                Body::Replication(led.map(usage_wire::replication_to_proto).unwrap_or_default())
            }
        };
        let message = proto::Message { request: self.request, body: Some(body) };
        proto::Frame { message: Some(message) }.encode_to_vec().into()
    }

    /// Reads a frame.
    ///
    /// # Errors
    /// It is not what a correct peer sends.
    pub fn decode(frame: Bytes) -> Result<Self, CodecError> {
        use proto::message::Body;
        let raw = proto::Frame::decode(frame)?.message.ok_or(CodecError::Missing("message"))?;
        let body = match raw.body.ok_or(CodecError::Missing("body"))? {
            Body::Find(query) => RegistryBody::Find { since: query.since },
            Body::Map(map) => RegistryBody::Map(map_from_proto(map)),
            Body::Read(proto::Query { since, after, is_unconfirmed: true, .. }) => {
                RegistryBody::FollowUnconfirmed(Position { since, after })
            }
            Body::Read(proto::Query { since, takes_news: true, after, .. }) => {
                RegistryBody::Follow(Position { since, after })
            }
            Body::Read(query) => RegistryBody::Read { since: query.since },
            Body::State(state) => {
                use proto::state::Result::{Failed, Snapshot};
                RegistryBody::State(match state.result.ok_or(CodecError::Missing("result"))? {
                    Snapshot(bytes) => Ok(bytes),
                    Failed(why) => Err(why),
                })
            }
            Body::Command(command) => RegistryBody::Command(codec::from_proto(command)?),
            Body::Outcome(outcome) => RegistryBody::Outcome(outcome_from_proto(outcome)?),
            Body::Consent(consent) => {
                RegistryBody::Consent(consent.nodes.into_iter().map(NodeId::new).collect())
            }
            Body::Consented(answer) => {
                let objection = (!answer.objection.is_empty()).then_some(answer.objection);
                RegistryBody::Consented(objection)
            }
            Body::Survey(_) => RegistryBody::Survey,
            Body::Inventory(inventory) => RegistryBody::Inventory(inventory_from_proto(inventory)?),
            Body::Measure(_) => RegistryBody::Measure,
            Body::Usage(usage) => RegistryBody::Usage(usage_wire::usage_from_proto(usage)),
            Body::AskLeader(ask) => RegistryBody::AskLeader(
                GroupId::new(ask.group),
                super::leader_from_proto(ask.transfer_to),
            ),
            Body::AskMachine(ask) => RegistryBody::AskMachine(
                GroupId::new(ask.group),
                ask.at.map(|at| (codec::at_from_proto(at), ask.generation)),
            ),
            Body::Maintain(call) => RegistryBody::Maintain(call),
            Body::Maintained(answer) => RegistryBody::Maintained(answer),
            Body::Machine(raw) => RegistryBody::Machine(machine_from_proto(raw)),
            Body::Replication(led) => {
                RegistryBody::Replication(usage_wire::replication_from_proto(&led))
            }
        };
        Ok(Self { request: raw.request, body })
    }
}

fn machine_to_proto(report: MachineReport) -> proto::Machine {
    proto::Machine {
        is_valid: true,
        version: report.version,
        has_snapshots: report.has_snapshots,
        reached: report.reached.map(LogIndex::get),
        stopped_at: report.stopped_at.map(codec::at_to_proto),
    }
}

fn machine_from_proto(raw: proto::Machine) -> Option<MachineReport> {
    raw.is_valid.then(|| MachineReport {
        version: raw.version,
        has_snapshots: raw.has_snapshots,
        reached: raw.reached.map(LogIndex::new),
        stopped_at: raw.stopped_at.map(codec::at_from_proto),
    })
}

fn map_to_proto(map: ClusterMap) -> proto::Map {
    let places = map.nodes.into_iter().map(|(node, MappedNode { address, data, has_registry })| {
        proto::Place { node: node.get(), address, has_registry, data }
    });
    proto::Map { revision: map.revision, version: map.version, places: places.collect() }
}

fn map_from_proto(map: proto::Map) -> ClusterMap {
    let nodes = map.places.into_iter().map(|proto::Place { node, address, has_registry, data }| {
        (NodeId::new(node), MappedNode { address, data, has_registry })
    });
    let version = map.version.max(WITH_REGISTRY);
    ClusterMap { revision: map.revision, version, nodes: nodes.collect() }
}

fn inventory_to_proto(inventory: Inventory) -> proto::Inventory {
    let members = |members: &[Member]| members.iter().map(codec::member_to_proto).collect();
    let replicas = inventory.replicas.iter().map(|(group, held)| proto::HeldReplica {
        group: group.get(),
        replica: held.replica.get(),
        serves: held.serves,
        leads_in: held.leads_in.unwrap_or_default().get(),
        commit: held.commit.get(),
        configuration: held.configuration.get(),
        voters: members(&held.voters),
        voters_outgoing: members(&held.voters_outgoing),
    });
    proto::Inventory {
        connected: inventory.connected.iter().map(|node| node.get()).collect(),
        would_bootstrap: inventory.would_bootstrap,
        replicas: replicas.collect(),
        fixed: inventory.fixed.iter().map(|group| group.get()).collect(),
        bad_blocks: inventory.bad_blocks,
        damaged: inventory.damaged.iter().map(|group| group.get()).collect(),
    }
}

fn inventory_from_proto(raw: proto::Inventory) -> Result<Inventory, CodecError> {
    let members = |raw: &[proto::Member]| -> Result<Vec<Member>, CodecError> {
        raw.iter().map(codec::member_from_proto).collect()
    };
    let held = |raw: &proto::HeldReplica| {
        let held = HeldReplica {
            replica: ReplicaId::new(raw.replica),
            serves: raw.serves,
            leads_in: (raw.leads_in != 0).then(|| Term::new(raw.leads_in)),
            commit: LogIndex::new(raw.commit),
            configuration: LogIndex::new(raw.configuration),
            voters: members(&raw.voters)?,
            voters_outgoing: members(&raw.voters_outgoing)?,
        };
        Ok((GroupId::new(raw.group), held))
    };
    Ok(Inventory {
        replicas: raw.replicas.iter().map(held).collect::<Result<_, CodecError>>()?,
        connected: raw.connected.into_iter().map(NodeId::new).collect(),
        would_bootstrap: raw.would_bootstrap,
        fixed: raw.fixed.into_iter().map(GroupId::new).collect(),
        bad_blocks: raw.bad_blocks,
        damaged: raw.damaged.into_iter().map(GroupId::new).collect(),
    })
}

fn outcome_to_proto(outcome: Result<Accepted, RegistryError>) -> proto::Outcome {
    use proto::outcome::Result;
    let result = match outcome {
        Ok(accepted) => Result::Accepted(accepted_to_proto(&accepted)),
        Err(RegistryError::Refused(refusal)) => Result::Refused(refusal_to_proto(refusal)),
        Err(RegistryError::Unavailable(why)) => Result::Failed(why),
        // The node that a caller asks makes the check, and no other.
        Err(error @ RegistryError::AtRisk(_)) => Result::Failed(error.to_string()),
    };
    proto::Outcome { result: Some(result) }
}

fn outcome_from_proto(
    outcome: proto::Outcome,
) -> Result<Result<Accepted, RegistryError>, CodecError> {
    use proto::outcome::Result;
    Ok(match outcome.result.ok_or(CodecError::Missing("result"))? {
        Result::Accepted(accepted) => Ok(accepted_from_proto(accepted)?),
        Result::Refused(refusal) => Err(refusal_from_proto(refusal)?.into()),
        Result::Failed(why) => Err(RegistryError::Unavailable(why)),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::registry::Refusal;
    use crate::wire::decode_frame;

    #[test]
    fn frames_arrive_as_they_were_sent_and_older_nodes_skip_them() {
        let unavailable = || RegistryError::Unavailable("no leader".into());
        let (group, conflicts) = (Some(GroupId::new(7)), vec![GroupId::new(8)]);
        let accepted = Accepted { group, conflicts, revision: 9 };
        let place = MappedNode { address: "db-2:7400".into(), data: 9, has_registry: true };
        let map = ClusterMap { revision: 7, version: 2, nodes: [(NodeId::new(2), place)].into() };
        let member = Member { replica: ReplicaId::new(101), node: NodeId::new(1) };
        let held = HeldReplica {
            replica: member.replica,
            serves: true,
            leads_in: Some(Term::new(3)),
            commit: LogIndex::new(9),
            configuration: LogIndex::new(4),
            voters: vec![member],
            voters_outgoing: vec![member, member],
        };
        let (connected, replicas) = ([NodeId::new(2)].into(), [(GroupId::new(5), held)].into());
        let fixed = [GroupId::new(3)].into();
        let bodies = [
            RegistryBody::Find { since: 6 },
            RegistryBody::Map(map),
            RegistryBody::Read { since: 7 },
            RegistryBody::State(Ok("registry".into())),
            RegistryBody::State(Ok(Bytes::new())),
            RegistryBody::State(Err("no leader".into())),
            RegistryBody::Command(Command::RemoveGroup { group: GroupId::new(3) }),
            RegistryBody::Outcome(Ok(accepted)),
            RegistryBody::Outcome(Err(Refusal::BadName.into())),
            RegistryBody::Outcome(Err(unavailable())),
            RegistryBody::Consent([NodeId::new(1), NodeId::new(2)].into()),
            RegistryBody::Consented(None),
            RegistryBody::Consented(Some("it has one".into())),
            RegistryBody::Survey,
            RegistryBody::Follow(Position { since: 7, after: "g".into() }),
            RegistryBody::FollowUnconfirmed(Position { since: 7, after: "g".into() }),
            RegistryBody::Measure,
            RegistryBody::Usage(Usage {
                is_impaired: false,
                disk: Some((1, 2)),
                dead: [NodeId::new(3)].into(),
                led: [(GroupId::new(4), Default::default())].into(),
                receiving: [(GroupId::new(5), 6)].into(),
            }),
            RegistryBody::AskLeader(GroupId::new(3), Some(NodeId::new(2))),
            RegistryBody::Replication(None),
            RegistryBody::AskMachine(GroupId::new(3), Some(((LogIndex::new(4), 5), 6))),
            RegistryBody::Machine(None),
            RegistryBody::Machine(Some(MachineReport { version: Some(0), ..Default::default() })),
            RegistryBody::Inventory(Inventory {
                connected,
                would_bootstrap: true,
                replicas,
                fixed,
                bad_blocks: 2,
                damaged: [GroupId::new(3)].into(),
            }),
        ];
        for body in bodies {
            let sent = RegistryFrame { request: 9, body };
            let frame = sent.clone().encode();
            assert!(is_registry_frame(&frame));
            assert_eq!(decode_frame(frame.clone(), NodeId::new(1)), Ok(Vec::new()));
            assert_eq!(RegistryFrame::decode(frame), Ok(sent));
        }
    }
}
