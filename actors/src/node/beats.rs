//! Beats: what this node and each of its peers tell each other every heartbeat interval, for all groups together.
//!
//! ```text
//! Tick ─beat→ Transport ═ peer ═→ LinkEvents ─heard→ Beats
//! Tick ─look→ NearNodes → groups, which rest for as long as their nodes are near
//! ```
//!
//! Beats pass no group, disk or mailbox, so that a busy node answers them too.
//!
//! A group that rests would not notice that its leader's replica is gone while the node lives. So each beat asks about
//! some of the groups that the peer is believed to lead, and the next one back denies those that it does not.

use std::collections::{BTreeMap, BTreeSet};
use std::mem::take;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock};

use metrics::Histogram;
use polyraft_core::ids::{GroupId, NodeId};
use polyraft_core::membership::cluster_version::{NEWEST, WITH_LONG_KEYS};
use polyraft_core::membership::node_support::{NearNodes, NodeSupport};
use polyraft_core::ports::Lane;
use polyraft_core::status::Role;
use polyraft_core::time::Moment;
use polyraft_core::wire::beat_wire::{BeatFrame, Lead};

use crate::group::messages::LeaderDenied;
use crate::node::directory::Directory;
use crate::node::node_parts::NodeParts;
use crate::runtime::mailbox::{ActorKind, offer};

/// Groups that one beat asks about, and that are looked at for it: 10,000 take seconds, and fit datagrams.
const ASKED_MAX: usize = 100;
const LOOKED_AT_MAX: usize = 400;

/// Who is near. Before it begins, and on a node without peers, nobody is.
#[derive(Default)]
pub struct Beats {
    table: Mutex<Option<Table>>,
    near: RwLock<Arc<NearNodes>>,
    /// Counts what `near` has been.
    version: AtomicU64,
    /// The cluster version, as of the last beat.
    cluster_version: AtomicU32,
}

struct Table {
    support: NodeSupport,
    peers: BTreeMap<NodeId, Peer>,
}

/// What is kept for one peer.
struct Peer {
    /// The last group that was looked at for a question.
    looked_at: GroupId,
    /// To be told with the next beat.
    denied: Vec<Lead>,
    /// What its last beat said: the cluster version that it supports, and how far which start of its journal is.
    said: Option<(u32, (u64, u64), u64)>,
    sent: Interval,
    heard: Interval,
}

/// The time between two beats.
struct Interval {
    last: Option<Moment>,
    figure: Histogram,
}

impl Interval {
    fn ends(&mut self, now: Moment) {
        if let Some(before) = self.last.replace(now).filter(|before| *before < now) {
            self.figure.record(now.since(before));
        }
    }
}

impl Peer {
    fn of(peer: NodeId) -> Self {
        let label = || [("peer", peer.to_string())];
        let interval = |figure| Interval { last: None, figure };
        Self {
            looked_at: GroupId::new(0),
            denied: Vec::new(),
            said: None,
            sent: interval(metrics::histogram!(
                "polyraft_heartbeat_sent_interval_seconds",
                &label()
            )),
            heard: interval(metrics::histogram!("polyraft_heartbeat_interval_seconds", &label())),
        }
    }
}

impl Beats {
    /// From now on this node exchanges beats. A peer is near for an election timeout after its last one. Without effect
    /// once it has begun.
    pub(crate) fn begin(&self, parts: &NodeParts) {
        let mut table = self.table();
        if table.is_none() {
            let (now, patience) = (parts.clock.now(), parts.election_timeout());
            let mut support = NodeSupport::new(parts.data, parts.incarnation, patience, now);
            support.set_peers(acquaintances(parts));
            self.publish(support.near(now));
            *table = Some(Table { support, peers: BTreeMap::new() });
        }
    }

    /// Which nodes are near, if that has changed since `version`, which is then brought up to date.
    pub fn news(&self, version: &mut u64) -> Option<Arc<NearNodes>> {
        let current = self.version.load(SeqCst);
        (std::mem::replace(version, current) != current)
            .then(|| self.near.read().unwrap_or_else(PoisonError::into_inner).clone())
    }

    /// Whether this node has supported `peer`, and does no longer.
    pub(crate) fn is_away(&self, peer: NodeId) -> bool {
        self.near.read().unwrap_or_else(PoisonError::into_inner).away.contains(&peer)
    }

    /// [`NodeParts::cluster_version`] as of the last beat, for what asks often.
    pub(crate) fn cluster_version(&self) -> u32 {
        self.cluster_version.load(SeqCst)
    }

    /// Whether every peer takes messages in pieces.
    pub(crate) fn has_long_messages(&self) -> bool {
        self.cluster_version() >= WITH_LONG_KEYS
    }

    /// Reads the cluster version anew.
    pub(crate) fn note_version(&self, parts: &NodeParts) {
        self.cluster_version.store(parts.cluster_version(), SeqCst);
    }

    /// The cluster version that each peer has announced last, since this node started.
    pub(crate) fn versions(&self) -> BTreeMap<NodeId, u32> {
        let table = self.table();
        let peers = table.iter().flat_map(|table| &table.peers);
        peers.filter_map(|(node, peer)| Some((*node, peer.said?.0))).collect()
    }

    fn table(&self) -> MutexGuard<'_, Option<Table>> {
        self.table.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Publishes which nodes are near, and then sends each peer a beat if `is_beat`. Groups must know of a peer's restart
    /// before a beat tells the peer so, since it votes from then on. Returns whether other nodes are near than before.
    pub(crate) fn pulse(&self, parts: &NodeParts, now: Moment, is_beat: bool) -> bool {
        if is_beat {
            self.note_version(parts);
        }
        let mut table = self.table();
        let Some(table) = table.as_mut() else { return false };
        table.support.set_stall(parts.log_progress.stalled_for(now));
        let has_changed = self.publish(table.support.near(now));
        if is_beat {
            table.send(parts, now);
        }
        has_changed
    }

    fn publish(&self, near: NearNodes) -> bool {
        let mut published = self.near.write().unwrap_or_else(PoisonError::into_inner);
        let has_changed = near != **published;
        if has_changed {
            *published = Arc::new(near);
            self.version.fetch_add(1, SeqCst);
        }
        has_changed
    }

    /// A beat has arrived.
    pub(crate) fn heard(&self, directory: &Directory, from: NodeId, frame: BeatFrame, now: Moment) {
        let mut table = self.table();
        let Some(Table { support, peers }) = table.as_mut() else { return };
        let Some(peer) = peers.get_mut(&from) else { return };
        support.on_beat(from, &frame.beat, now);
        peer.heard.ends(now);
        peer.said = Some((frame.version, (frame.beat.data, frame.beat.life), frame.sequence));
        let leads = |(group, term): &Lead| {
            directory.group(*group).is_some_and(|cell| {
                cell.look(|s| s.role == Role::Leader && s.term == *term && !s.health.is_out())
            })
        };
        let asked = frame.asked.into_iter().take(ASKED_MAX);
        peer.denied = asked.filter(|lead| !leads(lead)).collect();
        drop(table);
        for (group, term) in frame.denied {
            if let Some(addrs) = directory.group(group).and_then(|cell| cell.addrs()) {
                let _ = offer(&addrs.group, ActorKind::Group, LeaderDenied { term });
            }
        }
    }
}

/// Every node that may count on an earlier life of this one: also those that are not connected yet, because only the
/// registry knows them.
fn acquaintances(parts: &NodeParts) -> BTreeSet<NodeId> {
    let map = parts.cluster.map();
    let mapped = map.nodes.keys().copied().filter(|node| *node != parts.node);
    mapped.chain(parts.peers()).collect()
}

impl Table {
    fn send(&mut self, parts: &NodeParts, now: Moment) {
        let (peers, asks) = (parts.peers(), parts.can_lead(now));
        let Self { support, peers: known } = self;
        support.set_peers(acquaintances(parts));
        known.retain(|peer, _| peers.contains(peer));
        for peer in peers {
            let known = known.entry(peer).or_insert_with(|| Peer::of(peer));
            let asked = known.questions(&parts.directory, peer);
            let beat = support.beat(peer, now, asks);
            if let Some((_, start, sequence)) = known.said {
                parts.register.note_sequence(peer, start, sequence);
            }
            let (denied, sequence) = (take(&mut known.denied), parts.log_progress.sequence());
            let frame = BeatFrame { beat, asked, denied, version: NEWEST, sequence };
            if parts.transport.try_send(peer, Lane::Control, frame.encode()).is_ok() {
                known.sent.ends(now);
            }
        }
    }
}

impl Peer {
    /// The next groups that follow a leader on `peer`.
    fn questions(&mut self, directory: &Directory, peer: NodeId) -> Vec<Lead> {
        let cells = directory.groups_after(self.looked_at, LOOKED_AT_MAX);
        let mut asked = Vec::new();
        self.looked_at = GroupId::new(0); // Unless there are more.
        for (at, (group, cell)) in cells.iter().enumerate() {
            asked.extend(cell.look(|status| {
                let follows = status.role == Role::Follower && status.leader == Some(peer);
                follows.then_some((*group, status.term))
            }));
            if asked.len() == ASKED_MAX || at + 1 == LOOKED_AT_MAX {
                self.looked_at = *group;
                break;
            }
        }
        asked
    }
}
