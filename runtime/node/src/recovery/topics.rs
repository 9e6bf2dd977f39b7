//! Topics: repeats the changes of topics that this node had read, and that the registry's survivor had missed.
//!
//! Promise: no topic that has a partition left is deleted, and no change is taken back.

use polyraft_core::cluster::registry::{Registry, RegistryError};
use polyraft_core::cluster::topic::{Topic, TopicConfig};
use polyraft_core::error::with_causes;

use crate::MetadataError;
use crate::node::Node;

/// How often a change is repeated because the registry has not answered.
const SILENCES_MAX: u32 = 2;

/// `known` is this node's registry from before the recovery, which may be older than the survivor's as well as newer. A change that fails
/// is logged: the plan has said that it may be missing.
pub(super) async fn repeat_changes(node: &Node, known: &Registry, recovered: &Registry) {
    let is_empty =
        |topic: &Topic| (0..topic.partitions()).all(|at| recovered.partition(topic, at).is_none());
    for topic in recovered.topics().filter(|topic| topic.epoch() <= known.revision()) {
        let (id, epoch) = (topic.id(), topic.epoch());
        let outcome = match known.topic_by_id(id) {
            Some(later) if later.epoch() > epoch => alter(node, topic, later.config()).await,
            None if is_empty(topic) => node.delete_topic(id, epoch).await,
            _ => Ok(()),
        };
        if let Err(error) = outcome {
            let (topic, error) = (topic.name(), with_causes(&error));
            tracing::warn!(topic, error, "the recovered registry lacks the last change of a topic");
        }
    }
}

/// The survivors may be too few for a new spread or minimum. The settings must not be lost with those: an old retention deletes data.
async fn alter(node: &Node, topic: &Topic, later: &TopicConfig) -> Result<(), MetadataError> {
    let earlier = topic.config();
    let mut same_spread = later.clone();
    same_spread.spread = earlier.spread.clone();
    same_spread.voters_max = earlier.voters_max;
    same_spread.min_in_sync = later.min_in_sync.map(|it| it.min(earlier.spread.voters));
    let mut same_minimum = same_spread.clone();
    same_minimum.min_in_sync = earlier.min_in_sync;
    let mut fallbacks = [same_spread, same_minimum].into_iter();
    let (mut config, mut silences) = (later.clone(), 0);
    loop {
        let Err(error) = node.alter_topic(topic.id(), topic.epoch(), config.clone()).await else {
            return Ok(());
        };
        match &error {
            MetadataError::Registry(RegistryError::Unavailable(_)) if silences < SILENCES_MAX => {
                silences += 1;
            }
            MetadataError::Registry(RegistryError::Unavailable(_))
            | MetadataError::StaleEpoch { .. } => return Err(error),
            _ => {
                tracing::warn!(topic = topic.name(), %error, "a topic's change does not fit the survivors in full");
                config = fallbacks.next().ok_or(error)?;
            }
        }
    }
}
