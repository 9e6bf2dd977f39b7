//! Decompresses the records of a batch, piece by piece.
//!
//! Promise: work ends at a limit on the inflated size. Memory is one piece and the codec's own
//! state: 32 KiB for gzip, two blocks of at most 4 MiB for lz4, and for zstd as much of its window
//! as has been filled. Snappy's piece is a whole block, at most 22 times its compressed size.
//! Not here: what the bytes mean (`record`).
//! Source: the LZ4 frame format; snappy-java's `SnappyOutputStream` for the xerial framing.

use std::io::{self, Read};

use super::header::{Codec, field};

/// The size of a piece, except with snappy.
const PIECE_BYTES: usize = 16 * 1024;

/// 128 MiB, which Java producers declare at the highest level however small the batch is. Kafka
/// has the same limit. The window's pages are touched only as the output fills them.
const ZSTD_WINDOW_LOG_MAX: u32 = 27;

/// Snappy's densest element turns 3 bytes into 64.
const SNAPPY_RATIO_MAX: usize = 22;

/// Begins the header of the xerial framing. Two versions follow, which Kafka ignores.
pub(super) const XERIAL_MAGIC: &[u8] = b"\x82SNAPPY\0";
const XERIAL_HEADER_BYTES: usize = 16;

const LZ4_MAGIC: [u8; 4] = [0x04, 0x22, 0x4d, 0x18];
const LZ4_INDEPENDENT_BLOCKS: u8 = 0x20;
const LZ4_BLOCK_CHECKSUMS: u8 = 0x10;
const LZ4_CONTENT_SIZE: u8 = 0x08;
const LZ4_CONTENT_CHECKSUM: u8 = 0x04;
/// In a block's length: the block is not compressed.
const LZ4_STORED: u32 = 1 << 31;

/// Why records cannot be inflated. A retry fails in the same way.
#[derive(Debug, thiserror::Error)]
pub(super) enum InflateError {
    #[error("the records inflate to more than the limit of {0} bytes")]
    TooLarge(usize),
    #[error("the records cannot be decompressed: {0}")]
    Damaged(#[from] io::Error),
}

pub(super) struct Inflater<'a> {
    decoder: Decoder<'a>,
    inflated_bytes: usize,
    inflated_bytes_max: usize,
}

enum Decoder<'a> {
    Stream(Box<dyn Read + 'a>),
    Lz4(Box<lz4_flex::frame::FrameDecoder<&'a [u8]>>),
    Snappy(SnappyBlocks<'a>),
}

impl<'a> Inflater<'a> {
    pub fn new(
        codec: Codec,
        input: &'a [u8],
        inflated_bytes_max: usize,
    ) -> Result<Self, InflateError> {
        let decoder = match codec {
            Codec::None => Decoder::Stream(Box::new(input)),
            Codec::Gzip => Decoder::Stream(Box::new(flate2::bufread::MultiGzDecoder::new(input))),
            Codec::Snappy => {
                Decoder::Snappy(SnappyBlocks { framed: input.starts_with(XERIAL_MAGIC), input })
            }
            Codec::Lz4 => {
                check_lz4_frame(input)?;
                Decoder::Lz4(Box::new(lz4_flex::frame::FrameDecoder::new(input)))
            }
            Codec::Zstd => {
                let mut decoder = zstd::Decoder::with_buffer(input)?;
                decoder.window_log_max(ZSTD_WINDOW_LOG_MAX)?;
                Decoder::Stream(Box::new(decoder))
            }
        };
        Ok(Self { decoder, inflated_bytes: 0, inflated_bytes_max })
    }

    /// The sum of the pieces so far.
    pub fn inflated_bytes(&self) -> usize {
        self.inflated_bytes
    }

    /// Replaces `piece` with the next one, which is empty only at the end.
    pub fn next_piece(&mut self, piece: &mut Vec<u8>) -> Result<(), InflateError> {
        let room = self.inflated_bytes_max - self.inflated_bytes;
        let too_large = InflateError::TooLarge(self.inflated_bytes_max);
        let length = loop {
            // An empty block of lz4 or snappy is not the end.
            let (length, has_input) = match &mut self.decoder {
                Decoder::Stream(stream) => (read_piece(stream, piece)?, false),
                Decoder::Lz4(frame) => (read_piece(frame, piece)?, !frame.get_ref().is_empty()),
                Decoder::Snappy(blocks) => match blocks.next()? {
                    Some((_, length)) if length > room => return Err(too_large),
                    Some((block, length)) => (inflate_snappy(block, length, piece)?, true),
                    None => (0, false),
                },
            };
            if length > 0 || !has_input {
                break length;
            }
        };
        if length > room {
            return Err(too_large);
        }
        piece.truncate(length);
        self.inflated_bytes += length;
        Ok(())
    }
}

fn read_piece(stream: &mut dyn Read, piece: &mut Vec<u8>) -> io::Result<usize> {
    piece.resize(PIECE_BYTES, 0);
    stream.read(piece)
}

fn inflate_snappy(block: &[u8], length: usize, piece: &mut Vec<u8>) -> io::Result<usize> {
    piece.resize(length, 0);
    Ok(snap::raw::Decoder::new().decompress(block, piece)?)
}

/// One raw block as librdkafka sends it, or blocks with lengths in front as Java does.
struct SnappyBlocks<'a> {
    input: &'a [u8],
    framed: bool,
}

impl<'a> SnappyBlocks<'a> {
    /// A block, and the size that it declares for its content.
    fn next(&mut self) -> io::Result<Option<(&'a [u8], usize)>> {
        // The header comes again where streams were concatenated.
        while self.framed && self.input.starts_with(XERIAL_MAGIC) {
            self.take(XERIAL_HEADER_BYTES)?;
        }
        if self.input.is_empty() {
            return Ok(None);
        }
        let mut compressed = self.input.len();
        if self.framed {
            compressed = field(self.take(4)?, 0).map_or(0, u32::from_be_bytes) as usize;
        }
        let block = self.take(compressed)?;
        let length = snap::raw::decompress_len(block)?;
        if length > compressed.saturating_mul(SNAPPY_RATIO_MAX) {
            return Err(damaged(format!("{compressed} bytes of snappy cannot hold {length}")));
        }
        Ok(Some((block, length)))
    }

    fn take(&mut self, length: usize) -> io::Result<&'a [u8]> {
        self.input.split_off(..length).ok_or_else(|| damaged("the snappy stream is cut off"))
    }
}

/// The decoder accepts more than Java consumers can read: other kinds of frames, linked blocks,
/// several frames, and a frame without its end mark.
fn check_lz4_frame(input: &[u8]) -> io::Result<()> {
    let flags = match input.strip_prefix(&LZ4_MAGIC) {
        Some([flags, ..]) => *flags,
        _ => return Err(damaged("they do not begin with an lz4 frame")),
    };
    if flags & LZ4_INDEPENDENT_BLOCKS == 0 {
        return Err(damaged("the lz4 blocks are linked, but must be independent"));
    }
    let size_if = |flag: u8, bytes: usize| if flags & flag == 0 { 0 } else { bytes };
    // The magic, the flags, the block size, and the descriptor's checksum.
    let mut at = 7 + size_if(LZ4_CONTENT_SIZE, 8);
    loop {
        let length = field(input, at).ok_or_else(|| damaged("the lz4 frame has no end mark"))?;
        at += 4;
        match u32::from_le_bytes(length) {
            0 => break,
            LZ4_STORED => return Err(damaged("an lz4 block has the length 0")),
            length => at += (length & !LZ4_STORED) as usize + size_if(LZ4_BLOCK_CHECKSUMS, 4),
        }
    }
    if at + size_if(LZ4_CONTENT_CHECKSUM, 4) != input.len() {
        return Err(damaged("the lz4 frame does not end where the batch does"));
    }
    Ok(())
}

fn damaged(reason: impl Into<String>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, reason.into())
}
