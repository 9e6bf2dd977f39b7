//! Cluster handle: what a running node has learnt of its cluster, and keeps in memory only.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64};
use std::sync::{Mutex, RwLock};
use std::time::Duration;

use polyraft_core::ids::{GroupId, LogIndex, ReplicaId};
use polyraft_core::ports::PeerAddress;
use polyraft_core::time::Moment;

use crate::cluster::lost_data::LostData;
use crate::cluster::registry_calls::RegistryCalls;
use crate::cluster::registry_view::RegistryView;
use crate::cluster::store_damage::StoreDamage;

/// Shared by the actors of one node.
#[derive(Default)]
pub(crate) struct ClusterHandle {
    /// The nodes that this one has links to, once they were set.
    pub peers: RwLock<Option<Vec<PeerAddress>>>,
    pub registry_calls: RegistryCalls,
    pub registry_view: RegistryView,
    /// Whether no quorum has answered the reconciler's last read.
    pub is_registry_silent: AtomicBool,
    /// Set once the view has the copy that an earlier process may have saved.
    pub saved_registry_read: tokio::sync::OnceCell<()>,
    /// The last revision of the registry that needs no saving. Locked while one is saved.
    pub saved_revision: tokio::sync::Mutex<u64>,
    /// Whether the replicas that the node had at its start, or replaces, have voted.
    pub has_arrived: AtomicBool,
    /// Whether the program has asked for a registry.
    pub is_registry_wanted: AtomicBool,
    /// Whether that has had several voters since, or all that it should have.
    pub had_registry_voters: AtomicBool,
    pub is_supervisor_hung: AtomicBool,
    /// Heartbeat intervals since the reconciler last ran. Unlike a time, they stop while the process is paused.
    pub reconciler_silence: AtomicU32,
    pub lost_data: LostData,
    /// Since when the node has let connected peers tell the registry of their groups first.
    pub waits_since: Mutex<Option<tokio::time::Instant>>,
    /// When a command was held last, since the node's start.
    pub held_at_seconds: AtomicU64,
    /// Groups that were bootstrapped here apart from the cluster's.
    pub apart: Mutex<BTreeSet<GroupId>>,
    /// The replicas that the reconciler has last asked to have replaced. Each change wakes the repairs.
    pub damaged: tokio::sync::watch::Sender<BTreeMap<GroupId, ReplicaId>>,
    pub shrinks: Mutex<Shrinks>,
    /// Notified when one of them begins to wait.
    pub shrink_waits: tokio::sync::Notify,
    pub store_damage: StoreDamage,
    /// Notified while the log knows of damaged entries.
    pub bad_entries: tokio::sync::Notify,
    /// When the last complete round of the scrub ended.
    pub scrubbed: Mutex<Option<Moment>>,
    /// Held during a change of topics or layouts.
    pub metadata_calls: tokio::sync::Mutex<()>,
    /// Of each group: when it was measured last, its busy time then, and its load in microseconds per second.
    pub loads: Mutex<BTreeMap<GroupId, (Moment, Duration, u64)>>,
    /// Used and total bytes.
    pub disk: Mutex<Option<(u64, u64)>>,
    /// Leads to the program, if it makes reports.
    pub reporter:
        Mutex<Option<tokio::sync::mpsc::Sender<tokio::sync::oneshot::Sender<bytes::Bytes>>>>,
}

/// A change that leaves a group this node's replica, and one more at most.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Shrink {
    pub group: GroupId,
    /// The configuration that it changes.
    pub seen: LogIndex,
    /// Of the group's record.
    pub generation: u64,
}

/// The shrinks of the groups that are led here.
#[derive(Default)]
pub(crate) struct Shrinks {
    /// Those of the reconciler's last pass that have no verdict.
    pub waiting: Vec<Shrink>,
    /// Whether the replica was found sound, and until when that counts.
    pub verdicts: BTreeMap<Shrink, (bool, tokio::time::Instant)>,
    /// The same of whether the other voter has answered a query.
    pub answers: BTreeMap<Shrink, (bool, tokio::time::Instant)>,
    pub queries: tokio::task::JoinSet<(Shrink, bool)>,
}
