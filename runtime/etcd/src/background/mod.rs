//! The tasks that end leases and compact, for the keyspaces that this node leads.

pub(crate) mod compactor;
pub(crate) mod lessor;
