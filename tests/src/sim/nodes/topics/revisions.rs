//! Every revision of the registry. All its replicas, each node's view and each node's watch must agree on each.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use polyraft::{
    MetadataEvent, MetadataWatch, Node, NodeId, PartitionName, REGISTRY_GROUP, Registry,
};

use crate::harness::memory_node::MemoryNode;
use crate::sim::nodes::members::registry_of;

#[derive(Default)]
pub(super) struct Revisions {
    /// It has gaps where every watch was reset.
    pub all: BTreeMap<u64, Registry>,
    /// Each with the copy that its events have built.
    watches: BTreeMap<NodeId, (MetadataWatch, Registry)>,
    /// The rows on disk, by applied index.
    rows: BTreeMap<u64, Vec<(Bytes, Bytes)>>,
    moves: usize,
}

impl Revisions {
    pub fn newest(&self) -> &Registry {
        self.all.values().next_back().expect("a node has read the registry")
    }

    /// How many moves the balancer has begun.
    pub fn moves(&self) -> usize {
        self.moves
    }

    /// Watches a node that has started, from where its earlier incarnation was.
    pub fn resume(&mut self, node: &Node) {
        let copy = self.watches.remove(&node.id()).map(|(_, copy)| copy).unwrap_or_default();
        self.watches.insert(node.id(), (node.watch_metadata(copy.revision()), copy));
    }

    /// Takes the events that a node has.
    pub async fn follow(&mut self, node: &MemoryNode) {
        let (id, view) = (node.id, node.api.metadata());
        if view.revision() <= self.watches[&id].1.revision() {
            return;
        }
        while let Some((watch, copy)) =
            self.watches.get_mut(&id).filter(|(_, copy)| copy.revision() < view.revision())
        {
            match watch.next().await.expect("the node has a later revision") {
                MetadataEvent::Changed(change) => {
                    assert!(copy.update(&change), "n{id} skips to {change:?}")
                }
                MetadataEvent::Reset(whole) => *copy = Registry::clone(&whole),
                other => panic!("an unknown event: {other:?}"),
            }
            let copy = copy.clone();
            self.note(id, &copy);
        }
        self.note(id, &view);
        self.compare_rows(node);
        if let Some(applied) = registry_of(node, 0).await {
            self.note(id, &applied);
            check_topics(&applied);
        }
    }

    fn note(&mut self, node: NodeId, registry: &Registry) {
        let revision = registry.revision();
        if let Some(known) = self.all.get(&revision) {
            return assert_eq!(known, registry, "a watch differs from a registry, on n{node}");
        }
        if let Some(before) = self.all.get(&(revision - 1)) {
            let begun = registry
                .balancing()
                .filter(|group| before.balancing().all(|it| it != *group))
                .count();
            assert!(begun == 0 || !before.is_balancing_paused(), "a move begins in a pause");
            self.moves += begun;
        }
        self.all.insert(revision, registry.clone());
    }

    fn compare_rows(&mut self, node: &MemoryNode) {
        let state = node.parts.state.copies();
        if let (Ok((index, _)), Ok((rows, _))) =
            (state.applied(REGISTRY_GROUP), state.rows_after(REGISTRY_GROUP, &[], 1 << 20))
        {
            let known = self.rows.entry(index.get()).or_insert_with(|| rows.clone());
            assert_eq!(*known, rows, "the registry's rows at entry {index} differ on n{}", node.id);
        }
    }
}

/// Each topic has a name of its own, and exactly its partitions.
fn check_topics(registry: &Registry) {
    let mut names = BTreeSet::new();
    for record in registry.groups().values().filter(|it| !it.is_removed) {
        let Some(name) = PartitionName::parse(&record.name) else { continue };
        let topic = registry.topic_by_id(name.topic).expect("a partition has a topic");
        assert_eq!(registry.topic(topic.name()), Some(topic), "two topics share a name");
        assert!(names.insert(record.name.clone()), "partition {name} exists twice");
    }
    let due =
        registry.topics().flat_map(|it| (0..it.partitions()).map(|index| it.group_name(index)));
    assert_eq!(names, due.collect(), "topics and partitions differ");
}
