//! Hung actors: finds those that take no messages, although their threads go on.
//!
//! ```text
//! a group's actor or batcher was woken ─┐
//! a group's actors were told to end ────┼→ nothing follows, while all threads answer LOOKS pings, one in each round ─→ hung
//! one of the other actors was asked ────┘
//! ```
//!
//! Promise: an actor that only waits for the processor is not hung, since the [pings](thread_pings) wait as long.
//! Not here: threads that block ([`crate::timer::watchdog`]), and what follows ([`super::step_aside`]).

mod thread_pings;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use polyraft_core::ids::{GroupId, NodeId};
use polyraft_core::mutation::Mutation;
use polyraft_core::status::Health;
use tokio::sync::oneshot::{self, error::TryRecvError};

use self::thread_pings::ThreadPings;
use crate::directory::{GroupAddrs, GroupCell};
use crate::messages::reconciler::CheckAlive;
use crate::node::node_parts::NodeParts;
use crate::runtime::mailbox::{ActorKind, Port, deliver_fact};
use crate::runtime::spawner::Place;

/// Answered pings of the threads after which an actor is hung.
const LOOKS: u32 = 4;

/// The actors of one node that owe a turn.
pub(super) struct HungActors {
    woken: BTreeMap<(GroupId, ActorKind), Woken>,
    /// The groups whose next incarnation waits for the last one to end, each with its looks.
    ending: BTreeMap<GroupId, (Arc<GroupCell>, u32)>,
    links: BTreeMap<NodeId, Asked>,
    supervisor: Option<Asked>,
    threads: ThreadPings,
    log_writer: Option<Asked>,
    /// Apart from the others, since it blocks with its disk.
    log_thread: ThreadPings,
}

/// An actor that has yet to take a [`CheckAlive`].
struct Asked {
    answer: oneshot::Receiver<()>,
    looks: u32,
}

impl Asked {
    fn of(actor: &impl Port<CheckAlive>) -> Self {
        let (reply, answer) = oneshot::channel();
        deliver_fact(actor, CheckAlive(reply));
        Self { answer, looks: 0 }
    }

    fn still_waits(&mut self, more_looks: u32) -> bool {
        self.looks = self.looks.saturating_add(more_looks);
        self.answer.try_recv() == Err(TryRecvError::Empty)
    }
}

struct Woken {
    addrs: Arc<GroupAddrs>,
    /// How many the actor had had at the last look.
    turns: u32,
    looks: u32,
}

/// 1 if the threads have answered since the last call.
fn new_looks(threads: &mut ThreadPings) -> u32 {
    (threads.take_answer() && !Mutation::HungActorsIgnored.is_on()).into()
}

/// The turns that an actor has had, if it owes one.
fn owed_after(addrs: &GroupAddrs, actor: ActorKind) -> Option<u32> {
    match actor {
        ActorKind::Batcher => addrs.batcher_inbox.owed_after(),
        _ => addrs.group_inbox.owed_after(),
    }
}

impl HungActors {
    pub fn new(parts: &NodeParts) -> Self {
        let threads = ThreadPings::of(parts.spawner.watched().into_iter().map(|(_, it)| it));
        let log_thread = ThreadPings::of([parts.spawner.arbiter(Place::LogWriter)]);
        let (woken, ending, links, supervisor, log_writer) = Default::default();
        let mut hung = Self { woken, ending, links, supervisor, threads, log_writer, log_thread };
        // An earlier reconciler may have taken them from the list of woken inboxes.
        for (group, _) in parts.directory.groups() {
            hung.watch(parts, group, ActorKind::Group);
            hung.watch(parts, group, ActorKind::Batcher);
        }
        hung
    }

    /// Call it in each round.
    pub fn review(&mut self, parts: &NodeParts) {
        let more = new_looks(&mut self.threads);
        self.woken.retain(|(_, actor), woken| {
            let Some(turns) = owed_after(&woken.addrs, *actor) else { return false };
            let is_same = std::mem::replace(&mut woken.turns, turns) == turns;
            woken.looks = if is_same { woken.looks.saturating_add(more) } else { 0 };
            true
        });
        self.ending.retain(|_, (cell, looks)| {
            *looks = looks.saturating_add(more);
            !cell.are_retired_gone()
        });
        self.links.retain(|_, asked| asked.still_waits(more));
        self.supervisor.take_if(|asked| !asked.still_waits(more));
        for (group, actor) in parts.slots.woken_inboxes.take() {
            self.watch(parts, group, actor);
        }
        if !self.woken.is_empty()
            || !self.ending.is_empty()
            || !self.links.is_empty()
            || self.supervisor.is_some()
        {
            self.threads.send();
        }
        for (peer, link) in parts.directory.links() {
            self.links.entry(peer).or_insert_with(|| Asked::of(&link));
        }
        if self.supervisor.is_none() {
            self.supervisor = parts.supervisor().map(|it| Asked::of(&it));
        }
        let more = new_looks(&mut self.log_thread);
        match self.log_writer.as_mut().is_some_and(|asked| asked.still_waits(more)) {
            true => self.log_thread.send(),
            false => self.log_writer = parts.actors().map(|it| Asked::of(&it.log_writer)),
        }
    }

    /// Whether the log writer is hung.
    pub fn has_log_writer(&self) -> bool {
        self.log_writer.as_ref().is_some_and(|asked| asked.looks >= LOOKS)
    }

    /// Whether the supervisor is hung.
    pub fn has_supervisor(&self) -> bool {
        self.supervisor.as_ref().is_some_and(|asked| asked.looks >= LOOKS)
    }

    fn watch(&mut self, parts: &NodeParts, group: GroupId, actor: ActorKind) {
        if let Some(addrs) = parts.directory.group(group).and_then(|cell| cell.addrs())
            && let Some(turns) = owed_after(&addrs, actor)
        {
            self.woken.insert((group, actor), Woken { addrs, turns, looks: 0 });
        }
    }

    /// Which of a group's actors hangs. One that keeps the group from being started or rebuilt counts as the group's own.
    pub fn check(&mut self, group: GroupId, cell: &Arc<GroupCell>) -> Option<ActorKind> {
        let is_restarting = cell.with_status(|it| it.health == Health::Restarting);
        if is_restarting && self.has_supervisor() {
            return Some(ActorKind::Group);
        }
        if is_restarting && !cell.are_retired_gone() {
            let (_, looks) = self.ending.entry(group).or_insert_with(|| (cell.clone(), 0));
            if *looks >= LOOKS {
                return Some(ActorKind::Group);
            }
        }
        let is_hung = |actor: &ActorKind| {
            self.woken.get(&(group, *actor)).is_some_and(|woken| woken.looks >= LOOKS)
        };
        [ActorKind::Group, ActorKind::Batcher].into_iter().find(is_hung)
    }

    /// The groups with a hung actor; some twice.
    pub fn groups(&self) -> impl Iterator<Item = GroupId> {
        let woken = self.woken.iter().map(|((group, _), woken)| (*group, woken.looks));
        let ending = self.ending.iter().map(|(group, (_, looks))| (*group, *looks));
        woken.chain(ending).filter(|(_, looks)| *looks >= LOOKS).map(|(group, _)| group)
    }

    /// The peers whose links are hung.
    pub fn links(&self) -> BTreeSet<NodeId> {
        let hung = self.links.iter().filter(|(_, asked)| asked.looks >= LOOKS);
        hung.map(|(peer, _)| *peer).collect()
    }
}
