//! What tests of whole nodes share: clusters in memory and on real adapters, faults, state machines, checkers.

pub mod actor_kill;
pub mod cluster;
pub mod linearizability;
pub mod machines;
pub mod proxy;
pub mod stale_disks;

pub use polyraft::testing::harness::{
    gate, ledger, lossy_transport, memory_handshake, memory_node, memory_records, memory_remains,
    memory_rewrite, store_faults,
};
pub mod toy_cipher;
