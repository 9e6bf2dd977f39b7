//! Limits: what clients may make a coordinator keep, and for how long.
//!
//! Promise: the limits on memory are per partition of the internal topic, so a node can always load a partition that it
//! comes to lead. A node that leads all 16 has 16 times as much.

use std::ops::RangeInclusive;

/// Partitions of the internal topic. Stored groups depend on it.
pub const PARTITIONS: u32 = 16;
/// The session timeouts that a member may ask for, as in Kafka.
pub const SESSION_TIMEOUTS_MS: RangeInclusive<i32> = 6_000..=1_800_000;
/// The longest group id, instance id, protocol type and protocol name.
pub const NAME_BYTES_MAX: usize = 1_024;
/// A longer client id is cut.
pub const CLIENT_ID_BYTES_MAX: usize = 255;
/// Protocols that one member offers.
pub const PROTOCOLS_MAX: usize = 16;
/// Members of one group, with those that have an id and have not joined yet.
pub const MEMBERS_MAX: usize = 2_048;
/// Names, metadata and assignments of one group.
pub const GROUP_BYTES_MAX: usize = 3 << 20;
/// All groups of one partition, with the empty ones.
pub const PARTITION_BYTES_MAX: usize = 16 << 20;
/// Commands that wait to be proposed to one partition.
pub const QUEUE_BYTES_MAX: usize = 8 << 20;
/// The metadata of one offset, as in Kafka.
pub const OFFSET_METADATA_BYTES_MAX: usize = 4_096;
/// One commit, and one batch of commands.
pub const WRITE_BYTES_MAX: usize = 3 << 20;
/// Rows that one query reads, and that one step of a sweep removes.
pub const PAGE_ROWS_MAX: usize = 1_000;
/// A page ends with the row that reaches this size.
pub const PAGE_BYTES: usize = 512 << 10;
/// How long offsets outlive their group's last member, as in Kafka.
pub const OFFSET_RETENTION_MS: u64 = 7 * 24 * 60 * 60 * 1_000;
/// With less room on the disk, no group and no offset is added.
pub const ROOM_BYTES_MIN: u64 = 16 << 20;

const _: () = assert!(GROUP_BYTES_MAX + (64 << 10) < polyraft::limits::COMMAND_BYTES_MAX);
const _: () = assert!(WRITE_BYTES_MAX < polyraft::limits::COMMAND_BYTES_MAX);
const _: () = assert!(NAME_BYTES_MAX + 31 <= polyraft::limits::STATE_KEY_BYTES_MAX);
