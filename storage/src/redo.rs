//! Redo log: rows appended to a table are durable after one write, and reach the table later.
//!
//! ```text
//! append ─→ redo file (one write, durable) ─→ [pending]      read ─→ pending, then the table
//! write, or the file is full ─→ one transaction: pending → table, generation + 1, the caller's own
//! ```
//!
//! A transaction of LMDB takes two trips to the disk, pages and then the root; the journal's appends,
//! one for every group commit, need neither the order nor the tree. What was appended is never
//! changed by a transaction before it is in the table, so there is one order of changes.
//!
//! Promise: as [`TableStore`]'s. After a crash, [`Redo::open`] brings every durable row to the table.
//! Frames of an earlier generation are never taken for the present one's: the generation changes in
//! the transaction that moves them.
//!
//! From cluster version 12 on the log is *guarded*: after any one bad block it returns every appended row, or fails to open.
//! Frames have parity. Each transaction begins a generation, and records the table's last key. No append returns before the file has
//! a frame of the present generation, so a table that has lost its newest root is behind the file.
//! Not here: a frame's bytes (`frame`, `parity_frame`), the file (`file`).

pub(crate) mod file;
pub(crate) mod frame;
pub mod memory_file;
pub(crate) mod parity_frame;

use std::collections::BTreeMap;
use std::io;
use std::ops::Bound;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock};

use bytes::Bytes;
use polyraft_core::cluster::cluster_version::WITH_DIGESTS;
use polyraft_core::crc;
use polyraft_core::failpoint::{self, Step};
use polyraft_core::ports::StorageError;

use crate::field_reader::Malformed;
pub use crate::redo::file::{BlockFile, RedoFile};
pub use crate::redo::frame::{BLOCK_BYTES, Block};
use crate::redo::parity_frame::FrameId;
use crate::table::{
    TableId, TableRead, TableStore, TableWrite, WriteSize, bytes_of, is_empty_range, is_full,
};

/// A row that takes more than this share of the file is written through: it is worth a transaction.
const WRITE_THROUGH_SHARE: usize = 2;
/// So is a row of more blocks than this: writing it twice would take longer than a transaction's second sync.
const WRITE_THROUGH_BLOCKS: usize = 32;
/// The key of the present generation.
const GENERATION: &[u8] = b"generation";
/// The key of the file's length in blocks.
const BLOCKS: &[u8] = b"blocks";
/// The key of the checksum of the last appended key. Only a guarded log has it.
const LAST: &[u8] = b"last";

/// Which tables of a store have which part.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RedoTables {
    /// Rows appended to this one go through the redo log.
    pub appended: TableId,
    /// Holds the log's own rows: `generation`, `blocks` and `last`.
    pub generation: TableId,
}

/// A store of tables with a redo log before one of them.
#[derive(Debug)]
pub struct Redo<T, F = RedoFile> {
    inner: Arc<Inner<T, F>>,
}

impl<T, F> Clone for Redo<T, F> {
    fn clone(&self) -> Self {
        Self { inner: Arc::clone(&self.inner) }
    }
}

#[derive(Debug)]
struct Inner<T, F> {
    table: T,
    tables: RedoTables,
    /// Rows that are durable in the file only. A reader keeps the map as it was.
    pending: RwLock<Arc<Pending>>,
    writer: Mutex<Writer<F>>,
}

/// Rows of the file, and the generation in which they are not in the table.
#[derive(Debug, Clone, Default)]
struct Pending {
    generation: u64,
    rows: BTreeMap<Box<[u8]>, Bytes>,
}

/// Where the next frame goes.
#[derive(Debug)]
struct Writer<F> {
    file: F,
    generation: u64,
    ordinal: u64,
    /// Writes to the file that met a full disk.
    attempt: u32,
    /// In blocks.
    at: usize,
    buffer: Vec<Block>,
    /// A write failed: what the file holds, or the table, or which generation it is, is unknown.
    is_broken: bool,
    /// Changes only with the generation, and never back.
    is_guarded: bool,
}

impl<F: BlockFile> Writer<F> {
    fn blocks_of_row(&self, bytes: usize) -> usize {
        match self.is_guarded {
            true => parity_frame::blocks_of_row(bytes),
            false => frame::blocks_of_row(bytes),
        }
    }

    /// Writes the next frame, which must fit.
    fn write_frame(&mut self, key: &[u8], value: &[u8]) -> Result<(), StorageError> {
        let id =
            FrameId { generation: self.generation, ordinal: self.ordinal, attempt: self.attempt };
        match self.is_guarded {
            true => parity_frame::encode(&mut self.buffer, id, key, value),
            false => frame::encode(&mut self.buffer, (id.generation, id.ordinal), key, value),
        }
        self.is_broken = true;
        failpoint::hit(Step::RedoWrite)?;
        if let Err(error) = self.file.write(self.at, &self.buffer) {
            // The next frame takes this one's place and number, whatever of it was written.
            self.attempt = self.attempt.saturating_add(1);
            self.is_broken = !is_full(&error);
            return Err(error);
        }
        failpoint::hit(Step::RedoWritten)?;
        self.is_broken = false;
        self.ordinal += 1;
        self.at += self.buffer.len();
        Ok(())
    }

    /// Follows a row that was written through with an empty frame: nothing else would show the loss of its transaction.
    fn mark_generation(&mut self) -> Result<(), StorageError> {
        match self.write_frame(&[], &[]) {
            // The row is durable, and `Full` would say that it was not written.
            Err(error) if is_full(&error) => {
                tracing::warn!(%error, "until the next write, the loss of this one would go unnoticed");
                Ok(())
            }
            result => result,
        }
    }
}

impl<T: TableStore, F: BlockFile> Redo<T, F> {
    /// Opens the log at `place` before `table`, and brings to the table what is only in the log. A new
    /// store gets a log of `bytes`; an existing one keeps its own.
    ///
    /// # Errors
    /// [`StorageError::Full`] if there is no space. [`StorageError::Io`] if either cannot be read or written. Its source has the
    /// kind [`io::ErrorKind::InvalidData`] if rows may be lost; nothing was changed then, so each later call finds the same.
    pub fn open(
        table: T,
        tables: RedoTables,
        place: &F::Place,
        bytes: usize,
    ) -> Result<Self, StorageError> {
        let redo = Self::load(table, tables, place, bytes)?;
        redo.replay().map(|()| redo)
    }

    /// The first half of [`Self::open`]. The log can be read, and an existing one is not changed.
    pub(crate) fn load(
        table: T,
        tables: RedoTables,
        place: &F::Place,
        bytes: usize,
    ) -> Result<Self, StorageError> {
        let known = generation(&table.read()?, tables)?;
        let known_blocks = number(&table.read()?, tables, BLOCKS)?.unwrap_or(0);
        let damaged = |what: &str| log_damage("opening the redo log", format!("{place:?} {what}"));
        let recover = |file: &[u8]| recover(file, known).map_err(|rule| damaged(rule.0));
        if known == 0 && known_blocks > 0 {
            // Both rows are written together.
            return Err(damaged("has no generation in the log's table"));
        } else if known == 0 {
            // Nothing was acknowledged yet, unless the file is ahead of the table.
            if F::exists(place) {
                recover(&F::open(place)?.1)?;
            }
            F::create(place, bytes.div_ceil(BLOCK_BYTES).max(parity_frame::blocks_of_row(0)))?;
        } else if !F::exists(place) {
            return Err(damaged("is missing or empty, and may hold acknowledged writes"));
        }
        let (file, bytes) = F::open(place)?;
        let blocks = file.blocks() as u64;
        if blocks < known_blocks {
            return Err(damaged(&format!(
                "was cut short, to {blocks} of {known_blocks} blocks, and may lack acknowledged writes"
            )));
        }
        let rows: BTreeMap<_, _> =
            recover(&bytes)?.into_iter().map(|row| (row.key, row.value)).collect();
        let is_guarded = number(&table.read()?, tables, LAST)?.is_some();
        if is_guarded {
            check_table(&table.read()?, tables, known)?;
        }
        // Until the table has the rows, nothing is written behind them.
        let at = file.blocks();
        let buffer = Vec::new();
        let writer = Writer {
            file,
            generation: known,
            ordinal: 0,
            attempt: 0,
            at,
            buffer,
            is_broken: false,
            is_guarded,
        };
        let pending = RwLock::new(Arc::new(Pending { generation: known, rows }));
        let inner = Inner { table, tables, pending, writer: Mutex::new(writer) };
        Ok(Self { inner: Arc::new(inner) })
    }

    /// The second half of [`Self::open`]. Afterwards no other file of the same generation can be replayed.
    pub(crate) fn replay(&self) -> Result<(), StorageError> {
        let (inner, rows) = (&self.inner, self.inner.pending().rows.len());
        if rows > 0 {
            tracing::info!(rows, "replayed the redo log");
        }
        let mut writer = inner.writer();
        let blocks = number_row(writer.file.blocks() as u64);
        let settled = inner.settle(&mut writer, WriteSize::MAKES_ROOM, &mut |write| {
            write.put(inner.tables.generation, BLOCKS, &blocks)
        });
        match settled {
            // A full disk can be read, and is emptied by its reader.
            Err(error) if is_full(&error) => Ok(()),
            settled => settled,
        }
    }

    /// The table behind the log, without what is pending.
    pub fn table(&self) -> &T {
        &self.inner.table
    }
}

impl<T: TableStore, F: BlockFile> Inner<T, F> {
    fn writer(&self) -> MutexGuard<'_, Writer<F>> {
        self.writer.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn pending(&self) -> Arc<Pending> {
        Arc::clone(&self.pending.read().unwrap_or_else(PoisonError::into_inner))
    }

    /// Brings what is pending to the table and starts the next generation, in one transaction with
    /// `body`, which sees it there.
    fn settle(
        &self,
        writer: &mut Writer<F>,
        mut size: WriteSize,
        body: &mut dyn FnMut(&mut dyn TableWrite) -> Result<(), StorageError>,
    ) -> Result<(), StorageError> {
        failpoint::hit(Step::SettleStart)?;
        let RedoTables { appended, generation } = self.tables;
        let pending = self.pending();
        let next = number_row(writer.generation + 1);
        let rows = &pending.rows;
        rows.iter().for_each(|(key, value)| size.add(key, value));
        size.add(GENERATION, &next);
        let known = writer.generation;
        let was_guarded = writer.is_guarded;
        let is_guarded = was_guarded || self.table.cluster_version() >= WITH_DIGESTS;
        if is_guarded {
            size.add(LAST, &number_row(0));
        }
        self.write_table(writer, size, &mut |write| {
            // A page may go stale under a running node, and this transaction would overwrite the evidence.
            if was_guarded {
                check_table(&*write, self.tables, known)?;
            }
            rows.iter().try_for_each(|(key, value)| write.append(appended, key, value))?;
            write.put(generation, GENERATION, &next)?;
            failpoint::hit(Step::SettleInside)?;
            body(write)?;
            if is_guarded {
                let last = last_key_crc(&*write, appended)?;
                write.put(generation, LAST, &number_row(last))?;
            }
            Ok(())
        })?;
        failpoint::pass(Step::SettleCommitted);
        writer.generation += 1;
        writer.is_guarded = is_guarded;
        (writer.ordinal, writer.at) = (0, 0);
        let empty = Pending { generation: writer.generation, rows: BTreeMap::new() };
        *self.pending.write().unwrap_or_else(PoisonError::into_inner) = Arc::new(empty);
        Ok(())
    }

    /// After a failure but `Full` it is unknown which generation the table has: a frame of the wrong
    /// one would be forgotten.
    fn write_table(
        &self,
        writer: &mut Writer<F>,
        size: WriteSize,
        body: &mut dyn FnMut(&mut dyn TableWrite) -> Result<(), StorageError>,
    ) -> Result<(), StorageError> {
        writer.is_broken = true;
        let result = self.table.write(size, body);
        writer.is_broken = matches!(&result, Err(error) if !is_full(error));
        result
    }

    /// What a reader sees that took `pending` first and the snapshot `table` then. If a transaction
    /// came between, the snapshot has it all.
    fn view<R: TableRead>(
        &self,
        mut pending: Arc<Pending>,
        table: R,
    ) -> Result<RedoRead<R>, StorageError> {
        if !pending.rows.is_empty() && generation(&table, self.tables)? != pending.generation {
            pending = Arc::default();
        }
        Ok(RedoRead { appended: self.tables.appended, pending, table })
    }

    fn append(
        &self,
        writer: &mut Writer<F>,
        key: &[u8],
        parts: &[&[u8]],
    ) -> Result<(), StorageError> {
        if !writer.is_guarded && self.table.cluster_version() >= WITH_DIGESTS {
            // All frames of a generation have one format.
            self.settle(writer, WriteSize::MAKES_ROOM, &mut |_| Ok(()))?;
        }
        let blocks = writer.blocks_of_row(key.len() + bytes_of(parts));
        // What is acknowledged has a place in the table, so that the log can always be emptied.
        let bytes = ((writer.at + blocks) * BLOCK_BYTES) as u64;
        let operations = writer.ordinal + 1;
        self.table.check_room(WriteSize { bytes, operations, makes_room: false })?;
        if blocks > WRITE_THROUGH_BLOCKS.min(writer.file.blocks() / WRITE_THROUGH_SHARE) {
            let size = WriteSize::MAKES_ROOM.with_parts(key, parts);
            let appended = self.tables.appended;
            self.settle(writer, size, &mut |write| write.append_parts(appended, key, parts))?;
            return if writer.is_guarded { writer.mark_generation() } else { Ok(()) };
        }
        if writer.at + blocks > writer.file.blocks() {
            self.settle(writer, WriteSize::MAKES_ROOM, &mut |_| Ok(()))?;
        }
        let value = Bytes::from(parts.concat());
        writer.write_frame(key, &value)?;
        let mut pending = self.pending.write().unwrap_or_else(PoisonError::into_inner);
        Arc::make_mut(&mut pending).rows.insert(key.into(), value);
        Ok(())
    }
}

/// The error of a log that is damaged as a whole, or may have forgotten something. A start knows it by its source's kind.
pub(crate) fn log_damage(doing: &'static str, what: impl Into<String>) -> StorageError {
    let what: String = what.into();
    StorageError::Io { doing, source: Box::new(io::Error::new(io::ErrorKind::InvalidData, what)) }
}

/// Whether a store is damaged as a whole: see [`log_damage`].
pub(crate) fn is_log_damage(error: &StorageError) -> bool {
    let StorageError::Io { source, .. } = error else { return false };
    source.downcast_ref::<io::Error>().is_some_and(|it| it.kind() == io::ErrorKind::InvalidData)
}

/// The rows of `generation` in a log file's bytes, in whichever format they are.
pub(crate) fn recover(file: &[u8], generation: u64) -> Result<Vec<frame::Row>, Malformed> {
    let rows = parity_frame::recover(file, generation)?;
    Ok(if rows.is_empty() { frame::recover(file, generation) } else { rows })
}

/// Checks that a guarded log's table is as the transaction that began the generation `known` left it.
fn check_table(
    read: &(impl TableRead + ?Sized),
    tables: RedoTables,
    known: u64,
) -> Result<(), StorageError> {
    let doing = "checking the log's table";
    if generation(read, tables)? != known {
        return Err(log_damage(doing, "it has lost a transaction"));
    }
    if number(read, tables, LAST)? != Some(last_key_crc(read, tables.appended)?) {
        return Err(log_damage(doing, "it does not end with the record that was written last"));
    }
    Ok(())
}

/// `u64::MAX` if the table is empty.
fn last_key_crc(read: &(impl TableRead + ?Sized), table: TableId) -> Result<u64, StorageError> {
    let mut crc = u64::MAX;
    read.scan(table, Bound::Unbounded, Bound::Unbounded, true, &mut |key, _| {
        crc = u64::from(crc::of(key));
        false
    })?;
    Ok(crc)
}

/// 0 for a new store.
fn generation(read: &(impl TableRead + ?Sized), tables: RedoTables) -> Result<u64, StorageError> {
    Ok(number(read, tables, GENERATION)?.unwrap_or(0))
}

fn number(
    read: &(impl TableRead + ?Sized),
    tables: RedoTables,
    key: &[u8],
) -> Result<Option<u64>, StorageError> {
    let Some(row) = read.get(tables.generation, key)? else { return Ok(None) };
    let decoded = row.split_first_chunk().map(|(bytes, _)| u64::from_be_bytes(*bytes));
    decoded.filter(|number| row == number_row(*number)).map(Some).ok_or_else(|| {
        log_damage("reading the redo log's rows", format!("`{}` is damaged", key.escape_ascii()))
    })
}

/// With a checksum: under a wrong generation, every row of the file would be forgotten.
fn number_row(number: u64) -> [u8; 12] {
    let mut row = [0; 12];
    row[..8].copy_from_slice(&number.to_be_bytes());
    let crc = crc::of(&row[..8]);
    row[8..].copy_from_slice(&crc.to_le_bytes());
    row
}

impl<T: TableStore, F: BlockFile> TableStore for Redo<T, F> {
    type Read<'a> = RedoRead<T::Read<'a>>;

    fn read(&self) -> Result<Self::Read<'_>, StorageError> {
        let pending = self.inner.pending();
        self.inner.view(pending, self.inner.table.read()?)
    }

    fn write(
        &self,
        size: WriteSize,
        body: &mut dyn FnMut(&mut dyn TableWrite) -> Result<(), StorageError>,
    ) -> Result<(), StorageError> {
        let mut writer = self.inner.writer();
        match writer.is_broken {
            true => Err(StorageError::Poisoned),
            false if !writer.is_guarded && self.inner.pending().rows.is_empty() => {
                self.inner.write_table(&mut writer, size, body)
            }
            false => self.inner.settle(&mut writer, size, body),
        }
    }

    /// A guarded log knows that the cluster has had version 12, even before its owner has said so.
    fn note_damage(&self) {
        self.inner.table.note_damage();
    }

    fn cluster_version(&self) -> u32 {
        let reached = if self.inner.writer().is_guarded { WITH_DIGESTS } else { 0 };
        self.inner.table.cluster_version().max(reached)
    }

    fn check_room(&self, size: WriteSize) -> Result<(), StorageError> {
        self.inner.table.check_room(size)
    }

    fn append_parts(
        &self,
        table: TableId,
        key: &[u8],
        parts: &[&[u8]],
    ) -> Result<(), StorageError> {
        assert_eq!(table, self.inner.tables.appended, "the log is before another table");
        let mut writer = self.inner.writer();
        if writer.is_broken {
            return Err(StorageError::Poisoned);
        }
        self.inner.append(&mut writer, key, parts)
    }
}

/// Reads the table and what is pending before it.
pub struct RedoRead<R> {
    appended: TableId,
    pending: Arc<Pending>,
    table: R,
}

impl<R> RedoRead<R> {
    /// The pending row of a key, if its table has any.
    fn pending(&self, table: TableId, key: &[u8]) -> Option<&[u8]> {
        let pending = (table == self.appended).then(|| self.pending.rows.get(key))?;
        pending.map(|value| &value[..])
    }
}

impl<R: TableRead> TableRead for RedoRead<R> {
    fn get(&self, table: TableId, key: &[u8]) -> Result<Option<&[u8]>, StorageError> {
        match self.pending(table, key) {
            Some(value) => Ok(Some(value)),
            None => self.table.get(table, key),
        }
    }

    /// What is pending is greater than all that is in the table.
    fn scan(
        &self,
        table: TableId,
        from: Bound<&[u8]>,
        to: Bound<&[u8]>,
        reverse: bool,
        visit: &mut dyn FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<(), StorageError> {
        if table != self.appended || self.pending.rows.is_empty() {
            return self.table.scan(table, from, to, reverse, visit);
        }
        if is_empty_range(from, to) {
            return Ok(());
        }
        let mut rows = self.pending.rows.range::<[u8], _>((from, to));
        let mut goes_on = true;
        if reverse {
            goes_on = rows.by_ref().rev().all(|(key, value)| visit(key, value));
        }
        if goes_on {
            self.table.scan(table, from, to, reverse, &mut |key, value| {
                goes_on = visit(key, value);
                goes_on
            })?;
        }
        if goes_on && !reverse {
            let _ = rows.all(|(key, value)| visit(key, value));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests;
