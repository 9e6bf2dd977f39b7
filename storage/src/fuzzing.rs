//! Decoders that the crate keeps to itself, for the fuzzer (`tests/fuzz`). No part of the API.
//! The journal and the state store are fuzzed through [`crate::table`].

use std::path::Path;

use bytes::Bytes;

use crate::data_dir::{cluster_file, identity, peer_register};
use crate::redo::frame;
use crate::redo::frame::Block;
use crate::redo::parity_frame::{self, FrameId};

/// A redo log's frame in whole blocks.
pub fn redo_frame(place: (u64, u64), key: &[u8], value: &[u8]) -> Vec<u8> {
    let mut blocks: Vec<Block> = Vec::new();
    frame::encode(&mut blocks, place, key, value);
    blocks.iter().flat_map(|block| block.0).collect()
}

/// The same with parity, as from cluster version 12 on.
pub fn redo_parity_frame((generation, ordinal): (u64, u64), key: &[u8], value: &[u8]) -> Vec<u8> {
    let mut blocks: Vec<Block> = Vec::new();
    parity_frame::encode(&mut blocks, FrameId { generation, ordinal, attempt: 0 }, key, value);
    blocks.iter().flat_map(|block| block.0).collect()
}

/// Keys and values that a redo log's file gives back; none if a start would refuse it as damaged.
pub fn redo_rows(file: &[u8], generation: u64) -> Vec<(Box<[u8]>, Bytes)> {
    let rows = crate::redo::recover(file, generation).unwrap_or_default();
    rows.into_iter().map(|row| (row.key, row.value)).collect()
}

/// An identity file, encoded again after it was decoded.
pub fn identity(bytes: &[u8]) -> Option<Vec<u8>> {
    let (identity, format) = identity::decode(bytes, Path::new("identity")).ok()?;
    Some(identity::encode(&identity, format))
}

/// A file of the cluster's nodes, encoded again after it was decoded.
pub fn cluster(text: &str) -> Option<String> {
    cluster_file::decode(text).map(|map| cluster_file::encode(&map))
}

/// A peer's file of the register, encoded again after it was decoded.
pub fn peer(text: &str) -> Option<String> {
    peer_register::decode(text).map(peer_register::encode)
}
