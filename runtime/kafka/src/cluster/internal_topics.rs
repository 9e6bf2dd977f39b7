//! The internal topics: created on first use, with a voter on each node, up to five.

use std::time::Duration;

use polyraft::{GroupHandle, MetadataError, Topic, TopicSpec};
use tokio::time::{sleep, timeout};

use super::{
    CLUSTER_KIND, CLUSTER_TOPIC, CLUSTER_VERSION, Cluster, GROUPS_KIND, Shared, TRANSACTIONS_KIND,
    TRANSACTIONS_PARTITIONS, Unavailable,
};

/// Longest that a caller waits for an internal topic.
pub(super) const READY_MAX: Duration = Duration::from_secs(10);
/// Longest that the first client waits for the addresses of the other nodes.
const ADDRESSES_MAX: Duration = Duration::from_secs(2);
/// Between two looks at the cluster version, or for a topic.
const REGISTRY_POLL: Duration = Duration::from_millis(50);

/// Five nodes then survive the loss of two.
const VOTERS_MAX: u8 = 5;
/// A write needs a majority in any case. A higher minimum would only stop all consumer groups after a recovery to one node.
const MIN_IN_SYNC: u8 = 1;
/// The cluster version from which the registry gives a topic more voters as the cluster grows.
const WITH_VOTERS_MAX: u32 = 13;

struct Internal {
    name: &'static str,
    kind: &'static str,
    partitions: u32,
}

const SHARED: Internal = Internal { name: CLUSTER_TOPIC, kind: CLUSTER_KIND, partitions: 1 };
const GROUPS: Internal = Internal { name: "__consumer_offsets", kind: GROUPS_KIND, partitions: 16 };
const TRANSACTIONS: Internal = Internal {
    name: "__transaction_state",
    kind: TRANSACTIONS_KIND,
    partitions: TRANSACTIONS_PARTITIONS,
};

/// Their names.
pub(crate) const INTERNAL_TOPICS: [&str; 3] = [SHARED.name, GROUPS.name, TRANSACTIONS.name];

impl Unavailable {
    /// The brokers and users were not read in time.
    pub(super) fn unread() -> Self {
        Self(format!("no replica of the topic {} answers", SHARED.name))
    }
}

impl Cluster {
    /// Waits until every node has this service, and this one has read the brokers and the users.
    ///
    /// # Errors
    /// That takes more than ten seconds, their topic is lost, or the node was removed.
    pub async fn ready(&self) -> Result<(), Unavailable> {
        if self.node.is_removed() {
            return Err(Unavailable("it was removed from the cluster".into()));
        }
        if self.shared.borrow().is_read {
            return Ok(());
        }
        if self.node.fitness().is_cut_off_from(polyraft::REGISTRY_GROUP) {
            return Err(Unavailable("it is cut off from its cluster".into()));
        }
        self.ensure(&SHARED).await?;
        self.check_not_lost()?;
        let mut shared = self.shared.subscribe();
        if timeout(READY_MAX, shared.wait_for(|it| it.is_read)).await.is_err() {
            return Err(Unavailable::unread());
        }
        let live = self.live_nodes();
        let has_all = |it: &Shared| live.iter().all(|node| it.brokers.contains_key(&node.get()));
        let _ = timeout(ADDRESSES_MAX, shared.wait_for(has_all)).await;
        Ok(())
    }

    /// Waits until this node has read the shared state. Unlike [`Self::ready`] it creates nothing.
    pub async fn in_use(&self) {
        let _ = self.shared.subscribe().wait_for(|it| it.is_read).await;
    }

    /// The topic whose partitions coordinate consumer groups.
    ///
    /// # Errors
    /// It does not exist, and cannot be created now.
    pub async fn groups_topic(&self) -> Result<Topic, Unavailable> {
        self.ensure(&GROUPS).await
    }

    /// The same, if this node has read of it.
    pub fn existing_groups_topic(&self) -> Option<Topic> {
        self.existing(&GROUPS)
    }

    /// The topic whose partitions coordinate transactions. The cluster must have their version.
    ///
    /// # Errors
    /// It does not exist, and cannot be created now.
    pub async fn transactions_topic(&self) -> Result<Topic, Unavailable> {
        self.ensure(&TRANSACTIONS).await
    }

    /// The same, if this node has read of it.
    pub fn existing_transactions_topic(&self) -> Option<Topic> {
        self.existing(&TRANSACTIONS)
    }

    pub(super) async fn shared_group(&self) -> Result<GroupHandle, Unavailable> {
        let group = self.node.partition(&self.ensure(&SHARED).await?, 0);
        group.ok_or_else(|| Unavailable(format!("the topic {} has not started", SHARED.name)))
    }

    pub(super) fn has_shared_topic(&self) -> bool {
        self.existing(&SHARED).is_some()
    }

    /// Fails if a recovery or a removal has given up the last replica of the brokers and users.
    pub(super) fn check_not_lost(&self) -> Result<(), Unavailable> {
        let (name, registry) = (SHARED.name, self.node.metadata());
        match self.existing(&SHARED).is_some_and(|topic| registry.partition(&topic, 0).is_none()) {
            true => Err(Unavailable(format!(
                "the topic {name} is lost; restore it from a backup, or use `polyraft cluster recreate`"
            ))),
            false => Ok(()),
        }
    }

    pub(super) fn existing_shared_group(&self) -> Option<GroupHandle> {
        self.node.partition(&self.existing(&SHARED)?, 0)
    }

    /// Gives the internal topics more voters, or has the registry do so from now on.
    pub(super) async fn grow(&self) -> Result<(), MetadataError> {
        for topic in
            [&SHARED, &GROUPS, &TRANSACTIONS].into_iter().filter_map(|it| self.existing(it))
        {
            let mut config = topic.config().clone();
            if self.node.metadata().version() >= WITH_VOTERS_MAX {
                config.voters_max.get_or_insert(config.spread.voters.max(VOTERS_MAX));
            } else {
                config.spread.voters = config.spread.voters.max(self.default_voters());
            }
            config.min_in_sync.get_or_insert(MIN_IN_SYNC);
            if config != *topic.config() {
                self.node.alter_topic(topic.id(), topic.epoch(), config).await?;
            }
        }
        Ok(())
    }

    fn existing(&self, internal: &Internal) -> Option<Topic> {
        self.node.metadata().topic(internal.name).filter(|it| it.kind() == internal.kind).cloned()
    }

    async fn ensure(&self, internal: &Internal) -> Result<Topic, Unavailable> {
        if let Some(topic) = self.existing(internal) {
            return Ok(topic);
        }
        // After a restart the topic exists, and this node reads of it while a question to the registry is still unanswered.
        let found = async {
            tokio::select! {
                biased;
                created = self.create(internal) => created,
                topic = self.await_metadata(|| self.existing(internal)) => Ok(topic),
            }
        };
        timeout(READY_MAX, found).await.unwrap_or_else(|_| {
            Err(Unavailable(match self.node.cluster_version() {
                CLUSTER_VERSION.. => "no quorum of the registry has answered".to_owned(),
                version => {
                    format!("it needs cluster version {CLUSTER_VERSION}; the cluster has {version}")
                }
            }))
        })
    }

    async fn create(&self, internal: &Internal) -> Result<Topic, Unavailable> {
        let _alone = self.creating.lock().await;
        while self.existing(internal).is_none() {
            let registry = self.node.read_metadata().await.map_err(Unavailable::of)?;
            if registry.version() < CLUSTER_VERSION {
                sleep(REGISTRY_POLL).await;
                continue;
            }
            if registry.topic(internal.name).is_some() {
                break;
            }
            let spec = TopicSpec::new(internal.name, internal.kind).partitions(internal.partitions);
            // A committed offset must not be beyond the end of its restored partition.
            let spec = spec
                .setting(polyraft::backup::FIRST_SETTING, "true")
                .voters_max(VOTERS_MAX)
                .min_in_sync(MIN_IN_SYNC);
            match self.node.create_topic(spec.voters(self.default_voters())).await {
                Ok(_) | Err(MetadataError::TopicExists(_)) => {}
                Err(error) => return Err(Unavailable::of(error)),
            }
        }
        let taken =
            || Unavailable(format!("a topic of another kind has the name {}", internal.name));
        self.existing(internal).ok_or_else(taken)
    }
}
