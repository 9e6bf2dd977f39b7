//! The words that etcd's clients and servers know each other by.

use tonic::{Code, Status};

/// The keyspace of a client that names none.
pub const DEFAULT_KEYSPACE: &str = "default";
/// The gRPC metadata that names a keyspace.
pub const KEYSPACE_METADATA: &str = "polyraft-keyspace";

/// Nothing was done in time.
pub const TIMED_OUT: &str = "etcdserver: request timed out";
/// Clients must read this as "it may have been done".
pub const OUTCOME_UNKNOWN: &str = "etcdserver: request timed out, possibly due to connection lost";
/// Nothing was done: too much waits.
pub const TOO_MANY_REQUESTS: &str = "etcdserver: too many requests";
/// Nothing was done: nobody leads.
pub const NO_LEADER: &str = "etcdserver: no leader";
/// Nothing was done: another leads now.
pub const LEADER_CHANGED: &str = "etcdserver: leader changed";
/// Nothing was done: the keyspace is faulted here, or has too few replicas in sync.
pub const UNHEALTHY: &str = "etcdserver: unhealthy cluster";
/// Nothing was done: the node stops.
pub const STOPPED: &str = "etcdserver: server stopped";
/// Nothing was done: the node is cut off from the keyspace. etcd's Go client repeats a write after these words, at its next endpoint.
pub const NO_CONNECTION: &str = "there is no connection available";

/// Whether `status`, the answer to a write, promises that it was not and will not be done. What a
/// client's own end makes up, such as a lost connection, promises nothing.
pub fn was_not_done(status: &Status) -> bool {
    match status.code() {
        Code::Unavailable => {
            let promises =
                [NO_LEADER, LEADER_CHANGED, TIMED_OUT, UNHEALTHY, STOPPED, NO_CONNECTION];
            promises.contains(&status.message())
        }
        Code::ResourceExhausted => status.message() == TOO_MANY_REQUESTS,
        Code::InvalidArgument => true,
        _ => false,
    }
}
