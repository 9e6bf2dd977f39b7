//! Goal: a machine with storage of its own has one user at a time and misses and repeats nothing,
//! whatever dies around it (AP-1, AP-8). Method: a real node over a directory in memory that notices a
//! second user; numbered commands, each proposed once; actors that panic while a slow slice is under way.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use polyraft::{
    ApplyContext, ApplyError, GroupHandle, GroupId, Health, LimitsConfig, LogIndex, OwnStorage,
    Response, State, StateMachine, StorageConfig,
};
use polyraft_actors::runtime::guard::KillMode;
use polyraft_actors::runtime::mailbox::ActorKind;
use polyraft_harness::load::{Caller, Driver, Pace};
use polyraft_tests::harness::actor_kill::{is_whole, kill};
use polyraft_tests::harness::cluster::{
    Cluster, DEADLINE, Machines, Shape, insist, log_entries, wait_until, write,
};
use polyraft_tests::harness::ledger::block_for;
use polyraft_tests::harness::machines::Ledger;

/// How often each number was applied.
type Counts = BTreeMap<u64, u64>;

/// What is durable, and who uses it.
#[derive(Default)]
struct Directory {
    durable: Mutex<(LogIndex, Counts)>,
    group: Mutex<Option<GroupId>>,
    users: AtomicU64,
    users_seen: AtomicU64,
    lives: AtomicU64,
    slow: AtomicBool,
}

impl Directory {
    fn durable(&self) -> MutexGuard<'_, (LogIndex, Counts)> {
        self.durable.lock().expect("nobody panics with it")
    }
}

/// Applies numbers; answers a query with all of them and their counts.
struct Numbers {
    directory: Arc<Directory>,
    counts: Counts,
    is_open: bool,
}

impl Numbers {
    fn over(directory: Arc<Directory>) -> Self {
        Self { directory, counts: Counts::new(), is_open: false }
    }
}

impl Drop for Numbers {
    fn drop(&mut self) {
        if self.is_open {
            self.directory.users.fetch_sub(1, SeqCst);
        }
    }
}

impl StateMachine for Numbers {
    fn open(&mut self, _: &dyn State) -> Result<(), ApplyError> {
        let users = self.directory.users.fetch_add(1, SeqCst) + 1;
        self.directory.users_seen.fetch_max(users, SeqCst);
        self.directory.lives.fetch_add(1, SeqCst);
        self.is_open = true;
        self.counts = self.directory.durable().1.clone();
        Ok(())
    }

    fn apply(
        &mut self,
        _: &mut dyn State,
        _: &ApplyContext,
        command: &[u8],
    ) -> Result<Response, ApplyError> {
        if self.directory.slow.load(SeqCst) {
            block_for(Duration::from_millis(3));
        }
        let number = command.first_chunk().map_or(0, |bytes| u64::from_be_bytes(*bytes));
        *self.counts.entry(number).or_default() += 1;
        Ok(Response::Accepted(Bytes::new()))
    }

    fn query(&self, _: &dyn State, _: &[u8]) -> Result<Bytes, ApplyError> {
        let rows = self.counts.iter().flat_map(|(number, count)| [*number, *count]);
        Ok(rows.flat_map(u64::to_be_bytes).collect())
    }

    fn own_storage(&mut self) -> Option<&mut dyn OwnStorage> {
        Some(self)
    }
}

impl OwnStorage for Numbers {
    fn durable(&self) -> LogIndex {
        self.directory.durable().0
    }

    fn group(&self) -> Option<GroupId> {
        *self.directory.group.lock().expect("nobody panics with it")
    }

    fn begin(&mut self) {}

    fn rollback(&mut self) {
        unreachable!("no number is rejected");
    }

    fn persist(&mut self, applied: LogIndex) -> Result<(), ApplyError> {
        *self.directory.durable() = (applied, self.counts.clone());
        Ok(())
    }
}

/// Proposes numbers, each once; returns those that were acknowledged.
async fn propose(mut caller: Caller, group: GroupHandle, next: Arc<AtomicU64>) -> Vec<u64> {
    let mut acknowledged = Vec::new();
    while caller.next().await {
        let number = next.fetch_add(1, SeqCst);
        let is_ok = group.propose(number.to_be_bytes().to_vec()).await.is_ok();
        caller.record(is_ok);
        acknowledged.extend(is_ok.then_some(number));
    }
    acknowledged
}

async fn counts(group: &GroupHandle) -> Counts {
    let rows = group.read("").await.expect("a healthy node");
    let number = |bytes: &[u8]| u64::from_be_bytes(bytes.try_into().expect("eight bytes"));
    rows.chunks(16).map(|row| (number(&row[..8]), number(&row[8..]))).collect()
}

fn assert_once(counts: &Counts, acknowledged: &[u64]) {
    let lost: Vec<_> = acknowledged.iter().filter(|n| !counts.contains_key(n)).collect();
    assert_eq!(lost, [&0; 0], "acknowledged and not there");
    let twice: Vec<_> = counts.iter().filter(|(_, count)| **count != 1).collect();
    assert_eq!(twice, [(&0, &0); 0], "applied again although the storage had it");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn own_storage_has_one_user_and_misses_and_repeats_nothing() {
    const DEATHS: usize = 12;
    let directory = Arc::new(Directory::default());
    let of_machines = directory.clone();
    let machines: Machines = Arc::new(move |_, _| Box::new(Numbers::over(of_machines.clone())));
    let mut cluster = Cluster::prepare(Shape::new(1, 1), machines).await;
    cluster.start_all().await;
    let group = cluster.leading(1).await;
    directory.slow.store(true, SeqCst);
    let next = Arc::new(AtomicU64::new(1));
    let mut callers = Driver::new(Pace::Backoff(Duration::from_millis(2)));
    for _ in 0..8 {
        callers.spawn(|caller| propose(caller, group.clone(), next.clone()));
    }
    for death in 0..DEATHS {
        let (before, lives) = (next.load(SeqCst), directory.lives.load(SeqCst));
        wait_until(DEADLINE, "work is under way", || next.load(SeqCst) > before + 20).await;
        let kind = [ActorKind::Applier, ActorKind::Group, ActorKind::Batcher][death % 3];
        let parts = cluster.node(1).parts();
        assert!(kill(parts, kind, KillMode::Panic).is_some(), "it runs");
        let is_back = || directory.lives.load(SeqCst) > lives && is_whole(parts);
        wait_until(DEADLINE, "a next incarnation", is_back).await;
    }
    let acknowledged = callers.finish().await.concat();
    directory.slow.store(false, SeqCst);
    assert_once(&counts(&group).await, &acknowledged);
    assert!(directory.durable().0 > LogIndex::ZERO, "it was persisted meanwhile");
    // And over a restart of the node, which replays what was not persisted.
    cluster.stop(1).await;
    assert_eq!(directory.users.load(SeqCst), 0, "a node that stopped uses nothing");
    cluster.start_all().await;
    assert_once(&counts(&cluster.leading(1).await).await, &acknowledged);
    let (seen, lives) = (directory.users_seen.load(SeqCst), directory.lives.load(SeqCst));
    println!("{} acknowledged over {lives} lives", acknowledged.len());
    assert_eq!(seen, 1, "two machines over one directory");
    cluster.stop_all().await;
}

/// Goal: a group whose state cannot be copied keeps its whole catch-up tail, while the others share the journal.
/// Method: two of eight groups write one and a half times the tail. Only the first has storage of its own.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn own_storage_keeps_its_whole_tail() {
    const GROUPS: u64 = 8;
    const COMMAND_BYTES: u64 = 16 << 10;
    const TAIL_BYTES: u64 = 1 << 20;
    let directory = Arc::new(Directory::default());
    let of_machines = directory.clone();
    let machines: Machines = Arc::new(move |_, spec| match spec.id().get() {
        1 => Box::new(Numbers::over(of_machines.clone())),
        _ => Box::new(Ledger::new(Arc::default())),
    });
    let limits = LimitsConfig { catch_up_bytes: TAIL_BYTES, ..LimitsConfig::default() };
    let storage = StorageConfig { journal_bytes_max: 4 * TAIL_BYTES, ..StorageConfig::default() };
    let shape = Shape::new(1, GROUPS).limits(limits).storage(storage);
    let mut cluster = Cluster::prepare(shape, machines).await;
    cluster.start_all().await;
    let (own, other) = (cluster.leading(1).await, cluster.leading(2).await);
    let writes = 3 * TAIL_BYTES / 2 / COMMAND_BYTES;
    let kept = |group| log_entries(group) * COMMAND_BYTES;
    write(&own, 1, writes, COMMAND_BYTES as usize).await;
    let is_cut = || directory.durable().0 == own.status().last && kept(&own) <= TAIL_BYTES;
    wait_until(DEADLINE, "the state is durable, and the log is cut", is_cut).await;
    write(&other, 1, writes, COMMAND_BYTES as usize).await;
    wait_until(DEADLINE, "a log within its share", || kept(&other) <= TAIL_BYTES / GROUPS).await;
    assert!(kept(&own) > TAIL_BYTES * 3 / 4, "only {} bytes are kept", kept(&own));
    cluster.stop_all().await;
}

/// Goal: storage that is left over from another group serves no read, however far the log grows, and is not changed.
/// Method: node 3 starts with such storage; so do all three.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn storage_of_another_group_faults_its_replica() {
    let ahead = (LogIndex::new(5), None, "beyond this replica's log");
    let named = (LogIndex::ZERO, Some(GroupId::new(9)), "belongs to group 9");
    for (first, (durable, group, why)) in [(3, ahead), (1, ahead), (3, named)] {
        let left = (durable, Counts::from([(99, 1)]));
        let old = || Directory {
            durable: left.clone().into(),
            group: group.into(),
            ..Directory::default()
        };
        let directories =
            [1, 2, 3].map(|node| Arc::new(if node < first { Directory::default() } else { old() }));
        let of_machines = directories.clone();
        let machines: Machines = Arc::new(move |node, _| {
            Box::new(Numbers::over(of_machines[node.get() as usize - 1].clone()))
        });
        let mut cluster = Cluster::prepare(Shape::new(3, 1), machines).await;
        for node in 1..=3 {
            cluster.start_node(node).await;
        }
        let is_faulted = |cluster: &Cluster| matches!(cluster.group(3, 1).status().health, Health::Faulted(reason) if reason.contains(why));
        wait_until(DEADLINE, why, || is_faulted(&cluster)).await;
        for number in (1..10_u64).filter(|_| first == 3) {
            insist(&cluster.group(1, 1), number.to_be_bytes().to_vec().into()).await;
        }
        cluster.stop(3).await;
        cluster.start_node(3).await;
        wait_until(DEADLINE, "the same after a restart", || is_faulted(&cluster)).await;
        cluster.stop_all().await;
        assert_eq!(*directories[2].durable(), left);
    }
}
