//! What the services of a polyraft server share.
//!
//! ```text
//! admin ─┬→ access ───┬→ process        host → access, kinds, otlp
//!        ├→ listener ─┘
//!        └→ cluster → kinds
//! ```
//!
//! This crate is internal to `polyraft-server`, which re-exports the stable part.
//!
//! A [`host::Service`] brings the state machine and the protocol for one of the [`kinds`] of groups. Log filters know the
//! modules of this crate as `polyraft_server::…`, so every log call names its target.
//!
//! Not here: any service's protocol; etcd's is in `polyraft-etcd`.

// They panic where nobody reads: see `process::output`.
#![warn(clippy::print_stdout, clippy::print_stderr)]

pub mod access;
pub mod admin;
pub mod cluster;
pub mod host;
pub mod kinds;
pub mod listener;
pub mod memory;
pub mod metric_catalogue;
pub mod mutation;
pub mod otlp;
pub mod process;
