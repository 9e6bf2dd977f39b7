//! polyraft's tests above unit level: what they share.
//!
//! ```text
//! testdata/*.txt ─→ trace ─┐
//!                          ├─→ host: the production replica over the production journal
//! one u64 seed ───→ sim ───┘        └─→ invariants
//! one u64 seed ─→ founding_sim: who may create the first groups of a cluster that grows
//!              ├→ reconciler_sim: how the registry's wishes are carried out
//!              └→ copy_sim: how a copy takes the place of a state and its log
//! memory_node: whole nodes, production actors, one paused thread, behind a gate
//! one u64 seed ─→ node_sim ─→ memory_node; what clients heard ─→ linearizability
//! machines ─→ cluster: real nodes, real QUIC, real LMDB, one process ─→ tests/node_*.rs
//!             └ proxy: a link that goes silent when told to
//!             └ rows: requirement rows that are figures, measured on it (bin/rows.rs)
//! fuzz: what every decoder must hold, for the corpus and libFuzzer
//! conformance: what any `StateMachine` must hold, for embedders too
//! ```

#![forbid(unsafe_code)]

pub mod actor_kill;
pub mod careless_sim;
pub mod cluster;
pub mod conformance;
pub mod copy_sim;
pub mod founding_sim;
pub mod fuzz;
pub mod gate;
pub mod host;
pub mod invariants;
pub mod ledger;
pub mod linearizability;
pub mod lossy_transport;
pub mod machines;
pub mod member_sim;
mod memory_handshake;
pub mod memory_node;
mod memory_records;
mod memory_remains;
pub mod node_sim;
pub mod proxy;
pub mod reconciler_sim;
#[cfg(test)]
mod released_api;
pub mod rows;
pub mod sim;
pub mod stale_disks;
pub mod store_faults;
pub mod trace;
