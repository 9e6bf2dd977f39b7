//! A new topic in the place of a deleted one, as a client meets it that knows the old one.

use std::rc::Rc;

use kafka_protocol::ResponseError;
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::metadata_response::MetadataResponseTopic;
use kafka_protocol::messages::{FetchRequest, MetadataRequest};
use polyraft::{NodeId, TopicSpec};
use polyraft_kafka::PARTITION_KIND;
use tokio::time::sleep;

use super::disasters::delete_topic;
use crate::sim::nodes::services::clients::RETRY_PAUSE;
use crate::sim::nodes::services::kafka::link::{Link, topic};
use crate::sim::nodes::services::kafka::{Shared, TOPIC, USER};
use crate::sim::nodes::world::World;

/// Of Metadata and Fetch: both have the ids of topics.
const VERSION: i16 = 13;

/// The old id does not reach the new topic, whose epoch is not below that of a restored one.
///
/// Other epochs count the seconds since 2026, which simulated clocks do not reach.
pub async fn check(shared: &Rc<Shared>, world: &mut World, is_restored: bool) {
    let mut link = Link::new(shared.clone(), USER, shared.clients.any_node());
    let old = described(&mut link, |_| true).await;
    delete_topic(world).await;
    let creating = world.any_running().api.clone();
    let created = creating.create_topic(TopicSpec::new(TOPIC, PARTITION_KIND)).await;
    created.expect("every node runs");

    let new = described(&mut link, |it| it.topic_id != old.topic_id).await;
    let [before, after] = [&old, &new].map(|it| it.partitions[0].leader_epoch);
    assert!(after >= before || !is_restored, "the leader epoch falls from {before} to {after}");
    let asked = FetchTopic::default().with_partitions(vec![FetchPartition::default()]);
    let request = FetchRequest::default().with_topics(vec![asked.with_topic_id(old.topic_id)]);
    link.go_to(NodeId::new(new.partitions[0].leader_id.0 as u64));
    let answer = link.call(VERSION, &request).await.expect("every node runs");
    let code = answer.responses[0].partitions[0].error_code;
    assert_eq!(code, ResponseError::UnknownTopicId.code(), "an old id reaches a new topic");
}

/// The topic, once it has a leader and `is_wanted`.
async fn described(
    link: &mut Link,
    is_wanted: impl Fn(&MetadataResponseTopic) -> bool,
) -> MetadataResponseTopic {
    let topics = vec![MetadataRequestTopic::default().with_name(Some(topic()))];
    let request = MetadataRequest::default().with_topics(Some(topics));
    let request = request.with_allow_auto_topic_creation(false);
    let is_led = |it: &MetadataResponseTopic| it.partitions.iter().any(|it| it.error_code == 0);
    loop {
        match link.call(VERSION, &request).await.and_then(|mut it| it.topics.pop()) {
            Some(topic) if is_led(&topic) && is_wanted(&topic) => return topic,
            _ => sleep(RETRY_PAUSE).await,
        }
    }
}
