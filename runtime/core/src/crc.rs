//! CRC-32C of payloads, and of two runs of bytes from the checksum of each: a payload is then read only once.
//!
//! Source: zlib's `crc32_combine`. A general one takes longer than reading 64 KiB again.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use crc_fast::CrcAlgorithm::Crc32Iscsi;
use crc_fast::Digest;

/// Bit-reversed, as the checksums are.
const POLYNOMIAL: u32 = 0x82f6_3b78;
/// Shorter runs are not counted: they are headers and keys.
const COUNTED_BYTES_MIN: usize = 512;

/// Entry `k` is x to the power of 8 × 2^k: it moves a checksum over 2^k bytes.
const POWERS: [u32; 64] = {
    let (mut powers, mut at) = ([1 << 23; 64], 1);
    while at < powers.len() {
        powers[at] = multiply(powers[at - 1], powers[at - 1]);
        at += 1;
    }
    powers
};

static SUMMED: AtomicU64 = AtomicU64::new(0);

/// The checksum of `bytes`.
#[inline]
pub fn of(bytes: &[u8]) -> u32 {
    append(0, bytes)
}

/// The checksum of what `before` covers, followed by `bytes`. That of nothing is 0.
#[inline]
pub fn append(before: u32, bytes: &[u8]) -> u32 {
    if bytes.len() >= COUNTED_BYTES_MIN {
        SUMMED.fetch_add(bytes.len() as u64, Relaxed);
    }
    let mut digest = Digest::new_with_init_state(Crc32Iscsi, (!before).into());
    digest.update(bytes);
    digest.finalize() as u32
}

/// The checksum of two runs, one after the other. The second has `second_bytes`.
pub fn combine(first: u32, second: u32, second_bytes: u64) -> u32 {
    let bits =
        (0..u64::BITS - second_bytes.leading_zeros()).filter(|bit| second_bytes >> bit & 1 == 1);
    bits.fold(first, |moved, bit| multiply(moved, POWERS[bit as usize])) ^ second
}

/// Whether two checksums that differ by `difference` do so because of one bit: of the last `bytes`, or of a checksum itself.
pub fn is_one_bit(difference: u32, bytes: usize) -> bool {
    // Each step moves the bit one place away from the end.
    let step = |it: &u32| Some(it >> 1 ^ POLYNOMIAL & (it & 1).wrapping_neg());
    let differences = std::iter::successors(Some(1 << 31), step);
    differences.take(8 * (bytes + size_of::<u32>())).any(|it| it == difference)
}

/// Bytes that [`append`] has read in this process, in runs of 512 or more.
pub fn summed_bytes() -> u64 {
    SUMMED.load(Relaxed)
}

const fn multiply(mut one: u32, mut other: u32) -> u32 {
    let mut product = 0;
    while one != 0 {
        product ^= other & (one >> 31).wrapping_neg();
        other = other >> 1 ^ POLYNOMIAL & (other & 1).wrapping_neg();
        one <<= 1;
    }
    product
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_flipped_bit_is_told_from_two() {
        let difference = |bits: &[usize]| {
            let mut bytes = [7; 100];
            bits.iter().for_each(|bit| bytes[bit / 8] ^= 1 << (bit % 8));
            append(5, &bytes) ^ append(5, &[7; 100])
        };
        assert!((0..800).all(|bit| is_one_bit(difference(&[bit]), 100)));
        assert!((0..32).all(|bit| is_one_bit(1 << bit, 100)));
        assert!((1..800).all(|bit| !is_one_bit(difference(&[0, bit]), 100)));
    }

    /// Vector code has paths of its own for short runs, for unaligned starts and for what is left at the end.
    #[test]
    fn every_length_and_alignment_gives_the_checksum_of_earlier_releases() {
        let bytes = Vec::from_iter((0..70_000_u32).map(|at| (at * 31 % 251) as u8));
        for length in (0..1_500).chain([4_096, 16_385, 65_532]) {
            for run in (0..64).map(|start| &bytes[start..start + length]) {
                assert_eq!(append(7, run), crc32c::crc32c_append(7, run), "{length} bytes");
            }
        }
    }

    #[test]
    fn two_checksums_combine_to_that_of_both_runs() {
        let bytes = Vec::from_iter((0..70_000_u32).map(|at| (at * 31 % 251) as u8));
        for at in [0, 1, 17, 4_096, 69_999, 70_000] {
            let (first, second) = bytes.split_at(at);
            let combined = combine(append(0, first), append(0, second), second.len() as u64);
            assert_eq!(combined, crc32c::crc32c(&bytes), "cut at {at}");
        }
        assert_eq!(combine(7, 9, 5 << 32), crc32c::crc32c_combine(7, 9, 5 << 32));
    }
}
