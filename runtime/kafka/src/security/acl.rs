//! An ACL: one of Kafka's operations on a topic, a consumer group or the cluster. A user has these beside its grants.
//!
//! Promise: ACLs only add, and an operation includes no other but as in Kafka.
//! Not here: the requests that change them (`admin`), and how they are stored (`user`).

use std::fmt;

use super::grant::{Grant, Resource, Right, Scope};

/// The name that stands for all topics or groups.
pub(crate) const ANY_NAME: &str = "*";
/// The one name of the cluster.
pub(crate) const CLUSTER_NAME: &str = "kafka-cluster";

/// What a request does, with Kafka's codes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Operation {
    /// Each of the others.
    All = 2,
    /// Fetch; join a group, and commit its offsets.
    Read = 3,
    /// Produce.
    Write = 4,
    /// Create a topic.
    Create = 5,
    /// Delete a topic, its records, a group or its offsets.
    Delete = 6,
    /// Add partitions. On the cluster: move partitions, and change users.
    Alter = 7,
    /// See that it exists, with its offsets or members.
    Describe = 8,
    /// The calls between Kafka's brokers, of which none is served.
    ClusterAction = 9,
    /// Read settings.
    DescribeConfigs = 10,
    /// Change settings.
    AlterConfigs = 11,
    /// Get a producer id.
    IdempotentWrite = 12,
}

/// The kind of resource that an ACL is for, with Kafka's codes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum ResourceType {
    Topic = 2,
    Group = 3,
    Cluster = 4,
    TransactionalId = 5,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Acl {
    pub resource_type: ResourceType,
    pub name: String,
    /// Otherwise `name` is the whole name, or [`ANY_NAME`].
    pub is_prefix: bool,
    pub operation: Operation,
}

impl Operation {
    const EACH: [Self; 11] = [
        Self::All,
        Self::Read,
        Self::Write,
        Self::Create,
        Self::Delete,
        Self::Alter,
        Self::Describe,
        Self::ClusterAction,
        Self::DescribeConfigs,
        Self::AlterConfigs,
        Self::IdempotentWrite,
    ];

    pub(crate) fn from_code(code: i64) -> Option<Self> {
        Self::EACH.into_iter().find(|operation| *operation as i64 == code)
    }

    fn includes(self, other: Self) -> bool {
        use Operation::*;
        self == other
            || matches!(
                (self, other),
                (All, _)
                    | (Read | Write | Delete | Alter, Describe)
                    | (AlterConfigs, DescribeConfigs)
            )
    }
}

impl From<Right> for Operation {
    fn from(right: Right) -> Self {
        match right {
            Right::Read => Self::Read,
            Right::Write => Self::Write,
            Right::Admin => Self::All,
        }
    }
}

impl Acl {
    /// The ACL as which Kafka's tools see a grant.
    pub fn of(Grant { scope, prefix, right }: &Grant) -> Self {
        let resource_type = match scope {
            Scope::Topics => ResourceType::Topic,
            Scope::Groups => ResourceType::Group,
            Scope::TransactionalIds => ResourceType::TransactionalId,
        };
        let is_prefix = !prefix.is_empty();
        let name = if is_prefix { prefix } else { ANY_NAME };
        Self { resource_type, name: name.to_owned(), is_prefix, operation: (*right).into() }
    }

    pub fn allows(&self, operation: Operation, resource: Resource<'_>) -> bool {
        let is_covered = match (self.resource_type, resource) {
            (ResourceType::Topic, Resource::Topic(name))
            | (ResourceType::Group, Resource::Group(name))
            | (ResourceType::TransactionalId, Resource::TransactionalId(name)) => {
                self.has_name(name)
            }
            (ResourceType::Cluster, Resource::Cluster) => true,
            _ => false,
        };
        is_covered && self.operation.includes(operation)
    }

    /// Whether it is for a resource of this name.
    pub fn has_name(&self, name: &str) -> bool {
        match self.is_prefix {
            true => name.starts_with(&self.name),
            false => self.name == name || self.name == ANY_NAME,
        }
    }
}

impl fmt::Display for Acl {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { name, is_prefix, operation, .. } = self;
        let kind = match self.resource_type {
            ResourceType::Topic => "topic",
            ResourceType::Group => "group",
            ResourceType::TransactionalId => "transactional id",
            ResourceType::Cluster => return write!(formatter, "ACL {operation:?} on the cluster"),
        };
        match name.as_str() {
            _ if *is_prefix => {
                write!(formatter, "ACL {operation:?} on {kind}s that begin with {name:?}")
            }
            ANY_NAME => write!(formatter, "ACL {operation:?} on all {kind}s"),
            _ => write!(formatter, "ACL {operation:?} on {kind} {name:?}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Operation::*;
    use super::*;

    fn acl(operation: Operation, name: &str, is_prefix: bool) -> Acl {
        Acl { resource_type: ResourceType::Topic, name: name.into(), is_prefix, operation }
    }

    #[test]
    fn an_operation_includes_only_what_it_does_in_kafka() {
        for (operation, expected) in [
            (Read, &[Read, Describe][..]),
            (Write, &[Write, Describe]),
            (Create, &[Create]),
            (Delete, &[Delete, Describe]),
            (Alter, &[Alter, Describe]),
            (DescribeConfigs, &[DescribeConfigs]),
            (AlterConfigs, &[DescribeConfigs, AlterConfigs]),
            (All, &Operation::EACH),
        ] {
            let acl = acl(operation, "t", false);
            let allowed =
                Operation::EACH.into_iter().filter(|it| acl.allows(*it, Resource::Topic("t")));
            assert_eq!(Vec::from_iter(allowed), expected, "{operation:?}");
        }
    }

    #[test]
    fn a_whole_name_is_no_prefix_and_a_star_is_one_only_alone() {
        let others = [Resource::Group("ab"), Resource::Cluster];
        for (acl, expected) in [
            (acl(All, "ab", false), [false, true, false]),
            (acl(All, "ab", true), [false, true, true]),
            (acl(All, "*", false), [true; 3]),
            (acl(All, "*", true), [false; 3]),
        ] {
            assert_eq!(
                ["a", "ab", "abc"].map(|it| acl.allows(Read, Resource::Topic(it))),
                expected
            );
            assert!(!others.iter().any(|other| acl.allows(Describe, *other)), "{acl}");
        }
    }
}
