//! The cluster: its nodes, the members of its groups, and how both change.

pub mod ack;
pub mod balancer;
pub mod bootstrap;
pub mod clocks;
pub mod cluster_map;
pub mod cluster_version;
pub mod conf_change;
pub mod fence;
pub mod fitness;
pub mod health;
pub mod leader_reports;
pub mod leadership;
pub mod node_support;
pub mod peer_data;
pub mod placement;
pub mod planner;
pub mod reconciler;
pub mod registry;
pub mod risk;
pub mod skip;
pub mod topic;
