//! What the later versions add: topic ids and leader hints.

use super::*;

impl Client {
    async fn fetch_by_id(&mut self, topic_id: u128) -> FetchResponse {
        let mut request = fetch(&[0], 1 << 20);
        request.topics[0].topic_id = topic_id;
        self.0.write_all(&encode_request(&request, 18, 7, "test")).await.unwrap();
        decode_response::<FetchRequest>(self.frame().await.unwrap(), 18).unwrap().1
    }
}

#[tokio::test]
async fn an_old_id_does_not_reach_a_topic_that_was_made_again() {
    let brokers = Brokers::start(1, false, |it| it).await;
    let (node, old) = (&brokers.broker(1).node, brokers.broker(1).topic("t").unwrap());
    node.delete_topic(old.id(), old.epoch()).await.unwrap();
    let new = node.create_topic(TopicSpec::new("t", PARTITION_KIND).voters(1)).await.unwrap();
    let mut client = brokers.lead(1, 0).await;
    assert_eq!(client.produce(1, record(b"x")).await, Ok(0));
    for (topic, code, end) in [(new, NONE, 1), (old, ErrorCode::UNKNOWN_TOPIC_ID, -1)] {
        let answer = client.fetch_by_id(topic.id().get()).await.responses.remove(0);
        assert_eq!(answer.topic_id, topic.id().get());
        assert_eq!(
            (answer.partitions[0].error_code, answer.partitions[0].high_watermark),
            (code, end)
        );
    }
}

#[tokio::test]
async fn a_follower_names_the_leader_to_idempotent_producers_and_to_consumers_with_an_old_epoch() {
    let brokers = Brokers::start(3, false, |it| it).await;
    brokers.lead(1, 0).await;
    brokers.lead(2, 0).await;
    let group = brokers.partition(3, 0).await;
    let (_, epoch) =
        until(async || brokers.broker(3).leader(&group).filter(|it| it.0.get() == 2)).await;
    let producer = (1, 0, 0);
    for (producer, leader) in [(Some(producer), (2, epoch)), (None, (-1, -1))] {
        let request = produce(-1, 0, batch(producer, &[(1, b"x")]));
        let answer = brokers.connect(3).await.call(&request).await;
        let hint = &answer.responses[0].partition_responses[0].current_leader;
        assert_eq!((hint.leader_id, hint.leader_epoch), leader);
        let hosts = Vec::from_iter(answer.node_endpoints.iter().map(|it| &it.host[..]));
        assert_eq!(hosts, Vec::from_iter(producer.map(|_| "node-2")));
    }
    let mut request = fetch(&[0], 1);
    request.topics[0].partitions[0].current_leader_epoch = 0;
    let answer =
        brokers.connect(3).await.call(&request).await.responses.remove(0).partitions.remove(0);
    assert_eq!(
        (answer.error_code, answer.current_leader.leader_id),
        (ErrorCode::FENCED_LEADER_EPOCH, 2)
    );
}
