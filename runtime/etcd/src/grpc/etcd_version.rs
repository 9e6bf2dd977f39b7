//! The version of etcd that a node tells its clients.

/// The etcd release that a keyspace is compared with, for clients that look at it.
pub(crate) const ETCD_API_VERSION: &str = "3.7.5";
/// The same as the version of a cluster, or of its data.
pub(crate) const ETCD_MINOR_VERSION: &str = "3.7.0";
