//! Routing: which keyspace a request on one port means, and whether its certificate counts there.
//!
//! Promise: a user that has a keyspace never gets `default` instead.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use polyraft_api::etcd_words::DEFAULT_KEYSPACE;
use tonic::Status;

/// The rules of one port.
#[derive(Clone, Default)]
pub(super) struct Routing {
    /// Set where only this keyspace is served.
    pub only: Option<Arc<str>>,
    /// What users mean who name no keyspace.
    pub by_user: Arc<BTreeMap<String, String>>,
    /// With `server.isolate_keyspaces`: the keyspaces that have an endpoint.
    pub isolated: Option<Arc<BTreeSet<String>>>,
}

impl Routing {
    /// The keyspace of a request that has `named` one or not. Of its `users`, the first with a keyspace decides.
    pub fn keyspace<'a>(
        &'a self,
        named: Option<&'a str>,
        users: [Option<&str>; 2],
    ) -> Result<&'a str, Status> {
        if let Some(only) = &self.only {
            let rule = || format!("polyraft: only the keyspace {only:?} is served here");
            let is_meant = named.is_none_or(|name| name == &**only);
            return if is_meant { Ok(only) } else { Err(Status::permission_denied(rule())) };
        }
        let of_user = || users.into_iter().find_map(|user| self.by_user.get(user?));
        let name = named.or_else(|| of_user().map(String::as_str)).unwrap_or(DEFAULT_KEYSPACE);
        if self.isolated.as_ref().is_some_and(|isolated| isolated.contains(name)) {
            return Err(Status::permission_denied(format!(
                "polyraft: the keyspace {name:?} is served only at its own address (server.isolate_keyspaces)"
            )));
        }
        Ok(name)
    }

    /// Whether the user decides the keyspace of a request that has `named` one or not.
    pub fn needs_user(&self, named: Option<&str>) -> bool {
        named.is_none() && self.only.is_none() && !self.by_user.is_empty()
    }

    /// Whether a certificate of this name stands for the user of that name in `keyspace`.
    pub fn counts_in(&self, certified: &str, keyspace: &str) -> bool {
        match self.by_user.get(certified) {
            Some(own) => own == keyspace,
            None => self.isolated.is_none() || keyspace == DEFAULT_KEYSPACE,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn routing(is_isolated: bool) -> Routing {
        let by_user = [("ann", "a"), ("bob", "b")].map(|(user, own)| (user.into(), own.into()));
        let isolated = is_isolated.then(|| Arc::new(["b".to_owned()].into()));
        Routing { only: None, by_user: Arc::new(by_user.into()), isolated }
    }

    #[test]
    fn a_known_user_never_gets_the_default_keyspace() {
        let routing = routing(false);
        let of = |users| routing.keyspace(None, users).unwrap();
        assert_eq!(of([Some("eve"), Some("ann")]), "a");
        assert_eq!(of([Some("bob"), Some("ann")]), "b");
        assert_eq!(of([Some("eve"), None]), "default");
    }

    #[test]
    fn an_isolated_keyspace_is_served_at_its_own_address_alone() {
        let shared = routing(true);
        for (named, user) in [(Some("b"), None), (None, Some("bob"))] {
            let refused = shared.keyspace(named, [user, None]).unwrap_err();
            assert!(refused.message().contains("server.isolate_keyspaces"), "{refused}");
        }
        assert_eq!(shared.keyspace(Some("a"), [None; 2]).unwrap(), "a");
        let own = Routing { only: Some("b".into()), ..shared };
        assert_eq!(own.keyspace(None, [Some("ann"), None]).unwrap(), "b");
    }

    #[test]
    fn a_certificate_counts_in_its_own_keyspace() {
        let counts = |is_isolated, user| {
            ["default", "a", "b"].map(|keyspace| routing(is_isolated).counts_in(user, keyspace))
        };
        assert_eq!([counts(false, "ann"), counts(true, "ann")], [[false, true, false]; 2]);
        assert_eq!([counts(false, "eve"), counts(true, "eve")], [[true; 3], [true, false, false]]);
    }
}
