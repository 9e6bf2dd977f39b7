//! Tests for your own state machine. Needs the cargo feature `testing`.
//!
//! | to | use |
//! |---|---|
//! | run it on three nodes, under crashes and partitions | [`Simulation`] |
//! | run a whole service: its groups, duties and clients, and a restore | [`ServiceSimulation`] |
//! | check a list of commands, without nodes | [`check`] |
//! | call it directly in a unit test | [`MemoryState`] |
//!
//! The crate's `docs/testing.md` lists the faults, the comparisons and their limits.

mod call;
mod comparison;
mod conformance;
mod failure;
mod faults;
#[doc(hidden)]
pub mod harness;
mod memory_state;
mod recording;
mod service;
mod simulation;

pub use conformance::check;
pub use failure::Failure;
pub use faults::Summary;
pub use memory_state::MemoryState;
pub use service::{Service, ServiceSimulation};
pub use simulation::Simulation;

#[cfg(doctest)]
#[doc = include_str!("../docs/testing.md")]
struct Page;
