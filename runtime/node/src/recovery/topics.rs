//! Topics: repeats the changes of topics that this node had read, and that the registry's survivor had missed.
//!
//! Promise: no topic that has a partition left is deleted, and no change is taken back.

use polyraft_core::cluster::registry::Registry;
use polyraft_core::cluster::topic::{Topic, TopicConfig};
use polyraft_core::error::with_causes;

use crate::MetadataError;
use crate::node::Node;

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

/// The survivors may be too few for a new spread. The settings must not be lost with it: an old retention deletes data.
async fn alter(node: &Node, topic: &Topic, later: &TopicConfig) -> Result<(), MetadataError> {
    let (id, epoch) = (topic.id(), topic.epoch());
    let Err(error) = node.alter_topic(id, epoch, later.clone()).await else { return Ok(()) };
    let mut config = later.clone();
    config.spread = topic.config().spread.clone();
    config.voters_max = topic.config().voters_max;
    config.min_in_sync = later.min_in_sync.map(|it| it.min(config.spread.voters));
    tracing::warn!(topic = topic.name(), %error, "a topic's change is repeated with its earlier spread");
    node.alter_topic(id, epoch, config).await.map(drop)
}
