//! Segments with damage that no peer can repair.

use std::os::unix::fs::FileExt;

use super::*;

/// Five batches of 40 kB on each node. The last block, which only the last batch reaches, is bad everywhere.
async fn with_bad_last_block(nodes: u64) -> (Brokers, Client) {
    let brokers = Brokers::start(nodes, false, |it| it).await;
    let mut client = brokers.lead(1, 0).await;
    for _ in 0..5 {
        client.produce(-1, record(&[1; 40_000])).await.unwrap();
    }
    let last = brokers.partition(1, 0).await.status().last;
    for node in 1..=nodes {
        let group = brokers.partition(node, 0).await;
        until(async || (group.durable() >= Some(last)).then_some(())).await;
        let name = format!("state/files/{}-1/0", group.id().get());
        let path = brokers.broker(node).node.config().data_dir().join(name);
        let file = std::fs::File::options().write(true).open(path).unwrap();
        file.write_all_at(b"rot", 199_000).unwrap();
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
