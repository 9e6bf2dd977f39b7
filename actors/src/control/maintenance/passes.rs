//! Passes: a replica's part in a backup of one moment. From cluster version 13 on.
//!
//! ```text
//! first pass → further ones, with what has changed → pin at an entry → the last pass
//! ```
//!
//! The state flusher remembers the changed keys in between. Own storage has no such record: it is exported whole at the pin.
//!
//! Promise: a pin makes no command wait for a flush of the runtime's state.

use std::sync::Arc;

use polyraft_core::apply::executor::Executor;
use polyraft_core::ids::{GroupId, LogIndex};
use polyraft_core::maintenance::MaintenanceError;
use polyraft_core::maintenance::proto::{OpenPass, Opened, PassEnd, PinPasses};
use polyraft_core::ports::StorageError;
use polyraft_core::ports::files::{FileEnd, FileEnds};
use tokio::sync::oneshot;

use super::{Outcome, Refused, Unavailable, backup, restarted, running, until, with_executor};
use crate::directory::own_export::OwnExport;
use crate::directory::{GroupAddrs, GroupCell};
use crate::messages::snapshot::{BeginPass, EndPasses, RenewSnapshots};
use crate::node::node_parts::NodeParts;
use crate::node::transfers::{Pinned, Source, Tracked};
use crate::runtime::mailbox::deliver_fact;

pub(super) async fn open(parts: &Arc<NodeParts>, call: OpenPass) -> Outcome<Opened> {
    let (cell, addrs) = running(parts, call.group)?;
    let group = GroupId::new(call.group);
    if call.is_first {
        track(parts, &cell, &addrs, &call).await?;
    }
    // A call that fails or is dropped does not put it back, so its caller must begin anew.
    let all = &parts.slots.transfers.tracked;
    let tracked =
        all.take(call.backup, group).filter(|it| it.addrs.ptr_eq(&Arc::downgrade(&addrs)));
    let mut tracked = tracked.ok_or_else(ended)?;
    tracked.saved = call.unless;
    match call.end() {
        PassEnd::Anywhere => tracked.pinned = None,
        PassEnd::AtPin if tracked.pinned.is_none() => return Err(ended()),
        PassEnd::AtPin => {}
        PassEnd::Confirmed => pin(parts, group, &mut tracked, backup::confirmed(&cell).await?),
        PassEnd::Committed => pin(parts, group, &mut tracked, cell.status().commit),
    }
    let Pinned { version, begun, export } = match tracked.pinned.take() {
        Some(pinned) => pinned.await.map_err(|_| restarted())?,
        None => begin_unpinned(parts, &addrs, group, &tracked).await?,
    };
    let mut opened = Opened { version: Some(version), ..Opened::default() };
    if let Some(begun) = begun {
        let unreadable = |error| backup::unreadable(parts, &cell, &error);
        begun.await.map_err(|_| restarted())?.map_err(unreadable)?;
        if export.is_none() && call.end() != PassEnd::Anywhere {
            tracked.flush_needed = LogIndex::new(version.index);
            await_durable(&addrs, tracked.flush_needed).await;
        }
        opened.is_whole = !std::mem::replace(&mut tracked.was_read, true) || export.is_some();
        opened.ticket = backup::new_ticket(parts);
        let source = Source::new(group, cell, export, Some(tracked.session));
        parts.slots.transfers.backups.insert(opened.ticket, source)?;
        tracked.saved = None;
    }
    all.put(call.backup, group, tracked)?;
    Ok(opened)
}

/// Has the flusher remember what changes from now on.
async fn track(
    parts: &Arc<NodeParts>,
    cell: &Arc<GroupCell>,
    addrs: &Arc<GroupAddrs>,
    call: &OpenPass,
) -> Outcome<()> {
    let group = GroupId::new(call.group);
    backup::check_undamaged(cell)?;
    // This waits until the machine is open. Only then is its kind of storage known.
    let version = with_executor(addrs, |executor| executor.version()).await?;
    if !cell.supports_snapshots() {
        return Err(Refused("its machine's own storage has no snapshots".into()));
    }
    let session = backup::new_ticket(parts);
    let is_own = cell.storage.is_own();
    if !is_own {
        let files = call.files.iter();
        let files = files.filter_map(|it| Some((it.file, FileEnd::checked(it.stored, it.crc)?)));
        let begun = begin_pass(parts, (group, session), Some(files.collect())).await;
        begun.map_err(|_| restarted())?.map_err(|it| backup::unreadable(parts, cell, &it))?;
    }
    // A file that is shorter than the caller's would be sent whole.
    let known = call.unless.filter(|_| !call.files.is_empty()).map_or(0, |it| it.index);
    let tracked = Tracked {
        session,
        addrs: Arc::downgrade(addrs),
        is_own,
        was_read: false,
        saved: None,
        flush_needed: LogIndex::new(known.min(version.index)),
        pinned: None,
    };
    parts.slots.transfers.tracked.put(call.backup, group, tracked)
}

async fn begin_unpinned(
    parts: &NodeParts,
    addrs: &GroupAddrs,
    group: GroupId,
    tracked: &Tracked,
) -> Outcome<Pinned> {
    let version = with_executor(addrs, |executor| executor.version()).await?;
    let mut begun = None;
    if !tracked.is_own && tracked.saved != Some(version) {
        await_durable(addrs, tracked.flush_needed).await;
        begun = Some(begin_pass(parts, (group, tracked.session), None));
    }
    Ok(Pinned { version, begun, export: None })
}

fn begin_pass(
    parts: &NodeParts,
    (group, session): (GroupId, u64),
    files: Option<FileEnds>,
) -> oneshot::Receiver<Result<(), StorageError>> {
    let (reply, begun) = oneshot::channel();
    if let Some(actors) = parts.actors() {
        let copy = (parts.node, session);
        deliver_fact(&actors.flusher, BeginPass { copy, group, files, unflushed: None, reply });
    }
    begun
}

async fn await_durable(addrs: &GroupAddrs, index: LogIndex) {
    until(|| addrs.desk.request_durable(index) || addrs.desk.has_ended()).await;
}

/// Pins the next pass of each of these groups that the backup reads here.
pub(super) fn pin_all(parts: &NodeParts, call: &PinPasses) {
    parts.slots.transfers.tracked.visit(call.backup, |all| {
        for (group, index) in call.groups.iter().map(|id| GroupId::new(*id)).zip(&call.indexes) {
            if let Some(tracked) = all.get_mut(&group) {
                pin(parts, group, tracked, LogIndex::new(*index));
            }
        }
    });
}

/// Begins a pass right after the entry `index`, or at once if the machine is beyond it.
fn pin(parts: &NodeParts, group: GroupId, tracked: &mut Tracked, index: LogIndex) {
    let (done, pinned) = oneshot::channel();
    tracked.pinned = Some(pinned);
    let (Some(addrs), Some(actors)) = (tracked.addrs.upgrade(), parts.actors()) else { return };
    let (copy, saved) = ((parts.node, tracked.session), tracked.saved);
    let flusher = actors.flusher.clone();
    let own = tracked.is_own.then(|| (tracked.addrs.clone(), parts.workers.clone()));
    let begin = move |executor: &mut Executor| {
        let version = executor.version();
        // A later pin or pass may have taken its place.
        if done.is_closed() || saved == Some(version) {
            return drop(done.send(Pinned { version, begun: None, export: None }));
        }
        let (reply, begun) = oneshot::channel();
        let export =
            own.and_then(|(addrs, workers)| Some(OwnExport::new(addrs.upgrade()?, workers)));
        if let Some(export) = &export {
            let _ = reply.send(export.begin_here(executor));
        } else if let unflushed @ Some(_) = executor.state().unflushed() {
            // From the worker, so that it arrives before the flush of this write buffer.
            deliver_fact(&flusher, BeginPass { copy, group, files: None, unflushed, reply });
        }
        let _ = done.send(Pinned { version, begun: Some(begun), export });
    };
    addrs.desk.before_slice(Box::new(move |executor| executor.at_entry(index, Box::new(begin))));
    // All groups flush together, not one after the other as their passes are opened.
    addrs.desk.request_durable(index);
}

/// Keeps a backup's sessions, and returns their groups.
pub(super) fn renew(parts: &NodeParts, backup: u64) -> Vec<u64> {
    let found = parts.slots.transfers.tracked.visit(backup, |all| {
        all.iter().map(|(group, it)| (group.get(), (parts.node, it.session))).unzip()
    });
    let (groups, outgoing) = found.unwrap_or_default();
    if let Some(actors) = parts.actors() {
        deliver_fact(&actors.flusher, RenewSnapshots { outgoing, incoming: Vec::new() });
    }
    groups
}

/// Frees them.
pub(super) fn end(parts: &NodeParts, backup: u64) {
    let all = parts.slots.transfers.tracked.remove(backup);
    if let Some(actors) = parts.actors() {
        let sessions = all.values().map(|it| (parts.node, it.session));
        deliver_fact(&actors.flusher, EndPasses(sessions.collect()));
    }
}

fn ended() -> MaintenanceError {
    Unavailable("its replica has been restarted, or has forgotten this backup".into())
}
