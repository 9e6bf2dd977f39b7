//! Fencing: takes a node or a replica with stale data out of service, and keeps it there across restarts.
//!
//! Promise: a fence holds in this process at once, and is written down until that succeeds.
//! Not here: the kinds of fences ([`polyraft_core::cluster::fence`]).

mod marks;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use polyraft_core::apply::gate::ApplyGate;
use polyraft_core::cluster::fence::{FenceStore, Fences, NodeFence, ReplicaFence};
use polyraft_core::ids::{GroupId, ReplicaId};
use polyraft_core::mutation::Mutation;

use crate::node::node_parts::NodeParts;

/// A node's fences, and where they are kept.
pub struct Fencing {
    store: Arc<dyn FenceStore>,
    known: Mutex<Known>,
    /// A copy of whether the node is fenced, for every request.
    is_node_fenced: AtomicBool,
}

struct Known {
    fences: Fences,
    saved: Fences,
    is_saving: bool,
    gates: BTreeMap<GroupId, ApplyGate>,
    /// The groups that were damaged before this start, and have not been read since.
    unverified: BTreeSet<GroupId>,
}

impl Fencing {
    /// With the fences that `store` has.
    pub fn new(store: Arc<dyn FenceStore>, fences: Fences) -> Self {
        let is_node_fenced = fences.node.is_some().into();
        let (saved, unverified) = (fences.clone(), fences.damaged.clone());
        let known = Known { saved, fences, is_saving: false, gates: BTreeMap::new(), unverified };
        Self { store, known: Mutex::new(known), is_node_fenced }
    }

    fn known(&self) -> MutexGuard<'_, Known> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Why the whole node is out of service, if it is.
    pub fn of_node(&self) -> Option<NodeFence> {
        self.is_node_fenced.load(SeqCst).then(|| self.known().fences.node).flatten()
    }

    /// The fence of one replica.
    pub(crate) fn of_replica(&self, group: GroupId, replica: ReplicaId) -> Option<ReplicaFence> {
        let fenced = self.known().fences.replicas.get(&group).copied();
        fenced.filter(|(fenced, _)| *fenced == replica).map(|(_, fence)| fence)
    }

    /// Whether the disk agrees on the fence of a group's replica, or on its having none.
    pub(crate) fn is_fence_saved(&self, group: GroupId) -> bool {
        let known = self.known();
        !known.is_saving && known.saved.replicas.get(&group) == known.fences.replicas.get(&group)
    }

    /// How many replicas have diverged from their leaders, or differ from most voters.
    pub fn diverged(&self) -> usize {
        let known = self.known();
        let fences = known.fences.replicas.values().map(|(_, fence)| fence);
        fences.filter(|it| matches!(it, ReplicaFence::Diverged | ReplicaFence::Differs)).count()
    }

    /// The groups that were damaged before this start, and have not been read since.
    pub(crate) fn unverified(&self) -> BTreeSet<GroupId> {
        self.known().unverified.clone()
    }

    /// Whether a group is one of [`Self::unverified`].
    pub(crate) fn is_unverified(&self, group: GroupId) -> bool {
        self.known().unverified.contains(&group)
    }

    /// A group's damage is known again, or gone.
    pub(crate) fn note_verified(&self, group: GroupId) {
        self.known().unverified.remove(&group);
    }

    fn save(&self, fences: Fences) {
        let saved = self.store.save(&fences);
        let mut known = self.known();
        known.is_saving = false;
        match saved {
            Ok(()) => known.saved = fences,
            Err(error) => tracing::warn!(%error, "what is out of service cannot be written down"),
        }
    }
}

impl NodeParts {
    /// Takes the whole node out of service for good: it serves no group and talks to no peer.
    pub(crate) fn fence_node(&self, fence: NodeFence) {
        self.fencing.known().fences.node.get_or_insert(fence);
        if !self.fencing.is_node_fenced.swap(true, SeqCst) {
            self.save_fences();
            self.heed_node_fence();
        }
    }

    /// Carries the node's fence out, if it has one.
    pub(crate) fn heed_node_fence(&self) {
        let Some(fence) = self.fencing.of_node() else { return };
        tracing::error!(reason = %fence, "this node is out of service");
        self.transport.shutdown();
        self.directory.elsewhere.close();
        for (group, _) in self.directory.groups() {
            self.quarantine(group, NODE_FENCED.to_owned(), false);
        }
    }

    /// Writes down why this node's replica of `group` is out of service.
    pub(crate) fn note_fence(&self, group: GroupId, fence: ReplicaFence) {
        let Some(cell) = self.directory.group(group) else { return };
        let replica = cell.with_status(|status| status.replica);
        self.fencing.known().fences.replicas.insert(group, (replica, fence));
        self.save_fences();
    }

    /// Takes this node's replica of `group` out of service if it is fenced; returns whether it is.
    pub(crate) fn heed_fence(&self, group: GroupId, replica: ReplicaId) -> bool {
        match (self.fencing.of_node(), self.fencing.of_replica(group, replica)) {
            (Some(_), _) => self.quarantine(group, NODE_FENCED.to_owned(), false),
            (
                None,
                Some(fence @ (ReplicaFence::Lost | ReplicaFence::Diverged | ReplicaFence::Differs)),
            ) => {
                self.quarantine(group, fence.to_string(), fence == ReplicaFence::Lost);
            }
            // The machine may have other storage by now: its applier checks that.
            (None, Some(ReplicaFence::StorageAhead { .. }) | None) => return false,
        }
        true
    }

    /// This node's replica of `group` was deleted.
    pub(crate) fn forget_fence(&self, group: GroupId) {
        self.fencing.known().gates.remove(&group);
        self.fencing.note_verified(group);
        self.lift_fence(group);
    }

    /// Lets this node's replica of `group` start again.
    pub(crate) fn lift_fence(&self, group: GroupId) {
        self.fencing.known().fences.replicas.remove(&group);
        self.save_fences();
    }

    /// Brings the list of damaged replicas up to date, for the next [`Self::save_fences`].
    pub(crate) fn list_damage(&self) {
        // In this order: a group leaves the first set only after it has entered the second.
        let mut damaged = self.fencing.unverified();
        damaged.extend(self.directory.damaged().into_iter().map(|(group, _)| group));
        self.fencing.known().fences.damaged = damaged;
    }

    /// Believes the peers that said before this start that the cluster has removed this node, until they connect.
    pub fn recall_removal(&self) {
        if Mutation::OwnRemovalForgotten.is_on() {
            return;
        }
        let removed_by = self.fencing.known().fences.removed_by.clone();
        removed_by.into_iter().for_each(|peer| self.directory.elsewhere.removed_earlier(peer));
        self.note_removal();
    }

    /// Stops or resumes the service of callers, and writes down whether the cluster has removed this node.
    pub(crate) fn note_removal(&self) {
        let is_removed = self.is_removed();
        self.directory.is_removed.store(is_removed, SeqCst);
        let mut removed_by = self.directory.elsewhere.removed_by();
        removed_by.retain(|_| is_removed);
        self.fencing.known().fences.removed_by = removed_by;
        self.save_fences();
    }

    /// Has a worker write the fences down, unless the disk has them.
    pub(crate) fn save_fences(&self) {
        let mut known = self.fencing.known();
        if known.fences != known.saved && !std::mem::replace(&mut known.is_saving, true) {
            let (fencing, fences) = (self.fencing.clone(), known.fences.clone());
            self.workers.run(Box::new(move || fencing.save(fences)));
        }
    }
}

/// The reason that each group of a fenced node gives.
const NODE_FENCED: &str = "its node is out of service";
