//! Directory: where each group's and each link's actors are now, for everyone who sends to them.
//!
//! ```text
//! GroupHandle, PeerLink, Tick ─look up→ GroupCell → addresses of the current incarnation
//! Group ─publish→ GroupCell → status, events (read without any mailbox, RT-7)
//!                    └→ Directory: events of all groups, and whether anything has changed
//! ```
//!
//! A cell lives as long as its group is on this node; the addresses in it are replaced at each
//! restart and absent in between. The lock is held for a copy, never while waiting.

mod bad_blocks;
pub(crate) mod bad_entries;
pub mod bypass;
pub mod callers;
pub mod creation;
mod events;
pub mod fitness;
pub mod heartbeats;
pub mod leaders;
pub(crate) mod own_export;
mod own_storage;
pub mod policies;
pub mod route_table;
pub mod router;
mod session;
mod witness_slot;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, PoisonError, RwLock};
use std::time::Duration;

use polyraft_core::cluster::registry::{GroupRecord, REGISTRY_GROUP, Registry, ReplicaState};
use polyraft_core::cluster::topic::{PartitionName, TopicId};
use polyraft_core::ids::{GroupId, Incarnation, LogIndex, NodeId, Term};
use polyraft_core::ports::StorageError;
use polyraft_core::prefetch;
use polyraft_core::status::{GroupEvent, GroupStatus, Health, Role};
use polyraft_core::time::Moment;
use polyraft_core::wire::message::Envelope;
use tokio::sync::{Notify, broadcast, watch};

use crate::apply::machine_lease::MachineLease;
use crate::apply::progress::ApplyProgress;
use crate::apply::scheduler::{ApplyScheduler, ApplyStatus};
use crate::directory::bad_blocks::BadBlocks;
use crate::directory::bad_entries::BadEntries;
use crate::directory::bypass::{Bypass, BypassSlot};
use crate::directory::callers::Callers;
use crate::directory::events::Events;
use crate::directory::fitness::FitnessTable;
use crate::directory::heartbeats::NodeHeartbeats;
use crate::directory::leaders::Leaders;
use crate::directory::own_storage::{Exporting, StorageFacts};
use crate::directory::policies::Policies;
use crate::directory::route_table::RouteTable;
use crate::directory::session::NodeSession;
use crate::directory::witness_slot::WitnessSlot;
use crate::messages::group::{
    ApplierMailbox, BatcherMail, BatcherMailbox, GroupMail, GroupMailbox,
};
use crate::messages::link::{LinkMailbox, SendEnvelopes};
use crate::messages::reconciler::ReconcilerMailbox;
use crate::messages::snapshot::SnapshotTransferMailbox;
use crate::proposals::remote_reply::ReplyPort;
use crate::runtime::address::{Address, Mailbox};
use crate::runtime::guard::{Kill, KillMode};
use crate::runtime::inbox::Inbox;
use crate::runtime::mailbox::{ActorKind, Offer, Port, deliver_fact, offer, offer_or_keep};
use crate::runtime::next_tick::NextTick;

/// The actors of one incarnation of a group.
pub struct GroupAddrs {
    /// Owns the replica.
    pub group: Address<dyn GroupMailbox>,
    /// Its inbox.
    pub group_inbox: Arc<Inbox<GroupMail>>,
    /// Cuts its batches.
    pub batcher: Address<dyn BatcherMailbox>,
    /// Its inbox.
    pub batcher_inbox: Arc<Inbox<BatcherMail>>,
    /// Applies its entries.
    pub applier: Address<dyn ApplierMailbox>,
    /// The ticks that the replica needs.
    pub(crate) next_tick: Arc<NextTick>,
    /// What waits for its state machine.
    pub desk: Arc<ApplyScheduler<GroupCell>>,
    /// Its machine, which may outlive its applier.
    pub(crate) machine: MachineLease,
}

impl GroupAddrs {
    /// Whether all three run.
    pub fn are_all_alive(&self) -> bool {
        self.group.connected() && self.batcher.connected() && self.applier.connected()
    }

    /// Whether one of them runs, or left a machine behind that a later incarnation must wait for.
    pub(crate) fn is_any_alive(&self) -> bool {
        let actors = self.group.connected() || self.batcher.connected() || self.applier.connected();
        actors || self.machine.is_out()
    }

    /// Tells them to end.
    fn end(&self) {
        let stop = Kill { mode: KillMode::Stop };
        deliver_fact(&self.group, stop);
        deliver_fact(&self.batcher, stop);
        deliver_fact(&self.applier, stop);
    }
}

/// Between two checks whether a group's earlier actors are gone.
const GONE_POLL: std::time::Duration = std::time::Duration::from_millis(1);

/// After a read, a follower keeps what it appends to state files in the page cache for this long.
const READERS_STAY_MS: u64 = 60_000;

type StateCheck = tokio::sync::Mutex<Option<tokio::sync::oneshot::Receiver<StateVerdict>>>;
/// A state's damage, if any; or why its machine cannot open it.
pub(crate) type StateVerdict = Result<Option<String>, String>;

/// What concerns all groups of a node together.
#[derive(Debug, Default)]
struct News {
    /// Counts what has changed in any of them.
    changes: AtomicU64,
    /// Whether a query has begun to wait for a slice since the last look.
    has_waiting_query: AtomicBool,
    events: Events,
    /// Wakes the block repair.
    bad_block: Notify,
    /// Wakes the entry repair.
    bad_entry: Notify,
    /// Every group with known damage, and some whose damage is gone.
    damaged: std::sync::Mutex<BTreeSet<GroupId>>,
}

impl News {
    fn changed(&self) {
        self.changes.fetch_add(1, Ordering::AcqRel);
    }
}

/// What the rest of the node knows of one group, whichever incarnation it is in.
pub struct GroupCell {
    is_stored: AtomicBool,
    is_claimed: AtomicBool,
    pub(crate) storage: StorageFacts,
    /// The damage that a backup has met, until the next one has been sent to another replica.
    pub(crate) backup_damage: std::sync::Mutex<Option<String>>,
    /// Until when a backup holds its proposals, in microseconds since [`Moment::START`].
    held_until_us: AtomicU64,
    bad_blocks: std::sync::Mutex<BadBlocks>,
    bad_entries: std::sync::Mutex<BadEntries>,
    /// The verdict of a running check of its state, while its log is damaged.
    pub(crate) state_check: StateCheck,
    witness: std::sync::Mutex<WitnessSlot>,
    has_left: AtomicBool,
    is_retired: AtomicBool,
    is_damaged: AtomicBool,
    /// Whether callers are served by other replicas, because this one falls behind.
    pub bypass: BypassSlot,
    /// The group's time, as this replica has applied it.
    time_ms: AtomicU64,
    /// Until which of these times its state files count as being read.
    readers_until_ms: AtomicU64,
    /// See [`ApplyStatus::publish_awaited_slice`].
    pub(crate) awaited_slice: AtomicU64,
    addrs: RwLock<Option<Arc<GroupAddrs>>>,
    /// Actors of earlier incarnations that were asked to stop.
    retired: RwLock<Vec<Arc<GroupAddrs>>>,
    incarnations: AtomicU64,
    /// Nanoseconds that its machine has taken, in all incarnations.
    busy: AtomicU64,
    /// Which incarnation ended last, and which of its actors was the first to go.
    first_down: RwLock<Option<(Incarnation, ActorKind)>>,
    status: RwLock<GroupStatus>,
    /// A copy of it, once somebody follows it.
    followed: OnceLock<watch::Sender<GroupStatus>>,
    /// Wakes callers at a change, in a fixed order. A `watch` picks a random one, which no simulation can replay.
    changed: OnceLock<Notify>,
    /// The last term in which an incarnation ended as the leader.
    led: AtomicU64,
    session: NodeSession,
    group: GroupId,
    /// Of a partition.
    topic: Option<TopicId>,
    /// As its machine has said last; `u64::MAX` if it has not.
    state_bytes: AtomicU64,
    news: Arc<News>,
}

impl GroupCell {
    /// Whether its group belongs to a topic.
    pub(crate) fn is_partition(&self) -> bool {
        self.topic.is_some()
    }

    /// A cell for a group that has not started.
    pub fn new(status: GroupStatus) -> Self {
        let news = Arc::<News>::default();
        news.events.add(status.group, &status.name);
        Self::with_news(status, news)
    }

    fn with_news(status: GroupStatus, news: Arc<News>) -> Self {
        Self {
            group: status.group,
            topic: PartitionName::parse(&status.name).map(|name| name.topic),
            state_bytes: AtomicU64::new(u64::MAX),
            news,
            is_stored: AtomicBool::new(false),
            is_claimed: AtomicBool::new(false),
            storage: StorageFacts::default(),
            backup_damage: Default::default(),
            held_until_us: AtomicU64::new(0),
            bad_blocks: Default::default(),
            bad_entries: Default::default(),
            state_check: Default::default(),
            witness: Default::default(),
            has_left: AtomicBool::new(false),
            is_retired: AtomicBool::new(false),
            is_damaged: AtomicBool::new(false),
            bypass: BypassSlot::default(),
            time_ms: AtomicU64::new(0),
            readers_until_ms: AtomicU64::new(0),
            awaited_slice: AtomicU64::new(0),
            addrs: RwLock::new(None),
            retired: RwLock::default(),
            incarnations: AtomicU64::new(0),
            busy: AtomicU64::new(0),
            first_down: RwLock::default(),
            status: RwLock::new(status),
            followed: OnceLock::new(),
            changed: OnceLock::new(),
            led: AtomicU64::new(0),
            session: NodeSession::default(),
        }
    }

    /// Keeps proposals out of the log until then, or ends that.
    pub(crate) fn hold_proposals(&self, until: Moment) {
        self.held_until_us.store(until.since(Moment::START).as_micros() as u64, Ordering::Relaxed);
    }

    pub(crate) fn are_proposals_held(&self, now: Moment) -> bool {
        now < Moment::START.after(Duration::from_micros(self.held_until_us.load(Ordering::Relaxed)))
    }

    /// From now on the group exists on disk: the supervisor keeps it running.
    pub fn mark_stored(&self) {
        self.is_stored.store(true, Ordering::Release);
        self.news.changed();
    }

    /// Whether the group exists on disk; a group that is being created does not yet.
    pub fn is_stored(&self) -> bool {
        self.is_stored.load(Ordering::Acquire)
    }

    /// Lets one caller create the group on disk: a replica that is created twice would forget its vote. If it
    /// fails, the cell goes.
    pub(crate) fn claim(&self) -> bool {
        !self.is_claimed.swap(true, Ordering::AcqRel) && !self.is_stored()
    }

    /// Whether other nodes can fetch a snapshot of the group's state.
    pub fn supports_snapshots(&self) -> bool {
        !self.storage.is_fixed()
    }

    /// Whether this node's replica is no member of the group any more, or is importing: callers are served by others.
    pub fn has_left(&self) -> bool {
        self.is_retired.load(Ordering::Acquire) || self.has_left.load(Ordering::Acquire)
    }

    /// The registry says that it has left. The replica itself may not have heard of it. Only a recovery brings it back.
    fn note_retired(&self, record: &GroupRecord) {
        let replica = record.replicas.get(&self.with_status(|status| status.replica));
        if let Some(replica) = replica {
            self.is_retired.store(replica.state == ReplicaState::Retired, Ordering::Release);
        }
    }

    /// The group's data on this node is damaged; its peers may replace it.
    pub(crate) fn note_damaged(&self) {
        self.is_damaged.store(true, Ordering::Release);
        self.list_as_damaged();
        self.news.changed();
    }

    /// Whether it was found to be damaged.
    pub fn is_damaged(&self) -> bool {
        self.is_damaged.load(Ordering::Acquire)
    }

    /// The actors of the current incarnation; `None` while the group is down.
    pub fn addrs(&self) -> Option<Arc<GroupAddrs>> {
        self.addrs.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Replaces the actors: by those of another incarnation, or by none.
    pub fn set_addrs(&self, addrs: Option<GroupAddrs>) {
        self.incarnations.fetch_add(u64::from(addrs.is_some()), Ordering::Relaxed);
        *self.addrs.write().unwrap_or_else(PoisonError::into_inner) = addrs.map(Arc::new);
        self.news.changed();
    }

    /// Reads the status as last published, without cloning it.
    pub(crate) fn with_status<T>(&self, at: impl FnOnce(&GroupStatus) -> T) -> T {
        at(&self.status.read().unwrap_or_else(PoisonError::into_inner))
    }

    /// The status as last published.
    pub fn status(&self) -> GroupStatus {
        self.with_status(GroupStatus::clone)
    }

    /// How long the group's machine has worked on this node, for commands and queries.
    pub fn busy_time(&self) -> Duration {
        Duration::from_nanos(self.busy.load(Ordering::Relaxed))
    }

    /// The size of the group's state, if its machine says.
    pub fn state_bytes(&self) -> Option<u64> {
        Some(self.state_bytes.load(Ordering::Relaxed)).filter(|bytes| *bytes != u64::MAX)
    }

    /// Whether another node's replica should serve this node's callers. All calls end at the leader, so that never is.
    pub fn is_bypassed(&self) -> bool {
        // A silent replica may not have noticed that another one leads.
        let follows = || self.with_status(|status| status.role != Role::Leader);
        self.bypass.get().is_some_and(|cause| cause == Bypass::Silent || follows())
    }

    /// The group's time, as this replica has applied it.
    pub fn time_ms(&self) -> u64 {
        self.time_ms.load(Ordering::Relaxed)
    }

    /// A caller reads one of its state files, and is expected to come back.
    pub fn note_file_read(&self) {
        self.readers_until_ms
            .store(self.time_ms().saturating_add(READERS_STAY_MS), Ordering::Relaxed);
    }

    /// Follows the status.
    pub fn watch(&self) -> watch::Receiver<GroupStatus> {
        self.with_status(|status| {
            self.followed.get_or_init(|| watch::Sender::new(status.clone())).subscribe()
        })
    }

    /// Follows the events, from now on.
    pub fn subscribe(&self) -> broadcast::Receiver<GroupEvent> {
        self.news.events.of_group(self.group)
    }

    /// Ends the current incarnation, if any, and waits for nobody.
    pub(crate) fn retire(&self) {
        let Some(addrs) = self.addrs() else { return };
        self.set_addrs(None);
        addrs.end();
        self.retired.write().unwrap_or_else(PoisonError::into_inner).push(addrs);
    }

    /// Whether no actor of an earlier incarnation is left: until then it may still write.
    pub(crate) fn are_retired_gone(&self) -> bool {
        let mut retired = self.retired.write().unwrap_or_else(PoisonError::into_inner);
        retired.retain(|addrs| addrs.is_any_alive());
        retired.is_empty()
    }

    /// Waits for earlier actors, machines and jobs to end, including those of an earlier supervisor.
    pub(crate) async fn until_unused(&self) {
        while !self.are_retired_gone() || self.storage.has_job() {
            tokio::time::sleep(GONE_POLL).await;
        }
    }

    /// Whether the group was taken out of service here, for good.
    pub(crate) fn is_out(&self) -> bool {
        self.with_status(|status| status.health.is_out())
    }

    /// An actor is gone. The others of its incarnation are then asked to stop: only the
    /// first is the cause.
    pub(crate) fn note_down(&self, incarnation: Incarnation, actor: ActorKind) {
        let mut first = self.first_down.write().unwrap_or_else(PoisonError::into_inner);
        if first.is_none_or(|(noted, _)| noted != incarnation) {
            *first = Some((incarnation, actor));
        }
    }

    /// Whether the group had an incarnation here before.
    pub(crate) fn has_run(&self) -> bool {
        self.incarnations.load(Ordering::Relaxed) > 0
    }

    /// The event for an incarnation that is not the first one (EV-1). Incarnations are counted here, where
    /// they outlive every supervisor, and whether the group got anywhere in between or not.
    pub(crate) fn restarted(&self) -> Option<GroupEvent> {
        let lives = self.incarnations.load(Ordering::Relaxed);
        let first = *self.first_down.read().unwrap_or_else(PoisonError::into_inner);
        let actor = first.map_or(ActorKind::Group, |(_, actor)| actor).as_str();
        (lives > 1).then_some(GroupEvent::ActorRestarted { actor, lives })
    }

    /// Publishes a status, if it changed. An incarnation that is ending cannot undo that its group is out of
    /// service.
    ///
    /// A worker may have published a later applied index meanwhile: that of `progress` counts.
    pub(crate) fn publish(&self, mut status: GroupStatus, progress: &ApplyProgress) {
        // It may be taken in again before it was deleted.
        self.has_left.store(status.has_left(), Ordering::Release);
        self.change(|published| {
            status.applied = status.applied.max(progress.applied());
            std::mem::replace(published, status) != *published
        });
    }

    /// Changes the status, unless the group is out of service.
    fn change(&self, change: impl FnOnce(&mut GroupStatus) -> bool) {
        self.write(|published| !published.health.is_out() && change(published));
    }

    /// `change` returns whether the status differs from before.
    fn write(&self, change: impl FnOnce(&mut GroupStatus) -> bool) {
        let mut published = self.status.write().unwrap_or_else(PoisonError::into_inner);
        if change(&mut published) {
            self.news.changed();
            self.changed.get().inspect(|changed| changed.notify_waiters());
            if let Some(followed) = self.followed.get() {
                followed.send_replace(published.clone());
            }
        }
    }

    /// Publishes the health. A replica that is out of service does not lead.
    pub fn publish_health(&self, health: Health) {
        self.write(|published| {
            if health.is_out() {
                self.end_leadership(published);
            }
            published.health = health;
            true
        });
    }

    /// The replica's actor has ended.
    pub(crate) fn step_down(&self) {
        self.write(|published| self.end_leadership(published));
    }

    fn end_leadership(&self, status: &mut GroupStatus) -> bool {
        let (term, has_led) = (status.term, status.role == Role::Leader);
        if has_led {
            (status.role, status.leader) = (Role::Follower, None);
            self.led.store(term.get(), Ordering::Relaxed);
            self.raise(GroupEvent::BecameFollower { term });
            self.raise(GroupEvent::LeaderChanged { term, leader: None });
        }
        has_led
    }

    /// The status with which the last incarnation on `node` ended: a leader's successor campaigns at once.
    pub(crate) fn status_to_resume(&self, node: NodeId) -> GroupStatus {
        let (status, led) = (self.status(), self.led.load(Ordering::Relaxed));
        match led != 0 && led == status.term.get() {
            true => GroupStatus { role: Role::Leader, leader: Some(node), ..status },
            false => status,
        }
    }

    /// Ends the group's actors for good: calls from now on fail as stopped.
    pub fn stop(&self) {
        self.publish_health(Health::Stopped);
        self.retire();
    }

    /// The cell has left the directory: wakes the callers that wait for it, so that they look the group up again.
    fn mark_removed(&self) {
        self.change(|published| {
            published.health = Health::Stopped;
            true
        });
    }

    /// Raises an event; nobody need listen.
    pub fn raise(&self, event: GroupEvent) {
        self.news.events.raise(self.group, event);
    }
}

impl ApplyStatus for GroupCell {
    fn publish_applied(&self, applied: LogIndex) {
        self.change(|published| std::mem::replace(&mut published.applied, applied) != applied);
    }

    fn publish_state_bytes(&self, bytes: Option<u64>) {
        self.state_bytes.store(bytes.unwrap_or(u64::MAX), Ordering::Relaxed);
    }

    fn publish_time(&self, time_ms: u64) {
        self.time_ms.store(time_ms, Ordering::Relaxed);
    }

    fn publish_awaited_slice(&self, slice: u64) {
        self.awaited_slice.store(slice, Ordering::Relaxed);
        if slice != 0 {
            self.news.has_waiting_query.store(true, Ordering::Release);
        }
    }

    fn stays_despite(&self, damage: &StorageError) -> bool {
        self.tolerates(damage)
    }

    fn has_file_readers(&self) -> bool {
        self.time_ms() < self.readers_until_ms.load(Ordering::Relaxed)
            || self.with_status(|status| status.role == Role::Leader)
    }

    fn add_busy_time(&self, time: Duration) {
        self.busy.fetch_add(time.as_nanos() as u64, Ordering::Relaxed);
    }
}

/// Groups by id, and their ids by name.
#[derive(Default)]
struct Groups {
    cells: BTreeMap<GroupId, Arc<GroupCell>>,
    names: BTreeMap<Arc<str>, GroupId>,
}

/// Every group and link of a node.
#[derive(Default)]
pub struct Directory {
    /// The groups of the whole cluster, for callers here.
    pub elsewhere: RouteTable,
    /// The nodes that are live.
    pub beats: NodeHeartbeats,
    /// How well this node and its peers can serve.
    pub fitness: FitnessTable,
    /// What nodes without a link have said about this one.
    pub callers: Callers,
    /// Who leads each group of the cluster.
    pub leaders: Leaders,
    /// Labels, and minimums of replicas in sync.
    pub policies: Policies,
    pub(crate) exporting: Exporting,
    /// A copy of `NodeParts::is_removed`, for every call.
    pub(crate) is_removed: AtomicBool,
    /// See [`crate::control::lone_start`].
    pub(crate) has_met_no_majority: AtomicBool,
    groups: RwLock<Groups>,
    news: Arc<News>,
    links: RwLock<BTreeMap<NodeId, Address<dyn LinkMailbox>>>,
    snapshot_transfer: RwLock<Option<Address<dyn SnapshotTransferMailbox>>>,
    reconciler: RwLock<Option<Address<dyn ReconcilerMailbox>>>,
    /// Whether the node knew at its start that its cluster has a registry, which will give it routes.
    pub expects_routes: bool,
}

impl Directory {
    /// Whether a group's only voter is here, and [waits for its peers](crate::control::lone_start). A recovery needs the registry.
    pub(crate) fn awaits_peers(&self, group: GroupId) -> bool {
        let is_alone = |it: &GroupStatus| it.configuration.voters == [it.replica];
        self.has_met_no_majority.load(Ordering::Relaxed)
            && group != REGISTRY_GROUP
            && self.group(group).is_some_and(|cell| cell.with_status(is_alone))
    }

    /// An empty one. See [`RouteTable::new`].
    pub fn new(first_call: u64) -> Self {
        Self { elsewhere: RouteTable::new(first_call), ..Self::default() }
    }

    /// Grows whenever a group on this node has published something else, has come or has gone.
    pub fn changes(&self) -> u64 {
        self.news.changes.load(Ordering::Acquire)
    }

    /// Whether a query has begun to wait for a busy machine since the last call.
    pub(crate) fn take_waiting_query(&self) -> bool {
        self.news.has_waiting_query.swap(false, Ordering::Acquire)
    }

    /// Follows the events of all groups on this node, from now on.
    pub fn subscribe(&self) -> broadcast::Receiver<(GroupId, GroupEvent)> {
        self.news.events.of_all()
    }

    /// Raises an event of any group; nobody need listen.
    pub(crate) fn raise(&self, group: GroupId, event: GroupEvent) {
        self.news.events.raise(group, event);
    }

    /// The node ends: its groups stop, and so do calls and subscriptions.
    pub fn close(&self) {
        self.elsewhere.close();
        self.groups().iter().for_each(|(_, cell)| cell.stop());
        self.news.events.close();
    }

    /// Takes over where the registry places the `changed` groups, or all, on this node and elsewhere.
    pub(crate) fn learn(&self, registry: &Registry, changed: Option<BTreeSet<GroupId>>) {
        let changed = changed.unwrap_or_else(|| {
            let known = self.elsewhere.ids().into_iter().chain(self.news.events.groups());
            registry.groups().keys().copied().chain(known).collect()
        });
        let events = &self.news.events;
        self.elsewhere.learn(registry, &changed, events);
        for group in changed {
            if let Some((cell, record)) = self.group(group).zip(registry.groups().get(&group)) {
                let had_left = cell.has_left();
                cell.note_retired(record);
                if !had_left && cell.has_left() {
                    self.fitness.note_departure();
                }
            }
        }
    }

    /// The cell of a group on this node.
    pub fn group(&self, group: GroupId) -> Option<Arc<GroupCell>> {
        self.groups.read().unwrap_or_else(PoisonError::into_inner).cells.get(&group).cloned()
    }

    /// Offers a message to a group's actor; false if it was not taken.
    pub(crate) fn tell<M: actix::Message>(&self, group: GroupId, message: M) -> bool
    where
        dyn GroupMailbox: Port<M>,
    {
        let addrs = self.group(group).and_then(|cell| cell.addrs());
        addrs.is_some_and(|addrs| offer(&addrs.group, ActorKind::Group, message) == Offer::Queued)
    }

    /// Prefetches the cells, addresses and inboxes of many groups, one level of pointers at a time.
    pub(crate) fn prefetch(&self, groups: impl Iterator<Item = GroupId>) {
        let known = self.groups.read().unwrap_or_else(PoisonError::into_inner);
        let cells: Vec<_> = groups.filter_map(|group| known.cells.get(&group)).collect();
        cells.iter().for_each(|cell| prefetch::shared(cell));
        let steps: [fn(&Arc<GroupAddrs>); 3] = [
            prefetch::shared,
            |addrs| prefetch::shared(&addrs.group_inbox),
            |addrs| addrs.group_inbox.prefetch(),
        ];
        for step in steps {
            for cell in &cells {
                cell.addrs.read().unwrap_or_else(PoisonError::into_inner).iter().for_each(step);
            }
        }
    }

    /// The group with this name, and its cell. Its cost does not grow with the groups: the server
    /// asks for every request.
    pub fn group_named(&self, name: &str) -> Option<(GroupId, Arc<GroupCell>)> {
        let groups = self.groups.read().unwrap_or_else(PoisonError::into_inner);
        let id = *groups.names.get(name)?;
        Some((id, groups.cells.get(&id)?.clone()))
    }

    /// Every group on this node, ascending.
    pub fn groups(&self) -> Vec<(GroupId, Arc<GroupCell>)> {
        let groups = self.groups.read().unwrap_or_else(PoisonError::into_inner);
        groups.cells.iter().map(|(id, cell)| (*id, cell.clone())).collect()
    }

    /// At most `len` groups behind `group`, ascending.
    pub(crate) fn groups_after(
        &self,
        group: GroupId,
        len: usize,
    ) -> Vec<(GroupId, Arc<GroupCell>)> {
        let groups = self.groups.read().unwrap_or_else(PoisonError::into_inner);
        let behind = groups.cells.range((Bound::Excluded(group), Bound::Unbounded));
        behind.take(len).map(|(id, cell)| (*id, cell.clone())).collect()
    }

    /// Adds a group, unless it is there; returns its cell, and whether it is new. A replica that never came to be
    /// makes room for the next one: the registry may have retired it.
    pub fn insert_group(&self, group: GroupId, status: GroupStatus) -> (Arc<GroupCell>, bool) {
        let mut groups = self.groups.write().unwrap_or_else(PoisonError::into_inner);
        let is_there = |cell: &&Arc<GroupCell>| {
            let is_made = cell.is_stored() || cell.is_claimed.load(Ordering::Acquire);
            is_made || cell.status().replica == status.replica
        };
        if let Some(cell) = groups.cells.get(&group).filter(is_there) {
            return (cell.clone(), false);
        }
        self.news.events.add(group, &status.name);
        groups.names.insert(status.name.clone(), group);
        let cell = Arc::new(GroupCell::with_news(status, self.news.clone()));
        self.news.changed();
        if let Some(replaced) = groups.cells.insert(group, cell.clone()) {
            replaced.mark_removed();
        }
        (cell, true)
    }

    /// Takes back a group whose creation failed.
    pub fn remove_group(&self, group: GroupId) {
        let mut groups = self.groups.write().unwrap_or_else(PoisonError::into_inner);
        if let Some(removed) = groups.cells.remove(&group) {
            removed.mark_removed();
            let name = removed.status().name;
            if groups.names.get(&name) == Some(&group) {
                groups.names.remove(&name);
            }
        }
        drop(groups);
        if self.elsewhere.group(group).is_none() {
            self.news.events.remove(group);
        }
        self.news.changed();
    }

    /// The node's snapshot transfer; `None` before its start.
    pub fn snapshot_transfer(&self) -> Option<Address<dyn SnapshotTransferMailbox>> {
        self.snapshot_transfer.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub(crate) fn set_snapshot_transfer(
        &self,
        snapshot_transfer: Address<dyn SnapshotTransferMailbox>,
    ) {
        *self.snapshot_transfer.write().unwrap_or_else(PoisonError::into_inner) =
            Some(snapshot_transfer);
    }

    /// The node's reconciler; `None` before its start.
    pub fn reconciler(&self) -> Option<Address<dyn ReconcilerMailbox>> {
        self.reconciler.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub(crate) fn set_reconciler(&self, reconciler: Address<dyn ReconcilerMailbox>) {
        *self.reconciler.write().unwrap_or_else(PoisonError::into_inner) = Some(reconciler);
    }

    /// How many groups there are.
    pub fn groups_len(&self) -> usize {
        self.groups.read().unwrap_or_else(PoisonError::into_inner).cells.len()
    }

    /// The link to a peer.
    pub fn link(&self, peer: NodeId) -> Option<Address<dyn LinkMailbox>> {
        self.links.read().unwrap_or_else(PoisonError::into_inner).get(&peer).cloned()
    }

    /// Offers messages to the link to a peer. They come back if it has not taken them.
    pub(crate) fn send(&self, peer: NodeId, envelopes: Vec<Envelope>) -> Result<(), Vec<Envelope>> {
        let Some(link) = self.link(peer) else { return Err(envelopes) };
        offer_or_keep(&link, ActorKind::PeerLink, SendEnvelopes { envelopes })
            .map_err(|refused| refused.into_inner().envelopes)
    }

    /// Every link, ascending by peer.
    pub fn links(&self) -> Vec<(NodeId, Address<dyn LinkMailbox>)> {
        let links = self.links.read().unwrap_or_else(PoisonError::into_inner);
        links.iter().map(|(peer, link)| (*peer, link.clone())).collect()
    }

    /// Takes out the link to a node that is no peer any more.
    pub(crate) fn remove_link(&self, peer: NodeId) -> Option<Address<dyn LinkMailbox>> {
        self.links.write().unwrap_or_else(PoisonError::into_inner).remove(&peer)
    }

    /// Sets the link to a peer: the first one, or a new incarnation.
    pub fn set_link(&self, peer: NodeId, link: Address<dyn LinkMailbox>) {
        self.links.write().unwrap_or_else(PoisonError::into_inner).insert(peer, link);
    }
}

impl ReplyPort for Directory {
    fn answer(&self, peer: NodeId, envelopes: Vec<Envelope>) {
        let _ = self.send(peer, envelopes); // The caller has a deadline.
    }

    fn leader(&self, group: GroupId) -> (Term, Option<NodeId>) {
        self.group(group)
            .map_or_else(Default::default, |cell| cell.with_status(|s| (s.term, s.leader)))
    }

    fn has_long_messages(&self) -> bool {
        self.beats.has_long_messages()
    }
}

#[cfg(test)]
mod tests;
