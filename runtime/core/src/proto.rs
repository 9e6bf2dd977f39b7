//! The types generated from `proto/peer.proto`. Private: other crates see the domain types.
//!
//! `Frame` is written and read envelope by envelope, and never built.

#![allow(missing_docs, dead_code, clippy::all)]

include!("../proto/polyraft.peer.rs");
