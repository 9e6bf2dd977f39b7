//! Snapshots between nodes. The state flusher reads and writes their chunks (`disk`).

pub(crate) mod own_export;
pub mod transfer;
