//! The wrappers of ports that chaos and the tests share. Not here: the faults, which each of them puts into the hooks.

pub mod lane;
pub mod stores;
