//! What nodes tell each other beside Raft's messages: their bootstrap status, snapshots of a group's
//! state, and the registry with its commands.
//!
//! Properties: what decodes encodes again, and decodes to the same.

use std::collections::BTreeMap;
use std::fmt::Debug;

use bytes::Bytes;
use polyraft_core::cluster::bootstrap::BootstrapStatus;
use polyraft_core::cluster::cluster_map::{ClusterMap, MappedNode};
use polyraft_core::cluster::registry::{Command, Placement, codec};
use polyraft_core::ids::{GroupId, NodeId};
use polyraft_core::ports::Chunk;
use polyraft_core::wire::bootstrap_wire;
use polyraft_core::wire::registry_wire::{RegistryBody, RegistryFrame};
use polyraft_core::wire::snapshot_wire::{SnapshotBody, SnapshotFrame};

pub fn run(data: &[u8]) {
    let data = Bytes::copy_from_slice(data);
    check(&data, |bytes| SnapshotFrame::decode(bytes).ok(), SnapshotFrame::encode);
    check(&data, |bytes| RegistryFrame::decode(bytes).ok(), RegistryFrame::encode);
    check(
        &data,
        |bytes| bootstrap_wire::decode(bytes).ok(),
        |status| bootstrap_wire::encode(&status),
    );
    check(&data, |bytes| codec::decode_registry(&bytes).ok(), |all| codec::encode_registry(&all));
    check(&data, |bytes| codec::decode_command(&bytes).ok(), |one| codec::encode_command(&one));
    check(&data, |bytes| Chunk::decode(bytes).ok(), Chunk::encode);
}

fn check<T: Clone + Debug + PartialEq>(
    data: &Bytes,
    decode: impl Fn(Bytes) -> Option<T>,
    encode: impl Fn(T) -> Bytes,
) {
    if let Some(decoded) = decode(data.clone()) {
        assert_eq!(decode(encode(decoded.clone())), Some(decoded));
    }
}

pub fn seeds() -> Vec<Vec<u8>> {
    let (node, address) = (NodeId::new(4), "db-4:7400".to_owned());
    let place = MappedNode { address: address.clone(), data: 7, has_registry: true };
    let map = ClusterMap { revision: 9, version: 2, nodes: BTreeMap::from([(node, place)]) };
    let placement = Placement::Nodes([node].into());
    let add = Command::AddGroup { group: None, name: "a".into(), placement };
    let frame = |body| RegistryFrame { request: 3, body }.encode();
    let snapshot =
        |body| SnapshotFrame { group: GroupId::new(1), copy: 5, chunk: 0, offset: 0, body };
    let part = SnapshotBody::Part { chunk_bytes: 3, data: Bytes::from_static(b"abc") };
    let seeds = [
        frame(RegistryBody::Find { since: 1 }),
        frame(RegistryBody::Map(map)),
        frame(RegistryBody::Command(Command::AddNode { node, address })),
        frame(RegistryBody::Consent([node].into())),
        snapshot(SnapshotBody::Ask).encode(),
        snapshot(part).encode(),
        bootstrap_wire::encode(&BootstrapStatus::default()),
        codec::encode_command(&add),
    ];
    seeds.iter().map(|seed| seed.to_vec()).collect()
}
