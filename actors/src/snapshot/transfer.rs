//! Snapshot transfer: the actor that moves snapshots of groups' state between nodes.
//!
//! ```text
//! Group, reconciler ─FetchSnapshot→ SnapshotTransfer ─Ask→ the peer's ─ReadSnapshot→ its StateFlusher
//!                                    │ ←──────────Part────────┘
//!                                    └ whole chunk ─ReceiveSnapshot→ StateFlusher; the last ─→ Supervisor installs
//! ```
//!
//! The receiver pulls, one part after the other, and takes the next chunk when it has made the one before
//! durable: the slower of both disks sets the pace, and at most one part is on its way. A lost part is asked for
//! again; a sender that has forgotten the snapshot refuses it, and the transfer begins anew.
//!
//! Only a leader sends snapshots: it keeps the log behind the cut for its members.
//! Not here: what is read and in which order ([`polyraft_core::snapshot`]).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use actix::prelude::*;
use bytes::Bytes;
use polyraft_core::ids::{GroupId, NodeId};
use polyraft_core::ports::{Chunk, Cut, GroupIdentity, Lane};
use polyraft_core::snapshot::assembly::Assembly;
use polyraft_core::status::{CopyStatus, Role};
use polyraft_core::time::Moment;
use polyraft_core::wire::snapshot_wire::{PART_BYTES_MAX, SnapshotBody, SnapshotFrame};
use tokio::sync::oneshot;

use crate::messages::snapshot::{
    EndSnapshot, FetchSnapshot, ReadChunk, ReadSnapshot, ReceiveSnapshot, SnapshotArrived,
    SnapshotId,
};
use crate::messages::supervisor::InstallGroup;
use crate::node::node_parts::NodeParts;
use crate::runtime::guard::{DownGuard, killable};
use crate::runtime::mailbox::deliver_fact;

/// Snapshots that a node receives at once.
const INCOMING_MAX: usize = 8;
/// Snapshots that wait for their turn; more are asked for again.
const WAITING_MAX: usize = 4_096;
/// Between two checks for parts that got lost.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// A part that is missing for this long is asked for again.
const ASK_AGAIN: Duration = Duration::from_millis(500);
/// A transfer without progress is given up, on either side.
const IDLE_MAX: Duration = Duration::from_secs(30);

/// A snapshot that this node sends.
struct Outgoing {
    group: GroupId,
    chunk: u64,
    /// The chunk's; `None` while it is being read.
    bytes: Option<Bytes>,
    asked: Moment,
}

/// A snapshot that this node receives.
struct Incoming {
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
pub struct SnapshotTransfer {
    parts: Arc<NodeParts>,
    given: BTreeMap<SnapshotId, Outgoing>,
    taken: BTreeMap<GroupId, Incoming>,
    waiting: BTreeMap<GroupId, FetchSnapshot>,
    _guard: DownGuard,
}

impl SnapshotTransfer {
    /// A node's snapshot transfer actor.
    pub fn new(parts: Arc<NodeParts>, guard: DownGuard) -> Self {
        let (given, taken, waiting) = Default::default();
        Self { parts, given, taken, waiting, _guard: guard }
    }

    fn send(&self, to: NodeId, frame: SnapshotFrame) {
        // What a full lane refuses is asked for again.
        let _ = self.parts.transport.try_send(to, Lane::Append, frame.encode());
    }

    // ---- sending ----------------------------------------------------------------------------

    fn asked(&mut self, from: NodeId, ask: SnapshotFrame, ctx: &mut Context<Self>) {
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
                let given = Outgoing { group: ask.group, chunk: 0, bytes: None, asked: now };
                self.given.insert(id, given);
                self.read(id, ask.group, true, ctx);
            }
            _ => self.send(from, SnapshotFrame { body: SnapshotBody::Refused, ..ask }),
        }
    }

    fn may_give(&self, group: GroupId) -> bool {
        let cell = self.parts.directory.group(group);
        cell.is_some_and(|cell| cell.supports_snapshots() && cell.status().role == Role::Leader)
    }

    fn read(&self, copy: SnapshotId, group: GroupId, is_first: bool, ctx: &mut Context<Self>) {
        let Some(actors) = self.parts.actors() else { return };
        let (reply, read) = oneshot::channel();
        deliver_fact(&actors.flusher, ReadSnapshot { copy, group, is_first, reply });
        let read = read.into_actor(self).map(move |read, transfer, _| match read {
            Ok(read) => transfer.was_read(copy, read),
            Err(_) => drop(transfer.given.remove(&copy)), // The flusher has died, and forgotten the snapshot.
        });
        ctx.spawn(read);
    }

    fn was_read(&mut self, id: SnapshotId, read: ReadChunk) {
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
                tracing::warn!(%group, to = %id.0, error = ?read.err(), "a snapshot cannot be sent");
                self.given.remove(&id);
                let body = SnapshotBody::Refused;
                self.send(id.0, SnapshotFrame { group, copy: id.1, chunk, offset: 0, body });
            }
        }
    }

    fn send_part(&self, id: SnapshotId, offset: u64) {
        let Some(given) = self.given.get(&id) else { return };
        let Some(bytes) = &given.bytes else { return };
        let from = usize::try_from(offset).unwrap_or(usize::MAX).min(bytes.len());
        let data = bytes.slice(from..bytes.len().min(from + PART_BYTES_MAX));
        metrics::counter!("polyraft_copy_bytes_total", "direction" => "given")
            .increment(data.len() as u64);
        let (group, chunk) = (given.group, given.chunk);
        let body = SnapshotBody::Part { chunk_bytes: bytes.len() as u64, data };
        self.send(id.0, SnapshotFrame { group, copy: id.1, chunk, offset, body });
    }

    // ---- receiving --------------------------------------------------------------------------

    fn begin(&mut self, take: FetchSnapshot, ctx: &mut Context<Self>) {
        let FetchSnapshot { group, from, create } = take.clone();
        if self.taken.contains_key(&group) {
            return;
        }
        if self.taken.len() >= INCOMING_MAX {
            if self.waiting.len() < WAITING_MAX {
                self.waiting.insert(group, take);
            }
            return;
        }
        let is_new = create.is_some();
        tracing::info!(%group, %from, is_new, "receiving a snapshot of a group's state");
        let now = self.parts.clock.now();
        let taken = Incoming {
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
        deliver_fact(&actors.flusher, ReceiveSnapshot { group, copy, chunk, reply });
        let kept = kept.into_actor(self).map(move |kept, transfer, ctx| match (kept, cut) {
            (Ok(Ok(())), None) => transfer.ask(group),
            (Ok(Ok(())), Some(cut)) => transfer.install(group, cut, ctx),
            (Ok(Err(error)), _) => transfer.give_up(group, &error),
            (Err(_), _) => transfer.give_up(group, &"the state flusher has died"),
        });
        ctx.spawn(kept);
    }

    fn ask(&mut self, group: GroupId) {
        let now = self.parts.clock.now();
        let Some(taken) = self.taken.get_mut(&group) else { return };
        (taken.is_busy, taken.asked) = (false, now);
        let ((chunk, offset), from, copy) = (taken.assembly.next(), taken.from, taken.copy);
        self.send(from, SnapshotFrame { group, copy, chunk, offset, body: SnapshotBody::Ask });
    }

    fn arrived(&mut self, from: NodeId, frame: SnapshotFrame, ctx: &mut Context<Self>) {
        let (group, now) = (frame.group, self.parts.clock.now());
        let taken = self.taken.get_mut(&group);
        let is_wanted = |taken: &&mut Incoming| {
            taken.copy == frame.copy && taken.from == from && !taken.is_busy
        };
        let Some(taken) = taken.filter(is_wanted) else { return };
        let SnapshotBody::Part { chunk_bytes, data } = frame.body else {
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
        let installed = installed.into_actor(self).map(move |installed, transfer, _| {
            transfer.taken.remove(&group);
            if matches!(installed, Ok(true)) {
                metrics::counter!("polyraft_copies_installed_total").increment(1);
                tracing::info!(%group, %applied, bytes, ?took, "snapshot installed");
            }
        });
        ctx.spawn(installed);
    }

    fn give_up(&mut self, group: GroupId, why: &dyn std::fmt::Display) {
        let Some(taken) = self.taken.remove(&group) else { return };
        metrics::counter!("polyraft_copies_given_up_total").increment(1);
        tracing::warn!(%group, from = %taken.from, bytes = taken.bytes, %why, "snapshot given up: it begins anew");
        if let Some(actors) = self.parts.actors() {
            deliver_fact(&actors.flusher, EndSnapshot(group));
        }
    }

    /// Asks again for what got lost, ends what nobody goes on with, begins what waits, and tells how far all are.
    fn check_transfers(&mut self, ctx: &mut Context<Self>) {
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
        while self.taken.len() < INCOMING_MAX
            && let Some((_, take)) = self.waiting.pop_first()
        {
            self.begin(take, ctx);
        }
        self.tell();
    }

    /// Publishes the progress of the snapshots that this node receives.
    fn tell(&self) {
        let status = |(group, taken): (&GroupId, &Incoming)| CopyStatus {
            group: *group,
            from: taken.from,
            bytes: taken.bytes,
        };
        self.parts.note_incoming_snapshots(self.taken.iter().map(status).collect());
    }
}

impl Actor for SnapshotTransfer {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Self::Context) {
        ctx.run_interval(CHECK_INTERVAL, |transfer, ctx| transfer.check_transfers(ctx));
    }
}

killable!(SnapshotTransfer);

impl Handler<FetchSnapshot> for SnapshotTransfer {
    type Result = ();

    fn handle(&mut self, take: FetchSnapshot, ctx: &mut Self::Context) {
        self.begin(take, ctx);
    }
}

impl Handler<SnapshotArrived> for SnapshotTransfer {
    type Result = ();

    fn handle(
        &mut self,
        SnapshotArrived { from, frame }: SnapshotArrived,
        ctx: &mut Self::Context,
    ) {
        match frame.body {
            SnapshotBody::Ask => self.asked(from, frame, ctx),
            SnapshotBody::Part { .. } | SnapshotBody::Refused => self.arrived(from, frame, ctx),
        }
    }
}
