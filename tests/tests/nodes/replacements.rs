//! Goal: all replicas become copies of the chosen one, whichever leads, and also if that one was outvoted.
//! Method: three real nodes, whose machines write a mark that depends on the node.

use std::time::Duration;

use bytes::Bytes;
use polyraft::{
    ApplyContext, ApplyError, GroupHandle, Health, LocalCluster, NodeId, Response, State,
    StateMachine,
};
use polyraft_core::cluster::cluster_version::WITH_DIGESTS;
use polyraft_tests::harness::cluster::wait_until;
use tokio::time::{sleep, timeout};

const DEADLINE: Duration = Duration::from_secs(60);

/// Appends each command to its one row; for the command `mark`, its own mark.
struct Marked(&'static str);

impl StateMachine for Marked {
    fn apply(
        &mut self,
        state: &mut dyn State,
        _: &ApplyContext,
        command: &[u8],
    ) -> Result<Response, ApplyError> {
        let added = if command == b"mark" { self.0.as_bytes() } else { command };
        let text = Bytes::from([&self.query(state, b"")?[..], added].concat());
        state.put(b"text", text.clone())?;
        Ok(Response::Accepted(text))
    }

    fn query(&self, state: &dyn State, _: &[u8]) -> Result<Bytes, ApplyError> {
        Ok(state.get(b"text")?.unwrap_or_default())
    }
}

/// A cluster whose group `jobs` has these marks on its nodes, and node 1's handle of it.
async fn start(marks: [&'static str; 3]) -> (LocalCluster, GroupHandle) {
    let cluster = LocalCluster::start_with(3, move |config, _| {
        Box::new(Marked(marks[config.node_id().get() as usize - 1]))
    });
    let cluster = cluster.await.expect("free ports");
    let node = cluster.node(1);
    let jobs = node.ensure_group("jobs").await.expect("a healthy cluster").with_deadline(DEADLINE);
    wait_until(DEADLINE, "the cluster version", || node.cluster_version() >= WITH_DIGESTS).await;
    all_have(&cluster, [""; 3]).await;
    jobs.propose("mark").await.expect("a healthy cluster");
    all_have(&cluster, marks).await;
    (cluster, jobs)
}

/// Waits until each node's own replica is one of three voters, and has its text.
async fn all_have(cluster: &LocalCluster, texts: [&str; 3]) {
    for (node, text) in cluster.nodes().iter().zip(texts) {
        let has_it = async {
            loop {
                if let Some(jobs) = node.group("jobs")
                    && jobs.status().configuration.voters.len() == 3
                    && jobs.status().health == Health::Healthy
                    && jobs.read_stale("").await.is_ok_and(|read| read == text)
                {
                    return;
                }
                sleep(Duration::from_millis(20)).await;
            }
        };
        assert!(timeout(DEADLINE, has_it).await.is_ok(), "node {} lacks {text:?}", node.id());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_is_the_source_where_no_majority_agrees() {
    let (cluster, jobs) = start(["a", "b", "c"]).await;
    let leads = jobs.status().leader == Some(NodeId::new(2));
    let (source, text) = if leads { (3, "c+") } else { (2, "b+") };
    jobs.propose("+").await.unwrap();
    let replaced = cluster.node(1).replace_replicas_from(jobs.id(), NodeId::new(source), false);
    assert_eq!(replaced.await.unwrap().len(), 2);
    all_have(&cluster, [text; 3]).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_outvoted_replica_is_the_source_once_the_loss_is_accepted() {
    let (mut cluster, jobs) = start(["bad", "bad", "good"]).await;
    let (node, source) = (cluster.node(1).clone(), NodeId::new(3));
    let difference = node.compare_replicas(jobs.id()).await.unwrap().difference.unwrap();
    assert_eq!(Vec::from_iter(difference.minority), [source]);
    cluster.restart(3).await.unwrap();
    wait_until(DEADLINE, "links", || node.links().iter().all(|it| it.connected)).await;
    assert_eq!(jobs.read("").await.unwrap(), "bad");
    jobs.propose("+").await.unwrap();

    let refused = node.replace_replicas_from(jobs.id(), source, false).await.unwrap_err();
    assert!(refused.to_string().contains("may lack acknowledged writes"), "{refused}");
    assert_eq!(jobs.read("").await.unwrap(), "bad+", "the others serve again");

    node.replace_replicas_from(jobs.id(), source, true).await.unwrap();
    all_have(&cluster, ["good"; 3]).await;
    cluster.stop().await;
}
