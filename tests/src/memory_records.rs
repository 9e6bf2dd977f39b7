//! What a node remembers beside its log and state, in memory: its founding, its peers, the cluster's nodes.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Mutex, MutexGuard, PoisonError};

use polyraft_core::ids::NodeId;
use polyraft_core::membership::cluster_map::{ClusterMap, ClusterMapStore};
use polyraft_core::membership::fence::{FenceStore, Fences};
use polyraft_core::membership::founding::{FoundingRecord, FoundingStore};
use polyraft_core::membership::peer_data::{ForeignData, Hello, PeerRegister, Replacement};

/// Peers that were refused with an empty directory.
#[derive(Debug, Default)]
pub(crate) struct Newcomers(Mutex<BTreeMap<NodeId, Replacement>>);

impl Newcomers {
    pub(crate) fn lock(&self) -> MutexGuard<'_, BTreeMap<NodeId, Replacement>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl PeerRegister for Newcomers {
    /// The cluster connects nobody who is refused.
    fn admit(&self, _: NodeId, _: &Hello) -> Result<(), ForeignData> {
        Ok(())
    }

    fn replacements(&self) -> Vec<Replacement> {
        self.lock().values().copied().collect()
    }
}

/// A cluster map in memory.
#[derive(Debug, Default)]
pub(crate) struct MapDisk(pub(crate) Mutex<ClusterMap>);

impl ClusterMapStore for MapDisk {
    fn save(&self, map: &ClusterMap) -> io::Result<()> {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = map.clone();
        Ok(())
    }
}

/// A founding record in memory.
#[derive(Debug, Default)]
pub(crate) struct FoundingDisk(pub(crate) Mutex<FoundingRecord>);

impl FoundingStore for FoundingDisk {
    fn save(&self, record: &FoundingRecord) -> io::Result<()> {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = record.clone();
        Ok(())
    }

    fn found(&self, record: &FoundingRecord) -> io::Result<()> {
        self.save(record)
    }

    /// The cluster connects nobody who is not.
    fn knows(&self, _: NodeId, _: u64) -> bool {
        true
    }
}

/// Fences in memory.
#[derive(Debug, Default)]
pub(crate) struct FenceDisk(pub(crate) Mutex<Fences>);

impl FenceStore for FenceDisk {
    fn save(&self, fences: &Fences) -> io::Result<()> {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = fences.clone();
        Ok(())
    }
}
