//! The ACLs that DescribeAcls and DeleteAcls ask for.
//!
//! Source: KIP-140, KIP-290.

use tokio::task::coop::consume_budget;

use super::failure::Failure;
use crate::cluster::Users;
use crate::security::{Acl, acls_of};

/// What a principal begins with.
pub const USER: &str = "User:";
/// The only host that an ACL has.
pub const ANY_HOST: &str = "*";

/// In a filter, for each of the codes.
const ANY: i8 = 1;
/// Kafka's type of permission.
pub const ALLOW: i8 = 3;
// Kafka's types of patterns. The first is for filters: every ACL that applies to a name.
const MATCH: i8 = 2;
pub const LITERAL: i8 = 3;
pub const PREFIXED: i8 = 4;

/// The fields of either request. `None` matches all.
pub struct AclFilter {
    pub resource_type: i8,
    pub name: Option<String>,
    pub pattern_type: i8,
    pub principal: Option<String>,
    pub host: Option<String>,
    pub operation: i8,
    pub permission_type: i8,
}

/// The code of an ACL's type of pattern.
pub fn pattern_type(acl: &Acl) -> i8 {
    if acl.is_prefix { PREFIXED } else { LITERAL }
}

impl AclFilter {
    /// Each user that has any, with its ACLs that match.
    pub async fn find(&self, users: &Users) -> Result<Vec<(String, Vec<Acl>)>, Failure> {
        if [self.resource_type, self.pattern_type, self.operation, self.permission_type]
            .contains(&0)
        {
            return Err(Failure::invalid_request("a filter must not have the value UNKNOWN"));
        }
        let mut found = Vec::new();
        for (name, user) in users.iter() {
            consume_budget().await;
            if self.principal.as_ref().is_none_or(|it| it.strip_prefix(USER) == Some(name)) {
                let acls =
                    Vec::from_iter(acls_of(user).into_iter().filter(|acl| self.matches(acl)));
                found.extend((!acls.is_empty()).then(|| (name.clone(), acls)));
            }
        }
        Ok(found)
    }

    fn matches(&self, acl: &Acl) -> bool {
        let is = |asked: i8, code: i8| asked == ANY || asked == code;
        let has_name = match (&self.name, self.pattern_type) {
            (None, _) => true,
            (Some(name), MATCH) => acl.has_name(name),
            (Some(name), _) => acl.name == *name,
        };
        has_name
            && (self.pattern_type == MATCH || is(self.pattern_type, pattern_type(acl)))
            && is(self.resource_type, acl.resource_type as i8)
            && is(self.operation, acl.operation as i8)
            && is(self.permission_type, ALLOW)
            && self.host.as_ref().is_none_or(|host| host == ANY_HOST)
    }
}
