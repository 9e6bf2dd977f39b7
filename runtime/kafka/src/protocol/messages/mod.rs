//! The requests and responses, in a module per API such as `join_group`.
//!
//! Promise: names and defaults are those of Kafka's schemas, which say what each field means.
//! Not here: tagged fields, fields of versions that are not served, and the notation
//! (`declaration`).

mod cluster;
mod connect;
mod log;
mod membership;
mod offsets;
mod topics;
mod transactions;
mod users;

pub use cluster::*;
pub use connect::*;
pub use log::*;
pub use membership::*;
pub use offsets::*;
pub use topics::*;
pub use transactions::*;
pub use users::*;
