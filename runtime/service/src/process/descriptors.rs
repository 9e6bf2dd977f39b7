//! Descriptors: how many files and connections the process may have open, and what they are kept for.
//!
//! | part of the limit | for |
//! |---|---|
//! | 3/4 | connections of clients |
//! | 1/16 | connections to the admin interface |
//! | 1/16 | removed state files that a backup or a snapshot still needs |
//! | the rest | stores, certificates, links to other nodes |
//!
//! Promise: however many clients connect, probes are answered and files can be opened. The clients of one port cannot
//! take all places from another.
//! The limit belongs to the process, and so do the parts: nodes of one process share them.

use std::sync::LazyLock;

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::sync::Semaphore;

/// The name by which log filters know this module.
const LOG_TARGET: &str = "polyraft_server::descriptors";

/// A limit below this is worth a warning.
const LIMIT_COMFORTABLE: usize = 4_096;

static CLIENTS: LazyLock<Semaphore> = LazyLock::new(|| places(limit() / 4 * 3));
static ADMIN: LazyLock<Semaphore> = LazyLock::new(|| places(limit() / 16));

/// Raises the soft limit of open files to the hard one. Call it before the first connection; a low limit
/// is logged, and the process goes on with it.
pub fn raise_limit() {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    if current != maximum
        && let Err(error) = setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum })
    {
        tracing::warn!(target: LOG_TARGET, %error, ?current, ?maximum, "the limit of open files cannot be raised");
    }
    let limit = limit();
    if limit < LIMIT_COMFORTABLE {
        let clients = limit / 4 * 3;
        tracing::warn!(target: LOG_TARGET, limit, clients, "few files may be open; more clients than this are refused");
    }
}

/// One permit per connection of a client.
pub fn for_clients() -> &'static Semaphore {
    &CLIENTS
}

/// The places that each of a node's client ports keeps for itself: together a quarter, and 1,024 each at most.
pub fn kept_by_each(ports: usize) -> u32 {
    if ports > 1 { (limit() / 4 * 3 / 4 / ports).clamp(1, 1_024) as u32 } else { 0 }
}

/// One permit per connection to the admin interface.
pub(crate) fn for_admin() -> &'static Semaphore {
    &ADMIN
}

/// The soft limit.
fn limit() -> usize {
    let soft = getrlimit(Resource::Nofile).current;
    soft.and_then(|limit| usize::try_from(limit).ok()).unwrap_or(usize::MAX)
}

fn places(count: usize) -> Semaphore {
    Semaphore::new(count.clamp(1, Semaphore::MAX_PERMITS))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn most_of_the_limit_is_for_clients_and_a_part_for_neither() {
        raise_limit();
        let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
        assert_eq!(current, maximum);
        let (clients, admin) = (for_clients().available_permits(), for_admin().available_permits());
        assert!(clients > admin && admin > 0, "{clients} and {admin}");
        assert!(limit() - clients - admin >= limit() / 8, "{clients} and {admin} of {}", limit());
    }
}
