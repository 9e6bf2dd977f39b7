//! What the coordinators of transactions need of consumer groups.

use bytes::Bytes;
use polyraft::GroupHandle;
use prost::Message;

use super::commands::{Change, OpenTransaction, Page, Question};
use super::coordinator::Failure;
use super::coordinators::checked_partition_of;
use crate::cluster::Cluster;
use crate::participant::{End, PartitionId};
use crate::protocol::ErrorCode;

/// The partition of the internal topic that has a group's offsets. It creates that topic if need be.
pub async fn participant_of(cluster: &Cluster, group: &str) -> Result<PartitionId, ErrorCode> {
    let index = checked_partition_of(group)?;
    let topic =
        cluster.groups_topic().await.map_err(|_| ErrorCode::COORDINATOR_LOAD_IN_PROGRESS)?;
    Ok(PartitionId::new(topic.id().get(), index))
}

/// The command that ends a transaction in such a partition.
pub fn end_command(end: &End) -> Bytes {
    Change::End(*end).of("")
}

/// Those of one partition, as this node's replica has them.
pub async fn open_transactions(partition: &GroupHandle) -> Result<Vec<OpenTransaction>, Failure> {
    let (mut all, mut after) = (Vec::new(), None);
    loop {
        let page =
            Page::decode(partition.read_stale(Question::Transactions(()).of("", after)).await?)?;
        all.extend(page.transactions);
        after = page.last;
        if after.is_none() {
            return Ok(all);
        }
    }
}
