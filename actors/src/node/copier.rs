//! Copier: moves copies of groups' state between nodes.
//!
//! ```text
//! Group, reconciler ─TakeCopy→ Copier ─Ask→ peer's Copier ─ReadCopy→ its StateFlusher
//!                             │ ←───Part──────┘
//!                             └ whole chunk ─ReceiveCopy→ StateFlusher    the last one ─→ Supervisor installs
//! ```
//!
//! The receiver pulls, one part after the other, and takes the next chunk when it has made the one before
//! durable: the slower of both disks sets the pace, and at most one part is on its way. A lost part is asked for
//! again; a donor that has forgotten the copy refuses it, and the copy begins anew.
//!
//! Only a leader gives copies: it keeps the log behind the cut for its members.
//! Not here: what is read and in which order ([`polyraft_core::copy`]).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use actix::prelude::*;
use bytes::Bytes;
use polyraft_core::copy::Cut;
use polyraft_core::copy::assembly::Assembly;
use polyraft_core::copy::chunk::Chunk;
use polyraft_core::ids::{GroupId, NodeId};
use polyraft_core::ports::{GroupIdentity, Lane};
use polyraft_core::status::{CopyStatus, Role};
use polyraft_core::time::Moment;
use polyraft_core::wire::copy_wire::{CopyBody, CopyFrame, PART_BYTES_MAX};
use tokio::sync::oneshot;

use crate::node::messages::{
    CopyArrived, CopyId, EndCopy, InstallGroup, ReadChunk, ReadCopy, ReceiveCopy, TakeCopy,
};
use crate::node::node_parts::NodeParts;
use crate::runtime::guard::{DownGuard, killable};
use crate::runtime::mailbox::deliver_fact;

/// Copies that a node takes at once.
const TAKEN_MAX: usize = 8;
/// Copies that wait for their turn; more are asked for again.
const WAITING_MAX: usize = 4_096;
/// How often the copier looks for parts that got lost.
const LOOK_INTERVAL: Duration = Duration::from_millis(100);
/// A part that is missing so long is asked for again.
const ASK_AGAIN: Duration = Duration::from_millis(500);
/// A copy without progress is given up, on either side.
const IDLE_MAX: Duration = Duration::from_secs(30);

/// A copy that a peer takes from here.
struct Given {
    group: GroupId,
    chunk: u64,
    /// The chunk's; `None` while it is being read.
    bytes: Option<Bytes>,
    asked: Moment,
}

/// A copy that this node takes.
struct Taken {
    copy: u64,
    from: NodeId,
    create: Option<GroupIdentity>,
    assembly: Assembly,
    bytes: u64,
    began: Moment,
    heard: Moment,
    asked: Moment,
    /// While a chunk is being made durable, nothing is asked for.
    is_busy: bool,
}

/// The actor.
pub struct Copier {
    parts: Arc<NodeParts>,
    given: BTreeMap<CopyId, Given>,
    taken: BTreeMap<GroupId, Taken>,
    waiting: BTreeMap<GroupId, TakeCopy>,
    _guard: DownGuard,
}

impl Copier {
    /// The copier of a node.
    pub fn new(parts: Arc<NodeParts>, guard: DownGuard) -> Self {
        let (given, taken, waiting) = Default::default();
        Self { parts, given, taken, waiting, _guard: guard }
    }

    fn send(&self, to: NodeId, frame: CopyFrame) {
        // What a full lane refuses is asked for again.
        let _ = self.parts.transport.try_send(to, Lane::Append, frame.encode());
    }

    // ---- giving -----------------------------------------------------------------------------

    fn asked(&mut self, from: NodeId, ask: CopyFrame, ctx: &mut Context<Self>) {
        let (id, now) = ((from, ask.copy), self.parts.clock.now());
        let is_first = (ask.chunk, ask.offset) == (0, 0) && !self.given.contains_key(&id);
        let begins = is_first && self.may_give(ask.group);
        match self.given.get_mut(&id) {
            Some(given) if given.chunk == ask.chunk => {
                given.asked = now;
                self.send_part(id, ask.offset);
            }
            Some(given) if given.chunk + 1 == ask.chunk => {
                if given.bytes.take().is_some() {
                    (given.chunk, given.asked) = (ask.chunk, now);
                    self.read(id, ask.group, false, ctx);
                }
            }
            None if begins => {
                let given = Given { group: ask.group, chunk: 0, bytes: None, asked: now };
                self.given.insert(id, given);
                self.read(id, ask.group, true, ctx);
            }
            _ => self.send(from, CopyFrame { body: CopyBody::Refused, ..ask }),
        }
    }

    fn may_give(&self, group: GroupId) -> bool {
        let cell = self.parts.directory.group(group);
        cell.is_some_and(|cell| cell.is_copyable() && cell.status().role == Role::Leader)
    }

    fn read(&self, copy: CopyId, group: GroupId, is_first: bool, ctx: &mut Context<Self>) {
        let Some(actors) = self.parts.actors() else { return };
        let (reply, read) = oneshot::channel();
        deliver_fact(&actors.flusher, ReadCopy { copy, group, is_first, reply });
        let read = read.into_actor(self).map(move |read, copier, _| match read {
            Ok(read) => copier.was_read(copy, read),
            Err(_) => drop(copier.given.remove(&copy)), // The flusher has died, and forgotten the copy.
        });
        ctx.spawn(read);
    }

    fn was_read(&mut self, id: CopyId, read: ReadChunk) {
        let Some(given) = self.given.get_mut(&id) else { return };
        // After the cut: the configuration of every entry up to it has been published.
        let cell = self.parts.directory.group(given.group);
        let configuration = cell.map(|cell| (*cell.status().configuration).clone());
        match (read, configuration) {
            (Ok((chunk, cut)), Some(configuration)) => {
                let cut = cut.map(|(applied, term)| Cut { applied, term, configuration });
                given.bytes = Some(Chunk { cut, ..chunk }.encode());
                self.send_part(id, 0);
            }
            (read, _) => {
                let (group, chunk) = (given.group, given.chunk);
                tracing::warn!(%group, to = %id.0, error = ?read.err(), "a copy cannot be given");
                self.given.remove(&id);
                let body = CopyBody::Refused;
                self.send(id.0, CopyFrame { group, copy: id.1, chunk, offset: 0, body });
            }
        }
    }

    fn send_part(&self, id: CopyId, offset: u64) {
        let Some(given) = self.given.get(&id) else { return };
        let Some(bytes) = &given.bytes else { return };
        let from = usize::try_from(offset).unwrap_or(usize::MAX).min(bytes.len());
        let data = bytes.slice(from..bytes.len().min(from + PART_BYTES_MAX));
        metrics::counter!("polyraft_copy_bytes_total", "direction" => "given")
            .increment(data.len() as u64);
        let (group, chunk) = (given.group, given.chunk);
        let body = CopyBody::Part { chunk_bytes: bytes.len() as u64, data };
        self.send(id.0, CopyFrame { group, copy: id.1, chunk, offset, body });
    }

    // ---- taking -----------------------------------------------------------------------------

    fn begin(&mut self, take: TakeCopy, ctx: &mut Context<Self>) {
        let TakeCopy { group, from, create } = take.clone();
        if self.taken.contains_key(&group) {
            return;
        }
        if self.taken.len() >= TAKEN_MAX {
            if self.waiting.len() < WAITING_MAX {
                self.waiting.insert(group, take);
            }
            return;
        }
        let is_new = create.is_some();
        tracing::info!(%group, %from, is_new, "taking a copy of a group's state");
        let now = self.parts.clock.now();
        let taken = Taken {
            copy: self.parts.entropy.next_u64(),
            from,
            create,
            assembly: Assembly::default(),
            bytes: 0,
            began: now,
            heard: now,
            asked: now,
            is_busy: true,
        };
        self.taken.insert(group, taken);
        self.tell();
        self.keep(group, None, ctx);
    }

    /// Has a chunk made durable, or room made for the first, and goes on.
    fn keep(&mut self, group: GroupId, chunk: Option<Chunk>, ctx: &mut Context<Self>) {
        let Some(actors) = self.parts.actors() else {
            return self.give_up(group, &"the node stops");
        };
        let Some(copy) = self.taken.get(&group).map(|taken| taken.copy) else { return };
        let cut = chunk.as_ref().and_then(|chunk| chunk.cut.clone());
        let (reply, kept) = oneshot::channel();
        deliver_fact(&actors.flusher, ReceiveCopy { group, copy, chunk, reply });
        let kept = kept.into_actor(self).map(move |kept, copier, ctx| match (kept, cut) {
            (Ok(Ok(())), None) => copier.ask(group),
            (Ok(Ok(())), Some(cut)) => copier.install(group, cut, ctx),
            (Ok(Err(error)), _) => copier.give_up(group, &error),
            (Err(_), _) => copier.give_up(group, &"the state flusher has died"),
        });
        ctx.spawn(kept);
    }

    fn ask(&mut self, group: GroupId) {
        let now = self.parts.clock.now();
        let Some(taken) = self.taken.get_mut(&group) else { return };
        (taken.is_busy, taken.asked) = (false, now);
        let ((chunk, offset), from, copy) = (taken.assembly.next(), taken.from, taken.copy);
        self.send(from, CopyFrame { group, copy, chunk, offset, body: CopyBody::Ask });
    }

    fn arrived(&mut self, from: NodeId, frame: CopyFrame, ctx: &mut Context<Self>) {
        let (group, now) = (frame.group, self.parts.clock.now());
        let taken = self.taken.get_mut(&group);
        let is_wanted =
            |taken: &&mut Taken| taken.copy == frame.copy && taken.from == from && !taken.is_busy;
        let Some(taken) = taken.filter(is_wanted) else { return };
        let CopyBody::Part { chunk_bytes, data } = frame.body else {
            return self.give_up(group, &"the leader does not give it");
        };
        let before = taken.assembly.next();
        let added = taken.assembly.add((frame.chunk, frame.offset), chunk_bytes, &data);
        if taken.assembly.next() == before {
            return; // It came twice.
        }
        taken.heard = now;
        taken.bytes += data.len() as u64;
        metrics::counter!("polyraft_copy_bytes_total", "direction" => "taken")
            .increment(data.len() as u64);
        match added {
            Ok(None) => self.ask(group),
            Ok(Some(chunk)) => {
                taken.is_busy = true;
                self.keep(group, Some(chunk), ctx);
            }
            Err(error) => self.give_up(group, &error),
        }
    }

    fn install(&mut self, group: GroupId, cut: Cut, ctx: &mut Context<Self>) {
        let (supervisor, taken) = (self.parts.supervisor(), self.taken.get(&group));
        let (Some(supervisor), Some(taken)) = (supervisor, taken) else { return };
        let (copy, create) = (taken.copy, taken.create.clone());
        let (bytes, applied) = (taken.bytes, cut.applied);
        let took = self.parts.clock.now().since(taken.began);
        let (done, installed) = oneshot::channel();
        deliver_fact(&supervisor, InstallGroup { group, copy, cut, create, done });
        let installed = installed.into_actor(self).map(move |installed, copier, _| {
            copier.taken.remove(&group);
            if matches!(installed, Ok(true)) {
                metrics::counter!("polyraft_copies_installed_total").increment(1);
                tracing::info!(%group, %applied, bytes, ?took, "copy installed");
            }
        });
        ctx.spawn(installed);
    }

    fn give_up(&mut self, group: GroupId, why: &dyn std::fmt::Display) {
        let Some(taken) = self.taken.remove(&group) else { return };
        metrics::counter!("polyraft_copies_given_up_total").increment(1);
        tracing::warn!(%group, from = %taken.from, bytes = taken.bytes, %why, "copy given up: it begins anew");
        if let Some(actors) = self.parts.actors() {
            deliver_fact(&actors.flusher, EndCopy(group));
        }
    }

    /// Asks again for what got lost, ends what nobody goes on with, begins what waits, and tells how far all are.
    fn look_around(&mut self, ctx: &mut Context<Self>) {
        let now = self.parts.clock.now();
        self.given.retain(|_, given| now.since(given.asked) < IDLE_MAX);
        let waiting = self.taken.iter().filter(|(_, taken)| !taken.is_busy);
        let late = waiting.filter(|(_, taken)| now.since(taken.asked) >= ASK_AGAIN);
        let late: Vec<_> =
            late.map(|(group, taken)| (*group, now.since(taken.heard) >= IDLE_MAX)).collect();
        for (group, is_over) in late {
            if is_over {
                self.give_up(group, &"no part arrives");
            } else {
                self.ask(group);
            }
        }
        while self.taken.len() < TAKEN_MAX
            && let Some((_, take)) = self.waiting.pop_first()
        {
            self.begin(take, ctx);
        }
        self.tell();
    }

    /// Says how far the copies are that this node takes.
    fn tell(&self) {
        let status = |(group, taken): (&GroupId, &Taken)| CopyStatus {
            group: *group,
            from: taken.from,
            bytes: taken.bytes,
        };
        self.parts.note_copies(self.taken.iter().map(status).collect());
    }
}

impl Actor for Copier {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Self::Context) {
        ctx.run_interval(LOOK_INTERVAL, |copier, ctx| copier.look_around(ctx));
    }
}

killable!(Copier);

impl Handler<TakeCopy> for Copier {
    type Result = ();

    fn handle(&mut self, take: TakeCopy, ctx: &mut Self::Context) {
        self.begin(take, ctx);
    }
}

impl Handler<CopyArrived> for Copier {
    type Result = ();

    fn handle(&mut self, CopyArrived { from, frame }: CopyArrived, ctx: &mut Self::Context) {
        match frame.body {
            CopyBody::Ask => self.asked(from, frame, ctx),
            CopyBody::Part { .. } | CopyBody::Refused => self.arrived(from, frame, ctx),
        }
    }
}
