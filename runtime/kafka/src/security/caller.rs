//! The sender of one request, and its rights.
//!
//! Promise: a caller's rights do not change while its request is served.
//! Not here: how a connection gets its user (`session`).

use std::net::SocketAddr;
use std::sync::Arc;

use super::grant::{Grant, Resource, Right, Scope};

/// The sender of one request.
#[derive(Debug, Clone)]
pub struct Caller {
    /// The id in the request's header. The client chooses it, so it proves nothing.
    pub client_id: String,
    /// The client's address.
    pub peer: SocketAddr,
    /// `None` on a listener without authentication.
    grants: Option<Arc<[Grant]>>,
}

impl Caller {
    /// A caller with all rights.
    pub fn unrestricted(client_id: String, peer: SocketAddr) -> Self {
        Self { client_id, peer, grants: None }
    }

    /// A caller with only these grants.
    pub fn restricted(
        client_id: String,
        peer: SocketAddr,
        grants: impl Into<Arc<[Grant]>>,
    ) -> Self {
        Self { client_id, peer, grants: Some(grants.into()) }
    }

    /// Whether the caller has `right` on `resource`.
    pub fn may(&self, right: Right, resource: Resource<'_>) -> bool {
        self.has_grant(|grant| grant.includes(right) && grant.covers(resource))
    }

    /// Whether the caller has any right on `resource`. Kafka calls this operation Describe.
    pub fn may_see(&self, resource: Resource<'_>) -> bool {
        self.has_grant(|grant| grant.covers(resource))
    }

    /// Whether the caller may produce to some topic, which Kafka requires for a producer id.
    pub fn may_write_any_topic(&self) -> bool {
        self.has_grant(|grant| grant.scope == Scope::Topics && grant.includes(Right::Write))
    }

    fn has_grant(&self, fits: impl Fn(&Grant) -> bool) -> bool {
        self.grants.as_deref().is_none_or(|grants| grants.iter().any(fits))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::security::testing::grant;

    fn caller(right: Right, scope: Scope, prefix: &str) -> Caller {
        Caller::restricted(String::new(), ([127, 0, 0, 1], 1).into(), [grant(right, scope, prefix)])
    }

    /// Read, write, admin and describe.
    fn rights(caller: &Caller, resource: Resource<'_>) -> [bool; 4] {
        let may = |right| caller.may(right, resource);
        [may(Right::Read), may(Right::Write), may(Right::Admin), caller.may_see(resource)]
    }

    #[test]
    fn a_grant_allows_its_right_within_its_prefix_and_scope() {
        for (right, expected) in [
            (Right::Read, [true, false, false, true]),
            (Right::Write, [false, true, false, true]),
            (Right::Admin, [true; 4]),
        ] {
            let [topics, groups] = [Scope::Topics, Scope::Groups].map(|it| caller(right, it, "ab"));
            for (name, expected) in
                [("ab", expected), ("abc", expected), ("a", [false; 4]), ("cab", [false; 4])]
            {
                assert_eq!(rights(&topics, Resource::Topic(name)), expected);
                assert_eq!(rights(&groups, Resource::Group(name)), expected);
                assert_eq!(rights(&topics, Resource::Group(name)), [false; 4]);
                assert_eq!(rights(&groups, Resource::Topic(name)), [false; 4]);
            }
            assert_eq!(topics.may_write_any_topic(), expected[1]);
            assert!(!groups.may_write_any_topic());
        }
    }

    #[test]
    fn the_cluster_needs_admin_on_all_topics() {
        assert_eq!(rights(&caller(Right::Admin, Scope::Topics, ""), Resource::Cluster), [true; 4]);
        for lesser in [
            caller(Right::Admin, Scope::Topics, "a"),
            caller(Right::Admin, Scope::Groups, ""),
            caller(Right::Read, Scope::Topics, ""),
        ] {
            assert_eq!(rights(&lesser, Resource::Cluster), [false; 4]);
        }
    }
}
