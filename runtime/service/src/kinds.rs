//! Kinds of groups. A group's name gives its kind, and the kind selects its service.
//!
//! Promise: a group whose name begins with `__t/KIND/` has that kind, and any other is a keyspace. Only where nothing is known of kinds
//! are all groups keyspaces.

use std::collections::{BTreeMap, BTreeSet};

use polyraft::{Registry, TopicConfig};
use serde::{Deserialize, Serialize};

/// The kind of the groups that serve the etcd API.
pub const KEYSPACE: &str = "keyspace";
/// Precedes the kind in a group's name.
const PREFIX: &str = "__t/";

/// An operator's change to a topic, before it is made.
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
pub enum TopicAction<'a> {
    /// Create it with this configuration.
    Create(&'a TopicConfig),
    /// Give it this configuration.
    Alter(&'a TopicConfig),
    /// Add partitions.
    Grow,
    /// Delete it.
    Delete,
    /// The same for an internal topic, whose name begins with `__`, once the operator has accepted the loss of its data.
    ForceDelete,
}

/// A service's say in what operators do with its topics. The error tells them why not.
pub type TopicRule = fn(&Registry, TopicAction<'_>) -> Result<(), String>;

/// The kinds that a server has services for. The default has keyspaces only.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
#[non_exhaustive]
pub struct Kinds {
    /// All but [`KEYSPACE`].
    others: BTreeSet<String>,
    #[serde(skip)]
    rules: BTreeMap<String, TopicRule>,
    #[serde(skip)]
    without_listener: BTreeSet<String>,
    #[serde(skip)]
    reserved_topics: BTreeSet<&'static str>,
    #[serde(skip)]
    lacks_keyspaces: bool,
    /// Whether a service other than etcd's has the groups without a topic.
    #[serde(skip)]
    has_named_groups: bool,
}

/// The kind in a partition's name.
pub(crate) fn of_topic(name: &str) -> Option<&str> {
    Some(name.strip_prefix(PREFIX)?.split_once('/')?.0)
}

/// The name that probes and messages have for a kind that a node announces. Operators know the groups without a topic as keyspaces.
pub(crate) fn shown(announced: &str) -> &str {
    if announced.is_empty() { KEYSPACE } else { announced }
}

impl Kinds {
    pub(crate) fn new<'a>(kinds: impl IntoIterator<Item = &'a str>) -> Self {
        let mut others: BTreeSet<_> = kinds.into_iter().map(str::to_owned).collect();
        let (has_named_groups, lacks_keyspaces) = (others.remove(""), !others.remove(KEYSPACE));
        Self { others, lacks_keyspaces, has_named_groups, ..Self::default() }
    }

    pub(crate) fn with_rules<'a>(self, rules: impl Iterator<Item = (&'a str, TopicRule)>) -> Self {
        Self { rules: rules.map(|(kind, rule)| (kind.to_owned(), rule)).collect(), ..self }
    }

    pub(crate) fn without_listeners<'a>(self, kinds: impl Iterator<Item = &'a str>) -> Self {
        Self { without_listener: kinds.map(str::to_owned).collect(), ..self }
    }

    pub(crate) fn reserving(self, topics: impl Iterator<Item = &'static str>) -> Self {
        Self { reserved_topics: topics.collect(), ..self }
    }

    /// Whether an operator may give a new topic this name.
    pub(crate) fn check_name(&self, name: &str) -> Result<(), String> {
        match self.reserved_topics.contains(name) {
            true => {
                Err(format!("the name {name:?} is reserved for a topic that the server creates"))
            }
            false => Ok(()),
        }
    }

    /// See [`Service::has_listener`](crate::host::Service::has_listener).
    pub(crate) fn has_listener(&self, kind: &str) -> bool {
        !self.without_listener.contains(kind)
    }

    /// Asks the service of `kind`.
    pub(crate) fn check(
        &self,
        kind: &str,
        registry: &Registry,
        action: TopicAction<'_>,
    ) -> Result<(), String> {
        self.rules.get(kind).map_or(Ok(()), |rule| rule(registry, action))
    }

    /// The kind of the group with this name.
    pub fn of<'a>(&self, name: &'a str) -> &'a str {
        of_topic(name).filter(|_| !self.has_only_keyspaces()).unwrap_or(KEYSPACE)
    }

    /// Whether the group with this name is a keyspace.
    pub fn is_keyspace(&self, name: &str) -> bool {
        self.of(name) == KEYSPACE
    }

    pub(crate) fn all(&self) -> Vec<&str> {
        let keyspace = (!self.lacks_keyspaces).then_some(KEYSPACE);
        keyspace.into_iter().chain(self.others.iter().map(String::as_str)).collect()
    }

    /// Those that `/readyz/KIND` takes.
    pub(crate) fn probed(&self) -> Vec<&str> {
        let mut kinds = self.all();
        kinds.extend((self.has_named_groups && self.lacks_keyspaces).then_some(KEYSPACE));
        kinds
    }

    /// The reverse of [`shown`], for one of [`Self::probed`].
    pub(crate) fn announced<'a>(&self, probed: &'a str) -> &'a str {
        if probed == KEYSPACE && self.lacks_keyspaces { "" } else { probed }
    }

    pub(crate) fn has_only_keyspaces(&self) -> bool {
        self.others.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_group_is_a_keyspace_unless_its_name_has_another_kind() {
        let kinds = Kinds::new([KEYSPACE, "log"]);
        assert_eq!(kinds.of("__t/log/7/0"), "log");
        for name in ["default", "log", "log/7", "__t/log", "__t/keyspace/7/0", "a__t/log/7/0"] {
            assert!(kinds.is_keyspace(name), "{name}");
        }
        assert_eq!(
            kinds.of("__t/bank/7/0"),
            "bank",
            "etcd's requests must not reach another program's groups"
        );
        assert_eq!(Kinds::new(["", "log"]).all(), ["log"]);
        assert!(Kinds::default().is_keyspace("__t/log/7/0"));
        assert!(Kinds::new([KEYSPACE]).has_only_keyspaces());
    }
}
