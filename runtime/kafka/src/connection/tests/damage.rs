//! Segments with damage that no peer can repair.

use std::os::unix::fs::FileExt;

use super::*;
use crate::partition::{Partition, Query};

/// Five batches of 40 kB on each node. The last block, which only the last batch reaches, is bad everywhere.
async fn with_bad_last_block(nodes: u64) -> (Brokers, Client) {
    with_damage(nodes, &vec![vec![1; 40_000]; 5], 199_000).await
}

/// A batch for each of the `values`.
async fn with_damage(nodes: u64, values: &[Vec<u8>], position: u64) -> (Brokers, Client) {
    let brokers = Brokers::start(nodes, false, |it| it).await;
    let mut client = brokers.lead(1, 0).await;
    for value in values {
        client.produce(-1, record(value)).await.unwrap();
    }
    let last = brokers.partition(1, 0).await.status().last;
    for node in 1..=nodes {
        let group = brokers.partition(node, 0).await;
        until(async || (group.durable() >= Some(last)).then_some(())).await;
        let name = format!("state/files/{}-1/0", group.id().get());
        let path = brokers.broker(node).node.config().data_dir().join(name);
        let file = std::fs::File::options().write(true).open(path).unwrap();
        file.write_all_at(b"rot", position).unwrap();
    }
    (brokers, client)
}

#[tokio::test]
async fn a_sole_replica_serves_the_records_before_its_damage_and_those_appended_later() {
    let (brokers, mut client) = with_bad_last_block(1).await;
    until(async || client.fetch(4, 1 << 20).await.err()).await;
    assert_eq!(client.fetch(0, 1 << 20).await, Ok(vec![0, 1, 2, 3]));
    assert_eq!(client.fetch(4, 1 << 20).await, Err(ErrorCode::CORRUPT_MESSAGE));
    let group = brokers.partition(1, 0).await.id();
    until(async || brokers.broker(1).node.file_damage(group, 0)).await;
    for offset in 5..7 {
        assert_eq!(client.produce(-1, record(b"x")).await, Ok(offset));
    }
    assert_eq!(client.fetch(5, 1 << 20).await, Ok(vec![5, 6]));
}

#[tokio::test]
async fn consumers_retry_until_the_peers_have_failed_to_repair() {
    let (_brokers, mut client) = with_bad_last_block(3).await;
    let first = until(async || client.fetch(4, 1 << 20).await.err()).await;
    assert_eq!(first, ErrorCode::KAFKA_STORAGE_ERROR);
    until(async || {
        client.fetch(4, 1 << 20).await.err().filter(|it| *it == ErrorCode::CORRUPT_MESSAGE)
    })
    .await;
}

/// Batches 16 to 21 touch the fourth block. An index of every 64 KiB would reach 22 and 23 only through it.
#[tokio::test]
async fn the_index_leads_to_every_batch_that_a_bad_block_has_spared() {
    // Each record ends in what looks like the next batch.
    let value = |offset: i64| {
        [&[1; 12_000][..], &(offset + 1).to_be_bytes(), &record(b"false")[8..]].concat()
    };
    let values = Vec::from_iter((0..30).map(value));
    let (brokers, _) = with_damage(1, &values, 200_000).await;
    let partition = Partition::new(brokers.partition(1, 0).await);
    let first_batch = async |offset| {
        let query = Query { offset: Some(offset), ..Query::default() };
        let place = partition.ask(query).await.unwrap().place.unwrap();
        partition.read(place, offset, 1).await.ok()
    };
    until(async || first_batch(17).await.is_none().then_some(())).await;
    for offset in 0..30 {
        let expected = (!(16..=21).contains(&offset)).then(|| record(&value(offset)));
        let found = first_batch(offset).await;
        assert_eq!(found.map(|it| it.len()), expected.map(|it| it.len()), "{offset}");
    }
}
