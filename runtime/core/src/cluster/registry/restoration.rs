//! Restoration: a group as a backup describes it, and where it goes in another cluster.
//!
//! Not here: what the registry does with it (`disasters`).

use std::collections::{BTreeMap, BTreeSet};

use super::layouts::{Layout, Rule};
use super::{OpenRestore, Placement, Registry};
use crate::cluster::cluster_version::{WITH_MACHINES, WITH_MOMENTS, WITH_RESTORE_SOURCE};
use crate::cluster::placement::{Assignment, Spread};
use crate::cluster::topic::{PartitionName, Topic, TopicId};
use crate::ids::{GroupId, NodeId, ReplicaId};

/// A group as a backup describes it. Every replica of a group of this name is retired, and a new one awaits the backup.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Restoration {
    /// The id that a new group gets, if that is free; else 0.
    pub(crate) group: GroupId,
    pub(crate) name: String,
    pub(crate) placement: Placement,
    /// Its `source` names the backup.
    pub(crate) layout: Layout,
    pub(crate) topic: Option<Topic>,
    /// Of the group that has the name, as the caller saw it; 0 if there is none.
    pub(crate) generation: u64,
    /// One of these receives the backup.
    pub(crate) running: BTreeSet<NodeId>,
    /// Whether a group that exists takes `placement` and `layout` too. From cluster version 13 on.
    pub(crate) is_placed_anew: bool,
    /// The epoch of another topic of the same name, which is deleted; else 0. Likewise.
    pub(crate) replaced_epoch: u64,
    /// Settings that its topic gets, whether that exists or not. Likewise.
    pub(crate) settings: BTreeMap<String, String>,
}

/// The members that a restore can use now.
#[derive(Debug, Clone, Default)]
pub struct RestoreNodes {
    /// Those that have joined and answer.
    pub running: BTreeSet<NodeId>,
    /// Those of them whose disks should get no further replica.
    pub full: BTreeSet<NodeId>,
}

impl Restoration {
    /// A group on every node. `source` tells its backup from others.
    pub fn new(group: GroupId, name: String, source: u64) -> Self {
        Self {
            group,
            name,
            placement: Placement::Everywhere,
            layout: Layout { source, ..Layout::default() },
            topic: None,
            generation: 0,
            running: BTreeSet::new(),
            is_placed_anew: false,
            replaced_epoch: 0,
            settings: BTreeMap::new(),
        }
    }

    /// A partition without nodes so far.
    pub fn of_partition(topic: &Topic, index: u32, source: u64) -> Self {
        Self {
            placement: Placement::Nodes(BTreeSet::new()),
            layout: Layout { rule: Rule::Topic, source, ..Layout::default() },
            topic: Some(topic.clone()),
            ..Self::new(GroupId::new(0), topic.group_name(index), source)
        }
    }

    /// With the placement, the topic and the required version that the group had in `registry`.
    #[must_use]
    pub fn as_in(mut self, registry: &Registry) -> Self {
        self.layout.required_version = registry.required_version(self.group);
        let topic = registry.partition_of(self.group).map(|(topic, _)| topic.clone());
        let group = self.group;
        Self { topic, ..self.placed_as(registry, group) }
    }

    /// Whether the backup was taken in the cluster that it is restored to. By default it was not.
    #[must_use]
    pub fn in_same_cluster(mut self, is_same: bool) -> Self {
        self.layout.is_own_source = is_same;
        self
    }

    fn placed_as(self, registry: &Registry, group: GroupId) -> Self {
        let Some(record) = registry.groups.get(&group) else { return self };
        let (source, none) = (self.layout.source, ReplicaId::new(0));
        let layout = Layout {
            source,
            is_own_source: self.layout.is_own_source,
            seed: none,
            first_new_learner: none,
            open_restore: None,
            is_disputed: false,
            required_version: self.layout.required_version,
            ..registry.layout(group)
        };
        Self { placement: record.placement.clone(), layout, ..self }
    }

    /// Under another name and id. A partition leaves its topic, and keeps its spread.
    #[must_use]
    pub fn renamed(mut self, name: String) -> Self {
        if let Some(topic) = self.topic.take().filter(|_| self.layout.rule == Rule::Topic) {
            self.layout.rule = Rule::Own(Box::new(topic.config.spread));
        }
        Self { group: GroupId::new(0), name, ..self }
    }

    /// As a partition of a topic with another name. Its id follows from the old id and that name, so a repetition finds it.
    #[must_use]
    pub fn in_topic(mut self, name: &str) -> Self {
        if let (Some(index), Some(topic)) = (self.index(), &mut self.topic) {
            let hash =
                name.bytes().fold(1, |hash, byte| crate::split_mix::mix(hash ^ u64::from(byte)));
            topic.id = TopicId::new(topic.id.get().wrapping_add(hash.into()));
            topic.name = name.to_owned();
            (self.group, self.name) = (GroupId::new(0), topic.group_name(index));
            self.layout.is_own_source = false;
        }
        self
    }

    /// Its topic gets these settings too.
    #[must_use]
    pub fn with_settings(self, settings: BTreeMap<String, String>) -> Self {
        Self { settings, ..self }
    }

    /// The group's name.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// `TOPIC/INDEX` for a partition, else its name.
    pub fn title(&self) -> String {
        let partition = self.topic.as_ref().zip(self.index());
        partition.map_or_else(|| self.name.clone(), |(topic, at)| format!("{}/{at}", topic.name))
    }

    /// Its topic, if it is a partition.
    pub fn topic(&self) -> Option<&Topic> {
        self.topic.as_ref()
    }

    /// The kind of its topic; empty without one.
    pub fn kind(&self) -> &str {
        self.topic.as_ref().map_or("", |topic| &topic.kind)
    }

    /// Its index, if it is a partition.
    pub fn index(&self) -> Option<u32> {
        PartitionName::parse(&self.name).map(|it| it.index)
    }

    /// The number that tells its backup from others.
    pub fn source(&self) -> u64 {
        self.layout.source
    }

    /// Another topic that has its topic's name in `registry`.
    pub fn other_topic<'r>(&self, registry: &'r Registry) -> Option<&'r Topic> {
        let own = self.topic.as_ref()?;
        registry.topic(&own.name).filter(|other| other.id != own.id)
    }

    /// The same, deleting [that topic](Self::other_topic) if the cluster version allows it.
    #[must_use]
    pub fn replacing_topic(self, registry: &Registry) -> Self {
        let other = self.other_topic(registry).filter(|_| registry.version() >= WITH_MOMENTS);
        Self { replaced_epoch: other.map_or(0, Topic::epoch), ..self }
    }

    /// A member that is to get a voter and does not run, if the group would have one voter without it. For what is
    /// [fitted](Self::fitted).
    pub fn awaits(&self, registry: &Registry) -> Option<NodeId> {
        let (up, down) = self.voters(registry);
        // Earlier releases add voters two at a time until all are there.
        let needed = if registry.version() >= WITH_MOMENTS { 2 } else { 3 };
        down.first().copied().filter(|_| up.len() < needed)
    }

    /// The members that are to get a voter: those that run, and the others.
    fn voters(&self, registry: &Registry) -> (Vec<NodeId>, Vec<NodeId>) {
        let votes = |node: &NodeId| match &self.placement {
            _ if self.layout.learners.contains(node) => false,
            Placement::Nodes(nodes) => nodes.contains(node),
            Placement::Everywhere => true,
        };
        registry.joined_members().filter(votes).partition(|it| self.running.contains(it))
    }

    /// With this note, if the cluster version allows it. Call it after [`Self::fitted`].
    #[must_use]
    pub fn noting(mut self, open: OpenRestore) -> Self {
        self.layout.open_restore = self.is_placed_anew.then(|| Box::new(open));
        self
    }

    /// Whether it has no node. For what is fitted.
    pub fn is_nowhere(&self) -> bool {
        matches!(&self.placement, Placement::Nodes(nodes) if nodes.is_subset(&self.layout.learners))
    }

    /// Its topic, if that is new to `registry` and asks for more voters than there are nodes.
    pub fn oversized_topic(&self, registry: &Registry) -> Option<&Topic> {
        let nodes = registry.nodes.values().filter(|it| it.is_member()).count();
        let topic = self.topic.as_ref().filter(|it| registry.topic_by_id(it.id).is_none());
        topic.filter(|it| usize::from(it.config.spread.voters) > nodes)
    }

    /// For `registry` as it is now. A group on named nodes keeps those that are members, and any other those that run. `refill`
    /// adds to them, for a topic's id and a spread.
    #[must_use]
    pub fn fitted(
        mut self,
        registry: &Registry,
        nodes: &RestoreNodes,
        refill: impl FnOnce((u128, &Spread), Assignment) -> Assignment,
    ) -> Self {
        let existing = registry.group_named(&self.name);
        let is_newest = registry.version() >= WITH_MOMENTS;
        if !is_newest {
            self.settings.clear();
        }
        if registry.version() < WITH_MACHINES {
            self.layout.required_version = 0;
        }
        self.layout.is_own_source &=
            self.has_lasted(registry) && registry.version() >= WITH_RESTORE_SOURCE;
        self.fit_topic(registry);
        match existing {
            Some(group) => self = self.placed_as(registry, group),
            None if self.placement == Placement::Everywhere => self.layout.learners.clear(),
            None => {}
        }
        if existing.is_none() || is_newest {
            let stays = |node: &NodeId, is_named| match is_named {
                true => existing.is_some() || registry.joined_members().any(|it| it == *node),
                false => {
                    nodes.running.contains(node)
                        && (existing.is_some() || !nodes.full.contains(node))
                }
            };
            let unfit = registry.nodes_unfit_to_restore(&self);
            if self.placement == Placement::Everywhere && !unfit.is_empty() {
                let members = BTreeSet::from_iter(registry.joined_members());
                self.placement = Placement::Nodes(&members - &registry.nodes_without(""));
            }
            self.replace_nodes(
                |node, is_named| stays(node, is_named) && !unfit.contains(node),
                refill,
            );
        }
        if !is_newest {
            self.layout.voters_asked = 0;
        }
        Self {
            is_placed_anew: is_newest,
            generation: existing.map_or(0, |it| registry.groups[&it].generation),
            running: nodes.running.clone(),
            ..self
        }
    }

    /// Whether its group was not deleted since the backup. A partition lasts as long as its topic, even if it is lost.
    fn has_lasted(&self, registry: &Registry) -> bool {
        match &self.topic {
            Some(saved) => {
                registry.topic_by_id(saved.id).is_some_and(|it| it.restored_at == saved.restored_at)
            }
            // A cluster gives no id twice.
            None => registry.group_named(&self.name) == Some(self.group),
        }
    }

    /// A topic that exists keeps its configuration. A new one keeps its number of voters, but takes writes on a single node.
    fn fit_topic(&mut self, registry: &Registry) {
        let voters =
            self.topic.as_ref().and_then(|it| Some(registry.voters_of(it, it.config.voters_max?)));
        let Some(Topic { id, config, .. }) = &mut self.topic else { return };
        if let Some(known) = registry.topic_by_id(*id) {
            // The restore of one partition must not shorten a time limit of the others.
            let number = |text: &String| text.parse::<u64>().ok();
            self.settings.retain(|key, new| {
                known
                    .config
                    .settings
                    .get(key)
                    .and_then(number)
                    .zip(number(new))
                    .is_none_or(|(old, new)| old < new)
            });
            return config.clone_from(&known.config);
        }
        config.settings.extend(self.settings.clone());
        config.restrict_to(registry.version());
        if let Some(voters) = voters.filter(|_| config.voters_max.is_some()) {
            config.resize(voters);
        }
        if config.spread.voters > 1
            && registry.nodes.values().filter(|it| it.is_member()).count() == 1
        {
            config.min_in_sync.get_or_insert(1);
        }
    }

    fn replace_nodes(
        &mut self,
        stays: impl Fn(&NodeId, bool) -> bool,
        refill: impl FnOnce((u128, &Spread), Assignment) -> Assignment,
    ) {
        let (Placement::Nodes(nodes), layout) = (&mut self.placement, &mut self.layout) else {
            return;
        };
        let is_named = layout.rule == Rule::Pinned;
        let kept = BTreeSet::from_iter(nodes.iter().copied().filter(|node| stays(node, is_named)));
        let spread = match (&layout.rule, &self.topic) {
            (Rule::Own(spread), _) => (**spread).clone(),
            (Rule::Topic, Some(topic)) => topic.config.spread.clone(),
            _ => Spread::voters(layout.voters_asked.max(nodes.len() as u8)),
        };
        if kept == *nodes && kept.len() >= spread.replicas() {
            return;
        }
        let (voters, learners) = (&kept - &layout.learners, &kept & &layout.learners);
        let topic = self.topic.as_ref().map_or(0, |topic| topic.id.get());
        let new = refill((topic, &spread), Assignment { voters, learners, leader: layout.leader });
        *nodes = new.nodes();
        layout.voters_asked =
            if is_named && nodes.len() < spread.replicas() { spread.voters } else { 0 };
        layout.is_leader_pinned &= new.leader.is_some();
        (layout.learners, layout.leader) = (new.learners, new.leader);
    }
}
