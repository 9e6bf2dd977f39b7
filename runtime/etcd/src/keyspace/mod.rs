//! One keyspace, on behalf of one request: what is checked, read and proposed.
//!
//! ```text
//! writes ─→ additions, deletions ─→ reads ─→ handle ─→ commons
//! ```
//!
//! Not here: which keyspace a request means ([`crate::routing`]).

pub(crate) mod additions;
pub(crate) mod commons;
mod deletion_room;
pub(crate) mod deletions;
pub(crate) mod handle;
mod page_counts;
pub(crate) mod reads;
pub(crate) mod redirect;
pub(crate) mod runs;
pub(crate) mod spaces;
mod token_check;
pub(crate) mod validate;
mod writes;
