//! A partition: a log of record batches in a group's state files, with an index in its rows.
//!
//! ```text
//! commands → machine → files, rows, tail        tail or index → a place → the file, read outside the group
//! ```
//!
//! Promise: a read of old data delays no append.
//! Not here: Kafka's requests (`log`).

mod aborts;
mod cleaning;
mod commands;
mod first_batches;
mod index;
mod large_batch;
mod long_commands;
mod machine;
mod producers;
mod rows;
mod tail;
#[cfg(test)]
mod tests;
mod transactions;

use bytes::Bytes;
use polyraft::{GroupHandle, ReadError};
use prost::Message;

pub use self::aborts::Aborts;
use self::aborts::AbortsQuery;
pub use self::cleaning::{Checkpoint, Clean, Close, Closed};
pub use self::commands::{AppendMode, Outcome, Roll, Trim, end_command};
pub use self::first_batches::ConnectionId;
use self::index::{ABORTS_QUERY, PRODUCERS_QUERY};
pub use self::index::{Answer, Place, Query};
pub use self::large_batch::LargeBatch;
#[cfg(feature = "simulation")]
pub use self::long_commands::LongCommands;
pub use self::machine::PartitionMachine;
pub use self::producers::Producers;
use self::rows::INDEX_INTERVAL_BYTES;
pub use self::rows::Segment;
pub use self::tail::{IN_FLIGHT_BYTES_MAX, Summary, Tail, Tails, Waiter};
use crate::records::{BatchHeader, HEADER_BYTES, marker_for};

/// A first batch above this size is not held in memory for a client.
const HELD_BYTES_MAX: usize = 4 << 20;

/// What a response gets from a partition.
#[derive(Default)]
pub struct Records {
    /// Whole batches, or the placeholder of `large`.
    pub bytes: Bytes,
    pub large: Option<LargeBatch>,
    /// What was read beyond `bytes`, and left out as aborted.
    pub withheld_bytes: usize,
}

/// The result of a read that has a limit in bytes.
enum Found {
    Batches(Bytes),
    /// The place and the size of a first batch that is larger than the limit.
    Larger(Place, usize),
}

impl From<Bytes> for Records {
    fn from(bytes: Bytes) -> Self {
        Self { bytes, ..Self::default() }
    }
}

impl Records {
    /// Drops the batches from `offset` on.
    pub fn cut_at(&mut self, offset: i64) {
        if self
            .large
            .as_ref()
            .and_then(LargeBatch::header)
            .is_some_and(|it| it.base_offset >= offset)
        {
            *self = Self::default();
        }
        let first = batches(&self.bytes).find(|(_, it)| it.base_offset >= offset).map(|(at, _)| at);
        if let Some(at) = first {
            self.bytes.truncate(at);
        }
    }

    /// Drops the aborted batches. If the last batch is one, a marker takes its place, so that the consumer gets ahead.
    pub fn withhold(&mut self, aborts: &Aborts) {
        let headers = self.headers();
        if !headers.iter().any(|it| aborts.has(it)) {
            return;
        }
        let marker = headers.last().filter(|it| aborts.has(it)).map(marker_for);
        let kept = batches(&self.bytes).filter(|(_, it)| !aborts.has(it));
        let kept = kept.map(|(at, it)| &self.bytes[at..at + it.bytes]).chain(marker.as_deref());
        let bytes = Bytes::from(Vec::from_iter(kept).concat());
        let withheld_bytes = self.bytes.len().saturating_sub(bytes.len());
        *self = Self { bytes, large: None, withheld_bytes };
    }

    pub fn headers(&self) -> Vec<BatchHeader> {
        match &self.large {
            Some(large) => Vec::from_iter(large.header()),
            None => batches(&self.bytes).map(|(_, header)| header).collect(),
        }
    }
}

/// A partition, on any node.
#[derive(Clone)]
pub struct Partition {
    pub group: GroupHandle,
}

/// The whole batches at the front of `data`, with their positions in it.
pub fn batches(data: &[u8]) -> impl Iterator<Item = (usize, BatchHeader)> {
    headers(data).take_while(|(at, header)| at + header.bytes <= data.len())
}

/// The offset after the last of them.
pub fn offset_after(data: &[u8]) -> Option<i64> {
    batches(data).last().map(|(_, last)| last.last_offset() + 1)
}

/// The same as [`batches`], and also a batch that is cut off after its header.
fn headers(data: &[u8]) -> impl Iterator<Item = (usize, BatchHeader)> {
    let parse = |at: usize| Some((at, BatchHeader::parse(data.get(at..)?)?));
    std::iter::successors(parse(0), move |(at, header)| parse(at + header.bytes))
}

impl Place {
    /// The most that a read from here can return.
    pub fn bytes_left(&self) -> usize {
        (self.segment.bytes - self.position) as usize
    }
}

impl Partition {
    pub fn new(group: GroupHandle) -> Self {
        Self { group }
    }

    /// The records from `offset` up to the last stable one, as this node's replica has them, or else the nearest.
    pub async fn stale_count(&self, offset: i64) -> Result<i64, ReadError> {
        let answer =
            self.ask_stale(Query { counted_from: Some(offset), ..Query::default() }).await?;
        Ok(answer.records.unwrap_or(answer.end - offset))
    }

    /// The answer reflects every append that was acknowledged before the call.
    pub async fn ask(&self, query: Query) -> Result<Answer, ReadError> {
        self.decode(self.group.read(query.encode_to_vec()).await?)
    }

    pub async fn ask_stale(&self, query: Query) -> Result<Answer, ReadError> {
        self.decode(self.group.read_stale(query.encode_to_vec()).await?)
    }

    /// The aborts among the batches with these `headers`, which were read from `place` and are below the last stable offset.
    pub async fn aborts(
        &self,
        place: Place,
        headers: impl Iterator<Item = BatchHeader>,
        aborts_end: i64,
    ) -> Result<Aborts, ReadError> {
        let query = AbortsQuery::of((place.segment.file(), place.position), headers, aborts_end);
        let Some(query) = query else { return Ok(Aborts::none()) };
        self.decode(
            self.group.read_stale([vec![ABORTS_QUERY], query.encode_to_vec()].concat()).await?,
        )
    }

    pub async fn producers(&self) -> Result<Producers, ReadError> {
        self.decode(self.group.read(vec![PRODUCERS_QUERY]).await?)
    }

    fn decode<M: Message + Default>(&self, answer: Bytes) -> Result<M, ReadError> {
        M::decode(answer)
            .map_err(|error| ReadError::Query { group: self.group.id(), what: error.to_string() })
    }

    /// Whole batches of one segment, from the one with `offset` on, up to `bytes_max`. The first may be
    /// larger. Empty if the segment has just been removed. They end before damage, which is an error only if the first batch needs it.
    pub async fn read(
        &self,
        place: Place,
        offset: i64,
        bytes_max: usize,
    ) -> Result<Bytes, ReadError> {
        match self.read_within(place, offset, bytes_max).await? {
            Found::Batches(batches) => Ok(batches),
            Found::Larger(place, bytes) => self.read_bytes(place, 0, bytes).await,
        }
    }

    /// The same for a client, which may take long to read them. Only with `at_least_one` may the first be larger.
    pub async fn read_for_client(
        &self,
        place: Place,
        offset: i64,
        bytes_max: usize,
        at_least_one: bool,
    ) -> Result<Records, ReadError> {
        match self.read_within(place, offset, bytes_max).await? {
            Found::Batches(batches) => Ok(batches.into()),
            Found::Larger(..) if !at_least_one => Ok(Records::default()),
            Found::Larger(place, bytes @ ..=HELD_BYTES_MAX) => {
                Ok(self.read_bytes(place, 0, bytes).await?.into())
            }
            Found::Larger(place, bytes) => {
                let large = Box::pin(LargeBatch::checked(self.clone(), place, bytes)).await?;
                let bytes = large.as_ref().map(LargeBatch::placeholder).unwrap_or_default();
                Ok(Records { bytes, large, ..Records::default() })
            }
        }
    }

    async fn read_within(
        &self,
        place: Place,
        offset: i64,
        bytes_max: usize,
    ) -> Result<Found, ReadError> {
        let slack = if place.is_exact { 0 } else { INDEX_INTERVAL_BYTES as usize };
        let wanted = place.bytes_left().min(slack + bytes_max.max(HEADER_BYTES));
        let data = match self.read_bytes(place, 0, wanted).await {
            Err(damage @ ReadError::Damaged { .. }) => {
                let sound = self.read_until_damage(place, wanted).await?;
                if !batches(&sound).any(|(_, it)| it.last_offset() >= offset) {
                    return Err(damage);
                }
                sound
            }
            read => read?,
        };
        let Some((from, first)) = headers(&data).find(|(_, it)| it.last_offset() >= offset) else {
            return Ok(Found::Batches(Bytes::new()));
        };
        let fitting = &data[from..data.len().min(from + bytes_max)];
        Ok(match batches(fitting).last().map(|(at, last)| &fitting[..at + last.bytes]) {
            // A slice would keep all that was read in memory.
            Some(whole) if whole.len() < data.len() / 2 => {
                Found::Batches(Bytes::copy_from_slice(whole))
            }
            Some(whole) => Found::Batches(data.slice_ref(whole)),
            None => Found::Larger(
                Place { position: place.position + from as u64, ..place },
                first.bytes,
            ),
        })
    }

    /// The bytes before the damage that a read of `failing` bytes has met, by bisection.
    async fn read_until_damage(
        &self,
        place: Place,
        mut failing: usize,
    ) -> Result<Bytes, ReadError> {
        let mut sound: Vec<u8> = Vec::new();
        while sound.len() + 1 < failing {
            let half = (failing - sound.len()) / 2;
            match self.read_bytes(place, sound.len(), half).await {
                Ok(more) if more.is_empty() => break,
                Ok(more) => sound.extend_from_slice(&more),
                Err(ReadError::Damaged { .. }) => failing = sound.len() + half,
                Err(error) => return Err(error),
            }
        }
        Ok(sound.into())
    }

    /// Nothing is read that was appended after `place` was found.
    async fn read_bytes(
        &self,
        place: Place,
        skipped: usize,
        bytes: usize,
    ) -> Result<Bytes, ReadError> {
        let (position, bytes) =
            (place.position + skipped as u64, bytes.min(place.bytes_left() - skipped));
        Ok(self.group.read_file(place.segment.file(), position, bytes).await?.unwrap_or_default())
    }
}
