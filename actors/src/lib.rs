//! The actors around polyraft's core: each owns one thing, waits for messages and nothing else.
//!
//! ```text
//! Tick ─TickGroup→ Group ─Append→ LogWriter ─AppendPersisted→ Group
//!                    └─entries→ apply queue, shared with Applier and workers ─Flush→ StateFlusher
//! ```
//!
//! Threads, clocks and randomness come through ports ([`runtime::spawner::Spawner`], [`runtime::clock::Clock`],
//! [`runtime::entropy::Entropy`], [`runtime::workers::Workers`]), so that these very actors also run on one thread
//! under simulated time. No `if` about terms or quorums belongs here: the core decides.
//!
//! This crate is internal: embed `polyraft`. Its paths stay, but its types may gain fields and variants.

#![forbid(unsafe_code)]

mod deprecated;
pub mod group;
pub mod link;
pub mod metric_catalogue;
pub mod node;
pub mod runtime;

#[cfg(test)]
mod testing;
