//! HPACK's Huffman code, as far as authorities need it.
//!
//! Source: RFC 7541, section 5.2 and appendix B.

/// Every character with a code of at most 15 bits, by the length of its code: printable ASCII but for the
/// backslash. Codes count up within a row and from row to row.
const CODES: [(u32, &[u8]); 10] = [
    (5, b"012aceiost"),
    (6, b" %-./3456789=A_bdfghlmnpru"),
    (7, b":BCDEFGHIJKLMNOPQRSTUVWYjkqvwxyz"),
    (8, b"&*,;XZ"),
    (10, b"!\"()?"),
    (11, b"'+|"),
    (12, b"#>"),
    (13, b"\0$@[]~"),
    (14, b"^}"),
    (15, b"<`{"),
];

/// The codes of `a`, `b`, `j` and `X`, of 5, 6, 7 and 8 bits.
const FILLERS: [u32; 4] = [0b0_0011, 0b10_0011, 0b111_0100, 0b1111_1100];
const SHORTEST_BITS: usize = 5;
const LONGEST_BITS: usize = SHORTEST_BITS + FILLERS.len() - 1;

/// Overwrites the coded text `coded` if `is_accepted` refuses it. The new one consists of letters, and has
/// the same length, coded and decoded. Text that is no valid code, has characters outside [`CODES`], or is longer
/// coded than plain stays as it is.
pub(super) fn accept(coded: &mut [u8], is_accepted: impl Fn(&[u8]) -> bool) {
    if let Some(text) = decode(coded)
        && !is_accepted(&text)
        && text.len() >= coded.len()
    {
        fill(coded, text.len());
    }
}

fn decode(coded: &[u8]) -> Option<Vec<u8>> {
    let mut bits =
        coded.iter().flat_map(|byte| (0..8).rev().map(move |bit| u32::from(byte >> bit) & 1));
    let mut text = Vec::with_capacity(coded.len() * 8 / SHORTEST_BITS);
    'text: loop {
        let (mut code, mut length, mut first) = (0, 0, 0);
        for (row_length, characters) in CODES {
            while length < row_length {
                let Some(bit) = bits.next() else {
                    // The last byte is filled up with ones.
                    return (length < 8 && code + 1 == 1 << length).then_some(text);
                };
                (code, length, first) = (code << 1 | bit, length + 1, first << 1);
            }
            if let Some(character) = characters.get((code - first) as usize) {
                text.push(*character);
                continue 'text;
            }
            first += characters.len() as u32;
        }
        return None;
    }
}

/// Fills `coded` to its last bit with the codes of `letters` letters: long codes first, then the shortest.
/// That works out from 1 letter per byte to 8 letters per 5 bytes.
fn fill(coded: &mut [u8], letters: usize) {
    let mut bits_left = coded.len() * 8;
    let (mut pending, mut pending_bits) = (0_u32, 0);
    let mut out = coded.iter_mut();
    for after in (0..letters).rev() {
        let length = (bits_left - after * SHORTEST_BITS).min(LONGEST_BITS);
        bits_left -= length;
        pending = pending << length | FILLERS[length - SHORTEST_BITS];
        pending_bits += length;
        if pending_bits >= 8 {
            pending_bits -= 8;
            *out.next().expect("codes fit in their own length") = (pending >> pending_bits) as u8;
        }
    }
}

/// Codes `text`, which consists of characters in [`CODES`].
#[cfg(test)]
pub(super) fn encode(text: &[u8]) -> Vec<u8> {
    let mut bits = String::new();
    for character in text {
        let (mut first, mut length) = (0, 0);
        for (row_length, characters) in CODES {
            first <<= row_length - length;
            length = row_length;
            if let Some(place) = characters.iter().position(|one| one == character) {
                bits += &format!("{:0width$b}", first + place, width = length as usize);
            }
            first += characters.len();
        }
    }
    bits += &"1".repeat(bits.len().next_multiple_of(8) - bits.len());
    let byte = |at: usize| u8::from_str_radix(&bits[at..at + 8], 2).unwrap();
    (0..bits.len()).step_by(8).map(byte).collect()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// The examples of RFC 7541, appendix C.4.
    #[test]
    fn the_code_is_that_of_the_standard() {
        for (text, coded) in [
            (&b"www.example.com"[..], &b"\xf1\xe3\xc2\xe5\xf2\x3a\x6b\xa0\xab\x90\xf4\xff"[..]),
            (b"no-cache", b"\xa8\xeb\x10\x64\x9c\xbf"),
            (b"custom-value", b"\x25\xa8\x49\xe9\x5b\xb8\xe8\xb4\xbf"),
        ] {
            assert_eq!(encode(text), coded);
            assert_eq!(decode(coded).as_deref(), Some(text));
        }
    }

    #[test]
    fn what_is_no_code_is_refused() {
        assert_eq!(decode(b"\x1f\xff"), None, "more than 7 bits of padding");
        assert_eq!(decode(b"\x18"), None, "padding of zeros");
        assert_eq!(decode(b"\xff\xff\xff\xff"), None, "the code for the end");
        assert_eq!(decode(b""), Some(Vec::new()));
    }

    proptest! {
        #[test]
        fn replaced_text_keeps_both_lengths(text in "[ -\\[\\]-~]{1,80}") {
            let before = encode(text.as_bytes());
            let mut after = before.clone();
            accept(&mut after, |_| false);
            let read = decode(&after).expect("it decodes");
            prop_assert_eq!(read.len(), text.len());
            if before.len() <= text.len() {
                prop_assert!(read.iter().all(u8::is_ascii_alphabetic), "{:?}", read);
            } else {
                prop_assert_eq!(after, before);
            }
        }
    }
}
