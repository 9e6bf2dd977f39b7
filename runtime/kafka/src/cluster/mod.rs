//! The cluster as Kafka's clients see it: brokers, leaders, topics and users.
//!
//! ```text
//! each node ─its address, a full disk→ topic __kafka_cluster ─followed→ each node's copy
//! ```
//!
//! The internal topics are created on first use, so a cluster that no client of Kafka's has called has none.
//! Promise: no topic is created before every node has this service.
//! Not here: requests.

mod follower;
mod internal_topics;
mod machine;
mod mismatches;
mod obstacles;
#[cfg(test)]
pub mod testing;
mod topic_key;
mod users;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use polyraft::{
    GroupHandle, Impairment, Node, NodeId, PartitionName, Registry, Response, Role, Term, TopicId,
    with_causes,
};
use polyraft_service::access::Access;
use tokio::sync::{Mutex, watch};

pub(crate) use self::internal_topics::INTERNAL_TOPICS;
use self::machine::{BrokerRow, Command, PRODUCER_IDS, SwapUser};
pub use self::machine::{ClusterMachine, ListenerRow};
pub use self::topic_key::TopicKey;
use self::users::ConfirmedUsers;
pub use self::users::Users;
use crate::security::FirstUser;
use crate::settings::KafkaSettings;
use crate::topic_settings::cluster_defaults::ClusterDefaults;
pub use crate::topic_settings::cluster_defaults::{CLUSTER_KIND, CLUSTER_TOPIC};

/// The kind of users' topics. Topics of other kinds are invisible to Kafka's clients.
pub const PARTITION_KIND: &str = "kafka";
/// The kind of the internal topic whose partitions coordinate consumer groups.
pub const GROUPS_KIND: &str = "kafka-groups";
/// The kind of the one whose partitions coordinate transactions.
pub const TRANSACTIONS_KIND: &str = "kafka-transactions";
/// Its partitions. Stored ids depend on it.
pub const TRANSACTIONS_PARTITIONS: u32 = 16;
/// The cluster version from which every node has transactions.
pub const WITH_TRANSACTIONS: u32 = 16;
/// The cluster version from which every node has this service.
pub const CLUSTER_VERSION: u32 = 10;
/// The one from which every node enforces ACLs, knows passwords of one mechanism, and stores further listeners.
pub const WITH_ACLS: u32 = 15;
/// Of a topic that is created without a number, once the cluster has as many nodes.
pub const DEFAULT_VOTERS: u8 = 3;

/// How long a request waits for a quorum before it uses this node's copy of the registry.
const CONFIRM_MAX: Duration = Duration::from_millis(500);
/// The same for a removal of records.
const REMOVAL_CONFIRM_MAX: Duration = Duration::from_secs(2);
/// Between two checks of this node's address.
const ADDRESS_POLL: Duration = Duration::from_secs(1);
/// For how long settings and members are described from that copy.
const REGISTRY_AGE_MAX: Duration = Duration::from_secs(10);

/// A node that listens for Kafka's clients.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Broker {
    /// The node's id.
    pub id: i32,
    pub host: String,
    pub port: i32,
    /// The node's label `rack`, or else `zone`.
    pub rack: Option<String>,
}

/// The cluster cannot do it now. A retry may help.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Unavailable(pub String);

impl Unavailable {
    fn of(error: impl std::error::Error) -> Self {
        Self(with_causes(&error))
    }
}

/// This node's copy of the shared state.
#[derive(Default)]
struct Shared {
    is_read: bool,
    brokers: BTreeMap<u64, BrokerRow>,
    users: Users,
    users_version: u64,
}

/// One node's view of the cluster.
pub struct Cluster {
    /// The runtime.
    pub node: Node,
    /// The defaults on a node without a listener.
    pub settings: KafkaSettings,
    /// The roles of the admin interface, and the audit log.
    pub access: Access,
    /// It is added if the cluster has never had a user.
    pub first_user: Option<FirstUser>,
    pub(crate) handovers: watch::Sender<Handovers>,
    own: watch::Sender<BrokerRow>,
    shared: watch::Sender<Shared>,
    confirmed_users: ConfirmedUsers,
    /// Held while an internal topic is created.
    creating: Mutex<()>,
    producer_ids: Mutex<Range<u64>>,
}

/// For each coordinator's partition, how often this node has become its leader while a transaction was open.
pub type Handovers = [u64; TRANSACTIONS_PARTITIONS as usize];

/// The leader epoch of a term of a topic's partition. It never falls.
///
/// It counts from the second of the topic's creation. Clients ignore an epoch below one that they know, also after a topic was
/// made again. A restore sets terms to the clock's milliseconds, which 31 bits cannot hold: from then on an epoch stands for 4,096
/// terms, and a restore raises it unless the one before is as recent. A topic that follows a restored one counts as restored at its creation.
pub fn leader_epoch(topic: TopicId, term: Term) -> i32 {
    const EXACT: u64 = 1 << 30;
    const YEAR_2026_S: u32 = 1_767_225_600;
    let created_s = topic.created_s().unwrap_or(0);
    let first = u64::from(created_s.saturating_sub(YEAR_2026_S));
    let epoch = match term.get() {
        term @ ..EXACT if topic.follows_restored() => {
            EXACT + ((1_000 * u64::from(created_s) + term) >> 12)
        }
        term @ ..EXACT => (first.min(EXACT - (1 << 24)) + term).min(EXACT),
        term => EXACT + (term >> 12),
    };
    i32::try_from(epoch).unwrap_or(i32::MAX)
}

impl Cluster {
    /// `advertised` is the host and port of this node's listener, if it has one. [`Self::run`] must be spawned.
    #[cfg(any(test, feature = "simulation"))]
    pub(crate) fn new(
        node: Node,
        settings: KafkaSettings,
        advertised: Option<(String, u16)>,
    ) -> Arc<Self> {
        Arc::new(Self::with_listeners(node, settings, advertised, Vec::new()))
    }

    /// The same with further listeners. Its public fields can still be set.
    pub(crate) fn with_listeners(
        node: Node,
        settings: KafkaSettings,
        advertised: Option<(String, u16)>,
        listeners: Vec<ListenerRow>,
    ) -> Self {
        let (host, port) = advertised.unwrap_or_default();
        let own = watch::Sender::new(BrokerRow {
            host,
            port: port.into(),
            is_full: false,
            sasl: settings.sasl,
            listeners,
        });
        let (access, first_user, shared, confirmed_users, creating, producer_ids) =
            Default::default();
        Self {
            node,
            settings,
            access,
            first_user,
            handovers: watch::Sender::default(),
            own,
            shared,
            confirmed_users,
            creating,
            producer_ids,
        }
    }

    /// Kafka's cluster id: the cluster's name.
    pub fn id(&self) -> String {
        self.node.cluster().to_owned()
    }

    /// The cluster version. A node may read it in the registry a moment before it has stored it.
    pub fn version(&self) -> u32 {
        self.node.cluster_version().max(self.node.metadata().version())
    }

    /// This broker's id.
    pub fn own_id(&self) -> i32 {
        self.node.id().get() as i32
    }

    /// The brokers that this node or one of its peers reaches, by id. A node that is cut off from most names all, or its clients
    /// would forget the others. Each has the address of the listener with this name, or of its first one.
    pub fn brokers(&self, listener: Option<&str>) -> Vec<Broker> {
        let (mut nodes, mut members) = (self.live_nodes(), self.members());
        // Those that a recovery has given up are known to be gone.
        let registry = self.node.metadata();
        members.retain(|node| registry.nodes().get(node).is_some_and(|it| it.data != 0));
        if 2 * nodes.len() <= members.len() {
            nodes.extend(members);
        }
        for impairment in self.node.fitness().impairments() {
            if let Impairment::BrokenLink { peer, .. } = impairment {
                nodes.insert(peer);
            }
        }
        nodes.into_iter().filter_map(|node| self.broker(node, listener)).collect()
    }

    /// The registry as a quorum confirms it, if that takes only a moment.
    pub async fn confirmed_registry(&self) -> Option<Arc<Registry>> {
        tokio::time::timeout(CONFIRM_MAX, self.node.read_metadata()).await.ok()?.ok()
    }

    /// Whether a quorum has confirmed this node's copy of the registry within the last 10 s.
    pub fn has_recent_registry(&self) -> bool {
        self.node.fitness().metadata_age().is_some_and(|age| age < REGISTRY_AGE_MAX)
    }

    /// Whether another node may know of leaders that this one does not.
    pub fn lacks_links(&self) -> bool {
        let impairments = self.node.fitness().impairments();
        impairments
            .iter()
            .any(|it| matches!(it, Impairment::CutOff | Impairment::BrokenLink { .. }))
    }

    /// The time for records, in milliseconds since the Unix epoch.
    pub fn now_ms(&self) -> u64 {
        self.node.fitness().time_ms()
    }

    /// The time that this node's log entries get: where two clocks differ and no majority decides, the earlier one.
    pub fn log_time_ms(&self) -> u64 {
        self.node.fitness().expiry_time_ms().unwrap_or_else(|| self.now_ms())
    }

    /// The time by which records and offsets expire; 0 while this node's clock cannot be checked.
    pub fn expiry_ms(&self) -> u64 {
        self.node.fitness().expiry_time_ms().unwrap_or(0)
    }

    /// The nodes of the cluster, live or not.
    pub fn members(&self) -> BTreeSet<NodeId> {
        let metadata = self.node.metadata();
        metadata.nodes().iter().filter(|(_, it)| it.is_member()).map(|(node, _)| *node).collect()
    }

    /// The broker on `node`, live or not, if it has such a listener.
    pub fn broker(&self, node: NodeId, listener: Option<&str>) -> Option<Broker> {
        let (host, port) = match node == self.node.id() {
            true => self.own.borrow().address(listener),
            false => self.shared.borrow().brokers.get(&node.get())?.address(listener),
        }?;
        let id = i32::try_from(node.get()).ok()?;
        Some(Broker { id, host, port: port as i32, rack: self.rack(node) })
    }

    fn rack(&self, node: NodeId) -> Option<String> {
        let metadata = self.node.metadata();
        let labels = metadata.labels(node)?;
        [&labels.rack, &labels.zone].into_iter().find(|label| !label.is_empty()).cloned()
    }

    fn live_nodes(&self) -> BTreeSet<NodeId> {
        let linked = self.node.links().into_iter().filter(|link| link.connected);
        // Both ends of a faulty link run, and clients may reach both.
        let ends = self.node.fitness().faulty_links().into_iter().flat_map(<[NodeId; 2]>::from);
        linked.map(|link| link.peer).chain(ends).chain([self.node.id()]).collect()
    }

    /// A partition's leader, and its leader epoch.
    pub fn leader(&self, group: &GroupHandle) -> Option<(NodeId, i32)> {
        let (status, reported) = (group.status(), group.leadership());
        let topic = PartitionName::parse(&status.name)?.topic;
        let is_newest = reported.as_ref().is_none_or(|led| led.term <= status.term);
        if group.is_here() && status.role == Role::Leader && is_newest {
            return Some((self.node.id(), leader_epoch(topic, status.term)));
        }
        let reported = reported.map(|led| (led.leader, led.term));
        let (leader, term) =
            reported.or_else(|| self.node.fitness().leader_by_detour(group.id()))?;
        Some((leader, leader_epoch(topic, term)))
    }

    /// Partitions of a topic that is created without a number.
    pub fn default_partitions(&self, registry: &Registry) -> u32 {
        ClusterDefaults::of(registry).partitions().unwrap_or(self.settings.default_partitions)
    }

    /// Its voters, unless the cluster has a default: three, or all nodes.
    pub fn default_voters(&self) -> u8 {
        self.members().len().clamp(1, DEFAULT_VOTERS.into()) as u8
    }

    /// Says in this broker's row whether its disk takes records. Nodes of release 0.1.2 learn it only from there.
    pub fn publish_full(&self, is_full: bool) {
        self.own.send_if_modified(|own| std::mem::replace(&mut own.is_full, is_full) != is_full);
    }

    /// Advertises the host of this node's address in the cluster, which changes after the start on a new machine. Never returns.
    pub(crate) async fn follow_own_address(self: Arc<Self>) {
        loop {
            let address = self.node.address_of(self.node.id()).unwrap_or_default();
            if let Some((host, _)) = crate::settings::host_and_port(&address) {
                self.own
                    .send_if_modified(|own| std::mem::replace(&mut own.host, host.into()) != host);
            }
            tokio::time::sleep(ADDRESS_POLL).await;
        }
    }

    /// The live nodes whose disks take no records.
    pub fn full_nodes(&self) -> Vec<NodeId> {
        let is_full = |(node, row): (&u64, &BrokerRow)| row.is_full.then_some(NodeId::new(*node));
        let mut full: Vec<_> = self.shared.borrow().brokers.iter().filter_map(is_full).collect();
        if !full.is_empty() {
            let live = self.live_nodes();
            full.retain(|node| live.contains(node) && *node != self.node.id());
        }
        full.extend(self.own.borrow().is_full.then(|| self.node.id()));
        full
    }

    /// The settings by which records may be removed. An old copy may lack a longer retention, and a removal is final: so they are
    /// those of a quorum, unless a disk is full, which is worse.
    pub async fn registry_for_removals(&self) -> Option<Arc<Registry>> {
        let read = tokio::time::timeout(REMOVAL_CONFIRM_MAX, self.node.read_metadata()).await;
        let own = || (!self.full_nodes().is_empty()).then(|| self.node.metadata());
        read.ok().and_then(Result::ok).or_else(own)
    }

    /// Whether a partition keeps its records for now: a recovered registry may lack a longer retention too, until an operator
    /// repeats it. One with a replica on a full disk does not wait.
    pub fn holds_removals(&self, group: &GroupHandle) -> bool {
        self.node.fitness().is_just_recovered() && {
            let full = self.full_nodes();
            !group.status().configuration.members.iter().any(|it| full.contains(&it.node))
        }
    }

    /// Replaces, adds or removes a user. False if it is no longer `old`.
    ///
    /// # Errors
    /// No quorum answers, and the outcome is unknown; or there are too many users.
    pub async fn swap_user(
        &self,
        name: &str,
        old: Option<Bytes>,
        new: Option<Bytes>,
    ) -> Result<bool, Unavailable> {
        match self.propose(Command::SwapUser(SwapUser { name: name.into(), old, new })).await? {
            Response::Accepted(_) => Ok(true),
            Response::Rejected(why) if why.is_empty() => Ok(false),
            Response::Rejected(why) => Err(Unavailable(String::from_utf8_lossy(&why).into())),
        }
    }

    /// An id that no other producer has had.
    ///
    /// # Errors
    /// This node has none left, and no quorum answers.
    pub async fn producer_id(&self) -> Result<i64, Unavailable> {
        let take = async {
            let mut ids = self.producer_ids.lock().await;
            loop {
                if let Some(id) = ids.next() {
                    return Ok(id as i64);
                }
                let answer = self.propose(Command::TakeProducerIds(PRODUCER_IDS)).await?;
                let first =
                    machine::number(answer.body()).ok_or(Unavailable("no ids came".into()))?;
                *ids = first..first + PRODUCER_IDS;
            }
        };
        let deadline = self.node.config().limits().proposal_deadline;
        tokio::time::timeout(deadline, take).await.map_err(Unavailable::of)?
    }

    async fn propose(&self, command: Command) -> Result<Response, Unavailable> {
        let applied = self.shared_group().await?.propose(command).await;
        Ok(applied.map_err(Unavailable::of)?.response)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn epochs_fit_after_a_restore_and_rise_with_each() {
        let epoch = |term| leader_epoch(TopicId::new(1), Term::new(term));
        let (first_ms, year_2100_ms) = (1_800_000_000_000, 4_100_000_000_000);
        assert_eq!(epoch(7), 7);
        assert!(epoch(1 << 29) < epoch(first_ms) && epoch(first_ms) < epoch(first_ms + 5_000));
        assert!(epoch(year_2100_ms) < i32::MAX);
    }

    #[test]
    fn a_topic_that_is_made_again_goes_on_above_the_epochs_of_the_old_one() {
        let epoch = |created_s, term| {
            leader_epoch(TopicId::new(77 << 64).dated(created_s), Term::new(term))
        };
        assert!(epoch(1_800_000_000, 50) < epoch(1_800_000_060, 1));
        assert!(
            epoch(u32::MAX, 1) < epoch(u32::MAX, 2)
                && epoch(u32::MAX, 1 << 29) < epoch(u32::MAX, 1 << 40)
        );
    }
}
