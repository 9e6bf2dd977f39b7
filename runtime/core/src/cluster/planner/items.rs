//! Items: the replicas or leaders that balancing may take from each node.

use std::collections::VecDeque;

use super::layout::{Layout, Resource};
use crate::split_mix::mix;

/// How many items after the first possible one are compared with it.
const WINDOW_LEN: usize = 32;

/// By node, the large ones first. Those of similar size are shuffled by a hash, so that a window has items of many topics.
pub struct Items(pub Vec<VecDeque<Item>>);

#[derive(Clone, Copy)]
pub struct Item {
    pub group: usize,
    pub topic: usize,
    pub size: u64,
    /// Whether the plan already has a move for its group.
    pub is_moved: bool,
    /// A filter of the nodes that it may go to, which saves most visits to its group.
    pub targets: u64,
}

impl Items {
    pub fn new(layout: &Layout<'_>, resource: Resource, groups: &[usize], size_min: i128) -> Self {
        let mut lists = vec![VecDeque::new(); layout.nodes.len()];
        for &index in groups {
            let group = &layout.groups[index];
            let (size, is_moved) = (layout.size(resource, group), group.reason.is_some());
            let holds = |&node: &usize| match resource {
                Resource::Replicas => group.rule.is_some(),
                Resource::Leaders => group.leader == Some(node),
            };
            let targets = match resource {
                Resource::Replicas => u64::MAX,
                Resource::Leaders => group.members.iter().fold(0, |bits, node| bits | bit(node)),
            };
            let is_free = |&node: &usize| i128::from(size) >= size_min && !group.is_pinned_to(node);
            for node in group.members.iter().filter(holds).filter(is_free) {
                let (list, hash) = (&mut lists[node], mix(mix(index as u64) ^ node as u64));
                list.push_back(Item { group: index, topic: group.topic, size, is_moved, targets });
                list.swap(list.len() - 1, (hash % list.len() as u64) as usize);
            }
        }
        for list in &mut lists {
            list.make_contiguous().sort_by_key(|item| item.size.leading_zeros());
        }
        Self(lists)
    }

    /// Removes an item. Unless the order by size matters, the next search begins after it.
    pub fn take(&mut self, node: usize, position: usize) -> Option<Item> {
        let list = &mut self.0[node];
        if list.front()?.size.ilog2() != list.back()?.size.ilog2() {
            return list.remove(position);
        }
        list.rotate_left(position);
        list.pop_front()
    }

    /// The position of an item with a high `score` that can move between `pair`.
    pub fn best<S: Ord>(
        &self,
        layout: &Layout<'_>,
        resource: Resource,
        pair: [usize; 2],
        score: impl Fn(&Item) -> Option<S>,
    ) -> Option<usize> {
        let (mut best, mut highest, mut end) = (None, None, usize::MAX);
        for (position, item) in self.0[pair[0]].iter().enumerate() {
            if position > end {
                break;
            }
            if item.targets & bit(pair[1]) == 0 {
                continue;
            }
            let score = score(item);
            if score > highest && layout.can_shift(resource, item.group, pair) {
                (best, highest, end) = (Some(position), score, end.min(position + WINDOW_LEN));
            }
        }
        best
    }
}

impl Item {
    /// Positive if its move makes its topic more even.
    pub fn topic_gain(&self, layout: &Layout<'_>, resource: Resource, pair: [usize; 2]) -> i128 {
        let count = |node| layout.topic_count(resource, self.topic, node);
        layout.totals[resource as usize].gain_at(pair, [count(pair[0]), count(pair[1])], 1)
    }
}

fn bit(node: usize) -> u64 {
    1 << (node % 64)
}
