//! Founding under faults: one seed, one cluster that grows in its files, on one thread.
//!
//! ```text
//! seed → files edited, nodes started, crashed, wiped while blank, links cut, words late
//!          └→ [production's founding] → groups: an election and a write are one step each
//! every election: whoever wins has all that was acknowledged        then heal: somebody wins
//! ```
//!
//! Promise: the same seed gives the same run. The decision is production's own; its shell is modelled, with
//! what is durable, what is told and what a connection's end takes away.
//! Not here: Raft itself, of which only quorums, terms and the comparison of logs are left (`sim`).

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use polyraft_core::cluster::bootstrap::{
    Agreement, Bootstrap, BootstrapNodes, BootstrapStatus, Step,
};
use polyraft_core::ids::{GroupId, NodeId};
use polyraft_core::ports::Contact;

use crate::sim::core::Dice;

const GROUP: GroupId = GroupId::new(1);
/// Steps with faults.
const STORM_STEPS: u64 = 600;
/// Steps after which a healed cluster must serve.
const CALM_STEPS: u64 = 5_000;

/// What is broken on purpose.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Sabotage {
    /// More than half of the nodes found groups without waiting for the others.
    BirthByMajority,
    /// A node that does not answer counts as one that agrees.
    SilenceIsConsent,
    /// A crash takes back what a node agreed to.
    ForgottenAgreement,
    /// A crash takes it back although the node has created its group since.
    AgreementChanged,
    /// A node founds beside data with other members.
    DataIgnored,
}

impl Sabotage {
    /// All of them.
    pub const ALL: [Self; 5] = [
        Self::BirthByMajority,
        Self::SilenceIsConsent,
        Self::ForgottenAgreement,
        Self::AgreementChanged,
        Self::DataIgnored,
    ];
}

/// How often things happened.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Counts {
    /// Agreements that became durable.
    pub agreed: u64,
    /// Nodes that founded.
    pub founded: u64,
    /// Of them, those that followed others.
    pub joined: u64,
    /// Writes acknowledged.
    pub acknowledged: u64,
    /// Processes that ended between two steps.
    pub crashes: u64,
    /// Directories replaced by empty ones.
    pub wipes: u64,
    /// Links cut.
    pub cuts: u64,
    /// Files edited.
    pub edits: u64,
    /// Healed clusters whose group has fewer members than the files list.
    pub grown: u64,
}

impl Counts {
    /// Every count, with its name.
    pub fn all(&self) -> [(&'static str, u64); 9] {
        let Self { agreed, founded, joined, acknowledged, crashes, wipes, cuts, edits, grown } =
            *self;
        [
            ("agreed", agreed),
            ("founded", founded),
            ("joined", joined),
            ("acknowledged", acknowledged),
            ("crashes", crashes),
            ("wipes", wipes),
            ("cuts", cuts),
            ("edits", edits),
            ("grown", grown),
        ]
    }

    /// Adds another run's.
    pub fn add(&mut self, other: &Self) {
        self.agreed += other.agreed;
        self.founded += other.founded;
        self.joined += other.joined;
        self.acknowledged += other.acknowledged;
        self.crashes += other.crashes;
        self.wipes += other.wipes;
        self.cuts += other.cuts;
        self.edits += other.edits;
        self.grown += other.grown;
    }
}

/// A replica of the one group.
#[derive(Debug, Clone, Default)]
struct Replica {
    members: BTreeSet<NodeId>,
    term: u64,
    /// Writes with their terms.
    log: Vec<(u64, u64)>,
}

/// What survives a crash.
#[derive(Debug, Clone, Default)]
struct Disk {
    data: u64,
    agreement: Agreement,
    replica: Option<Replica>,
    /// The directories that peers are held to.
    known: BootstrapNodes,
}

/// A process.
struct Life {
    founding: Bootstrap,
    heard: BTreeMap<NodeId, BootstrapStatus>,
    /// A step that is being made durable.
    saving: Option<Step>,
    /// Connected peers, each with the number of the connection.
    up: BTreeMap<NodeId, u64>,
    told: BTreeMap<NodeId, BootstrapStatus>,
}

struct Seat {
    disk: Disk,
    file: BTreeSet<NodeId>,
    life: Option<Life>,
}

struct World {
    dice: Dice,
    sabotage: Option<Sabotage>,
    seats: BTreeMap<NodeId, Seat>,
    /// What the first file lists, and what the last one does.
    files: [BTreeSet<NodeId>; 2],
    cuts: BTreeSet<(NodeId, NodeId)>,
    /// Words under way: sender, receiver, connection.
    words: VecDeque<(NodeId, NodeId, u64, BootstrapStatus)>,
    acknowledged: BTreeSet<u64>,
    next: u64,
    wipes_left: u64,
    wiped: BTreeSet<NodeId>,
    is_calm: bool,
    counts: Counts,
    trace: bool,
}

/// Runs one seed; `trace` prints what happens.
///
/// # Errors
/// What was acknowledged and is gone from view, or that a healed cluster does not serve.
pub fn run(seed: u64, sabotage: Option<Sabotage>, trace: bool) -> Result<Counts, String> {
    let mut world = World::new(seed, sabotage, trace);
    for _ in 0..STORM_STEPS {
        world.misfortune();
        world.advance()?;
    }
    world.heal();
    for step in 0..CALM_STEPS {
        world.advance()?;
        if step % 100 == 0 && world.is_served() {
            return Ok(world.counts);
        }
    }
    Err(format!("healed, nobody leads after {CALM_STEPS} steps"))
}

impl World {
    fn new(seed: u64, sabotage: Option<Sabotage>, trace: bool) -> Self {
        let mut dice = Dice::new(seed);
        let (first, last) = dice.pick(&[(1, 2), (1, 3), (1, 3), (3, 3), (3, 5), (2, 3)]);
        let files = [first, last].map(|count| (1..=count).map(NodeId::new).collect());
        let mut world = Self {
            dice,
            sabotage,
            seats: BTreeMap::new(),
            files,
            cuts: BTreeSet::new(),
            words: VecDeque::new(),
            acknowledged: BTreeSet::new(),
            next: 1,
            wipes_left: u64::from(last > 2),
            wiped: BTreeSet::new(),
            is_calm: false,
            counts: Counts::default(),
            trace,
        };
        for node in world.files[1].clone() {
            let file = world.file_of(node);
            let disk = world.blank_disk();
            world.seats.insert(node, Seat { disk, file, life: None });
        }
        if world.dice.per_mille(300) {
            world.exist();
        }
        world
    }

    /// The first file's nodes have the group, and data, from a version that agreed to nothing. One may never
    /// have been started.
    fn exist(&mut self) {
        let members = self.files[0].clone();
        let write = self.number();
        let founders: BootstrapNodes =
            members.iter().map(|node| (*node, self.seats[node].disk.data)).collect();
        let absent = (members.len() > 2 && self.dice.per_mille(300)).then(|| NodeId::new(3));
        // Nobody else could take the place of another one that is lost.
        self.wipes_left = self.wipes_left.min(u64::from(absent.is_none()));
        for node in members.iter().filter(|node| Some(**node) != absent) {
            let disk = &mut self.seats.get_mut(node).expect("there is one for every node").disk;
            disk.known = founders.clone();
            let log = vec![(1, write)];
            disk.replica = Some(Replica { members: members.clone(), term: 1, log });
        }
        self.acknowledged.insert(write);
    }

    fn number(&mut self) -> u64 {
        self.next += 1;
        self.next
    }

    fn blank_disk(&mut self) -> Disk {
        Disk { data: self.number(), ..Disk::default() }
    }

    /// The first file where it can be, or the last.
    fn file_of(&mut self, node: NodeId) -> BTreeSet<NodeId> {
        // Who replaces a disk brings the file of the day: an empty node that lists itself alone cannot know.
        let may_be_first = self.files[0].contains(&node) && !self.wiped.contains(&node);
        let is_first = may_be_first && self.dice.per_mille(500);
        self.files[usize::from(!is_first)].clone()
    }

    fn note(&self, what: impl FnOnce() -> String) {
        if self.trace {
            println!("{}", what());
        }
    }

    fn is(&self, sabotage: Sabotage) -> bool {
        self.sabotage == Some(sabotage)
    }

    fn any_node(&mut self) -> NodeId {
        NodeId::new(1 + self.dice.below(self.seats.len() as u64))
    }

    fn misfortune(&mut self) {
        let (node, other) = (self.any_node(), self.any_node());
        if self.dice.per_mille(20) {
            self.crash(node);
        }
        if self.dice.per_mille(30) && self.seats[&node].life.is_none() {
            let file = self.file_of(node);
            self.counts.edits += u64::from(file != self.seats[&node].file);
            self.seat(node).file = file;
        }
        // The others go on without it, or there is nothing to lose.
        let is_spare = |replica: &Replica| match replica.members.len() {
            1 => replica.log.is_empty(),
            members => members > 2,
        };
        let disk = &self.seats[&node].disk;
        let is_half = disk.agreement.founders.len() == 2;
        let may_wipe = !is_half && disk.replica.as_ref().is_none_or(is_spare);
        if self.wipes_left > 0 && may_wipe && self.dice.per_mille(5) {
            self.crash(node);
            self.wipes_left -= 1;
            self.counts.wipes += 1;
            self.wiped.insert(node);
            let (disk, file) = (self.blank_disk(), self.file_of(node));
            let seat = self.seat(node);
            (seat.disk, seat.file) = (disk, file);
            self.note(|| format!("n{node} is wiped"));
        }
        if node != other && self.dice.per_mille(20) {
            self.counts.cuts += 1;
            self.cuts.insert((node.min(other), node.max(other)));
        }
        if self.dice.per_mille(30) {
            self.cuts.clear();
        }
    }

    fn heal(&mut self) {
        self.cuts.clear();
        let last = self.files[1].clone();
        for node in self.files[1].clone() {
            self.crash(node);
            self.seat(node).file = last.clone();
        }
        self.is_calm = true;
        self.note(|| "healed".to_owned());
    }

    fn seat(&mut self, node: NodeId) -> &mut Seat {
        self.seats.get_mut(&node).expect("there is one for every node")
    }

    fn crash(&mut self, node: NodeId) {
        let forgets = match self.seat(node).disk.replica {
            None => self.is(Sabotage::ForgottenAgreement),
            Some(_) => self.is(Sabotage::AgreementChanged),
        };
        let seat = self.seat(node);
        if seat.life.take().is_some() {
            if forgets {
                seat.disk.agreement = Agreement::default();
            }
            self.counts.crashes += 1;
            self.note(|| format!("n{node} crashes"));
        }
    }

    fn start(&mut self, node: NodeId) {
        let seat = self.seat(node);
        let Disk { data, agreement, .. } = seat.disk.clone();
        let file = seat.file.clone();
        let mut founding = Bootstrap::new(node, data, file.iter().copied(), agreement);
        founding.desire_group(GROUP, file.clone());
        let (heard, up, told) = Default::default();
        seat.life = Some(Life { founding, heard, saving: None, up, told });
        self.note(|| format!("n{node} starts with {file:?}, data {data}"));
    }

    /// Something that any node may do.
    fn advance(&mut self) -> Result<(), String> {
        let (node, other) = (self.any_node(), self.any_node());
        match self.dice.below(10) {
            0 if self.seats[&node].life.is_none() => self.start(node),
            0 | 1 => self.connect(node, other),
            2 => self.notice(node, other),
            3 | 4 => self.deliver(),
            5 => self.write(node)?,
            6 => self.saved(node),
            _ => self.look(node),
        }
        Ok(())
    }

    /// Whether `node` takes a connection from `other`: production's rules.
    fn admits(&self, node: NodeId, other: NodeId) -> bool {
        let Seat { disk, file, .. } = &self.seats[&node];
        let known = disk.known.get(&other).filter(|_| disk.replica.is_some());
        let is_known = known.is_none_or(|data| *data == self.seats[&other].disk.data);
        file.contains(&other) && is_known
    }

    fn is_cut(&self, node: NodeId, other: NodeId) -> bool {
        self.cuts.contains(&(node.min(other), node.max(other)))
    }

    fn connection(&self, node: NodeId, other: NodeId) -> Option<u64> {
        self.seats[&node].life.as_ref()?.up.get(&other).copied()
    }

    fn connect(&mut self, node: NodeId, other: NodeId) {
        let runs = |node: NodeId| self.seats[&node].life.is_some();
        let is_up = self.connection(node, other).is_some()
            && self.connection(node, other) == self.connection(other, node);
        let admitted = self.admits(node, other) && self.admits(other, node);
        if node == other
            || !runs(node)
            || !runs(other)
            || is_up
            || !admitted
            || self.is_cut(node, other)
        {
            return;
        }
        let number = self.number();
        for (node, other) in [(node, other), (other, node)] {
            self.lost(node, other);
            let data = self.seats[&other].disk.data;
            let Seat { life, disk, .. } = self.seat(node);
            life.as_mut().expect("it runs").up.insert(other, number);
            if disk.replica.is_some() {
                disk.known.entry(other).or_insert(data);
            }
        }
    }

    /// A node finds out that its connection to another one is gone, sooner or later.
    fn notice(&mut self, node: NodeId, other: NodeId) {
        let number = self.connection(node, other);
        let is_gone = number != self.connection(other, node) || self.is_cut(node, other);
        if number.is_some() && is_gone {
            self.lost(node, other);
        }
    }

    fn lost(&mut self, node: NodeId, other: NodeId) {
        let Some(life) = &mut self.seat(node).life else { return };
        life.up.remove(&other);
        life.told.remove(&other);
        life.founding.lost(other);
        life.heard.remove(&other);
    }

    fn deliver(&mut self) {
        let Some((from, to, number, status)) = self.words.pop_front() else { return };
        if self.connection(to, from) != Some(number) || self.is_cut(from, to) {
            return;
        }
        let has_groups = self.seats[&to].disk.replica.is_some();
        let life = self.seat(to).life.as_mut().expect("it is connected");
        if !has_groups {
            life.heard.insert(from, status.clone());
            life.founding.heard(from, status);
        } else if status.stored.is_empty() {
            // It is asked: production answers whom it knows.
            life.told.remove(&from);
            self.tell(to, from);
        }
    }

    /// Tells a connected node how this one stands, if it has not been told.
    fn tell(&mut self, node: NodeId, other: NodeId) {
        let Seat { disk, life, .. } = &self.seats[&node];
        let (Some(life), Some(number)) = (life, self.connection(node, other)) else { return };
        let stored = disk.replica.iter().map(|replica| (GROUP, replica.members.clone()));
        let status = life.founding.status(stored.collect());
        let is_foreign = disk.replica.is_some()
            && disk.known.get(&other).is_some_and(|data| *data != self.seats[&other].disk.data);
        if life.told.get(&other) == Some(&status) || is_foreign {
            return;
        }
        let life = self.seat(node).life.as_mut().expect("it was just seen");
        life.told.insert(other, status.clone());
        self.words.push_back((node, other, number, status));
    }

    fn look(&mut self, node: NodeId) {
        let Seat { disk, life, file } = &self.seats[&node];
        let Some(life) = life.as_ref().filter(|_| disk.replica.is_none()) else { return };
        if life.saving.is_some() {
            return;
        }
        let file = file.clone();
        let step = self.pretend(life, &file).next(&|peer| self.contact(node, peer));
        if self.dice.per_mille(200) {
            // What was lost is said again.
            self.seat(node).life.as_mut().expect("it runs").told.clear();
        }
        for peer in file {
            self.tell(node, peer);
        }
        if matches!(step, Step::Agree(_) | Step::Found(..)) {
            self.seat(node).life.as_mut().expect("it runs").saving = Some(step);
        }
    }

    fn contact(&self, node: NodeId, peer: NodeId) -> Contact {
        match self.connection(node, peer) {
            Some(_) => Contact::Connected,
            None => Contact::Unreached,
        }
    }

    /// What the node believes to have heard, if its shell is broken.
    fn pretend(&self, life: &Life, file: &BTreeSet<NodeId>) -> Bootstrap {
        let mut founding = life.founding.clone();
        let answered = file.iter().filter(|node| life.heard.contains_key(node)).count() + 1;
        let is_majority = answered * 2 > file.len() && self.is(Sabotage::BirthByMajority);
        for node in file {
            if let Some(said) = life.heard.get(node) {
                if self.is(Sabotage::DataIgnored) {
                    let agreement = founding.agreement().clone();
                    let stored = BTreeMap::new();
                    founding.heard(*node, BootstrapStatus { agreement, stored, ..said.clone() });
                }
            } else if is_majority || self.is(Sabotage::SilenceIsConsent) {
                let data = u64::MAX - node.get();
                let listed = file.clone();
                let agreement = founding.agreement().clone();
                let said = BootstrapStatus { data, listed, agreement, ..Default::default() };
                founding.heard(*node, said);
            }
        }
        founding
    }

    /// A step is durable, or the node ends just before or after that.
    fn saved(&mut self, node: NodeId) {
        let Some(life) = &mut self.seat(node).life else { return };
        let Some(step) = life.saving.take() else { return };
        if !self.is_calm && self.dice.per_mille(30) {
            return self.crash(node);
        }
        let (agreement, groups) = match step {
            Step::Agree(agreement) => (agreement, None),
            Step::Found(agreement, groups) => (agreement, Some(groups)),
            _ => return,
        };
        self.counts.agreed += 1;
        self.note(|| format!("n{node} agrees to {agreement:?}"));
        let Seat { disk, life, .. } = self.seat(node);
        disk.agreement = agreement.clone();
        let founding = &mut life.as_mut().expect("it runs").founding;
        founding.agreed(agreement.clone());
        let Some(mut groups) = groups else { return };
        disk.known = agreement.founders;
        if !self.is_calm && self.dice.per_mille(100) {
            return self.crash(node);
        }
        let members = groups.remove(&GROUP).expect("it was wished for");
        self.note(|| format!("n{node} founds with members {members:?}"));
        let others = members.iter().filter(|other| self.seats[*other].disk.replica.is_some());
        self.counts.joined += u64::from(others.count() > 0);
        self.counts.founded += 1;
        self.seat(node).disk.replica = Some(Replica { members, ..Replica::default() });
    }

    /// Members that vote for `node` and take its log, if they are a quorum.
    fn elect(&mut self, node: NodeId) -> Option<Vec<NodeId>> {
        let standing = self.seats[&node].disk.replica.clone()?;
        let last =
            |replica: &Replica| (replica.log.last().map(|(term, _)| *term), replica.log.len());
        let votes = |voter: &NodeId| {
            let is_up = *voter == node
                || (self.connection(node, *voter).is_some()
                    && self.connection(node, *voter) == self.connection(*voter, node)
                    && !self.is_cut(node, *voter));
            let replica = self.seats[voter].disk.replica.as_ref();
            is_up && replica.is_some_and(|replica| last(&standing) >= last(replica))
        };
        self.seats[&node].life.as_ref()?;
        let voters: Vec<_> = standing.members.iter().copied().filter(votes).collect();
        (voters.len() * 2 > standing.members.len()).then_some(voters)
    }

    /// An election, and a write if it is won.
    fn write(&mut self, node: NodeId) -> Result<(), String> {
        let Some(voters) = self.elect(node) else { return Ok(()) };
        let mut leader = self.seats[&node].disk.replica.clone().expect("it was elected");
        let has: BTreeSet<u64> = leader.log.iter().map(|(_, write)| *write).collect();
        if let Some(lost) = self.acknowledged.difference(&has).next() {
            return Err(format!("write {lost} was acknowledged, and n{node} leads without it"));
        }
        let terms = voters.iter().filter_map(|voter| self.seats[voter].disk.replica.as_ref());
        leader.term = 1 + terms.map(|replica| replica.term).max().unwrap_or_default();
        let write = self.number();
        leader.log.push((leader.term, write));
        for voter in voters {
            let replica = self.seat(voter).disk.replica.as_mut().expect("it voted");
            (replica.term, replica.log) = (leader.term, leader.log.clone());
        }
        self.acknowledged.insert(write);
        self.counts.acknowledged += 1;
        Ok(())
    }

    /// Whether some node leads.
    fn is_served(&mut self) -> bool {
        let nodes: Vec<NodeId> = self.seats.keys().copied().collect();
        let leader = nodes.iter().find(|node| self.elect(**node).is_some());
        let Some(led) = leader.and_then(|leader| self.seats[leader].disk.replica.as_ref()) else {
            return false;
        };
        self.counts.grown += u64::from(led.members.len() < nodes.len());
        true
    }
}
