//! Log share: how much log each group may keep for members that are away.

/// The part of the log's environment that all groups together may use for members that are away.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LogShare {
    /// Charged bytes of all groups.
    pub bytes: u64,
    /// A group keeps at least this much.
    pub group_bytes_min: u64,
    /// A group keeps at most this much.
    pub group_bytes_max: u64,
}

impl LogShare {
    /// What each of so many groups may keep, in charged bytes.
    pub fn of_one_group(&self, groups: usize) -> u64 {
        let even = self.bytes / (groups as u64).max(1);
        even.min(self.group_bytes_max).max(self.group_bytes_min)
    }
}
