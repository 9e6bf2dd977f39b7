//! The cluster: its nodes, the members of its groups, and how both change.

pub mod bootstrap;
pub mod cluster_map;
pub mod cluster_version;
pub mod conf_change;
pub mod fence;
pub mod health;
pub mod node_support;
pub mod peer_data;
pub mod reconciler;
pub mod registry;
pub mod risk;
