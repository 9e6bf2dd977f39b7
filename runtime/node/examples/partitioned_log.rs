//! A partitioned log: a topic whose partitions the cluster places, with acknowledgement modes.
//!
//! ```text
//! producer ─key→ partition ─append→ offset        consumer ─from OFFSET→ records
//!
//! cargo run -p polyraft --example partitioned_log
//! ```

use std::error::Error;
use std::ops::Bound;

use polyraft::{
    Ack, ApplyContext, ApplyError, Bytes, LocalCluster, ProposeError, Response, State,
    StateMachine, TopicSpec,
};

/// A command is a record and answers its offset. A query is an offset, in decimal: it answers the
/// records from there on, a line each. The next offset is kept in memory and found again in `open`.
#[derive(Default)]
struct Partition {
    next: u64,
}

impl StateMachine for Partition {
    fn open(&mut self, state: &dyn State) -> Result<(), ApplyError> {
        self.next = 0;
        state.scan(Bound::Included(b"r"), Bound::Unbounded, true, &mut |key, _| {
            self.next = key.last_chunk().map_or(0, |offset| u64::from_be_bytes(*offset) + 1);
            false
        })?;
        Ok(())
    }

    fn apply(
        &mut self,
        state: &mut dyn State,
        _: &ApplyContext,
        record: &[u8],
    ) -> Result<Response, ApplyError> {
        if record.contains(&b'\n') {
            return Ok(Response::Rejected("a record is one line".into()));
        }
        state.put(&row(self.next), Bytes::copy_from_slice(record))?;
        self.next += 1;
        Ok(Response::Accepted((self.next - 1).to_string().into()))
    }

    fn query(&self, state: &dyn State, from: &[u8]) -> Result<Bytes, ApplyError> {
        let from = std::str::from_utf8(from).ok().and_then(|from| from.parse().ok());
        let from = from.ok_or_else(|| ApplyError::Decode { what: "no offset".to_owned() })?;
        let mut records = Vec::new();
        state.scan(Bound::Included(&row(from)), Bound::Unbounded, false, &mut |_, record| {
            records.extend_from_slice(record);
            records.push(b'\n');
            true
        })?;
        Ok(records.into())
    }
}

fn row(offset: u64) -> Vec<u8> {
    [b"r", &offset.to_be_bytes()[..]].concat()
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let mut cluster = LocalCluster::start(3, Partition::default).await?;
    let spec = TopicSpec::new("events", "log").partitions(3).voters(3).min_in_sync(2);
    let topic = cluster.node(1).create_topic(spec).await?;

    // A producer on any node: the key picks the partition, and the answer is the record's offset.
    for key in 0..9 {
        let partition = cluster.node(1).partition(&topic, key % 3).ok_or("no such partition")?;
        let applied = partition.with_ack(Ack::AllInSync).propose(format!("record {key}")).await?;
        assert_eq!(applied.response.body(), &(key / 3).to_string());
    }

    // A node stops, and leaves the replicas in sync.
    cluster.node(3).stop().await;
    let partition = cluster.node(1).partition(&topic, 0).ok_or("no such partition")?;
    let mut led = partition.leadership();
    while led
        .as_ref()
        .is_none_or(|led| led.is_in_sync(polyraft::NodeId::new(3)) || led.in_sync().count() < 2)
    {
        led = partition.leadership_changed(led.as_deref()).await;
    }
    println!("partition 0 without node 3: {led:?}");

    // Two replicas meet the topic's minimum. A record that needs three gets into no log.
    let refused = partition.with_min_in_sync(3).propose("needs three").await;
    assert!(matches!(refused, Err(ProposeError::NotEnoughReplicas { .. })), "{refused:?}");
    partition.with_ack(Ack::AllInSync).propose("needs two").await?;

    // The node returns. A consumer there goes on from its offset, and misses nothing.
    cluster.restart(3).await?;
    cluster.node(3).read_metadata().await?;
    let partition = cluster.node(3).partition(&topic, 0).ok_or("no such partition")?;
    let records = partition.read("2").await?;
    println!("node 3 reads from offset 2: {records:?}");
    assert_eq!(records, "record 6\nneeds two\n");
    cluster.stop().await;
    Ok(())
}
