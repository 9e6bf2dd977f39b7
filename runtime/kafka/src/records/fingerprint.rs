//! Fingerprint: tells that a producer sends a batch again.

use super::header::{BatchHeader, CRC_AT, HEADER_BYTES, field};

/// The bytes of a first record that count, and that its length has at most.
const RECORD_BYTES_MAX: usize = 256;
const LENGTH_BYTES_MAX: usize = 5;

/// The same for a batch and its retry. Some clients add records to a retry, so only the first one counts, unless they are
/// compressed. `None` for a malformed batch, and for one with a sequence: its partition knows where that belongs.
pub fn fingerprint(batch: &[u8]) -> Option<u32> {
    let header = BatchHeader::parse(batch).filter(|header| header.producer_id < 0)?;
    if header.is_compressed() {
        return field(batch, CRC_AT).map(u32::from_be_bytes);
    }
    let records = &batch[HEADER_BYTES..];
    let last = records.iter().take(LENGTH_BYTES_MAX).position(|byte| *byte < 0x80)?;
    let zigzag = records[..=last].iter().rfold(0, |sum, byte| sum << 7 | usize::from(byte & 0x7f));
    let first = records.get(..RECORD_BYTES_MAX.min(last + 1 + zigzag / 2))?;
    let mut sum = crc_fast::Digest::new(crc_fast::CrcAlgorithm::Crc32Iscsi);
    sum.update(&header.first_timestamp.to_be_bytes());
    sum.update(first);
    Some(sum.finalize() as u32)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::records::testing::batch;

    #[test]
    fn a_retry_with_more_records_has_the_same_one() {
        let of = |records: &[(i64, &[u8])]| fingerprint(&batch(None, records)).unwrap();
        for first in [&b"a"[..], &[7; 100], &[7; 1_000]] {
            assert_eq!(of(&[(5, first)]), of(&[(5, first), (6, b"b")]));
            assert_ne!(of(&[(5, first)]), of(&[(6, first)]));
            assert_ne!(of(&[(5, first)]), of(&[(5, b"b")]));
        }
        assert_eq!(fingerprint(&batch(Some((1, 0, 0)), &[(5, b"a")])), None);
    }
}
