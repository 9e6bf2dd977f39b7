//! Goal: a sharded service finds its partitions and runs its duties while operators change its topic, and learns why a group or a
//! command is refused.
//!
//! Method: scripted runs of three nodes in virtual time.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::future::pending;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use polyraft::backup::{self, BackupOptions, RestoreOptions};
use polyraft::typed::{self, CallError, Format, Json, Machine, Typed};
use polyraft::{
    ApplyContext, ApplyError, GroupSpec, Health, Impairment, KEY_PARTITIONS_SETTING, MetadataError,
    NoMachine, Node, NodeId, Obstacle, ReplicaError, Role, Rounds, State, StateMachine,
    TopicConfig, TopicError, TopicHandle, TopicSpec,
};
use polyraft_tests::harness::memory_node::{
    MemoryCluster, MemoryOptions, Threads, settings, simulate, wait_until,
};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

const DEADLINE: Duration = Duration::from_secs(90);
const FAILING_ON_1: (NodeId, Obstacle) = (NodeId::new(1), Obstacle::FailingDuty);

/// A command adds to one number, which never falls below zero.
struct Stock;

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
struct TooFew {
    left: u64,
}

impl Machine for Stock {
    type Format = Json;
    type Command = i64;
    type Output = u64;
    type Query = ();
    type Answer = u64;

    fn apply(
        &mut self,
        state: &mut dyn State,
        _: &ApplyContext,
        more: i64,
    ) -> Result<u64, ApplyError> {
        let left = self.query(state, ())?;
        let after = left.checked_add_signed(more).ok_or_else(|| typed::reject(&TooFew { left }))?;
        state.put(b"left", Json::encode(&after)?)?;
        Ok(after)
    }

    fn query(&self, state: &dyn State, (): ()) -> Result<u64, ApplyError> {
        state.get(b"left")?.map_or(Ok(0), |row| Json::decode(&row))
    }
}

fn machine(group: &GroupSpec) -> Box<dyn StateMachine> {
    match group.partition().map(|it| it.kind) {
        Some("refused") => Box::new(NoMachine::new("only stock is kept here")),
        Some("mistyped") => panic!("no such kind"),
        _ => Box::new(Typed(Stock)),
    }
}

async fn start() -> (MemoryCluster, [Node; 3]) {
    let mut options = MemoryOptions::new(Threads::One, 1);
    options.settings = settings(Duration::from_millis(100), 2, 10);
    options.weather.delay = Duration::from_millis(5);
    options.service = Arc::new(|group| Some(machine(group)));
    let cluster = MemoryCluster::start(3, options);
    for node in &cluster.nodes {
        node.started().await.ready(DEADLINE).await.expect("nothing has failed");
    }
    let nodes = [1, 2, 3].map(|node| cluster.node(node).api.clone());
    (cluster, nodes)
}

fn stock(partitions: u32) -> TopicSpec {
    TopicSpec::new("stock", "stock").partitions(partitions)
}

async fn ensure_everywhere([one, two, three]: &[Node; 3], spec: TopicSpec) -> [TopicHandle; 3] {
    let ensure = async |node: &Node| node.ensure_topic(spec.clone()).await.expect("it fits");
    tokio::join!(ensure(one), ensure(two), ensure(three)).into()
}

async fn grow(node: &Node, added: std::ops::Range<u32>) {
    let metadata = node.read_metadata().await.expect("a quorum");
    let topic = metadata.topic("stock").expect("it was created");
    node.add_partitions(topic.id(), topic.epoch(), added).await.expect("nobody else changes it");
}

async fn delete(node: &Node) {
    let metadata = node.read_metadata().await.expect("a quorum");
    let topic = metadata.topic("stock").expect("it was created");
    node.delete_topic(topic.id(), topic.epoch()).await.expect("nobody else changes it");
}

#[test]
fn keys_stay_in_their_partitions_when_the_topic_grows() {
    for exists in [false, true] {
        simulate(async {
            let (cluster, nodes) = start().await;
            if exists {
                nodes[0].create_topic(stock(3)).await.unwrap();
            }
            let topics = ensure_everywhere(&nodes, stock(3)).await;
            let keys = ["bolts", "nails", "nuts", "rivets", "screws"];
            let groups =
                |topic: &TopicHandle| keys.map(|key| topic.partition_for(key).unwrap().id());
            let before = groups(&topics[0]);
            grow(&nodes[0], 3..5).await;
            for topic in topics.iter().chain(&ensure_everywhere(&nodes, stock(3)).await) {
                assert_eq!(groups(topic), before);
            }
            assert_eq!(topics[0].partitions().unwrap().len(), 5);
            assert!(matches!(
                topics[0].partition(5),
                Err(TopicError::NoPartition { index: 5, .. })
            ));
            let metadata = nodes[0].metadata();
            assert_eq!(
                metadata.topic("stock").unwrap().config().settings[KEY_PARTITIONS_SETTING],
                "3"
            );
            cluster.stop().await;
        });
    }
}

#[test]
fn a_topic_that_does_not_fit_is_refused() {
    simulate(async {
        let (cluster, [node, ..]) = start().await;
        let refusal = async |spec| node.ensure_topic(spec).await.unwrap_err().to_string();
        let topic = node.ensure_topic(stock(3)).await.unwrap();
        assert!(refusal(stock(2)).await.contains("over 3 partitions, not 2"));
        assert!(refusal(stock(4)).await.contains("over 3 partitions, not 4"));
        assert!(refusal(stock(0)).await.contains("0 partitions"));
        let other = TopicSpec::new("stock", "bank").partitions(3);
        assert!(refusal(other).await.contains("of kind \"stock\", not \"bank\""));

        let stored = node.metadata().topic("stock").unwrap().clone();
        let altered = node.alter_topic(stored.id(), stored.epoch(), TopicConfig::default()).await;
        assert!(matches!(altered, Err(MetadataError::FixedSetting { .. })), "{altered:?}");

        delete(&node).await;
        assert!(matches!(topic.partition_for("nails"), Err(TopicError::Missing { .. })));
        node.create_topic(stock(4)).await.unwrap();
        assert!(matches!(
            topic.partition_for("nails"),
            Err(TopicError::UnknownKeyPartitions { .. })
        ));
        assert!(refusal(stock(3)).await.contains("has 4 partitions, not 3"));
        cluster.stop().await;
    });
}

#[test]
fn a_known_topic_needs_no_quorum() {
    simulate(async {
        let (mut cluster, nodes) = start().await;
        ensure_everywhere(&nodes, stock(1)).await;
        sleep(Duration::from_secs(5)).await;
        cluster.stop_node(1).await;
        cluster.stop_node(3).await;
        nodes[1].ensure_topic(stock(1)).await.unwrap();
        let remains = cluster.stop_node(2).await;
        cluster.restart(2, remains);
        cluster.node(2).started().await.ensure_topic(stock(1)).await.unwrap();
        cluster.stop().await;
    });
}

/// The node and the partition of each duty that runs.
type Running = Rc<RefCell<Vec<(NodeId, u32)>>>;

struct Duty(Running, (NodeId, u32));

impl Drop for Duty {
    fn drop(&mut self) {
        self.0.borrow_mut().retain(|it| *it != self.1);
    }
}

fn spawn_duties(node: NodeId, topic: TopicHandle, running: Running) {
    actix::spawn(async move {
        let running = &running;
        let duty = |_, index| async move {
            running.borrow_mut().push((node, index));
            let _duty = Duty(running.clone(), (node, index));
            pending().await
        };
        topic.lead(duty).await;
    });
}

/// Waits until each of these partitions has one duty, on its leader.
async fn until_led(nodes: &[Node; 3], running: &Running, partitions: usize) {
    wait_until("one duty on each leader", DEADLINE, || {
        let mut leaders = BTreeSet::new();
        for (node, group) in
            nodes.iter().flat_map(|it| it.groups().into_iter().map(move |group| (it, group)))
        {
            if group.status().role == Role::Leader {
                leaders.extend(
                    node.metadata().partition_of(group.id()).map(|(_, index)| (node.id(), index)),
                );
            }
        }
        let running = running.borrow();
        running.len() == partitions && leaders == BTreeSet::from_iter(running.iter().copied())
    })
    .await;
}

#[test]
fn duties_follow_leaders_growth_and_restores() {
    simulate(async {
        backup::transfer::block_in_place();
        let (cluster, nodes) = start().await;
        let (running, dir) = (Running::default(), tempfile::tempdir().unwrap());
        let topics = ensure_everywhere(&nodes, stock(3)).await;
        // Its leader is elected before the duties begin.
        let first = topics[0].partition(0).unwrap();
        first.typed::<Stock>().propose(&7).await.unwrap();
        for (node, topic) in nodes.iter().zip(&topics) {
            spawn_duties(node.id(), topic.clone(), running.clone());
        }
        until_led(&nodes, &running, 3).await;

        let next = NodeId::new(first.status().leader.unwrap().get() % 3 + 1);
        nodes[0].move_leader(first.id(), next).await.unwrap();
        until_led(&nodes, &running, 3).await;
        assert!(running.borrow().contains(&(next, 0)));
        grow(&nodes[0], 3..4).await;
        until_led(&nodes, &running, 4).await;

        nodes[0].backup(&dir, BackupOptions::default()).await.unwrap();
        delete(&nodes[0]).await;
        until_led(&nodes, &running, 0).await;
        ensure_everywhere(&nodes, stock(3)).await;
        until_led(&nodes, &running, 3).await;
        nodes[0].restore(&dir, RestoreOptions::default()).await.unwrap();
        until_led(&nodes, &running, 4).await;
        assert_eq!(topics[0].partition(0).unwrap().typed::<Stock>().read(&()).await.unwrap(), 7);
        cluster.stop().await;
        wait_until("the end of all duties", DEADLINE, || Rc::strong_count(&running) == 1).await;
    });
}

#[test]
fn a_duty_is_repeated_with_growing_pauses_until_it_succeeds() {
    simulate(async {
        let (cluster, [node, ..]) = start().await;
        let topic = node.ensure_topic(stock(1).voters(1).pin(0, [node.id()])).await.unwrap();
        let (calls, last) = (RefCell::new(Vec::new()), Cell::new(None));
        let duties = topic.lead(|_, _| async {
            let pause = last.replace(Some(Instant::now())).map(|last: Instant| last.elapsed());
            calls.borrow_mut().extend(pause.map(|it| it.as_millis() / 100));
            if calls.borrow().len() < 8 { Err("not yet".into()) } else { Ok(()) }
        });
        tokio::select! {
            biased;
            () = duties => panic!("the node has not stopped"),
            () = sleep(Duration::from_secs(60)) => {}
        }
        assert_eq!(*calls.borrow(), [1, 2, 4, 8, 16, 32, 50, 50]);
        cluster.stop().await;
    });
}

#[test]
fn typed_calls_have_indexes_batches_and_typed_rejections() {
    simulate(async {
        let (cluster, [node, ..]) = start().await;
        let topic = node.ensure_topic(stock(1)).await.unwrap();
        let nails = topic.partition_for("nails").unwrap().typed::<Stock>();
        let added = nails.propose_indexed(&5).await.unwrap();
        assert_eq!((added.output, added.index), (5, nails.group().status().applied));
        assert_eq!(nails.propose(&-6).await.unwrap_err().rejection(), Some(TooFew { left: 5 }));

        let batch = nails.propose_batch(&[1, -9, 1]).await.unwrap();
        assert!(batch.index > added.index);
        let results = batch.output.into_iter().map(|it| it.map_err(|error| error.rejection()));
        assert_eq!(Vec::from_iter(results), [Ok(6), Err(Some(TooFew { left: 6 })), Ok(7)]);

        let refused = nails.propose_atomic(&[1, -9, 1]).await.unwrap_err();
        assert_eq!(refused.rejection(), Some(TooFew { left: 8 }));
        assert_eq!(nails.read_stale(&()).await.unwrap(), 7);
        assert_eq!(nails.propose_atomic(&[1, -8]).await.unwrap().output, [8, 0]);
        assert_eq!(CallError::Rejected { reason: "a text".into() }.rejection::<TooFew>(), None);
        cluster.stop().await;
    });
}

#[test]
fn a_group_without_a_machine_is_faulted_with_the_reason_and_can_be_deleted() {
    simulate(async {
        let (cluster, [node, ..]) = start().await;
        for (kind, reason) in [("refused", "only stock is kept here"), ("mistyped", "no such kind")]
        {
            let topic = node.ensure_topic(TopicSpec::new("stock", kind)).await.unwrap();
            let group = topic.partition(0).unwrap();
            let is_faulted =
                || matches!(group.status().health, Health::Faulted(why) if why.contains(reason));
            wait_until(reason, DEADLINE, is_faulted).await;
            delete(&node).await;
            wait_until("the deletion", DEADLINE, || node.groups().is_empty()).await;
        }
        cluster.stop().await;
    });
}

/// Node 1 leads the only partition, and its duty ends as `ending` does. Returns once another node has run the duty.
async fn lose_duty(nodes: &[Node; 3], ending: fn() -> &'static str) -> TopicHandle {
    let topics = ensure_everywhere(nodes, stock(1).pin(0, [1, 2, 3].map(NodeId::new))).await;
    sleep(DEADLINE).await;
    assert_eq!(topics[0].partition(0).expect("it exists").status().role, Role::Leader);
    let is_done = Rc::new(Cell::new(false));
    let run = |(at, topic): (usize, &TopicHandle)| {
        let (topic, is_done) = (topic.clone(), is_done.clone());
        actix::spawn(async move {
            let duty = async |_, _| {
                is_done.set(is_done.get() || at > 0);
                if at == 0 { Err(ending().into()) } else { Ok(()) }
            };
            topic.lead(duty).await;
        })
    };
    let duties = Vec::from_iter(topics.iter().enumerate().map(run));
    wait_until("the duty on another node", DEADLINE, || is_done.get()).await;
    let mut seconds_led = 0;
    for _ in 0..200 {
        sleep(Duration::from_secs(1)).await;
        seconds_led +=
            u32::from(topics[0].partition(0).expect("it exists").status().role == Role::Leader);
    }
    assert!(seconds_led < 20, "its preferred leader has had it for {seconds_led} s more");
    duties.iter().for_each(|duty| duty.abort());
    topics[0].clone()
}

#[test]
fn a_duty_that_keeps_failing_is_reported_and_moves() {
    simulate(async {
        let (cluster, nodes) = start().await;
        lose_duty(&nodes, || "no route to the mail server").await;
        let impairments = || nodes[0].fitness().impairments();
        assert_eq!(Vec::from_iter(impairments().iter().map(Impairment::as_str)), ["failing_duty"]);
        wait_until("its end", 4 * DEADLINE, || impairments().is_empty()).await;
        cluster.stop().await;
    });
}

#[test]
fn a_duty_reaches_the_only_voter_on_which_it_works() {
    simulate(async {
        let (cluster, nodes) = start().await;
        let topics = ensure_everywhere(&nodes, stock(1).pin(0, [1, 2, 3].map(NodeId::new))).await;
        sleep(DEADLINE).await;
        let is_done = Cell::new(false);
        let failing = |at: usize| topics[at].lead(async |_, _| Err("no route".into()));
        let working = topics[2].lead(async |_, _| {
            is_done.set(true);
            Ok(())
        });
        tokio::select! {
            _ = async { tokio::join!(failing(0), failing(1), working) } => panic!("they never end"),
            () = wait_until("the duty on node 3", DEADLINE, || is_done.get()) => {}
        }
        cluster.stop().await;
    });
}

#[test]
fn a_duty_that_keeps_timing_out_is_reported() {
    simulate(async {
        let (cluster, nodes) = start().await;
        let topics = ensure_everywhere(&nodes, stock(1).pin(0, [1, 2, 3].map(NodeId::new))).await;
        let duty = async |_, _| {
            sleep(Duration::from_secs(60)).await;
            Err("timed out".into())
        };
        tokio::time::timeout(5 * DEADLINE, topics[0].lead(duty)).await.unwrap_err();
        assert_eq!(nodes[1].fitness().obstacles("stock"), [FAILING_ON_1]);
        cluster.stop().await;
    });
}

#[test]
fn a_round_that_hangs_is_reported_after_a_minute_and_moves() {
    simulate(async {
        let (cluster, nodes) = start().await;
        let topics = ensure_everywhere(&nodes, stock(1).pin(0, [1, 2, 3].map(NodeId::new))).await;
        sleep(DEADLINE).await;
        let (rounds, done) = (Rounds::every(Duration::from_secs(1)), Cell::new(0));
        let hanging = topics[0].lead_in_rounds(rounds, |_, _| pending());
        let working = topics[1].lead_in_rounds(rounds, async |_, _| {
            done.set(done.get() + 1);
            Ok(())
        });
        let mut both = std::pin::pin!(async { tokio::join!(hanging, working) });
        tokio::time::timeout(Duration::from_secs(70), &mut both).await.unwrap_err();
        assert_eq!(nodes[2].fitness().obstacles("stock"), [FAILING_ON_1]);
        assert!((5..=10).contains(&done.get()), "{done:?}");
        // The preferred leader gets it back twice, each time for one round.
        let mut unreported_s = 0;
        for _ in 0..1_500 {
            tokio::time::timeout(Duration::from_secs(1), &mut both).await.unwrap_err();
            unreported_s += u32::from(nodes[2].fitness().obstacles("stock").is_empty());
        }
        assert!(done.get() > 1_430 && unreported_s < 130, "{done:?} rounds, {unreported_s} s");
        cluster.stop().await;
    });
}

#[test]
fn a_leader_whose_rounds_succeed_again_stays_after_one_slow_failure() {
    simulate(async {
        let (cluster, nodes) = start().await;
        let topics = ensure_everywhere(&nodes, stock(1).pin(0, [1, 2, 3].map(NodeId::new))).await;
        sleep(DEADLINE).await;
        let (hangs_left, done) = (Cell::new(2), Cell::new(0));
        let duties =
            topics[0].lead_in_rounds(Rounds::every(Duration::from_secs(1)), async |_, _| {
                if hangs_left.replace(0.max(hangs_left.get() - 1)) > 0 {
                    pending::<()>().await;
                }
                done.set(done.get() + 1);
                Ok(())
            });
        let mut duties = std::pin::pin!(duties);
        while done.get() == 0 {
            tokio::time::timeout(Duration::from_secs(1), &mut duties).await.unwrap_err();
        }
        hangs_left.set(1);
        tokio::time::timeout(Duration::from_secs(45), &mut duties).await.unwrap_err();
        assert!(done.get() > 10, "{done:?}");
        assert_eq!(nodes[1].fitness().obstacles("stock"), []);
        cluster.stop().await;
    });
}

#[test]
fn slow_failures_between_sound_rounds_move_nothing() {
    simulate(async {
        let (cluster, nodes) = start().await;
        let topics = ensure_everywhere(&nodes, stock(1).pin(0, [1, 2, 3].map(NodeId::new))).await;
        sleep(DEADLINE).await;
        let rounds = Rounds::every(Duration::from_secs(1)).within(Duration::from_secs(90));
        let calls = Cell::new(0);
        let duties = topics[0].lead_in_rounds(rounds, async |_, _| {
            sleep(Duration::from_secs(40)).await;
            if calls.replace(calls.get() + 1) % 2 == 0 { Err("timed out".into()) } else { Ok(()) }
        });
        tokio::time::timeout(Duration::from_secs(500), duties).await.unwrap_err();
        assert_eq!((calls.get(), nodes[1].fitness().obstacles("stock")), (12, vec![]));
        cluster.stop().await;
    });
}

#[test]
fn a_kind_without_machines_leaves_the_nodes_ready_for_another_kind() {
    simulate(async {
        let (cluster, nodes) = start().await;
        let ready = || nodes.iter().filter(|node| node.unready().is_empty()).count();
        nodes[0].create_topic(TopicSpec::new("mail", "refused")).await.unwrap();
        sleep(DEADLINE).await;
        assert_eq!(ready(), 0, "nothing serves");
        nodes[0].create_topic(stock(1)).await.unwrap();
        sleep(DEADLINE).await;
        assert_eq!(ready(), 3);
        cluster.stop().await;
    });
}

#[test]
fn a_duty_that_panics_is_a_failing_duty_and_no_outage() {
    simulate(async {
        let (cluster, nodes) = start().await;
        let topic = lose_duty(&nodes, || panic!("out of stamps")).await;
        assert_eq!(nodes[1].fitness().obstacles("stock"), [FAILING_ON_1]);
        assert_eq!(nodes[0].unready(), [""; 0]);
        assert_eq!(nodes[0].fitness().outage(topic.partition(0).unwrap().id()), None);
        cluster.stop().await;
    });
}

#[test]
fn a_replica_without_a_machine_has_no_version() {
    simulate(async {
        let (cluster, nodes) = start().await;
        for kind in ["refused", "mistyped"] {
            let topic = nodes[0].create_topic(TopicSpec::new(kind, kind)).await.unwrap();
            sleep(DEADLINE).await;
            let group = nodes[0].metadata().partition(&topic, 0).unwrap();
            let version = nodes[0].machine_version(group).await;
            assert_eq!(version, Err(ReplicaError::NotOpen(NodeId::new(1))), "{kind}");
        }
        cluster.stop().await;
    });
}
