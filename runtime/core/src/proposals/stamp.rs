//! Stamp: what identifies a unit, so that a repeated one is applied once.
//!
//! ```text
//! 1 byte   flags; 0 for a unit without a stamp, and nothing follows
//! varints  slot, sequence
//! NODE     8 bytes, little endian        ┐
//! NAMED    a length byte, then UTF-8     │ each is left out where it equals
//! SINCE    varint                        │ that of the stamp before
//! TERM     varint                        ┘
//! ```
//!
//! Not here: what is done with it (`apply::sessions`).

use std::sync::Arc;

use bytes::{Buf, BufMut};

use crate::ids::{LogIndex, Term};
use crate::limits::SESSION_NAME_BYTES_MAX;
use crate::varint;

/// Calls of one node to one group that may be under way at once.
pub const SLOTS_MAX: u32 = 1 << 18;
/// Longest encoding of a stamp, without a client's name.
const FIXED_BYTES_MAX: usize = 1 + 3 + 8 + 3 * 10;
/// Longest encoding of any stamp.
pub const STAMP_BYTES_MAX: usize = FIXED_BYTES_MAX + SESSION_NAME_BYTES_MAX;

const PRESENT: u8 = 1;
const NODE: u8 = 2;
const NAMED: u8 = 4;
const SINCE: u8 = 8;
const TERM: u8 = 16;

/// Whose session a unit belongs to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Client {
    /// A node's own, for its retries. The number is not used again.
    Node(u64),
    /// A caller's, with a name of 1 to [`SESSION_NAME_BYTES_MAX`] bytes.
    Named(Arc<str>),
}

impl Default for Client {
    fn default() -> Self {
        Self::Node(0)
    }
}

/// The identity of a unit. Every attempt to propose it has the same.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Stamp {
    /// The session.
    pub client: Client,
    /// Below [`SLOTS_MAX`]. Each slot has one call at a time; a named client has slot 0 only.
    pub slot: u32,
    /// Rises with each call in the slot. 0 opens the session and applies nothing.
    pub sequence: u64,
    /// An entry that was applied before the first attempt.
    pub since: LogIndex,
    /// The only term in which it counts; 0 for any.
    pub term: Term,
}

/// Most bytes that a stamp, or its absence, takes in a batch.
#[inline]
pub(crate) fn encoded_len_max(stamp: Option<&Stamp>) -> usize {
    match stamp.map(|stamp| &stamp.client) {
        None => 1,
        Some(Client::Node(_)) => FIXED_BYTES_MAX,
        Some(Client::Named(name)) => FIXED_BYTES_MAX + name.len(),
    }
}

/// Encodes the stamps of a batch's units, in order.
pub(crate) fn encode<'a>(stamps: impl IntoIterator<Item = Option<&'a Stamp>>) -> Vec<u8> {
    let (stamps, first) = (stamps.into_iter(), Stamp::default());
    let mut out = Vec::with_capacity(FIXED_BYTES_MAX + 6 * stamps.size_hint().0);
    let mut before = &first;
    for stamp in stamps {
        match stamp {
            Some(stamp) => stamp.encode(std::mem::replace(&mut before, stamp), &mut out),
            None => out.push(0),
        }
    }
    out
}

impl Stamp {
    fn encode(&self, before: &Self, out: &mut Vec<u8>) {
        let flags = out.len();
        out.push(PRESENT);
        varint::put(self.slot.into(), |byte| out.push(byte));
        varint::put(self.sequence, |byte| out.push(byte));
        match &self.client {
            same if *same == before.client => {}
            Client::Node(id) => {
                out[flags] |= NODE;
                out.put_u64_le(*id);
            }
            Client::Named(name) => {
                out[flags] |= NAMED;
                out.push(u8::try_from(name.len()).expect("the router checks names"));
                out.put_slice(name.as_bytes());
            }
        }
        if self.since != before.since {
            out[flags] |= SINCE;
            varint::put(self.since.get(), |byte| out.push(byte));
        }
        if self.term != before.term {
            out[flags] |= TERM;
            varint::put(self.term.get(), |byte| out.push(byte));
        }
    }

    /// Turns the stamp before into the next one. `Some(false)` for a unit without one, `None` for malformed bytes.
    #[inline(always)]
    pub(crate) fn decode_next(&mut self, bytes: &mut &[u8]) -> Option<bool> {
        let flags = bytes.try_get_u8().ok().filter(|flags| *flags < 2 * TERM)?;
        if flags & PRESENT == 0 {
            return (flags == 0).then_some(false);
        }
        self.slot = varint::take(bytes).filter(|slot| *slot < SLOTS_MAX.into())? as u32;
        self.sequence = varint::take(bytes)?;
        if flags != PRESENT {
            self.decode_changes(flags, bytes)?;
        }
        Some(true)
    }

    fn decode_changes(&mut self, flags: u8, bytes: &mut &[u8]) -> Option<()> {
        if flags & NODE != 0 {
            self.client = Client::Node(bytes.try_get_u64_le().ok()?);
        }
        if flags & NAMED != 0 {
            let len = usize::from(bytes.try_get_u8().ok()?);
            self.client = Client::Named(str::from_utf8(bytes.split_off(..len)?).ok()?.into());
        }
        if flags & SINCE != 0 {
            self.since = LogIndex::new(varint::take(bytes)?);
        }
        if flags & TERM != 0 {
            self.term = Term::new(varint::take(bytes)?);
        }
        Some(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stamps_come_back_as_they_were_and_a_part_of_one_is_refused() {
        let node = Stamp { client: Client::Node(7), sequence: 1, ..Stamp::default() };
        let largest = Stamp {
            client: Client::Named("n".repeat(SESSION_NAME_BYTES_MAX).into()),
            slot: SLOTS_MAX - 1,
            sequence: u64::MAX,
            since: LogIndex::new(u64::MAX),
            term: Term::new(u64::MAX),
        };
        let stamps = [Some(&node), None, Some(&node), Some(&largest), Some(&node)];
        let (encoded, mut read) = (encode(stamps), Stamp::default());
        assert_eq!(encoded[..15], [3, 0, 1, 7, 0, 0, 0, 0, 0, 0, 0, 0, 1, 0, 1]);
        let mut rest = &encoded[..];
        for stamp in stamps {
            assert_eq!(read.decode_next(&mut rest).unwrap().then_some(&read), stamp);
        }
        let alone = encode([Some(&largest)]);
        assert!(rest.is_empty() && alone.len() <= encoded_len_max(Some(&largest)));
        assert!((0..alone.len()).all(|len| read.decode_next(&mut &alone[..len]).is_none()));
    }
}
