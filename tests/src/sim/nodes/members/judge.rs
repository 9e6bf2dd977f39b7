//! What must hold at every step while nodes and groups change, and what may be lost next.
//!
//! - A replica is created empty at most once. One whose data was lost never returns.
//! - No replica is faulted, unless it was damaged on purpose.
//! - A node deletes only replicas that the registry has retired.
//! - A retired replica does not lead; it is no voter either once the registry says that its group is as it should be.
//! - A leader's log stays within its budget, whoever is away.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use polyraft_actors::directory::router::GroupRouter;
use polyraft_core::cluster::registry::{
    FIRST_REPLICA, GroupRecord, REGISTRY_GROUP, Registry, ReplicaState, codec,
};
use polyraft_core::entry::Configuration;
use polyraft_core::ids::{GroupId, LogIndex, NodeId, ReplicaId, Term};
use polyraft_core::status::{GroupStatus, Health, Role};
use polyraft_core::wire::message::Freshness;

use crate::harness::memory_node::{MemoryCluster, MemoryNode, MemoryOptions};
use crate::sim::nodes::Run;
use crate::sim::nodes::stores::{self, Event};

/// How long a node's replica of the registry is waited for.
const TIMEOUT: Duration = Duration::from_millis(100);

/// Groups whose state a node has begun to delete.
type Deletions = Mutex<BTreeSet<(NodeId, GroupId)>>;

/// Inspects the whole cluster.
#[derive(Default)]
pub(super) struct Judge {
    /// Told by the nodes' stores.
    deletions: Arc<Deletions>,
    /// Durably applied entries that a leader's log may have, if it has a small budget.
    pub log_entries_max: Option<u64>,
    /// The newest registry that some node has applied.
    registry: Registry,
    /// The newest configuration of each group, and its latest term.
    configurations: BTreeMap<GroupId, Arc<Configuration>>,
    terms: BTreeMap<GroupId, Term>,
    /// The replicas on each node's disks, whether it runs or not, and up to which entry each knows the configuration.
    stored: BTreeMap<(NodeId, GroupId), (ReplicaId, LogIndex)>,
    new_disks: BTreeMap<NodeId, u64>,
    /// The replicas that were on the old disks.
    lost: BTreeSet<(GroupId, ReplicaId)>,
    /// The replica that was damaged on purpose.
    pub damaged: Option<(GroupId, ReplicaId)>,
    /// Deleted replicas that the registry has not been seen to retire.
    deleted: Vec<(NodeId, GroupId, ReplicaId)>,
}

impl Judge {
    /// A judge that watches the stores of all nodes that start with `options`.
    pub fn watching(options: &mut MemoryOptions, run: Run) -> Self {
        let judge = Self::default();
        let (deletions, created) = (judge.deletions.clone(), Arc::new(Mutex::new(BTreeSet::new())));
        stores::watch(options, run, move |node, event| match event {
            Event::Removed(group) => {
                deletions.lock().unwrap_or_else(PoisonError::into_inner).insert((node, group));
            }
            Event::Appended(appends) => {
                let empty =
                    appends.iter().filter(|it| it.compact.is_none() && it.configuration.is_some());
                for replica in empty.filter_map(|it| Some((it.group, it.create.as_ref()?.replica)))
                {
                    let is_new =
                        created.lock().unwrap_or_else(PoisonError::into_inner).insert(replica);
                    assert!(is_new, "n{node} creates {replica:?} empty for the second time");
                }
            }
            Event::Installed(..) => {}
        });
        judge
    }

    /// Inspects every node that runs.
    ///
    /// # Panics
    /// If a rule of this module is broken.
    pub async fn inspect(&mut self, cluster: &MemoryCluster) {
        for node in &cluster.nodes {
            if let Some(read) = registry_of(node, self.registry.revision()).await
                && read.revision() > self.registry.revision()
            {
                self.registry = read;
            }
        }
        let mut deletions = self.deletions.lock().unwrap_or_else(PoisonError::into_inner);
        for (node, group) in std::mem::take(&mut *deletions) {
            let replica = self.stored.remove(&(node, group));
            self.deleted.extend(replica.map(|(replica, _)| (node, group, replica)));
        }
        drop(deletions);
        let mut statuses = Vec::new();
        for node in &cluster.nodes {
            self.stored.retain(|(on, _), _| *on != node.id);
            let groups = node.parts.directory.groups().into_iter();
            for (group, cell) in groups.filter(|(_, cell)| cell.is_stored()) {
                let status = cell.status();
                self.stored.insert((node.id, group), (status.replica, status.configuration.index));
                self.note(&status);
                let durable = node.parts.state.copies().applied(group).map(|(index, _)| index);
                statuses.push((status, durable.unwrap_or_default()));
            }
        }
        statuses.iter().for_each(|(status, durable)| self.check(status, *durable));
        let registry = &self.registry;
        self.deleted.retain(|(_, group, replica)| !is_retired(registry, *group, *replica));
    }

    fn note(&mut self, status: &GroupStatus) {
        let term = self.terms.entry(status.group).or_default();
        *term = status.term.max(*term);
        let known = self.configurations.get(&status.group);
        let is_newer = known.is_none_or(|known| known.index < status.configuration.index);
        if is_newer && !status.configuration.members.is_empty() {
            self.configurations.insert(status.group, status.configuration.clone());
        }
    }

    /// The replica's state is durable up to `durable`: no later entry may leave its log.
    fn check(&self, status: &GroupStatus, durable: LogIndex) {
        let GroupStatus { group, replica, configuration, .. } = status;
        assert!(!self.lost.contains(&(*group, *replica)), "a lost replica is back: {status:?}");
        let is_faulted = matches!(status.health, Health::Faulted(_));
        assert!(!is_faulted || self.damaged == Some((*group, *replica)), "faulted: {status:?}");
        let record = self.registry.groups().get(group).filter(|record| !record.is_removed);
        let leads = status.role == Role::Leader && status.health == Health::Healthy;
        // Who was deposed may not know it yet.
        let (Some(record), true) = (record, leads && self.terms[group] == status.term) else {
            return;
        };
        let is_retired = |replica: &ReplicaId| is_retired(&self.registry, *group, *replica);
        assert!(!is_retired(replica), "group {group}: a retired replica leads: {status:?}");
        if let Some(entries_max) = self.log_entries_max {
            let entries = durable.distance_from(status.compacted);
            assert!(
                entries <= entries_max,
                "group {group}: a log of {entries} entries: {status:?}"
            );
        }
        if record.is_settled && status.applied == status.last {
            let mut voters = configuration.voters.iter().chain(&configuration.voters_outgoing);
            assert!(!voters.any(is_retired), "group {group}: a retired replica votes: {status:?}");
        }
    }

    /// To be called once the cluster is as it should be.
    ///
    /// # Panics
    /// If a node has deleted a replica that was not retired.
    pub fn check_deletions(&self) {
        assert!(self.deleted.is_empty(), "deleted without a reason: {:?}", self.deleted);
    }

    /// Whether every group keeps most of its replicas if `node` loses its data: of those that vote, and of those that
    /// are to vote. Who has yet to hear that a joint configuration was left needs the votes of the members before.
    pub fn is_spare(&self, node: NodeId) -> bool {
        let goes_on = |(group, record): (&GroupId, &GroupRecord)| {
            let latest = self.configurations.get(group).map(|latest| latest.index);
            let is_kept = |replica: &ReplicaId| {
                let mut others =
                    self.stored.iter().filter(|((on, of), _)| on != &node && of == group);
                others.any(|(_, (stored, knows))| stored == replica && Some(*knows) >= latest)
            };
            let is_most = |replicas: &[ReplicaId]| {
                replicas.iter().filter(|replica| is_kept(replica)).count() * 2 > replicas.len()
            };
            let desired: Vec<ReplicaId> = record.wished().into_iter().collect();
            let is_safe = |configuration: &Arc<Configuration>| {
                let Configuration { voters, voters_outgoing, learners, .. } = &**configuration;
                // A change for an earlier desired state may be in the log, and make this node a voter.
                let was_desired = |own| learners.contains(&own) && !desired.contains(&own);
                !configuration.replica_on(node).is_some_and(was_desired)
                    && is_most(voters)
                    && (voters_outgoing.is_empty() || is_most(voters_outgoing))
            };
            is_most(&desired) && self.configurations.get(group).is_some_and(is_safe)
        };
        let mut groups = self.registry.groups().iter().filter(|(_, record)| !record.is_removed);
        self.registry.groups().contains_key(&super::FIRST) && groups.all(goes_on)
    }

    /// A node's disks are gone; it has new ones with this number.
    pub fn lost(&mut self, node: NodeId, data: u64) {
        let gone = self.stored.extract_if(.., |(on, _), _| *on == node);
        self.lost.extend(gone.map(|((_, group), (replica, _))| (group, replica)));
        self.new_disks.insert(node, data);
    }

    /// Whether the registry has yet to hear of a node's new disks. Replicas on the old ones still count there.
    pub fn has_new_disk(&self) -> bool {
        self.new_disks.iter().any(|(node, data)| {
            let known = self.registry.nodes().get(node);
            known.is_some_and(|record| record.is_member() && record.data != *data)
        })
    }
}

/// Whether the registry has given up a replica.
fn is_retired(registry: &Registry, group: GroupId, replica: ReplicaId) -> bool {
    let Some(record) = registry.groups().get(&group) else { return registry.is_forgotten(group) };
    match record.replicas.get(&replica) {
        Some(replica) => replica.state == ReplicaState::Retired,
        None => registry.has_numbered(replica) || replica < FIRST_REPLICA,
    }
}

/// The registry as a node has applied it, if that is another revision than `since`.
pub async fn registry_of(node: &MemoryNode, since: u64) -> Option<Registry> {
    let (directory, clock) = (node.parts.directory.clone(), node.parts.clock.clone());
    let cell = directory.group(REGISTRY_GROUP).filter(|cell| cell.addrs().is_some())?;
    let own = GroupRouter::here(REGISTRY_GROUP, cell, directory, clock);
    let read = own
        .read(codec::encode_query(since), Freshness::AtLeast(LogIndex::ZERO), TIMEOUT)
        .await
        .ok()?;
    (!read.is_empty()).then(|| codec::decode_registry(&read).expect("a registry"))
}
