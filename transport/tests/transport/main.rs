//! The transport from outside: one contract for both networks, links under faults, and refused peers.

mod contract;
mod links;
mod refusals;
mod support;
