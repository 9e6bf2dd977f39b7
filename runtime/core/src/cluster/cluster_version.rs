//! Cluster version: which commands and formats every node of a cluster understands.
//!
//! ```text
//! node heartbeats announce what each node supports ─all members→ RaiseVersion → registry → every node's map and data directory
//! ```
//!
//! An older node faults on a command that it does not know, and drops unknown fields. So each new command, each
//! change of what `apply` does, and **each new stored format** takes the next version and waits until the cluster has it.
//! Operators hold the version during an upgrade, and until they raise it every node must be able to return to the previous release.
//!
//! | version | adds |
//! |---|---|
//! | 0 | release 0.1.0, whose nodes announce nothing |
//! | 1 | the registry, compressed batches, etcd's leases and users |
//! | 2 | the history of starts, surveys, checked changes that can be forced and cancelled |
//! | 3 | long keys, long messages, the limits in etcd's commands |
//! | 4 | etcd's tokens stay out of the log, large values have head rows, very large leases end in steps |
//! | 5 | etcd's writes leave most compacted versions to the background sweep |
//! | 6 | topics, labels, learners, preferred leaders, balancing, acknowledgement modes |
//! | 7 | sessions, the change feed, snapshots of own storage, machine versions, skipped commands |
//! | 8 | backups, restores, recoveries, comparisons of replicas |
//! | 9 | state files, which earlier versions would drop from snapshots and backups |
//! | 10 | the server's topics for Kafka's clients, which earlier versions would take for keyspaces |
//! | 11 | the sum of the registry's rows |
//! | 12 | the digest of each state, second copies in the log and the data directory, the counts in etcd's commands |
//! | 13 | backups of one moment, planned removals, topics that grow with the cluster, the jump of Kafka's offsets |
//! | 14 | the kinds and versions of each node's machines, replicas that differ without a majority |
//! | 15 | topic ids with a time; Kafka's compacted topics, long commands and defaults for the cluster, and retention that spares what was just written; the renewals of etcd's tokens; encrypted backups |
//! | 16 | Kafka's transactions; machines learn whether a restored state was another group's |
//!
//! Promise: the registry's version never falls. From version 2 on, nodes of versions 0 and 1 neither start on a member's
//! data directory nor connect. This build does not serve in a cluster of a later version than its own. Release 0.1.2 lacks that
//! check, so version 11 also raises the format of the data directory and the lowest wire version.

/// The version that brought the registry and compressed batches.
pub const WITH_REGISTRY: u32 = 1;
/// The version that brought the history of starts, surveys and checked changes.
pub const WITH_CHECKS: u32 = 2;
/// The version that brought long keys and long messages.
pub const WITH_LONG_KEYS: u32 = 3;
/// The version that brought topics, placement and acknowledgement modes.
pub const WITH_TOPICS: u32 = 6;
/// The version that brought sessions, the change feed, snapshots of own storage and skipped commands.
pub const WITH_SESSIONS: u32 = 7;
/// The version that brought backups, restores, recoveries and comparisons of replicas.
pub const WITH_BACKUPS: u32 = 8;
/// The version that brought state files.
pub const WITH_FILES: u32 = 9;
/// The version that brought the sum of the registry's rows.
pub const WITH_REGISTRY_SUM: u32 = 11;
/// The version that brought the digest of each state, and the other formats that reveal a disk fault.
pub const WITH_DIGESTS: u32 = 12;
/// The version that brought backups of one moment, and one planner for all placement.
pub const WITH_MOMENTS: u32 = 13;
/// The version that brought the kinds and versions of each node's machines.
pub const WITH_MACHINES: u32 = 14;
/// The version from which the id of a new topic has its time.
pub const WITH_DATED_IDS: u32 = 15;
/// The version that brought encrypted backups.
pub const WITH_ENCRYPTED_BACKUPS: u32 = 15;
/// The version from which a machine learns whether a restored state was another group's.
pub const WITH_RESTORE_SOURCE: u32 = 16;
/// The newest version that this build supports.
pub const NEWEST: u32 = 16;
