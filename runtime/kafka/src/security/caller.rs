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
