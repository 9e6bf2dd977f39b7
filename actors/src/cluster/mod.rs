//! What a node knows of its cluster, and how it gets its first groups. No actor is here: all of it outlives them.

pub mod bootstrap;
pub mod cluster_memory;
pub(crate) mod handle;
pub mod lost_data;
pub mod registry_calls;
pub mod registry_pool;
pub mod registry_view;
pub mod store_damage;
