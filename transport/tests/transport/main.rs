//! The transport from outside: one contract for both networks, links under faults, and refused peers.

mod contract;
mod datagrams;
mod links;
mod refusals;
mod support;
