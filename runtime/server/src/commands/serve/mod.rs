//! The commands that run nodes, and the one that makes their certificates.

pub(super) mod certs;
mod chaos_args;
pub(super) mod dev;
pub(super) mod node;
pub(super) mod signals;
