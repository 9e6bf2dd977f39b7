//! Producing and fetching.

use super::*;
use crate::log::read_ahead::{ReadAhead, Wanted};
use crate::protocol::delete_records::*;
use crate::protocol::init_producer_id::InitProducerIdRequest;
use crate::protocol::list_offsets::*;
use crate::protocol::offset_for_leader_epoch::*;
use crate::records::testing::{Codec, compressed_batch};

impl Client {
    async fn offset_at(&mut self, timestamp: i64) -> ListOffsetsPartitionResponse {
        let partitions = vec![ListOffsetsPartition { timestamp, ..Default::default() }];
        let topics = vec![ListOffsetsTopic { name: "t".into(), partitions }];
        let request = ListOffsetsRequest { replica_id: -1, topics, ..Default::default() };
        self.call(&request).await.topics.remove(0).partitions.remove(0)
    }

    async fn delete_before(&mut self, offset: i64) -> i64 {
        self.try_delete_before(offset).await.unwrap_or(-1)
    }

    pub(super) async fn try_delete_before(&mut self, offset: i64) -> Result<i64, ErrorCode> {
        let partitions = vec![DeleteRecordsPartition { partition_index: 0, offset }];
        let topics = vec![DeleteRecordsTopic { name: "t".into(), partitions }];
        let answer = self.call(&DeleteRecordsRequest { topics, timeout_ms: 30_000 }).await;
        let answer = &answer.topics[0].partitions[0];
        (answer.error_code == NONE).then_some(answer.low_watermark).ok_or(answer.error_code)
    }
}

#[tokio::test]
async fn pipelined_batches_keep_their_order_whatever_their_acks_and_codecs() {
    let brokers = Brokers::start(1, false, |it| it).await;
    let mut client = brokers.lead(1, 0).await;
    let (zeros, acks) = (vec![0; 300_000], |at: i64| (at % 3 - 1) as i16);
    for at in 0..300 {
        // Those that inflate are checked on another thread.
        let batch = match at % 50 {
            7 => compressed_batch(Codec::Zstd, None, &[(at, &zeros)]),
            _ => batch(None, &[(at, b"x")]),
        };
        client.send(&produce(acks(at), 0, batch)).await;
    }
    for at in (0..300).filter(|at| acks(*at) != 0) {
        assert_eq!(client.produced().await, Ok(at));
    }
    let records = client
        .call(&fetch(&[0], 1 << 20))
        .await
        .responses
        .remove(0)
        .partitions
        .remove(0)
        .records
        .unwrap();
    let stored: Vec<_> =
        batches(&records).map(|(_, it)| (it.base_offset, it.max_timestamp, it.is_zstd())).collect();
    assert_eq!(stored, (0..300).map(|at| (at, at, at % 50 == 7)).collect::<Vec<_>>());
}

#[tokio::test]
async fn a_fetch_has_whole_batches_within_its_limits_and_at_least_one() {
    let brokers = Brokers::start(1, false, |it| it.partitions(2)).await;
    let (_, mut client) = (brokers.lead(1, 1).await, brokers.lead(1, 0).await);
    let batch = batch(None, &[(1, &[1; 20_000][..]), (2, &[2; 20_000][..])]);
    for index in (0..2).cycle().take(100) {
        client.send(&produce(1, index, batch.clone())).await;
        client.produced().await.unwrap();
    }
    for offset in 0..98 {
        let first = offset / 2 * 2;
        assert_eq!(client.fetch(offset, 1).await, Ok(vec![first]));
        assert_eq!(client.fetch(offset, 3 * batch.len() - 1).await, Ok(vec![first, first + 2]));
    }
    assert_eq!(client.fetch(100, 1).await, Ok(vec![]));
    for offset in [-1, 101, i64::MAX, i64::MIN] {
        assert_eq!(client.fetch(offset, 1).await, Err(ErrorCode::OFFSET_OUT_OF_RANGE));
    }
    for (offsets, max_bytes, wanted) in [
        ([0, 0], 0, [vec![0], vec![]]),
        ([100, 0], 0, [vec![], vec![0]]),
        ([98, 94], 3 * batch.len(), [vec![98], vec![94, 96]]),
    ] {
        client
            .send(&FetchRequest { max_bytes: max_bytes as i32, ..fetch(&offsets, 1 << 20) })
            .await;
        assert_eq!(client.fetched().await, wanted.map(Ok));
    }
    let mut request = fetch(&[0, 0], batch.len());
    request.topics[0].partitions[0].partition_max_bytes = 1;
    client.send(&request).await;
    assert_eq!(client.fetched().await, [Ok(vec![0]), Ok(vec![0])]);
    client.delete_before(99).await;
    let mut request = fetch(&[98, 0], 1 << 20);
    request.topics[0].partitions[1].partition_max_bytes = 1;
    client.send(&request).await;
    assert_eq!(client.fetched().await, [Err(ErrorCode::OFFSET_OUT_OF_RANGE), Ok(vec![0])]);
}

#[tokio::test]
async fn a_fetch_that_repeats_an_old_offset_is_cut_short() {
    let brokers = Brokers::start(1, false, |it| it).await;
    let mut client = brokers.lead(1, 0).await;
    for _ in 0..40 {
        client.produce(1, record(b"x")).await.unwrap();
    }
    let mut request = fetch(&[1], 100);
    request.topics[0].partitions = vec![request.topics[0].partitions[0].clone(); 100_000];
    client.send(&request).await;
    let served = client.fetched().await.iter().filter(|it| **it == Ok(vec![1])).count();
    assert!((1_024..1_040).contains(&served), "{served}");
}

#[tokio::test]
async fn an_unknown_producer_resumes_only_with_the_oldest_batch_that_it_retries() {
    let brokers = Brokers::start(1, false, |it| it).await;
    let mut client = brokers.lead(1, 0).await;
    let (again, full) =
        (Err(ErrorCode::NOT_LEADER_OR_FOLLOWER), Err(ErrorCode::KAFKA_STORAGE_ERROR));
    // Producer 1's first batch fails twice, and is not overtaken. Producer 2 has nothing before sequence 5.
    let first =
        [(1, 0, full), (1, 1, again), (1, 0, full), (1, 1, again), (1, 0, Ok(0)), (1, 1, Ok(1))];
    let second = [(2, 5, again), (2, 6, again), (2, 6, again), (2, 5, Ok(2)), (2, 6, Ok(3))];
    for (producer, sequence, wanted) in first.into_iter().chain(second) {
        brokers.broker(1).set_full(wanted == full);
        let produced = client.produce(1, batch(Some((producer, 0, sequence)), &[(1, b"x")])).await;
        assert_eq!(produced, wanted, "producer {producer}, sequence {sequence}");
    }
}

#[tokio::test]
async fn a_long_poll_ends_when_its_topic_is_deleted() {
    let brokers = Brokers::start(1, false, |it| it).await;
    let (mut client, broker) = (brokers.lead(1, 0).await, brokers.broker(1));
    client.send(&FetchRequest { max_wait_ms: i32::MAX, min_bytes: 1, ..fetch(&[0], 1) }).await;
    let topic = broker.topic("t").unwrap();
    broker.node.delete_topic(topic.id(), topic.epoch()).await.unwrap();
    let fetched = timeout(Duration::from_secs(25), client.fetched()).await;
    assert!(fetched.unwrap()[0].is_err());
}

#[tokio::test]
async fn a_long_poll_ends_when_its_bytes_have_come() {
    let brokers = Brokers::start(1, false, |it| it.partitions(2)).await;
    let (mut consumer, mut producer) = (brokers.lead(1, 1).await, brokers.lead(1, 0).await);
    let min_bytes = 2 * record(b"x").len() as i32;
    consumer
        .send(&FetchRequest { max_wait_ms: i32::MAX, min_bytes, ..fetch(&[0, 0], 1 << 20) })
        .await;
    for index in 0..2 {
        producer.send(&produce(1, index, record(b"x"))).await;
        producer.produced().await.unwrap();
    }
    // Shorter than the longest poll, after which the same records would come.
    let fetched = timeout(Duration::from_secs(25), consumer.fetched()).await;
    assert_eq!(fetched.unwrap(), [Ok(vec![0]), Ok(vec![0])]);
}

#[tokio::test]
async fn responses_are_small_while_slow_consumers_hold_the_memory() {
    let brokers = Brokers::start(1, false, |it| it).await;
    let mut client = brokers.lead(1, 0).await;
    for _ in 0..40 {
        client.produce(1, record(&[0; 100_000])).await.unwrap();
    }
    let (caller, mut held) = (crate::cluster::testing::caller(), Vec::new());
    while held.len() < 100 {
        let fetched = brokers.logs[0]
            .fetch((&caller, &Arc::default()), 12, fetch(&[0], 4 << 20), std::future::pending())
            .await;
        held.push(fetched.memory);
    }
    assert_eq!(client.fetch(0, 4 << 20).await, Ok(vec![0, 1]));
    held.clear();
    assert_eq!(client.fetch(0, 4 << 20).await.unwrap().len(), 40);
}

#[tokio::test]
async fn offsets_are_found_by_time_among_the_records_that_are_left() {
    let brokers = Brokers::start(1, false, |it| it).await;
    let mut client = brokers.lead(1, 0).await;
    for times in [[10, 50], [20, 30], [70, 40]] {
        let records = times.map(|time| (time, &[0; 200_000][..]));
        client.produce(1, compressed_batch(Codec::Lz4, None, &records)).await.unwrap();
    }
    for (time, offset) in [(-2, 0), (-1, 6), (-3, 4), (0, 0), (11, 1), (51, 4), (71, -1)] {
        assert_eq!(client.offset_at(time).await.offset, offset, "time {time}");
    }
    assert_eq!(client.delete_before(3).await, 3);
    for (time, offset) in [(-2, 3), (0, 3), (31, 4)] {
        assert_eq!(client.offset_at(time).await.offset, offset, "time {time}");
    }
    assert_eq!(client.fetch(2, 1).await, Err(ErrorCode::OFFSET_OUT_OF_RANGE));
}

/// Each fetch but the first finds its records read ahead.
#[tokio::test]
async fn a_consumer_that_is_behind_gets_each_record_once_and_none_that_was_deleted() {
    let brokers = Brokers::start(1, false, |it| it).await;
    let mut client = brokers.lead(1, 0).await;
    for _ in 0..100 {
        client.produce(1, record(&[0; 10_000])).await.unwrap();
    }
    for offset in [0, 2, 4, 6, 3, 5] {
        assert_eq!(client.fetch(offset, 25_000).await, Ok(vec![offset, offset + 1]));
    }
    assert_eq!(client.fetch(7, 15_000).await, Ok(vec![7]));
    assert_eq!(client.delete_before(9).await, 9);
    assert_eq!(client.fetch(8, 15_000).await, Err(ErrorCode::OFFSET_OUT_OF_RANGE));
}

#[tokio::test]
async fn records_are_read_ahead_up_to_the_limit_of_their_fetch() {
    let brokers = Brokers::start(1, false, |it| it).await;
    let mut client = brokers.lead(1, 0).await;
    for size in [10_000, 10_000, 90_000].into_iter().chain([10; 40]) {
        client.produce(1, record(&vec![0; size])).await.unwrap();
    }
    let (node, caller) = (&brokers.broker(1).node, crate::cluster::testing::caller());
    let group = node.metadata().partition(node.metadata().topic("t").unwrap(), 0).unwrap();
    let epoch = client.offset_at(0).await.leader_epoch;
    for (offset, is_read_ahead) in [(0, true), (1, false), (2, false)] {
        let (ahead, request) =
            (Arc::default(), FetchRequest { max_bytes: 15_000, ..fetch(&[offset], 1 << 20) });
        brokers.logs[0].fetch((&caller, &ahead), 12, request, std::future::pending()).await;
        let next = Wanted { group, epoch, offset: offset + 1, bytes_max: 15_000 };
        assert_eq!(ahead.take(next).await.is_some(), is_read_ahead, "after offset {offset}");
    }
}

#[tokio::test]
async fn a_fetch_takes_what_was_read_ahead() {
    let brokers = Brokers::start(1, false, |it| it).await;
    let mut client = brokers.lead(1, 0).await;
    for size in [10_000, 10_000].into_iter().chain([1_000; 40]) {
        client.produce(1, record(&vec![0; size])).await.unwrap();
    }
    let (node, caller) = (&brokers.broker(1).node, crate::cluster::testing::caller());
    let group = node.metadata().partition(node.metadata().topic("t").unwrap(), 0).unwrap();
    let epoch = client.offset_at(0).await.leader_epoch;
    let (ahead, memory) =
        (Arc::<ReadAhead>::default(), Arc::new(tokio::sync::Semaphore::new(15_000)));
    let marked = record(b"read ahead");
    let wanted = Wanted { group, epoch, offset: 0, bytes_max: 15_000 };
    ahead.begin(wanted, &memory, std::future::ready(Some(marked.clone())));
    let request = FetchRequest { max_bytes: 15_000, ..fetch(&[0], 1 << 20) };
    let fetched = brokers.logs[0].fetch((&caller, &ahead), 12, request, std::future::pending());
    assert_eq!(fetched.await.response.responses[0].partitions[0].records, Some(marked));
}

#[tokio::test]
async fn the_largest_timestamp_is_that_of_a_record_which_is_not_deleted() {
    let brokers = Brokers::start(1, false, |it| it).await;
    let mut client = brokers.lead(1, 0).await;
    for times in [&[900, 800, 100][..], &[300, 200], &[250]] {
        let records = Vec::from_iter(times.iter().map(|time| (*time, &b"x"[..])));
        client.produce(1, batch(None, &records)).await.unwrap();
    }
    for (start, expected) in
        [(0, (0, 900)), (1, (1, 800)), (2, (3, 300)), (4, (5, 250)), (6, (-1, -1))]
    {
        assert_eq!(client.delete_before(start).await, start);
        let found = client.offset_at(-3).await;
        assert_eq!((found.offset, found.timestamp), expected);
    }
}

#[tokio::test]
async fn retention_holds_a_partition_at_its_size() {
    let brokers = Brokers::start(1, false, |it| it.setting("retention.bytes", "2000000")).await;
    let mut client = brokers.lead(1, 0).await;
    for _ in 0..20 {
        client.produce(1, record(&[0; 500_000])).await.unwrap();
    }
    until(async || (client.offset_at(-2).await.offset == 16).then_some(())).await;
    assert_eq!(client.fetch(16, 1 << 20).await, Ok(vec![16, 17]));
}

#[tokio::test]
async fn retention_waits_after_a_recovery_of_the_registry_unless_a_disk_is_full() {
    let shape = |it: TopicSpec| it.setting("retention.bytes", "2000000");
    let brokers = Brokers::start(3, false, shape).await;
    let mut client = brokers.lead(1, 0).await;
    brokers.cluster.lose_quorum().await;
    let node = &brokers.broker(1).node;
    let plan = until(async || node.plan_recovery([2, 3].map(NodeId::new), []).await.ok()).await;
    node.recover(&plan).await.unwrap();
    assert!(node.fitness().is_just_recovered());
    let first = until(async || client.produce(1, record(&[0; 500_000])).await.ok()).await;
    for _ in 0..20 {
        client.produce(1, record(&[0; 500_000])).await.unwrap();
    }
    // Three sweeps.
    tokio::time::sleep(Duration::from_secs(3)).await;
    assert_eq!(client.fetch(first, 1).await, Ok(vec![first]));
    brokers.broker(1).set_full(true);
    until(async || (client.offset_at(-2).await.offset > first).then_some(())).await;
}

#[tokio::test]
async fn a_new_leader_knows_the_producers_and_where_each_epoch_ends() {
    let brokers = Brokers::start(3, false, |it| it).await;
    let mut first = brokers.lead(1, 0).await;
    let request = InitProducerIdRequest { transactional_id: None, ..Default::default() };
    let id = first.call(&request).await.producer_id;
    let numbered = |sequence| batch(Some((id, 0, sequence)), &[(1, b"x")]);
    assert_eq!(until(async || first.produce(-1, numbered(0)).await.ok()).await, 0);
    let old_epoch = first.offset_at(0).await.leader_epoch;
    let mut second = brokers.lead(2, 0).await;
    assert!(second.call(&request).await.producer_id > id);
    assert_eq!(first.produce(-1, numbered(1)).await, Err(ErrorCode::NOT_LEADER_OR_FOLLOWER));
    for sequence in [0, 1, 1] {
        assert_eq!(
            until(async || second.produce(-1, numbered(sequence)).await.ok()).await,
            i64::from(sequence)
        );
    }
    let partitions =
        vec![OffsetForLeaderPartition { leader_epoch: old_epoch, ..Default::default() }];
    let topics = vec![OffsetForLeaderTopic { topic: "t".into(), partitions }];
    let end = second
        .call(&OffsetForLeaderEpochRequest { topics, replica_id: -1 })
        .await
        .topics
        .remove(0)
        .partitions
        .remove(0);
    assert_eq!((end.leader_epoch, end.end_offset), (old_epoch, 1));
    let mut stale = fetch(&[0], 1);
    stale.topics[0].partitions[0].current_leader_epoch = old_epoch;
    second.send(&stale).await;
    assert_eq!(second.fetched().await, [Err(ErrorCode::FENCED_LEADER_EPOCH)]);
    assert_eq!(
        until(async || first.fetch(1, 1).await.ok()?.pop()).await,
        1,
        "a follower serves too"
    );
}

#[tokio::test]
async fn producers_are_refused_for_a_followers_disk_and_below_the_minimum() {
    let brokers = Brokers::start(3, false, |it| it.min_in_sync(3)).await;
    let mut client = brokers.lead(1, 0).await;
    let mut await_outcome = async |acks, wanted: Option<ErrorCode>| {
        until(async || (client.produce(acks, record(b"x")).await.err() == wanted).then_some(()))
            .await;
    };
    await_outcome(-1, None).await;
    brokers.broker(3).set_full(true);
    await_outcome(-1, Some(ErrorCode::KAFKA_STORAGE_ERROR)).await;
    brokers.broker(3).node.stop().await;
    await_outcome(-1, Some(ErrorCode::NOT_ENOUGH_REPLICAS)).await;
    await_outcome(1, None).await;
    assert!(until(async || Some(client.delete_before(-1).await).filter(|it| *it != -1)).await >= 2);
}

#[tokio::test]
async fn producers_go_on_beside_one_full_disk_and_stop_at_two() {
    let brokers = Brokers::start(3, false, |it| it).await;
    let (_, group) = (brokers.lead(1, 0).await, brokers.partition(3, 0).await);
    brokers.broker(1).set_full(true);
    let leader = until(async || Some(group.leadership()?.leader.get()).filter(|it| *it != 1)).await;
    let mut client = brokers.connect(leader).await;
    until(async || client.produce(-1, record(b"x")).await.ok()).await;
    brokers.broker(5 - leader).set_full(true);
    let full = Err(ErrorCode::KAFKA_STORAGE_ERROR);
    until(async || (client.produce(-1, record(b"x")).await == full).then_some(())).await;
}
