//! Workload: one node is half broken and stays so. Clients are judged while the fault lasts.
//!
//! ```text
//! seed → three or five nodes, a group and a topic → one fault, on the preferred leader or on another node
//!      → SETTLE_TIMEOUTS later: every call through every connected node succeeds, and no leader changes any more
//!      → the fault ends: every impairment ends, and the preferred leader returns
//! ```
//!
//! Pipelines with a failing command run throughout.

pub(super) mod fault;

use std::collections::BTreeMap;
use std::time::Duration;

use polyraft::testing::harness::ledger::command;
use polyraft::{Bytes, GroupId, Impairment, NodeId, Outage, ProposeError, Term, TopicSpec};
use polyraft_actors::runtime::clock::Clock;

use self::fault::{Fault, MONTH_MS};
use super::world::{CALM, FIRST, World};
use super::{Report, Run};

/// Election timeouts after which clients must go on. A stalled disk counts after three.
const SETTLE_TIMEOUTS: u64 = 9;
/// Rounds of calls that are judged, one second apart. Preferred leaders are due several times meanwhile.
const JUDGED_ROUNDS: u64 = 12;
const KIND: &str = "log";

const FAULTS: [Fault; 15] = [
    Fault::StuckApply,
    Fault::StalledState,
    Fault::StuckLogWriter,
    Fault::BrokenLink,
    Fault::CutOff,
    Fault::NoListener,
    Fault::NoSpace,
    Fault::WrongClock(MONTH_MS),
    Fault::WrongClock(-MONTH_MS),
    Fault::WrongStamp,
    Fault::SlowEverywhere,
    Fault::BlockedAppends,
    Fault::BlockedCalls,
    Fault::StuckBatchers,
    Fault::StuckGroups,
];

struct Lasting {
    world: World,
    fault: Fault,
    victim: NodeId,
    partition: GroupId,
}

pub(super) async fn play(run: Run) -> Report {
    let mut world = World::new(run);
    world.cluster.options.settings.balance.leader_delay = Duration::from_secs(3);
    let nodes = world.dice.pick(&[3, 3, 5]);
    world.start_first(nodes, &[FIRST]);
    let (partition, preferred) = create_topic(&mut world, nodes).await;
    let victim = if world.dice.per_mille(600) { preferred } else { world.any_running().id };
    let fault = FAULTS[run.seed as usize % FAULTS.len()];
    let mut lasting = Lasting { world, fault, victim, partition };
    lasting.await_whole(preferred).await;
    lasting.world.note("lasting fault", || format!("{fault:?} on {victim}, of {nodes}"));
    let terms = lasting.terms();
    lasting.set_fault(true).await;
    if fault == Fault::StuckApply {
        lasting.judge_readers().await;
    }
    let number = lasting.world.next_number();
    let patient =
        lasting.world.node(victim).group(partition).with_deadline(Duration::from_secs(60));
    let patient = tokio::spawn(patient.submit_here(command(number)));
    for _ in 0..2 * SETTLE_TIMEOUTS {
        lasting.world.write_everywhere();
        lasting.run_pipeline().await;
        lasting.world.pass(500).await;
    }
    assert!(patient.is_finished() || fault == Fault::SlowEverywhere, "a call waits for {victim}");
    let outcome = patient.await.expect("it does not panic");
    lasting.world.groups.get_mut(&partition).expect("it was added").outcomes.note(number, &outcome);
    lasting.world.finish_writes().await;
    match fault {
        Fault::SlowEverywhere => assert_eq!(lasting.terms(), terms, "an election among equals"),
        _ => lasting.judge().await,
    }
    lasting.set_fault(false).await;
    lasting.await_whole(preferred).await;
    let nodes = lasting.world.running();
    lasting.world.check_reads(nodes).await;
    lasting.world.end().await
}

/// Returns its partition, and that one's preferred leader.
async fn create_topic(world: &mut World, nodes: u64) -> (GroupId, NodeId) {
    let api = world.bootstrap_registry().await;
    let topic = api.create_topic(TopicSpec::new("t", KIND).voters(nodes as u8)).await;
    let topic = topic.expect("every node runs");
    let registry = api.read_metadata().await.expect("every node runs");
    let partition = registry.partition(&topic, 0).expect("it was created");
    world.add_group(partition, &topic.group_name(0));
    let preferred = registry.assignment(partition).and_then(|it| it.leader);
    (partition, preferred.expect("a partition has a preferred leader"))
}

impl Lasting {
    async fn set_fault(&mut self, is_on: bool) {
        self.fault.set(&mut self.world, (self.victim, KIND), is_on).await;
    }

    /// The highest term of each group.
    fn terms(&self) -> BTreeMap<GroupId, Option<Term>> {
        let term = |group: GroupId| {
            self.world.cluster.nodes.iter().filter_map(|it| Some(it.status(group)?.term)).max()
        };
        self.world.groups.keys().map(|group| (*group, term(*group))).collect()
    }

    fn leader(&self) -> Option<NodeId> {
        self.world
            .node(self.world.connected()[0])
            .api
            .leadership(self.partition)
            .map(|led| led.leader)
    }

    /// The partition's time, and the true one.
    fn times(&self) -> (u64, u64) {
        let sound = self.world.cluster.nodes.iter().find(|node| node.id != self.victim);
        let sound = sound.expect("there are several");
        (sound.cell(self.partition).time_ms(), sound.clock.wall_ms())
    }

    /// A pipeline on the leader, in which one command expires at once. The others would succeed on a sound leader.
    async fn run_pipeline(&mut self) {
        let Some(leader) = self.leader() else { return };
        let group = self.world.node(leader).group(self.partition);
        let (mut pipeline, failing) = (group.pipeline(), self.world.dice.below(4));
        let mut submit = |at: u64| {
            let deadline = Duration::from_millis(if at == failing { 0 } else { 200 });
            let number = self.world.next_number();
            (number, pipeline.submit(&group.with_deadline(deadline), command(number)))
        };
        let submitted: Vec<_> = (0..4).map(&mut submit).collect();
        for (at, (number, outcome)) in (0..).zip(submitted) {
            let outcome = outcome.await;
            assert!(at < failing || outcome.is_err(), "applied behind a failure: {outcome:?}");
            if matches!(outcome, Err(ProposeError::PipelineBroken { .. })) {
                self.world.note("pipeline broken", || number.to_string());
            }
            let written = self.world.groups.get_mut(&self.partition).expect("it was added");
            written.outcomes.note(number, &outcome);
        }
    }

    /// Readers go on in a group to which nobody writes.
    async fn judge_readers(&mut self) {
        let group = self.world.node(self.victim).group(FIRST);
        let group = group.with_deadline(Duration::from_secs(SETTLE_TIMEOUTS));
        let reads = tokio::join!(group.read(Bytes::new()), group.read_stale(Bytes::new()));
        assert!(matches!(reads, (Ok(_), Ok(_))), "reads wait for {}: {reads:?}", self.victim);
    }

    async fn judge(&mut self) {
        let acknowledged =
            |world: &World| world.groups.values().map(|it| it.indexes.len()).sum::<usize>();
        let (terms, (first_ms, _)) = (self.terms(), self.times());
        for _ in 0..JUDGED_ROUNDS {
            let expected = acknowledged(&self.world) + self.world.write_everywhere();
            self.world.finish_writes().await;
            assert_eq!(
                acknowledged(&self.world),
                expected,
                "writes fail\n{}",
                self.world.describe()
            );
            for (node, group) in
                self.world.connected().iter().flat_map(|it| [(*it, FIRST), (*it, self.partition)])
            {
                let read = self.world.check_read(node, group).await;
                assert_eq!(read, Ok(()), "n{node} cannot read g{group}");
                let outage = self.world.node(node).api.fitness().outage(group);
                assert_eq!(outage, None, "the verdict of n{node} on g{group}, which serves");
                let fitness = self.world.node(node).api.fitness();
                let has_route =
                    !fitness.is_cut_off_from(group) || fitness.leader_by_detour(group).is_some();
                assert!(has_route, "services send the clients of g{group} away from n{node}");
            }
            self.world.pass(1_000).await;
            assert_eq!(self.terms(), terms, "leaders keep changing");
        }
        let (time_ms, true_ms) = self.times();
        assert!(time_ms - first_ms >= 400 * (JUDGED_ROUNDS - 1), "the group's time stands still");
        assert!(
            self.fault == Fault::WrongStamp || time_ms.abs_diff(true_ms) < 5_000,
            "a wrong time"
        );
        self.judge_victim();
    }

    fn judge_victim(&self) {
        let fitness = self.world.node(self.victim).api.fitness();
        let mut reasons: Vec<_> = fitness.impairments().iter().map(Impairment::as_str).collect();
        reasons.dedup();
        let (reason, may_lead) = match self.fault {
            Fault::StuckApply | Fault::StuckBatchers | Fault::StuckGroups => {
                ("stuck_replicas", false)
            }
            Fault::StalledState | Fault::StuckLogWriter => ("disk_stalled", false),
            Fault::BrokenLink => ("broken_link", false),
            Fault::BlockedAppends => ("slow_link", false),
            Fault::BlockedCalls => ("slow_link", true),
            Fault::CutOff => ("cut_off", false),
            Fault::NoListener => ("no_listener", false),
            Fault::NoSpace => ("low_space", false),
            Fault::WrongClock(_) => ("wrong_clock", true),
            Fault::WrongStamp | Fault::SlowEverywhere => return assert_eq!(reasons, [""; 0]),
            Fault::NoSpaceOnMost | Fault::AllCutOff => unreachable!("only services meet these"),
        };
        assert_eq!(reasons, [reason]);
        assert!(may_lead || self.leader() != Some(self.victim), "it leads despite {reason}");
        let outage = fitness.outage(self.partition);
        assert_eq!(outage, (self.fault == Fault::CutOff).then_some(Outage::NoLeader));
    }

    /// Waits until no node is impaired, every replica serves, and the preferred leader leads.
    async fn await_whole(&mut self, preferred: NodeId) {
        let partition = self.partition;
        let is_whole = |world: &World| {
            world.cluster.nodes.iter().all(|node| {
                let mut cells = node.parts.directory.groups().into_iter();
                let led = node.api.leadership(partition);
                node.api.fitness().impairments().is_empty()
                    && node.api.unready().is_empty()
                    && cells.all(|(_, cell)| cell.bypass.get().is_none())
                    && led.is_some_and(|led| led.leader == preferred && !led.is_under_replicated())
            })
        };
        let is_whole = self.world.wait_for(CALM.as_millis() as u64, is_whole).await;
        assert!(is_whole, "the cluster is not whole\n{}", self.world.describe());
        self.world.pass(2_000).await;
    }
}
