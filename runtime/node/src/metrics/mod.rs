//! What a node measures: its calls, groups, process and cluster. `metric_catalogue` lists the series.

pub(crate) mod calls;
mod groups;
pub(crate) mod observer;
pub(crate) mod process;
mod replication;
pub(crate) mod surveyor;
