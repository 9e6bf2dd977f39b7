//! polyraft's core: everything that decides, nothing that waits.
//!
//! Inputs and the time go in, outputs come out. There is no clock, no randomness, no disk, no
//! network and no thread here; the shells in `polyraft-actors` bring those, through [`ports`].
//!
//! A module imports only those to its right, and the small ones such as [`ids`] and [`entry`]:
//!
//! ```text
//! raft, snapshot → apply, wire → cluster, proposals → ports
//! ```
//!
//! This crate is internal: embed `polyraft`. Its paths stay, but its types may gain fields and variants.

#![forbid(unsafe_code)]

pub mod apply;
pub mod cluster;
pub mod crc;
mod deprecated;
pub mod entry;
pub mod error;
pub mod failpoint;
pub mod ids;
pub mod limits;
pub mod log_tally;
pub mod maintenance;
pub mod mutation;
pub mod ports;
pub mod prefetch;
pub mod proposals;
mod proto;
pub mod raft;
pub mod snapshot;
pub mod split_mix;
pub mod status;
pub mod time;
pub mod trace;
mod varint;
pub mod wire;

#[doc(hidden)]
pub use deprecated::root::*;
