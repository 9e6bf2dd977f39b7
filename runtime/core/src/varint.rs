//! Varint: LEB128, as in Protocol Buffers.
//!
//! Every replica reads several for each command. prost's functions are not inlined beyond one byte.

/// Gives the bytes of `value` to `push`.
#[inline]
pub(crate) fn put(mut value: u64, mut push: impl FnMut(u8)) {
    while value >= 0x80 {
        push(value as u8 | 0x80);
        value >>= 7;
    }
    push(value as u8);
}

/// Takes a number off the front. `None` if it is incomplete, or beyond 64 bits.
#[inline]
pub(crate) fn take(bytes: &mut &[u8]) -> Option<u64> {
    let (value, rest) = match **bytes {
        [low @ ..0x80, ref rest @ ..] => (low.into(), rest),
        [low, high @ ..0x80, ref rest @ ..] => (u64::from(low & 0x7f) | u64::from(high) << 7, rest),
        _ => return prost::encoding::decode_varint(bytes).ok(),
    };
    *bytes = rest;
    Some(value)
}
