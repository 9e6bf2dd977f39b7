//! A keyspace: etcd's multi-version store as a replicated state machine.
//!
//! ```text
//! Command ─apply→ Keyspace ─rows→ State        Query ─query→ Keyspace ─scan→ State
//! ```
//!
//! | row | value | why |
//! |---|---|---|
//! | `v` key, revision descending | value, create revision, version; empty: deleted | one seek finds a key's version at any revision; a range is one scan |
//! | `h` key, revision descending | the same without the value, for large values only | keys are listed without reading values |
//! | `e` revision | key | finds the current revision, and what a compaction may free, without a scan of the keys |
//! | `l` lease, `a` lease key | a lease's length; nothing | tell which keys end with a lease |
//! | `u` name, `r` name, `c` | users, roles, whether they count | |
//! | `m`, `w`, `s` | compacted revision, how far that is swept, size | |
//!
//! A put costs one seek and two rows; its value is stored once. Nothing grows in memory: an open
//! keyspace holds some numbers and its leases, and `open` reads four rows and those of the leases, so that
//! a node can host thousands of them. The price is that a range walks superseded versions until they are compacted; runs of them
//! are skipped by seeking.
//!
//! Every request has a `budget`. A query that passes it ends early, and says where to go on; a command is refused.
//!
//! Compaction takes effect at once, by its revision; the rows are freed a bounded number per later
//! command (`compaction`), so that no command stalls its group. The leader's node proposes such commands until all are freed.
//!
//! Promise: revisions, versions, counts and refusals are etcd's, request by request.
//! Not here: validation of requests, and who watches or ends leases (`grpc`).

pub(crate) mod auth;
mod budget;
#[cfg(test)]
mod budget_tests;
mod compaction;
mod counts;
mod dump;
mod feeds;
mod hash;
mod history;
pub mod import;
mod keyspace;
mod lease;
mod leases;
#[cfg(test)]
mod model_tests;
mod range;
mod reader;
mod refused;
mod rows;
mod size;
#[cfg(test)]
mod testing;
mod txn;
mod vitals;
mod writer;

pub(crate) use budget::PAIR_BYTES;
pub(crate) use counts::counts_for;
pub use keyspace::Keyspace;
pub(crate) use leases::now;
pub use leases::{Leases, TermNow};
pub(crate) use range::{Selection, is_filtered};
pub(crate) use rows::KeyRange;
pub use rows::{KEY_ENCODED_BYTES_MAX, encoded_key_len};
pub(crate) use size::{has_put, is_grown_by};
pub(crate) use txn::{holds_for, holds_for_none};
pub(crate) use vitals::SpaceNow;
pub use vitals::Vitals;
