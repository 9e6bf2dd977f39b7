//! A replicated map on three nodes: put on one, read on another, stop the leader, go on, start it again.
//!
//! ```text
//! cargo run -p polyraft --example kv
//! ```

use std::error::Error;

use polyraft::{ApplyContext, ApplyError, Bytes, LocalCluster, Response, State, StateMachine};

/// A command is `key=value` and answers the value before it; a query is a key.
struct KeyValue;

impl StateMachine for KeyValue {
    fn apply(
        &mut self,
        state: &mut dyn State,
        _: &ApplyContext,
        command: &[u8],
    ) -> Result<Response, ApplyError> {
        let Some(at) = command.iter().position(|byte| *byte == b'=') else {
            return Ok(Response::Rejected("a command is key=value".into()));
        };
        let (key, value) = (&command[..at], Bytes::copy_from_slice(&command[at + 1..]));
        let before = state.get(key)?.unwrap_or_default();
        state.put(key, value)?;
        Ok(Response::Accepted(before))
    }

    fn query(&self, state: &dyn State, key: &[u8]) -> Result<Bytes, ApplyError> {
        Ok(state.get(key)?.unwrap_or_default())
    }
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let mut cluster = LocalCluster::start(3, || KeyValue).await?;
    let kv = cluster.node(1).ensure_group("kv").await?;

    let applied = kv.propose("colour=blue").await?;
    println!("put on node 1: committed at index {}, term {}", applied.index, applied.term);
    let read = cluster.node(3).ensure_group("kv").await?.read("colour").await?;
    println!("read on node 3: {read:?}");
    assert_eq!(read, "blue");
    let refused = kv.propose("colour").await?;
    println!("a command without a value: {:?}", refused.response);
    assert!(!refused.response.is_accepted());

    let leader = kv.status().leader.ok_or("it has just committed")?.get();
    cluster.node(leader).stop().await;
    println!("stopped node {leader}, the leader");
    let left = (1..=3).filter(|node| *node != leader);
    for (node, (before, after)) in left.zip([("blue", "green"), ("green", "red")]) {
        let applied =
            cluster.node(node).ensure_group("kv").await?.propose(format!("colour={after}")).await?;
        println!("put on node {node}: it was {:?}", applied.response.body());
        assert_eq!(applied.response.body(), before);
    }

    cluster.restart(leader).await?;
    let read = cluster.node(leader).ensure_group("kv").await?.read("colour").await?;
    println!("read on node {leader}, which missed both: {read:?}");
    assert_eq!(read, "red");
    cluster.stop().await;
    Ok(())
}
