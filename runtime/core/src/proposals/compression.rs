//! Compression: which batches are compressed, and how (BP-18).
//!
//! The leader compresses a batch once. It stays so on every link and in every log, until a replica applies it.
//! Not here: where the bytes stand in an entry ([`crate::proposals::batch`]).

use std::fmt;

/// zstd's fastest ordinary level: the groups of a shard wait while one of their batches is compressed.
const ZSTD_LEVEL: i32 = 1;

/// How a batch is compressed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
#[non_exhaustive]
#[repr(u8)]
pub enum Codec {
    /// Not at all.
    #[default]
    None = 0,
    /// As one LZ4 block, which takes little processor time.
    Lz4 = 1,
    /// As one Zstandard frame, which is smaller and takes longer.
    Zstd = 2,
}

impl Codec {
    /// Every codec.
    pub const ALL: &[Self] = &[Self::None, Self::Lz4, Self::Zstd];

    /// Its name in configuration files.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::None => "none",
            Self::Lz4 => "lz4",
            Self::Zstd => "zstd",
        }
    }

    /// The compressed form of `plain`, if there is one.
    pub(super) fn compress(self, plain: &[u8]) -> Option<Vec<u8>> {
        match self {
            Self::None => None,
            Self::Lz4 => Some(lz4_flex::block::compress(plain)),
            Self::Zstd => zstd::bulk::compress(plain, ZSTD_LEVEL).ok(),
        }
    }

    /// Decompresses into `plain` and returns the length; `None` if the bytes are malformed or need more room.
    pub(super) fn decompress(self, compressed: &[u8], plain: &mut [u8]) -> Option<usize> {
        match self {
            Self::None => None,
            Self::Lz4 => lz4_flex::block::decompress_into(compressed, plain).ok(),
            Self::Zstd => zstd::bulk::decompress_to_buffer(compressed, plain).ok(),
        }
    }
}

impl fmt::Display for Codec {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// Which batches a node compresses in the groups that it leads. Nodes may differ: each reads every codec.
///
/// A node compresses only after every other node has said that it can decompress. Release 0.1.0 cannot apply compressed
/// entries, so no node can go back to it afterwards.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CompressionConfig {
    /// The codec. Default: none.
    pub codec: Codec,
    /// Smaller batches stay as they are, and so do those that would not shrink. Default: 4 KiB.
    pub bytes_min: usize,
}

impl Default for CompressionConfig {
    fn default() -> Self {
        Self { codec: Codec::None, bytes_min: 4 << 10 }
    }
}
