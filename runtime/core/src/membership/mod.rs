//! Who belongs to a group and to the cluster.

pub mod cluster_map;
pub mod cluster_version;
pub mod conf_change;
pub mod fence;
pub mod founding;
pub mod health;
pub mod node_support;
pub mod peer_data;
pub mod reconciler;
pub mod registry;
pub mod risk;

#[doc(hidden)]
pub use crate::deprecated::membership::*;
