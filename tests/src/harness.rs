//! What tests of whole nodes share: clusters in memory and on real adapters, faults, state machines, checkers.

pub mod actor_kill;
pub mod cluster;
pub mod gate;
pub mod ledger;
pub mod linearizability;
pub mod lossy_transport;
pub mod machines;
pub(crate) mod memory_handshake;
pub mod memory_node;
pub(crate) mod memory_records;
pub(crate) mod memory_remains;
pub mod memory_rewrite;
pub mod proxy;
pub mod stale_disks;
pub mod store_faults;
