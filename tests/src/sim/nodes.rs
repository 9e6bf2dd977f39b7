//! The simulator of whole nodes.

pub mod careless;
pub mod faults;
pub mod members;
