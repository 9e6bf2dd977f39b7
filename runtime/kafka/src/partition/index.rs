//! A partition's queries: where an offset, a time or a leader epoch is in the log. Only [`Index::header_at`] reads a file.

use bytes::Bytes;
use polyraft::{ApplyError, State};
use prost::Message;

use super::cleaning::Closed;
use super::headers;
use super::rows::{EPOCHS, EpochRow, Head, INDEX, INDEX_INTERVAL_BYTES, IndexRow, Segment};
use crate::records::HEADER_BYTES;

/// The first bytes of other queries, with which no [`Query`] begins.
pub const ABORTS_QUERY: u8 = 0;
pub const PRODUCERS_QUERY: u8 = 1;

/// The empty query asks only for the log's start and end.
#[derive(Clone, Copy, PartialEq, Message)]
pub struct Query {
    /// Asks for the place of this offset, or of the log's start if that is later.
    #[prost(sint64, optional, tag = "1")]
    pub offset: Option<i64>,
    /// With `offset`: for the place from which the first record with this time or a later one is near.
    #[prost(sint64, optional, tag = "2")]
    pub timestamp: Option<i64>,
    /// Asks for the epochs around this one.
    #[prost(sint32, optional, tag = "3")]
    pub epoch: Option<i32>,
    /// Asks for the largest timestamp of the segments from `offset` on, or from the start. It may be that of a removed record.
    #[prost(bool, tag = "4")]
    pub max_timestamp: bool,
    /// Asks how many records there are from this offset on, with some that compaction has removed. Release 0.1.2 ignores it.
    #[prost(sint64, optional, tag = "5")]
    pub counted_from: Option<i64>,
}

#[derive(Clone, Copy, PartialEq, Message)]
pub struct Answer {
    #[prost(int64, tag = "1")]
    pub start: i64,
    #[prost(int64, tag = "2")]
    pub end: i64,
    #[prost(message, optional, tag = "3")]
    pub place: Option<Place>,
    /// The last epoch with records up to the one asked for.
    #[prost(int32, optional, tag = "4")]
    pub epoch_before: Option<i32>,
    /// The first epoch with records after it.
    #[prost(int32, optional, tag = "5")]
    pub epoch_after: Option<i32>,
    /// The first offset of that epoch.
    #[prost(int64, tag = "6")]
    pub epoch_after_start: i64,
    #[prost(sint64, optional, tag = "7")]
    pub max_timestamp: Option<i64>,
    /// Offsets from `end` up to here may have been lost. The next record comes behind them.
    #[prost(int64, tag = "8")]
    pub lost_until: i64,
    #[prost(int64, optional, tag = "9")]
    pub records: Option<i64>,
    /// The first offset of the oldest open transaction.
    #[prost(int64, optional, tag = "10")]
    pub open_from: Option<i64>,
    /// No record from here on is aborted so far.
    #[prost(int64, tag = "11")]
    pub aborts_end: i64,
}

impl Answer {
    /// The last stable offset: every transaction before it is decided.
    pub fn stable(&self) -> i64 {
        self.open_from.map_or(self.end, |from| from.max(self.start))
    }

    /// Whether a consumer at `offset` has read everything. If offsets jump, one that has read lost records has too.
    pub fn is_end(&self, offset: i64, skips_lost: bool) -> bool {
        offset == self.end || skips_lost && (self.end..=self.lost_until).contains(&offset)
    }
}

/// Where a read begins: at a batch, and less than an index interval before the one that is wanted.
#[derive(Clone, Copy, PartialEq, Message)]
pub struct Place {
    #[prost(message, required, tag = "1")]
    pub segment: Segment,
    #[prost(uint64, tag = "2")]
    pub position: u64,
    /// It is the wanted batch itself.
    #[prost(bool, tag = "3")]
    pub is_exact: bool,
}

pub struct Index<'a> {
    pub state: &'a dyn State,
    pub head: &'a Head,
    pub closed: &'a Closed,
}

impl Index<'_> {
    /// Completes an `answer` that has the log's bounds.
    pub fn answer(&self, mut answer: Answer, query: Query) -> Result<Answer, ApplyError> {
        if let Some(offset) = query.offset {
            answer.place = self.place(offset.max(self.head.start), query.timestamp)?;
        }
        if let Some(next) = query.epoch.map(|epoch| i64::from(epoch) + 1) {
            let before = EPOCHS.last::<EpochRow>(self.state, 0..next)?;
            answer.epoch_before = before.map(|(epoch, _)| epoch as i32);
            if let Some((epoch, row)) =
                EPOCHS.first::<EpochRow>(self.state, next..i64::MAX, 1)?.pop()
            {
                answer.epoch_after = Some(epoch as i32);
                answer.epoch_after_start = row.start.max(self.head.start);
            }
        }
        if let Some(from) = query.counted_from.map(|from| from.max(self.head.start)) {
            let (segments, stable) = (self.segments_from(from), answer.stable());
            answer.records =
                Some(segments.map(|it| (it.end.min(stable) - it.base.max(from)).max(0)).sum());
        }
        if query.max_timestamp {
            let from = query.offset.unwrap_or(0).max(self.head.start);
            answer.max_timestamp = self.segments_from(from).map(|it| it.max_timestamp).max();
        }
        Ok(answer)
    }

    pub fn segments_from(&self, offset: i64) -> impl Iterator<Item = &Segment> {
        self.closed.from(offset).chain(self.head.active.iter().filter(move |it| it.end > offset))
    }

    /// The header of the batch that begins at `offset`, unless that has been removed.
    pub fn header_at(&self, offset: i64) -> Result<Option<Bytes>, ApplyError> {
        let Some(Place { segment, position, .. }) = self.place(offset, None)? else {
            return Ok(None);
        };
        let bytes_max = INDEX_INTERVAL_BYTES as usize + HEADER_BYTES;
        let data = self.state.read_file(segment.file(), position, bytes_max)?.unwrap_or_default();
        let found = headers(&data).find(|(_, it)| it.base_offset == offset);
        Ok(found.map(|(at, _)| data.slice(at..at + HEADER_BYTES)))
    }

    fn place(&self, offset: i64, timestamp: Option<i64>) -> Result<Option<Place>, ApplyError> {
        let mut segments = self.segments_from(offset);
        let Some(&segment) = segments.find(|it| Some(it.max_timestamp) >= timestamp) else {
            return Ok(None);
        };
        let mut offset = offset.max(segment.base);
        if let Some(timestamp) = timestamp {
            // The last offset before whose index row all records are older.
            let mut too_late = segment.end;
            while too_late - offset > 1 {
                let middle = offset.midpoint(too_late);
                match self.row(&segment, middle)?.1.max_timestamp_before < timestamp {
                    true => offset = middle,
                    false => too_late = middle,
                }
            }
        }
        let (indexed, row) = self.row(&segment, offset)?;
        Ok(Some(Place { segment, position: row.position, is_exact: indexed == offset }))
    }

    fn row(&self, segment: &Segment, offset: i64) -> Result<(i64, IndexRow), ApplyError> {
        let row = INDEX.last(self.state, segment.base..offset + 1)?;
        row.ok_or_else(|| ApplyError::other(format!("segment {} has no index", segment.base)))
    }
}
