//! Goal: a damaged entry that the state has stops no group, on however many nodes, and a recovery names what damaged logs had.
//! Method: scripted runs in virtual time. A bit of a journal's record is flipped.

use std::time::Duration;

use polyraft::recovery::Fate;
use polyraft::{GroupId, Health};
use polyraft_storage::journal::JOURNAL;
use polyraft_storage::table::{TableRead, TableStore};
use polyraft_tests::harness::ledger::{command, counts};
use polyraft_tests::harness::memory_node::{
    MemoryCluster, MemoryNode, MemoryOptions, Threads, settings, simulate, wait_until,
};
use tokio::time::sleep;

const GROUP: GroupId = GroupId::new(1);
const DEADLINE: Duration = Duration::from_secs(600);
const FLUSHED: Duration = Duration::from_secs(6);
const NUMBERS: [u64; 3] = [0x5EED_F00D_CAFE_0001, 0x5EED_F00D_CAFE_0002, 0x5EED_F00D_CAFE_0003];

async fn start(nodes: u64) -> MemoryCluster {
    let mut options = MemoryOptions::new(Threads::One, nodes);
    options.settings = settings(Duration::from_millis(100), 2, 10);
    let cluster = MemoryCluster::start(nodes, options);
    cluster.create_group(GROUP).await;
    cluster.leader(GROUP, DEADLINE).await;
    cluster
}

async fn write(cluster: &MemoryCluster) {
    for number in NUMBERS {
        cluster.node(1).propose(GROUP, command(number), DEADLINE).await.expect("it has a quorum");
    }
    sleep(FLUSHED).await;
}

/// Flips a bit of a number's command, or else of the flags of its record's first block.
fn flip(node: &MemoryNode, number: u64, is_in_command: bool) {
    let disk = &node.remains.disks.log;
    let read = disk.read().expect("it is in memory");
    let found = disk.rows(JOURNAL).into_iter().find_map(|(key, _)| {
        let record = read.get(JOURNAL, &key).ok()??;
        let at = record.windows(8).position(|window| window == command(number))?;
        let block = usize::from(record[32]);
        Some((key, if is_in_command { at } else { block }))
    });
    let (key, at) = found.expect("the log has the command");
    assert!(disk.flip_bit(JOURNAL, &key, at * 8));
}

async fn restart(cluster: &mut MemoryCluster, id: u64) {
    let remains = cluster.crash_node(id).await;
    cluster.restart(id, remains);
}

async fn all_serve(cluster: &MemoryCluster) {
    cluster.leader(GROUP, DEADLINE).await;
    for node in &cluster.nodes {
        let rows = node.read(GROUP, Default::default(), DEADLINE).await.expect("it serves");
        assert_eq!(counts(&rows), NUMBERS.map(|number| (number, 1)));
        assert_eq!(node.api.damage(GROUP), None);
    }
}

#[test]
fn two_nodes_with_damaged_entries_bring_a_third_up_to_date() {
    simulate(async {
        let mut cluster = start(3).await;
        let behind = cluster.crash_node(3).await;
        write(&cluster).await;
        for id in [1, 2] {
            flip(cluster.node(id), NUMBERS[id as usize], true);
            restart(&mut cluster, id).await;
        }
        cluster.restart(3, behind);
        // A read fails while a snapshot takes the place of the state.
        let has_snapshot =
            || cluster.node(3).status(GROUP).is_some_and(|it| it.compacted.get() > 0);
        wait_until("its snapshot", DEADLINE, has_snapshot).await;
        all_serve(&cluster).await;
        cluster.stop().await;
    });
}

#[test]
fn the_scrub_compacts_a_sole_replicas_damaged_entries() {
    simulate(async {
        let mut cluster = start(1).await;
        write(&cluster).await;
        NUMBERS[..2].iter().for_each(|number| flip(cluster.node(1), *number, true));
        let status = || cluster.node(1).status(GROUP).expect("it is stored");
        let damaged = status().last.prev();
        wait_until("the scrub", DEADLINE, || status().compacted == damaged).await;
        all_serve(&cluster).await;
        restart(&mut cluster, 1).await;
        all_serve(&cluster).await;
        cluster.stop().await;
    });
}

#[test]
fn a_recovery_names_the_entries_that_only_replicas_with_damaged_logs_had() {
    simulate(async {
        let mut cluster = start(3).await;
        let behind = cluster.crash_node(3).await;
        write(&cluster).await;
        let applied = cluster.node(1).status(GROUP).map(|it| it.applied.get());
        for id in [1, 2] {
            flip(cluster.node(id), NUMBERS[0], false);
            restart(&mut cluster, id).await;
        }
        cluster.restart(3, behind);
        sleep(FLUSHED).await;
        let health = cluster.node(1).status(GROUP).map(|it| it.health);
        assert!(matches!(health, Some(Health::Faulted(_))), "{health:?}");
        let plan = cluster.node(3).api.plan_recovery([], ["id:1".to_owned()]).await;
        let plan = plan.expect("two replicas are damaged");
        let Fate::Recovered(survivor) = &plan.groups[0].fate else { panic!("{plan:?}") };
        assert_eq!((survivor.node, survivor.deleted_last), (3, applied));
        cluster.stop().await;
    });
}
