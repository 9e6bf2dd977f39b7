//! Goal: a replica goes only to a node that can run it, an older machine applies nothing that it could misread, and replicas that
//! differ without a majority are known as such.
//!
//! Method: scripted and seeded runs in virtual time, with nodes that are restarted as other programs.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::io::Read;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use polyraft::backup::{self, BackupOptions, RestoreOptions};
use polyraft::{
    ApplyContext, ApplyError, Bytes, GroupId, Health, LogIndex, MetadataError, NoMachine, Node,
    NodeId, OwnStorage, REGISTRY_GROUP, RegistryRefusal, Response, State, StateMachine, TopicError,
    TopicSpec,
};
use polyraft_actors::control::{machine_calls, registry_client};
use polyraft_core::cluster::registry::{Command, LayoutCommand, Placement};
use polyraft_service::cluster::cluster_view::ClusterView;
use polyraft_tests::harness::memory_node::{
    MemoryCluster, MemoryOptions, NodeRemains, Threads, settings, simulate, wait_until,
};
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use tokio::time::sleep;

const DEADLINE: Duration = Duration::from_secs(120);

const SEEDS: u64 = 12;
/// The mark of a [`Register`] that applies no command.
const FAILS: u8 = 9;

thread_local! {
    /// Whether a machine of this test has applied a command of a later version.
    static MISREAD: Cell<bool> = const { Cell::new(false) };
}

/// Stores the last command, and then its own `mark`. Commands that begin with `new` need version 2.
struct Register {
    version: u32,
    mark: u8,
}

impl StateMachine for Register {
    fn machine_version(&self) -> u32 {
        self.version
    }

    fn apply(
        &mut self,
        state: &mut dyn State,
        _: &ApplyContext,
        command: &[u8],
    ) -> Result<Response, ApplyError> {
        if self.mark == FAILS {
            return Err(ApplyError::other("it fails"));
        }
        if self.version < 2 && command.starts_with(b"new") {
            MISREAD.set(true);
        }
        state.put(b"last", [command, &[self.mark]].concat().into())?;
        Ok(Response::Accepted(Bytes::new()))
    }

    fn query(&self, state: &dyn State, _: &[u8]) -> Result<Bytes, ApplyError> {
        Ok(state.get(b"last")?.unwrap_or_default())
    }
}

/// Storage of a machine's own, which holds nothing but its index. Clones share it.
#[derive(Clone, Default)]
struct Stored {
    version: u32,
    durable: Arc<AtomicU64>,
    imports: Arc<AtomicU64>,
}

impl StateMachine for Stored {
    fn machine_version(&self) -> u32 {
        self.version
    }

    fn apply(
        &mut self,
        _: &mut dyn State,
        _: &ApplyContext,
        _: &[u8],
    ) -> Result<Response, ApplyError> {
        Ok(Response::Accepted(Bytes::new()))
    }

    fn query(&self, _: &dyn State, _: &[u8]) -> Result<Bytes, ApplyError> {
        Ok(Bytes::new())
    }

    fn own_storage(&mut self) -> Option<&mut dyn OwnStorage> {
        Some(self)
    }
}

impl OwnStorage for Stored {
    fn durable(&self) -> LogIndex {
        LogIndex::new(self.durable.load(Relaxed))
    }

    fn begin(&mut self) {}

    fn rollback(&mut self) {}

    fn persist(&mut self, applied: LogIndex) -> Result<(), ApplyError> {
        self.durable.store(applied.get(), Relaxed);
        Ok(())
    }

    fn supports_snapshots(&self) -> bool {
        true
    }

    fn export(&self) -> Result<Box<dyn Read + Send>, ApplyError> {
        Ok(Box::new(&b"rows"[..]))
    }

    fn import(&mut self, _: &mut dyn Read) -> Result<(), ApplyError> {
        self.imports.fetch_add(1, Relaxed);
        Ok(())
    }

    fn destroy(&mut self) -> Result<(), ApplyError> {
        self.persist(LogIndex::ZERO)
    }
}

/// Restarts a node as a program with one kind, and waits until the registry knows that.
async fn run(cluster: &mut MemoryCluster, id: u64, (kind, version): (&str, u32), mark: u8) {
    let remains = cluster.crash_node(id).await;
    cluster.options.settings.profile.machines = [(kind.to_owned(), version)].into();
    cluster.options.service = Arc::new(move |_| Some(Box::new(Register { version, mark })));
    cluster.restart(id, remains);
    cluster.node(id).started().await;
    let is_known = |node: &Node| node.metadata().machines(NodeId::new(id)).eq([(kind, version)]);
    wait_until("its machines", DEADLINE, || cluster.nodes.iter().all(|it| is_known(&it.api))).await;
}

async fn start(programs: &[(&str, u32)]) -> MemoryCluster {
    start_seed(programs, 1).await
}

async fn start_seed(programs: &[(&str, u32)], seed: u64) -> MemoryCluster {
    let mut options = MemoryOptions::new(Threads::One, seed);
    options.settings = settings(Duration::from_millis(100), 2, 10);
    options.weather.delay = Duration::from_millis(5);
    let mut cluster = MemoryCluster::start(programs.len() as u64, options);
    for node in &cluster.nodes {
        node.started().await.ready(DEADLINE).await.expect("nothing has failed");
    }
    for (id, program) in (1..).zip(programs) {
        run(&mut cluster, id, *program, 0).await;
    }
    cluster
}

async fn create(node: &Node, partitions: u32) -> Vec<GroupId> {
    let topic = node.ensure_topic(TopicSpec::new("accounts", "bank").partitions(partitions)).await;
    topic
        .expect("three nodes have it")
        .partitions()
        .expect("it is new")
        .iter()
        .map(|it| it.id())
        .collect()
}

async fn write(cluster: &MemoryCluster, through: u64, command: &'static str) {
    let topic = cluster.node(through).api.ensure_topic(TopicSpec::new("accounts", "bank")).await;
    let partition = topic.expect("it exists").partition(0).expect("it has one");
    partition.with_deadline(DEADLINE).propose(command).await.expect("a majority serves");
}

fn hosts(node: &Node, groups: &[GroupId]) -> BTreeSet<u64> {
    let assignments = groups.iter().filter_map(|group| node.metadata().assignment(*group));
    assignments.flat_map(|it| it.nodes()).map(NodeId::get).collect()
}

async fn is_too_old(cluster: &MemoryCluster, id: u64, group: GroupId) {
    wait_until("the fault", DEADLINE, || {
        let health = cluster.node(id).status(group).map(|status| status.health);
        matches!(health, Some(Health::Faulted(why)) if why.contains("has version 1, and the group needs 2"))
    })
    .await;
}

#[test]
fn new_partitions_and_moves_leave_out_a_node_without_the_kind() {
    simulate(async {
        let cluster = start(&[("bank", 1), ("bank", 1), ("bank", 1), ("other", 1)]).await;
        let node = &cluster.node(4).api;
        let groups = create(node, 12).await;
        sleep(DEADLINE).await;
        assert_eq!(hosts(node, &groups), [1, 2, 3].into(), "the balancer must not use node 4");

        let moved = node.move_group(groups[0], [1, 2, 4].map(NodeId::new)).await;
        assert_eq!(moved, Err(RegistryRefusal::NoMachine(NodeId::new(4)).into()));
        let pinned = TopicSpec::new("pinned", "bank").pin(0, [1, 2, 4].map(NodeId::new));
        let refused = node.create_topic(pinned).await.unwrap_err();
        assert_eq!(refused, RegistryRefusal::NoMachine(NodeId::new(4)).into());
        let refused = node.add_group("plain", []).await.unwrap_err();
        assert_eq!(refused, RegistryRefusal::NoMachine(NodeId::new(1)).into());
        for kind in ["mistyped", "other"] {
            let refused = node.create_topic(TopicSpec::new("more", kind)).await.unwrap_err();
            assert!(matches!(refused, MetadataError::NoMachine { .. }), "{refused}");
        }
        (1..=3).for_each(|id| cluster.node(id).api.fitness().set_refusal("bank", Some("no topic")));
        sleep(DEADLINE).await;
        let are_ready = cluster.nodes.iter().all(|it| it.api.unready().is_empty());
        assert!(are_ready, "node 4 does no better for a kind that it lacks");
        cluster.stop().await;
    });
}

#[test]
fn a_service_is_ready_beside_a_registry_without_a_quorum() {
    simulate(async {
        let mut cluster = start(&[[("bank", 1); 3], [("other", 1); 3]].concat()).await;
        let node = cluster.node(1).api.clone();
        create(&node, 1).await;
        write(&cluster, 1, "old").await;
        for id in 4..=6 {
            cluster.crash_node(id).await;
        }
        sleep(DEADLINE).await;
        write(&cluster, 1, "old").await;
        assert_eq!(node.unready(), ["the registry: no leader"]);
        assert_eq!(node.fitness().unready_except(&[REGISTRY_GROUP].into()), [""; 0]);
        drop(node);
        cluster.stop().await;
    });
}

#[test]
fn groups_without_a_topic_stay_off_nodes_that_join_without_their_machine() {
    simulate(async {
        let mut cluster = start(&[("", 0); 3]).await;
        let node = cluster.node(1).api.clone();
        let group = node.add_group("everywhere", []).await.unwrap();
        let on_three = node.add_group("on-three", [1, 2, 3].map(NodeId::new)).await.unwrap();
        let on_all = node.add_group("on-all", []).await.unwrap();
        let moving = [(on_three, &[1, 2, 4][..]), (on_all, &[4])];
        for id in [4, 5] {
            node.add_node(NodeId::new(id), format!("node-{id}:1")).await.unwrap();
        }
        for (group, to) in moving {
            let to = to.iter().copied().map(NodeId::new).collect();
            let command = Command::MoveGroup { group, placement: Placement::Nodes(to) };
            registry_client::insist(&cluster.node(1).parts, command).await.unwrap();
        }
        cluster.options.settings.profile.machines = [("bank".to_owned(), 1)].into();
        cluster.options.service = Arc::new(|_| Some(Box::new(NoMachine::new("only a bank"))));
        cluster.list(5);
        for id in [4, 5] {
            cluster.restart(id, NodeRemains::empty(id));
        }
        for id in [4, 5] {
            cluster
                .node(id)
                .started()
                .await
                .ready(DEADLINE)
                .await
                .expect("it has no faulted replica");
        }
        wait_until("the group", DEADLINE, || {
            let metadata = node.metadata();
            let record = &metadata.groups()[&group];
            [4, 5].iter().all(|id| metadata.labels(NodeId::new(*id)).is_some())
                && record.is_settled
                && record.replicas.len() == 3
        })
        .await;
        for group in [group, on_three, on_all] {
            assert_eq!(hosts(&node, &[group]), [1, 2, 3].into(), "{group}");
        }
        drop(node);
        cluster.stop().await;
    });
}

#[test]
fn a_topic_that_grows_counts_the_nodes_with_its_kind_or_its_replicas() {
    simulate(async {
        let mut cluster = start(&[("bank", 1), ("bank", 1), ("bank", 1), ("other", 1)]).await;
        let node = cluster.node(1).api.clone();
        node.create_topic(TopicSpec::new("accounts", "bank").voters_max(5)).await.unwrap();
        for (id, kind, voters) in [(3, "other", 3), (3, "bank", 3), (4, "bank", 4)] {
            run(&mut cluster, id, (kind, 1), 0).await;
            assert_eq!(node.metadata().topic("accounts").unwrap().config().spread.voters, voters);
        }
        drop(node);
        cluster.stop().await;
    });
}

#[test]
fn the_balancer_uses_a_node_once_its_machine_is_as_new_as_the_groups() {
    simulate(async {
        let mut cluster = start(&[("bank", 2), ("bank", 2), ("bank", 2), ("other", 1)]).await;
        let node = cluster.node(1).api.clone();
        let groups = create(&node, 12).await;
        run(&mut cluster, 4, ("bank", 1), 0).await;
        sleep(DEADLINE).await;
        assert_eq!(hosts(&node, &groups), [1, 2, 3].into());
        run(&mut cluster, 4, ("bank", 2), 0).await;
        wait_until("a move to node 4", DEADLINE, || hosts(&node, &groups).contains(&4)).await;
        drop(node);
        cluster.stop().await;
    });
}

#[test]
fn a_node_may_go_back_until_a_caller_has_been_told_of_the_new_version() {
    simulate(async {
        let mut cluster = start(&[("bank", 2); 3]).await;
        let group = create(&cluster.node(1).api, 1).await[0];
        run(&mut cluster, 3, ("bank", 1), 0).await;
        write(&cluster, 3, "old").await;
        assert_eq!(cluster.node(1).api.machine_version(group).await, Ok(1));
        run(&mut cluster, 3, ("bank", 2), 0).await;
        assert_eq!(cluster.node(1).api.machine_version(group).await, Ok(2));
        write(&cluster, 1, "new").await;
        // From the log at first, and then from the flushed state.
        for _ in 0..2 {
            run(&mut cluster, 3, ("bank", 1), 0).await;
            is_too_old(&cluster, 3, group).await;
            write(&cluster, 3, "newer").await;
            run(&mut cluster, 3, ("bank", 2), 0).await;
            let own = cluster.node(3).group(group).with_deadline(DEADLINE);
            assert_eq!(own.read("").await.expect("it has healed"), "newer\0");
            sleep(DEADLINE).await;
        }
        cluster.stop().await;
    });
}

#[test]
fn a_read_that_waits_for_a_replica_as_it_faults_is_answered_by_another() {
    simulate(async {
        let mut cluster = start(&[("bank", 2); 3]).await;
        let group = create(&cluster.node(1).api, 1).await[0];
        run(&mut cluster, 3, ("bank", 2), FAILS).await;
        let leader = cluster.leader(group, DEADLINE).await;
        assert_ne!(leader, 3);
        let own = cluster.node(3).group(group).with_deadline(DEADLINE);
        own.read("").await.expect("it serves");
        write(&cluster, leader, "new").await;
        let health = || cluster.node(3).status(group).map(|status| status.health);
        assert!(!matches!(health(), Some(Health::Faulted(_))), "the read must begin before");
        assert_eq!(own.read("").await.expect("a majority serves"), "new\0");
        assert!(matches!(health(), Some(Health::Faulted(_))));
        cluster.stop().await;
    });
}

fn replacing() -> RestoreOptions {
    let mut options = RestoreOptions::default();
    (options.replace, options.anew) = (true, true);
    options
}

async fn refusal(node: &Node, dir: &Path) -> String {
    polyraft::with_causes(&node.restore(dir, replacing()).await.expect_err("it is refused"))
}

#[test]
fn an_earlier_backup_takes_the_version_back_only_when_all_nodes_have_gone_back() {
    simulate(async {
        backup::transfer::block_in_place();
        let (mut cluster, dir) = (start(&[("bank", 2); 3]).await, tempfile::tempdir().unwrap());
        let group = create(&cluster.node(1).api, 1).await[0];
        write(&cluster, 1, "old").await;
        cluster.node(1).api.backup(dir.path(), BackupOptions::default()).await.unwrap();
        assert_eq!(cluster.node(1).api.machine_version(group).await, Ok(2));

        cluster.node(1).api.restore(dir.path(), replacing()).await.unwrap();
        run(&mut cluster, 3, ("bank", 1), 0).await;
        write(&cluster, 1, "new").await;
        is_too_old(&cluster, 3, group).await;
        assert!(!MISREAD.get());

        for id in [1, 2] {
            run(&mut cluster, id, ("bank", 1), 0).await;
        }
        cluster.node(1).api.restore(dir.path(), replacing()).await.unwrap();
        for id in 1..=3 {
            let own = cluster.node(id).group(group).with_deadline(DEADLINE);
            assert_eq!(own.read("").await.expect("it is restored"), "old\0");
        }
        cluster.stop().await;
    });
}

#[test]
fn a_restore_leaves_out_whichever_node_has_gone_back_and_names_a_newer_one_that_is_down() {
    for old in 1..=3 {
        simulate(async {
            backup::transfer::block_in_place();
            let (mut cluster, dir) = (start(&[("bank", 2); 3]).await, tempfile::tempdir().unwrap());
            let group = create(&cluster.node(1).api, 1).await[0];
            cluster.node(1).api.backup(dir.path(), BackupOptions::default()).await.unwrap();
            assert_eq!(cluster.node(1).api.machine_version(group).await, Ok(2));
            run(&mut cluster, old, ("bank", 1), 0).await;
            cluster.node(1).api.restore(dir.path(), replacing()).await.unwrap();
            write(&cluster, old, "new").await;
            assert!(!MISREAD.get() && !hosts(&cluster.node(1).api, &[group]).contains(&old));

            let [second, newer] = [old % 3 + 1, (old + 1) % 3 + 1];
            run(&mut cluster, second, ("bank", 1), 0).await;
            let refused = refusal(&cluster.node(old).api, dir.path()).await;
            assert!(refused.contains("it would take no writes: they need 2 nodes"), "{refused}");
            let _down = cluster.crash_node(newer).await;
            sleep(DEADLINE).await;
            let refused = refusal(&cluster.node(old).api, dir.path()).await;
            let named = format!("node {newer} does not run, and no other has");
            assert!(refused.contains(&named), "{refused}");
            cluster.stop().await;
        });
    }
}

#[test]
fn a_topic_that_is_deleted_and_restored_keeps_the_version() {
    simulate(async {
        backup::transfer::block_in_place();
        let (mut cluster, dir) = (start(&[("bank", 2); 3]).await, tempfile::tempdir().unwrap());
        let node = cluster.node(1).api.clone();
        let deleted = create(&node, 1).await[0];
        node.backup(dir.path(), BackupOptions::default()).await.unwrap();
        assert_eq!(node.machine_version(deleted).await, Ok(2));
        let topic = node.metadata().topic("accounts").unwrap().clone();
        node.delete_topic(topic.id(), topic.epoch()).await.unwrap();
        sleep(DEADLINE).await;
        node.restore(dir.path(), replacing()).await.unwrap();
        let restored = create(&node, 1).await[0];
        run(&mut cluster, 3, ("bank", 1), 0).await;
        write(&cluster, 1, "new").await;
        is_too_old(&cluster, 3, restored).await;
        assert!(!MISREAD.get());
        drop(node);
        cluster.stop().await;
    });
}

#[test]
fn a_group_on_every_node_is_restored_without_a_node_that_has_gone_back() {
    simulate(async {
        backup::transfer::block_in_place();
        let (mut cluster, dir) = (start(&[("", 2); 3]).await, tempfile::tempdir().unwrap());
        let node = cluster.node(1).api.clone();
        let group = node.ensure_group("everywhere").await.unwrap().id();
        node.backup(dir.path(), BackupOptions::default()).await.unwrap();
        assert_eq!(node.machine_version(group).await, Ok(2));
        run(&mut cluster, 3, ("", 1), 0).await;
        let restored = node.restore(dir.path(), replacing()).await.unwrap();
        assert!(restored.warnings.concat().contains("node 3 gets no replica"), "{restored:?}");
        assert_eq!((hosts(&node, &[group]), restored.copying.len()), ([1, 2].into(), 0));
        run(&mut cluster, 3, ("", 2), 0).await;
        wait_until("its third replica", 10 * DEADLINE, || hosts(&node, &[group]).contains(&3))
            .await;
        drop(node);
        cluster.stop().await;
    });
}

#[test]
fn a_recovery_from_a_replica_that_has_missed_the_version_keeps_it() {
    simulate(async {
        let mut cluster = start(&[("bank", 2); 3]).await;
        let node = cluster.node(1).api.clone();
        let group = create(&node, 1).await[0];
        write(&cluster, 1, "old").await;
        // Only the registry has it, as if the group's entry had not reached the survivor.
        let required = LayoutCommand::RequireVersion(group, 2).into();
        registry_client::insist(&cluster.node(1).parts, required).await.unwrap();
        sleep(DEADLINE).await;
        let _lost = [cluster.crash_node(2).await, cluster.crash_node(3).await];
        sleep(DEADLINE).await;
        let plan = node.plan_recovery([2, 3].map(NodeId::new), []).await.unwrap();
        node.recover(&plan).await.unwrap();
        drop(node);
        run(&mut cluster, 1, ("bank", 1), 0).await;
        is_too_old(&cluster, 1, group).await;
        cluster.stop().await;
    });
}

#[test]
fn a_recovery_keeps_a_version_that_only_a_node_without_replicas_has_read() {
    simulate(async {
        // The registry is on seven of them.
        let mut cluster = start(&[("bank", 2); 8]).await;
        let caller = cluster.node(8).api.clone();
        let spec = TopicSpec::new("accounts", "bank").pin(0, [1, 2, 3].map(NodeId::new));
        let group = caller.ensure_topic(spec).await.unwrap().partition(0).unwrap().id();
        write(&cluster, 1, "old").await;
        assert_eq!(hosts(&caller, &[REGISTRY_GROUP]), (1..=7).collect());
        let behind = cluster.crash_node(1).await;
        sleep(DEADLINE).await;
        // As `machine_version` does, once it has heard all replicas.
        machine_calls::require_version(&cluster.node(8).parts, group, 2).await.unwrap();
        let mut lost = Vec::new();
        for id in 2..=7 {
            lost.push(cluster.crash_node(id).await);
        }
        cluster.restart(1, behind);
        sleep(DEADLINE).await;
        let survivor = cluster.node(1).api.clone();
        assert_eq!(survivor.metadata().required_version(group), 2, "node 8 has told it");
        let plan = survivor.plan_recovery((2..=7).map(NodeId::new), []).await.unwrap();
        survivor.recover(&plan).await.unwrap();
        assert_eq!(survivor.read_metadata().await.unwrap().required_version(group), 2);
        drop((caller, survivor));
        run(&mut cluster, 1, ("bank", 1), 0).await;
        is_too_old(&cluster, 1, group).await;
        cluster.stop().await;
    });
}

#[test]
fn a_handle_keeps_a_version_only_for_the_partition_that_has_recorded_it() {
    simulate(async {
        let mut cluster = start(&[("bank", 2); 3]).await;
        let node = cluster.node(1).api.clone();
        let handle = node.ensure_topic(TopicSpec::new("accounts", "bank")).await.unwrap();
        let first = handle.partition_with_version(0, 2).await.unwrap().id();
        let down = cluster.crash_node(3).await;
        sleep(DEADLINE).await;
        handle.partition_with_version(0, 2).await.expect("no replica is asked again");
        let new = node.ensure_topic(TopicSpec::new("accounts", "bank")).await.unwrap();
        new.partition_with_version(0, 2).await.expect("a majority serves");
        cluster.restart(3, down);
        run(&mut cluster, 3, ("bank", 1), 0).await;
        is_too_old(&cluster, 3, first).await;

        let topic = node.metadata().topic("accounts").unwrap().clone();
        node.delete_topic(topic.id(), topic.epoch()).await.unwrap();
        create(&node, 1).await;
        sleep(DEADLINE).await;
        let refused = handle.partition_with_version(0, 2).await.err();
        assert!(matches!(refused, Some(TopicError::OlderMachine { found: 1, .. })), "{refused:?}");
        drop((node, handle, new));
        cluster.stop().await;
    });
}

#[test]
fn a_repeated_restore_names_the_groups_that_are_faulted_and_keeps_their_writes() {
    simulate(async {
        backup::transfer::block_in_place();
        let (mut cluster, dir) = (start(&[("bank", 2); 3]).await, tempfile::tempdir().unwrap());
        let node = cluster.node(1).api.clone();
        let group = create(&node, 1).await[0];
        assert_eq!(node.machine_version(group).await, Ok(2));
        node.backup(dir.path(), BackupOptions::default()).await.unwrap();
        assert_eq!(node.restore(dir.path(), replacing()).await.unwrap().faulted, [""; 0]);
        run(&mut cluster, 3, ("bank", 1), 0).await;
        is_too_old(&cluster, 3, group).await;
        write(&cluster, 1, "later").await;
        let again = node.restore(dir.path(), RestoreOptions::default()).await.unwrap();
        assert_eq!([again.skipped, again.faulted], [["accounts/0"]; 2]);
        assert_eq!(cluster.node(1).group(group).read("").await.unwrap(), "later\0");
        drop(node);
        cluster.stop().await;
    });
}

/// Node 3's machine is older than it announces, as after a rollback that the restore has not seen yet.
#[test]
fn a_restored_group_takes_writes_although_its_third_replica_is_faulted() {
    simulate(async {
        backup::transfer::block_in_place();
        let (mut cluster, dir) = (start(&[("bank", 2); 3]).await, tempfile::tempdir().unwrap());
        let node = cluster.node(1).api.clone();
        let group = create(&node, 1).await[0];
        assert_eq!(node.machine_version(group).await, Ok(2));
        node.set_preferred_leader(group, Some(NodeId::new(1))).await.unwrap();
        node.backup(dir.path(), BackupOptions::default()).await.unwrap();
        let remains = cluster.crash_node(3).await;
        cluster.options.service = Arc::new(|_| Some(Box::new(Register { version: 1, mark: 0 })));
        cluster.restart(3, remains);
        is_too_old(&cluster, 3, group).await;
        let restored = node.restore(dir.path(), replacing()).await.unwrap();
        assert_eq!([restored.copying, restored.faulted].concat(), ["accounts/0"]);
        write(&cluster, 1, "new").await;
        is_too_old(&cluster, 3, group).await;
        drop(node);
        cluster.stop().await;
    });
}

#[test]
fn a_node_that_starts_with_too_old_a_machine_serves_its_first_call_by_others() {
    simulate(async {
        let mut cluster = start(&[("", 2); 3]).await;
        let group = cluster.node(1).api.ensure_group("plain").await.unwrap().id();
        assert_eq!(cluster.node(1).api.machine_version(group).await, Ok(2));
        sleep(DEADLINE).await;
        let remains = cluster.crash_node(3).await;
        cluster.options.service = Arc::new(|_| Some(Box::new(Register { version: 1, mark: 0 })));
        cluster.restart(3, remains);
        cluster.node(3).started().await;
        cluster.node(3).group(group).read("").await.expect("a majority serves");
        is_too_old(&cluster, 3, group).await;
        cluster.stop().await;
    });
}

#[test]
fn a_kind_that_is_too_old_everywhere_leaves_the_nodes_ready_for_another_kind() {
    simulate(async {
        let mut cluster = start(&[("bank", 2); 3]).await;
        let group = create(&cluster.node(1).api, 1).await[0];
        assert_eq!(cluster.node(1).api.machine_version(group).await, Ok(2));
        cluster.options.settings.profile.machines = [("bank".into(), 1), ("mail".into(), 1)].into();
        cluster.options.service = Arc::new(|_| Some(Box::new(Register { version: 1, mark: 0 })));
        sleep(DEADLINE).await;
        for id in 1..=3 {
            let remains = cluster.crash_node(id).await;
            cluster.restart(id, remains);
            is_too_old(&cluster, id, group).await;
        }
        let ready = || cluster.nodes.iter().filter(|it| it.api.unready().is_empty()).count();
        sleep(DEADLINE).await;
        assert_eq!(ready(), 0, "nothing serves");
        cluster.node(1).api.create_topic(TopicSpec::new("mail", "mail")).await.unwrap();
        sleep(DEADLINE).await;
        assert_eq!(ready(), 3);
        cluster.stop().await;
    });
}

#[test]
fn the_view_of_the_cluster_names_a_duty_that_fails_on_all_nodes() {
    simulate(async {
        let cluster = start(&[("bank", 1); 3]).await;
        let lead = async |id| {
            let topic = cluster.node(id).api.ensure_topic(TopicSpec::new("accounts", "bank")).await;
            topic.unwrap().lead(async |_, _| Err("no route".into())).await;
        };
        let duties = async { tokio::join!(lead(1), lead(2), lead(3)) };
        tokio::time::timeout(2 * DEADLINE, duties).await.unwrap_err();
        let troubles = ClusterView::of(&cluster.node(2).api).await.health.unwrap().node_troubles();
        assert!(
            troubles.contains("a duty of kind \"bank\" has kept failing on nodes 1,2,3"),
            "{troubles}"
        );
        cluster.stop().await;
    });
}

/// Nodes 1 and 2 have version 2, and keep its answer for good. The others change their programs.
async fn change_programs_at_random(seed: u64) -> usize {
    backup::transfer::block_in_place();
    let (mut random, dir) =
        (StdRng::seed_from_u64(seed), tempfile::tempdir().expect("a directory"));
    let mut cluster =
        start_seed(&[("bank", 2), ("bank", 2), ("bank", 2), ("other", 1)], seed).await;
    let node = cluster.node(1).api.clone();
    let (group, mut is_told, mut new_writes) = (create(&node, 1).await[0], false, 0);
    write(&cluster, 1, "old").await;
    node.backup(dir.path(), BackupOptions::default()).await.expect("all nodes run");
    for _ in 0..16 {
        let (other, is_on_4) = (random.random_range(3..=4), hosts(&node, &[group]).contains(&4));
        // Any of the calls may fail while a replica is faulted.
        match random.random_range(0..7) {
            0..=2 => {
                let program = [("bank", 1), ("bank", 2), ("other", 1)][random.random_range(0..3)];
                run(&mut cluster, other, program, 0).await;
            }
            3 | 4 => is_told |= node.machine_version(group).await == Ok(2),
            5 => drop(node.move_group(group, [1, 2, other].map(NodeId::new)).await),
            _ => drop(node.restore(dir.path(), replacing()).await),
        }
        let lacks_kind = node.metadata().nodes_without("bank").contains(&NodeId::new(4));
        let has_arrived = !is_on_4 && hosts(&node, &[group]).contains(&4);
        assert!(!(lacks_kind && has_arrived), "seed {seed}: a replica went to another program");
        let handle = cluster.node(1).group(group);
        new_writes += usize::from(is_told && handle.propose("new").await.is_ok());
        sleep(Duration::from_millis(random.random_range(0..5_000))).await;
        assert!(!MISREAD.get(), "seed {seed}: version 1 has applied a command of version 2");
    }
    drop(node);
    cluster.stop().await;
    new_writes
}

#[test]
fn no_order_of_rollbacks_moves_and_restores_lets_an_older_machine_apply_a_new_command() {
    let new_writes: usize = (1..=SEEDS).map(|seed| simulate(change_programs_at_random(seed))).sum();
    assert!(new_writes >= SEEDS as usize, "only {new_writes} commands of version 2");
}

#[test]
fn a_backup_is_refused_where_its_kind_or_its_version_is_unknown() {
    simulate(async {
        backup::transfer::block_in_place();
        let (cluster, dir) = (start(&[("bank", 2); 3]).await, tempfile::tempdir().unwrap());
        let node = &cluster.node(1).api;
        let group = create(node, 1).await[0];
        write(&cluster, 1, "new").await;
        assert_eq!(node.machine_version(group).await, Ok(2));
        node.backup(dir.path(), BackupOptions::default()).await.unwrap();
        cluster.stop().await;

        let (other, options) = (start(&[("other", 2); 3]).await, RestoreOptions::default());
        let refused = other.node(1).api.restore(dir.path(), options.clone()).await.unwrap_err();
        let refused = polyraft::with_causes(&refused);
        assert!(refused.contains("state machine for kind \"bank\""), "{refused}");
        other.stop().await;

        let older = start(&[("bank", 1); 3]).await;
        let refused = older.node(1).api.restore(dir.path(), options).await.unwrap_err();
        let refused = polyraft::with_causes(&refused);
        assert!(refused.contains("in version 2 or later, which this backup needs"), "{refused}");
        assert!(older.node(1).api.metadata().topic("accounts").is_none());
        older.stop().await;
    });
}

#[test]
fn an_older_machine_imports_no_snapshot_into_its_own_storage() {
    simulate(async {
        let storages = [2, 2, 1].map(|version| Stored { version, ..Stored::default() });
        let (mut options, own) = (MemoryOptions::new(Threads::One, 1), storages.clone());
        options.machine = Arc::new(move |node, _| Box::new(own[node.get() as usize - 1].clone()));
        let cluster = MemoryCluster::start(3, options);
        let node = cluster.node(1).started().await;
        node.ready(DEADLINE).await.expect("nothing has failed");
        let group = node.add_group("stored", [NodeId::new(1)]).await.unwrap();
        assert_eq!(node.machine_version(group).await, Ok(2));
        node.move_group(group, [1, 2, 3].map(NodeId::new)).await.unwrap();
        is_too_old(&cluster, 3, group).await;
        let imports = |at: usize| storages[at].imports.load(Relaxed);
        wait_until("the newer machine's import", DEADLINE, || imports(1) == 1).await;
        assert_eq!(imports(2), 0);
        cluster.stop().await;
    });
}

#[test]
fn replicas_that_differ_without_a_majority_are_shown_until_they_are_equal() {
    simulate(async {
        let mut cluster = start(&[("bank", 1); 3]).await;
        let group = create(&cluster.node(1).api, 1).await[0];
        for (marks, is_shown) in [([1, 2, 3], true), ([0; 3], false)] {
            for (id, mark) in (1..).zip(marks) {
                run(&mut cluster, id, ("bank", 1), mark).await;
            }
            write(&cluster, 1, "marked").await;
            let compared = cluster.node(1).api.compare_replicas(group).await.unwrap();
            assert_eq!(compared.difference.is_some(), is_shown, "{compared:?}");
            let troubles =
                ClusterView::of(&cluster.node(2).api).await.health.unwrap().node_troubles();
            assert_eq!(troubles.contains("accounts/0"), is_shown, "{troubles}");
        }
        cluster.stop().await;
    });
}
