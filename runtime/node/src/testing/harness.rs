//! Nodes in memory, for the test kit and for polyraft's own tests. No part of the stable API.

pub mod gate;
pub mod ledger;
pub mod lossy_transport;
pub mod memory_handshake;
pub mod memory_node;
pub mod memory_records;
pub mod memory_remains;
pub mod memory_rewrite;
pub mod store_faults;
