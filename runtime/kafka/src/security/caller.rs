//! The sender of one request, and its rights.
//!
//! Promise: a caller's rights do not change while its request is served.
//! Not here: how a connection gets its user (`session`).

use std::net::SocketAddr;
use std::sync::Arc;

use super::acl::{Acl, Operation, ResourceType};
use super::grant::{Grant, Resource, Right, Scope};

/// The sender of one request.
#[derive(Debug, Clone)]
pub struct Caller {
    /// The id in the request's header. The client chooses it, so it proves nothing.
    pub client_id: String,
    /// The client's address.
    pub peer: SocketAddr,
    /// The name of its user, or of its certificate.
    pub(crate) user: Option<Arc<str>>,
    /// The name of the listener that it came by, unless that is the first one.
    pub(crate) listener: Option<Arc<str>>,
    /// `None` on a listener without authentication.
    permissions: Option<Arc<Permissions>>,
}

/// All that one user may do.
#[derive(Debug, Default)]
pub(super) struct Permissions {
    pub grants: Vec<Grant>,
    pub acls: Vec<Acl>,
}

impl Caller {
    /// A caller with all rights.
    pub fn unrestricted(client_id: String, peer: SocketAddr) -> Self {
        Self { client_id, peer, user: None, listener: None, permissions: None }
    }

    /// A caller with only these grants.
    pub fn restricted(
        client_id: String,
        peer: SocketAddr,
        grants: impl Into<Arc<[Grant]>>,
    ) -> Self {
        let permissions = Permissions { grants: grants.into().to_vec(), acls: Vec::new() };
        Self::unrestricted(client_id, peer).limited_to(Arc::new(permissions))
    }

    pub(super) fn limited_to(self, permissions: Arc<Permissions>) -> Self {
        Self { permissions: Some(permissions), ..self }
    }

    /// Whether the caller may do this with `resource`. [`Right::Admin`] means every operation.
    pub fn may(&self, operation: impl Into<Operation>, resource: Resource<'_>) -> bool {
        let operation = operation.into();
        self.has(|grant| grant.allows(operation, resource), |acl| acl.allows(operation, resource))
            // The administrators from before transactions. They could grant it to themselves.
            || matches!(resource, Resource::TransactionalId(_)) && self.has_all_grants()
    }

    /// Whether the caller may know of `resource`. Kafka calls this operation Describe.
    pub fn may_see(&self, resource: Resource<'_>) -> bool {
        self.may(Operation::Describe, resource)
    }

    /// Whether the caller may have a producer id: it may produce to some topic, or has the ACL for it.
    pub fn may_write_any_topic(&self) -> bool {
        let writes = |acl: &Acl| match acl.resource_type {
            ResourceType::Topic => acl.allows(Operation::Write, Resource::Topic(&acl.name)),
            _ => acl.allows(Operation::IdempotentWrite, Resource::Cluster),
        };
        self.has(|grant| grant.scope == Scope::Topics && grant.includes(Right::Write), writes)
    }

    /// Whether the caller may create this topic.
    pub(crate) fn may_create(&self, name: &str) -> bool {
        self.may(Operation::Create, Resource::Topic(name))
            || self.may(Operation::Create, Resource::Cluster)
    }

    /// Whether it may do so by asking for it. A grant to write is enough for that, but no ACL to write.
    pub(crate) fn may_create_by_use(&self, name: &str) -> bool {
        let writes = |grant: &Grant| grant.allows(Operation::Write, Resource::Topic(name));
        self.may_create(name) || self.has(writes, |_| false)
    }

    /// Whether the caller may change users, and so give itself every right. Grants are enough only if they leave none out.
    pub(crate) fn may_change_users(&self) -> bool {
        self.has_all_grants()
            || self.has(|_| false, |acl| acl.allows(Operation::Alter, Resource::Cluster))
    }

    fn has_all_grants(&self) -> bool {
        let has_all = |scope| {
            let all = Grant { scope, prefix: String::new(), right: Right::Admin };
            self.has(|grant| *grant == all, |_| false)
        };
        has_all(Scope::Topics) && has_all(Scope::Groups)
    }

    /// The bits of those `operations` that the caller may do with `resource`, as responses have them.
    pub(crate) fn bits_of(&self, operations: &[Operation], resource: Resource<'_>) -> i32 {
        let allowed = operations.iter().filter(|operation| self.may(**operation, resource));
        allowed.map(|operation| 1 << *operation as i32).sum()
    }

    fn has(&self, grant: impl Fn(&Grant) -> bool, acl: impl Fn(&Acl) -> bool) -> bool {
        let permissions = self.permissions.as_deref();
        permissions.is_none_or(|it| it.grants.iter().any(grant) || it.acls.iter().any(acl))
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
