//! The process harness, the load driver and the history checker of `polyraft chaos`, `polyraft bench` and the tests.
//!
//! This crate is internal: its API may change in any release. It depends on no other crate of polyraft, so that
//! `tests/etcd-client` can use it without compiling the product.
//!
//! Not here: clients and faults.

pub mod history;
pub mod layout;
pub mod load;
pub mod ports;
pub mod process;
