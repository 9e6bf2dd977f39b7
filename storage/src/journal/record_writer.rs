//! Record writer: the bytes of one record. Large entries are shared with the log in memory, and read only once.

use bytes::Bytes;
use polyraft_core::crc;
use polyraft_core::limits::SHARED_BYTES_MIN;
use smallvec::SmallVec;

/// One record, used again for the next.
#[derive(Debug, Default)]
pub(crate) struct RecordWriter {
    /// All but the shared data.
    pub own: Vec<u8>,
    /// Each with the place in `own` before which it stands.
    shared: Vec<(usize, Bytes)>,
    shared_bytes: usize,
    /// In version 1: the current block's checksum, and up to where in `own` it reaches.
    summed: Option<(u32, usize)>,
}

impl RecordWriter {
    pub fn clear(&mut self) {
        self.own.clear();
        self.shared.clear();
        self.shared_bytes = 0;
        self.summed = None;
    }

    /// Bytes so far.
    pub fn len(&self) -> usize {
        self.own.len() + self.shared_bytes
    }

    /// Begins a block with a checksum, and returns its offset.
    pub fn begin_block(&mut self) -> usize {
        self.summed = Some((0, self.own.len()));
        self.len()
    }

    /// The checksum of the current block so far.
    pub fn block_crc(&self) -> u32 {
        self.summed.map_or(0, |(crc, from)| crc::append(crc, &self.own[from..]))
    }

    /// Adds the data of the entry that begins at `start` in `own`, and sets its checksum there, which goes on from `head_crc`.
    pub fn end_entry(&mut self, start: usize, head_crc: u32, data: &Bytes) {
        let entry_crc = crc::append(head_crc, data);
        self.own[start..start + 4].copy_from_slice(&entry_crc.to_le_bytes());
        if data.len() < SHARED_BYTES_MIN {
            return self.own.extend_from_slice(data);
        }
        if self.summed.is_some() {
            // Both checksums end with the data. Combining with the entry's head once more takes that out.
            let block_crc = crc::combine(self.block_crc() ^ head_crc, entry_crc, data.len() as u64);
            self.summed = Some((block_crc, self.own.len()));
        }
        self.shared.push((self.own.len(), data.clone()));
        self.shared_bytes += data.len();
    }

    /// The record's bytes, in order.
    pub fn parts(&self) -> SmallVec<[&[u8]; 4]> {
        let (mut parts, mut from) = (SmallVec::with_capacity(2 * self.shared.len() + 1), 0);
        for (at, data) in &self.shared {
            parts.extend([&self.own[from..*at], &data[..]]);
            from = *at;
        }
        parts.push(&self.own[from..]);
        parts
    }
}
