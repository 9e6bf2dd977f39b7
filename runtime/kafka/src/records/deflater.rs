//! Compresses the records of a rewritten batch, in the forms that every consumer reads.
//!
//! Not here: which records stay (`rewrite`).

use std::io::{self, Write};

use bytes::BufMut;
use lz4_flex::frame::{BlockSize, FrameEncoder, FrameInfo};

use super::header::Codec;
use super::inflater::XERIAL_MAGIC;

/// As Java's producer has them.
const SNAPPY_BLOCK_BYTES: usize = 32 << 10;
const XERIAL_VERSIONS: [u8; 8] = [0, 0, 0, 1, 0, 0, 0, 1];
/// Kafka's default.
const ZSTD_LEVEL: i32 = 3;

/// Adds to `out` what `write` writes, compressed.
pub(super) fn deflate<E: From<io::Error>>(
    codec: Codec,
    out: &mut Vec<u8>,
    write: impl FnOnce(&mut dyn Write) -> Result<(), E>,
) -> Result<(), E> {
    match codec {
        Codec::None => write(out)?,
        Codec::Gzip => {
            let mut encoder = flate2::write::GzEncoder::new(out, flate2::Compression::default());
            write(&mut encoder)?;
            encoder.finish()?;
        }
        Codec::Snappy => {
            out.extend(XERIAL_MAGIC.iter().chain(&XERIAL_VERSIONS));
            let mut encoder = io::BufWriter::with_capacity(SNAPPY_BLOCK_BYTES, SnappyBlocks(out));
            write(&mut encoder)?;
            encoder.flush()?;
        }
        Codec::Lz4 => {
            let frame = FrameInfo::new().block_size(BlockSize::Max64KB);
            let mut encoder = FrameEncoder::with_frame_info(frame, out);
            write(&mut encoder)?;
            encoder.finish().map_err(io::Error::from)?;
        }
        Codec::Zstd => {
            let mut encoder = zstd::Encoder::new(out, ZSTD_LEVEL)?;
            write(&mut encoder)?;
            encoder.finish()?;
        }
    }
    Ok(())
}

/// Each write becomes one block with its length in front.
struct SnappyBlocks<'a>(&'a mut Vec<u8>);

impl Write for SnappyBlocks<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let taken = bytes.len().min(SNAPPY_BLOCK_BYTES);
        let block = snap::raw::Encoder::new().compress_vec(&bytes[..taken])?;
        self.0.put_u32(block.len() as u32);
        self.0.extend(block);
        Ok(taken)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
