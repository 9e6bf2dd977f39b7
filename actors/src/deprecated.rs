//! Deprecated: the earlier names of what was moved or renamed. Programs that use them go on working.

use std::sync::Arc;

use polyraft_core::status::CopyStatus;

use crate::cluster::bootstrap::Bootstrapper;
use crate::directory::{Directory, GroupCell};
use crate::link::link_events::LinkEvents;
use crate::messages::reconciler::ReconcilerMailbox;
use crate::messages::snapshot::SnapshotTransferMailbox;
use crate::node::node_parts::NodeParts;
use crate::runtime::address::Address;

/// Of `group`.
pub(crate) mod group {
    /// Now `apply::progress`.
    #[deprecated = "use `apply::progress`"]
    pub mod apply_progress {
        pub use crate::apply::progress::*;
    }

    /// Now `messages::group`.
    #[deprecated = "use `messages::group`"]
    pub mod messages {
        pub use crate::messages::group::*;
    }

    /// Now `proposals::proposal`.
    #[deprecated = "use `proposals::proposal`"]
    pub mod proposal {
        pub use crate::proposals::proposal::*;
    }

    /// Now `proposals::proposal_trace`.
    #[deprecated = "use `proposals::proposal_trace`"]
    pub mod proposal_trace {
        pub use crate::proposals::proposal_trace::*;
    }

    /// Now `proposals::remote_reply`.
    #[deprecated = "use `proposals::remote_reply`"]
    pub mod remote_reply {
        pub use crate::proposals::remote_reply::*;
    }

    /// Now `proposals::reply_slots`.
    #[deprecated = "use `proposals::reply_slots`"]
    pub mod reply_slots {
        pub use crate::proposals::reply_slots::*;
    }

    /// Now `proposals::reply_slots`.
    #[deprecated = "use `proposals::reply_slots`"]
    pub mod answer_sheet {
        pub use crate::proposals::reply_slots::*;
    }

    /// Now `apply::scheduler`.
    #[deprecated = "use `apply::scheduler`"]
    pub mod apply_desk {
        /// The scheduler of a group in the directory.
        pub type ApplyDesk = crate::apply::scheduler::ApplyScheduler<crate::directory::GroupCell>;

        /// The scheduler of a group in the directory.
        pub type ApplyScheduler =
            crate::apply::scheduler::ApplyScheduler<crate::directory::GroupCell>;
    }

    /// Now `apply::scheduler`.
    #[deprecated = "use `apply::scheduler`"]
    pub mod apply_scheduler {
        /// The scheduler of a group in the directory.
        pub type ApplyScheduler =
            crate::apply::scheduler::ApplyScheduler<crate::directory::GroupCell>;
    }

    /// Now `supervisor::rebuild`.
    #[deprecated = "use `supervisor::rebuild`"]
    pub mod group_life {
        pub use crate::supervisor::rebuild::RebuildError as LifeError;
    }

    /// It has no public item.
    #[deprecated = "it is empty"]
    pub mod held_answers {}
}

/// Of `link`.
pub(crate) mod link {
    /// Now `messages::link`.
    #[deprecated = "use `messages::link`"]
    pub mod messages {
        pub use crate::messages::link::*;
    }
}

/// Of `node`.
pub(crate) mod node {
    /// Now `directory::callers`.
    #[deprecated = "use `directory::callers`"]
    pub mod callers {
        pub use crate::directory::callers::*;
    }

    /// Now `control::checked_change`.
    #[deprecated = "use `control::checked_change`"]
    pub mod checked_change {
        pub use crate::control::checked_change::*;
    }

    /// Now `cluster::cluster_memory`.
    #[deprecated = "use `cluster::cluster_memory`"]
    pub mod cluster_memory {
        pub use crate::cluster::cluster_memory::*;
    }

    /// Now `directory::creation`.
    #[deprecated = "use `directory::creation`"]
    pub mod creation {
        pub use crate::directory::creation::*;
    }

    /// Now `supervisor::fault_collector`.
    #[deprecated = "use `supervisor::fault_collector`"]
    pub mod fault_collector {
        pub use crate::supervisor::fault_collector::*;
    }

    /// Now `disk::lent_log`.
    #[deprecated = "use `disk::lent_log`"]
    pub mod lent_log {
        pub use crate::disk::lent_log::*;
    }

    /// Now `disk::log_writer`.
    #[deprecated = "use `disk::log_writer`"]
    pub mod log_writer {
        pub use crate::disk::log_writer::*;
    }

    /// Now `disk::log_writer_progress`.
    #[deprecated = "use `disk::log_writer_progress`"]
    pub mod log_writer_progress {
        pub use crate::disk::log_writer_progress::*;
    }

    /// Now `cluster::lost_data`.
    #[deprecated = "use `cluster::lost_data`"]
    pub mod lost_data {
        pub use crate::cluster::lost_data::*;
    }

    /// Now `runtime::next_tick`.
    #[deprecated = "use `runtime::next_tick`"]
    pub mod next_tick {
        pub use crate::runtime::next_tick::*;
    }

    /// Now `control::readiness`.
    #[deprecated = "use `control::readiness`"]
    pub mod readiness {
        pub use crate::control::readiness::*;
    }

    /// Now `control::reconciler`.
    #[deprecated = "use `control::reconciler`"]
    pub mod reconciler {
        pub use crate::control::reconciler::*;
    }

    /// Now `cluster::registry_view`.
    #[deprecated = "use `cluster::registry_view`"]
    pub mod registry_view {
        pub use crate::cluster::registry_view::*;
    }

    /// Now `directory::route_table`.
    #[deprecated = "use `directory::route_table`"]
    pub mod route_table {
        pub use crate::directory::route_table::*;
    }

    /// Now `directory::router`.
    #[deprecated = "use `directory::router`"]
    pub mod router {
        pub use crate::directory::router::*;
    }

    /// Now `runtime::stall`.
    #[deprecated = "use `runtime::stall`"]
    pub mod stall {
        pub use crate::runtime::stall::*;
    }

    /// Now `disk::state_flusher`.
    #[deprecated = "use `disk::state_flusher`"]
    pub mod state_flusher {
        pub use crate::disk::state_flusher::*;
    }

    /// Now `messages::store_kind`.
    #[deprecated = "use `messages::store_kind`"]
    pub mod store_kind {
        pub use crate::messages::store_kind::*;
    }

    /// Now `control::survey`.
    #[deprecated = "use `control::survey`"]
    pub mod survey {
        pub use crate::control::survey::*;
    }

    /// Now `timer::tick`.
    #[deprecated = "use `timer::tick`"]
    pub mod tick {
        pub use crate::timer::tick::*;
    }

    /// Now `timer::watchdog`.
    #[deprecated = "use `timer::watchdog`"]
    pub mod watchdog {
        pub use crate::timer::watchdog::*;
    }

    /// Now `directory`.
    #[deprecated = "use `directory`"]
    pub mod directory {
        pub use crate::directory::{Directory, GroupAddrs, GroupCell};
    }

    /// Now `supervisor`.
    #[deprecated = "use `supervisor`"]
    pub mod supervisor {
        pub use crate::supervisor::{Supervisor, start_supervisor};
    }

    /// Now `directory::heartbeats`.
    #[deprecated = "use `directory::heartbeats`"]
    pub mod beats {
        pub use crate::directory::heartbeats::NodeHeartbeats as Beats;
    }

    /// Now `snapshot::transfer`.
    #[deprecated = "use `snapshot::transfer`"]
    pub mod copier {
        pub use crate::snapshot::transfer::SnapshotTransfer as Copier;
    }

    /// Now `cluster::bootstrap`.
    #[deprecated = "use `cluster::bootstrap`"]
    pub mod founder {
        pub use crate::cluster::bootstrap::Bootstrapper as Founder;
    }

    /// Now `control::registry_client`.
    #[deprecated = "use `control::registry_client`"]
    pub mod registry_client {
        pub use crate::cluster::registry_calls::RegistryCalls;
        pub use crate::control::registry_client::bootstrap_early as found_early;
        pub use crate::control::registry_client::*;
    }

    /// Now `messages`.
    #[deprecated = "use `messages`"]
    pub mod messages {
        pub use crate::messages::disk::{
            Append, AppendPersisted, Appends, CreateGroup, Flush, Flushed, OpenState, RemoveState,
            Restore,
        };
        pub use crate::messages::reconciler::ReconcilerMailbox as StewardMailbox;
        pub use crate::messages::reconciler::{Called, ReconcilerMailbox, RegistryArrived};
        pub use crate::messages::snapshot::{
            EndSnapshot as EndCopy, FetchSnapshot as TakeCopy, InstallSnapshot as InstallCopy,
            ReadChunk, ReadSnapshot as ReadCopy, ReceiveSnapshot as ReceiveCopy,
            SnapshotArrived as CopyArrived, SnapshotId as CopyId,
            SnapshotTransferMailbox as CopierMailbox,
        };
        pub use crate::messages::supervisor::{
            BootstrapDue as LookAtFounding, GroupFailed, GroupRefused, InstallGroup, RemoveGroup,
            ReplicaStale, StorageFailed, Supervise as LookAround,
        };
        pub use crate::messages::tick::{
            HeartbeatInterval, RegisterGroup, RegisterLink, TickGroup,
        };
    }

    /// Now `directory::router`.
    #[deprecated = "use `directory::router`"]
    pub mod any_group {
        pub use crate::directory::router::GroupRouter as AnyGroup;
        pub use crate::directory::router::*;
    }

    /// It has no public item.
    #[deprecated = "it is empty"]
    pub mod copy_desk {}

    /// Now `directory::route_table`.
    #[deprecated = "use `directory::route_table`"]
    pub mod elsewhere {
        pub use crate::directory::route_table::RouteTable as Elsewhere;
        pub use crate::directory::route_table::*;
    }

    /// Now `supervisor::fault_collector`.
    #[deprecated = "use `supervisor::fault_collector`"]
    pub mod fault_desk {
        pub use crate::supervisor::fault_collector::FaultCollector as FaultDesk;
        pub use crate::supervisor::fault_collector::*;
    }

    /// Now `control::reconciler`.
    #[deprecated = "use `control::reconciler`"]
    pub mod steward {
        pub use crate::control::reconciler::Reconciler as Steward;
        pub use crate::control::reconciler::*;
    }
}

/// Of `runtime`.
pub(crate) mod runtime {
    /// Now `supervisor::actor_target`.
    #[deprecated = "use `supervisor::actor_target`"]
    pub mod actor_target {
        pub use crate::supervisor::actor_target::*;
    }
}

/// Of `runtime::spawner`.
pub(crate) mod spawner {
    /// Now `ActorFuture`.
    #[deprecated = "use `ActorFuture`"]
    pub type Life = crate::runtime::spawner::ActorFuture;

    /// Now `WrapActor`.
    #[deprecated = "use `WrapActor`"]
    pub type WrapLife = crate::runtime::spawner::WrapActor;
}

pub use crate::node::node_parts::FaultCollectorMailbox as FaultDeskMailbox;

impl Directory {
    /// Now [`Self::reconciler`].
    #[deprecated = "use `reconciler`"]
    pub fn steward(&self) -> Option<Address<dyn ReconcilerMailbox>> {
        self.reconciler()
    }

    /// Now [`Self::snapshot_transfer`].
    #[deprecated = "use `snapshot_transfer`"]
    pub fn copier(&self) -> Option<Address<dyn SnapshotTransferMailbox>> {
        self.snapshot_transfer()
    }
}

impl GroupCell {
    /// Now [`Self::supports_snapshots`].
    #[deprecated = "use `supports_snapshots`"]
    pub fn is_copyable(&self) -> bool {
        self.supports_snapshots()
    }
}

impl LinkEvents {
    /// Now [`Self::with_bootstrapper`].
    #[deprecated = "use `with_bootstrapper`"]
    #[must_use]
    pub fn with_founder(self, founder: Option<Arc<Bootstrapper>>) -> Self {
        self.with_bootstrapper(founder)
    }
}

impl NodeParts {
    /// Now [`Self::incoming_snapshots`].
    #[deprecated = "use `incoming_snapshots`"]
    pub fn copies(&self) -> Vec<CopyStatus> {
        self.incoming_snapshots()
    }
}
