//! The control batch that ends a transaction in a partition.

use bytes::BufMut;

use super::header::{
    BatchHeader, CONTROL_BIT, LENGTH_AT, MAGIC, MAGIC_AT, PREFIX_BYTES, TRANSACTIONAL_BIT, seal,
};

/// One that commits or aborts. Its offset and its leader epoch are 0.
pub fn marker((producer, epoch): (i64, i16), commits: bool, time_ms: i64) -> Vec<u8> {
    let mut batch = vec![0; PREFIX_BYTES + 4];
    batch.put_u8(MAGIC);
    batch.put_u32(0);
    batch.put_i16(TRANSACTIONAL_BIT | CONTROL_BIT);
    batch.put_i32(0);
    batch.put_i64(time_ms);
    batch.put_i64(time_ms);
    batch.put_i64(producer);
    batch.put_i16(epoch);
    batch.put_i32(-1);
    batch.put_i32(1);
    // Lengths are zigzag varints: a record of 16 bytes, with a key of 4 and a value of 6. Each begins with the version 0.
    batch.put_slice(&[32, 0, 0, 0]);
    batch.put_slice(&[8, 0, 0, 0, commits.into()]);
    batch.put_slice(&[12, 0, 0, 0, 0, 0, 0]);
    batch.put_u8(0);
    let length = (batch.len() - PREFIX_BYTES) as i32;
    batch[LENGTH_AT..PREFIX_BYTES].copy_from_slice(&length.to_be_bytes());
    seal(&mut batch);
    batch
}

/// An abort marker that takes a consumer past this batch.
pub fn marker_for(batch: &BatchHeader) -> Vec<u8> {
    let mut marker = marker((batch.producer_id, batch.producer_epoch), false, batch.max_timestamp);
    marker[..LENGTH_AT].copy_from_slice(&batch.last_offset().to_be_bytes());
    marker[PREFIX_BYTES..MAGIC_AT].copy_from_slice(&batch.leader_epoch.to_be_bytes());
    marker
}

#[cfg(test)]
mod tests {
    use kafka_protocol::records::RecordBatchDecoder;

    use crate::records::BatchHeader;
    use crate::records::testing::transactional_batch;

    #[test]
    fn another_codec_reads_a_marker() {
        let mut batch = bytes::Bytes::from(super::marker((7, 3), true, 99));
        let record = RecordBatchDecoder::decode(&mut batch).unwrap().records.remove(0);
        assert!(record.control && record.transactional && batch.is_empty());
        assert_eq!((record.producer_id, record.producer_epoch, record.timestamp), (7, 3, 99));
        assert_eq!(record.key.as_deref(), Some(&[0, 0, 0, 1][..]));
    }

    #[test]
    fn the_marker_for_a_batch_aborts_at_its_last_offset_in_its_epoch() {
        let header = BatchHeader::parse(&transactional_batch((7, 3, 0))).unwrap();
        let header =
            BatchHeader { base_offset: 40, last_offset_delta: 2, leader_epoch: 5, ..header };
        let mut batch = bytes::Bytes::from(super::marker_for(&header));
        let record = RecordBatchDecoder::decode(&mut batch).unwrap().records.remove(0);
        assert_eq!((record.offset, record.partition_leader_epoch, record.control), (42, 5, true));
        assert_eq!(record.key.as_deref(), Some(&[0; 4][..]));
    }
}
