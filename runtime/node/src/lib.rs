//! polyraft: an embeddable, actor-based multi-Raft runtime.
//!
//! ```text
//! embedder ─propose, read→ GroupHandle ─→ one Raft group of thousands ─→ your StateMachine
//! ```
//!
//! A [`Node`] is one process's part of a cluster and hosts a replica of every group that names it.
//! A [`GroupHandle`] proposes commands and reads state; `Ok` means committed **and** applied, with
//! the state machine's answer. Your [`StateMachine`] is synchronous and deterministic; the runtime
//! keeps its [`State`] durable.
//!
//! # Example
//!
//! ```no_run
//! use polyraft::{ApplyContext, ApplyError, Bytes, LocalCluster, Response, State, StateMachine};
//!
//! struct Register; // A command replaces the value and answers the one before it.
//!
//! impl StateMachine for Register {
//!     fn apply(&mut self, state: &mut dyn State, _: &ApplyContext, command: &[u8])
//!         -> Result<Response, ApplyError> {
//!         let before = state.get(b"value")?.unwrap_or_default();
//!         state.put(b"value", Bytes::copy_from_slice(command))?;
//!         Ok(Response::Accepted(before))
//!     }
//!
//!     fn query(&self, state: &dyn State, _: &[u8]) -> Result<Bytes, ApplyError> {
//!         Ok(state.get(b"value")?.unwrap_or_default())
//!     }
//! }
//!
//! #[tokio::main]
//! async fn main() -> Result<(), Box<dyn std::error::Error>> {
//!     let cluster = LocalCluster::start(3, || Register).await?; // temporary data and certificates
//!     let group = cluster.node(1).ensure_group("register").await?;
//!     let applied = group.propose("hello").await?; // Ok: committed, and applied exactly once
//!     println!("{} {:?}", applied.index, group.read("").await?); // linearizable, on any node
//!     Ok(())
//! }
//! ```
//!
//! In production each process calls [`Node::start`] and [`Node::ready`] in the place of [`LocalCluster`]. The example
//! `job_queue` adds [typed] commands, a [leader's duty](GroupHandle::lead), a [feed](GroupHandle::feed) and a fault test.
//!
//! # Threads
//!
//! A node runs on threads of its own. [`Node`] and [`GroupHandle`] are called from any tokio runtime
//! that has time enabled. Blocking in [`StateMachine::apply`] delays its own group only.
//!
//! Log lines go to the process's `tracing` subscriber on the thread where they arise. One that blocks while its
//! reader is stalled, or panics because it cannot write, does so in the middle of the node: give
//! `tracing-subscriber` a writer that does neither, and turn its `log_internal_errors` off.

#![forbid(unsafe_code)]

#[doc(hidden)]
pub mod assembly;
pub mod backup;
pub mod chaos;
mod config;
mod deprecated;
mod group_handle;
pub mod inspection;
mod local_cluster;
mod metadata_watch;
mod metrics;
mod node;
mod node_error;
mod node_status;
pub mod recovery;
#[doc(hidden)]
pub mod reports;
mod space;
#[doc(hidden)]
pub mod test_hooks;
#[cfg(feature = "testing")]
pub mod testing;
mod tls;
mod topic_handle;
pub mod typed;
mod wrappers;

#[doc(no_inline)]
pub use bytes::Bytes;
pub use config::batching::{BatchingConfig, BatchingPreset, UnknownPreset};
pub use config::cluster::{ClusterConfig, ClusterConfigBuilder, GroupSpec};
pub use config::error::{ConfigError, ConfigErrors};
pub use config::limits::{LimitsConfig, StorageConfig, ThreadsConfig};
pub use config::profile::{EffectiveTiming, Profile, TimingConfig, UnknownProfile};
#[doc(inline)]
pub use config::text as config_text;
pub use config::{NodeConfig, NodeConfigBuilder, TlsPaths};
#[doc(hidden)]
pub use deprecated::*;
pub use group_handle::feed::{Feed, FeedEntry, FeedError};
pub use group_handle::leader_guard::LeaderGuard;
pub use group_handle::slices::{Slice, Slices};
pub use group_handle::submit::Pipeline;
pub use group_handle::{Applied, AppliedBatch, GroupHandle};
pub use local_cluster::{LocalCluster, LocalClusterError};
pub use metadata_watch::{MetadataEvent, MetadataWatch};
pub use node::Node;
pub use node::fitness::Fitness;
pub use node::versions::Upgrade;
pub use node_error::{CreateGroupError, NotReady, ReloadError, StartError};
pub use node_status::{CertificateStatus, LogWriterStatus, NodeStatus};
pub use polyraft_actors::control::maintenance::comparison::{Comparison, Difference};
pub use polyraft_actors::metric_catalogue::{self, Stage};
pub use polyraft_actors::proposals::proposal_trace::{ProposalTrace, StageSpan, TraceSink};
pub use polyraft_core::apply::no_machine::NoMachine;
pub use polyraft_core::cluster::ack::Ack;
pub use polyraft_core::cluster::balancer::BalanceConfig;
pub use polyraft_core::cluster::bootstrap::{LeaveOutError, WaitReason, WaitsFor};
pub use polyraft_core::cluster::fitness::{Impairment, Obstacle, Outage};
pub use polyraft_core::cluster::health::{ClusterHealth, GroupHealth, NodeHealth};
pub use polyraft_core::cluster::leadership::{
    InSyncConfig, LeaderError, Leadership, ReplicaLag, ReplicaSync, Replication, SyncState,
};
pub use polyraft_core::cluster::placement::{
    Assignment, Domain, NodeLabels, PlacementError, Spread,
};
pub use polyraft_core::cluster::planner::{Measure, Move, MoveReason, Plan};
pub use polyraft_core::cluster::registry::feed::MetadataChange;
pub use polyraft_core::cluster::registry::{
    Change, GroupRecord, MetadataError, NodeRecord, NodeState, Placement, REGISTRY_GROUP,
    Refusal as RegistryRefusal, Registry, RegistryError, ReplicaRecord, ReplicaState,
};
pub use polyraft_core::cluster::risk::{Loss, Risk};
pub use polyraft_core::cluster::skip::ReplicaError;
pub use polyraft_core::cluster::topic::{
    KEY_PARTITIONS_SETTING, PartitionName, PartitionSpec, Topic, TopicConfig, TopicId, TopicSpec,
};
pub use polyraft_core::entry::{Configuration, Member};
pub use polyraft_core::error::{ProposeError, ReadError, with_causes};
#[doc(hidden)]
pub use polyraft_core::failpoint;
pub use polyraft_core::ids::{GroupId, LogIndex, NodeId, ReplicaId, Term};
pub use polyraft_core::limits;
pub use polyraft_core::maintenance::MaintenanceError;
pub use polyraft_core::maintenance::comparison::CompareConfig;
/// Lets a state machine keep its data in its own storage engine.
///
/// Return `Some(self)` from `StateMachine::own_storage` to use it. The example `own_storage` is a complete program.
///
/// ```
/// # use polyraft::{ApplyError, LogIndex, OwnStorage};
/// # struct Counter { value: u64, at_begin: u64, durable: LogIndex }
/// # fn replace_file_and_sync(_: LogIndex, _: u64) -> std::io::Result<()> { Ok(()) }
/// impl OwnStorage for Counter {
///     fn durable(&self) -> LogIndex { self.durable } // Loaded by `StateMachine::open`.
///     fn begin(&mut self) { self.at_begin = self.value; }
///     fn rollback(&mut self) { self.value = self.at_begin; }
///     fn persist(&mut self, applied: LogIndex) -> Result<(), ApplyError> {
///         replace_file_and_sync(applied, self.value) // One atomic write for the index and the data.
///             .map_err(|error| ApplyError::OwnStorage { doing: "persist", source: error.into() })?;
///         self.durable = applied;
///         Ok(())
///     }
/// }
/// ```
///
#[doc(inline)]
pub use polyraft_core::ports::own_storage::OwnStorage;
pub use polyraft_core::ports::state_machine::{
    ApplyContext, ApplyError, Response, Restore, State, StateError, StateMachine,
};
pub use polyraft_core::ports::{
    CertificateFacts, LinkCertificates, LinkStatus, LinkTraffic, PeerAddress, StorageError,
};
pub use polyraft_core::proposals::compression::{Codec, CompressionConfig};
pub use polyraft_core::proposals::priority::Priority;
pub use polyraft_core::proposals::propose_batcher::{BatcherStats, FlushReason};
pub use polyraft_core::status::{CopyStatus, GroupEvent, GroupStatus, Health, Role};
pub use polyraft_core::trace::TraceContext;
#[doc(hidden)]
pub use polyraft_core::{
    cluster::placement::is_plain_name, cluster::topic::KIND_BYTES_MAX, error::panic_text,
};
pub use polyraft_storage::OpenError;
pub use polyraft_storage::data_dir::identity::IdentityError as DataIdentityError;
pub use polyraft_storage::yielding::{yield_core, yield_core_at};
pub use polyraft_transport::{
    ConfigError as TransportConfigError, IdentityError, IdentityPart, NodeUri, NodeUriError,
    Refusal, StartError as TransportStartError,
};
#[doc(inline)]
pub use tls::certificates;
pub use topic_handle::{Rounds, TopicError, TopicHandle};

/// The examples of the documents compile too.
#[cfg(doctest)]
#[doc = include_str!("../../../README.md")]
#[doc = include_str!("../README.md")]
#[doc = include_str!("../docs/state-files.md")]
#[doc = include_str!("../docs/topics.md")]
#[doc = include_str!("../docs/upgrades.md")]
struct Readme;
