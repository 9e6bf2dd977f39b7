//! The cluster's defaults for topics, under the names that they have on Kafka's brokers.
//!
//! They are settings of the topic `__kafka_cluster`. So one read of the registry has a topic's settings and their defaults, and
//! backups and recoveries keep them.
//! Not here: the requests that change them (`admin`).

use std::collections::BTreeMap;

use polyraft::{Registry, Topic};

use super::{Rule, Setting, WITH_COMPACTION, quoted};

/// The kind of the internal topic with brokers, users, producer ids and these defaults.
pub const CLUSTER_KIND: &str = "kafka-cluster";
/// Its name.
pub const CLUSTER_TOPIC: &str = "__kafka_cluster";

/// Of a topic that is created without a number.
pub const PARTITIONS: Setting = Setting {
    name: "num.partitions",
    default: "",
    rule: Rule::Int(1, 10_000),
    documentation: "The default for a new topic.",
};
/// Likewise.
pub const REPLICAS: Setting = Setting {
    name: "default.replication.factor",
    default: "",
    rule: Rule::Int(1, 7),
    documentation: "The default for a new topic. Unless it is set: three, or all nodes.",
};

/// A broker's name, and that of the topics' setting. These count for every topic that has no value of its own.
pub const OF_TOPICS: [(&str, &str); 10] = [
    ("compression.type", "compression.type"),
    ("log.message.timestamp.after.max.ms", "message.timestamp.after.max.ms"),
    ("log.message.timestamp.before.max.ms", "message.timestamp.before.max.ms"),
    ("log.message.timestamp.type", "message.timestamp.type"),
    ("log.retention.bytes", "retention.bytes"),
    ("log.retention.ms", "retention.ms"),
    ("log.roll.ms", "segment.ms"),
    ("log.segment.bytes", "segment.bytes"),
    ("message.max.bytes", "max.message.bytes"),
    ("unclean.leader.election.enable", "unclean.leader.election.enable"),
];

/// The defaults that are set.
#[derive(Clone, Copy, Default)]
pub struct ClusterDefaults<'a>(Option<&'a BTreeMap<String, String>>);

impl<'a> ClusterDefaults<'a> {
    pub fn of(registry: &'a Registry) -> Self {
        Self(holder(registry).map(|topic| &topic.config().settings))
    }

    /// By a broker's name.
    pub fn get(self, name: &str) -> Option<&'a str> {
        self.0?.get(name).map(|value| value.trim())
    }

    /// The broker's name and the value that stand for a topic's setting.
    pub fn for_topics(self, setting: &Setting) -> Option<(&'static str, &'a str)> {
        let (name, _) = OF_TOPICS.iter().find(|(_, of_topic)| *of_topic == setting.name)?;
        Some((name, self.get(name)?))
    }

    pub fn partitions(self) -> Option<u32> {
        self.get(PARTITIONS.name)?.parse().ok()
    }

    pub fn replicas(self) -> Option<i16> {
        self.get(REPLICAS.name)?.parse().ok()
    }

    /// Fails if one is set. The retention of topics would otherwise fall back to a week with their holder's deletion.
    pub fn check_none(self) -> Result<(), String> {
        let set: Vec<_> = names().filter(|name| self.get(name).is_some()).collect();
        match set.is_empty() {
            true => Ok(()),
            false => Err(format!(
                "this topic has the cluster's defaults {}: give topics their own values, and unset these first",
                set.join(", ")
            )),
        }
    }
}

/// The topic that has them.
pub fn holder(registry: &Registry) -> Option<&Topic> {
    registry.topic(CLUSTER_TOPIC).filter(|topic| topic.kind() == CLUSTER_KIND)
}

/// Of all that can be set.
pub fn names() -> impl Iterator<Item = &'static str> {
    OF_TOPICS.iter().map(|(name, _)| *name).chain([PARTITIONS.name, REPLICAS.name])
}

/// The default with this name, if it can be set.
pub fn named(name: &str) -> Option<Setting> {
    match OF_TOPICS.iter().find(|(of_broker, _)| *of_broker == name) {
        Some((name, of_topic)) => Some(Setting { name, ..*Setting::named(of_topic).ok()? }),
        None => [PARTITIONS, REPLICAS].into_iter().find(|setting| setting.name == name),
    }
}

/// Checks a default that is to be set.
///
/// # Errors
/// The rule that it breaks.
pub fn check(name: &str, value: &str, registry: &Registry) -> Result<(), String> {
    let unknown = || {
        let known = Vec::from_iter(names()).join(", ");
        format!("{} cannot be set for the cluster; these can: {known}", quoted(name))
    };
    named(name).ok_or_else(unknown)?.check(value)?;
    let nodes = registry.nodes().values().filter(|node| node.is_member()).count();
    if name == REPLICAS.name && value.trim().parse().is_ok_and(|it: usize| it > nodes) {
        return Err(format!(
            "{name}={value}: that needs as many nodes, and the cluster has {nodes}"
        ));
    }
    match registry.version() {
        WITH_COMPACTION.. => Ok(()),
        cluster_version => Err(format!(
            "{name}: defaults for the cluster need cluster version {WITH_COMPACTION}; it has {cluster_version}"
        )),
    }
}
