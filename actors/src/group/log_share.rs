//! Log share: how much log each of a node's groups may keep.

/// What all groups together may keep in the log's environment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LogShare {
    /// Charged bytes of all groups, for members that are away.
    pub bytes: u64,
    /// A group keeps at least this much for them, while all logs together are within `bytes`.
    pub group_bytes_min: u64,
    /// A group keeps at most this much for them.
    pub group_bytes_max: u64,
    /// Charged bytes of all groups while no member is away. A tail that outlasts the journal is copied entry by entry.
    pub catch_up_bytes: u64,
}

impl LogShare {
    /// Returns one group's limit for entries that absent members lack, in charged bytes. The node has `groups` groups.
    pub fn of_one_group(&self, groups: usize) -> u64 {
        self.even_share(groups).max(self.group_bytes_min)
    }

    /// The same while all logs together exceed their budget, for a log of `log_bytes`. It shrinks by halves: with many groups
    /// an even share may be too little even for a member that only lags.
    pub(crate) fn beyond_budget(&self, groups: usize, log_bytes: u64) -> u64 {
        (log_bytes / 2).clamp(self.even_share(groups), self.of_one_group(groups))
    }

    fn even_share(&self, groups: usize) -> u64 {
        (self.bytes / (groups as u64).max(1)).min(self.group_bytes_max)
    }

    /// Returns one group's limit for its catch-up tail, in charged bytes. The node has `groups` groups.
    pub fn catch_up_of_one_group(&self, groups: usize) -> u64 {
        self.catch_up_bytes / (groups as u64).max(1)
    }
}
