//! Deprecated: the earlier names of what was moved or renamed. Programs that use them go on working.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::cluster::bootstrap::Bootstrap;
use crate::cluster::node_support::{LiveNodes, NodeHeartbeat, NodeSupport};
use crate::ids::{GroupId, NodeId};
use crate::raft::replica::{Replica, WakeFilter};
use crate::time::Moment;

/// Of `apply`.
pub(crate) mod apply {
    /// Now `apply::executor`.
    #[deprecated = "use `apply::executor`"]
    pub mod apply_bench {
        pub use crate::apply::executor::Executor as ApplyBench;
        pub use crate::apply::executor::*;
    }

    /// Now `ports::own_storage`.
    #[deprecated = "use `ports::own_storage`"]
    pub mod own_storage {
        pub use crate::ports::own_storage::*;
    }
}

/// Of the crate's root.
pub(crate) mod root {
    /// Now `snapshot`.
    #[deprecated = "use `snapshot`"]
    pub mod copy {
        pub use crate::ports::Cut;
        pub use crate::snapshot::*;

        /// Now in `ports`.
        pub mod chunk {
            pub use crate::ports::{Chunk, KeyRange};
        }

        /// Now `snapshot::sender`.
        #[deprecated = "use `snapshot::sender`"]
        pub mod donor {
            pub use crate::snapshot::sender::SnapshotSender as Donor;
            pub use crate::snapshot::sender::*;
        }
    }

    /// Now `cluster`.
    #[deprecated = "use `cluster`"]
    pub mod membership {
        pub use crate::cluster::*;

        /// Now `cluster::bootstrap`.
        #[deprecated = "use `cluster::bootstrap`"]
        pub mod founding {
            pub use crate::cluster::bootstrap::Bootstrap as Founding;
            pub use crate::cluster::bootstrap::BootstrapNodes as Founders;
            pub use crate::cluster::bootstrap::BootstrapRecord as FoundingRecord;
            pub use crate::cluster::bootstrap::BootstrapStatus as FoundingStatus;
            pub use crate::cluster::bootstrap::BootstrapStore as FoundingStore;
            pub use crate::cluster::bootstrap::DesiredGroup as GroupWish;
            pub use crate::cluster::bootstrap::*;
            pub use crate::ports::Contact;
        }

        /// Now `cluster::node_support`.
        #[deprecated = "use `cluster::node_support`"]
        pub mod node_support {
            pub use crate::cluster::node_support::LiveNodes as NearNodes;
            pub use crate::cluster::node_support::NodeHeartbeat as Beat;
            pub use crate::cluster::node_support::NodeIncarnation as Life;
            pub use crate::cluster::node_support::*;
        }

        /// Now `cluster::peer_data`.
        #[deprecated = "use `cluster::peer_data`"]
        pub mod peer_data {
            pub use crate::cluster::peer_data::*;
            pub use crate::ports::Caller;
        }

        /// Now `cluster::reconciler`.
        #[deprecated = "use `cluster::reconciler`"]
        pub mod reconciler {
            pub use crate::cluster::reconciler::bootstrapped_apart as founded_apart;
            pub use crate::cluster::reconciler::has_pending_change as has_open_wish;
            pub use crate::cluster::reconciler::*;
        }

        /// Now `cluster::reconciler`.
        #[deprecated = "use `cluster::reconciler`"]
        pub mod steward {
            pub use crate::cluster::reconciler::bootstrapped_apart as founded_apart;
            pub use crate::cluster::reconciler::has_pending_change as has_open_wish;
            pub use crate::cluster::reconciler::*;
        }
    }

    /// Now `ports::state_machine`.
    #[deprecated = "use `ports::state_machine`"]
    pub mod state_machine {
        pub use crate::ports::state_machine::*;
    }
}

/// Of `ports`.
pub(crate) mod ports {
    /// Now `StateSnapshots`. An alias of a trait cannot warn.
    pub use crate::ports::StateSnapshots as StateCopies;
}

/// Of `raft::replica`.
pub(crate) mod replica {
    /// Now `WakeFilter`.
    #[deprecated = "use `WakeFilter`"]
    pub type Patience = crate::raft::replica::WakeFilter;
}

/// Of `wire`.
pub(crate) mod wire {
    /// Now `wire::heartbeat_wire`.
    #[deprecated = "use `wire::heartbeat_wire`"]
    pub mod beat_wire {
        pub use crate::wire::heartbeat_wire::HeartbeatFrame as BeatFrame;
        pub use crate::wire::heartbeat_wire::is_heartbeat_frame as is_beat_frame;
        pub use crate::wire::heartbeat_wire::*;
    }

    /// Now `wire::snapshot_wire`.
    #[deprecated = "use `wire::snapshot_wire`"]
    pub mod copy_wire {
        pub use crate::wire::snapshot_wire::SnapshotBody as CopyBody;
        pub use crate::wire::snapshot_wire::SnapshotFrame as CopyFrame;
        pub use crate::wire::snapshot_wire::is_snapshot_frame as is_copy_frame;
        pub use crate::wire::snapshot_wire::*;
    }

    /// Now `wire::bootstrap_wire`.
    #[deprecated = "use `wire::bootstrap_wire`"]
    pub mod founding_wire {
        pub use crate::wire::bootstrap_wire::is_bootstrap_frame as is_founding_frame;
        pub use crate::wire::bootstrap_wire::*;
    }
}

impl Bootstrap {
    /// Now [`Self::desire_group`].
    #[deprecated = "use `desire_group`"]
    pub fn wish(&mut self, group: GroupId, nodes: BTreeSet<NodeId>) {
        self.desire_group(group, nodes);
    }
}

impl NodeSupport {
    /// Now [`Self::heartbeat`].
    #[deprecated = "use `heartbeat`"]
    pub fn beat(&mut self, peer: NodeId, now: Moment, asks: bool) -> NodeHeartbeat {
        self.heartbeat(peer, now, asks)
    }

    /// Now [`Self::on_heartbeat`].
    #[deprecated = "use `on_heartbeat`"]
    pub fn on_beat(&mut self, peer: NodeId, heartbeat: &NodeHeartbeat, now: Moment) {
        self.on_heartbeat(peer, heartbeat, now);
    }

    /// Now [`Self::live_nodes`].
    #[deprecated = "use `live_nodes`"]
    pub fn near(&mut self, now: Moment) -> LiveNodes {
        self.live_nodes(now)
    }
}

impl<W, R> Replica<W, R> {
    /// Now [`Self::wake_filter`].
    #[deprecated = "use `wake_filter`"]
    pub fn patience(&self) -> WakeFilter {
        self.wake_filter()
    }

    /// Now [`Self::is_quiesced`].
    #[deprecated = "use `is_quiesced`"]
    pub fn rests(&self) -> bool {
        self.is_quiesced()
    }

    /// Now [`Self::set_live_nodes`].
    #[deprecated = "use `set_live_nodes`"]
    pub fn set_near(&mut self, live: &Arc<LiveNodes>) {
        self.set_live_nodes(live);
    }
}
