//! Goal: an embedder reads large data in slices, keeps long keys, and gets disk space back.
//! Method: a real node whose machine stores and deletes what it is told, and lists two keys at a time.

use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use polyraft::limits::STATE_KEY_BYTES_MAX;
use polyraft::{
    ApplyContext, ApplyError, GroupHandle, GroupSpec, NodeId, ReadError, Response, Slice, State,
    StateMachine,
};
use polyraft_tests::harness::cluster::{Cluster, DEADLINE, Shape, wait_until};

/// A command is a key. It is stored with 1 MiB, or deleted if it is there.
struct Toggles;

impl StateMachine for Toggles {
    fn apply(
        &mut self,
        state: &mut dyn State,
        _: &ApplyContext,
        key: &[u8],
    ) -> Result<Response, ApplyError> {
        match state.get(key)? {
            Some(_) => state.delete(key)?,
            None => state.put(key, vec![7; 1 << 20].into())?,
        }
        Ok(Response::Accepted(Bytes::new()))
    }

    /// The first bytes of the two keys behind `after`.
    fn query(&self, state: &dyn State, after: &[u8]) -> Result<Bytes, ApplyError> {
        if after == b"no slice" {
            return Ok("plain".into());
        }
        let (mut firsts, mut next) = (Vec::new(), None);
        state.scan_keys(Bound::Excluded(after), Bound::Unbounded, false, &mut |key, _| {
            firsts.push(key[0]);
            next = (firsts.len() == 2).then(|| Bytes::copy_from_slice(key));
            next.is_none()
        })?;
        Ok(Slice::new(firsts, next).encode())
    }
}

async fn start() -> (Cluster, GroupHandle) {
    let machine = |_: NodeId, _: &GroupSpec| -> Box<dyn StateMachine> { Box::new(Toggles) };
    let mut cluster = Cluster::prepare(Shape::new(1, 1), Arc::new(machine)).await;
    cluster.start_all().await;
    let group = cluster.leading(1).await.with_deadline(DEADLINE);
    (cluster, group)
}

async fn toggle(group: &GroupHandle, key: &[u8]) -> Response {
    group.propose(key.to_vec()).await.expect("a healthy node").response
}

/// Returns once the state's file has all that was applied.
async fn flushed(group: &GroupHandle) {
    let applied = group.propose(vec![0]).await.expect("a rejection is an outcome").index;
    wait_until(DEADLINE, "a flush", || group.durable() >= Some(applied)).await;
}

async fn listed(group: &GroupHandle) -> Vec<u8> {
    let (mut slices, mut all) = (group.read_slices(""), Vec::new());
    while let Some(part) = slices.next().await.expect("a healthy node") {
        all.extend(part);
    }
    all
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn commands_are_applied_between_the_slices_of_a_read() {
    let (_cluster, group) = start().await;
    for key in [b"a", b"b", b"d"] {
        toggle(&group, key).await;
    }
    let mut slices = group.read_slices("");
    assert_eq!(slices.next().await, Ok(Some("ab".into())));
    toggle(&group, b"c").await;
    assert_eq!(slices.next().await, Ok(Some("cd".into())));
    assert_eq!(slices.next().await, Ok(Some("".into())));
    assert_eq!(slices.next().await, Ok(None));
    let plain = group.read_slices("no slice").next().await;
    assert!(matches!(plain, Err(ReadError::Query { .. })), "{plain:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn long_keys_and_a_defragmented_file_outlast_a_restart() {
    let (mut cluster, group) = start().await;
    let long = [b'z'; STATE_KEY_BYTES_MAX + 1];
    assert!(!toggle(&group, &long).await.is_accepted());
    assert!(toggle(&group, &long[1..]).await.is_accepted());
    let file = cluster.data_dir(1).join("state/data.mdb");
    let mebibytes = || std::fs::metadata(&file).expect("it is there").len() >> 20;
    for _put_then_delete in 0..2 {
        for key in 1..=40 {
            toggle(&group, &[key]).await;
        }
        flushed(&group).await;
        assert!(mebibytes() >= 40);
    }
    cluster.node(1).defragment().await.expect("there is room");
    assert!(mebibytes() < 16, "{} MiB are left", mebibytes());
    toggle(&group, b"a").await;
    cluster.stop(1).await;
    cluster.start_node(1).await;
    assert_eq!(listed(&cluster.leading(1).await).await, b"az");
}
