//! Topics: repeats the settings of topics that the command of a recovery cannot carry.
//!
//! It carries none below cluster version 14, and 1 MiB from then on. The plan holds the others, so a repetition still has them.
//!
//! Promise: no recovered group serves under older settings than a survivor has read. An old retention would delete data.

use std::collections::BTreeMap;

use polyraft_actors::control::maintenance::{Outcome, Refused};
use polyraft_core::cluster::registry::{KnownTopics, Registry};
use polyraft_core::cluster::topic::Topic;
use polyraft_core::error::with_causes;
use serde::{Deserialize, Serialize};

use crate::MetadataError;
use crate::node::Node;

/// A topic's settings, as a survivor has read them. The later ones are greater.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct KnownSettings {
    epoch: u64,
    settings: BTreeMap<String, String>,
}

/// By topic id.
pub(super) fn not_carried(known: &Registry) -> BTreeMap<String, KnownSettings> {
    let carried = KnownTopics::of(known).map(|it| it.carried()).unwrap_or_default();
    let entry = |topic: &Topic| {
        let (epoch, settings) = (topic.epoch(), topic.config().settings.clone());
        (topic.id().to_string(), KnownSettings { epoch, settings })
    };
    known.topics().filter(|topic| !carried.contains(&topic.id())).map(entry).collect()
}

/// Gives `topic` of the recovered registry the `known` settings, if those are later.
pub(super) async fn repeat(node: &Node, topic: &Topic, known: &KnownSettings) -> Outcome<()> {
    if known.epoch <= topic.epoch() {
        return Ok(());
    }
    let mut config = topic.config().clone();
    config.settings = known.settings.clone();
    match node.alter_topic(topic.id(), topic.epoch(), config).await {
        // An earlier attempt has made the change, or an operator a later one.
        Ok(_) | Err(MetadataError::StaleEpoch { .. }) => {
            tracing::warn!(
                topic = topic.name(),
                "the recovered registry has missed changes of a topic, and gets only its settings back"
            );
            Ok(())
        }
        Err(MetadataError::Registry(error)) => Err(error.into()),
        Err(error) => Err(Refused(with_causes(&error))),
    }
}
