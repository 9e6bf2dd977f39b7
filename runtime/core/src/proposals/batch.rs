//! The batch: what one normal Raft entry carries, byte by byte.
//!
//! ```text
//! offset  bytes  field
//! 0       1      version, 1 to 3. From a group's first batch of version 2 or 3 on, its keys may be long
//! 1       1      codec of everything from offset 14 on: 0 = stored as is, 1 = LZ4 block, 2 = Zstandard frame
//! 2       4      CRC32C (little endian) of bytes 0..2 followed by bytes 6..end
//! 6       8      proposer's time, milliseconds since the Unix epoch (little endian)
//! 14      1–3    units in the batch, at least 1 (varint)
//! then for every unit, in order:
//!         1–3    commands in the unit × 2, plus 1 if it is atomic (varint)
//!         then for every command, in order:
//!         1–4    its length (varint)
//!         …      its bytes
//! then, in version 3, for every unit its stamp (`stamp`)
//! ```
//!
//! A compressed batch has at offset 14 the length of all that (4 bytes, little endian), and then its compressed form.
//!
//! A varint is LEB128: seven bits per byte, low bits first, the top bit set on all but the last
//! byte, and never longer than needed. Nothing else may follow.
//!
//! Promise: units have exactly one uncompressed encoding, and every byte is under the checksum, so a
//! payload can look like anything, another batch included, without being mistaken for framing
//! (BP-2). Decoding slices the input and copies nothing; it allocates in proportion to the input
//! and never trusts a count before checking it. A compressed batch takes one buffer more, of at most
//! [`ENTRY_BYTES_MAX`]. Decoding does not panic on any input.
//!
//! Not here: when a batch is cut ([`crate::proposals::propose_batcher`]). An entry without data is a leader's
//! no-op and is no batch.

use std::ops::Range;

use bytes::{BufMut, Bytes};
use smallvec::SmallVec;

use crate::limits::{BATCH_COMMANDS_MAX, ENTRY_BYTES_MAX};
use crate::proposals::compression::Codec;
use crate::proposals::stamp::Stamp;
use crate::{crc, varint};

/// The version that every build reads.
pub const BATCH_VERSION: u8 = 1;
/// The version that is written from cluster version 3 on.
pub const BATCH_VERSION_LONG_KEYS: u8 = 2;
/// The version of batches with stamps, from cluster version 7 on.
pub const BATCH_VERSION_STAMPS: u8 = 3;
/// The codec byte of a batch that is stored as is.
pub const CODEC_NONE: u8 = Codec::None as u8;
/// Most bytes that a batch has beside its units.
pub const BATCH_OVERHEAD_BYTES_MAX: usize = UNITS_OFFSET + VARINT_BYTES_MAX;

/// Where the checksum starts.
const CRC_OFFSET: usize = 2;
/// Where the proposer's time starts.
const TIME_OFFSET: usize = 6;
/// Where the count of units starts.
const UNITS_OFFSET: usize = 14;
/// Longest varint of a `u32`.
const VARINT_BYTES_MAX: usize = 5;
/// Shortest unit: its header and the length of one empty command.
const UNIT_BYTES_MIN: usize = 2;

// Lengths and doubled counts are varints of 32 bits.
const _: () = assert!(ENTRY_BYTES_MAX < u32::MAX as usize);
const _: () = assert!(BATCH_COMMANDS_MAX < (u32::MAX / 2) as usize);

/// One caller's proposal: commands that stay together, in order, within one entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Unit {
    /// Whether one rejected command undoes the others (BP-4).
    pub atomic: bool,
    /// The commands; at least one.
    pub commands: Vec<Bytes>,
}

impl Unit {
    /// A unit of one command.
    pub fn single(command: Bytes) -> Self {
        Self { atomic: false, commands: vec![command] }
    }

    /// Bytes that this unit takes within an encoded batch.
    #[inline]
    pub fn encoded_len(&self) -> usize {
        let commands = self.commands.iter().map(|c| varint_len(c.len()) + c.len()).sum::<usize>();
        varint_len(self.commands.len() * 2) + commands
    }
}

/// What one normal entry carries.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Batch {
    /// The proposer's clock, milliseconds since the Unix epoch.
    pub time_ms: u64,
    /// The units, in the order in which they are applied.
    pub units: Vec<Unit>,
}

impl Batch {
    /// Commands in all units.
    pub fn commands(&self) -> usize {
        self.units.iter().map(|unit| unit.commands.len()).sum()
    }
}

/// Why bytes are not a batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum BatchDecodeError {
    /// The bytes end before the batch does.
    #[error("batch ends at byte {bytes}, in the middle of a field")]
    Truncated {
        /// Bytes there are.
        bytes: usize,
    },
    /// Written by a version that this build does not read.
    #[error("batch version {version}; this build reads {BATCH_VERSION} to {BATCH_VERSION_STAMPS}")]
    UnknownVersion {
        /// The version found.
        version: u8,
    },
    /// Compressed in a way that this build does not know.
    #[error("batch codec {codec} is unknown")]
    UnknownCodec {
        /// The codec byte found.
        codec: u8,
    },
    /// It would be larger than an entry once it is decompressed.
    #[error("batch of {bytes} bytes once decompressed; at most {ENTRY_BYTES_MAX} are allowed")]
    TooLarge {
        /// The size that it declares.
        bytes: usize,
    },
    /// Its bytes are malformed for their codec, or give another length than it declares.
    #[error("batch cannot be decompressed with {codec}")]
    Compression {
        /// The codec that it names.
        codec: Codec,
    },
    /// The bytes are not those that were written.
    #[error("batch checksum {stored:#010x} does not match its bytes, {computed:#010x}")]
    Checksum {
        /// The checksum in the batch.
        stored: u32,
        /// The checksum of what is there.
        computed: u32,
    },
    /// A number is encoded in more bytes than it needs, or in more than 32 bits.
    #[error("batch has a malformed number before byte {offset}")]
    Varint {
        /// Where the number ends.
        offset: usize,
    },
    /// The batch, or one of its units, is empty.
    #[error("batch or unit without a command before byte {offset}")]
    Empty {
        /// Where the count ends.
        offset: usize,
    },
    /// More commands than a batch may hold.
    #[error("batch of more than {BATCH_COMMANDS_MAX} commands")]
    TooManyCommands,
    /// A unit's stamp is missing or malformed.
    #[error("batch has a malformed stamp")]
    Stamp,
    /// Bytes follow the last command.
    #[error("{bytes} bytes follow the batch")]
    Trailing {
        /// How many.
        bytes: usize,
    },
}

/// Encodes a batch with one allocation of the exact size and one copy of each command.
///
/// # Panics
/// If there is no unit, a unit without a command, or a command beyond 32 bits of length: the
/// batcher refuses those before they get here.
pub fn encode<'a, I>(time_ms: u64, units: I) -> Bytes
where
    I: Iterator<Item = &'a Unit> + Clone,
{
    encode_as(BATCH_VERSION, time_ms, units, &[])
}

/// As [`encode`], in any version. `stamps` is empty before version 3.
pub(crate) fn encode_as<'a, I>(version: u8, time_ms: u64, units: I, stamps: &[u8]) -> Bytes
where
    I: Iterator<Item = &'a Unit> + Clone,
{
    let (count, unit_bytes) =
        units.clone().fold((0, 0), |(n, bytes), unit| (n + 1, bytes + unit.encoded_len()));
    assert!(count > 0, "a batch has at least one unit");
    let len = UNITS_OFFSET + varint_len(count) + unit_bytes + stamps.len();
    let mut out = Vec::with_capacity(len);
    out.put_u8(version);
    out.put_u8(CODEC_NONE);
    out.put_u32_le(0);
    out.put_u64_le(time_ms);
    put_varint(&mut out, count);
    for unit in units {
        assert!(!unit.commands.is_empty(), "a unit has at least one command");
        put_varint(&mut out, unit.commands.len() * 2 + usize::from(unit.atomic));
        for command in &unit.commands {
            put_varint(&mut out, command.len());
            out.extend_from_slice(command);
        }
    }
    out.put_slice(stamps);
    debug_assert_eq!(out.len(), len, "the size is computed as it is written");
    seal(out)
}

/// The compressed form of what [`encode`] gave; the batch itself if that is no larger.
pub fn compress(batch: Bytes, codec: Codec) -> Bytes {
    let (header, units) = batch.split_at(UNITS_OFFSET);
    let len = u32::try_from(units.len()).expect("a batch fits an entry").to_le_bytes();
    let is_smaller = |compressed: &Vec<u8>| len.len() + compressed.len() < units.len();
    let Some(compressed) = codec.compress(units).filter(is_smaller) else { return batch };
    let parts = [&[header[0], codec as u8], &header[CRC_OFFSET..], &len, &compressed];
    seal(parts.concat())
}

/// A batch with stamps, less the units that `is_kept` leaves out. One unit at least must stay.
///
/// # Errors
/// As for [`decode`].
pub fn retain(batch: Bytes, is_kept: &[bool]) -> Result<Bytes, BatchDecodeError> {
    let (Batch { time_ms, units }, stamps) = decode_stamped(batch)?;
    let kept = || (0..units.len()).filter(|at| is_kept[*at]);
    let stamps = crate::proposals::stamp::encode(kept().map(|at| stamps[at].as_ref()));
    Ok(encode_as(BATCH_VERSION_STAMPS, time_ms, kept().map(|at| &units[at]), &stamps))
}

/// Sets the checksum.
fn seal(mut out: Vec<u8>) -> Bytes {
    let crc = checksum(&out);
    out[CRC_OFFSET..TIME_OFFSET].copy_from_slice(&crc.to_le_bytes());
    out.into()
}

/// Decodes a batch; its commands are slices of `data`, or of its decompressed form.
///
/// # Errors
/// The bytes are not exactly one batch of this version, undamaged.
pub fn decode(data: Bytes) -> Result<Batch, BatchDecodeError> {
    Ok(decode_stamped(data)?.0)
}

/// As [`decode`], with each unit's stamp.
///
/// # Errors
/// As there.
pub fn decode_stamped(data: Bytes) -> Result<(Batch, Vec<Option<Stamp>>), BatchDecodeError> {
    let checked = CheckedBatch::new(data)?;
    let unit = |(atomic, commands): (bool, &[&[u8]])| Unit {
        atomic,
        commands: commands.iter().map(|command| checked.plain.slice_ref(command)).collect(),
    };
    let commands = checked.parse()?;
    let mut reader = commands.stamps();
    let stamps = commands.units().map(|_| Ok(reader.next()?.cloned())).collect::<Result<_, _>>()?;
    reader.end()?;
    Ok((Batch { time_ms: checked.time_ms, units: commands.units().map(unit).collect() }, stamps))
}

/// The bytes of a batch, undamaged and decompressed.
pub(crate) struct CheckedBatch {
    /// The proposer's clock, milliseconds since the Unix epoch.
    pub time_ms: u64,
    /// Whether it has the version that brings long keys.
    pub has_long_keys: bool,
    has_stamps: bool,
    /// The commands are slices of it.
    pub plain: Bytes,
}

/// The commands of a batch, borrowed: every replica reads every command, so that none is worth an allocation.
pub(crate) struct Commands<'a> {
    /// Of all units, in order.
    pub all: SmallVec<[&'a [u8]; 4]>,
    units: SmallVec<[(bool, Range<usize>); 4]>,
    stamps: Option<&'a [u8]>,
}

/// Reads one stamp per unit.
pub(crate) struct Stamps<'a> {
    /// `None` before version 3.
    rest: Option<&'a [u8]>,
    last: Stamp,
}

impl Stamps<'_> {
    #[inline]
    pub fn next(&mut self) -> Result<Option<&Stamp>, BatchDecodeError> {
        let Some(rest) = &mut self.rest else { return Ok(None) };
        Ok(self.last.decode_next(rest).ok_or(BatchDecodeError::Stamp)?.then_some(&self.last))
    }

    pub fn end(self) -> Result<(), BatchDecodeError> {
        match self.rest.unwrap_or_default().len() {
            0 => Ok(()),
            bytes => Err(BatchDecodeError::Trailing { bytes }),
        }
    }
}

impl CheckedBatch {
    /// Checks the header, and decompresses.
    pub fn new(data: Bytes) -> Result<Self, BatchDecodeError> {
        let (codec, time_ms) = check_header(&data)?;
        let has_long_keys = data[0] >= BATCH_VERSION_LONG_KEYS;
        let has_stamps = data[0] == BATCH_VERSION_STAMPS;
        let plain = if codec == Codec::None { data } else { decompress(&data, codec)? };
        Ok(Self { time_ms, has_long_keys, has_stamps, plain })
    }

    /// Finds the commands.
    pub fn parse(&self) -> Result<Commands<'_>, BatchDecodeError> {
        let mut reader = Reader { data: &self.plain, at: UNITS_OFFSET };
        let count = reader.varint()?;
        reader.require_nonzero(count)?;
        reader.require_room(count, UNIT_BYTES_MIN)?;
        let room = count.min(BATCH_COMMANDS_MAX);
        let mut commands = Commands {
            all: SmallVec::with_capacity(room),
            units: SmallVec::with_capacity(room),
            stamps: None,
        };
        for _ in 0..count {
            reader.unit(&mut commands)?;
        }
        match reader.remaining() {
            _ if self.has_stamps => {
                Ok(Commands { stamps: Some(&self.plain[reader.at..]), ..commands })
            }
            0 => Ok(commands),
            bytes => Err(BatchDecodeError::Trailing { bytes }),
        }
    }
}

impl<'a> Commands<'a> {
    pub fn stamps(&self) -> Stamps<'a> {
        Stamps { rest: self.stamps, last: Stamp::default() }
    }

    /// Whether each unit is atomic, and its commands.
    pub fn units(&self) -> impl Iterator<Item = (bool, &[&'a [u8]])> {
        self.units.iter().map(|(atomic, range)| (*atomic, &self.all[range.clone()]))
    }
}

/// The units of a compressed batch, at the offset that they have in any other.
fn decompress(data: &[u8], codec: Codec) -> Result<Bytes, BatchDecodeError> {
    let truncated = BatchDecodeError::Truncated { bytes: data.len() };
    let (len, compressed) = data[UNITS_OFFSET..].split_first_chunk().ok_or(truncated)?;
    let len = u32::from_le_bytes(*len) as usize;
    let bytes = len.saturating_add(UNITS_OFFSET);
    if bytes > ENTRY_BYTES_MAX {
        return Err(BatchDecodeError::TooLarge { bytes });
    }
    let mut plain = vec![0; bytes];
    if codec.decompress(compressed, &mut plain[UNITS_OFFSET..]) != Some(len) {
        return Err(BatchDecodeError::Compression { codec });
    }
    Ok(plain.into())
}

/// Checks version, codec and checksum; returns the codec and the proposer's time.
fn check_header(data: &[u8]) -> Result<(Codec, u64), BatchDecodeError> {
    let truncated = BatchDecodeError::Truncated { bytes: data.len() };
    let Some((header, _)) = data.split_first_chunk::<UNITS_OFFSET>() else {
        return Err(truncated);
    };
    let [version, codec, c0, c1, c2, c3, time @ ..] = *header;
    if !matches!(version, BATCH_VERSION..=BATCH_VERSION_STAMPS) {
        return Err(BatchDecodeError::UnknownVersion { version });
    }
    let known = Codec::ALL.iter().find(|known| **known as u8 == codec);
    let codec = *known.ok_or(BatchDecodeError::UnknownCodec { codec })?;
    let stored = u32::from_le_bytes([c0, c1, c2, c3]);
    let computed = checksum(data);
    if stored != computed {
        return Err(BatchDecodeError::Checksum { stored, computed });
    }
    Ok((codec, u64::from_le_bytes(time)))
}

/// CRC32C of a batch without the field that holds it.
fn checksum(batch: &[u8]) -> u32 {
    crc::append(crc::of(&batch[..CRC_OFFSET]), &batch[TIME_OFFSET..])
}

/// Bytes that `value` takes as a varint.
#[inline]
fn varint_len(value: usize) -> usize {
    let bits = (usize::BITS - value.leading_zeros()).max(1) as usize;
    bits.div_ceil(7)
}

/// Appends `value` as a varint.
#[inline]
fn put_varint(out: &mut Vec<u8>, value: usize) {
    let value = u32::try_from(value).expect("counts and lengths are limited below 32 bits");
    varint::put(value.into(), |byte| out.push(byte));
}

/// A cursor over the units of a batch.
struct Reader<'a> {
    data: &'a [u8],
    at: usize,
}

impl<'a> Reader<'a> {
    fn remaining(&self) -> usize {
        self.data.len() - self.at
    }

    fn truncated(&self) -> BatchDecodeError {
        BatchDecodeError::Truncated { bytes: self.data.len() }
    }

    fn require_nonzero(&self, count: usize) -> Result<(), BatchDecodeError> {
        if count == 0 { Err(BatchDecodeError::Empty { offset: self.at }) } else { Ok(()) }
    }

    /// Fails if `count` items of at least `bytes_min` cannot follow: then nothing is allocated.
    fn require_room(&self, count: usize, bytes_min: usize) -> Result<(), BatchDecodeError> {
        if count > self.remaining() / bytes_min { Err(self.truncated()) } else { Ok(()) }
    }

    fn varint(&mut self) -> Result<usize, BatchDecodeError> {
        let mut value = 0u64;
        for position in 0..VARINT_BYTES_MAX {
            let Some(&byte) = self.data.get(self.at) else { return Err(self.truncated()) };
            self.at += 1;
            value |= u64::from(byte & 0x7f) << (7 * position);
            if byte & 0x80 == 0 {
                let padded = byte == 0 && position > 0;
                return match u32::try_from(value) {
                    Ok(value) if !padded => Ok(value as usize),
                    _ => Err(BatchDecodeError::Varint { offset: self.at }),
                };
            }
        }
        Err(BatchDecodeError::Varint { offset: self.at })
    }

    fn unit(&mut self, into: &mut Commands<'a>) -> Result<(), BatchDecodeError> {
        let header = self.varint()?;
        let (count, atomic) = (header / 2, header % 2 == 1);
        self.require_nonzero(count)?;
        self.require_room(count, 1)?;
        let range = into.all.len()..into.all.len() + count;
        if range.end > BATCH_COMMANDS_MAX {
            return Err(BatchDecodeError::TooManyCommands);
        }
        for _ in 0..count {
            into.all.push(self.command()?);
        }
        into.units.push((atomic, range));
        Ok(())
    }

    fn command(&mut self) -> Result<&'a [u8], BatchDecodeError> {
        let len = self.varint()?;
        self.require_room(len, 1)?;
        let start = self.at;
        self.at += len;
        Ok(&self.data[start..self.at])
    }
}

#[cfg(test)]
mod tests;
