//! Ports: what the core needs of a disk and a network, and nothing of how they do it.
//!
//! ```text
//! Replica ─GroupAppend→ LogStore      (one durable commit for many groups)
//! Replica ←entries──── LogReader      (entries older than the in-memory tail)
//! Applier ─StateFlush→ StateStore     (one transaction for many groups)
//! PeerLink ─frame────→ Transport ─frame→ TransportEvents
//! ```
//!
//! The production adapters are in `polyraft-storage` and `polyraft-transport`; tests and the
//! simulator bring their own. Only `polyraft` (runtime/node) picks adapters. An embedder implements
//! [`state_machine`], and perhaps [`own_storage`].

mod chunk;
pub mod files;
mod frame_parts;
mod log;
pub mod own_storage;
mod state;
pub mod state_machine;
mod storage_error;
#[cfg(test)]
pub(crate) mod test_rows;
#[cfg(test)]
mod tests;
mod transport;

pub use chunk::{Chunk, Cut, KeyRange};
pub use frame_parts::FrameParts;
pub use log::{
    CommitStats, GroupAppend, GroupIdentity, LogReader, LogStats, LogStore, RestoredLog,
};
pub use state::{BufferedKey, GroupState, Jump, StateFlush, StateSnapshots, StateStore};
pub use storage_error::StorageError;
pub use transport::{
    Caller, CertificateFacts, Contact, Lane, LinkCertificates, LinkStatus, LinkTraffic,
    PeerAddress, SendError, Transport, TransportEvents,
};

#[doc(hidden)]
pub use crate::deprecated::ports::*;
