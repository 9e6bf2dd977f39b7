//! Delivery: the leader of each partition has the other partitions credit what is in its outbox.

use std::time::Duration;

use polyraft::{LeaderGuard, TopicHandle};
use polyraft_service::BoxError;

use crate::accounts::{Accounts, Command, Query};

/// Between two reads of an empty outbox.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Runs until the node stops.
pub async fn run(topic: &TopicHandle) {
    topic.lead(|leader, index| deliver(topic, leader, index)).await;
}

/// After an error it is called again.
async fn deliver(topic: &TopicHandle, leader: LeaderGuard, source: u32) -> Result<(), BoxError> {
    let own = leader.group().typed::<Accounts>();
    loop {
        let outbox = own.read_stale(&Query::Outbox).await?.outbox;
        if outbox.is_empty() {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        for (number, transfer) in outbox {
            let target = topic.partition_for(&transfer.to)?.typed::<Accounts>();
            target.propose(&Command::Credit { source, number, transfer }).await?;
            own.propose(&Command::Delivered(number)).await?;
        }
    }
}
