//! Goal: bad blocks are repaired from any peer, whatever meets them, and the scrub finds cold damage.
//! Method: nodes in memory with virtual time, whose disks are changed under them.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use polyraft::{
    ApplyContext, ApplyError, GroupId, Health, NodeId, ReadError, Response, State, StateMachine,
};
use polyraft_actors::control::maintenance::{Outcome, Refused, Unavailable};
use polyraft_actors::control::scrub::verify_replica;
use polyraft_core::cluster::cluster_version::NEWEST;
use polyraft_core::ports::files::{BLOCK_BYTES, DATA_BYTES, FileEnd, mask};
use polyraft_server::recorder::install_metrics;
use polyraft_storage::file_store::{FileStore, Folder};
use polyraft_storage::state::state_store::{APPLIED, STATE};
use polyraft_storage::table::{TableStore, WriteSize};
use polyraft_tests::harness::memory_node::{
    MemoryCluster, MemoryNode, MemoryOptions, Threads, simulate, wait_until,
};

use super::segments::{APPEND, REMOVE, Segments, command, data};

const GROUP: GroupId = GroupId::new(1);
const FOLDER: Folder = Folder { group: GROUP, is_second: false };
const DEADLINE: Duration = Duration::from_secs(90);
const FILE_BYTES: usize = 400_000;

/// Reads all of its files when it opens.
struct Indexer;

impl StateMachine for Indexer {
    fn open(&mut self, state: &dyn State) -> Result<(), ApplyError> {
        self.query(state, b"").map(drop)
    }

    fn apply(
        &mut self,
        state: &mut dyn State,
        at: &ApplyContext,
        command: &[u8],
    ) -> Result<Response, ApplyError> {
        Segments(0).apply(state, at, command)
    }

    fn query(&self, state: &dyn State, query: &[u8]) -> Result<Bytes, ApplyError> {
        Segments(0).query(state, query)
    }
}

/// Nodes that have the files 1 and 2 durable.
async fn start(nodes: u64, scrub_interval: Duration) -> MemoryCluster {
    start_with(nodes, scrub_interval, || Box::new(Indexer)).await
}

async fn start_with(
    nodes: u64,
    scrub_interval: Duration,
    machine: fn() -> Box<dyn StateMachine>,
) -> MemoryCluster {
    let mut options = MemoryOptions::new(Threads::One, 1);
    options.machine = Arc::new(move |_, _| machine());
    options.settings.compare.interval = scrub_interval;
    let cluster = MemoryCluster::start(nodes, options);
    cluster.create_group(GROUP).await;
    let leader = cluster.node(cluster.leader(GROUP, DEADLINE).await);
    for file in 1..=2 {
        let append = command(APPEND, file, &data(file, FILE_BYTES));
        let index = leader.propose(GROUP, append, DEADLINE).await.expect("a healthy group").index;
        let has_it = |node: &MemoryNode| node.group(GROUP).durable() >= Some(index);
        wait_until("the flushes", DEADLINE, || cluster.nodes.iter().all(has_it)).await;
    }
    cluster
}

/// File 1, as it is on the disk. A checksum looks the same with and without its mask.
fn stored(node: &MemoryNode) -> Vec<u8> {
    let files = node.remains.disks.state.files();
    let length = files.length(FOLDER, 1).expect("it is in memory");
    let mut bytes = files.read(FOLDER, 1, 0..length).unwrap_or_default();
    for end in (BLOCK_BYTES..=length).step_by(BLOCK_BYTES as usize) {
        let crc = bytes[..end as usize].last_chunk_mut::<4>().expect("a block is longer");
        let found = u32::from_le_bytes(*crc);
        *crc = found.min(found ^ mask(GROUP, 1)).to_le_bytes();
    }
    bytes
}

fn zero(node: &MemoryNode, offset: u64, bytes: usize) {
    let files = node.remains.disks.state.files();
    files.overwrite(FOLDER, 1, offset, &vec![0; bytes]).expect("it is within the file");
}

/// Damages a checksum on node 1, three blocks in a row on node 2, and the last block on node 3. Returns the sound file.
fn damage_all(cluster: &MemoryCluster) -> Vec<u8> {
    let whole = stored(cluster.node(1));
    zero(cluster.node(1), DATA_BYTES, 4);
    zero(cluster.node(2), 2 * BLOCK_BYTES + 100, 2 * BLOCK_BYTES as usize);
    zero(cluster.node(3), whole.len() as u64 - 10, 10);
    whole
}

async fn until_repaired(cluster: &MemoryCluster, whole: &[u8]) {
    let is_repaired = |node: &MemoryNode| {
        let is_healthy = node.status(GROUP).is_some_and(|it| it.health == Health::Healthy);
        is_healthy && node.api.damage(GROUP).is_none() && stored(node) == whole
    };
    wait_until("the repairs", DEADLINE, || cluster.nodes.iter().all(is_repaired)).await;
}

async fn verify(cluster: &MemoryCluster, node: u64) -> Outcome<()> {
    verify_replica(&cluster.node(1).parts, NodeId::new(node), GROUP).await
}

#[test]
fn reads_have_different_blocks_on_all_nodes_repaired() {
    simulate(async {
        let cluster = start(3, Duration::ZERO).await;
        let whole = damage_all(&cluster);
        for node in &cluster.nodes {
            let read = node.read_stale(GROUP, Bytes::new(), DEADLINE).await;
            assert!(matches!(read, Err(ReadError::Damaged { .. })), "{read:?}");
        }
        until_repaired(&cluster, &whole).await;
        cluster.stop().await;
    });
}

#[test]
fn another_files_old_blocks_are_refused_and_repaired_wherever_a_read_meets_them() {
    let (mut end, mut foreign) = (FileEnd::empty(1), Vec::<u8>::new());
    for block in data(9, FILE_BYTES).chunks(DATA_BYTES as usize) {
        let (taken, crc) = end.fill(&mut &block[..]);
        foreign.extend(taken.iter().chain(crc.iter().flatten()));
    }
    simulate(async move {
        let cluster = start(3, Duration::ZERO).await;
        let node = cluster.node(1);
        node.remains.disks.state.set_cluster_version(NEWEST);
        let whole = stored(node);
        for number in 1..=4 {
            let is_protected = || node.parts.state.groups_without_digest() == 0;
            wait_until("the masks", DEADLINE, is_protected).await;
            let blocks = &foreign[BLOCK_BYTES as usize..4 * BLOCK_BYTES as usize];
            let files = node.remains.disks.state.files();
            files.overwrite(FOLDER, 1, BLOCK_BYTES, blocks).expect("it is within the file");
            let read = node.group(GROUP).read_file(1, number * DATA_BYTES, 1).await;
            assert!(matches!(read, Err(ReadError::Damaged { .. })), "{number}: {read:?}");
            until_repaired(&cluster, &whole).await;
        }
        cluster.stop().await;
    });
}

#[test]
fn replicas_that_all_fail_to_open_repair_each_other_without_a_leader() {
    simulate(async {
        let mut cluster = start(3, Duration::ZERO).await;
        let whole = damage_all(&cluster);
        let mut stopped = Vec::new();
        for node in 1..=3 {
            stopped.push((node, cluster.stop_node(node).await));
        }
        for (node, remains) in stopped {
            cluster.restart(node, remains);
        }
        until_repaired(&cluster, &whole).await;
        let leader = cluster.node(cluster.leader(GROUP, DEADLINE).await);
        leader.propose(GROUP, command(APPEND, 2, b"more"), DEADLINE).await.expect("it goes on");
        cluster.stop().await;
    });
}

#[test]
fn a_verification_repairs_blocks_and_names_a_damaged_row_of_the_runtime() {
    simulate(async {
        let cluster = start(3, Duration::ZERO).await;
        let whole = damage_all(&cluster);
        for node in 1..=3 {
            assert_eq!(verify(&cluster, node).await, Ok(()));
            assert!(stored(cluster.node(node)) == whole, "node {node}");
        }
        assert!(matches!(verify(&cluster, 9).await, Err(Unavailable(_))));
        let time_key = [&GROUP.get().to_be_bytes()[..], b"\0t"].concat();
        let disk = &cluster.node(2).remains.disks.state;
        disk.write(WriteSize::default(), &mut |write| write.put(STATE, &time_key, b"no checksum"))
            .expect("it is in memory");
        let found = verify(&cluster, 2).await;
        assert!(matches!(&found, Err(Refused(why)) if why.contains("corrupt")), "{found:?}");
        assert!(cluster.node(2).status(GROUP).is_some_and(|it| it.health.is_out()));
        cluster.stop().await;
    });
}

#[test]
fn the_scrub_finds_a_bad_block_of_a_sole_replica_which_goes_on() {
    simulate(async {
        let cluster = start(1, Duration::from_secs(30)).await;
        let node = cluster.node(1);
        zero(node, BLOCK_BYTES + 100, 10);
        let has_found = || node.api.damage(GROUP).is_some() && node.api.scrub_age().is_some();
        wait_until("the scrub", DEADLINE, has_found).await;
        assert_eq!(node.api.health().await.nodes[&node.id].bad_blocks, 1);
        let found = verify(&cluster, 1).await;
        let names_it =
            matches!(&found, Err(Refused(why)) if why.contains("block 1 of state file 1"));
        assert!(names_it, "{found:?}");
        let group = node.group(GROUP);
        assert!(matches!(group.read_file(1, DATA_BYTES, 1).await, Err(ReadError::Damaged { .. })));
        assert!(group.read_file(1, 2 * DATA_BYTES, FILE_BYTES).await.is_ok());
        group.propose(command(REMOVE, 1, b"")).await.expect("it goes on");
        wait_until("the damage to go", DEADLINE, || node.api.damage(GROUP).is_none()).await;
        cluster.stop().await;
    });
}

#[test]
fn a_start_has_short_and_missing_files_repaired_without_a_read() {
    for nodes in [2, 3] {
        simulate(async {
            let mut cluster = start_with(nodes, Duration::ZERO, || Box::new(Segments(0))).await;
            let whole = stored(cluster.node(1));
            for node in 1..=nodes {
                let remains = cluster.stop_node(node).await;
                let files = remains.disks.state.files();
                let lost = match node {
                    1 => files.truncate(FOLDER, 1, 100_000),
                    2 => files.remove(FOLDER, &[2]),
                    _ => files.remove(FOLDER, &[1, 2]),
                };
                lost.expect("it is in memory");
                cluster.restart(node, remains);
            }
            let has_both = |node: &MemoryNode| {
                node.remains.disks.state.files().bytes() == 2 * whole.len() as u64
            };
            wait_until("the files", DEADLINE, || cluster.nodes.iter().all(has_both)).await;
            until_repaired(&cluster, &whole).await;
            for node in &cluster.nodes {
                node.read_stale(GROUP, Bytes::new(), DEADLINE).await.expect("all is sound");
            }
            cluster.stop().await;
        });
    }
}

#[test]
fn a_start_resumes_the_repair_of_a_missing_file() {
    simulate(async {
        let mut cluster = start_with(3, Duration::ZERO, || Box::new(Segments(0))).await;
        let whole = stored(cluster.node(1));
        zero(cluster.node(1), 0, (2 * BLOCK_BYTES + DATA_BYTES) as usize);
        let remains = cluster.stop_node(1).await;
        cluster.restart(1, remains);
        until_repaired(&cluster, &whole).await;
        cluster.stop().await;
    });
}

#[test]
fn one_lost_file_has_the_others_checked() {
    simulate(async {
        let cluster = start(3, Duration::ZERO).await;
        let node = cluster.node(1);
        let whole = stored(node);
        node.remains.disks.state.files().remove(FOLDER, &[1, 2]).expect("it is in memory");
        assert!(node.group(GROUP).read_file(2, 0, 1).await.is_err());
        until_repaired(&cluster, &whole).await;
        cluster.stop().await;
    });
}

#[test]
fn a_leader_makes_way_only_for_a_peer_that_can_read_more() {
    simulate(async {
        let cluster = start(3, Duration::ZERO).await;
        let first = cluster.leader(GROUP, DEADLINE).await;
        for node in &cluster.nodes {
            zero(node, 2 * BLOCK_BYTES + 100, 10);
        }
        for node in &cluster.nodes {
            assert!(node.group(GROUP).read_file(1, 2 * DATA_BYTES, 1).await.is_err());
        }
        let node = cluster.node(first);
        let term = || node.status(GROUP).map(|it| it.term);
        let before = term();
        tokio::time::sleep(Duration::from_secs(10)).await;
        assert_eq!(term(), before);
        zero(node, 0, 2 * BLOCK_BYTES as usize);
        assert!(node.group(GROUP).read_file(1, 0, 1).await.is_err());
        tokio::time::sleep(Duration::from_secs(10)).await;
        assert_ne!(cluster.leader(GROUP, DEADLINE).await, first);
        cluster.stop().await;
    });
}

#[test]
fn the_wait_for_most_peers_is_no_failure_of_a_repair() {
    simulate(async {
        let mut cluster = start_with(3, Duration::ZERO, || Box::new(Segments(0))).await;
        let whole = stored(cluster.node(1));
        let stopped = [(2, cluster.stop_node(2).await), (3, cluster.stop_node(3).await)];
        let remains = cluster.stop_node(1).await;
        remains.disks.state.files().remove(FOLDER, &[1]).expect("it is in memory");
        cluster.restart(1, remains);
        tokio::time::sleep(Duration::from_secs(30)).await;
        assert_eq!(cluster.node(1).api.file_damage(GROUP, 1), Some(Duration::ZERO));
        for (node, remains) in stopped {
            cluster.restart(node, remains);
        }
        until_repaired(&cluster, &whole).await;
        cluster.stop().await;
    });
}

#[test]
fn a_sole_replica_appends_to_a_short_or_missing_file_and_fails_only_reads_of_the_gap() {
    for is_missing in [false, true] {
        simulate(async {
            let cluster = start(1, Duration::ZERO).await;
            let node = cluster.node(1);
            // Without masks, only its end shows whose a file is.
            node.api.found_registry().await.expect("it is alone");
            let is_masked = || {
                node.api.cluster_version() == NEWEST
                    && node.parts.state.groups_without_digest() == 0
            };
            wait_until("the masks", DEADLINE, is_masked).await;
            let files = node.remains.disks.state.files();
            let lost = if is_missing {
                files.remove(FOLDER, &[2])
            } else {
                files.truncate(FOLDER, 2, 70_000)
            };
            lost.expect("it is in memory");
            let append = command(APPEND, 2, &data(3, 100_000));
            let index = node.propose(GROUP, append, DEADLINE).await.expect("it goes on").index;
            let group = node.group(GROUP);
            wait_until("a flush", DEADLINE, || group.durable() >= Some(index)).await;
            wait_until("a report", DEADLINE, || node.api.file_damage(GROUP, 2).is_some()).await;
            assert_eq!(node.api.file_damage(GROUP, 1), None);
            assert_eq!(group.read_file(2, 0, 1).await.is_err(), is_missing);
            assert!(matches!(
                group.read_file(2, DATA_BYTES, 1).await,
                Err(ReadError::Damaged { .. })
            ));
            assert!(group.read_file(2, 7 * DATA_BYTES, FILE_BYTES).await.is_ok());
            cluster.stop().await;
        });
    }
}

#[test]
fn a_sole_replica_serves_a_short_old_file_again_once_it_is_accepted() {
    simulate(async {
        let cluster = start(1, Duration::ZERO).await;
        let node = cluster.node(1);
        let files = node.remains.disks.state.files();
        files.truncate(FOLDER, 2, 70_000).expect("it is in memory");
        let rest = files.read(FOLDER, 2, 0..70_000).expect("it is in memory");
        let append = command(APPEND, 2, &data(3, 100_000));
        let index = node.propose(GROUP, append, DEADLINE).await.expect("it goes on").index;
        let group = node.group(GROUP);
        wait_until("a flush", DEADLINE, || group.durable() >= Some(index)).await;
        node.api.found_registry().await.expect("it is alone");
        assert!(group.read_file(2, 0, 1).await.is_err(), "nothing shows whose it is");

        files.accept(GROUP, 2, rest);
        let is_taken = || files.read_accepted(GROUP, 2, 0..0).is_ok_and(|it| it.is_none());
        wait_until("the acceptance", DEADLINE, is_taken).await;
        assert_eq!(group.read_file(2, 0, 9).await, Ok(Some(data(2, 9).into())));
        assert!(matches!(group.read_file(2, DATA_BYTES, 1).await, Err(ReadError::Damaged { .. })));
        assert!(group.read_file(2, 7 * DATA_BYTES, FILE_BYTES).await.is_ok());
        assert!(node.api.file_damage(GROUP, 2).is_some());
        cluster.stop().await;
    });
}

#[test]
fn a_preferred_leader_gets_no_leadership_while_it_has_a_bad_block() {
    simulate(async {
        let cluster = start(3, Duration::ZERO).await;
        let first = cluster.leader(GROUP, DEADLINE).await;
        let preferred = cluster.node(first % 3 + 1);
        cluster.node(1).api.found_registry().await.expect("all nodes run");
        let is_known =
            || preferred.api.cluster_version() == NEWEST && preferred.api.open_changes() == 0;
        wait_until("the registry", DEADLINE, is_known).await;
        let whole = stored(preferred);
        // No peer can repair it.
        cluster.nodes.iter().for_each(|node| zero(node, 100, 10));
        assert!(preferred.group(GROUP).read_file(1, 0, 1).await.is_err());
        preferred.api.set_preferred_leader(GROUP, Some(preferred.id)).await.expect("a quorum");
        tokio::time::sleep(DEADLINE).await;
        assert_eq!(cluster.leader(GROUP, DEADLINE).await, first);
        let files = preferred.remains.disks.state.files();
        files.overwrite(FOLDER, 1, 100, &whole[100..110]).expect("it is within the file");
        let leads = || cluster.agreed_leader(GROUP) == Some(preferred.id.get());
        wait_until("the transfer", 2 * DEADLINE, leads).await;
        cluster.stop().await;
    });
}

#[test]
fn a_peer_that_is_asked_for_a_block_notices_that_its_own_is_bad() {
    simulate(async {
        let cluster = start(3, Duration::ZERO).await;
        let whole = stored(cluster.node(1));
        [1, 2].into_iter().for_each(|id| zero(cluster.node(id), BLOCK_BYTES + 100, 10));
        assert!(cluster.node(1).group(GROUP).read_file(1, DATA_BYTES, 1).await.is_err());
        until_repaired(&cluster, &whole).await;
        cluster.stop().await;
    });
}

#[test]
fn a_replica_without_a_readable_index_still_gives_its_blocks_to_its_source() {
    simulate(async {
        let mut cluster = start(2, Duration::ZERO).await;
        let whole = stored(cluster.node(1));
        zero(cluster.node(2), BLOCK_BYTES + 100, 10);
        let remains = cluster.crash_node(1).await;
        let key = GROUP.get().to_be_bytes();
        let disk = &remains.disks.state;
        disk.write(WriteSize::default(), &mut |write| {
            write.put(APPLIED, &key, b"no checksum fits")
        })
        .expect("it is in memory");
        cluster.restart(1, remains);
        cluster.node(1).started().await;
        let is_healthy =
            || cluster.node(1).status(GROUP).is_some_and(|it| it.health == Health::Healthy);
        wait_until("both repairs", 2 * DEADLINE, is_healthy).await;
        assert_eq!(stored(cluster.node(2)), whole);
        assert_eq!(verify(&cluster, 1).await, Ok(()));
        cluster.stop().await;
    });
}

#[test]
fn a_start_counts_an_old_state_as_soon_as_it_serves() {
    if crate::own_process::passed_in_child() {
        return;
    }
    simulate(async {
        let metrics = install_metrics().expect("one recorder per process");
        let mut cluster = start(1, Duration::ZERO).await;
        let remains = cluster.stop_node(1).await;
        let began = tokio::time::Instant::now();
        cluster.restart(1, remains);
        cluster.node(1).started().await;
        cluster.node(1).read_stale(GROUP, Bytes::new(), DEADLINE).await.expect("all is sound");
        assert!(began.elapsed() < Duration::from_secs(1), "the periodic count has come between");
        assert!(metrics.render().contains("\npolyraft_groups_without_digest 1\n"));
        cluster.stop().await;
    });
}
