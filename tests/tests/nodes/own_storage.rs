//! Goal: a machine with storage of its own has one user at a time and misses and repeats nothing,
//! whatever dies around it (AP-1, AP-8). Method: a real node over a directory in memory that notices a
//! second user; numbered commands, each proposed once; actors that panic while a slow slice is under way.
//! With snapshots, its group moves and heals: three nodes in virtual time, with crashes and failing calls.

use std::collections::BTreeMap;
use std::io::{self, Cursor, Read};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use polyraft::{
    ApplyContext, ApplyError, GroupHandle, GroupId, GroupStatus, Health, LimitsConfig, LogIndex,
    NodeId, OwnStorage, Response, State, StateMachine, StorageConfig,
};
use polyraft_actors::runtime::guard::{Kill, KillMode};
use polyraft_actors::runtime::mailbox::ActorKind;
use polyraft_actors::supervisor::actor_target::{ActorTarget, Disturbance};
use polyraft_core::cluster::cluster_version::WITH_SESSIONS;
use polyraft_core::cluster::registry::REGISTRY_GROUP;
use polyraft_harness::load::{Caller, Driver, Pace};
use polyraft_tests::harness::actor_kill::{is_whole, kill};
use polyraft_tests::harness::cluster::{
    Cluster, DEADLINE, Machines, Shape, insist, log_entries, wait_until, write,
};
use polyraft_tests::harness::ledger::block_for;
use polyraft_tests::harness::machines::Ledger;
use polyraft_tests::harness::memory_node::{
    MemoryCluster, MemoryNode, MemoryOptions, NodeRemains, Threads, keep_short_logs, simulate,
};
use tokio::time::{Instant, timeout};

/// An export begins with this many zeros, so that it has several chunks.
const PADDING_BYTES: usize = 3 << 20;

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
    has_snapshots: bool,
    /// Calls that fail once, and whether by a panic.
    failing: Mutex<BTreeMap<&'static str, bool>>,
    exported: AtomicU64,
    readers: AtomicU64,
    imports: AtomicU64,
    /// While it is set, `destroy` blocks; and whether it has.
    is_held: AtomicBool,
    has_blocked: AtomicBool,
}

impl Directory {
    fn durable(&self) -> MutexGuard<'_, (LogIndex, Counts)> {
        self.durable.lock().expect("nobody panics with it")
    }

    fn failing(&self) -> MutexGuard<'_, BTreeMap<&'static str, bool>> {
        self.failing.lock().expect("nobody panics with it")
    }

    fn fail(&self, calls: &[&'static str], panics: bool) {
        self.failing().extend(calls.iter().map(|call| (*call, panics)));
    }

    fn pass(&self, doing: &'static str) -> Result<(), ApplyError> {
        let Some(panics) = self.failing().remove(doing) else { return Ok(()) };
        assert!(!panics, "{doing} panics, as asked");
        Err(ApplyError::OwnStorage { doing, source: "as asked".into() })
    }

    /// Notes how many use the directory, including a new user.
    fn enter(&self) {
        self.users_seen.fetch_max(self.users.load(SeqCst) + self.readers.load(SeqCst) + 1, SeqCst);
    }
}

struct Export(Cursor<Vec<u8>>, Arc<Directory>);

impl Read for Export {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        if self.0.position() > 1 << 20 {
            self.1.pass("read").map_err(io::Error::other)?;
        }
        self.0.read(into).inspect(|_| self.1.exported.store(self.0.position(), SeqCst))
    }
}

impl Drop for Export {
    fn drop(&mut self) {
        self.1.readers.fetch_sub(1, SeqCst);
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
        self.directory.enter();
        self.directory.users.fetch_add(1, SeqCst);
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
        Ok(encode(&self.counts).into())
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

    fn supports_snapshots(&self) -> bool {
        self.directory.has_snapshots
    }

    fn export(&self) -> Result<Box<dyn Read + Send>, ApplyError> {
        self.directory.pass("export")?;
        self.directory.readers.fetch_add(1, SeqCst);
        let bytes = [vec![0; PADDING_BYTES], encode(&self.directory.durable().1)].concat();
        Ok(Box::new(Export(Cursor::new(bytes), self.directory.clone())))
    }

    fn import(&mut self, export: &mut dyn Read) -> Result<(), ApplyError> {
        *self.directory.durable() = (LogIndex::new(1 << 40), [(0, 2)].into());
        self.directory.pass("import")?;
        let mut bytes = Vec::new();
        export.read_to_end(&mut bytes).expect("a healthy disk");
        self.counts.extend(decode(&bytes[PADDING_BYTES..]));
        self.directory.imports.fetch_add(1, SeqCst);
        Ok(())
    }

    fn destroy(&mut self) -> Result<(), ApplyError> {
        self.directory.enter();
        self.directory.pass("destroy")?;
        while self.directory.is_held.load(SeqCst) {
            self.directory.has_blocked.store(true, SeqCst);
            block_for(Duration::from_millis(10));
        }
        *self.directory.durable() = Default::default();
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
    decode(&group.read("").await.expect("a healthy node"))
}

fn encode(counts: &Counts) -> Vec<u8> {
    counts.iter().flat_map(|(number, count)| [*number, *count]).flat_map(u64::to_be_bytes).collect()
}

fn decode(rows: &[u8]) -> Counts {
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

/// Goal: a slow `destroy` delays no other group's changes, and every call of `stop` waits for it. Method: it blocks.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_blocked_destruction_holds_back_only_the_stop_of_its_node() {
    let directory = Arc::new(Directory { is_held: true.into(), ..Directory::default() });
    let of_machines = directory.clone();
    let machines: Machines = Arc::new(move |_, spec| match spec.id().get() {
        1 => Box::new(Numbers::over(of_machines.clone())),
        _ => Box::new(Ledger::new(Arc::default())),
    });
    let mut cluster = Cluster::prepare(Shape::new(1, 1), machines).await;
    cluster.start_all().await;
    let node = cluster.node(1).clone();
    node.ready(DEADLINE).await.expect("it is alone");
    node.remove_group(GroupId::new(1)).await.expect("it exists");
    wait_until(DEADLINE, "the destruction", || directory.has_blocked.load(SeqCst)).await;
    let create = async {
        for name in 0..10 {
            let group = node.ensure_group(&name.to_string()).await.expect("a new name");
            insist(&group, "+key".into()).await;
        }
    };
    let created = timeout(DEADLINE, create).await.is_ok();
    let mut stops = Vec::new();
    for _ in 0..2 {
        stops.push(timeout(Duration::from_secs(1), node.stop()).await.is_ok());
    }
    directory.is_held.store(false, SeqCst);
    assert_eq!((created, stops), (true, vec![false; 2]));
    cluster.stop(1).await;
    cluster.try_start_node(1).await.expect("its directory is free").stop().await;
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

const GROUP: GroupId = GroupId::new(1);

/// Three nodes with a registry and short logs, in virtual time.
struct World {
    cluster: MemoryCluster,
    directories: [Arc<Directory>; 3],
    acknowledged: Vec<u64>,
    next: u64,
}

impl World {
    /// The group begins on all nodes, and then shrinks to `nodes`.
    async fn start(has_snapshots: bool, nodes: &[u64]) -> Self {
        let directories =
            [(); 3].map(|()| Arc::new(Directory { has_snapshots, ..Directory::default() }));
        let (mut options, of_machines) = (MemoryOptions::new(Threads::One, 1), directories.clone());
        options.machine = Arc::new(move |node, _| {
            Box::new(Numbers::over(of_machines[node.get() as usize - 1].clone()))
        });
        // Each step of a transfer lasts long enough to be seen.
        options.slice_takes = Duration::from_millis(20);
        keep_short_logs(&mut options.settings, 4 << 10);
        let cluster = MemoryCluster::start(3, options);
        cluster.create_group(GROUP).await;
        cluster.leader(GROUP, DEADLINE).await;
        let mut world = Self { cluster, directories, acknowledged: Vec::new(), next: 0 };
        world.write_until("durable state", |it| it.next > 20).await;
        world.move_to(nodes).await;
        let is_member = |node: &MemoryNode| {
            let voters = node.status(REGISTRY_GROUP).map(|it| it.configuration.voters.len());
            voters == Some(3) && node.parts.cluster_version() >= WITH_SESSIONS
        };
        world.write_until("a registry", |it| it.cluster.nodes.iter().all(is_member)).await;
        world.settle(nodes).await;
        world
    }

    fn directory(&self, node: u64) -> &Directory {
        &self.directories[node as usize - 1]
    }

    fn status(&self, node: u64) -> Option<GroupStatus> {
        self.cluster.node(node).status(GROUP)
    }

    fn is_faulted(&self, node: u64, why: &str) -> bool {
        matches!(self.status(node).map(|it| it.health), Some(Health::Faulted(it)) if it.contains(why))
    }

    async fn move_to(&self, nodes: &[u64]) {
        let nodes = nodes.iter().copied().map(NodeId::new);
        self.cluster.node(1).api.move_group(GROUP, nodes).await.expect("it can complete");
    }

    async fn crash(&mut self, node: u64) {
        let remains = self.cluster.crash_node(node).await;
        self.cluster.restart(node, remains);
    }

    async fn write_until(&mut self, what: &str, is_done: impl Fn(&Self) -> bool) {
        let until = Instant::now() + 2 * DEADLINE;
        while !is_done(self) {
            assert!(Instant::now() < until, "{what}: {:?}", self.status(1));
            self.next += 1;
            if let Some(group) = self.cluster.node(1).api.group("group-1")
                && group.propose(self.next.to_be_bytes().to_vec()).await.is_ok()
            {
                self.acknowledged.push(self.next);
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }

    /// Writes until exactly `nodes` have replicas and vote. Checks their storage and the runtime's rows.
    async fn settle(&mut self, nodes: &[u64]) {
        let votes = |it: GroupStatus| {
            let all = it.configuration;
            it.health == Health::Healthy
                && all.voters.contains(&it.replica)
                && all.members.len() == nodes.len()
        };
        let is_placed = |it: &Self| {
            (1..=3).all(|node| it.status(node).map(votes) == nodes.contains(&node).then_some(true))
        };
        self.write_until("the replicas are in place", is_placed).await;
        for node in nodes {
            let group = self.cluster.node(*node).group(GROUP).with_deadline(DEADLINE);
            assert_once(&counts(&group).await, &self.acknowledged);
        }
        let rows = |node: &u64| {
            let store = self.cluster.node(*node).parts.state.copies();
            store.rows_after(GROUP, b"", 1 << 19).expect("a healthy disk")
        };
        let are_equal = || nodes.iter().map(rows).all(|it| it.1 && it == rows(&nodes[0]));
        wait_until(DEADLINE, "equal rows of the runtime, without the export", are_equal).await;
        for (node, directory) in (1..).zip(&self.directories) {
            assert_eq!(directory.users_seen.load(SeqCst), 1, "node {node}");
            assert_eq!(directory.durable().1.is_empty(), !nodes.contains(&node), "node {node}");
        }
    }
}

/// Goal: a move completes under writes, whichever call of the machine fails. Method: each fails once, by an error and by
/// a panic. A failed import leaves garbage and a high index, as a crash within it might.
#[test]
fn a_group_moves_although_its_machine_fails() {
    for panics in [false, true] {
        simulate(async {
            let mut world = World::start(true, &[1]).await;
            world.directory(1).fail(&["export", "read", "destroy"], panics);
            world.directory(2).fail(&["import"], panics);
            let lives = world.directory(1).lives.load(SeqCst);
            world.move_to(&[2]).await;
            world.write_until("a fault", |it| it.is_faulted(2, "failed to import")).await;
            assert_eq!(world.status(1).expect("it stays").configuration.voters.len(), 1);
            assert_eq!(world.directory(1).lives.load(SeqCst), lives, "the sender goes on");
            world.crash(2).await;
            world.write_until("a failed removal", |it| it.directory(1).failing().is_empty()).await;
            world.crash(1).await;
            world.settle(&[2]).await;
            world.cluster.stop().await;
        });
    }
}

/// Goal: an export that keeps failing is not repeated at once. Method: its failure is renewed as soon as it has happened.
#[test]
fn a_failed_export_is_repeated_after_a_pause() {
    simulate(async {
        let mut world = World::start(true, &[1]).await;
        world.directory(1).fail(&["export"], false);
        world.move_to(&[2]).await;
        let mut failed = Vec::new();
        for _ in 0..4 {
            world.directory(1).fail(&["export"], false);
            world.write_until("a failed export", |it| it.directory(1).failing().is_empty()).await;
            failed.push(Instant::now());
        }
        assert!(failed[3] - failed[0] > Duration::from_millis(2_800), "{failed:?}");
        world.settle(&[2]).await;
        world.cluster.stop().await;
    });
}

/// Goal: a move survives a crash at each stage. Method: a node crashes, or one actor dies.
#[test]
fn a_group_moves_although_nodes_and_actors_die() {
    let sending: fn(&World) -> bool = |it| it.directory(1).exported.load(SeqCst) > 1 << 20;
    let installed: fn(&World) -> bool = |it| it.status(2).is_some();
    let imported: fn(&World) -> bool = |it| it.directory(2).imports.load(SeqCst) > 0;
    let cases = [
        (sending, 1, None),
        (sending, 2, None),
        (sending, 1, Some(ActorTarget::OfGroup(ActorKind::Applier, GROUP))),
        (installed, 2, None),
        (installed, 2, Some(ActorTarget::OfNode(ActorKind::Supervisor))),
        (imported, 2, None),
    ];
    for (is_reached, node, actor) in cases {
        simulate(async {
            let mut world = World::start(true, &[1]).await;
            world.move_to(&[1, 2]).await;
            wait_until(DEADLINE, "the stage", || is_reached(&world)).await;
            let kill = Disturbance::Kill(Kill { mode: KillMode::Panic });
            match actor {
                Some(actor) => _ = actor.disturb(&world.cluster.node(node).parts, kill),
                None => world.crash(node).await,
            }
            world.settle(&[1, 2]).await;
            world.cluster.stop().await;
        });
    }
}

/// Goal: logs are cut while a node is away, and it returns by a snapshot. Method: it loses nothing, its machine's
/// storage, its data directory, or both.
#[test]
fn a_replica_returns_whatever_it_has_lost() {
    for (loses_own, loses_data) in [(false, false), (true, false), (false, true), (true, true)] {
        simulate(async {
            let mut world = World::start(true, &[1, 2, 3]).await;
            let last = world.status(3).expect("it is there").last.get();
            let remains = world.cluster.crash_node(3).await;
            let is_cut =
                |it: Option<GroupStatus>| it.is_some_and(|it| it.compacted.get() > last + 2);
            world.write_until("cut logs", |it| is_cut(it.status(1)) && is_cut(it.status(2))).await;
            if loses_own {
                *world.directory(3).durable() = Default::default();
            }
            world.cluster.restart(3, if loses_data { NodeRemains::wiped() } else { remains });
            let until = Instant::now() + DEADLINE;
            while world.directory(3).imports.load(SeqCst) == 0 {
                assert!(Instant::now() < until, "no import: {:?}", world.status(3));
                for other in [1, 2].map(NodeId::new).into_iter().filter(|_| loses_data) {
                    world.cluster.reconnect(NodeId::new(3), other);
                }
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
            world.settle(&[1, 2, 3]).await;
            world.cluster.stop().await;
        });
    }
}

/// Goal: without snapshots, a group shrinks but gets no new replica. Method: changes through nodes with and without one.
#[test]
fn a_change_that_needs_a_snapshot_is_refused_without_them() {
    simulate(async {
        let mut world = World::start(false, &[1, 2]).await;
        let [one, two, three] = [1, 2, 3].map(NodeId::new);
        for node in [1, 3].map(|node| &world.cluster.node(node).api) {
            let mut outcomes = node.move_groups([(GROUP, Vec::new())]).await;
            outcomes.push(node.move_group(GROUP, [one, three]).await);
            outcomes.push(node.remove_node(two, false).await);
            for outcome in outcomes {
                let why = outcome.expect_err("it would never end").to_string();
                assert!(why.contains("\"group-1\" cannot get a replica on node 3"), "{why}");
            }
        }
        world.cluster.node(1).api.remove_node(three, false).await.expect("it has no replica");
        world.settle(&[1, 2]).await;
        world.cluster.stop().await;
    });
}

/// Goal: a backup has a machine's own storage, and a recovery goes on from it. Method: it is restored into three new nodes, two
/// of which then die.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn own_storage_is_restored_and_recovered() {
    let start = async |nodes| {
        let directories =
            [(); 3].map(|()| Arc::new(Directory { has_snapshots: true, ..Directory::default() }));
        let cluster = polyraft::LocalCluster::start_with(nodes, move |config, _| {
            Box::new(Numbers::over(directories[config.node_id().get() as usize - 1].clone()))
        });
        cluster.await.expect("free ports")
    };
    let add = async |cluster: &polyraft::LocalCluster, number: u64| {
        let group = cluster.node(1).ensure_group("own").await.expect("it has a quorum");
        insist(&group, number.to_be_bytes().to_vec().into()).await;
        Vec::from_iter(counts(&group).await.into_keys())
    };
    let (old, dir) = (start(1).await, tempfile::tempdir().unwrap());
    add(&old, 1).await;
    assert!(old.node(1).backup(&dir, Default::default()).await.unwrap().manifest.is_complete());
    old.stop().await;

    let new = start(3).await;
    new.node(2).restore(&dir, Default::default()).await.unwrap();
    assert_eq!(add(&new, 2).await, [1, 2]);
    new.node(2).stop().await;
    new.node(3).stop().await;
    wait_until(DEADLINE, "lost links", || new.node(1).links().iter().all(|it| !it.connected)).await;
    let plan = new.node(1).plan_recovery([2, 3].map(NodeId::new), []).await.unwrap();
    new.node(1).recover(&plan).await.unwrap();
    assert_eq!(add(&new, 3).await, [1, 2, 3]);
    new.stop().await;
}
