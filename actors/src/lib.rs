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
//! Each module imports only from the rows below its own:
//!
//! | module | content |
//! |---|---|
//! | [`supervisor`] | starts and rebuilds every actor |
//! | [`control`], [`snapshot`] | the reconciler and the registry's client; snapshot transfer |
//! | [`node`] | a node's ports and shared state |
//! | [`group`] | a group's three actors: group, batcher, applier |
//! | [`link`](mod@link) | messages from and to peers |
//! | [`cluster`] | known nodes, the last registry, bootstrap |
//! | [`directory`] | routing: where each group's and each link's actors are |
//! | [`apply`], [`disk`], [`timer`] | the apply queue; log writer and state flusher; tick and watchdog |
//! | [`control::maintenance`] | backups, restores, recoveries, comparisons of replicas |
//! | [`messages`](mod@messages) | what actors send each other |
//! | [`proposals`] | replies and traces that travel with a proposal |
//! | [`metric_catalogue`] | the metrics that a node exports |
//! | [`runtime`] | threads, mailboxes, time, randomness |
//!
//! This crate is internal: embed `polyraft`. Its paths stay, but its types may gain fields and variants.

#![forbid(unsafe_code)]

pub mod apply;
pub mod cluster;
pub mod control;
mod deprecated;
pub mod directory;
pub mod disk;
pub mod group;
pub mod link;
pub mod messages;
pub mod metric_catalogue;
pub mod node;
pub mod proposals;
pub mod runtime;
pub mod snapshot;
pub mod supervisor;
pub mod timer;

#[cfg(test)]
mod testing;
