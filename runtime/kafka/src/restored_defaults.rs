//! Restored defaults: the settings that a restore adds where the backup's defaults for topics differ from the cluster's.
//!
//! Promise: it shortens no topic's retention by a default, whether the topic is restored or not.

use std::collections::{BTreeMap, BTreeSet};

use polyraft::{Registry, Topic, TopicId};

use crate::cluster::PARTITION_KIND;
use crate::topic_settings::Setting;
use crate::topic_settings::cluster_defaults::{self, ClusterDefaults, OF_TOPICS};

const RETENTIONS: [&str; 2] = ["retention.ms", "retention.bytes"];

type Settings = BTreeMap<String, String>;

/// The further settings of the `restored` topics, for [`RestoreOptions::topic_settings`](polyraft::backup::RestoreOptions::topic_settings).
///
/// A cluster takes the backup's defaults only with a `__kafka_cluster` that is new to it, and only if it has no other topics.
/// Otherwise it keeps its own, and a restored topic without a retention of its own gets the one that it had, if that is longer.
pub fn restored_settings(
    saved: &Registry,
    present: &Registry,
    restored: &[&Topic],
) -> BTreeMap<TopicId, Settings> {
    let (then, now) = (ClusterDefaults::of(saved), ClusterDefaults::of(present));
    let ids = BTreeSet::from_iter(restored.iter().map(|topic| topic.id()));
    let new_holder = cluster_defaults::holder(saved).map(Topic::id);
    let new_holder = new_holder.filter(|id| ids.contains(id) && present.topic_by_id(*id).is_none());
    let has_others =
        present.topics().any(|it| it.kind() == PARTITION_KIND && !ids.contains(&it.id()));
    if new_holder.is_some() && !has_others {
        return BTreeMap::new();
    }
    let topics = restored.iter().filter(|topic| topic.kind() == PARTITION_KIND).map(|topic| {
        let current = present.topic_by_id(topic.id()).unwrap_or(topic);
        (topic.id(), longer_retentions((topic, then), (current, now)))
    });
    topics.chain(new_holder.map(|id| (id, replacing(then, now)))).collect()
}

/// The retentions that a topic inherits `now`, and that kept more `then`.
fn longer_retentions(
    then: (&Topic, ClusterDefaults<'_>),
    now: (&Topic, ClusterDefaults<'_>),
) -> Settings {
    let longer = |setting: &Setting| {
        let inherited = |defaults| {
            ClusterDefaults::for_topics(defaults, setting).map_or(setting.default, |it| it.1)
        };
        if setting.stored(now.0.config()).is_some() {
            return None;
        }
        let then = setting.stored(then.0.config()).unwrap_or_else(|| inherited(then.1).to_owned());
        // A negative number means "no limit".
        let kept = |value: &str| value.trim().parse().unwrap_or(u64::MAX);
        (kept(&then) > kept(inherited(now.1))).then(|| (setting.name.to_owned(), then))
    };
    RETENTIONS.iter().filter_map(|name| longer(Setting::named(name).ok()?)).collect()
}

/// The settings that turn the defaults `then` into those of `now`.
fn replacing(then: ClusterDefaults<'_>, now: ClusterDefaults<'_>) -> Settings {
    let value = |name: &str| {
        let is_of_topics = OF_TOPICS.iter().any(|(of_broker, _)| *of_broker == name);
        let built_in =
            cluster_defaults::named(name).filter(|_| is_of_topics && then.get(name).is_some());
        Some((name.to_owned(), now.get(name).or(built_in.map(|it| it.default))?.to_owned()))
    };
    cluster_defaults::names().filter_map(value).collect()
}
