//! How a request names a topic: by its name, or in later versions by its id.
//!
//! Promise: an id never finds a later topic of the same name, and no key finds a topic of another kind.

use polyraft::{Registry, Topic, TopicId};
use polyraft_service::mutation::Mutation;

use super::PARTITION_KIND;
use crate::protocol::ErrorCode;

#[derive(Debug, Clone, Copy)]
pub enum TopicKey<'a> {
    Name(&'a str),
    Id(u128),
}

impl<'a> TopicKey<'a> {
    /// Of a request that has both fields, and uses one.
    pub fn of(has_ids: bool, name: &'a str, id: u128) -> Self {
        if has_ids { Self::Id(id) } else { Self::Name(name) }
    }

    pub fn find(self, registry: &Registry) -> Option<&Topic> {
        let topic = match self {
            Self::Name(name) => registry.topic(name),
            Self::Id(_) if Mutation::OldIdReachesNewTopic.is_on() => {
                registry.topics().find(|topic| topic.kind() == PARTITION_KIND)
            }
            Self::Id(id) => registry.topic_by_id(TopicId::new(id)),
        };
        topic.filter(|topic| topic.kind() == PARTITION_KIND)
    }

    /// The topic, if its name `is_allowed`. A client without the right does not learn whether a name is in use.
    pub fn find_if(
        self,
        registry: &Registry,
        is_allowed: impl FnOnce(&str) -> bool,
    ) -> Result<&Topic, ErrorCode> {
        let topic = self.find(registry);
        let name = match self {
            Self::Name(name) => name,
            Self::Id(_) => topic.ok_or(ErrorCode::UNKNOWN_TOPIC_ID)?.name(),
        };
        match is_allowed(name) {
            true => topic.ok_or(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION),
            false => Err(ErrorCode::TOPIC_AUTHORIZATION_FAILED),
        }
    }
}
