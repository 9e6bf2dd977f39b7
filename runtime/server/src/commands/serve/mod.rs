//! The commands that run nodes, and the one that makes their certificates.

pub(super) mod certs;
pub(super) mod dev;
pub(super) mod node;
