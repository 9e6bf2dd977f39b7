//! Follows a client's HTTP/2 frames and hands header blocks to [`hpack`].

use super::hpack;
use crate::listener::HTTP2_PREFACE as PREFACE;

const HEAD_BYTES: usize = 9;
/// The largest payload that a client may send to a server which has not raised the limit.
const PAYLOAD_BYTES_MAX: usize = 16_384;

const HEADERS: u8 = 1;
const PADDED: u8 = 0x08;
const PRIORITY: u8 = 0x20;
/// A stream dependency and a weight.
const PRIORITY_BYTES: usize = 5;

/// The place in a client's stream.
#[derive(Debug)]
pub(super) enum Frames {
    /// In the preface, after this many of its bytes.
    Preface(usize),
    /// In a frame with this many bytes left that need no inspection; 0 is the start of a frame.
    Payload(usize),
    /// In something else than HTTP/2.
    Other,
}

/// What may go on to the server.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Walked {
    /// The first bytes that may go on.
    pub passed: usize,
    /// If not 0, what follows them is the start of a frame, and this many more bytes are needed to check it.
    pub missing: usize,
}

impl Default for Frames {
    fn default() -> Self {
        Self::Preface(0)
    }
}

impl Frames {
    /// Follows `bytes`, the next of the stream, and replaces refused authorities in them. Bytes that do
    /// not pass come again, with more behind them.
    pub fn walk(&mut self, bytes: &mut [u8]) -> Walked {
        let mut passed = 0;
        while passed < bytes.len() {
            let rest = &mut bytes[passed..];
            passed += match *self {
                Self::Preface(seen) => {
                    let length = rest.len().min(PREFACE.len() - seen);
                    let is_http2 = rest[..length] == PREFACE[seen..seen + length];
                    *self = match seen + length {
                        _ if !is_http2 => Self::Other,
                        seen if seen < PREFACE.len() => Self::Preface(seen),
                        _ => Self::Payload(0),
                    };
                    length
                }
                Self::Payload(0) => match self.start(rest) {
                    Ok(length) => length,
                    Err(missing) => return Walked { passed, missing },
                },
                Self::Payload(left) => {
                    let length = rest.len().min(left);
                    *self = Self::Payload(left - length);
                    length
                }
                Self::Other => rest.len(),
            };
        }
        Walked { passed, missing: 0 }
    }

    /// Looks at the start of a frame: how many bytes pass, or how many more are needed.
    fn start(&mut self, bytes: &mut [u8]) -> Result<usize, usize> {
        let Some(&[a, b, c, kind, flags, ..]) = bytes.first_chunk::<HEAD_BYTES>() else {
            return Err(HEAD_BYTES - bytes.len());
        };
        let length = u32::from_be_bytes([0, a, b, c]) as usize;
        if kind != HEADERS || length > PAYLOAD_BYTES_MAX {
            *self = Self::Payload(length);
            return Ok(HEAD_BYTES);
        }
        let whole = HEAD_BYTES + length;
        let missing = whole.saturating_sub(bytes.len());
        if missing > 0 {
            return Err(missing);
        }
        if let Some(block) = header_block(flags, &mut bytes[HEAD_BYTES..whole]) {
            hpack::accept_authority(block);
        }
        Ok(whole)
    }
}

/// The payload of a HEADERS frame without padding and priority; none if they do not fit in it.
fn header_block(flags: u8, payload: &mut [u8]) -> Option<&mut [u8]> {
    let (mut start, mut end) = (0, payload.len());
    if flags & PADDED != 0 {
        end = end.checked_sub(usize::from(*payload.first()?))?;
        start += 1;
    }
    if flags & PRIORITY != 0 {
        start += PRIORITY_BYTES;
    }
    payload.get_mut(start..end)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn frame(kind: u8, flags: u8, payload: &[u8]) -> Vec<u8> {
        let [_, a, b, c] = (payload.len() as u32).to_be_bytes();
        [&[a, b, c, kind, flags, 0, 0, 0, 1], payload].concat()
    }

    /// `:authority: a/b`, not indexed.
    const REFUSED: &[u8] = b"\x01\x03a/b";
    const ACCEPTED: &[u8] = b"\x01\x03a-b";

    #[test]
    fn header_blocks_are_found_behind_priority_and_before_padding() {
        let priority = [0, 0, 0, 0, 16];
        for (flags, before, after) in [
            (0, &[][..], &[][..]),
            (PADDED, &[2], &[0, 0]),
            (PRIORITY, &priority, &[]),
            (PADDED | PRIORITY, &[1, 0, 0, 0, 0, 16], &[0]),
        ] {
            let of = |block: &[u8]| frame(HEADERS, flags, &[before, block, after].concat());
            let mut bytes = [PREFACE, &of(REFUSED)].concat();
            let passed = bytes.len();
            assert_eq!(Frames::default().walk(&mut bytes), Walked { passed, missing: 0 });
            assert_eq!(bytes, [PREFACE, &of(ACCEPTED)].concat(), "flags {flags}");
        }
    }

    #[test]
    fn a_header_frame_is_kept_back_until_it_is_whole() {
        let (ping, headers) = (frame(6, 0, &[0; 8]), frame(HEADERS, 0, REFUSED));
        let mut bytes = [&ping[..], &headers[..4]].concat();
        let mut frames = Frames::Payload(0);
        assert_eq!(frames.walk(&mut bytes), Walked { passed: ping.len(), missing: 5 });
        assert_eq!(frames.walk(&mut headers[..9].to_vec()), Walked { passed: 0, missing: 5 });
        assert_eq!(frames.walk(&mut headers.clone()), Walked { passed: headers.len(), missing: 0 });
    }

    #[test]
    fn nothing_else_is_changed() {
        let data = frame(0, 0, &frame(HEADERS, 0, REFUSED));
        let too_long = frame(HEADERS, 0, &REFUSED.repeat(PAYLOAD_BYTES_MAX / REFUSED.len() + 1));
        let padding = frame(HEADERS, PADDED, &[&[6], REFUSED].concat());
        let http1 = [b"PRI / HTTP/1.1\r\n\r\n", &frame(HEADERS, 0, REFUSED)[..]].concat();
        let http2 = [&data[..], &too_long, &padding, &frame(HEADERS, PRIORITY, &[])].concat();
        for (mut frames, bytes) in [(Frames::Payload(0), http2), (Frames::default(), http1)] {
            let mut after = bytes.clone();
            assert_eq!(frames.walk(&mut after), Walked { passed: bytes.len(), missing: 0 });
            assert!(after == bytes, "{frames:?}");
        }
    }
}
