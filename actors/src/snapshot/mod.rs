//! Snapshots between nodes. The state flusher reads and writes their chunks (`disk`).

pub mod transfer;
