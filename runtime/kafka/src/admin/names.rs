//! Names in requests: Kafka's rules for those of topics, the topics that they refer to, and duplicates.
//!
//! Promise: a topic of another kind is never found.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::hash::Hash;

use polyraft::{GroupId, Registry, Topic};
use tokio::task::coop::consume_budget;

use super::failure::Failure;
use crate::cluster::{PARTITION_KIND, TopicKey};
use crate::protocol::ErrorCode;
use crate::topic_settings::quoted;

const NAME_BYTES_MAX: usize = 249;
/// The server's own topics, and the one that Kafka keeps for itself.
const RESERVED: [&str; 4] =
    ["__consumer_offsets", "__transaction_state", "__kafka_cluster", "__cluster_metadata"];

/// Checks the form of a topic's name.
pub fn check(name: &str) -> Result<(), Failure> {
    let is_legal = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
    let has_only_dots = name.bytes().all(|byte| byte == b'.');
    if name.len() <= NAME_BYTES_MAX && name.bytes().all(is_legal) && !has_only_dots {
        return Ok(());
    }
    let rule = "ASCII letters, digits, '.', '_' or '-', and not only dots";
    let why = format!("topic name {}: use 1 to {NAME_BYTES_MAX} {rule}", quoted(name));
    Err(Failure::new(ErrorCode::INVALID_TOPIC_EXCEPTION, why))
}

/// Whether no client may create a topic of this name.
pub fn is_reserved(name: &str) -> bool {
    RESERVED.contains(&name)
}

/// The topics that clients know, ascending by name.
pub fn topics(registry: &Registry) -> impl Iterator<Item = &Topic> {
    registry.topics().filter(|topic| topic.kind() == PARTITION_KIND)
}

/// The topic with this name.
pub fn topic<'a>(registry: &'a Registry, name: &str) -> Result<&'a Topic, Failure> {
    TopicKey::Name(name).find(registry).ok_or_else(|| Failure::unknown_topic(name))
}

/// The topic with this id.
pub fn topic_by_id(registry: &Registry, id: u128) -> Option<&Topic> {
    TopicKey::Id(id).find(registry)
}

/// A partition of a topic.
#[derive(Debug, Clone, Copy)]
pub struct Partition<'a> {
    pub topic: &'a Topic,
    pub index: u32,
    pub group: GroupId,
}

impl<'a> Partition<'a> {
    /// The partition that a client names. A failure omits the topic's name, which a response would repeat for each index.
    pub fn named(registry: &'a Registry, name: &str, index: i32) -> Result<Self, Failure> {
        let unknown = |why: &str| Failure::new(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION, why);
        let topic = TopicKey::Name(name).find(registry);
        let topic = topic.ok_or_else(|| unknown("the topic does not exist"))?;
        let found = u32::try_from(index).ok().and_then(|index| Self::of(registry, topic, index));
        found.ok_or_else(|| unknown(&format!("the topic has no partition {index}")))
    }

    /// The partitions of a topic, ascending.
    pub fn all(registry: &Registry, topic: &'a Topic) -> impl Iterator<Item = Self> {
        (0..topic.partitions()).filter_map(|index| Self::of(registry, topic, index))
    }

    /// `None` if it is lost.
    pub fn of(registry: &Registry, topic: &'a Topic, index: u32) -> Option<Self> {
        Some(Self { topic, index, group: registry.partition(topic, index)? })
    }
}

/// The first item with each key, in order, and whether the key appears again.
pub async fn distinct<T, K: Eq + Hash>(items: Vec<T>, key: impl Fn(&T) -> K) -> Vec<(T, bool)> {
    let (mut places, mut firsts) = (HashMap::<K, usize>::new(), Vec::<(T, bool)>::new());
    for item in items {
        consume_budget().await;
        match places.entry(key(&item)) {
            Entry::Occupied(place) => firsts[*place.get()].1 = true,
            Entry::Vacant(place) => {
                place.insert(firsts.len());
                firsts.push((item, false));
            }
        }
    }
    firsts
}
