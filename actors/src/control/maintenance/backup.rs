//! Backup: a replica's snapshot as a stream, read part by part. Any replica can give one: no log has to be kept for it.
//!
//! Promise: a part can be asked for again until the next one is. A confirmed snapshot has every write that was acknowledged
//! before it was opened.

use std::sync::{Arc, PoisonError};

use bytes::Bytes;
use polyraft_core::error::with_causes;
use polyraft_core::ids::{GroupId, LogIndex};
use polyraft_core::maintenance::proto::{OpenBackup, Opened, ReadBackup};
use polyraft_core::maintenance::{MaintenanceError, PART_BYTES_MAX, frames};
use polyraft_core::mutation::Mutation;
use polyraft_core::ports::{Chunk, Cut, StorageError};
use tokio::sync::oneshot;

use super::{Outcome, Refused, Unavailable, restarted, running, until, with_executor};
use crate::control::registry_client;
use crate::directory::own_export::OwnExport;
use crate::directory::{GroupAddrs, GroupCell};
use crate::messages::group::ConfirmIndex;
use crate::messages::snapshot::{ReadChunk, ReadSnapshot};
use crate::node::node_parts::NodeParts;
use crate::node::transfers::Source;
use crate::runtime::mailbox::deliver_fact;

impl Source {
    /// Has the next chunk read.
    fn ask(&self, parts: &NodeParts, ticket: u64) -> oneshot::Receiver<ReadChunk> {
        let (reply, read) = oneshot::channel();
        let is_first = self.frame.1.is_empty() && self.pass_of.is_none();
        let (copy, group) = ((parts.node, self.pass_of.unwrap_or(ticket)), self.group);
        match (&self.export, parts.actors()) {
            (Some(export), _) if is_first => export.begin(reply),
            (Some(export), _) => export.read(reply),
            (None, Some(actors)) => {
                let files = Default::default();
                deliver_fact(&actors.flusher, ReadSnapshot { copy, group, is_first, files, reply });
            }
            (None, None) => {}
        }
        read
    }

    async fn advance(&mut self, parts: &NodeParts, ticket: u64) -> Outcome<()> {
        let reading = self.reading.take().unwrap_or_else(|| self.ask(parts, ticket));
        let read = self.reading.insert(reading).await;
        self.reading = None;
        let read = read.map_err(|_| restarted())?;
        let (chunk, cut) = read.map_err(|error| unreadable(parts, &self.cell, &error))?;
        self.has_last = cut.is_some();
        let configuration = (*self.cell.status().configuration).clone();
        let cut = cut.filter(|(applied, _)| *applied > LogIndex::ZERO);
        let cut = cut.map(|(applied, term)| Cut { applied, term, configuration });
        let (start, bytes) = &self.frame;
        self.frame = (start + bytes.len() as u64, frames::encode(Chunk { cut, ..chunk }));
        Ok(())
    }
}

pub(super) async fn open(parts: &Arc<NodeParts>, call: OpenBackup) -> Outcome<Opened> {
    let (cell, addrs) = running(parts, call.group)?;
    check_undamaged(&cell)?;
    let needed = if call.confirms { confirmed(&cell).await? } else { cell.status().commit };
    if needed == LogIndex::ZERO {
        return Err(Unavailable("the group has never had a leader".into()));
    }
    let is_there = |addrs: &GroupAddrs| match cell.storage.is_own() {
        true => addrs.desk.progress.applied() >= needed,
        false => addrs.desk.request_durable(needed),
    };
    let version = with_executor(&addrs, |executor| executor.version()).await?;
    if call.unless == Some(version) && version.index >= needed.get() {
        return Ok(Opened { ticket: 0, version: Some(version), is_whole: false });
    }
    if !cell.supports_snapshots() {
        return Err(Refused("its machine's own storage has no snapshots".into()));
    }
    until(|| is_there(&addrs) || addrs.desk.has_ended() || Mutation::BackupUnconfirmed.is_on())
        .await;
    let version = with_executor(&addrs, |executor| executor.version()).await?;
    let export = cell.storage.is_own().then(|| OwnExport::new(addrs, parts.workers.clone()));
    let ticket = new_ticket(parts);
    let source = Source::new(GroupId::new(call.group), cell, export, None);
    parts.slots.transfers.backups.insert(ticket, source)?;
    Ok(Opened { ticket, version: Some(version), is_whole: true })
}

/// Never 0, and exact as a number of JSON.
pub(super) fn new_ticket(parts: &NodeParts) -> u64 {
    parts.entropy.next_u64() >> 12 | 1
}

/// The error of a read that has failed. Damage is reported, and sends the next backup to another replica.
pub(super) fn unreadable(
    parts: &NodeParts,
    cell: &GroupCell,
    error: &StorageError,
) -> MaintenanceError {
    if error.is_damage() {
        // A state that is being deleted or replaced may look damaged.
        if !cell.storage.is_own() && cell.addrs().is_some() {
            parts.heed_damage(cell.status().group, error);
        }
        *cell.backup_damage.lock().unwrap_or_else(PoisonError::into_inner) =
            Some(with_causes(error));
    }
    Unavailable(with_causes(error))
}

pub(super) fn check_undamaged(cell: &GroupCell) -> Outcome<()> {
    let damage = cell.backup_damage.lock().unwrap_or_else(PoisonError::into_inner).take();
    damage.map_or(Ok(()), |why| Err(Unavailable(why)))
}

/// An entry behind every write that was acknowledged.
pub(super) async fn confirmed(cell: &GroupCell) -> Outcome<LogIndex> {
    let confirmed = registry_client::ask(cell, |reply| ConfirmIndex { reply }).await;
    let index = confirmed.and_then(|bytes| Some(u64::from_be_bytes(bytes[..].try_into().ok()?)));
    index.map(LogIndex::new).ok_or_else(|| Unavailable("the group has no leader".into()))
}

pub(super) async fn read(parts: &Arc<NodeParts>, call: ReadBackup) -> Outcome<Bytes> {
    let (ReadBackup { ticket, offset }, all) = (call, &parts.slots.transfers.backups);
    let ended = || Refused("the snapshot has ended".into());
    let source = all.get(ticket).ok_or_else(ended)?;
    let mut source = source.lock().await;
    if offset == source.frame.0 + source.frame.1.len() as u64 {
        if source.has_last {
            all.remove(ticket);
            return Ok(Bytes::new());
        }
        if let Err(error) = source.advance(parts, ticket).await {
            all.remove(ticket);
            return Err(Refused(error.to_string()));
        }
    }
    let (start, frame) = &source.frame;
    let from = offset.checked_sub(*start).filter(|from| *from < frame.len() as u64);
    let from = from.ok_or_else(ended)? as usize;
    Ok(frame.slice(from..frame.len().min(from + PART_BYTES_MAX)))
}
