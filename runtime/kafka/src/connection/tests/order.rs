//! The order of batches and of their times, under overload and across leaders.

use super::*;
use crate::partition::IN_FLIGHT_BYTES_MAX;
use crate::records::testing::Codec;

#[tokio::test]
async fn a_batch_waits_for_room_until_its_timeout_and_nothing_is_appended_behind_it() {
    let brokers = Brokers::start(1, false, |it| it).await;
    let mut client = brokers.lead(1, 0).await;
    let tail = brokers.logs[0].tails.get(brokers.broker(1).topic("t").unwrap().id(), 0).unwrap();
    let taken = tail.in_flight.acquire_many(IN_FLIGHT_BYTES_MAX as u32).await;
    client.send(&ProduceRequest { timeout_ms: 1_000, ..produce(1, 0, record(b"first")) }).await;
    for _ in 0..3 {
        client.send(&produce(1, 0, record(b"later"))).await;
    }
    assert_eq!(client.produced().await, Err(ErrorCode::REQUEST_TIMED_OUT));
    drop(taken);
    assert_eq!(client.produced().await, Err(ErrorCode::NOT_LEADER_OR_FOLLOWER));
    assert_eq!(client.frame().await, None, "the others are not read");
    assert_eq!(brokers.connect(1).await.produce(1, record(b"first")).await, Ok(0));
}

#[tokio::test]
async fn a_second_batch_does_not_overtake_a_first_one_that_meets_other_leaders() {
    let brokers = Brokers::start(3, false, |it| it).await;
    let mut client = brokers.connect(1).await;
    let numbered = |sequence| batch(Some((7, 0, sequence)), &[(1, b"x")]);
    for _ in 0..2 {
        for (leader, sequence) in [(2, 0), (1, 1)] {
            brokers.lead(leader, 0).await;
            let refused = client.produce(-1, numbered(sequence)).await;
            assert_eq!(refused, Err(ErrorCode::NOT_LEADER_OR_FOLLOWER));
        }
    }
    for sequence in 0..2 {
        assert_eq!(client.produce(-1, numbered(sequence)).await, Ok(sequence.into()));
    }
}

#[tokio::test]
async fn a_copy_on_an_older_connection_is_no_retry_of_a_refused_batch() {
    let brokers = Brokers::start(1, false, |it| it).await;
    let (mut abandoned, mut live) = (brokers.lead(1, 0).await, brokers.connect(1).await);
    assert_eq!(abandoned.produce(1, record(b"it is open")).await, Ok(0));
    let second = || batch(Some((7, 0, 1)), &[(1, b"x")]);
    for client in [&mut live, &mut abandoned] {
        assert_eq!(client.produce(-1, second()).await, Err(ErrorCode::NOT_LEADER_OR_FOLLOWER));
    }
    let mut renewed = brokers.connect(1).await;
    assert_eq!(renewed.produce(-1, second()).await, Ok(1), "a client begins with its oldest batch");
}

#[tokio::test]
async fn append_times_never_fall_however_long_a_batch_waits() {
    let shape = |it: TopicSpec| it.setting("message.timestamp.type", "LogAppendTime");
    let brokers = Brokers::start(1, false, shape).await;
    let (mut waiting, mut quick) = (brokers.lead(1, 0).await, brokers.connect(1).await);
    // It inflates on another thread, while the other connection's batches are appended.
    let slow =
        crate::records::testing::compressed_batch(Codec::Zstd, None, &[(1, &vec![0; 64 << 20])]);
    waiting.send(&produce(1, 0, slow)).await;
    let others = async {
        loop {
            quick.produce(1, record(b"x")).await.unwrap();
        }
    };
    let offset = tokio::select! { offset = waiting.produced() => offset.unwrap(), () = others => unreachable!() };
    let mut response = waiting.call(&fetch(&[0], 8 << 20)).await;
    let records = response.responses.remove(0).partitions.remove(0).records.unwrap();
    let times: Vec<_> = batches(&records).map(|(_, header)| header.max_timestamp).collect();
    assert!(
        offset > 0 && times.len() > offset as usize && times.is_sorted(),
        "{offset}: {times:?}"
    );
}

#[tokio::test]
async fn half_sent_requests_lose_their_memory_to_a_whole_one() {
    let brokers = Brokers::start(1, false, |it| it).await;
    let mut client = brokers.lead(1, 0).await;
    let mut stalled = Vec::new();
    for _ in 0..70 {
        let mut sender = brokers.connect(1).await;
        sender.0.write_u32(2 << 20).await.unwrap();
        sender.0.write_all(&[0; 70_000]).await.unwrap();
        stalled.push(sender);
    }
    // Shorter than the time after which they end anyway.
    let produced = timeout(Duration::from_secs(25), client.produce(1, record(&[0; 100_000]))).await;
    assert_eq!(produced.unwrap(), Ok(0));
}

#[tokio::test]
async fn batches_that_wait_for_room_give_their_memory_to_other_partitions() {
    let brokers = Brokers::start(1, false, |it| it.partitions(2)).await;
    let (_, mut client) = (brokers.lead(1, 0).await, brokers.lead(1, 1).await);
    let tail = brokers.logs[0].tails.get(brokers.broker(1).topic("t").unwrap().id(), 0).unwrap();
    let _taken = tail.in_flight.acquire_many(IN_FLIGHT_BYTES_MAX as u32).await;
    let batch = record(&vec![0; 1_000_000]);
    let mut waiting = Vec::new();
    // As many as the memory holds.
    for _ in 0..134 {
        let mut sender = brokers.connect(1).await;
        sender.send(&ProduceRequest { timeout_ms: 30_000, ..produce(1, 0, batch.clone()) }).await;
        waiting.push(sender);
    }
    let answered = async {
        client.send(&produce(1, 1, batch)).await;
        client.produced().await
    };
    assert_eq!(timeout(Duration::from_secs(20), answered).await.unwrap(), Ok(0));
}

#[tokio::test]
async fn only_a_quorum_makes_a_partition_unknown() {
    let brokers = Brokers::start(3, false, |it| it).await;
    let mut client = brokers.connect(1).await;
    let mut answer = async || {
        client.send(&produce(1, 1, record(b"x"))).await;
        client.produced().await.unwrap_err()
    };
    until(async || (answer().await == ErrorCode::UNKNOWN_TOPIC_OR_PARTITION).then_some(())).await;
    brokers.cluster.lose_quorum().await;
    // The leader's lease lasts a moment longer.
    until(async || (answer().await == ErrorCode::NOT_LEADER_OR_FOLLOWER).then_some(())).await;
}
