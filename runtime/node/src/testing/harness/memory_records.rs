//! What a node remembers beside its log and state, in memory: its bootstrap, its peers, the cluster's nodes, its fences.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::{Mutex, MutexGuard, PoisonError};

use polyraft_core::cluster::bootstrap::{BootstrapRecord, BootstrapStore};
use polyraft_core::cluster::cluster_map::{ClusterMap, ClusterMapStore};
use polyraft_core::cluster::fence::{FenceStore, Fences};
use polyraft_core::cluster::peer_data::{
    DataMark, ForeignData, Hello, PeerRegister, Replacement, Seen, Starts,
};
use polyraft_core::ids::NodeId;

/// The small files of one data directory.
#[derive(Debug, Default)]
pub struct Records(Mutex<Kept>);

/// What they say.
#[derive(Debug, Default, Clone)]
pub struct Kept {
    pub bootstrap: BootstrapRecord,
    pub map: ClusterMap,
    pub fences: Fences,
    pub starts: Starts,
    /// What each peer showed last.
    pub known: BTreeMap<NodeId, Seen>,
    /// Peers that were refused with an empty directory.
    pub newcomers: BTreeMap<NodeId, Replacement>,
    /// Directories that recoveries have given up.
    pub given_up: BTreeSet<(NodeId, u64)>,
    /// The copy of the registry, where no own replica has it.
    pub registry: Option<Vec<u8>>,
    /// How many of its next writes fail.
    pub registry_failures: u32,
    /// Whether the node has bootstrapped or joined a cluster since it started.
    pub has_bootstrapped: bool,
}

impl Kept {
    /// From now on `peer` must show this data directory.
    fn hold(&mut self, peer: NodeId, data: u64) {
        if self.known.get(&peer).is_none_or(|known| known.mark.data != data) {
            self.known.insert(peer, DataMark { data, incarnation: 0, boot: 0 }.into());
        }
    }
}

impl From<Kept> for Records {
    fn from(kept: Kept) -> Self {
        Self(Mutex::new(kept))
    }
}

impl Records {
    pub fn lock(&self) -> MutexGuard<'_, Kept> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl PeerRegister for Records {
    fn admit(&self, peer: NodeId, hello: &Hello) -> Result<(), ForeignData> {
        let mut kept = self.lock();
        if kept.given_up.contains(&(peer, hello.mark.data)) {
            return Err(ForeignData::GivenUp);
        }
        let known = *kept.known.entry(peer).or_insert(hello.mark.into());
        kept.newcomers.remove(&peer);
        hello.continues(known)?;
        if known.mark != hello.mark {
            kept.known.insert(peer, hello.mark.into());
        }
        Ok(())
    }

    fn give_up(&self, directories: &BTreeSet<(NodeId, u64)>) -> io::Result<()> {
        self.lock().given_up.extend(directories);
        Ok(())
    }

    fn given_up(&self) -> BTreeSet<(NodeId, u64)> {
        self.lock().given_up.clone()
    }

    fn save_registry(&self, copy: Option<&[u8]>) -> io::Result<()> {
        let mut kept = self.lock();
        if let Some(left) = kept.registry_failures.checked_sub(1) {
            kept.registry_failures = left;
            return Err(io::ErrorKind::StorageFull.into());
        }
        kept.registry = copy.map(Vec::from);
        Ok(())
    }

    fn saved_registry(&self) -> io::Result<Option<Vec<u8>>> {
        Ok(self.lock().registry.clone())
    }

    fn seen(&self, peer: NodeId) -> Option<Seen> {
        self.lock().known.get(&peer).copied()
    }

    fn note_sequence(&self, peer: NodeId, of: (u64, u64), sequence: u64) {
        let mut kept = self.lock();
        let seen = kept.known.get_mut(&peer);
        if let Some(seen) = seen.filter(|seen| (seen.mark.data, seen.mark.incarnation) == of) {
            seen.sequence = seen.sequence.max(sequence);
        }
    }

    fn refused_empty(&self, replacement: Replacement) {
        self.lock().newcomers.insert(replacement.peer, replacement);
    }

    fn replacements(&self) -> Vec<Replacement> {
        self.lock().newcomers.values().copied().collect()
    }
}

impl ClusterMapStore for Records {
    fn save(&self, map: &ClusterMap) -> io::Result<()> {
        let mut kept = self.lock();
        kept.map = map.clone();
        for (node, place) in map.nodes.iter().filter(|(_, place)| place.data != 0) {
            kept.hold(*node, place.data);
        }
        Ok(())
    }
}

impl BootstrapStore for Records {
    fn save(&self, record: &BootstrapRecord) -> io::Result<()> {
        self.lock().bootstrap = record.clone();
        Ok(())
    }

    fn found(&self, record: &BootstrapRecord) -> io::Result<()> {
        self.lock().has_bootstrapped = true;
        record.agreement.founders.iter().for_each(|(node, data)| self.lock().hold(*node, *data));
        BootstrapStore::save(self, record)
    }

    fn knows(&self, peer: NodeId, data: u64) -> bool {
        self.seen(peer).is_none_or(|seen| seen.mark.data == data)
    }
}

impl FenceStore for Records {
    fn save(&self, fences: &Fences) -> io::Result<()> {
        self.lock().fences = fences.clone();
        Ok(())
    }
}
