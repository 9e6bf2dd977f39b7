//! Snapshot transfer: the actor that moves snapshots of groups' state between nodes.
//!
//! ```text
//! Group, reconciler ─FetchSnapshot→ SnapshotTransfer ─Ask→ the peer's ─ReadSnapshot→ its StateFlusher
//!                                    │ ←──────────Part────────┘
//!                                    └ whole chunk ─ReceiveSnapshot→ StateFlusher; the last ─→ Supervisor installs
//! ```
//!
//! Each ask acknowledges a position and grants a window beyond it. A chunk's end is acknowledged once it is durable, so
//! the slower disk sets the pace. The rate limit delays the sender's parts and the receiver's asks. A lost part is asked for
//! again; a sender that has forgotten the snapshot refuses it, and the transfer begins anew.
//!
//! A leader sends snapshots: it keeps the log behind the cut for its members. Without one any replica does, because damaged ones
//! may be what keeps a leader from being elected. Workers read those of a machine's own storage, in place of the flusher.
//! Not here: what is read and in which order ([`polyraft_core::snapshot`]).

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use actix::prelude::*;
use bytes::Bytes;
use polyraft_core::cluster::cluster_version::WITH_FILES;
use polyraft_core::cluster::fitness::Obstacle;
use polyraft_core::cluster::registry::REGISTRY_GROUP;
use polyraft_core::cluster::topic::PartitionName;
use polyraft_core::error::with_causes;
use polyraft_core::ids::{GroupId, NodeId};
use polyraft_core::ports::files::FileEnds;
use polyraft_core::ports::{Chunk, Cut, GroupIdentity, Lane, SendError, StorageError};
use polyraft_core::snapshot::assembly::Assembly;
use polyraft_core::snapshot::files::{LateAppends, has_files};
use polyraft_core::snapshot::pace::{PAUSE_MAX, Pace};
use polyraft_core::snapshot::window::{Part, SendWindow};
use polyraft_core::status::{CopyStatus, Health, Role};
use polyraft_core::time::Moment;
use polyraft_core::wire::snapshot_wire::{
    CHUNK_BYTES_MAX, PART_BYTES_MAX, SnapshotBody, SnapshotFrame, WINDOW_BYTES_MAX,
};
use tokio::sync::oneshot;

use crate::directory::bypass::Bypass;
use crate::directory::own_export::OwnExport;
use crate::messages::disk::RemoveState;
use crate::messages::snapshot::{
    EndSnapshot, FetchSnapshot, ReadChunk, ReadSnapshot, ReceiveSnapshot, RenewSnapshots,
    SnapshotArrived, SnapshotId,
};
use crate::messages::supervisor::InstallGroup;
use crate::node::node_parts::NodeParts;
use crate::runtime::guard::{DownGuard, killable};
use crate::runtime::mailbox::deliver_fact;

/// Snapshots that a node receives at once.
const INCOMING_MAX: usize = 8;
/// Snapshots that a node sends at once; the receivers of more ask again.
const OUTGOING_MAX: usize = 32;
/// Of them, exports of own storage. Each holds the runtime's rows of its group in memory, and may block a worker.
const EXPORTS_MAX: usize = 4;
/// How long a receiver is told to wait for one chunk of an export.
const EXPORT_READ_MAX: Duration = Duration::from_secs(600);
/// After an export has failed, or a read has met damage. Its receiver would ask again at once.
const FAILED_READ_PAUSE: Duration = Duration::from_secs(1);
/// Received chunks that wait for the disk, per snapshot. A correct sender's window holds fewer.
const UNWRITTEN_MAX: usize = WINDOW_BYTES_MAX / PART_BYTES_MAX + 2;
/// Until a full lane or the rate limit is tried again. Appends get a lane's room first: their link is woken at once.
const RETRY_AFTER: Duration = Duration::from_millis(5);
/// Between two renewals of the flusher's sessions.
const RENEW_INTERVAL: Duration = Duration::from_secs(10);
/// Log lines of each level per [`RENEW_INTERVAL`]; the metrics count every snapshot.
const LINES_MAX: usize = 16;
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
    /// Set if the group's machine has its own storage.
    export: Option<OwnExport>,
    window: SendWindow,
    late: LateAppends,
    is_reading: bool,
    /// When it last sent a part, or began.
    served: Moment,
    asked: Moment,
}

/// A snapshot that this node receives.
struct Incoming {
    copy: u64,
    from: NodeId,
    create: Option<GroupIdentity>,
    assembly: Assembly,
    late: LateAppends,
    bytes: u64,
    began: Moment,
    heard: Moment,
    asked: Moment,
    /// Whether the flusher or the supervisor works on it.
    is_busy: bool,
    is_installing: bool,
    unwritten: VecDeque<Chunk>,
    /// The number of durable chunks; `None` until there is room for the first.
    durable: Option<u64>,
    acknowledged: Option<(u64, u64)>,
    /// What arrived in about the last quarter of a second. As a window, it bounds the queue that appends wait in.
    recent_bytes: usize,
}

impl Incoming {
    /// The position to acknowledge: never beyond a chunk that is not durable.
    fn position(&self) -> Option<(u64, u64)> {
        self.durable.map(|chunk| if self.is_busy { (chunk, 0) } else { self.assembly.next() })
    }

    fn owes_ask(&self) -> bool {
        self.position() > self.acknowledged
    }
}

/// Counts a log line, and returns whether to write it.
fn may_log(lines: &mut usize) -> bool {
    *lines += 1;
    *lines <= LINES_MAX
}

/// The actor.
pub struct SnapshotTransfer {
    parts: Arc<NodeParts>,
    given: BTreeMap<SnapshotId, Outgoing>,
    taken: BTreeMap<GroupId, Incoming>,
    waiting: BTreeMap<GroupId, FetchSnapshot>,
    sending: Pace,
    receiving: Pace,
    is_retry_set: bool,
    infos: usize,
    warnings: usize,
    _guard: DownGuard,
}

impl SnapshotTransfer {
    /// A node's snapshot transfer actor.
    pub fn new(parts: Arc<NodeParts>, guard: DownGuard) -> Self {
        let (given, taken, waiting) = Default::default();
        let rate = parts.settings.balance.bytes_per_second;
        Self {
            parts,
            given,
            taken,
            waiting,
            sending: Pace::new(rate),
            receiving: Pace::new(rate),
            is_retry_set: false,
            infos: 0,
            warnings: 0,
            _guard: guard,
        }
    }

    fn send(&self, to: NodeId, frame: SnapshotFrame) {
        // What a full lane refuses is asked for again.
        let _ = self.parts.transport.try_send(to, Lane::Append, frame.encode());
    }

    fn retry_soon(&mut self, ctx: &mut Context<Self>) {
        if !std::mem::replace(&mut self.is_retry_set, true) {
            ctx.run_later(RETRY_AFTER, |transfer, ctx| {
                transfer.is_retry_set = false;
                transfer.acknowledge(ctx);
                transfer.send_parts(ctx);
            });
        }
    }

    // ---- sending ----------------------------------------------------------------------------

    fn asked(&mut self, from: NodeId, mut ask: SnapshotFrame, ctx: &mut Context<Self>) {
        let (window_bytes, files) = match std::mem::replace(&mut ask.body, SnapshotBody::Ask) {
            SnapshotBody::AskAhead { window_bytes, files } => (Some(window_bytes), files),
            _ => Default::default(),
        };
        let (id, now) = ((from, ask.copy), self.parts.clock.now());
        let (group, at) = (ask.group, (ask.chunk, ask.offset));
        let wait = SnapshotBody::Part { chunk_bytes: CHUNK_BYTES_MAX, data: Bytes::new() };
        if !self.given.contains_key(&id) {
            if at != (0, 0) || !self.may_give(group) {
                return self.send(from, SnapshotFrame { body: SnapshotBody::Refused, ..ask });
            }
            let Some(outgoing) = self.admit(group, now) else {
                return self.send(from, SnapshotFrame { body: wait, ..ask });
            };
            self.given.insert(id, outgoing);
            self.read(id, group, Some(files), ctx);
        }
        let Some(given) = self.given.get_mut(&id) else { return };
        given.asked = now;
        given.window.ask(at, window_bytes, now);
        if given.export.is_some() {
            self.parts.directory.exporting.note(given.group, now);
        }
        let pause = now.since(given.served);
        let may_wait = !given.is_reading || given.export.is_some() && pause < EXPORT_READ_MAX;
        if may_wait && pause >= PAUSE_MAX {
            self.send(from, SnapshotFrame { body: wait, ..ask });
        }
        self.read_ahead(id, ctx);
        self.send_parts(ctx);
    }

    /// A new outgoing snapshot, unless it has to wait for its turn.
    fn admit(&self, group: GroupId, now: Moment) -> Option<Outgoing> {
        let is_active =
            |it: &&Outgoing| !it.window.is_sent() && now.since(it.asked) < 2 * PAUSE_MAX;
        let active = || self.given.values().filter(is_active);
        let cell = self.parts.directory.group(group).filter(|_| active().count() < OUTGOING_MAX)?;
        let export = match cell.storage.is_own() {
            true if active().filter(|it| it.export.is_some()).count() >= EXPORTS_MAX => {
                return None;
            }
            true => Some(OwnExport::new(cell.addrs()?, self.parts.workers.clone())),
            false => None,
        };
        let (window, late) = Default::default();
        Some(Outgoing { group, export, window, late, is_reading: true, served: now, asked: now })
    }

    fn read_ahead(&mut self, id: SnapshotId, ctx: &mut Context<Self>) {
        let Some(given) = self.given.get_mut(&id) else { return };
        if !given.is_reading && given.window.wants_chunk() {
            given.is_reading = true;
            let group = given.group;
            self.read(id, group, None, ctx);
        }
    }

    fn may_give(&self, group: GroupId) -> bool {
        let cell = self.parts.directory.group(group).filter(|cell| cell.storage.is_known());
        cell.is_some_and(|cell| {
            let status = cell.status();
            let has_no_leader = status.leader.is_none() && status.health == Health::Healthy;
            self.parts.directory.has_snapshots(&cell)
                && (status.role == Role::Leader || has_no_leader)
        })
    }

    /// `first` begins the snapshot, for a receiver with these files.
    fn read(
        &self,
        copy: SnapshotId,
        group: GroupId,
        first: Option<FileEnds>,
        ctx: &mut Context<Self>,
    ) {
        let (is_first, files) = (first.is_some(), first.unwrap_or_default());
        let Some(actors) = self.parts.actors() else { return };
        let (reply, read) = oneshot::channel();
        match self.given.get(&copy).and_then(|given| given.export.as_ref()) {
            Some(export) if is_first => export.begin(reply),
            Some(export) => export.read(reply),
            None => {
                deliver_fact(&actors.flusher, ReadSnapshot { copy, group, is_first, files, reply })
            }
        }
        let is_export = self.given.get(&copy).is_some_and(|given| given.export.is_some());
        let read = async move {
            let read = read.await;
            if matches!(&read, Ok(Err(error)) if is_export || error.is_damage()) {
                tokio::time::sleep(FAILED_READ_PAUSE).await;
            }
            read
        };
        let read = read.into_actor(self).map(move |read, transfer, ctx| match read {
            Ok(read) => transfer.was_read(copy, read, ctx),
            Err(_) => drop(transfer.given.remove(&copy)), // The flusher or the machine has died.
        });
        ctx.spawn(read);
    }

    fn was_read(&mut self, id: SnapshotId, read: ReadChunk, ctx: &mut Context<Self>) {
        let Some(given) = self.given.get_mut(&id) else { return };
        // After the cut: the configuration of every entry up to it has been published.
        let cell = self.parts.directory.group(given.group);
        let configuration = cell.map(|cell| (*cell.status().configuration).clone());
        let version = || self.parts.directory.beats.versions().get(&id.0).copied();
        let group = given.group;
        let why = match (read, configuration) {
            (Ok((chunk, _)), _)
                if has_files(&chunk) && version().is_some_and(|it| it < WITH_FILES) =>
            {
                "it has state files, and that node runs an earlier version".to_owned()
            }
            (Ok((chunk, cut)), Some(configuration)) => {
                let cut = cut.map(|(applied, term)| Cut { applied, term, configuration });
                let is_last = cut.is_some();
                given.late.note(&chunk);
                given.window.push(Chunk { cut, ..chunk }.encode(), is_last);
                given.is_reading = false;
                return self.send_parts(ctx);
            }
            (Ok(_), None) => "the replica is gone".to_owned(),
            (Err(error), _) => {
                // Every later snapshot would fail at the same place, for as long as this replica leads.
                if error.is_damage() && given.export.is_none() {
                    self.parts.heed_damage(group, &error);
                }
                with_causes(&error)
            }
        };
        if may_log(&mut self.warnings) {
            tracing::warn!(%group, to = %id.0, error = why, "a snapshot cannot be sent");
        }
        self.given.remove(&id);
        let body = SnapshotBody::Refused;
        self.send(id.0, SnapshotFrame { group, copy: id.1, chunk: 0, offset: 0, body });
    }

    /// Sends what windows, lanes and the rate allow: a part of each snapshot in turn, the longest waiting first.
    fn send_parts(&mut self, ctx: &mut Context<Self>) {
        let (now, bytes_max) = (self.parts.clock.now(), self.sending.share(OUTGOING_MAX));
        let unsent = self.given.iter().filter(|(_, given)| !given.window.is_sent());
        let mut turns: VecDeque<_> = unsent.map(|(id, given)| (given.served, *id)).collect();
        turns.make_contiguous().sort_unstable();
        while let Some((_, id)) = turns.pop_front() {
            let Some(given) = self.given.get_mut(&id) else { continue };
            let Some(part) = given.window.part(bytes_max) else { continue };
            if !self.sending.is_open(now) {
                return self.retry_soon(ctx);
            }
            let Part { at: (chunk, offset), chunk_bytes, data, .. } = part;
            let (bytes, body) = (data.len(), SnapshotBody::Part { chunk_bytes, data });
            let frame = SnapshotFrame { group: given.group, copy: id.1, chunk, offset, body };
            // After any other error the part counts as lost.
            if self.parts.transport.try_send(id.0, Lane::Append, frame.encode())
                == Err(SendError::Full)
            {
                turns.retain(|(_, other)| other.0 != id.0);
                self.retry_soon(ctx);
                continue;
            }
            given.window.advance(bytes, now);
            given.served = now;
            self.sending.charge(if given.late.is_exempt(chunk) { 0 } else { bytes }, now);
            metrics::counter!("polyraft_copy_bytes_total", "direction" => "given")
                .increment(bytes as u64);
            self.read_ahead(id, ctx);
            turns.push_back((now, id));
        }
    }

    // ---- receiving --------------------------------------------------------------------------

    fn begin(&mut self, take: FetchSnapshot, ctx: &mut Context<Self>) {
        let FetchSnapshot { group, from, create } = take.clone();
        if self.taken.contains_key(&group) || self.saves_space(group, create.as_ref()) {
            return;
        }
        if self.taken.len() >= INCOMING_MAX {
            if self.waiting.len() < WAITING_MAX {
                self.waiting.insert(group, take);
            }
            return;
        }
        self.waiting.remove(&group);
        let is_new = create.is_some();
        if may_log(&mut self.infos) {
            tracing::info!(%group, %from, is_new, "receiving a snapshot of a group's state");
        }
        let now = self.parts.clock.now();
        let taken = Incoming {
            copy: self.parts.entropy.next_u64(),
            from,
            create,
            assembly: Assembly::default(),
            late: LateAppends::default(),
            bytes: 0,
            began: now,
            heard: now,
            asked: now,
            is_busy: true,
            is_installing: false,
            unwritten: VecDeque::new(),
            durable: None,
            acknowledged: None,
            recent_bytes: 0,
        };
        self.taken.insert(group, taken);
        self.tell();
        self.keep(group, None, ctx);
    }

    /// Whether the rest of the disk is kept for the registry and for deletions. No group needs a new replica for those.
    fn saves_space(&self, group: GroupId, create: Option<&GroupIdentity>) -> bool {
        let directory = &self.parts.directory;
        match create.filter(|_| group != REGISTRY_GROUP) {
            Some(new) => {
                let kind = PartitionName::kind_of(&new.name);
                directory.fitness.conditions().own().has(kind, Obstacle::NoSpace)
            }
            None => {
                directory.group(group).is_some_and(|it| it.bypass.get() == Some(Bypass::NoSpace))
            }
        }
    }

    /// Has a chunk made durable, or room made for the first, and goes on.
    fn keep(&mut self, group: GroupId, chunk: Option<Chunk>, ctx: &mut Context<Self>) {
        let Some(actors) = self.parts.actors() else {
            return self.give_up(group, &"the node stops");
        };
        let Some(copy) = self.taken.get(&group).map(|taken| taken.copy) else { return };
        let cut = chunk.as_ref().and_then(|chunk| chunk.cut.clone());
        let is_first = chunk.is_none();
        let (reply, kept) = oneshot::channel();
        deliver_fact(&actors.flusher, ReceiveSnapshot { group, copy, chunk, reply });
        let kept = kept.into_actor(self).map(move |kept, transfer, ctx| match (kept, cut) {
            _ if transfer.taken.get(&group).is_none_or(|taken| taken.copy != copy) => {}
            (Ok(Ok(())), None) => transfer.was_kept(group, ctx),
            (Ok(Ok(())), Some(cut)) => transfer.install(group, cut, ctx),
            (Ok(Err(error)), _) if is_first && error.is_damage() && transfer.has_remains(group) => {
                transfer.delete_remains(group, error, ctx);
            }
            (Ok(Err(error)), _) => transfer.give_up(group, &error),
            (Err(_), _) => transfer.give_up(group, &"the state flusher has died"),
        });
        ctx.spawn(kept);
    }

    /// Whether a group's damaged state belongs to no replica, and is in the way of a new one. A damaged tree can hide rows from
    /// their deletion, and show them again later.
    fn has_remains(&self, group: GroupId) -> bool {
        let is_stored = self.parts.directory.group(group).is_some_and(|cell| cell.is_stored());
        self.taken.get(&group).is_some_and(|taken| taken.create.is_some())
            && !is_stored
            && !self.parts.store_damage().is_accepted()
            && self.parts.storage_failure().is_none()
    }

    /// The snapshot stays busy meanwhile, so that no other one begins. The reconciler then asks again.
    fn delete_remains(&mut self, group: GroupId, damage: StorageError, ctx: &mut Context<Self>) {
        let Some(actors) = self.parts.actors() else { return self.give_up(group, &damage) };
        tracing::warn!(%group, %damage, "rows of a deleted replica are left, and are deleted now");
        let (reply, removed) = oneshot::channel();
        deliver_fact(&actors.flusher, RemoveState { group, reply });
        ctx.spawn(removed.into_actor(self).map(move |removed, transfer, _| match removed {
            Ok(Err(error)) => transfer.give_up(group, &error),
            _ => transfer.give_up(group, &damage),
        }));
    }

    fn was_kept(&mut self, group: GroupId, ctx: &mut Context<Self>) {
        if self.taken.get(&group).is_some_and(|it| self.saves_space(group, it.create.as_ref())) {
            return self.give_up(group, &"the disk is nearly full");
        }
        let Some(taken) = self.taken.get_mut(&group) else { return };
        taken.durable = Some(taken.durable.map_or(0, |chunks| chunks + 1));
        (taken.is_busy, taken.heard) = (false, self.parts.clock.now());
        self.go_on(group, ctx);
    }

    /// Writes the next chunk if the flusher is free, and acknowledges the progress.
    fn go_on(&mut self, group: GroupId, ctx: &mut Context<Self>) {
        if let Some(taken) = self.taken.get_mut(&group).filter(|taken| !taken.is_busy)
            && let Some(chunk) = taken.unwritten.pop_front()
        {
            taken.is_busy = true;
            self.keep(group, Some(chunk), ctx);
        }
        self.acknowledge(ctx);
    }

    /// Sends the asks that are due, once the rate allows more bytes.
    fn acknowledge(&mut self, ctx: &mut Context<Self>) {
        let due = self.taken.iter().filter(|(_, taken)| taken.owes_ask());
        let due: Vec<_> = due.map(|(group, _)| *group).collect();
        if !due.is_empty() && !self.receiving.is_open(self.parts.clock.now()) {
            return self.retry_soon(ctx);
        }
        due.into_iter().for_each(|group| self.ask(group));
    }

    fn ask(&mut self, group: GroupId) {
        let Some(from) = self.taken.get(&group).map(|taken| taken.from) else { return };
        // Snapshots from one peer share its lane, and all share a quarter of a second of the rate.
        let on_lane = self.taken.values().filter(|taken| taken.from == from).count();
        let share = (WINDOW_BYTES_MAX / on_lane).min(self.receiving.share(4 * self.taken.len()));
        let Some(taken) = self.taken.get_mut(&group) else { return };
        let Some((chunk, offset)) = taken.position() else { return };
        (taken.acknowledged, taken.asked) = (Some((chunk, offset)), self.parts.clock.now());
        let window_bytes = (PART_BYTES_MAX + taken.recent_bytes).min(share) as u32;
        let files = self.parts.state.copies().files().filter(|_| (chunk, offset) == (0, 0));
        let files = files.map(|files| files.received(group)).unwrap_or_default();
        let (copy, body) = (taken.copy, SnapshotBody::AskAhead { window_bytes, files });
        self.send(from, SnapshotFrame { group, copy, chunk, offset, body });
    }

    fn arrived(&mut self, from: NodeId, frame: SnapshotFrame, ctx: &mut Context<Self>) {
        let (group, now) = (frame.group, self.parts.clock.now());
        let is_wanted = |taken: &&mut Incoming| {
            taken.copy == frame.copy && taken.from == from && taken.unwritten.len() < UNWRITTEN_MAX
        };
        let Some(taken) = self.taken.get_mut(&group).filter(is_wanted) else { return };
        let SnapshotBody::Part { chunk_bytes, data } = frame.body else {
            // The last chunk may be here already. If not, the next ask is refused too.
            if !taken.is_busy {
                self.give_up(group, &"the leader does not give it");
            }
            return;
        };
        taken.heard = now;
        self.receiving.charge(if taken.late.have_begun() { 0 } else { data.len() }, now);
        let before = taken.assembly.next();
        let added = taken.assembly.add((frame.chunk, frame.offset), chunk_bytes, &data);
        if taken.assembly.next() == before {
            return; // It is empty, came twice, or follows a lost one.
        }
        taken.bytes += data.len() as u64;
        taken.recent_bytes += data.len();
        metrics::counter!("polyraft_copy_bytes_total", "direction" => "taken")
            .increment(data.len() as u64);
        match added {
            Ok(chunk) => {
                taken.unwritten.extend(chunk.inspect(|chunk| taken.late.note(chunk)));
                self.go_on(group, ctx);
            }
            Err(error) => self.give_up(group, &error),
        }
    }

    /// Forgets an incoming snapshot, and lets its sender free the chunks.
    fn end(&mut self, group: GroupId) -> Option<Incoming> {
        let taken = self.taken.remove(&group)?;
        let (copy, body) = (taken.copy, SnapshotBody::Refused);
        self.send(taken.from, SnapshotFrame { group, copy, chunk: 0, offset: 0, body });
        Some(taken)
    }

    fn install(&mut self, group: GroupId, cut: Cut, ctx: &mut Context<Self>) {
        let (supervisor, taken) = (self.parts.supervisor(), self.taken.get_mut(&group));
        let (Some(supervisor), Some(taken)) = (supervisor, taken) else { return };
        taken.durable = taken.durable.map(|chunks| chunks + 1);
        (taken.acknowledged, taken.is_installing) = (taken.position(), true);
        let (copy, create) = (taken.copy, taken.create.clone());
        let (bytes, applied) = (taken.bytes, cut.applied);
        let took = self.parts.clock.now().since(taken.began);
        let (done, installed) = oneshot::channel();
        deliver_fact(&supervisor, InstallGroup { group, copy, cut, create, jump: None, done });
        let installed = installed.into_actor(self).map(move |installed, transfer, ctx| {
            transfer.end(group);
            transfer.begin_waiting(ctx);
            if matches!(installed, Ok(true)) {
                metrics::counter!("polyraft_copies_installed_total").increment(1);
                if may_log(&mut transfer.infos) {
                    tracing::info!(%group, %applied, bytes, ?took, "snapshot installed");
                }
            }
        });
        ctx.spawn(installed);
    }

    fn give_up(&mut self, group: GroupId, why: &dyn std::fmt::Display) {
        let Some(taken) = self.end(group) else { return };
        metrics::counter!("polyraft_copies_given_up_total").increment(1);
        if may_log(&mut self.warnings) {
            tracing::warn!(%group, from = %taken.from, bytes = taken.bytes, %why, "snapshot given up: it begins anew");
        }
        if let Some(actors) = self.parts.actors() {
            deliver_fact(&actors.flusher, EndSnapshot(group));
        }
    }

    /// Asks again for what got lost, ends what nobody goes on with, begins what waits, and tells how far all are.
    fn check_transfers(&mut self, ctx: &mut Context<Self>) {
        let now = self.parts.clock.now();
        self.given.retain(|_, given| now.since(given.asked) < IDLE_MAX);
        self.given.retain(|_, it| {
            it.is_reading || !it.export.as_ref().is_some_and(OwnExport::is_orphaned)
        });
        self.taken.values_mut().for_each(|taken| taken.recent_bytes -= taken.recent_bytes / 3);
        let waiting = self.taken.iter().filter(|(_, taken)| !taken.is_busy && !taken.owes_ask());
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
        self.begin_waiting(ctx);
        self.tell();
    }

    fn begin_waiting(&mut self, ctx: &mut Context<Self>) {
        while self.taken.len() < INCOMING_MAX
            && let Some((_, take)) = self.waiting.pop_first()
        {
            self.begin(take, ctx);
        }
    }

    /// Renews the flusher's sessions, those of senders that keep their log for an import, and the allowance of log lines.
    fn renew(&mut self) {
        (self.infos, self.warnings) = (0, 0);
        self.parts.directory.exporting.expire(self.parts.clock.now());
        let installing = self.taken.iter().filter(|(_, taken)| taken.is_installing);
        let installing: Vec<_> = installing.map(|(group, _)| *group).collect();
        installing.into_iter().for_each(|group| self.ask(group));
        let is_idle = self.given.is_empty() && self.taken.is_empty();
        if let Some(actors) = self.parts.actors().filter(|_| !is_idle) {
            let outgoing = self.given.keys().copied().collect();
            let incoming = self.taken.keys().copied().collect();
            deliver_fact(&actors.flusher, RenewSnapshots { outgoing, incoming });
        }
    }

    /// Publishes the progress of the snapshots that this node receives.
    fn tell(&self) {
        let status = |(group, taken): (&GroupId, &Incoming)| CopyStatus {
            group: *group,
            from: taken.from,
            bytes: taken.bytes,
        };
        let waiting = self.waiting.keys().copied();
        self.parts.note_incoming_snapshots(self.taken.iter().map(status).collect(), waiting);
    }
}

impl Actor for SnapshotTransfer {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Self::Context) {
        ctx.run_interval(CHECK_INTERVAL, |transfer, ctx| transfer.check_transfers(ctx));
        ctx.run_interval(RENEW_INTERVAL, |transfer, _| transfer.renew());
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
            SnapshotBody::Ask | SnapshotBody::AskAhead { .. } => self.asked(from, frame, ctx),
            SnapshotBody::Refused
                if self
                    .given
                    .get(&(from, frame.copy))
                    .is_some_and(|it| it.group == frame.group) =>
            {
                self.given.remove(&(from, frame.copy));
            }
            SnapshotBody::Part { .. } | SnapshotBody::Refused => self.arrived(from, frame, ctx),
        }
    }
}
