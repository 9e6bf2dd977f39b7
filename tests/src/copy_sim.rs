//! Copies under faults: one seed, one group whose log is too short for members that were away, on one thread.
//!
//! ```text
//! seed → writes, elections, cut nodes, crashes between any two durable steps
//!          └→ [production's donor, chunks, journal and state store] → copies given, taken and installed
//! every step: a state is what the log makes of it up to its applied entry, and the log agrees about that entry
//! then heal: writes go on, and every member catches up with them
//! ```
//!
//! Promise: the same seed gives the same run. What is stored is production's own; the order of its steps is that of
//! `group_life` in the actors, which is modelled.
//! Not here: Raft itself, of which only quorums, terms and the comparison of logs are left (`sim`); whole nodes
//! (`member_sim`).

mod life;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use polyraft_core::entry::{Configuration, EntryKind, LogEntry, Member};
use polyraft_core::ids::{GroupId, LogIndex, NodeId, ReplicaId, Term};
use polyraft_core::ports::{Chunk, Cut, GroupAppend, GroupIdentity, LogStore, RestoredLog};
use polyraft_core::snapshot::sender::SnapshotSender;
use polyraft_core::split_mix;
use polyraft_storage::MemoryDisks;

use crate::sim::core::Dice;
use crate::sim::nodes::faults::Counts;
use life::{Life, Taken, term_at};

const GROUP: GroupId = GroupId::new(1);
const NODES: u64 = 5;
/// Rows of the group's state.
const ROWS: u64 = 12;
/// Entries that are kept for members that lack them; some nodes keep twice as many.
const KEPT: u64 = 8;
/// Steps with faults.
const STORM_STEPS: u64 = 1_500;
/// Writes within which every member of a healed group must have caught up.
const CALM_WRITES: u64 = 100;

/// What is broken on purpose.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Sabotage {
    /// A copy goes on though its donor has installed one itself.
    DonorReplaced,
    /// The log begins behind an installed copy only if it was too short, not if it disagrees.
    LogComparedByLength,
    /// A copy is installed though the replica has caught up by its log meanwhile.
    OldCopyInstalled,
    /// The log is dropped before the copy is the group's state.
    LogDroppedFirst,
    /// The log is not kept for a member that takes a copy.
    LogNotKept,
    /// What arrives of a copy goes into the state that is being used.
    StateOverwritten,
    /// A copy has no configuration.
    ConfigurationLeftOut,
}

impl Sabotage {
    /// All of them.
    pub const ALL: [Self; 7] = [
        Self::DonorReplaced,
        Self::LogComparedByLength,
        Self::OldCopyInstalled,
        Self::LogDroppedFirst,
        Self::LogNotKept,
        Self::StateOverwritten,
        Self::ConfigurationLeftOut,
    ];
}

type Rows = BTreeMap<Bytes, Bytes>;

/// What was committed: the truth.
#[derive(Debug, Default)]
struct History {
    entries: Vec<LogEntry>,
    /// The state before the first entry and after each.
    states: Vec<Rows>,
}

impl History {
    fn last(&self) -> LogIndex {
        LogIndex::new(self.entries.len() as u64)
    }

    fn entry(&self, index: LogIndex) -> Option<&LogEntry> {
        self.entries.get((index.get() as usize).checked_sub(1)?)
    }

    fn add(&mut self, entry: LogEntry) {
        let mut state = self.states.last().cloned().unwrap_or_default();
        let (key, value) = effect(&entry, |key| state.get(key).cloned());
        state.insert(key, value);
        self.states.push(state);
        self.entries.push(entry);
    }

    /// The latest configuration up to an entry.
    fn configuration_at(&self, index: LogIndex) -> LogIndex {
        let mut until = self.entries[..index.get() as usize].iter().rev();
        let found = until.find(|entry| entry.kind == EntryKind::ConfChange);
        found.map_or(LogIndex::ZERO, |entry| entry.index)
    }
}

/// The row that an entry changes, and what is there then: it tells how often and in which order entries were applied.
fn effect(entry: &LogEntry, before: impl FnOnce(&[u8]) -> Option<Bytes>) -> (Bytes, Bytes) {
    let key = Bytes::from(format!("row-{:02}", split_mix::mix(entry.index.get()) % ROWS));
    let before =
        before(&key).map_or(0, |value| value.iter().fold(0, |sum, b| sum << 8 | u64::from(*b)));
    let value = split_mix::mix(before ^ entry.index.get());
    (key, Bytes::copy_from_slice(&value.to_be_bytes()))
}

fn replica_on(node: NodeId) -> ReplicaId {
    ReplicaId::new(100 + node.get())
}

/// The members, with a learner that tells which entry made the configuration.
fn configuration(index: LogIndex) -> Configuration {
    let nodes = (1..=NODES).map(NodeId::new);
    let members = nodes.map(|node| Member { replica: replica_on(node), node }).collect();
    let learners = vec![ReplicaId::new(1_000 + index.get())];
    Configuration { index, learners, ..Configuration::initial(members) }
}

struct Seat {
    disks: MemoryDisks,
    life: Option<Life>,
}

struct World {
    dice: Dice,
    sabotage: Option<Sabotage>,
    seats: BTreeMap<NodeId, Seat>,
    cut: BTreeSet<NodeId>,
    /// A node that takes copies slowly.
    slow: Option<NodeId>,
    committed: History,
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
        world.misfortune();
        world.advance()?;
    }
    world.cut.clear();
    world.slow = None;
    world.note("healed", String::new);
    for _ in 0..CALM_WRITES {
        if world.go_on()? {
            return Ok(world.counts);
        }
    }
    Err(format!("not everybody has caught up {CALM_WRITES} writes after healing"))
}

impl World {
    fn new(seed: u64, sabotage: Option<Sabotage>, is_traced: bool) -> Self {
        let mut dice = Dice::new(seed);
        let mut world = Self {
            slow: Some(NodeId::new(1 + dice.below(NODES))),
            dice,
            sabotage,
            seats: BTreeMap::new(),
            cut: BTreeSet::new(),
            committed: History { states: vec![Rows::new()], ..History::default() },
            counts: Counts::default(),
            is_traced,
        };
        for node in (1..=NODES).map(NodeId::new) {
            let disks = MemoryDisks::default();
            let mut journal = life::open_journal(&disks);
            let create = GroupAppend {
                create: Some(GroupIdentity { name: "a".into(), replica: replica_on(node) }),
                configuration: Some(configuration(LogIndex::ZERO)),
                ..GroupAppend::empty(GROUP)
            };
            journal.commit(&[create]).expect("a disk in memory can be written");
            world.seats.insert(node, Seat { disks, life: None });
        }
        world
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

    fn life(&mut self, node: NodeId) -> Option<&mut Life> {
        self.seats.get_mut(&node)?.life.as_mut()
    }

    fn log(&self, node: NodeId) -> Option<RestoredLog> {
        self.seats[&node].life.as_ref().map(|life| life.log.clone())
    }

    fn is_linked(&self, a: NodeId, b: NodeId) -> bool {
        let is_up =
            |node| self.seats[&node].life.is_some() && (a == b || !self.cut.contains(&node));
        is_up(a) && is_up(b)
    }

    fn misfortune(&mut self) {
        let node = self.any_node();
        if self.dice.per_mille(3) {
            self.crash(node);
        }
        if self.dice.per_mille(30) && !self.cut.remove(&node) {
            // The others are enough to go on.
            if self.cut.len() as u64 > NODES / 2 - 1 {
                self.cut.pop_first();
            }
            self.cut.insert(node);
        }
    }

    fn crash(&mut self, node: NodeId) {
        let seat = self.seats.get_mut(&node).expect("there is one for every node");
        if seat.life.take().is_some() {
            self.note("crash", || format!("n{node}"));
        }
    }

    /// Something that any node may do.
    fn advance(&mut self) -> Result<(), String> {
        let (node, other) = (self.any_node(), self.any_node());
        if self.seats[&node].life.is_none() {
            return if self.dice.per_mille(200) { self.start(node) } else { Ok(()) };
        }
        let leader = self.leader();
        match self.dice.below(17) {
            0 if leader.is_none() || self.dice.per_mille(300) => self.elect(node),
            1 | 2 => {
                let writer = leader.filter(|_| self.dice.per_mille(600)).unwrap_or(node);
                let count = self.dice.below(16);
                self.write(writer, count);
                Ok(())
            }
            3 => self.replicate(node, other),
            4..=7 => self.replicate(leader.unwrap_or(node), other),
            8 | 9 => self.apply(node),
            10 | 11 => self.flush(node),
            12 | 13 => self.compact(node),
            14 | 15 if self.slow == Some(node) && self.dice.per_mille(950) => Ok(()),
            14 | 15 => self.take(node),
            _ => self.install(node),
        }
    }

    /// A write of a healed group, and what follows from it. Returns whether everybody has it.
    fn go_on(&mut self) -> Result<bool, String> {
        let nodes: Vec<NodeId> = self.seats.keys().copied().collect();
        for node in &nodes {
            if self.seats[node].life.is_none() {
                self.start(*node)?;
            }
        }
        if self.leader().is_none() {
            nodes.iter().try_for_each(|node| self.elect(*node))?;
        }
        let Some(leader) = self.leader() else { return Ok(false) };
        self.write(leader, 1);
        // The second time, followers hear that it is committed.
        for node in nodes.iter().chain(&nodes) {
            self.replicate(leader, *node)?;
        }
        for node in &nodes {
            self.apply(*node)?;
            self.flush(*node)?;
            self.compact(*node)?;
            self.install(*node)?;
            self.take(*node)?;
        }
        let last = self.committed.last();
        let is_done = |seat: &Seat| seat.life.as_ref().is_some_and(|l| l.state.applied().0 == last);
        Ok(self.seats.values().all(is_done))
    }

    /// Who leads in the latest term.
    fn leader(&self) -> Option<NodeId> {
        let lives = self.seats.iter().filter_map(|(node, seat)| Some((*node, seat.life.as_ref()?)));
        let newest = lives.clone().map(|(_, life)| life.term()).max()?;
        let mut leaders = lives.filter(|(_, life)| life.leads == Some(newest));
        leaders.next().map(|(node, _)| node)
    }

    // ---- Raft -------------------------------------------------------------------------------

    fn elect(&mut self, node: NodeId) -> Result<(), String> {
        let Some(own) = self.log(node) else { return Ok(()) };
        let last = |log: &RestoredLog| (term_at(log, log.last), log.last);
        let nodes = self.seats.keys().copied().filter(|other| self.is_linked(node, *other));
        let logs = nodes.filter_map(|other| Some((other, self.log(other)?)));
        let votes: Vec<(NodeId, RestoredLog)> =
            logs.filter(|(_, log)| last(log) <= last(&own)).collect();
        if votes.len() as u64 * 2 <= NODES {
            return Ok(());
        }
        let index = self.committed.last();
        let committed = self.committed.entry(index).map(|entry| entry.term);
        if committed.is_some() && committed != term_at(&own, index) {
            return Err(format!("n{node} leads without the committed entry {index}"));
        }
        let terms = votes.iter().map(|(_, log)| log.hard_state.term);
        let term = terms.max().unwrap_or_default().next();
        for (voter, _) in votes {
            self.life(voter).expect("it has just voted").set_term(term);
        }
        let life = self.life(node).expect("it has just voted for itself");
        (life.leads, life.matched) = (Some(term), BTreeMap::new());
        self.note("election", || format!("n{node} leads in term {term}"));
        Ok(())
    }

    /// A leader's log has more entries, which may never be committed.
    fn write(&mut self, node: NodeId, count: u64) {
        let change = self.dice.below(20);
        let Some(life) = self.life(node) else { return };
        let Some(term) = life.leads.filter(|term| *term == life.term()) else { return };
        let last = life.log.last.get();
        let entry = |after: u64| LogEntry {
            index: LogIndex::new(last + after),
            term,
            kind: if after == change { EntryKind::ConfChange } else { EntryKind::Normal },
            data: Bytes::new(),
        };
        life.append((1..=count).map(entry).collect());
    }

    /// A leader sends a node what it lacks, or the node needs a copy.
    fn replicate(&mut self, leader: NodeId, node: NodeId) -> Result<(), String> {
        let term = self.seats[&leader].life.as_ref().and_then(|life| life.leads);
        let (Some(own), Some(log)) = (self.log(leader), self.log(node)) else { return Ok(()) };
        let is_deposed =
            term != Some(own.hard_state.term) || log.hard_state.term > own.hard_state.term;
        if is_deposed || !self.is_linked(leader, node) {
            return Ok(());
        }
        let from = own.compacted.index.max(log.compacted.index).get();
        let mut both = (from..=own.last.min(log.last).get()).rev().map(LogIndex::new);
        let agreed = both.find(|index| term_at(&own, *index) == term_at(&log, *index));
        let commit = self.life(leader).expect("it leads").commit;
        let life = self.life(node).expect("it has a log");
        life.set_term(own.hard_state.term);
        if leader != node {
            life.leads = None;
        }
        let Some(agreed) = agreed else {
            if life.taken.is_none() {
                life.begin_copy(leader);
                self.life(leader).expect("it leads").given.insert(node, SnapshotSender::default());
                self.note("copy begun", || format!("n{node} lacks what n{leader} has compacted"));
            }
            return Ok(());
        };
        let new: Vec<LogEntry> =
            own.entries.into_iter().filter(|entry| entry.index > agreed).collect();
        if !new.is_empty() && agreed < life.commit {
            let known = life.commit;
            return Err(format!("n{node} knows {known} to be committed, and replaces {agreed}"));
        }
        life.append(new);
        life.commit = life.commit.max(commit.min(own.last));
        self.life(leader).expect("it leads").matched.insert(node, own.last);
        self.commit(leader, own.hard_state.term);
        Ok(())
    }

    /// What most members have is committed.
    fn commit(&mut self, leader: NodeId, term: Term) {
        let life = self.life(leader).expect("it leads");
        let mut matched: Vec<LogIndex> = life.matched.values().copied().collect();
        matched.resize(NODES as usize, LogIndex::ZERO);
        matched.sort();
        let most = matched[NODES as usize / 2];
        if most <= life.commit || term_at(&life.log, most) != Some(term) {
            return;
        }
        life.commit = most;
        let (entries, last) = (life.log.entries.clone(), self.committed.last());
        let new = entries.into_iter().filter(|entry| entry.index > last && entry.index <= most);
        for entry in new {
            self.counts.add("committed", 1);
            self.committed.add(entry);
        }
    }

    // ---- state ------------------------------------------------------------------------------

    /// The node has what the log makes of the state, and agrees with the log.
    fn check(&self, node: NodeId) -> Result<(), String> {
        let Some(life) = &self.seats[&node].life else { return Ok(()) };
        let (applied, log) = (life.state.applied().0, &life.log);
        if life.rows() != self.committed.states[applied.get() as usize] {
            return Err(format!("n{node} has applied {applied}, and its state is another one"));
        }
        let term = self.committed.entry(applied).map_or(Term::default(), |entry| entry.term);
        if term_at(log, applied) != Some(term) {
            return Err(format!(
                "n{node} has applied {applied}, which is another entry of its log"
            ));
        }
        let (known, expected) = (
            log.configuration.index,
            self.committed.configuration_at(life.state.durable_applied()),
        );
        if known < expected || log.configuration.voters.is_empty() {
            return Err(format!("n{node} knows the configuration {known}, not {expected}"));
        }
        Ok(())
    }

    fn apply(&mut self, node: NodeId) -> Result<(), String> {
        let Some(life) = self.life(node) else { return Ok(()) };
        let (applied, commit) = (life.state.applied().0, life.commit);
        let new = |entry: &&LogEntry| entry.index > applied && entry.index <= commit;
        let new: Vec<LogEntry> = life.log.entries.iter().filter(new).cloned().collect();
        new.iter().for_each(|entry| life.apply(entry));
        self.check(node)
    }

    fn flush(&mut self, node: NodeId) -> Result<(), String> {
        let Some(life) = self.life(node) else { return Ok(()) };
        life.flush();
        self.check(node)
    }

    /// Cuts a node's log. What some member lacks is kept up to a limit.
    fn compact(&mut self, node: NodeId) -> Result<(), String> {
        let is_kept = !self.is(Sabotage::LogNotKept);
        let Some(life) = self.life(node) else { return Ok(()) };
        let last = life.log.last.get();
        let kept = if is_kept { KEPT * (1 + node.get() % 2) } else { 0 };
        life.compact(LogIndex::new(last.saturating_sub(kept)));
        self.check(node)
    }

    // ---- copies -----------------------------------------------------------------------------

    /// The next part of a copy arrives.
    fn take(&mut self, node: NodeId) -> Result<(), String> {
        let overwrites = self.is(Sabotage::StateOverwritten);
        let has_members = !self.is(Sabotage::ConfigurationLeftOut);
        let Some(Taken::Part(from)) = self.life(node).and_then(|life| life.taken.clone()) else {
            return Ok(());
        };
        if !self.is_linked(node, from) {
            return Ok(());
        }
        let Some((chunk, cut)) = self.life(from).and_then(|donor| donor.read_for(node)) else {
            // It is begun anew.
            self.life(node).expect("it takes a copy").taken = None;
            return Ok(());
        };
        let members = self.log(from).map(|log| log.configuration).filter(|_| has_members);
        let cut = cut.map(|(applied, term)| Cut {
            applied,
            term,
            configuration: members.unwrap_or_default(),
        });
        let life = self.life(node).expect("it takes a copy");
        life.receive(&chunk, overwrites);
        if let Some(cut) = cut {
            life.taken = Some(Taken::Whole(cut));
        }
        let Chunk { rows, .. } = chunk;
        self.note("part of a copy", || format!("n{node} has {} rows from n{from}", rows.len()));
        self.check(node)
    }

    /// Puts a copy that is whole in the place of the state.
    fn install(&mut self, node: NodeId) -> Result<(), String> {
        let Some(Taken::Whole(cut)) = self.life(node).and_then(|life| life.taken.clone()) else {
            return Ok(());
        };
        let (checks, drops_log) =
            (!self.is(Sabotage::OldCopyInstalled), self.is(Sabotage::LogDroppedFirst));
        let (ends_before, ends_after) = (self.dice.per_mille(100), self.dice.per_mille(200));
        let life = self.life(node).expect("it takes a copy");
        life.taken = None;
        if checks && cut.applied <= life.commit {
            self.note("copy dropped", || format!("n{node} has caught up with {}", cut.applied));
            return Ok(());
        }
        if drops_log {
            life.begin_log_at(&cut);
        }
        if ends_before {
            self.crash(node);
            return self.start(node);
        }
        let copies = life.store.copies();
        copies.install(GROUP, &cut).expect("a disk in memory can be written");
        self.note("copy installed", || format!("n{node} begins at {}", cut.applied));
        if ends_after {
            self.crash(node);
            return self.start(node);
        }
        let given = std::mem::take(&mut self.life(node).expect("it runs").given);
        self.counts.add("given when its state was replaced", given.len() as u64);
        self.start(node)?;
        if self.is(Sabotage::DonorReplaced) {
            self.life(node).expect("it was just started").given = given;
        }
        Ok(())
    }

    /// Opens what is on the disks: at the start of a process, and after a copy was installed.
    fn start(&mut self, node: NodeId) -> Result<(), String> {
        let by_length = self.is(Sabotage::LogComparedByLength);
        let seat = self.seats.get_mut(&node).expect("there is one for every node");
        seat.life = None;
        seat.life = Some(Life::open(node, &seat.disks, by_length)?);
        self.check(node)
    }
}
