//! Consumer groups: Kafka's classic group protocol, and committed offsets.
//!
//! ```text
//! request → calls → Coordinators ─hash of the group id→ Coordinator → Table → Group
//!                                                            └─commands, in order→ GroupsMachine
//! ```
//!
//! Promise: a partition has one committing consumer per generation, and a coordinator's failover rebalances no stable group.
//! Not here: assignors, which run in the clients. `docs/consumer-groups.md` has the decisions.

mod calls;
mod commands;
mod coordinator;
mod coordinators;
mod gauges;
mod group;
mod lag;
mod limits;
mod machine;
mod rows;
mod sweep;
mod table;
#[cfg(test)]
mod tests;
mod transactions;

pub use self::calls::refuse_offsets;
pub use self::coordinators::{Coordinators, checked_partition_of};
pub use self::limits::NAME_BYTES_MAX;
pub use self::machine::GroupsMachine;
pub use self::transactions::{end_command, open_transactions, participant_of};
