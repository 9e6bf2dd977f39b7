//! What polyraft's tests above unit level share.
//!
//! | module | content |
//! |---|---|
//! | [`sim`] | the simulators of the core and of whole nodes, and the golden traces |
//! | [`harness`] | clusters in one process, faults, state machines, checkers |
//! | [`perf`] | checks of requirements that set a numeric limit |
//! | [`fuzz`] | what every decoder must hold, for the corpus and libFuzzer |

#![forbid(unsafe_code)]

pub mod fuzz;
pub mod harness;
pub mod perf;
#[cfg(test)]
mod released_api;
pub mod sim;
