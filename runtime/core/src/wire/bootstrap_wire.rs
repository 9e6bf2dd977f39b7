//! Bootstrap on the wire: what nodes tell each other before they have groups.
//!
//! ```text
//! BootstrapStatus ─encode→ a frame of its own ═control lane═ is_bootstrap_frame → decode
//! ```
//!
//! Part of wire version 2: a node of version 1 would skip such a frame as an unknown field.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use prost::Message as _;

use crate::cluster::bootstrap::{Agreement, BootstrapStatus};
use crate::ids::{GroupId, NodeId};
use crate::wire::{WireError, proto};

/// The first byte of every such frame: field 2, a message.
const FIRST_BYTE: u8 = 2 << 3 | 2;

/// Whether a frame is a bootstrap frame. Any other holds envelopes.
pub fn is_bootstrap_frame(frame: &[u8]) -> bool {
    frame.first() == Some(&FIRST_BYTE)
}

/// The frame that tells `status`.
pub fn encode(status: &BootstrapStatus) -> Bytes {
    let ids = |nodes: &BTreeSet<NodeId>| nodes.iter().map(|n| n.get()).collect();
    let mut by_nodes = BTreeMap::<_, Vec<u64>>::new();
    for (group, nodes) in &status.stored {
        by_nodes.entry(nodes).or_default().push(group.get());
    }
    let founder = |(node, data): (&NodeId, &u64)| proto::Founder { node: node.get(), data: *data };
    let stored = by_nodes
        .into_iter()
        .map(|(nodes, groups)| proto::StoredGroups { nodes: ids(nodes), groups });
    let status = proto::FoundingStatus {
        data: status.data,
        listed: ids(&status.listed),
        founders: status.agreement.founders.iter().map(founder).collect(),
        without: ids(&status.agreement.without),
        has_wishes: status.has_wishes,
        stored: stored.collect(),
        revision: status.revision,
    };
    proto::FoundingFrame { status: Some(status) }.encode_to_vec().into()
}

/// What a frame tells.
///
/// # Errors
/// It is not what a correct peer sends.
pub fn decode(frame: Bytes) -> Result<BootstrapStatus, WireError> {
    let status = proto::FoundingFrame::decode(frame)?.status;
    let raw = status.ok_or(WireError::Missing { field: "bootstrap status" })?;
    let node = |id: u64| match id {
        0 => Err(WireError::ZeroId { field: "node" }),
        id => Ok(NodeId::new(id)),
    };
    let mut stored = BTreeMap::new();
    for of_nodes in raw.stored {
        let nodes = of_nodes.nodes.into_iter().map(node).collect::<Result<_, _>>()?;
        for group in of_nodes.groups {
            stored.insert(GroupId::new(group), BTreeSet::clone(&nodes));
        }
    }
    if stored.contains_key(&GroupId::default()) {
        return Err(WireError::ZeroId { field: "group" });
    }
    let founders = raw.founders.into_iter().map(|f| Ok((node(f.node)?, f.data)));
    Ok(BootstrapStatus {
        data: raw.data,
        listed: raw.listed.into_iter().map(node).collect::<Result<_, _>>()?,
        agreement: Agreement {
            founders: founders.collect::<Result<_, WireError>>()?,
            without: raw.without.into_iter().map(node).collect::<Result<_, _>>()?,
        },
        has_wishes: raw.has_wishes,
        stored,
        revision: raw.revision,
    })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::wire::decode_frame;

    fn nodes(ids: &[u64]) -> BTreeSet<NodeId> {
        ids.iter().copied().map(NodeId::new).collect()
    }

    fn status() -> BootstrapStatus {
        BootstrapStatus {
            data: u64::MAX,
            listed: nodes(&[1, 2, 3]),
            agreement: Agreement {
                founders: [(NodeId::new(1), 7), (NodeId::new(2), 8)].into(),
                without: nodes(&[3]),
            },
            has_wishes: true,
            stored: [(1, &[1, 2][..]), (2, &[1]), (3, &[1, 2]), (4, &[])]
                .map(|(group, on)| (GroupId::new(group), nodes(on)))
                .into(),
            revision: 9,
        }
    }

    #[test]
    fn a_status_arrives_as_it_was_sent_in_a_frame_that_no_other_is_taken_for() {
        for status in [status(), BootstrapStatus::default()] {
            let frame = encode(&status);
            assert!(is_bootstrap_frame(&frame));
            assert_eq!(decode(frame.clone()), Ok(status));
            assert_eq!(
                decode_frame(frame, NodeId::new(1)),
                Ok(Vec::new()),
                "as version 1 reads it"
            );
        }
        assert!(!is_bootstrap_frame(b"") && !is_bootstrap_frame(&[1 << 3 | 2, 0]));
    }

    #[test]
    fn ids_of_zero_are_refused() {
        let zero = NodeId::default();
        let mut bad = [status(), status(), status(), status(), status()];
        bad[0].listed.insert(zero);
        bad[1].agreement.founders.insert(zero, 1);
        bad[2].agreement.without.insert(zero);
        bad[3].stored.insert(GroupId::default(), nodes(&[1]));
        bad[4].stored.insert(GroupId::new(9), nodes(&[0]));
        for status in bad {
            assert!(matches!(decode(encode(&status)), Err(WireError::ZeroId { .. })), "{status:?}");
        }
    }

    proptest! {
        #[test]
        fn garbage_is_harmless(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
            if let Ok(status) = decode(bytes.into()) {
                prop_assert_eq!(decode(encode(&status)), Ok(status));
            }
        }
    }
}
