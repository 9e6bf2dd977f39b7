//! A control plane's catalogue: tables are topics, with their schemas as metadata. Epochs decide
//! between two writers, and a watch keeps a cache current.
//!
//! ```text
//! create, alter at EPOCH, delete ─→ registry ─every revision→ watchers on any node
//!
//! cargo run -p polyraft --example metadata_control_plane
//! ```

#[allow(dead_code, reason = "this example proposes to no group")]
use std::error::Error;

use polyraft::{
    ApplyContext, ApplyError, Bytes, LocalCluster, MetadataError, MetadataEvent, Registry,
    Response, State, StateMachine, TopicSpec,
};

/// Stands in for a table's partition. The example `partitioned_log` has one with data.
struct Empty;

impl StateMachine for Empty {
    fn apply(
        &mut self,
        _: &mut dyn State,
        _: &ApplyContext,
        _: &[u8],
    ) -> Result<Response, ApplyError> {
        Ok(Response::Accepted(Bytes::new()))
    }

    fn query(&self, _: &dyn State, _: &[u8]) -> Result<Bytes, ApplyError> {
        Ok(Bytes::new())
    }
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let cluster = LocalCluster::start(3, || Empty).await?;
    let [one, two, three] = [1, 2, 3].map(|id| cluster.node(id));
    let mut cache = Registry::clone(&*three.read_metadata().await?);
    let mut watch = three.watch_metadata(cache.revision());

    // Both tables are created, or neither.
    let table = |name| TopicSpec::new(name, "table").partitions(2).metadata("id");
    let tables = one.create_topics(["orders", "users"].map(table)).await?;
    let (orders, users) = (&tables[0], &tables[1]);

    // Two writers have read the same epoch. The second is refused, reads again, and succeeds.
    let mut config = orders.config().clone();
    config.metadata = "id, price".into();
    one.alter_topic(orders.id(), orders.epoch(), config).await?;
    let late = two.add_partitions(orders.id(), orders.epoch(), 2..4).await;
    assert!(matches!(late, Err(MetadataError::StaleEpoch { .. })), "{late:?}");
    let epoch = two.read_metadata().await?.topic("orders").ok_or("no such table")?.epoch();
    let orders = two.add_partitions(orders.id(), epoch, 2..4).await?;
    two.delete_topic(users.id(), users.epoch()).await?;

    // The watcher gets every revision in order, or the whole catalogue if it is too far behind.
    let newest = two.read_metadata().await?.revision();
    while cache.revision() < newest {
        match watch.next().await? {
            MetadataEvent::Changed(change) => assert!(cache.update(&change)),
            MetadataEvent::Reset(catalogue) => cache = Registry::clone(&catalogue),
            _ => {}
        }
        let epochs: Vec<_> = cache.topics().map(|table| (table.name(), table.epoch())).collect();
        println!("revision {}: tables and their epochs are {epochs:?}", cache.revision());
    }
    assert_eq!(cache.topics().collect::<Vec<_>>(), [&orders]);
    cluster.stop().await;
    Ok(())
}
