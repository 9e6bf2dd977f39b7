//! Framing: the prefix that gRPC puts before each message.
//!
//! ```text
//! │ flag: 1 if compressed │ length: u32, big-endian │ message │
//! ```

use bytes::BufMut;
use prost::Message;

/// Bytes of the flag and the length.
pub(crate) const PREFIX_BYTES: usize = 5;
/// What gRPC's clients can take. `server.answer_bytes_max` comes first.
pub(crate) const RESPONSE_BYTES_MAX: usize = i32::MAX as usize;

/// Appends an uncompressed message with its prefix. The message has less than 4 GiB.
pub(crate) fn put_message(body: &mut Vec<u8>, message: &impl Message) {
    let start = body.len();
    body.put_bytes(0, PREFIX_BYTES);
    message.encode(body).expect("a vector grows");
    let prefix = prefix_for(body.len() - start - PREFIX_BYTES);
    body[start..start + PREFIX_BYTES].copy_from_slice(&prefix);
}

/// The prefix of an uncompressed message of less than 4 GiB.
pub(crate) fn prefix_for(len: usize) -> [u8; PREFIX_BYTES] {
    let [a, b, c, d] = (len as u32).to_be_bytes();
    [0, a, b, c, d]
}

/// The flag and the length of the first message in `body`; `None` until its whole prefix is there.
pub(crate) fn prefix_of(body: &[u8]) -> Option<(u8, usize)> {
    let &[flag, a, b, c, d] = body.first_chunk::<PREFIX_BYTES>()?;
    Some((flag, u32::from_be_bytes([a, b, c, d]) as usize))
}
