//! Hello: what follows the preamble of a connection's first stream, as numbers of 8 bytes, big-endian.
//!
//! ```text
//! | data | incarnation | round of certificates |
//! from version 3 on: | whether there are groups |
//! from version 4 on: | the peer's data, incarnation, boot, sequence | n | n × (incarnation, boot, sequence) |
//! ```

use polyraft_core::cluster::peer_data::{DataMark, Hello, STARTS_MAX, Seen, Start, Starts};

use super::wire_version::{EMPTINESS, STARTS, WireVersion};

/// The bytes of a hello, on a connection that was made with this node's certificate of `round`.
pub(super) fn encode(hello: &Hello, round: u64, version: WireVersion) -> Vec<u8> {
    let mut numbers = vec![hello.mark.data, hello.mark.incarnation, round];
    if version >= EMPTINESS {
        numbers.push(u64::from(hello.has_groups));
    }
    if version >= STARTS {
        let seen = |Seen { mark, sequence }| [mark.data, mark.incarnation, mark.boot, sequence];
        numbers.extend(hello.seen.map(seen).unwrap_or_default());
        numbers.push(hello.starts.0.len() as u64);
        for (incarnation, start) in &hello.starts.0 {
            numbers.extend([*incarnation, start.boot, start.sequence]);
        }
    }
    numbers.into_iter().flat_map(u64::to_be_bytes).collect()
}

/// Bytes of a hello before its starts.
pub(super) fn head_bytes(version: WireVersion) -> usize {
    8 * (3 + usize::from(version >= EMPTINESS) + 5 * usize::from(version >= STARTS))
}

/// Bytes of the starts that follow `head`; `None` if they are too many.
pub(super) fn starts_bytes(head: &[u8], version: WireVersion) -> Option<usize> {
    let count = numbers(head).last().filter(|_| version >= STARTS).unwrap_or(0);
    usize::try_from(count).ok().filter(|count| *count <= STARTS_MAX).map(|count| 24 * count)
}

/// A hello and its round of certificates.
pub(super) fn decode(bytes: &[u8], boot: u64, version: WireVersion) -> (Hello, u64) {
    let mut numbers = numbers(bytes);
    let mut next = || numbers.next().unwrap_or(0);
    let (mark, round) = (DataMark { data: next(), incarnation: next(), boot }, next());
    let has_groups = version < EMPTINESS || next() != 0;
    let known = DataMark { data: next(), incarnation: next(), boot: next() };
    let seen = Some(Seen { mark: known, sequence: next() }).filter(|seen| seen.mark.data != 0);
    let starts = (0..next()).map(|_| (next(), Start { boot: next(), sequence: next() }));
    (Hello { mark, has_groups, starts: Starts(starts.collect()), seen }, round)
}

fn numbers(bytes: &[u8]) -> impl Iterator<Item = u64> {
    bytes.as_chunks().0.iter().map(|number| u64::from_be_bytes(*number))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_version_carries_what_it_knows() {
        let mark = DataMark { data: 1, incarnation: 2, boot: 3 };
        let starts = Starts([(2, Start { boot: 3, sequence: 4 })].into());
        let hello =
            Hello { mark, has_groups: false, starts, seen: Some(Seen { mark, sequence: 9 }) };
        let without_starts = Hello { has_groups: false, ..mark.into() };
        for (version, expected) in [(4, hello.clone()), (3, without_starts), (1, mark.into())] {
            let version = WireVersion::new(version);
            let bytes = encode(&hello, 5, version);
            let (head, starts) = bytes.split_at(head_bytes(version));
            assert_eq!(starts_bytes(head, version), Some(starts.len()));
            assert_eq!(decode(&bytes, 3, version), (expected, 5));
        }
        let mut too_many = encode(&mark.into(), 0, STARTS);
        too_many[64] = 1;
        assert_eq!(starts_bytes(&too_many, STARTS), None);
    }
}
