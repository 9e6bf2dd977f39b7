//! Node heartbeats: what this node and each peer exchange every heartbeat interval, for all groups together.
//!
//! ```text
//! Tick ─heartbeat→ Transport ═ peer ═→ LinkEvents ─heard→ NodeHeartbeats
//! Tick ─pulse→ live nodes → groups, which quiesce while their nodes are live
//! ```
//!
//! Node heartbeats pass no group, disk or mailbox, so that a busy node answers them too.
//!
//! A quiesced group would not notice that its leader's replica is gone while the node runs. So each heartbeat asks
//! about some of the groups that the peer is believed to lead, and the next one back denies those that it does not. The
//! same scan names the faulted replicas that the peer still reports in sync.

use std::collections::{BTreeMap, BTreeSet};
use std::mem::take;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock};
use std::time::Duration;

use metrics::Histogram;
use polyraft_core::cluster::cluster_version::{NEWEST, WITH_LONG_KEYS};
use polyraft_core::cluster::leader_reports::ReportStatus;
use polyraft_core::cluster::node_support::{LiveNodes, NodeSupport};
use polyraft_core::cluster::peer_data::PeerRegister;
use polyraft_core::ids::{GroupId, NodeId};
use polyraft_core::ports::{Lane, Transport};
use polyraft_core::status::{Health, Role};
use polyraft_core::time::Moment;
use polyraft_core::wire::heartbeat_wire::{HeartbeatFrame, Lead};

use crate::directory::Directory;
use crate::messages::group::{LeaderDenied, MemberOut};

/// Groups that one heartbeat asks about, and that one round scans: 10,000 take seconds, and fit datagrams.
const ASKED_MAX: usize = 100;
const SCANNED_MAX: usize = 400;
/// Probes that one heartbeat names.
const PROBES_MAX: usize = 64;

/// Tracks which nodes are live. None is live before the exchange begins, or on a node without peers.
#[derive(Default)]
pub struct NodeHeartbeats {
    table: Mutex<Option<Table>>,
    live: RwLock<Arc<LiveNodes>>,
    /// Grows with each change of `live`.
    version: AtomicU64,
    /// The cluster version, as of the last heartbeat.
    cluster_version: AtomicU32,
    /// Not in `table`, which is locked during calls of the transport: the transport's events change this.
    heard_on_link: Mutex<BTreeSet<NodeId>>,
}

/// What one round of heartbeats says, and where it goes.
pub(crate) struct Round<'a> {
    /// The nodes that this one has links to.
    pub peers: Vec<NodeId>,
    /// Every node that may count on an earlier incarnation of this one.
    pub acquaintances: BTreeSet<NodeId>,
    /// Whether this node's groups can lead.
    pub can_lead: bool,
    /// How far this node's journal is.
    pub sequence: u64,
    /// How full its disk is; 0 if unknown.
    pub disk_percent: u32,
    /// Its wall clock.
    pub wall_ms: u64,
    /// Where it holds the cluster version.
    pub hold_version: Option<u32>,
    pub directory: &'a Directory,
    pub register: &'a dyn PeerRegister,
    pub transport: &'a dyn Transport,
}

struct Table {
    support: NodeSupport,
    peers: BTreeMap<NodeId, Peer>,
    /// The last group that was scanned for a question.
    scanned_to: GroupId,
    /// The peers that get none.
    muted: BTreeSet<NodeId>,
}

/// What a scan has found for one peer.
#[derive(Default)]
struct Questions {
    /// Groups that follow a leader there.
    asked: Vec<Lead>,
    /// Groups that it wrongly takes to follow.
    out: Vec<GroupId>,
}

/// What is kept for one peer.
struct Peer {
    /// How full its disk is, by its last heartbeat.
    disk_percent: u32,
    /// How long its process had run when it sent its last heartbeat.
    uptime: Duration,
    /// Where it holds the cluster version, by its last heartbeat.
    hold_version: Option<u32>,
    /// To be sent with the next heartbeat.
    denied: Vec<Lead>,
    probes: Vec<u64>,
    /// What its last heartbeat said: the cluster version that it supports, and its journal's start and position.
    said: Option<(u32, (u64, u64), u64)>,
    sent: Interval,
    heard: Interval,
}

/// The time between two heartbeats.
struct Interval {
    last: Option<Moment>,
    histogram: Histogram,
}

impl Interval {
    fn ends(&mut self, now: Moment) {
        if let Some(before) = self.last.replace(now).filter(|before| *before < now) {
            self.histogram.record(now.since(before));
        }
    }
}

impl Peer {
    fn of(peer: NodeId) -> Self {
        let label = || [("peer", peer.to_string())];
        let interval = |histogram| Interval { last: None, histogram };
        Self {
            disk_percent: 0,
            uptime: Duration::ZERO,
            denied: Vec::new(),
            probes: Vec::new(),
            said: None,
            hold_version: None,
            sent: interval(metrics::histogram!(
                "polyraft_heartbeat_sent_interval_seconds",
                &label()
            )),
            heard: interval(metrics::histogram!("polyraft_heartbeat_interval_seconds", &label())),
        }
    }
}

impl NodeHeartbeats {
    /// Starts the exchange of heartbeats. A peer is live for an election timeout after its last one. Without effect
    /// once it has begun.
    pub(crate) fn begin(&self, now: Moment, support: impl FnOnce() -> NodeSupport) {
        let mut table = self.table();
        if table.is_none() {
            let mut support = support();
            self.publish(support.live_nodes(now));
            let (peers, muted) = Default::default();
            *table = Some(Table { support, peers, scanned_to: GroupId::new(0), muted });
        }
    }

    /// Which nodes are live, if that has changed since `version`, which is then brought up to date.
    pub fn news(&self, version: &mut u64) -> Option<Arc<LiveNodes>> {
        let current = self.version.load(SeqCst);
        (std::mem::replace(version, current) != current)
            .then(|| self.live.read().unwrap_or_else(PoisonError::into_inner).clone())
    }

    /// Whether this node has supported `peer`, and does no longer.
    pub(crate) fn is_away(&self, peer: NodeId) -> bool {
        self.live.read().unwrap_or_else(PoisonError::into_inner).away.contains(&peer)
    }

    /// The cluster version as of the last heartbeat, for frequent callers.
    pub(crate) fn cluster_version(&self) -> u32 {
        self.cluster_version.load(SeqCst)
    }

    /// Whether every peer takes messages in pieces.
    pub(crate) fn has_long_messages(&self) -> bool {
        self.cluster_version() >= WITH_LONG_KEYS
    }

    /// Replaces [`Self::cluster_version`].
    pub(crate) fn set_cluster_version(&self, version: u32) {
        self.cluster_version.store(version, SeqCst);
    }

    /// The cluster version that each peer has announced last, since this node started.
    pub(crate) fn versions(&self) -> BTreeMap<NodeId, u32> {
        let table = self.table();
        let peers = table.iter().flat_map(|table| &table.peers);
        peers.filter_map(|(node, peer)| Some((*node, peer.said?.0))).collect()
    }

    /// The peers that have sent a heartbeat on their present connection. Another one may have restarted since its last
    /// heartbeat, with another release or hold.
    pub(crate) fn heard_on_link(&self) -> MutexGuard<'_, BTreeSet<NodeId>> {
        self.heard_on_link.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The peers whose last heartbeat held the cluster version, and where.
    pub(crate) fn version_holds(&self) -> BTreeMap<NodeId, u32> {
        let table = self.table();
        let peers = table.iter().flat_map(|table| &table.peers);
        peers.filter_map(|(node, peer)| Some((*node, peer.hold_version?))).collect()
    }

    /// How full a peer has last said that its disk is; 0 if it has not.
    pub(crate) fn disk_percent(&self, peer: NodeId) -> u32 {
        self.table().as_ref().and_then(|it| it.peers.get(&peer)).map_or(0, |it| it.disk_percent)
    }

    /// How long a peer's process had run when it sent its last heartbeat; zero if none has come.
    pub(crate) fn uptime(&self, peer: NodeId) -> Duration {
        let table = self.table();
        table.as_ref().and_then(|it| it.peers.get(&peer)).map_or(Duration::ZERO, |it| it.uptime)
    }

    fn table(&self) -> MutexGuard<'_, Option<Table>> {
        self.table.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Publishes which nodes are live, and then sends the heartbeats of `round`. Groups must know of a peer's restart
    /// before a heartbeat tells the peer so, since it votes from then on. Returns whether the live nodes have changed.
    pub(crate) fn pulse(&self, now: Moment, stall: Duration, round: Option<Round<'_>>) -> bool {
        let mut table = self.table();
        let Some(table) = table.as_mut() else { return false };
        table.support.set_stall(stall);
        let has_changed = self.publish(table.support.live_nodes(now));
        if let Some(round) = round {
            table.send(round, now);
        }
        has_changed
    }

    fn publish(&self, live: LiveNodes) -> bool {
        let mut published = self.live.write().unwrap_or_else(PoisonError::into_inner);
        let has_changed = live != **published;
        if has_changed {
            *published = Arc::new(live);
            self.version.fetch_add(1, SeqCst);
        }
        has_changed
    }

    /// From now on these peers get no heartbeats, so that both ends take their links for broken.
    pub(crate) fn mute(&self, peers: BTreeSet<NodeId>) {
        if let Some(table) = self.table().as_mut() {
            for peer in peers.difference(&table.muted) {
                tracing::warn!(%peer, "the actor of a link hangs, and the link counts as broken");
            }
            table.muted = peers;
        }
    }

    /// A probe has arrived.
    pub(crate) fn probed(&self, from: NodeId, number: u64) {
        if let Some(peer) = self.table().as_mut().and_then(|table| table.peers.get_mut(&from))
            && peer.probes.len() < PROBES_MAX
        {
            peer.probes.push(number);
        }
    }

    /// A heartbeat has arrived.
    pub(crate) fn heard(
        &self,
        directory: &Directory,
        from: NodeId,
        frame: HeartbeatFrame,
        now: Moment,
    ) {
        let mut table = self.table();
        let Some(Table { support, peers, .. }) = table.as_mut() else { return };
        let Some(peer) = peers.get_mut(&from) else { return };
        support.on_heartbeat(from, &frame.beat, now);
        let echoed = support.echoed(&frame.beat);
        peer.heard.ends(now);
        peer.hold_version = frame.hold_version;
        peer.said = Some((frame.version, (frame.beat.data, frame.beat.life), frame.sequence));
        peer.disk_percent = frame.disk_percent;
        peer.uptime = frame.beat.sent.since_start();
        let leads = |(group, term): &Lead| {
            directory.group(*group).is_some_and(|cell| {
                cell.with_status(|s| {
                    s.role == Role::Leader && s.term == *term && !s.health.is_out()
                })
            })
        };
        let asked = frame.asked.into_iter().take(ASKED_MAX);
        peer.denied = asked.filter(|lead| !leads(lead)).collect();
        drop(table);
        self.heard_on_link().insert(from);
        directory.fitness.conditions().on_probes_arrived(from, &frame.probes);
        directory.fitness.on_heartbeat(from, echoed, (frame.wall_ms, frame.condition), now);
        directory.leaders.on_status(from, &frame.reports, now);
        for group in frame.reports.out.into_iter().take(SCANNED_MAX) {
            directory.tell(group, MemberOut { node: from });
        }
        for (group, term) in frame.denied {
            directory.tell(group, LeaderDenied { term });
        }
    }
}

impl Table {
    fn send(&mut self, round: Round<'_>, now: Moment) {
        let Round {
            peers,
            acquaintances,
            can_lead,
            sequence,
            disk_percent,
            wall_ms,
            hold_version,
            directory,
            register,
            transport,
        } = round;
        let mut questions = self.scan(directory, &peers);
        let Self { support, peers: known, muted, .. } = self;
        let condition = directory.fitness.conditions().own().clone();
        support.set_peers(acquaintances);
        known.retain(|peer, _| peers.contains(peer));
        for peer in peers.into_iter().filter(|peer| !muted.contains(peer)) {
            let known = known.entry(peer).or_insert_with(|| Peer::of(peer));
            let Questions { asked, out } = questions.remove(&peer).unwrap_or_default();
            let reports = ReportStatus { out, ..directory.leaders.status(peer, now) };
            let beat = support.heartbeat(peer, now, can_lead);
            if let Some((_, start, sequence)) = known.said {
                register.note_sequence(peer, start, sequence);
            }
            let denied = take(&mut known.denied);
            let frame = HeartbeatFrame {
                beat,
                asked,
                denied,
                version: NEWEST,
                hold_version,
                sequence,
                reports,
                disk_percent,
                wall_ms,
                condition: Some(condition.clone()),
                probes: known.probes.clone(),
            };
            if transport.try_send(peer, Lane::Control, frame.encode()).is_ok() {
                known.sent.ends(now);
                known.probes.clear();
            }
        }
    }

    /// Scans the next groups, once for all peers.
    fn scan(&mut self, directory: &Directory, peers: &[NodeId]) -> BTreeMap<NodeId, Questions> {
        let cells = directory.groups_after(self.scanned_to, SCANNED_MAX);
        let mut found = BTreeMap::<NodeId, Questions>::new();
        self.scanned_to = GroupId::new(0); // Unless there are more.
        for (at, (group, cell)) in cells.into_iter().enumerate() {
            let (is_faulted, followed, term) = cell.with_status(|it| {
                let followed = it.leader.filter(|_| it.role == Role::Follower);
                (matches!(it.health, Health::Faulted(_)), followed, it.term)
            });
            // The log of a witness counts.
            if is_faulted && !cell.witness().is_running() {
                let misled = peers.iter().filter(|it| directory.leaders.is_counted_by(group, **it));
                misled.for_each(|peer| found.entry(*peer).or_default().out.push(group));
            }
            let is_full = followed.is_some_and(|leader| {
                let asked = &mut found.entry(leader).or_default().asked;
                asked.push((group, term));
                asked.len() == ASKED_MAX
            });
            if is_full || at + 1 == SCANNED_MAX {
                self.scanned_to = group;
                break;
            }
        }
        found
    }
}
