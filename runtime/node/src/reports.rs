//! Reports: a program describes its node to the others, over the links of the cluster. The runtime passes the bytes unread.
//!
//! For the console of `polyraft-service`; no part of the stable API.

use bytes::Bytes;
pub use polyraft_actors::control::maintenance::reports::{REPORT_BYTES_MAX, ReportRequest};
use polyraft_actors::control::maintenance::{self, reports};
use polyraft_core::maintenance::proto::call::Kind;
use tokio::sync::mpsc;

use crate::metrics::process::ProcessMetrics;
use crate::{GroupId, MaintenanceError, Node, NodeId, space};

/// The requests for the report of `node`. An earlier receiver gets no more.
pub fn requests(node: &Node) -> mpsc::Receiver<ReportRequest> {
    reports::requests(node.parts())
}

/// The report of the node `of`, which may be this one. Takes 22 s at most. Dropping the future is safe.
///
/// # Errors
/// That node does not answer, is out of service, or makes no reports.
pub async fn ask(node: &Node, of: NodeId) -> Result<Bytes, MaintenanceError> {
    Ok(maintenance::call(node.parts(), of, Kind::Report(true)).await?.part)
}

/// The [size](crate::StateMachine::state_bytes) of a replica here, as of its last flush.
pub fn state_bytes(node: &Node, group: GroupId) -> Option<u64> {
    node.parts().directory.group(group)?.state_bytes()
}

/// The size of the data directory's file system, and its free bytes. Blocks.
pub fn disk_and_free_bytes(node: &Node) -> Option<(u64, u64)> {
    space::disk_and_free_bytes(node.config().data_dir())
}

/// This process's resident memory in bytes, where the kernel tells it. Blocks.
pub fn resident_bytes() -> Option<u64> {
    Some(ProcessMetrics::read()?.resident_bytes)
}
