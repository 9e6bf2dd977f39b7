//! Compacted topics.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use super::*;
use crate::records::testing::{Codec, keyed_batch};
use crate::records::{Keyed, each_key};

fn compacted(spec: TopicSpec) -> TopicSpec {
    let spec = spec.setting("cleanup.policy", "compact").setting("segment.bytes", "1048576");
    spec.setting("max.compaction.lag.ms", "1000").setting("delete.retention.ms", "0")
}

impl Client {
    /// The offsets of the records from `offset` on that one fetch brings, and the position after it.
    async fn records_from(&mut self, offset: i64, bytes_max: usize) -> (Vec<i64>, i64) {
        let answer =
            self.call(&fetch(&[offset], bytes_max)).await.responses.remove(0).partitions.remove(0);
        let (data, mut found, mut next) = (answer.records.unwrap_or_default(), Vec::new(), offset);
        for (at, header) in batches(&data) {
            let note = |record: Keyed<'_>| {
                found.extend(Some(record.offset).filter(|it| *it >= offset));
                ControlFlow::<()>::Continue(())
            };
            each_key(&header, &data[at..at + header.bytes], note).unwrap();
            next = header.last_offset() + 1;
        }
        (found, next)
    }

    /// `None` if a fetch does not get ahead.
    async fn records_until(&mut self, end: i64) -> Option<Vec<i64>> {
        let (mut all, mut position) = (Vec::new(), 0);
        while position < end {
            let (found, next) = self.records_from(position, 1 << 20).await;
            all.extend(found);
            position = Some(next).filter(|next| *next > position)?;
        }
        Some(all)
    }
}

/// Batches are larger than the index's interval, so a gap lies behind one that a read does not get past.
#[tokio::test]
async fn each_key_keeps_its_last_value_and_a_fetch_in_any_gap_gets_ahead() {
    let brokers = Brokers::start(3, false, compacted).await;
    let (mut client, value, mut last) =
        (brokers.lead(1, 0).await, vec![7; 150_000], BTreeMap::new());
    for offset in 0..60u8 {
        let key = [if offset % 3 == 0 { offset } else { 100 + offset % 2 }];
        let value = (offset < 58).then_some(&value[..]);
        let batch = keyed_batch(Codec::None, &[(1_000 - i64::from(offset), Some(&key), value)]);
        assert_eq!(client.produce(-1, batch).await, Ok(offset.into()));
        last.insert(key, value.map(|_| i64::from(offset)));
    }
    let expected = Vec::from_iter(last.into_values().flatten().chain([59]));
    until(async || client.records_until(60).await.filter(|found| *found == expected)).await;
    let mut client = brokers.lead(2, 0).await;
    for offset in 0..60 {
        let (found, next) = client.records_from(offset, 1).await;
        assert_eq!(found.first(), expected.iter().find(|it| **it >= offset));
        assert!(next > offset, "a consumer stays at {offset}");
    }
    let bytes = brokers.logs[1].tails.all()[0].summary().bytes;
    assert!(bytes < 150_200 * expected.len() as u64, "{bytes} bytes");
    assert_eq!(
        client.produce(-1, keyed_batch(Codec::Lz4, &[(1, Some(b"k"), Some(b""))])).await,
        Ok(60)
    );
}

#[tokio::test]
async fn a_tombstone_at_the_end_stays_until_a_record_follows() {
    let brokers = Brokers::start(1, false, compacted).await;
    let mut client = brokers.lead(1, 0).await;
    let deletions = [(1, Some(&b"a"[..]), None), (1, Some(&b"b"[..]), None)];
    assert_eq!(client.produce(-1, keyed_batch(Codec::None, &deletions)).await, Ok(0));
    until(async || client.records_until(2).await.filter(|found| *found == [1])).await;
    let value = keyed_batch(Codec::None, &[(1, Some(b"c"), Some(b"v"))]);
    assert_eq!(client.produce(-1, value).await, Ok(2));
    until(async || client.records_until(3).await.filter(|found| *found == [2])).await;
}

#[tokio::test]
async fn a_compacted_topic_refuses_records_without_keys_and_deletions() {
    let brokers = Brokers::start(1, false, compacted).await;
    let mut client = brokers.lead(1, 0).await;
    assert_eq!(client.produce(1, record(b"x")).await, Err(ErrorCode::INVALID_RECORD));
    assert_eq!(client.try_delete_before(0).await, Err(ErrorCode::POLICY_VIOLATION));
}
