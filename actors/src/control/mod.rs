//! The control plane: the registry's client, the reconciler, and checks of the cluster's health.

mod caller_check;
pub mod checked_change;
pub mod readiness;
pub mod reconciler;
pub mod registry_client;
pub mod survey;
