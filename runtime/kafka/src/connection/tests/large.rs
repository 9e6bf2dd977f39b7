//! Batches that are larger than a command of the runtime.

use super::*;
use crate::records::testing::{Codec, keyed_batch};

const TEN_MIB: usize = 10 << 20;

fn large(spec: TopicSpec) -> TopicSpec {
    spec.setting("max.message.bytes", "104857600")
}

impl Client {
    async fn first_batch(&mut self, offset: i64) -> Bytes {
        let answer = self.call(&fetch(&[offset], 1)).await.responses.remove(0).partitions.remove(0);
        answer.records.unwrap_or_default()
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn large_batches_of_two_connections_arrive_whole_on_every_replica() {
    let brokers = Brokers::start(3, false, large).await;
    let (mut one, mut other) = (brokers.lead(1, 0).await, brokers.connect(1).await);
    let batches = [1, 2].map(|byte| record(&vec![byte; TEN_MIB]));
    let offsets =
        tokio::join!(one.produce(-1, batches[0].clone()), other.produce(-1, batches[1].clone()));
    assert_eq!(
        one.produce(-1, record(&vec![0; 16 << 20])).await,
        Err(ErrorCode::MESSAGE_TOO_LARGE)
    );
    let mut client = brokers.lead(2, 0).await;
    for (offset, batch) in [offsets.0, offsets.1].into_iter().zip(batches) {
        assert!(client.first_batch(offset.unwrap()).await[16..] == batch[16..]);
    }
}

#[tokio::test]
async fn consumers_that_read_nothing_keep_no_large_batch_from_another() {
    let brokers = Brokers::start(1, false, large).await;
    let (mut client, batch) = (brokers.lead(1, 0).await, record(&vec![1; TEN_MIB]));
    client.produce(1, batch.clone()).await.unwrap();
    let mut deaf = Vec::new();
    // Their batches would take all memory for responses.
    for _ in 0..26 {
        let mut other = brokers.connect(1).await;
        other.send(&fetch(&[0], 1)).await;
        other.0.readable().await.unwrap();
        deaf.push(other);
    }
    assert!(client.first_batch(0).await[16..] == batch[16..]);
    assert_eq!(deaf[25].fetched().await, [Ok(vec![0])]);
}

#[tokio::test]
async fn a_large_record_survives_compaction_also_while_it_is_read() {
    let brokers = Brokers::start(1, false, large).await;
    let (mut client, value) = (brokers.lead(1, 0).await, vec![3; 15 << 20]);
    let written = [(b"a", &b"old"[..]), (b"b", &value), (b"a", b"new")]
        .map(|(key, value)| keyed_batch(Codec::None, &[(1, Some(key), Some(value))]));
    for batch in &written {
        client.produce(1, batch.clone()).await.unwrap();
    }
    let mut slow = brokers.connect(1).await;
    slow.send(&fetch(&[1], 1)).await;
    slow.0.readable().await.unwrap();

    let topic = brokers.broker(1).topic("t").unwrap();
    let mut config = topic.config().clone();
    config.settings.insert("cleanup.policy".into(), "compact".into());
    config.settings.insert("max.compaction.lag.ms".into(), "500".into());
    brokers.broker(1).node.alter_topic(topic.id(), topic.epoch(), config).await.unwrap();
    let group = brokers.partition(1, 0).await;
    until(async || group.read_file(0, 0, 1).await.unwrap().is_none().then_some(())).await;
    assert!(client.first_batch(0).await[16..] == written[1][16..]);
    let answer = slow.receive::<FetchRequest>().await.responses.remove(0).partitions.remove(0);
    assert!(answer.records.unwrap()[16..] == written[1][16..]);
}
