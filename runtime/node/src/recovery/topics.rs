//! Topics: repeats the settings of topics that the command of a recovery cannot carry.
//!
//! It carries none below cluster version 14, and 1 MiB from then on. The plan holds the others, so a repetition still has them.
//!
//! Promise: no recovered group serves under older settings than a survivor has read. An old retention would delete data.

use std::collections::BTreeMap;

use polyraft_actors::control::maintenance::{Outcome, Refused};
use polyraft_core::cluster::registry::{KnownTopics, Registry};
use polyraft_core::cluster::topic::{Topic, TopicConfig};
use polyraft_core::error::with_causes;
use serde::{Deserialize, Serialize};

use crate::MetadataError;
use crate::node::Node;

/// A topic's settings, metadata and minimum, as a survivor has read them. The later ones are greater.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct KnownSettings {
    epoch: u64,
    settings: BTreeMap<String, String>,
    metadata: Vec<u8>,
    min_in_sync: Option<u8>,
}

/// By topic id.
pub(super) fn not_carried(known: &Registry) -> BTreeMap<String, KnownSettings> {
    let carried = KnownTopics::of(known).map(|it| it.carried()).unwrap_or_default();
    let entry = |topic: &Topic| {
        let TopicConfig { settings, metadata, min_in_sync, .. } = topic.config().clone();
        let (epoch, metadata) = (topic.epoch(), metadata.into());
        (topic.id().to_string(), KnownSettings { epoch, settings, metadata, min_in_sync })
    };
    known.topics().filter(|topic| !carried.contains(&topic.id())).map(entry).collect()
}

/// Gives `topic` of the recovered registry the `known` settings, if those are later.
pub(super) async fn repeat(node: &Node, topic: &Topic, known: &KnownSettings) -> Outcome<()> {
    if known.epoch <= topic.epoch() {
        return Ok(());
    }
    let mut config = topic.config().clone();
    (config.settings, config.metadata) = (known.settings.clone(), known.metadata.clone().into());
    let mut with_minimum = config.clone();
    with_minimum.min_in_sync = known.min_in_sync;
    match alter(node, topic, with_minimum).await {
        // It may need voters that a later change had added.
        Err(Refused(why)) => {
            tracing::warn!(
                topic = topic.name(),
                why,
                "a topic keeps its earlier minimum of replicas in sync"
            );
            alter(node, topic, config).await?;
        }
        outcome => outcome?,
    }
    tracing::warn!(
        topic = topic.name(),
        "a topic has its later settings again, and may lack partitions or voters that were added"
    );
    Ok(())
}

async fn alter(node: &Node, topic: &Topic, config: TopicConfig) -> Outcome<()> {
    match node.alter_topic(topic.id(), topic.epoch(), config).await {
        // An earlier attempt has made the change, or an operator a later one.
        Ok(_) | Err(MetadataError::StaleEpoch { .. }) => Ok(()),
        Err(MetadataError::Registry(error)) => Err(error.into()),
        Err(error) => Err(Refused(with_causes(&error))),
    }
}
