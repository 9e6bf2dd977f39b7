//! The apply queue of a group, and the slices that workers take from it. The applier, which owns it, is in `group`.

pub(crate) mod backlog;
pub(crate) mod config;
pub(crate) mod factory;
mod flush_progress;
pub(crate) mod machine_lease;
pub mod progress;
pub mod scheduler;
mod slice;
