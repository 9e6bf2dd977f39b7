//! Damage: the sound batches on both sides of a segment's bad blocks.
//!
//! ```text
//! indexed batch … │ bad block │ … batch, batch, batch │ the next indexed batch
//!                                 └ found by trying each position
//! ```
//!
//! A record may contain what looks like batches. So a position counts only if lengths and offsets lead from there to the
//! next indexed batch, or to the segment's end.

use bytes::Bytes;
use polyraft::ReadError;

use super::rows::INDEX_INTERVAL_BYTES;
use super::{Partition, Place, Query, headers};
use crate::records::HEADER_BYTES;

/// Positions that one search checks against the index.
const CANDIDATES_MAX: usize = 16;

impl Partition {
    /// The bytes before the damage that a read of `failing` bytes has met, by bisection.
    pub(super) async fn read_until_damage(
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

    /// The batch with `offset`, if it begins behind damage that lies between it and the `indexed` one.
    pub(super) async fn find_behind_damage(
        &self,
        indexed: Place,
        offset: i64,
    ) -> Result<Option<Place>, ReadError> {
        let (skipped, sound) = self.read_behind_damage(indexed).await?;
        let position = |at: usize| indexed.position + (skipped + at) as u64;
        let candidates =
            (0..sound.len()).filter_map(|at| Some((at, run_from(&sound[at..], offset)?)));
        for (at, (bytes, next)) in Vec::from_iter(candidates.take(CANDIDATES_MAX)) {
            let end = position(at + bytes);
            let is_proven = (end, next) == (indexed.segment.bytes, indexed.segment.end) || {
                let found =
                    self.ask_stale(Query { offset: Some(next), ..Query::default() }).await?;
                found.place.is_some_and(|it| {
                    it.is_exact && (it.segment.base, it.position) == (indexed.segment.base, end)
                })
            };
            if is_proven {
                return Ok(Some(Place { position: position(at), is_exact: true, ..indexed }));
            }
        }
        Ok(None)
    }

    /// The sound end of the bytes that have all headers from `indexed` to the next indexed batch, and how many lie before it.
    async fn read_behind_damage(&self, indexed: Place) -> Result<(usize, Bytes), ReadError> {
        let end = indexed.bytes_left().min(INDEX_INTERVAL_BYTES as usize + HEADER_BYTES - 1);
        let (mut failing, mut sound) = (0, (end, Bytes::new()));
        while failing + 1 < sound.0 {
            let middle = usize::midpoint(failing, sound.0);
            match self.read_bytes(indexed, middle, end - middle).await {
                Ok(data) => sound = (middle, data),
                Err(ReadError::Damaged { .. }) => failing = middle,
                Err(error) => return Err(error),
            }
        }
        Ok(sound)
    }
}

/// The length of the batches that begin in `data`, and the offset behind them. `None` unless the first has `offset`, and each
/// continues the one before.
fn run_from(data: &[u8], offset: i64) -> Option<(usize, i64)> {
    let mut run: Option<(usize, i64)> = None;
    for (at, header) in headers(data) {
        let next = header.base_offset.checked_add(i64::from(header.last_offset_delta) + 1)?;
        let fits = match run {
            None => (header.base_offset..next).contains(&offset),
            Some((_, expected)) => header.base_offset == expected,
        };
        run = Some(fits.then_some((at + header.bytes, next))?);
    }
    run
}
