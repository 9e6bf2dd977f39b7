//! Traffic of Kafka's clients on two partitions: producers and the member of a consumer group, well-behaved or not.
//!
//! Each runs against every node, and only the leader and the coordinator serve them. So nothing is routed, and every node has
//! requests to count. Promise: it goes on whatever fails, until it is dropped.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering::Relaxed};
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::kafka_client::{Client, Member, RECORDS, batch};

const TOPIC: &str = "traffic";
/// Retention always has something to do.
const SETTINGS: [(&str, &str); 2] = [("segment.ms", "2000"), ("retention.ms", "5000")];
const TABLE: &str = "table";
const TABLE_SETTINGS: [(&str, &str); 2] = [("segment.ms", "2000"), ("cleanup.policy", "compact")];
const PAUSE: Duration = Duration::from_millis(200);
/// Before a client connects again.
const RETRY_PAUSE: Duration = Duration::from_millis(500);

/// What a client does.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Habit {
    /// Creates the topic, produces, and fetches what it has produced.
    Producer,
    /// Creates a compacted topic, and writes one key again and again.
    Updater,
    /// Commits what the producer of the same traffic has written.
    Consumer,
    /// Produces batches with a wrong checksum.
    Corrupt,
    /// Stays in its group, and commits no progress.
    Lagging,
    /// Joins its group over and over, and ends no rebalance.
    Rejoining,
    /// Leaves one transaction open.
    Undecided,
}

/// Running clients; they end when this is dropped.
pub struct KafkaTraffic {
    _clients: JoinSet<()>,
}

impl KafkaTraffic {
    /// Starts one client of each habit for each broker.
    pub fn start(brokers: &[SocketAddr], habits: &[Habit]) -> Self {
        let (mut clients, end) = (JoinSet::new(), Arc::new(AtomicI64::new(0)));
        for &broker in brokers {
            for &habit in habits {
                let end = end.clone();
                clients.spawn(async move {
                    while habit.run(broker, &end).await.is_err() {
                        sleep(RETRY_PAUSE).await;
                    }
                });
            }
        }
        Self { _clients: clients }
    }
}

impl Habit {
    /// Returns at the first error. `end` is the partition's, as far as it is known.
    async fn run(self, broker: SocketAddr, end: &AtomicI64) -> io::Result<()> {
        let (mut client, group) = (Client::connect(broker).await?, format!("{self:?}"));
        let mut member = Member::of(&group);
        client.look_up(&group).await?;
        if self == Self::Producer && end.load(Relaxed) == 0 {
            client.create_topic(TOPIC, &SETTINGS).await?;
        }
        if self == Self::Updater {
            client.create_topic(TABLE, &TABLE_SETTINGS).await?;
        }
        if matches!(self, Self::Consumer | Self::Lagging) {
            client.join(&mut member, TOPIC).await?;
            client.sync(&member).await?;
        }
        loop {
            match self {
                Self::Producer => {
                    let offset = client.produce(TOPIC, &batch()).await?;
                    end.store(offset + i64::from(RECORDS), Relaxed);
                    client.fetch(TOPIC, offset).await?;
                }
                Self::Updater => drop(client.produce(TABLE, &batch()).await?),
                Self::Consumer => client.commit(&member, TOPIC, end.load(Relaxed)).await?,
                Self::Lagging => client.commit(&member, TOPIC, 0).await?,
                Self::Rejoining => client.join(&mut member, TOPIC).await?,
                Self::Undecided => {
                    // One of these ids has its coordinator here.
                    for id in 0..64 {
                        if client.begin_transaction(&format!("{broker}-{id}"), TOPIC).await.is_ok()
                        {
                            return Ok(());
                        }
                    }
                }
                Self::Corrupt => {
                    let mut batch = batch();
                    *batch.last_mut().expect("it has records") ^= 1;
                    client.produce(TOPIC, &batch).await?;
                }
            }
            sleep(PAUSE).await;
        }
    }
}
