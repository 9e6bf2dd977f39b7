//! Topics: sets of partitions that are created, changed and read by one call on any node.

use std::sync::Arc;

use polyraft_actors::control::metadata_calls;
use polyraft_core::cluster::cluster_version::WITH_DATED_IDS;
use polyraft_core::cluster::registry::{
    Command, MetadataError, Registry, RegistryError, TopicDraft,
};
use polyraft_core::cluster::topic::{
    BATCH_PARTITIONS_MAX, PartitionSpec, Topic, TopicConfig, TopicId, TopicSpec,
};

use crate::group_handle::GroupHandle;
use crate::metadata_watch::MetadataWatch;
use crate::node::Node;

/// Elections never reach this term. A restore or a recovery goes on at the clock's milliseconds, which are beyond it.
const JUMPED_TERM_MIN: u64 = 1 << 30;

impl Node {
    /// Creates a topic, and places its partitions. [`Node::partition`] has handles for them at once, whose first calls wait
    /// until the replicas have started.
    ///
    /// # Errors
    /// See [`MetadataError`]. The call retries by itself for up to 30 s, and takes effect at most once. The first change of a
    /// cluster needs every configured node.
    ///
    /// # Cancellation
    /// Dropping the future is safe; the change may be made all the same.
    ///
    /// # Examples
    /// ```
    /// # use polyraft::{Ack, TopicSpec};
    /// # async fn run(node: polyraft::Node) -> Result<(), Box<dyn std::error::Error>> {
    /// let topic = node.create_topic(TopicSpec::new("orders", "log").partitions(12).voters(3)).await?;
    /// let topic = node.add_partitions(topic.id(), topic.epoch(), 12..24).await?;
    /// let partition = node.partition(&topic, 3).ok_or("no such partition")?;
    /// partition.with_ack(Ack::AllInSync).propose("order 1").await?;
    /// node.delete_topic(topic.id(), topic.epoch()).await?;
    /// # Ok(()) }
    /// ```
    pub async fn create_topic(&self, spec: TopicSpec) -> Result<Topic, MetadataError> {
        Ok(self.create_topics([spec]).await?.remove(0))
    }

    /// Creates all of these topics, or none: up to 10,000 partitions and 4 MiB together. Returns them in the same order.
    ///
    /// # Errors
    /// As for [`Node::create_topic`].
    ///
    /// # Cancellation
    /// As for [`Node::create_topic`].
    ///
    /// # Examples
    /// See [`Node::create_topic`].
    pub async fn create_topics(
        &self,
        specs: impl IntoIterator<Item = TopicSpec>,
    ) -> Result<Vec<Topic>, MetadataError> {
        let now_s = u32::try_from(self.fitness().time_ms() / 1_000).ok();
        let now_s = now_s.filter(|_| self.cluster_version() >= WITH_DATED_IDS);
        let id = || {
            let id = TopicId::new(u128::from(self.random()) << 64 | u128::from(self.random()));
            now_s.map_or(id, |now_s| id.dated(now_s))
        };
        let drafts = TopicDraft::create(
            specs.into_iter().take(BATCH_PARTITIONS_MAX + 1).collect(),
            self.random(),
            id,
        )?;
        self.put_topics(|registry| {
            Ok(drafts.iter().map(|it| it.clone().following(registry)).collect())
        })
        .await
    }

    /// Adds all of these partitions to a topic that has this epoch, or none. Their indexes, up to 10,000, must continue the
    /// topic's.
    ///
    /// # Errors
    /// As for [`Node::create_topic`].
    ///
    /// # Cancellation
    /// As for [`Node::create_topic`].
    ///
    /// # Examples
    /// See [`Node::create_topic`].
    pub async fn add_partitions<P: Into<PartitionSpec>>(
        &self,
        topic: TopicId,
        epoch: u64,
        partitions: impl IntoIterator<Item = P>,
    ) -> Result<Topic, MetadataError> {
        let added: Vec<PartitionSpec> = {
            let partitions = partitions.into_iter();
            let (count, _) = partitions.size_hint();
            if count > BATCH_PARTITIONS_MAX {
                return Err(MetadataError::PartitionCount(count));
            }
            partitions.take(BATCH_PARTITIONS_MAX + 1).map(Into::into).collect()
        };
        let grow = |registry: &Registry| {
            Ok(vec![TopicDraft::grow(
                registry.topic_at(topic, epoch)?,
                added.clone(),
                self.random(),
            )?])
        };
        Ok(self.put_topics(grow).await?.remove(0))
    }

    /// Replaces the configuration of a topic that has this epoch. The balancer then brings the partitions to a new spread. A
    /// new minimum counts on this node at once, and on others when they have read it. An identical configuration changes
    /// nothing, and keeps the epoch. [`KEY_PARTITIONS_SETTING`](crate::KEY_PARTITIONS_SETTING) must stay as it is.
    ///
    /// # Errors
    /// As for [`Node::create_topic`].
    ///
    /// # Cancellation
    /// As for [`Node::create_topic`].
    ///
    /// # Examples
    /// ```
    /// # use polyraft::MetadataError;
    /// # async fn run(node: polyraft::Node) -> Result<(), Box<dyn std::error::Error>> {
    /// let metadata = node.read_metadata().await?;
    /// let topic = metadata.topic("orders").ok_or("no such topic")?;
    /// let mut config = topic.config().clone();
    /// config.spread.voters = 5;
    /// match node.alter_topic(topic.id(), topic.epoch(), config).await {
    ///     Err(MetadataError::StaleEpoch { .. }) => println!("somebody else was first; read it again"),
    ///     altered => println!("now at epoch {}", altered?.epoch()),
    /// }
    /// # Ok(()) }
    /// ```
    pub async fn alter_topic(
        &self,
        topic: TopicId,
        epoch: u64,
        config: TopicConfig,
    ) -> Result<Topic, MetadataError> {
        // An epoch has one configuration, so even an old copy can show that this one differs.
        if !self.metadata().topic_at(topic, epoch).is_ok_and(|it| *it.config() != config) {
            let current = self.read_metadata().await?.topic_at(topic, epoch)?.clone();
            if *current.config() == config {
                return Ok(current);
            }
        }
        let alter = |registry: &Registry| {
            Ok(vec![TopicDraft::checked_alter(
                registry.topic_at(topic, epoch)?,
                config.clone(),
                self.random(),
            )?])
        };
        Ok(self.put_topics(alter).await?.remove(0))
    }

    /// **Deletes a topic** that has this epoch, with the data of all its partitions. Its name is free at once.
    ///
    /// # Errors
    /// As for [`Node::create_topic`].
    ///
    /// # Cancellation
    /// As for [`Node::create_topic`].
    ///
    /// # Examples
    /// See [`Node::create_topic`].
    pub async fn delete_topic(&self, topic: TopicId, epoch: u64) -> Result<(), MetadataError> {
        let delete = |registry: &Registry| {
            let has_jumped = |group| {
                registry.restored_from(group).0 != 0
                    || self.leadership(group).is_some_and(|led| led.term.get() >= JUMPED_TERM_MIN)
            };
            let found = registry.topic_at(topic, epoch)?;
            let mut groups = (0..found.partitions()).filter_map(|it| registry.partition(found, it));
            Ok(match groups.any(has_jumped) {
                true => Command::DeleteRestoredTopic(topic, epoch),
                false => Command::DeleteTopic(topic, epoch),
            })
        };
        metadata_calls::commit_unplanned(self.parts(), delete).await.map(drop)
    }

    /// A handle for a partition, wherever its replicas are. Its proposals obey the topic's current minimum of replicas in
    /// sync. `None` if the partition does not exist, or this node has not read of it yet: see [`Node::read_metadata`].
    ///
    /// # Examples
    /// See [`Node::create_topic`].
    pub fn partition(&self, topic: &Topic, index: u32) -> Option<GroupHandle> {
        self.metadata().topic_by_id(topic.id())?;
        self.group(&topic.group_name(index))
    }

    /// The cluster's topics, groups and nodes as this node has read them last: usually less than a second ago. It shows
    /// the topics that were changed through this node, and never goes back. Empty, with revision 0, until the node has read a
    /// registry. Asks nobody.
    ///
    /// # Examples
    /// See [`Node::watch_metadata`].
    pub fn metadata(&self) -> Arc<Registry> {
        self.parts().registry_view().newest().unwrap_or_default()
    }

    /// The same with every change that any node has acknowledged before the call.
    ///
    /// # Errors
    /// The registry does not answer within 30 s. A cluster without one bootstraps it first, which needs every configured node.
    ///
    /// # Cancellation
    /// Dropping the future is safe.
    ///
    /// # Examples
    /// See [`Node::alter_topic`].
    pub async fn read_metadata(&self) -> Result<Arc<Registry>, RegistryError> {
        metadata_calls::read(self.parts()).await
    }

    /// Follows every revision of the metadata after `revision`, in order.
    ///
    /// # Examples
    /// ```
    /// # use polyraft::MetadataEvent;
    /// # async fn run(node: polyraft::Node) -> Result<(), Box<dyn std::error::Error>> {
    /// let mut watch = node.watch_metadata(node.metadata().revision());
    /// loop {
    ///     match watch.next().await? {
    ///         MetadataEvent::Changed(change) => change.topics().for_each(|(id, topic)| println!("{id}: {topic:?}")),
    ///         MetadataEvent::Reset(metadata) => println!("now {} topics", metadata.topics().count()),
    ///         _ => {}
    ///     }
    /// }
    /// # }
    /// ```
    pub fn watch_metadata(&self, revision: u64) -> MetadataWatch {
        MetadataWatch::new(self.parts(), revision)
    }

    fn random(&self) -> u64 {
        self.parts().entropy.next_u64()
    }

    async fn put_topics(
        &self,
        drafts: impl Fn(&Registry) -> Result<Vec<TopicDraft>, MetadataError>,
    ) -> Result<Vec<Topic>, MetadataError> {
        let place = |registry: &Registry| {
            let cluster = metadata_calls::cluster(self.parts(), registry);
            registry.place_drafts(&drafts(registry)?, &cluster).map(Command::PutTopics)
        };
        let (Command::PutTopics(updates), accepted) =
            metadata_calls::commit(self.parts(), place).await?
        else {
            unreachable!("the command comes back as it was made");
        };
        Ok(updates.iter().map(|update| update.accepted(accepted.revision)).collect())
    }
}
