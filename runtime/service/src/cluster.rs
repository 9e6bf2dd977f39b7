//! The cluster as operators see and change it: reports, requests for changes, and the wording of refusals.

pub mod balance_view;
pub mod change_refusal;
pub mod change_request;
pub mod cluster_report;
pub mod cluster_view;
pub mod group_state;
pub mod keyspace_name;
pub mod maintenance;
pub mod peer_address;
pub mod topic_request;
pub mod topic_view;
pub mod wording;
