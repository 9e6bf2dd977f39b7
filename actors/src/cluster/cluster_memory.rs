//! Cluster memory: which nodes the cluster has, as this node learnt it last.
//!
//! Promise: a newer map is never replaced by an older one, neither here nor on the disk.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use polyraft_core::cluster::cluster_map::{ClusterMap, ClusterMapStore};

use crate::runtime::workers::Workers;

/// The map, and where it is kept.
pub struct ClusterMemory {
    store: Arc<dyn ClusterMapStore>,
    known: Mutex<Known>,
    on_version: Box<dyn Fn(u32) + Send + Sync>,
}

struct Known {
    map: Arc<ClusterMap>,
    /// The map that the disk has.
    saved: Arc<ClusterMap>,
    is_saving: bool,
}

impl ClusterMemory {
    /// With the map that `store` has.
    pub fn new(store: Arc<dyn ClusterMapStore>, map: ClusterMap) -> Self {
        let map = Arc::new(map);
        let known = Known { saved: map.clone(), map, is_saving: false };
        Self { store, known: Mutex::new(known), on_version: Box::new(drop) }
    }

    /// Calls `tell` with the cluster version that the disk has, now and after each change of the map.
    #[must_use]
    pub fn on_version(self, tell: impl Fn(u32) + Send + Sync + 'static) -> Self {
        tell(self.known().saved.version);
        Self { on_version: Box::new(tell), ..self }
    }

    fn known(&self) -> MutexGuard<'_, Known> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The newest map.
    pub fn map(&self) -> Arc<ClusterMap> {
        self.known().map.clone()
    }

    /// Takes over what is newer, and has a worker write it down if nodes or version have changed. Returns whether the disk
    /// has it; if not, ask again.
    pub(crate) fn learn(self: &Arc<Self>, map: ClusterMap, workers: &dyn Workers) -> bool {
        let mut known = self.known();
        if map.revision >= known.map.revision {
            known.map = Arc::new(map);
        }
        let is_saved =
            known.saved.nodes == known.map.nodes && known.saved.version == known.map.version;
        if !is_saved && !known.is_saving {
            known.is_saving = true;
            let (memory, map) = (self.clone(), known.map.clone());
            workers.run(Box::new(move || memory.save(map)));
        }
        is_saved
    }

    fn save(&self, map: Arc<ClusterMap>) {
        let saved = self.store.save(&map).map(|()| (self.on_version)(map.version));
        let mut known = self.known();
        known.is_saving = false;
        match saved {
            Ok(()) => known.saved = map,
            Err(error) => tracing::warn!(%error, "the cluster's nodes cannot be written down"),
        }
    }
}
