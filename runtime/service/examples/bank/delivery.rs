//! Delivery: the leader of each partition has the other partitions credit what is in its outbox.

use std::collections::BTreeMap;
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
        let delivered =
            Vec::from_iter(outbox.iter().map(|(number, _)| Command::Delivered(*number)));
        if delivered.is_empty() {
            tokio::time::sleep(POLL_INTERVAL).await;
            continue;
        }
        let mut credits = BTreeMap::<u32, Vec<Command>>::new();
        for (number, transfer) in outbox {
            let target = credits.entry(topic.index_for(&transfer.to)).or_default();
            target.push(Command::Credit { source, number, transfer });
        }
        for (index, credits) in credits {
            topic.partition(index)?.typed::<Accounts>().propose_atomic(&credits).await?;
        }
        own.propose_atomic(&delivered).await?;
    }
}
