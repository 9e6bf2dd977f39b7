//! The order in which a client has listed a partition's followers.
//!
//! The registry keeps a set of voters and a preferred leader. But `kafka-reassign-partitions --verify` compares lists, so the
//! topic's metadata keeps the rest: a big-endian `u16` for each partition, without zeros at the end. It numbers a permutation of
//! the ascending followers: its digits, the lowest first and in a base that falls by one, each pick one of those that are left.
//!
//! Promise: any bytes give some order. Partitions from 8,192 on, which do not fit, have the ascending one.

use polyraft::{NodeId, TopicConfig};

const PARTITIONS_MAX: u32 = 8192;

/// Notes the order of each of these partitions' nodes, of which the first is the preferred leader.
pub fn store<'a>(config: &mut TopicConfig, lists: impl Iterator<Item = (u32, &'a [NodeId])>) {
    let mut bytes = config.metadata.to_vec();
    for (index, nodes) in lists.filter(|(index, _)| *index < PARTITIONS_MAX) {
        let at = index as usize * 2;
        bytes.resize(bytes.len().max(at + 2), 0);
        let followers = nodes.get(1..).unwrap_or_default();
        bytes[at..at + 2].copy_from_slice(&number_of(followers).to_be_bytes());
    }
    while bytes.ends_with(&[0, 0]) {
        bytes.truncate(bytes.len() - 2);
    }
    config.metadata = bytes.into();
}

/// Brings a partition's ascending followers into their order.
pub fn arrange(config: &TopicConfig, index: u32, followers: &mut [NodeId]) {
    let stored = config.metadata.get(index as usize * 2..).and_then(|rest| rest.first_chunk());
    let mut number = stored.map_or(0, |bytes| usize::from(u16::from_be_bytes(*bytes)));
    for place in 0..followers.len() {
        let left = followers.len() - place;
        followers[place..=place + number % left].rotate_right(1);
        number /= left;
    }
}

/// There are at most six followers, and so 720 orders.
fn number_of(followers: &[NodeId]) -> u16 {
    let Some((first, rest)) = followers.split_first() else { return 0 };
    let digit = rest.iter().filter(|node| *node < first).count();
    digit as u16 + followers.len() as u16 * number_of(rest)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn any_order_comes_back(ids in Just((1..=7).collect::<Vec<u64>>()).prop_shuffle(), len in 1..=7_usize, index in 0..PARTITIONS_MAX) {
            let nodes: Vec<_> = ids[..len].iter().copied().map(NodeId::new).collect();
            let (mut config, mut sorted) = (TopicConfig::default(), nodes.clone());
            store(&mut config, [(index, &nodes[..]), (PARTITIONS_MAX, &nodes[..])].into_iter());
            prop_assert!(config.metadata.len() <= 16 << 10);
            sorted[1..].sort();
            let mut arranged = sorted.clone();
            arrange(&config, index, &mut arranged[1..]);
            prop_assert_eq!(arranged, nodes);
            store(&mut config, [(index, &sorted[..])].into_iter());
            prop_assert!(config.metadata.is_empty());
        }
    }
}
