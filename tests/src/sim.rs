//! The two simulators. One `u64` seed determines a whole run.
//!
//! ```text
//! testdata ─→ trace ─┐
//!                    ├─→ host: the production replica over the production journal ─→ invariants
//! seed ─────→ core ──┘
//! seed ─────→ nodes ───→ `polyraft::Node` on disks, a network and a clock in memory
//! sizes ────→ scale ───→ many such nodes, and the bytes that one change costs them
//! ```

pub mod core;
pub mod host;
pub mod invariants;
pub mod nodes;
pub mod scale;
pub mod trace;
