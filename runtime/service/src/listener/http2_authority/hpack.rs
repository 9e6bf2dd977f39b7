//! Walks the fields of an HPACK header block to the one that spells out an authority.

use std::ops::Range;

use axum::http::uri::Authority;

use super::huffman;

/// The place of `:authority` in HPACK's static table.
const AUTHORITY_INDEX: usize = 1;
const AUTHORITY: &[u8] = b":authority";
/// The same, Huffman-coded.
const AUTHORITY_CODED: &[u8] = b"\xb8\x3b\x53\x39\xec\x32\x7d\x7f";
/// What takes the place of a character that may not be in an authority.
const REPLACEMENT: u8 = b'-';

/// A string in a header block.
struct Text {
    is_coded: bool,
    at: Range<usize>,
}

/// Replaces the value of `:authority` in `block` if the server would refuse it. A block without such a value
/// (most refer to an earlier one), or one that does not parse, stays as it is.
pub(super) fn accept_authority(block: &mut [u8]) {
    if let Some(value) = authority(block) {
        let text = &mut block[value.at];
        if value.is_coded {
            huffman::accept(text, is_accepted);
        } else if !is_accepted(text) {
            let refused = |byte: &&mut u8| !byte.is_ascii_alphanumeric() && **byte != b'.';
            text.iter_mut().filter(refused).for_each(|byte| *byte = REPLACEMENT);
        }
    }
}

/// The judgement of the HTTP/2 server.
fn is_accepted(authority: &[u8]) -> bool {
    Authority::try_from(authority).is_ok()
}

/// Finds a literal value of `:authority`.
fn authority(block: &[u8]) -> Option<Text> {
    let mut at = 0;
    loop {
        // RFC 7541, section 6: an index alone; a literal to be indexed; a new table size; other literals.
        let (prefix_bits, is_literal) = match *block.get(at)? {
            0x80.. => (7, false),
            0x40.. => (6, true),
            0x20.. => (5, false),
            _ => (4, true),
        };
        let index = integer(block, &mut at, prefix_bits)?;
        if !is_literal {
            continue;
        }
        let is_authority = if index == 0 {
            let name = string(block, &mut at)?;
            &block[name.at] == if name.is_coded { AUTHORITY_CODED } else { AUTHORITY }
        } else {
            index == AUTHORITY_INDEX
        };
        let value = string(block, &mut at)?;
        if is_authority {
            return Some(value);
        }
    }
}

fn string(block: &[u8], at: &mut usize) -> Option<Text> {
    let is_coded = block.get(*at)? & 0x80 != 0;
    let length = integer(block, at, 7)?;
    let start = *at;
    *at = start + length;
    (*at <= block.len()).then_some(Text { is_coded, at: start..*at })
}

/// RFC 7541, section 5.1. At most 28 bits behind the prefix: no block is longer.
fn integer(block: &[u8], at: &mut usize, prefix_bits: u32) -> Option<usize> {
    let most = (1 << prefix_bits) - 1;
    let mut value = usize::from(*block.get(*at)?) & most;
    *at += 1;
    if value < most {
        return Some(value);
    }
    for shift in [0, 7, 14, 21] {
        let byte = usize::from(*block.get(*at)?);
        *at += 1;
        value += (byte & 0x7f) << shift;
        if byte & 0x80 == 0 {
            return Some(value);
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    fn accepted(block: &[u8]) -> Vec<u8> {
        let mut block = block.to_vec();
        accept_authority(&mut block);
        block
    }

    #[test]
    fn refused_characters_are_replaced() {
        for (sent, got) in [
            // Each kind of literal, the name by its index; an indexed field and a table size before it.
            (&b"\x41\x0f127.0.0.1:2379/"[..], &b"\x41\x0f127.0.0.1-2379-"[..]),
            (b"\x83\x01\x04#a=[", b"\x83\x01\x04-a--"),
            (b"\x3f\xe1\x1f\x11\x03a/b", b"\x3f\xe1\x1f\x11\x03a-b"),
            // The name spelled out, and behind another literal.
            (b"\x40\x0a:authority\x03a/b", b"\x40\x0a:authority\x03a-b"),
            (
                b"\x00\x88\xb8\x3b\x53\x39\xec\x32\x7d\x7f\x01/",
                b"\x00\x88\xb8\x3b\x53\x39\xec\x32\x7d\x7f\x01-",
            ),
            (b"\x44\x03/kv\x41\x01/", b"\x44\x03/kv\x41\x01-"),
        ] {
            assert_eq!(accepted(sent).escape_ascii().to_string(), got.escape_ascii().to_string());
        }
    }

    #[test]
    fn other_blocks_stay_as_they_are() {
        for block in [
            &b"\x41\x0e127.0.0.1:2379"[..],
            b"\x41\x0a[::1]:2379",
            b"\x44\x03a/b",                   // :path
            b"\x40\x02:a\x03a/b",             // another name
            b"\x82\xbe\xbf",                  // indexed alone
            b"\x41\x04a/b",                   // longer than the block
            b"\x41",                          // no value
            b"\x41\xff\xff\xff\xff\xff\x0f/", // a length past all limits
            b"\xff",                          // half an index
            b"",
        ] {
            assert_eq!(accepted(block), block);
        }
    }
}
