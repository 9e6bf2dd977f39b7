//! Workloads in which a service runs on every node, and clients speak its protocol.
//!
//! ```text
//! seed → three or five nodes → short faults: crashes, cuts, stalls, leader changes, requests that arrive late
//!      → one lasting fault → SETTLE_TIMEOUTS later: clients go on, or the verdict says why not
//!      → it ends: clients go on → what they were told is compared with what is stored
//! ```
//!
//! Clients reach every node that runs, also one that is cut off from the others.

pub(super) mod backups;
mod clients;
mod etcd;
mod kafka;
mod tasks;

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use polyraft::{GroupId, NodeId, Outage};
use polyraft_core::mutation::Mutation;
use polyraft_service::mutation::Mutation as ServiceMutation;

use self::clients::{Clients, Phase};
pub(super) use self::etcd::Etcd;
pub(super) use self::kafka::{Compaction, Kafka, Transactions};
use super::lasting::fault::{Fault, MONTH_MS};
use super::world::{CALM, FIRST, World, first_nodes};
use super::{Report, Run, Sabotage};
use crate::harness::memory_node::{MemoryNode, NodeFile, NodeRemains, ServiceMachines};

/// Election timeouts after which clients must go on. They include the clients' own timeouts and sessions.
const SETTLE_TIMEOUTS: u64 = 25;
/// Each client must get ahead in each of these.
const WINDOW_MS: u64 = 3_000;
const WINDOWS: usize = 3;
const SHORT_FAULTS: usize = 6;
/// After which no node may let a removed user in.
const USERS_AGE_MAX: Duration = Duration::from_secs(10);
/// A clock that differs by less than 5 s is stamped.
const RIGHT_ENOUGH: Fault = Fault::WrongClock(4_000);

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
    Fault::NoSpaceOnMost,
    Fault::AllCutOff,
    Fault::BlockedAppends,
    Fault::StuckBatchers,
    Fault::StuckGroups,
];

/// A service with its clients.
pub(super) trait Simulated {
    /// Of the topics that clients write to; empty for other groups.
    const KIND: &str;
    /// Longest that [`Self::check`] takes.
    const CHECK_MAX: Duration = CALM;

    fn new(clients: Rc<Clients>) -> Self;

    /// The state machines of a node that is about to start.
    fn machines(&mut self) -> Arc<ServiceMachines>;

    /// Starts the service on that node. Its tasks end with the node.
    fn start(&mut self, node: &MemoryNode, has_listener: bool);

    /// Creates what clients need, and starts them. Returns the groups that they write to.
    async fn begin(&mut self, world: &mut World) -> Vec<GroupId>;

    /// Between two short faults, while every node runs.
    async fn disturb(&mut self, _: &mut World) {}

    /// A fault on `victim` has just begun, and leaves a majority.
    fn on_lasting_fault(&mut self, victim: NodeId, sound: NodeId);

    /// Compares what is stored with what clients were told. They have ended.
    async fn check(&mut self, world: &mut World);
}

fn fault_of(seed: u64) -> Fault {
    FAULTS[seed as usize % FAULTS.len()]
}

/// Whether the lasting fault of a seed can show a broken variant. Seeds take seconds, so the others are skipped.
pub(super) fn can_show(sabotage: Sabotage, seed: u64) -> bool {
    use ServiceMutation::*;
    let needed = match sabotage {
        Sabotage::Service(FullDisksIgnored) => Fault::NoSpaceOnMost,
        Sabotage::Service(NoRedirect | UsersNeverAge | StreamsOutliveLeader) => Fault::CutOff,
        Sabotage::Service(TimeoutByLogTime) => Fault::WrongStamp,
        Sabotage::Code(Mutation::StuckReplicaKept | Mutation::BypassesUntold) => Fault::StuckApply,
        Sabotage::Code(Mutation::BrokenLinksIgnored) => Fault::BrokenLink,
        Sabotage::Code(Mutation::ObstaclesIgnored) => Fault::NoListener,
        Sabotage::Code(Mutation::OutagesUnreported) => Fault::AllCutOff,
        Sabotage::Service(other) => return Transactions::can_show(other, seed),
        _ => return true,
    };
    fault_of(seed) == needed
}

struct Play<S> {
    world: World,
    clients: Rc<Clients>,
    service: S,
    groups: Vec<GroupId>,
}

pub(super) async fn play<S: Simulated>(run: Run) -> Report {
    let mut world = World::new(run);
    world.groups.clear();
    world.cluster.options.settings.balance.leader_delay = Duration::from_secs(3);
    // So little that groups are often held to their shares.
    world.cluster.options.settings.memory_bytes = world.dice.pick(&[usize::MAX, 32 << 10]);
    let nodes = world.dice.pick(&[3, 3, 3, 5]);
    let clients = Clients::new(run, nodes);
    let mut play = Play { service: S::new(clients.clone()), world, clients, groups: Vec::new() };
    play.start_all(nodes).await;
    play.groups = play.service.begin(&mut play.world).await;
    play.await_progress().await;

    play.clients.set_phase(Phase::Turbulent);
    for _ in 0..SHORT_FAULTS {
        play.short_fault().await;
        play.service.disturb(&mut play.world).await;
    }
    play.clients.set_phase(Phase::Calm);
    play.await_progress().await;

    play.lasting_fault(fault_of(run.seed)).await;
    play.await_progress().await;

    play.clients.set_phase(Phase::Ending);
    play.until("clients end", |play| play.clients.have_ended()).await;
    let checked = tokio::time::timeout(S::CHECK_MAX, play.service.check(&mut play.world)).await;
    checked.expect("what is stored can be read");
    play.clients.add_to(play.world.end().await)
}

impl<S: Simulated> Play<S> {
    async fn start_all(&mut self, nodes: u64) {
        for node in first_nodes(nodes) {
            self.world.files.insert(node, NodeFile::new(first_nodes(nodes), &[FIRST]));
            self.start(node, NodeRemains::default(), true);
        }
        self.world.bootstrap_registry().await;
    }

    fn start(&mut self, node: NodeId, remains: NodeRemains, has_listener: bool) {
        self.world.cluster.options.service = self.service.machines();
        self.world.start(node, remains);
        self.service.start(self.world.node(node), has_listener);
    }

    /// The leader of one of the groups, or any node.
    fn victim(&mut self) -> NodeId {
        let (group, node) = (self.world.dice.pick(&self.groups), self.world.any_running().id);
        let led = self.world.node(node).api.leadership(group);
        led.filter(|_| self.world.dice.per_mille(700)).map_or(node, |led| led.leader)
    }

    async fn short_fault(&mut self) {
        let (victim, millis) = (self.victim(), self.world.dice.pick(&[300, 2_000, 6_000]));
        let faults = [
            Fault::StuckApply,
            Fault::StuckLogWriter,
            Fault::BrokenLink,
            Fault::CutOff,
            Fault::NoSpaceOnMost,
            RIGHT_ENOUGH,
        ];
        match self.world.dice.below(8) {
            0 | 1 => {
                let remains = self.world.crash(victim).await;
                self.world.pass(millis).await;
                self.start(victim, remains, true);
            }
            2 => {
                let (api, to) = (self.world.node(victim).api.clone(), self.world.any_running().id);
                self.world.note("leaders moved", || format!("to {to}"));
                for group in self.groups.clone() {
                    let api = api.clone();
                    actix::spawn(async move { drop(api.move_leader(group, to).await) });
                }
            }
            _ => {
                let fault = self.world.dice.pick(&faults);
                self.world.note("short fault", || format!("{fault:?} on {victim}"));
                fault.set(&mut self.world, (victim, S::KIND), true).await;
                self.world.pass(millis).await;
                fault.set(&mut self.world, (victim, S::KIND), false).await;
            }
        }
        self.world.pass_up_to(3_000).await;
    }

    async fn set_fault(&mut self, fault: Fault, victim: NodeId, is_on: bool) {
        if fault != Fault::NoListener {
            return fault.set(&mut self.world, (victim, S::KIND), is_on).await;
        }
        let remains = self.world.crash(victim).await;
        self.start(victim, remains, !is_on);
    }

    async fn lasting_fault(&mut self, fault: Fault) {
        let victim = self.victim();
        self.world.note("lasting fault", || format!("{fault:?} on {victim}"));
        self.set_fault(fault, victim, true).await;
        let connected = self.world.connected();
        if let Some(sound) = connected.iter().find(|node| **node != victim) {
            self.service.on_lasting_fault(victim, *sound);
        }
        self.world.pass(SETTLE_TIMEOUTS * 1_000).await;
        for _ in 0..WINDOWS {
            let before = self.clients.steps();
            self.world.pass(WINDOW_MS).await;
            self.judge(fault, &before);
        }
        self.set_fault(fault, victim, false).await;
    }

    /// Clients that write get ahead exactly if the verdict says that they can.
    fn judge(&self, fault: Fault, before: &BTreeMap<clients::Client, u64>) {
        let (world, connected) = (&self.world, self.world.connected());
        let takes_writes = !matches!(fault, Fault::NoSpaceOnMost | Fault::AllCutOff);
        for (client, steps) in self.clients.steps() {
            let is_served = client.home.is_none_or(|home| connected.contains(&home));
            let has_gone_on = steps > before[&client];
            if takes_writes && is_served {
                assert!(has_gone_on, "{client:?} stands still: {fault:?}\n{}", world.describe());
            } else if client.writes {
                assert!(!has_gone_on, "{client:?} writes despite {fault:?}");
            }
        }
        for (node, group) in
            world.running().iter().flat_map(|node| self.groups.iter().map(|it| (*node, *it)))
        {
            let outage = world.node(node).api.fitness().outage(group);
            let agrees = match (connected.contains(&node), takes_writes) {
                (false, _) => outage == Some(Outage::NoLeader),
                (true, false) => matches!(outage, Some(Outage::NoSpace { .. })),
                (true, true) => outage.is_none(),
            };
            assert!(agrees, "the verdict of n{node} on g{group} is {outage:?}: {fault:?}");
        }
    }

    /// Waits until each client has got ahead.
    async fn await_progress(&mut self) {
        let before = self.clients.steps();
        let has_gone_on = |(client, steps): (clients::Client, u64)| steps > before[&client] + 1;
        self.until("clients go on", |play| play.clients.steps().into_iter().all(has_gone_on)).await;
    }

    async fn until(&mut self, what: &str, is_so: impl Fn(&Self) -> bool) {
        for _ in 0..CALM.as_secs() * 2 {
            self.world.pass(500).await;
            if is_so(self) {
                return;
            }
        }
        panic!("not in time: {what}\n{:?}\n{}", self.clients.steps(), self.world.describe());
    }
}
