//! Reconcilers under faults: one seed, one registry, and the nodes that carry out its wishes, on one thread.
//!
//! ```text
//! seed → wishes of people and files; nodes crashed, cut off and wiped; commands late or lost
//!          └→ [production's registry and reconcilers] → replicas created, copied, moved and deleted
//! every step: an id is empty once; what is deleted is retired; a leader has all that was acknowledged
//! then heal: every wish is carried out
//! ```
//!
//! Promise: the same seed gives the same run. The decisions are production's own; what carries them out is modelled.
//! Not here: Raft itself, of which only quorums, terms and the comparison of logs are left (`sim`); how copies are
//! read and installed (`copy_sim`); whole nodes (`member_sim`).

mod replicas;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Bound;
use std::sync::Arc;

use polyraft_core::cluster::reconciler::{self, LocalNode, LocalReplica, Step};
use polyraft_core::cluster::registry::machine::RegistryMachine;
use polyraft_core::cluster::registry::{
    Command, FIRST_REPLICA, GroupRecord, NodeRecord, NodeState, Placement, REGISTRY_GROUP,
    Registry, ReplicaRecord, ReplicaState, StoredGroup, codec,
};
use polyraft_core::entry::Member;
use polyraft_core::ids::{GroupId, LogIndex, NodeId, ReplicaId, Term};
use polyraft_core::ports::state_machine::{ApplyContext, StateMachine};
use polyraft_core::ports::{GroupState, StateStore};
use polyraft_storage::state::state_store::{STATE_TABLES, TableStateStore};
use polyraft_storage::table::memory::MemoryTable;

use crate::sim::core::Dice;
use crate::sim::nodes::faults::Counts;
use replicas::{Replica, is_quorum};

/// The group that every node's file names. Some nodes have it before there is a registry.
const FIRST: GroupId = GroupId::new(1);
/// Nodes that there may be.
const NODES: u64 = 6;
/// Steps with faults.
const STORM_STEPS: u64 = 1_000;
/// Steps after which a healed cluster must be as it was wished to be.
const CALM_STEPS: u64 = 20_000;
/// Changes by which a registry may be older that nobody has confirmed.
const REPLAYED: u64 = 100;

/// What is broken on purpose.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Sabotage {
    /// A node that was started believes its own replica of the registry before a quorum confirms it.
    UnconfirmedRegistry,
    /// A node leaves out a group that it stores when it says for the first time what it has.
    StoredGroupLeftOut,
    /// The registry forgets which groups were removed, so that a file brings them back.
    RemovalsForgotten,
    /// Learners count as caught up before they have a copy.
    HalfReadPromoted,
    /// Nobody leaves a joint configuration.
    JointNeverLeft,
    /// A node deletes a replica because a peer does not know its group.
    DeletedWhenUnknown,
    /// A node whose replicas are lost goes on with the identity of its data.
    LostLogAdmitted,
}

impl Sabotage {
    /// All of them.
    pub const ALL: [Self; 7] = [
        Self::UnconfirmedRegistry,
        Self::StoredGroupLeftOut,
        Self::RemovalsForgotten,
        Self::HalfReadPromoted,
        Self::JointNeverLeft,
        Self::DeletedWhenUnknown,
        Self::LostLogAdmitted,
    ];
}

/// A process.
#[derive(Debug, Default)]
struct Life {
    /// What is left to do of the last look.
    steps: VecDeque<Step>,
    has_looked: bool,
    /// Groups that it leads, as far as it knows, and since which term.
    leads: BTreeMap<GroupId, u64>,
    /// Copies under way: for which replica, and from where.
    copies: BTreeMap<GroupId, (ReplicaId, NodeId)>,
}

/// A node, whether it runs or not.
#[derive(Debug, Default)]
struct Seat {
    /// The number of its data directory.
    data: u64,
    replicas: BTreeMap<GroupId, Replica>,
    life: Option<Life>,
}

struct World {
    dice: Dice,
    sabotage: Option<Sabotage>,
    seats: BTreeMap<NodeId, Seat>,
    machine: RegistryMachine,
    rows: Box<dyn GroupState>,
    /// The registry after each of its changes.
    past: Vec<Arc<Registry>>,
    /// What reconcilers have told the registry, and has not arrived.
    told: Vec<Command>,
    /// A node that reaches nobody.
    cut: Option<NodeId>,
    acknowledged: BTreeMap<GroupId, BTreeSet<u64>>,
    /// Every replica that ever was on a disk.
    made: BTreeSet<ReplicaId>,
    /// Groups that people have removed.
    removed: BTreeSet<GroupId>,
    next: u64,
    counts: Counts,
    is_traced: bool,
}

/// Runs one seed; `is_traced` prints what happens.
///
/// # Errors
/// What went wrong.
pub fn run(seed: u64, sabotage: Option<Sabotage>, is_traced: bool) -> Result<Counts, String> {
    let mut world = World::new(seed, sabotage, is_traced);
    for _ in 0..STORM_STEPS {
        world.misfortune()?;
        world.advance()?;
    }
    world.heal()?;
    for step in 0..CALM_STEPS {
        world.advance()?;
        if step % 100 == 0 && world.difference().is_none() {
            return Ok(world.counts);
        }
    }
    Err(format!("{CALM_STEPS} steps after healing: {}", world.difference().unwrap_or_default()))
}

fn name_of(group: GroupId) -> String {
    format!("file-{group}")
}

impl World {
    fn new(seed: u64, sabotage: Option<Sabotage>, is_traced: bool) -> Self {
        let mut dice = Dice::new(seed);
        let (stored, listed) = dice.pick(&[(1, 1), (1, 3), (1, 3), (3, 3), (3, 5)]);
        let store = TableStateStore::new(MemoryTable::new(STATE_TABLES.len()));
        let seat = |id| (NodeId::new(id), Seat { data: id, ..Seat::default() });
        let mut world = Self {
            dice,
            sabotage,
            seats: (1..=NODES).map(seat).collect(),
            machine: RegistryMachine::default(),
            rows: store.open(REGISTRY_GROUP).expect("a disk in memory can be read"),
            past: Vec::new(),
            told: Vec::new(),
            cut: None,
            acknowledged: BTreeMap::new(),
            made: BTreeSet::new(),
            removed: BTreeSet::new(),
            next: NODES,
            counts: Counts::default(),
            is_traced,
        };
        let member = |id| Member { replica: ReplicaId::new(100 + id), node: NodeId::new(id) };
        world.exist(FIRST, (1..=stored).map(member).collect());
        let founder = NodeId::new(1);
        world.exist(REGISTRY_GROUP, vec![Member { replica: FIRST_REPLICA, node: founder }]);
        let nodes = (1..=listed).map(|id| (NodeId::new(id), String::new())).collect();
        world.tell(&Command::Found { founder, nodes }).expect("nothing was removed");
        world
    }

    /// A group is on its nodes, with one write.
    fn exist(&mut self, group: GroupId, members: Vec<Member>) {
        let write = self.number();
        for member in &members {
            let replica = Replica::new(member.replica, members.clone(), vec![(1, write)]);
            self.made.insert(member.replica);
            self.seat(member.node).replicas.insert(group, replica);
        }
        self.acknowledged.insert(group, [write].into());
    }

    fn number(&mut self) -> u64 {
        self.next += 1;
        self.next
    }

    fn is(&self, sabotage: Sabotage) -> bool {
        self.sabotage == Some(sabotage)
    }

    fn note(&mut self, what: &'static str, text: impl FnOnce() -> String) {
        self.counts.add(what, 1);
        if self.is_traced {
            println!("{what}: {}", text());
        }
    }

    fn any_node(&mut self) -> NodeId {
        NodeId::new(1 + self.dice.below(NODES))
    }

    fn seat(&mut self, node: NodeId) -> &mut Seat {
        self.seats.get_mut(&node).expect("there is one for every node")
    }

    fn registry(&self) -> &Registry {
        self.machine.registry()
    }

    // ---- faults and wishes ------------------------------------------------------------------

    fn misfortune(&mut self) -> Result<(), String> {
        let node = self.any_node();
        if self.dice.per_mille(10) && self.seat(node).life.take().is_some() {
            self.note("crash", || format!("n{node}"));
        }
        if self.dice.per_mille(30) {
            self.cut = None;
        }
        if self.dice.per_mille(10) {
            self.cut = Some(node);
            self.note("cut", || format!("n{node}"));
        }
        if self.dice.per_mille(10) {
            self.reopen();
        }
        if self.dice.per_mille(10) && self.is_spare(node) {
            let data = match self.is(Sabotage::LostLogAdmitted) {
                true => self.seat(node).data,
                false => self.number(),
            };
            *self.seat(node) = Seat { data, ..Seat::default() };
            self.note("wipe", || format!("n{node} has data {data} now"));
        }
        if self.dice.per_mille(20) { self.wish() } else { Ok(()) }
    }

    /// Whether every group goes on if this node's directory is lost.
    fn is_spare(&self, node: NodeId) -> bool {
        let groups = self.registry().groups().iter().filter(|(_, record)| !record.is_removed);
        let stored = self.seats.values().flat_map(|seat| seat.replicas.keys());
        let unknown = stored.filter(|group| !self.registry().is_forgotten(**group));
        let groups: BTreeSet<GroupId> =
            groups.map(|(group, _)| *group).chain(unknown.copied()).collect();
        groups.into_iter().all(|group| {
            let replicas = self.seats.values().filter_map(|seat| seat.replicas.get(&group));
            // One that is not there yet needs all who are to create it.
            let Some(latest) = replicas.max_by_key(|replica| replica.last()) else { return false };
            is_quorum(&latest.configuration, |voter| {
                let on = latest.configuration.node_of(voter).filter(|on| *on != node);
                let there = on.and_then(|on| self.seats[&on].replicas.get(&group));
                there.is_some_and(|there| there.id == voter)
            })
        })
    }

    /// The registry is read from its rows again, as after a crash.
    fn reopen(&mut self) {
        if self.is(Sabotage::RemovalsForgotten) {
            let mut removals = Vec::new();
            let (from, to) = (Bound::Included(&b"f"[..]), Bound::Excluded(&b"g"[..]));
            let read = self.rows.scan(from, to, false, &mut |key, _| {
                removals.push(key.to_vec());
                true
            });
            let deleted = removals.iter().try_for_each(|key| self.rows.delete(key));
            read.and(deleted).expect("a disk in memory can be read");
        }
        self.machine = RegistryMachine::default();
        self.machine.open(&*self.rows).expect("its rows are whole");
    }

    /// Somebody changes the cluster. What the registry refuses changes nothing.
    fn wish(&mut self) -> Result<(), String> {
        let node = self.any_node();
        let groups: Vec<GroupId> = self.registry().groups().keys().copied().collect();
        let group = groups[self.dice.below(groups.len() as u64) as usize];
        let nodes = (0..=self.dice.below(3)).map(|_| self.any_node()).collect();
        let placement = match self.dice.per_mille(300) {
            true => Placement::Everywhere,
            false => Placement::Nodes(nodes),
        };
        let command = match self.dice.below(9) {
            0..=2 => Command::AddNode { node, address: format!("node-{node}:1") },
            3 => Command::DrainNode { node, is_draining: self.dice.per_mille(500) },
            4 => Command::RemoveNode { node, is_dead: false },
            5 => {
                Command::AddGroup { group: None, name: format!("new-{}", self.number()), placement }
            }
            6 => Command::RemoveGroup { group },
            _ => Command::MoveGroup { group, placement },
        };
        // A group whose only disk is gone before it is made can never be made.
        let has_data = |(node, record): (&NodeId, &NodeRecord)| {
            record.data == 0 || record.data == self.seats[node].data
        };
        let is_new = matches!(command, Command::AddGroup { .. });
        if is_new && !self.registry().nodes().iter().all(has_data) {
            return Ok(());
        }
        self.tell(&command)
    }

    /// Everybody reaches everybody, and people say which nodes lost their data on their way out: these cannot delete
    /// what they had.
    fn heal(&mut self) -> Result<(), String> {
        self.cut = None;
        self.note("healed", String::new);
        let is_dead = |(node, record): &(&NodeId, &NodeRecord)| {
            record.state == NodeState::Leaving && record.data != self.seats[node].data
        };
        let dead = self.registry().nodes().iter().filter(is_dead).map(|(node, _)| *node);
        let dead: Vec<NodeId> = dead.collect();
        dead.into_iter()
            .try_for_each(|node| self.tell(&Command::RemoveNode { node, is_dead: true }))
    }

    /// Has the registry carry a command out, or refuse it.
    fn tell(&mut self, command: &Command) -> Result<(), String> {
        let (index, term) = (LogIndex::new(1), Term::new(1));
        let context = ApplyContext { group: REGISTRY_GROUP, index, term, sub_index: 0, time_ms: 0 };
        let bytes = codec::encode_command(command);
        let answer = self.machine.apply(&mut *self.rows, &context, &bytes);
        if !answer.expect("a disk in memory can be written").is_accepted() {
            return Ok(());
        }
        self.note("change of the registry", || format!("{command:?}"));
        if let Command::RemoveGroup { group } = command {
            self.removed.insert(*group);
            self.acknowledged.remove(group);
        }
        self.past.push(Arc::new(self.registry().clone()));
        let is_back = |(group, record): &(&GroupId, &GroupRecord)| {
            !record.is_removed && self.removed.contains(group)
        };
        match self.registry().groups().iter().find(is_back) {
            Some((group, _)) => Err(format!("group {group} was removed, and is back")),
            None => Ok(()),
        }
    }

    // ---- nodes ------------------------------------------------------------------------------

    /// Something that any node may do.
    fn advance(&mut self) -> Result<(), String> {
        let node = self.any_node();
        if self.seats[&node].life.is_none() {
            if self.dice.per_mille(100) {
                self.seat(node).life = Some(Life::default());
            }
            return Ok(());
        }
        match self.dice.below(10) {
            0 | 1 => self.look(node),
            2..=4 => return self.carry_out(node),
            5 | 6 => return self.deliver(),
            7 => return self.take_copy(node),
            _ => return self.serve(node),
        }
        Ok(())
    }

    /// Reads the registry, and notes what is to be done.
    fn look(&mut self, node: NodeId) {
        let is_unconfirmed = self.is(Sabotage::UnconfirmedRegistry);
        let age = self.dice.below(REPLAYED.min(self.past.len() as u64)) as usize;
        let (latest, is_cut) = (self.past.len() - 1, self.cut == Some(node));
        let life = self.seat(node).life.as_mut().expect("it runs");
        if !life.steps.is_empty() || is_cut {
            return;
        }
        let is_first = !std::mem::replace(&mut life.has_looked, true);
        let age = if is_first && is_unconfirmed { age } else { 0 };
        let registry = self.past[latest - age].clone();
        let mut steps = reconciler::next(&registry, &self.survey(node, &registry));
        let is_known = |record: &NodeRecord| record.data == self.seats[&node].data;
        let is_member = registry.nodes().get(&node).is_some_and(is_known);
        if is_member && !registry.groups().contains_key(&FIRST) && self.dice.per_mille(300) {
            let (group, placement) = (Some(FIRST), Placement::Everywhere);
            steps.push(Step::Tell(Command::AddGroup { group, name: name_of(FIRST), placement }));
        }
        self.seat(node).life.as_mut().expect("it runs").steps = steps.into();
    }

    /// The node as its reconciler sees it.
    fn survey(&self, node: NodeId, registry: &Registry) -> LocalNode {
        let Seat { data, replicas, life } = &self.seats[&node];
        let leads =
            |group: &GroupId| life.as_ref().is_some_and(|life| life.leads.contains_key(group));
        let local = |(group, replica): (&GroupId, &Replica)| {
            let configuration = replica.configuration.clone();
            let is_open = reconciler::has_pending_change(registry, node, *group, &configuration);
            let led = (is_open && leads(group)).then(|| self.progress(node, *group));
            let local = LocalReplica { replica: replica.id, configuration, led, is_damaged: false };
            (*group, local)
        };
        LocalNode { node, data: *data, replicas: replicas.iter().map(local).collect() }
    }

    fn carry_out(&mut self, node: NodeId) -> Result<(), String> {
        let next = self.seat(node).life.as_mut().and_then(|life| life.steps.pop_front());
        let Some(step) = next else { return Ok(()) };
        let replicas = &self.seats[&node].replicas;
        match step {
            Step::Create { group, replica, members, .. } if !replicas.contains_key(&group) => {
                return self.make(node, group, Replica::new(replica, members, Vec::new()));
            }
            Step::Fetch { group, replica, from, .. } if !replicas.contains_key(&group) => {
                let life = self.seat(node).life.as_mut().expect("it runs");
                life.copies.entry(group).or_insert((replica, from));
            }
            // It is there by now. Nothing is damaged here.
            Step::Create { .. } | Step::Fetch { .. } | Step::Replace { .. } => {}
            Step::Delete { group, replica } => return self.delete(node, group, replica),
            Step::Change { group, seen, change } => self.change(node, group, seen, &change),
            Step::Settle { group, seen, generation } => {
                let is_led = self.commit(node, group, None).is_some();
                if is_led && self.seats[&node].replicas[&group].configuration.index == seen {
                    self.told.push(Command::Settle { group, generation });
                }
            }
            Step::HandOver { group, to } => {
                let life = self.seat(node).life.as_mut().expect("it runs");
                if life.leads.remove(&group).is_some() {
                    return self.elect(to, group);
                }
            }
            Step::Register(groups) => {
                let leaves_out = self.is(Sabotage::StoredGroupLeftOut)
                    && !self.registry().nodes()[&node].has_registered;
                let stored = groups.iter().filter(|_| !leaves_out).map(|group| {
                    let members = replicas.get(group)?.configuration.members.clone();
                    let name = name_of(*group);
                    Some(StoredGroup { group: *group, name, members, is_everywhere: true })
                });
                let stored = stored.collect::<Option<_>>();
                let register = stored.map(|groups| Command::RegisterGroups { node, groups });
                self.told.extend(register);
            }
            Step::Tell(command) => self.told.push(command),
        }
        Ok(())
    }

    /// Something that a reconciler has told the registry arrives there, or gets lost.
    fn deliver(&mut self) -> Result<(), String> {
        if self.told.is_empty() {
            return Ok(());
        }
        let at = self.dice.below(self.told.len() as u64) as usize;
        let command = self.told.swap_remove(at);
        if self.dice.per_mille(100) { Ok(()) } else { self.tell(&command) }
    }

    /// A copy arrives, and creates a replica.
    fn take_copy(&mut self, node: NodeId) -> Result<(), String> {
        let life = self.seat(node).life.as_mut().expect("it runs");
        let Some((group, (id, from))) = life.copies.pop_first() else { return Ok(()) };
        let donor = self.seats[&from].replicas.get(&group).cloned();
        let is_given = self.is_linked(node, from) && self.leads(from, group);
        match donor {
            Some(donor) if is_given && !self.seats[&node].replicas.contains_key(&group) => {
                self.make(node, group, Replica { id, ..donor })
            }
            _ => Ok(()),
        }
    }

    fn make(&mut self, node: NodeId, group: GroupId, replica: Replica) -> Result<(), String> {
        let id = replica.id;
        self.note("replica made", || format!("{id} of group {group} on n{node}"));
        if !self.made.insert(id) {
            return Err(format!("n{node} makes replica {id} of group {group} a second time"));
        }
        self.seat(node).replicas.insert(group, replica);
        Ok(())
    }

    fn delete(&mut self, node: NodeId, group: GroupId, id: ReplicaId) -> Result<(), String> {
        let seat = self.seat(node);
        if seat.replicas.get(&group).is_none_or(|replica| replica.id != id) {
            return Ok(());
        }
        seat.replicas.remove(&group);
        if let Some(life) = &mut seat.life {
            life.leads.remove(&group);
        }
        self.note("replica deleted", || format!("{id} of group {group} on n{node}"));
        match self.state_of(group, id) {
            Some(ReplicaState::Retired) => Ok(()),
            None if self.registry().has_numbered(id) || self.registry().is_forgotten(group) => {
                Ok(())
            }
            state => Err(format!("n{node} deletes replica {id} of group {group}: {state:?}")),
        }
    }

    fn state_of(&self, group: GroupId, replica: ReplicaId) -> Option<ReplicaState> {
        Some(self.registry().groups().get(&group)?.replicas.get(&replica)?.state)
    }

    /// What is not as the registry wishes.
    fn difference(&self) -> Option<String> {
        let mut nodes = self.registry().nodes().iter();
        if let Some((node, record)) = nodes.find(|(_, record)| record.is_changing()) {
            return Some(format!("node {node}: {record:?}"));
        }
        for (group, record) in self.registry().groups() {
            let is_right = |(id, wish): (&ReplicaId, &ReplicaRecord)| {
                let replica = self.seats[&wish.node].replicas.get(group);
                replica.is_some_and(|replica| replica.id == *id && replica.is_as(record))
            };
            if record.is_removed || !record.is_settled || !record.replicas.iter().all(is_right) {
                return Some(format!("group {group}: {record:?}"));
            }
        }
        let is_left = |node: &NodeId| {
            self.registry()
                .nodes()
                .get(node)
                .is_some_and(|record| record.state == NodeState::Removed)
        };
        let stored = self
            .seats
            .iter()
            .filter(|(node, _)| !is_left(node))
            .flat_map(|(_, seat)| &seat.replicas);
        let mut unknown =
            stored.filter(|(group, replica)| self.state_of(**group, replica.id).is_none());
        unknown.next().map(|(group, replica)| format!("group {group} is left over: {replica:?}"))
    }
}
