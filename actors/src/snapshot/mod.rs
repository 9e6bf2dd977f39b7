//! Snapshots between nodes. The state flusher reads and writes their chunks (`disk`).

mod own_export;
pub mod transfer;
