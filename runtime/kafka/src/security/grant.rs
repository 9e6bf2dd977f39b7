//! A grant: one right on all topics, or all consumer groups, whose names begin with a prefix.
//!
//! Promise: grants only add. No grant denies what another allows.
//! Not here: how grants are stored (`user`).

use std::fmt;

use serde::{Deserialize, Serialize};

use super::acl::Operation;

/// What a grant allows.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Right {
    /// Fetch from a topic; join a consumer group and commit its offsets.
    Read,
    /// Produce to a topic.
    Write,
    /// Create, change and delete. Includes the other two rights.
    Admin,
}

/// What a request acts on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Resource<'a> {
    /// The topic of this name.
    Topic(&'a str),
    /// The consumer group of this id.
    Group(&'a str),
    /// The producers with this transactional id.
    TransactionalId(&'a str),
    /// The whole cluster. Of grants, only [`Right::Admin`] on all topics covers it.
    Cluster,
}

/// The kind of names that a grant's prefix selects.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Scope {
    /// Names of topics.
    Topics,
    /// Ids of consumer groups.
    Groups,
    /// Transactional ids. Producers need [`Right::Write`].
    #[serde(rename = "transactional_ids")]
    TransactionalIds,
}

/// One right on the topics or consumer groups whose names begin with `prefix`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Grant {
    /// Topics or consumer groups.
    pub scope: Scope,
    /// Compared byte by byte, without wildcards. The empty prefix selects all.
    pub prefix: String,
    /// What is allowed.
    pub right: Right,
}

impl Grant {
    pub(super) fn includes(&self, right: Right) -> bool {
        self.right == right || self.right == Right::Admin
    }

    pub(super) fn allows(&self, operation: Operation, resource: Resource<'_>) -> bool {
        let is_included = match operation {
            Operation::Describe | Operation::DescribeConfigs => true,
            Operation::Read => self.includes(Right::Read),
            Operation::Write => self.includes(Right::Write),
            _ => self.right == Right::Admin,
        };
        is_included && self.covers(resource)
    }

    pub(super) fn covers(&self, resource: Resource<'_>) -> bool {
        match (self.scope, resource) {
            (Scope::Topics, Resource::Topic(name))
            | (Scope::Groups, Resource::Group(name))
            | (Scope::TransactionalIds, Resource::TransactionalId(name)) => {
                name.starts_with(&self.prefix)
            }
            (Scope::Topics, Resource::Cluster) => {
                self.prefix.is_empty() && self.right == Right::Admin
            }
            _ => false,
        }
    }
}

impl fmt::Display for Grant {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let right = match self.right {
            Right::Read => "read",
            Right::Write => "write",
            Right::Admin => "admin",
        };
        let scope = match self.scope {
            Scope::Topics => "topics",
            Scope::Groups => "groups",
            Scope::TransactionalIds => "transactional ids",
        };
        if self.prefix.is_empty() {
            write!(formatter, "{right} on all {scope}")
        } else {
            write!(formatter, "{right} on {scope} that begin with {:?}", self.prefix)
        }
    }
}
