//! Log share: how much log each of a node's groups may keep.

/// What all groups together may keep in the log's environment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LogShare {
    /// Charged bytes of all groups, for members that are away.
    pub bytes: u64,
    /// A group keeps at least this much for them.
    pub group_bytes_min: u64,
    /// A group keeps at most this much for them.
    pub group_bytes_max: u64,
    /// Charged bytes of all groups while no member is away. A tail that outlasts the journal is copied entry by entry.
    pub catch_up_bytes: u64,
}

impl LogShare {
    /// Returns one group's limit for entries that absent members lack, in charged bytes. The node has `groups` groups.
    pub fn of_one_group(&self, groups: usize) -> u64 {
        let even = self.bytes / (groups as u64).max(1);
        even.min(self.group_bytes_max).max(self.group_bytes_min)
    }

    /// Returns one group's limit for its catch-up tail, in charged bytes. The node has `groups` groups.
    pub fn catch_up_of_one_group(&self, groups: usize) -> u64 {
        self.catch_up_bytes / (groups as u64).max(1)
    }
}
