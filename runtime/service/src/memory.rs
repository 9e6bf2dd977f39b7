//! Memory: the parts of a node's memory that its services may hold.
//!
//! ```text
//! the runtime: entries 1/8, write buffers 1/8     Kafka: 1/32 and 3 × 1/16     etcd: 2 × 1/16, and `for_answers`
//! ```
//!
//! The rest is for groups, connections, and the allocator. Each part also has a largest size of its own.

use polyraft::Node;

/// What a node needs beside etcd's answers, at its smallest size that serves both protocols.
const BASE_BYTES: u64 = 384 << 20;
const ANSWERS_BYTES_MIN: u64 = 8 << 20;

/// One part in `parts` of the node's memory, and `bytes_max` at most.
pub fn part(node: &Node, parts: u64, bytes_max: usize) -> usize {
    node.config()
        .memory_bytes()
        .map_or(bytes_max, |all| (all / parts).min(bytes_max as u64) as usize)
}

/// What etcd's large answers may be charged with together. They take up to four times as much.
pub fn for_answers(node: &Node) -> u64 {
    let of = |all: u64| (all.saturating_sub(BASE_BYTES) / 6).max(ANSWERS_BYTES_MIN);
    node.config().memory_bytes().map_or(u64::MAX, of)
}
