//! Registry pool: a test hook by which the simulated nodes of one cluster keep each revision of the registry only once.
//!
//! Each node still receives and checks every change. A hundred copies of a large registry would not fit one machine.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use polyraft_core::cluster::registry::Registry;
use polyraft_core::cluster::registry::feed::MetadataChange;

/// All changes, and the registries that are in use, by revision.
#[derive(Debug, Default)]
pub struct RegistryPool {
    changes: BTreeMap<u64, MetadataChange>,
    registries: BTreeMap<u64, Weak<Registry>>,
}

impl RegistryPool {
    /// Replaces `changes` by the pool's. Returns the registry after the last one, if another node has it.
    pub(super) fn share(&mut self, changes: &mut [MetadataChange]) -> Option<Arc<Registry>> {
        for change in &mut *changes {
            *change = self.changes.entry(change.revision()).or_insert(change.clone()).clone();
        }
        self.registries.get(&changes.last()?.revision())?.upgrade()
    }

    pub(super) fn add(&mut self, registry: &Arc<Registry>) {
        self.registries.insert(registry.revision(), Arc::downgrade(registry));
    }
}
