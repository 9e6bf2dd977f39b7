//! Delivery: the leader of each partition has the other partitions credit what is in its outbox.

use std::collections::BTreeMap;
use std::time::Duration;

use polyraft::{LeaderGuard, Rounds, TopicHandle};
use polyraft_service::BoxError;

use crate::accounts::{Accounts, Command, Query};

const ROUNDS: Rounds = Rounds::every(Duration::from_millis(50));

/// Runs until the node stops.
pub async fn run(topic: &TopicHandle) {
    topic.lead_in_rounds(ROUNDS, |leader, index| deliver(topic, leader, index)).await;
}

/// One round. After an error it is repeated.
async fn deliver(topic: &TopicHandle, leader: LeaderGuard, source: u32) -> Result<(), BoxError> {
    let own = leader.group().typed::<Accounts>();
    let outbox = own.read_stale(&Query::Outbox).await?.outbox;
    let delivered = Vec::from_iter(outbox.iter().map(|(number, _)| Command::Delivered(*number)));
    if delivered.is_empty() {
        return Ok(());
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
    Ok(())
}
