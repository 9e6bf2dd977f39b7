//! Send window: the encoded chunks of one snapshot that its receiver has not acknowledged.
//!
//! ```text
//! chunks:  dropped ──┤acknowledged├── in flight ──┤sent├── read, not sent ──┤
//! ```
//!
//! A lane keeps order, so loss is repaired by go-back-N: a repeated ask restarts at its position.
//! Promise: at most [`WINDOW_BYTES_MAX`] are in flight, and a chunk is read only when all before it are sent.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;

use crate::time::Moment;
use crate::wire::snapshot_wire::{PART_BYTES_MAX, WINDOW_BYTES_MAX};

/// An ask that is repeated sooner is a duplicate, not a sign of loss.
const RESEND_AFTER: Duration = Duration::from_millis(250);

/// The next bytes to send.
#[derive(Debug)]
#[non_exhaustive]
pub struct Part {
    /// The chunk, and the offset in it.
    pub at: (u64, u64),
    /// Bytes of the whole chunk.
    pub chunk_bytes: u64,
    /// Never empty.
    pub data: Bytes,
}

/// One snapshot, on the sender's side. `acknowledged` and `sent` count from the start of chunk `first`.
#[derive(Debug, Default)]
pub struct SendWindow {
    chunks: VecDeque<Bytes>,
    first: u64,
    has_last: bool,
    acknowledged: usize,
    sent: usize,
    /// `None` for a receiver of an earlier release, which takes one part per ask.
    window_bytes: Option<usize>,
    sent_at: Option<Moment>,
}

impl SendWindow {
    /// The receiver has everything before this position. A stale or impossible position is ignored.
    pub fn ask(&mut self, (chunk, offset): (u64, u64), window_bytes: Option<u32>, now: Moment) {
        let before = (self.first, self.acknowledged as u64);
        if (chunk, offset) < before || chunk - self.first > self.chunks.len() as u64 {
            return;
        }
        let whole = (chunk - self.first) as usize;
        if offset > self.chunks.get(whole).map_or(0, Bytes::len) as u64 {
            return;
        }
        let dropped: usize = self.chunks.drain(..whole).map(|bytes| bytes.len()).sum();
        (self.first, self.acknowledged) = (chunk, offset as usize);
        self.sent = self.sent.saturating_sub(dropped).max(self.acknowledged);
        self.window_bytes = window_bytes.map(|bytes| WINDOW_BYTES_MAX.min(bytes as usize));
        let is_late = self.sent_at.is_some_and(|at| now.since(at) >= RESEND_AFTER);
        if window_bytes.is_none() || ((chunk, offset) == before && is_late) {
            self.sent = self.acknowledged;
        }
    }

    /// Whether to read the next chunk. A short chunk is acknowledged first, which bounds their number.
    pub fn wants_chunk(&self) -> bool {
        let is_long = self.chunks.back().is_none_or(|bytes| bytes.len() >= PART_BYTES_MAX);
        !self.has_last && is_long && self.is_drained() && self.room() > 0
    }

    /// Adds the next chunk.
    pub fn push(&mut self, chunk: Bytes, is_last: bool) {
        self.chunks.push_back(chunk);
        self.has_last = is_last;
    }

    /// The next part, of at most `bytes_max`, if there is one and room for it.
    pub fn part(&self, bytes_max: usize) -> Option<Part> {
        let (mut offset, len) = (self.sent, bytes_max.min(PART_BYTES_MAX).min(self.room()));
        for (chunk, bytes) in (self.first..).zip(&self.chunks) {
            if offset < bytes.len() {
                let data = bytes.slice(offset..bytes.len().min(offset + len));
                let (at, chunk_bytes) = ((chunk, offset as u64), bytes.len() as u64);
                return (len > 0).then_some(Part { at, chunk_bytes, data });
            }
            offset -= bytes.len();
        }
        None
    }

    /// The lane has taken the next part, of `bytes`.
    pub fn advance(&mut self, bytes: usize, now: Moment) {
        if self.sent == self.acknowledged {
            self.sent_at = Some(now);
        }
        self.sent += bytes;
    }

    /// Whether the whole snapshot has been sent.
    pub fn is_sent(&self) -> bool {
        self.has_last && self.is_drained()
    }

    fn is_drained(&self) -> bool {
        self.sent == self.chunks.iter().map(Bytes::len).sum::<usize>()
    }

    fn room(&self) -> usize {
        match (self.window_bytes, self.sent - self.acknowledged) {
            (Some(bytes), in_flight) => bytes.saturating_sub(in_flight),
            (None, 0) => PART_BYTES_MAX,
            (None, _) => 0,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ports::Chunk;
    use crate::snapshot::assembly::Assembly;
    use crate::split_mix::mix;

    /// Sends twelve chunks of 1 MiB over `link`, and returns the round trips.
    fn round_trips(window_bytes: Option<u32>, link: impl Fn(u64, &mut Vec<Part>)) -> u64 {
        let row = |byte| ("key".into(), Some(vec![byte; 1 << 20].into()));
        let chunks: Vec<_> =
            (0..12_u8).map(|byte| Chunk { rows: vec![row(byte)], ..Chunk::default() }).collect();
        let (mut window, mut assembly) = (SendWindow::default(), Assembly::default());
        let (mut unread, mut whole) = (chunks.iter(), Vec::new());
        for round in 1..200 {
            let (now, mut parts) = (Moment::new(Duration::from_secs(round)), Vec::new());
            for at in [assembly.next(), (0, 0), (u64::MAX, 0), (assembly.next().0, u64::MAX)] {
                window.ask(at, window_bytes, now);
            }
            loop {
                if window.wants_chunk() {
                    window.push(unread.next().unwrap().clone().encode(), unread.len() == 0);
                }
                let Some(part) = window.part(usize::MAX) else { break };
                window.advance(part.data.len(), now);
                parts.push(part);
            }
            assert!(parts.iter().map(|part| part.data.len()).sum::<usize>() <= WINDOW_BYTES_MAX);
            assert!(window.chunks.len() <= 5);
            link(round, &mut parts);
            for part in parts {
                whole.extend(assembly.add(part.at, part.chunk_bytes, &part.data).unwrap());
            }
            if whole == chunks {
                return round;
            }
        }
        panic!("the transfer does not end");
    }

    #[test]
    fn a_window_spans_chunks() {
        assert_eq!(round_trips(Some(u32::MAX), |_, _| {}), 4);
    }

    #[test]
    fn an_earlier_release_gets_one_part_per_ask() {
        assert_eq!(round_trips(None, |_, parts| assert_eq!(parts.len(), 1)), 36);
    }

    #[test]
    fn lost_and_reordered_parts_are_sent_again() {
        round_trips(Some(u32::MAX), |round, parts| {
            let at = (mix(round) % 12) as usize;
            if at < parts.len() {
                let part = parts.remove(at);
                parts.extend(round.is_multiple_of(3).then_some(part));
            }
        });
    }
}
