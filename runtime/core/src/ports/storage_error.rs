//! The error of the log's and the state's ports.

use crate::ids::{GroupId, LogIndex};

/// What a disk did.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StorageError {
    /// The group was never created on this node.
    #[error("group {group} does not exist here")]
    UnknownGroup {
        /// The group asked for.
        group: GroupId,
    },
    /// The entries asked for were compacted away.
    #[error("group {group}: entry {index} was compacted away; the log starts after {compacted}")]
    Compacted {
        /// The group asked for.
        group: GroupId,
        /// The first entry asked for.
        index: LogIndex,
        /// Entries up to and including this one are gone.
        compacted: LogIndex,
    },
    /// Bytes on disk are not what was written. The group is quarantined, never truncated.
    #[error("group {group}: corrupt {what}")]
    Corrupt {
        /// The group whose data is damaged.
        group: GroupId,
        /// The record and the rule that it breaks.
        what: String,
    },
    /// A block of a state file is not what was written. It may be retried: the node fetches the block from a peer.
    #[error("group {group}: corrupt state file {file}: a checksum of block {block}")]
    BadBlock {
        /// The group whose file is damaged.
        group: GroupId,
        /// The file.
        file: u64,
        /// Which 64 KiB of the stored file, from 0.
        block: u64,
    },
    /// An entry of a log cannot be read. Its term is known, so the node can fetch it from a peer.
    #[error("group {group}: corrupt entry {index}")]
    BadEntry {
        /// The group whose log is damaged.
        group: GroupId,
        /// The entry.
        index: LogIndex,
    },
    /// The map or the disk is full. Nothing was written; it may be retried after space is freed.
    #[error("storage is full: {what}")]
    Full {
        /// Which limit was hit.
        what: String,
    },
    /// The environment failed: this process must not acknowledge anything again.
    #[error("storage failed while {doing}")]
    Io {
        /// The operation.
        doing: &'static str,
        /// What the disk said.
        #[source]
        source: Box<dyn std::error::Error + Send + Sync>,
    },
    /// An earlier failure poisoned the store.
    #[error("storage is poisoned by an earlier failure")]
    Poisoned,
}

impl StorageError {
    /// Whether bytes on disk are not what was written.
    pub fn is_damage(&self) -> bool {
        matches!(self, Self::Corrupt { .. } | Self::BadBlock { .. } | Self::BadEntry { .. })
    }
}
