//! Goal: damaged entries stop no group while each has a good copy, and a recovery keeps all that can be read.
//! Method: scripted runs in virtual time, without a registry unless a recovery makes one. Bits of a journal's records are flipped.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use polyraft::recovery::{Fate, Survivor};
use polyraft::{ApplyContext, ApplyError, GroupId, Health, Response, State, StateMachine};
use polyraft_core::cluster::cluster_version::WITH_DIGESTS;
use polyraft_core::maintenance::PART_BYTES_MAX;
use polyraft_storage::MemoryDisks;
use polyraft_storage::journal::JOURNAL;
use polyraft_storage::state::state_store::STATE;
use polyraft_storage::table::{TableRead, TableStore};
use polyraft_tests::harness::ledger::{Ledger, command, counts};
use polyraft_tests::harness::memory_node::{
    MemoryCluster, MemoryOptions, NodeRemains, Threads, settings, simulate, wait_until,
};
use tokio::time::{Instant, sleep, sleep_until, timeout};

const GROUP: GroupId = GroupId::new(1);
const DEADLINE: Duration = Duration::from_secs(600);
const FLUSHED: Duration = Duration::from_secs(6);
/// Entries reach all logs within this time. The next flush comes four seconds after [`start`].
const COPIED: Duration = Duration::from_millis(100);
const NUMBERS: [u64; 3] = [0x5EED_F00D_CAFE_0001, 0x5EED_F00D_CAFE_0002, 0x5EED_F00D_CAFE_0003];

/// A ledger that ignores what follows a command's number.
struct PaddedLedger(Ledger);

impl StateMachine for PaddedLedger {
    fn apply(
        &mut self,
        state: &mut dyn State,
        at: &ApplyContext,
        command: &[u8],
    ) -> Result<Response, ApplyError> {
        self.0.apply(state, at, &command[..8])
    }

    fn query(&self, state: &dyn State, query: &[u8]) -> Result<Bytes, ApplyError> {
        self.0.query(state, query)
    }
}

/// Without a registry, a node in memory forgets this at its restart.
fn set_version(cluster: &MemoryCluster, version: u32) {
    cluster.nodes.iter().for_each(|node| node.remains.disks.log.set_cluster_version(version));
}

async fn start(nodes: u64, version: u32) -> MemoryCluster {
    let mut options = MemoryOptions::new(Threads::One, nodes);
    options.settings = settings(Duration::from_millis(100), 2, 10);
    options.machine = Arc::new(|_, _| Box::new(PaddedLedger(Ledger::default())));
    let (cluster, began) = (MemoryCluster::start(nodes, options), Instant::now());
    set_version(&cluster, version);
    cluster.create_group(GROUP).await;
    cluster.leader(GROUP, DEADLINE).await;
    sleep_until(began + FLUSHED).await;
    cluster
}

/// The last command needs several calls to be fetched.
async fn write(cluster: &MemoryCluster, numbers: &[u64]) {
    let leader = cluster.node(cluster.leader(GROUP, DEADLINE).await);
    for &number in numbers {
        let mut padded = command(number).to_vec();
        padded.resize(if number == NUMBERS[2] { 2 * PART_BYTES_MAX } else { 8 }, 0);
        leader.propose(GROUP, Bytes::from(padded), DEADLINE).await.expect("it has a quorum");
        sleep(COPIED).await;
    }
}

/// Flips a bit of a number's command.
fn flip(disks: &MemoryDisks, number: u64) {
    let read = disks.log.read().expect("it is in memory");
    let found = disks.log.rows(JOURNAL).into_iter().find_map(|(key, _)| {
        let record = read.get(JOURNAL, &key).ok()??;
        Some((key, record.windows(8).position(|window| window == command(number))?))
    });
    let (key, at) = found.expect("the log has the command");
    assert!(disks.log.flip_bit(JOURNAL, &key, at * 8));
}

/// These nodes crash together, and each starts with its number's entry damaged.
async fn damage(cluster: &mut MemoryCluster, faults: &[(u64, u64)]) {
    let mut crashed = Vec::new();
    for &(id, number) in faults {
        crashed.push((id, number, cluster.crash_node(id).await));
    }
    for (id, number, remains) in crashed {
        flip(&remains.disks, number);
        cluster.restart(id, remains);
    }
}

async fn until_faulted(cluster: &MemoryCluster, id: u64) {
    let health = || cluster.node(id).status(GROUP).map(|it| it.health);
    wait_until("the fault", DEADLINE, || matches!(health(), Some(Health::Faulted(_)))).await;
}

async fn all_serve(cluster: &MemoryCluster, numbers: &[u64]) {
    let leader = cluster.node(cluster.leader(GROUP, DEADLINE).await);
    leader.read(GROUP, Default::default(), DEADLINE).await.expect("it serves");
    let applied = leader.status(GROUP).map(|it| it.applied);
    for node in &cluster.nodes {
        let status = || node.status(GROUP).filter(|it| it.health == Health::Healthy);
        wait_until("the repair", DEADLINE, || status().map(|it| it.applied) >= applied).await;
        let rows = node.read(GROUP, Default::default(), DEADLINE).await.expect("it serves");
        assert_eq!(counts(&rows), Vec::from_iter(numbers.iter().map(|number| (*number, 1))));
        assert_eq!(node.api.damage(GROUP), None);
    }
}

async fn recover(cluster: &MemoryCluster) -> Survivor {
    sleep(FLUSHED).await;
    let api = &cluster.node(1).api;
    let plan = api.plan_recovery([], ["id:1".to_owned()]).await.expect("it has no quorum");
    api.recover(&plan).await.expect("nothing has changed");
    let Fate::Recovered(survivor) = &plan.groups[0].fate else { panic!("{plan:?}") };
    survivor.clone()
}

#[test]
fn two_nodes_with_damaged_entries_bring_a_third_up_to_date() {
    for pause in [FLUSHED, Duration::ZERO] {
        simulate(async {
            let mut cluster = start(3, WITH_DIGESTS).await;
            let behind = cluster.crash_node(3).await;
            write(&cluster, &NUMBERS).await;
            sleep(pause).await;
            damage(&mut cluster, &[(1, NUMBERS[1]), (2, NUMBERS[2])]).await;
            cluster.restart(3, behind);
            all_serve(&cluster, &NUMBERS).await;
            cluster.stop().await;
        });
    }
}

#[test]
fn three_logs_repair_each_other_and_stay_repaired() {
    simulate(async {
        let mut cluster = start(3, WITH_DIGESTS).await;
        write(&cluster, &NUMBERS).await;
        damage(&mut cluster, &[(1, NUMBERS[0]), (2, NUMBERS[1]), (3, NUMBERS[2])]).await;
        for id in 1..=3 {
            until_faulted(&cluster, id).await;
        }
        all_serve(&cluster, &NUMBERS).await;
        let remains = cluster.crash_node(3).await;
        cluster.crash_node(2).await;
        cluster.crash_node(1).await;
        cluster.restart(3, remains);
        sleep(FLUSHED).await;
        assert_eq!(cluster.node(3).status(GROUP).map(|it| it.health), Some(Health::Healthy));
        cluster.stop().await;
    });
}

#[test]
fn a_snapshot_takes_the_place_of_an_entry_that_the_only_peer_has_compacted() {
    simulate(async {
        let mut cluster = start(2, WITH_DIGESTS).await;
        write(&cluster, &NUMBERS).await;
        let unflushed = cluster.crash_node(1).await;
        sleep(FLUSHED).await;
        damage(&mut cluster, &[(2, NUMBERS[2])]).await;
        let compacted = || cluster.node(2).status(GROUP).is_some_and(|it| it.compacted.get() > 0);
        wait_until("the compaction", DEADLINE, compacted).await;
        flip(&unflushed.disks, NUMBERS[1]);
        cluster.restart(1, unflushed);
        until_faulted(&cluster, 1).await;
        all_serve(&cluster, &NUMBERS).await;
        cluster.stop().await;
    });
}

#[test]
fn a_damaged_state_keeps_the_entries_that_a_peer_needs() {
    simulate(async {
        let mut cluster = start(2, WITH_DIGESTS).await;
        write(&cluster, &NUMBERS).await;
        let unflushed = cluster.crash_node(1).await;
        sleep(FLUSHED).await;
        let disk = &cluster.node(2).remains.disks.state;
        assert!(disk.flip_bit(STATE, &disk.rows(STATE).pop().expect("it has rows").0, 0));
        damage(&mut cluster, &[(2, NUMBERS[2])]).await;
        sleep(FLUSHED).await;
        flip(&unflushed.disks, NUMBERS[1]);
        cluster.restart(1, unflushed);
        let is_sound = || cluster.nodes.iter().all(|node| node.api.damage(GROUP).is_none());
        until_faulted(&cluster, 1).await;
        wait_until("both repairs", DEADLINE, is_sound).await;
        all_serve(&cluster, &NUMBERS).await;
        cluster.stop().await;
    });
}

/// A leader appends two numbers alone, and crashes. Then the others commit the last number, at the second one's index. Returns that
/// leader and its disks.
async fn diverge(cluster: &mut MemoryCluster) -> (u64, NodeRemains) {
    let old = cluster.leader(GROUP, DEADLINE).await;
    let mut others = Vec::new();
    for id in (1..=3).filter(|id| *id != old) {
        others.push((id, cluster.crash_node(id).await));
    }
    for number in &NUMBERS[..2] {
        // Only a full batch does not wait for the one before it.
        let mut padded = command(*number).to_vec();
        padded.resize(1 << 20, 0);
        let lone = cluster.node(old).propose(GROUP, Bytes::from(padded), DEADLINE);
        timeout(COPIED, lone).await.expect_err("it has no quorum");
    }
    let last = |cluster: &MemoryCluster, id| cluster.node(id).status(GROUP).map(|it| it.last);
    let lone_last = last(cluster, old);
    let remains = cluster.crash_node(old).await;
    others.into_iter().for_each(|(id, remains)| cluster.restart(id, remains));
    set_version(cluster, WITH_DIGESTS);
    write(cluster, &NUMBERS[2..]).await;
    assert_eq!(last(cluster, cluster.nodes[0].id.get()), lone_last);
    (old, remains)
}

#[test]
fn an_entry_of_an_earlier_term_neither_repairs_nor_supersedes() {
    simulate(async {
        let mut cluster = start(3, WITH_DIGESTS).await;
        let (old, stale) = diverge(&mut cluster).await;
        let [damaged, away] = [0, 1].map(|at| cluster.nodes[at].id.get());
        // The follower has not stored yet that the entry is committed.
        let leader = cluster.leader(GROUP, DEADLINE).await;
        let (damaged, away) = if leader == away { (damaged, away) } else { (away, damaged) };
        let sound = cluster.crash_node(away).await;
        damage(&mut cluster, &[(damaged, NUMBERS[2])]).await;
        cluster.restart(old, stale);
        sleep(FLUSHED).await;
        assert!(cluster.node(damaged).api.damage(GROUP).is_some());
        cluster.restart(away, sound);
        all_serve(&cluster, &NUMBERS[2..]).await;
        cluster.stop().await;
    });
}

#[test]
fn a_damaged_entry_that_a_later_leader_lacked_is_dropped() {
    simulate(async {
        let mut cluster = start(3, WITH_DIGESTS).await;
        let (old, stale) = diverge(&mut cluster).await;
        cluster.crash_node(cluster.nodes[0].id.get()).await;
        flip(&stale.disks, NUMBERS[0]);
        cluster.restart(old, stale);
        all_serve(&cluster, &NUMBERS[2..]).await;
        cluster.stop().await;
    });
}

#[test]
fn the_scrub_compacts_a_sole_replicas_damaged_entries() {
    simulate(async {
        let mut cluster = start(1, WITH_DIGESTS).await;
        write(&cluster, &NUMBERS).await;
        NUMBERS[..2].iter().for_each(|number| flip(&cluster.node(1).remains.disks, *number));
        let status = || cluster.node(1).status(GROUP).expect("it is stored");
        let damaged = status().last.prev();
        wait_until("the scrub", DEADLINE, || status().compacted == damaged).await;
        all_serve(&cluster, &NUMBERS).await;
        let remains = cluster.crash_node(1).await;
        cluster.restart(1, remains);
        all_serve(&cluster, &NUMBERS).await;
        cluster.stop().await;
    });
}

#[test]
fn a_sole_replica_is_recovered_up_to_its_damaged_entry() {
    simulate(async {
        let mut cluster = start(1, WITH_DIGESTS).await;
        write(&cluster, &NUMBERS).await;
        let last = cluster.node(1).status(GROUP).expect("it is stored").last.get();
        damage(&mut cluster, &[(1, NUMBERS[1])]).await;
        let survivor = recover(&cluster).await;
        assert_eq!((survivor.last, survivor.deleted_last), (last - 2, Some(last)));
        all_serve(&cluster, &NUMBERS[..1]).await;
        let remains = cluster.crash_node(1).await;
        cluster.restart(1, remains);
        write(&cluster, &NUMBERS[2..]).await;
        all_serve(&cluster, &[NUMBERS[0], NUMBERS[2]]).await;
        let registry = cluster.node(1).parts.registry_view().newest().expect("it was founded");
        assert!(registry.groups().contains_key(&GROUP) && cluster.node(1).parts.apart().is_empty());
        cluster.stop().await;
    });
}

#[test]
fn a_damaged_state_beside_a_damaged_log_is_the_last_resort() {
    simulate(async {
        let mut cluster = start(1, WITH_DIGESTS).await;
        write(&cluster, &NUMBERS[..2]).await;
        sleep(FLUSHED).await;
        write(&cluster, &NUMBERS[2..]).await;
        let disk = &cluster.node(1).remains.disks.state;
        assert!(disk.flip_bit(STATE, &disk.rows(STATE).pop().expect("it has rows").0, 0));
        damage(&mut cluster, &[(1, NUMBERS[2])]).await;
        assert!(recover(&cluster).await.damage.is_some());
        cluster.leader(GROUP, DEADLINE).await;
        assert!(cluster.node(1).api.damage(GROUP).is_some());
        let sound = cluster.node(1).read(GROUP, command(NUMBERS[0]), DEADLINE).await;
        assert_eq!(sound, Ok(command(1)));
        cluster.stop().await;
    });
}

/// Method: records of version 1, in which any damage quarantines the log. The third node lags.
#[test]
fn a_recovery_goes_on_from_the_best_sound_state_beside_a_quarantined_log() {
    for damaged_states in [0, 1] {
        simulate(async {
            let mut cluster = start(3, 0).await;
            let behind = cluster.crash_node(3).await;
            write(&cluster, &NUMBERS).await;
            sleep(FLUSHED).await;
            if damaged_states > 0 {
                let disk = &cluster.node(1).remains.disks.state;
                assert!(disk.flip_bit(STATE, &disk.rows(STATE).pop().expect("it has rows").0, 0));
            }
            damage(&mut cluster, &[(1, NUMBERS[0]), (2, NUMBERS[1])]).await;
            cluster.restart(3, behind);
            let survivor = recover(&cluster).await;
            assert_eq!((survivor.node, survivor.deleted_last), (1 + damaged_states, None));
            assert!(survivor.log_damage.is_some());
            all_serve(&cluster, &NUMBERS).await;
            cluster.stop().await;
        });
    }
}
