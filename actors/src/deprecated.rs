//! Deprecated: the earlier names of what was moved or renamed. Programs that use them go on working.

use crate::node::directory::Directory;
use crate::node::messages::ReconcilerMailbox;
use crate::runtime::address::Address;

/// Of `group`.
pub(crate) mod group {
    /// Now `group::reply_slots`.
    #[deprecated = "use `group::reply_slots`"]
    pub mod answer_sheet {
        pub use crate::group::reply_slots::*;
    }

    /// Now `group::apply_scheduler`.
    #[deprecated = "use `group::apply_scheduler`"]
    pub mod apply_desk {
        pub use crate::group::apply_scheduler::ApplyScheduler as ApplyDesk;
        pub use crate::group::apply_scheduler::*;
    }
}

/// Of `node`.
pub(crate) mod node {
    /// Now `node::router`.
    #[deprecated = "use `node::router`"]
    pub mod any_group {
        pub use crate::node::router::GroupRouter as AnyGroup;
        pub use crate::node::router::*;
    }

    /// Now `node::copy_sessions`. It has no public item.
    #[deprecated = "it is empty"]
    pub mod copy_desk {}

    /// Now `node::route_table`.
    #[deprecated = "use `node::route_table`"]
    pub mod elsewhere {
        pub use crate::node::route_table::RouteTable as Elsewhere;
        pub use crate::node::route_table::*;
    }

    /// Now `node::fault_collector`.
    #[deprecated = "use `node::fault_collector`"]
    pub mod fault_desk {
        pub use crate::node::fault_collector::FaultCollector as FaultDesk;
        pub use crate::node::fault_collector::*;
    }

    /// Now `node::reconciler`.
    #[deprecated = "use `node::reconciler`"]
    pub mod steward {
        pub use crate::node::reconciler::Reconciler as Steward;
        pub use crate::node::reconciler::*;
    }
}

pub use crate::node::messages::ReconcilerMailbox as StewardMailbox;
pub use crate::node::node_parts::FaultCollectorMailbox as FaultDeskMailbox;

impl Directory {
    /// Now [`Self::reconciler`].
    #[deprecated = "use `reconciler`"]
    pub fn steward(&self) -> Option<Address<dyn ReconcilerMailbox>> {
        self.reconciler()
    }
}
