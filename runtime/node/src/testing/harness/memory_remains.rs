//! Remains: the data directory of a node in memory, and what an operator can do with one.

use std::sync::Arc;

use polyraft_storage::MemoryDisks;

use super::memory_records::{Kept, Records};
use super::store_faults::StoreFaults;

/// What a node leaves behind when it stops, and starts from.
#[derive(Debug, Clone, Default)]
pub struct NodeRemains {
    /// Its disks.
    pub disks: MemoryDisks,
    /// The faults of its journal and state store.
    pub store_faults: Arc<StoreFaults>,
    /// Which data the disks are: 0 until the first start.
    pub data: u64,
    pub starts: u64,
    pub records: Arc<Records>,
}

impl NodeRemains {
    /// A backup: what is on the disks now, on disks of its own.
    #[must_use]
    pub fn copy(&self) -> Self {
        let records = Arc::new(self.records.lock().clone().into());
        Self { disks: self.disks.copy(), store_faults: Arc::default(), records, ..*self }
    }

    /// Whether a node was started on them.
    pub fn is_used(&self) -> bool {
        self.starts > 0
    }

    /// Whether they were opened less often.
    pub fn is_older_than(&self, other: &Self) -> bool {
        self.starts < other.starts
    }

    /// The data of a node's first start is told by its id; what is put there later is another's.
    #[must_use]
    pub fn wiped() -> Self {
        Self::empty(u64::MAX)
    }

    /// A new directory with this number.
    #[must_use]
    pub fn empty(data: u64) -> Self {
        Self { data, ..Self::default() }
    }

    /// What a start makes of a directory that is fenced as an older copy: a new one with this number, which remembers
    /// where its cluster is. `None` if it is not fenced so.
    pub fn set_aside(&self, data: u64) -> Option<Self> {
        let Kept { map, fences, .. } = self.records.lock().clone();
        let records = Arc::new(Kept { map, ..Kept::default() }.into());
        fences.node?.sets_data_aside().then(|| Self { records, ..Self::empty(data) })
    }
}
