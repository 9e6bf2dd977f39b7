//! Goal: a replica that takes no entries for lack of space frees its disk once its group has shrunk, and only then.
//! Method: nodes in memory with virtual time, one of which reports a full disk.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use polyraft::{ApplyContext, ApplyError, GroupId, Obstacle, Response, State, StateMachine};
use polyraft_core::cluster::cluster_version::NEWEST;
use polyraft_storage::file_store::{FileStore, Folder};
use polyraft_tests::harness::memory_node::{
    MemoryCluster, MemoryNode, MemoryOptions, Threads, simulate, wait_until,
};
use tokio::time::sleep;

use super::segments::{APPEND, REMOVE, Segments, command, data};

const GROUP: GroupId = GroupId::new(1);
const FOLDER: Folder = Folder { group: GROUP, is_second: false };
const DEADLINE: Duration = Duration::from_secs(90);
const LARGE_BYTES: u64 = 2 << 20;

/// Reports the size of its files.
struct Measured(u64);

impl StateMachine for Measured {
    fn open(&mut self, state: &dyn State) -> Result<(), ApplyError> {
        self.0 = state.file_lengths()?.values().sum();
        Ok(())
    }

    fn apply(
        &mut self,
        state: &mut dyn State,
        at: &ApplyContext,
        command: &[u8],
    ) -> Result<Response, ApplyError> {
        let response = Segments(0).apply(state, at, command)?;
        self.open(state).map(|()| response)
    }

    fn query(&self, _: &dyn State, _: &[u8]) -> Result<Bytes, ApplyError> {
        Ok(Bytes::new())
    }

    fn state_bytes(&self) -> Option<u64> {
        Some(self.0)
    }
}

fn has_large_file(node: &MemoryNode) -> bool {
    node.remains.disks.state.files().bytes() >= LARGE_BYTES
}

/// Returns a follower that has missed the removal of a large file. It lacks more space than that would free.
async fn with_full_follower() -> (MemoryCluster, u64) {
    let mut options = MemoryOptions::new(Threads::One, 1);
    options.machine = Arc::new(|_, _| Box::new(Measured(0)));
    let cluster = MemoryCluster::start(3, options);
    cluster.create_group(GROUP).await;
    let leader = cluster.node(cluster.leader(GROUP, DEADLINE).await);
    cluster.node(1).api.found_registry().await.expect("all nodes run");
    let is_settled = || leader.api.cluster_version() == NEWEST && leader.api.open_changes() == 0;
    wait_until("the registry", DEADLINE, is_settled).await;
    for (file, bytes) in [(1, 100), (2, LARGE_BYTES as usize)] {
        let append = command(APPEND, file, &data(file, bytes));
        leader.propose(GROUP, append, DEADLINE).await.expect("a healthy group");
    }
    wait_until("the flushes", DEADLINE, || cluster.nodes.iter().all(has_large_file)).await;

    let id = leader.id.get() % 3 + 1;
    let full = cluster.node(id);
    full.parts.directory.fitness.space().missing_bytes = 2 * LARGE_BYTES;
    full.api.fitness().set_obstacle("", Obstacle::NoSpace, true);
    wait_until("the bypass", DEADLINE, || full.cell(GROUP).is_bypassed()).await;
    leader.propose(GROUP, command(REMOVE, 2, &[]), DEADLINE).await.expect("a majority has space");
    sleep(DEADLINE).await;
    assert!(has_large_file(full), "a new replica would not have fitted");
    (cluster, id)
}

#[test]
fn a_full_replica_is_replaced_once_its_group_fits() {
    simulate(async {
        let (cluster, id) = with_full_follower().await;
        let full = cluster.node(id);
        full.parts.directory.fitness.space().missing_bytes = LARGE_BYTES;
        wait_until("free space", DEADLINE, || !has_large_file(full)).await;
        sleep(DEADLINE).await;
        assert_eq!(full.remains.disks.state.files().bytes(), 0, "a new replica waits for space");
        full.api.fitness().set_obstacle("", Obstacle::NoSpace, false);
        let is_whole = || full.api.leadership(GROUP).is_some_and(|led| led.in_sync().count() == 3);
        wait_until("a new replica", DEADLINE, is_whole).await;
        assert_eq!(full.group(GROUP).read_file(1, 0, 999).await, Ok(Some(data(1, 100).into())));
        cluster.stop().await;
    });
}

#[test]
fn a_full_replica_is_not_deleted_with_the_only_sound_copy_of_a_block() {
    simulate(async {
        let (cluster, id) = with_full_follower().await;
        let full = cluster.node(id);
        for other in cluster.nodes.iter().filter(|node| node.id != full.id) {
            let files = other.remains.disks.state.files();
            files.overwrite(FOLDER, 1, 0, b"rot").expect("it is in memory");
        }
        full.parts.directory.fitness.space().missing_bytes = LARGE_BYTES;
        wait_until("free space", DEADLINE, || !has_large_file(full)).await;
        let led = cluster.node(cluster.leader(GROUP, DEADLINE).await).group(GROUP);
        assert_eq!(led.read_file(1, 0, 999).await, Ok(Some(data(1, 100).into())));
        cluster.stop().await;
    });
}

#[test]
fn a_full_replica_that_is_needed_catches_up_only_if_that_fits() {
    simulate(async {
        let (cluster, id) = with_full_follower().await;
        let full = cluster.node(id);
        let leader = cluster.node(cluster.leader(GROUP, DEADLINE).await);
        full.parts.directory.fitness.space().spare_bytes = Some(1_000);
        let append = command(APPEND, 3, &data(3, LARGE_BYTES as usize + 2_000));
        let index = leader.propose(GROUP, append, DEADLINE).await.expect("two have space").index;
        sleep(DEADLINE).await;
        leader.api.fitness().set_obstacle("", Obstacle::LowSpace, true);
        sleep(DEADLINE).await;
        let has_caught_up = || full.cell(GROUP).status().applied >= index;
        assert!(!has_caught_up());
        full.parts.directory.fitness.space().spare_bytes = Some(2_000);
        wait_until("the entries", DEADLINE, has_caught_up).await;
        cluster.stop().await;
    });
}
