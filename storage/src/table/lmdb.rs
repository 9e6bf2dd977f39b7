//! Tables in LMDB: the only module that touches the environment.
//!
//! ```text
//! write ─ room in the map ─ reserve disk ─ txn ─ body ─ commit + fdatasync
//!            │ none            │ no space      │ map full
//!            └─→ Full          └─→ Full        └─→ abort, grow the map with no reader inside, run the body again
//! ```
//!
//! Promise: default sync flags only, so `Ok` from a write is durable. A full disk is found before the
//! transaction, by reserving the file's blocks. Where a file system writes reserved blocks elsewhere
//! (btrfs, ZFS), or the disk is nearly full, it may show in the commit only: that is `Full` too, as long as LMDB had not begun to
//! write its root.
//! Not here: retries after a failed sync. The caller poisons itself (ST-12).
//! Source: LMDB's `lmdb.h`, "Restrictions/caveats" and `mdb_env_set_mapsize`.

#![allow(unsafe_code)]

mod defragment;
pub(crate) mod read_only;
mod space;

use std::fs::{self, File};
use std::io::{self, Write};
use std::ops::{Bound, Deref};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{
    AtomicBool, AtomicU32, AtomicU64,
    Ordering::{Relaxed, SeqCst},
};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock, RwLockReadGuard};
use std::time::Duration;

use heed::types::Bytes as Raw;
use heed::{CommitOrAbort, Database, Env, EnvOpenOptions, MdbError, PutFlags, ReservedSpace};
use heed::{RoTxn, RwTxn, WithoutTls};
use polyraft_core::ports::StorageError;
use rustix::io::Errno;

use self::defragment::Rewrite;
use self::space::AHEAD_BYTES;
use crate::directory_lock::DirectoryLock;
use crate::platform;
use crate::table::pages::{self, Meta, PageDamage};
use crate::table::{
    TableId, TableRead, TableStore, TableWrite, WriteSize, bytes_of, is_empty_range,
};

type Rows = Database<'static, Raw, Raw>;

/// Pages that a transaction may need beside its data: free list, roots, branches.
const RESERVE_PAGES: u64 = 64;
/// A map's size is a multiple of this: the largest memory page of any system.
const MAP_STEP_BYTES: usize = 64 << 10;
/// The bytes that a page holds of each row beside its key and value, at most.
const ROW_BYTES: u64 = 32;
/// Bytes of the map beyond its limit, kept back for transactions that make room: two pieces of garbage
/// collection whose pages are not free yet, each with a redo log and its share of copied branches.
const ROOM_BYTES: usize = 32 << 20;
/// After a transaction of this many rows, the room that is left is noted at once.
const NOTED_ROWS: u64 = 256;
/// The same for its bytes.
const NOTED_BYTES: u64 = 256 << 10;
/// How often, and with what pause, growth waits for the readers inside to leave.
const GROW_ATTEMPTS: u32 = 2_000;
const GROW_PAUSE: Duration = Duration::from_millis(1);

/// By how much a check of the pages may make the file grow.
const CHECK_GROWTH_BYTES_MAX: u64 = 1 << 30;

/// A table of our own, after the caller's.
pub(crate) const ADVANCE_TABLE: &str = "advance";

/// How one LMDB environment is opened.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LmdbOptions {
    /// Address space of the map in bytes; not disk space. It doubles when full.
    pub map_bytes: usize,
    /// The store is full when this many bytes are in use. The map may be 32 MiB larger, for what makes
    /// room again.
    pub map_bytes_max: usize,
    /// Read transactions that may be open at the same time.
    pub readers_max: u32,
}

impl Default for LmdbOptions {
    fn default() -> Self {
        Self { map_bytes: 64 << 30, map_bytes_max: 8 << 40, readers_max: 1024 }
    }
}

impl LmdbOptions {
    /// A map so small that tests reach its limits: 1 MiB, up to 64 MiB.
    pub fn tiny() -> Self {
        Self { map_bytes: 1 << 20, map_bytes_max: 64 << 20, readers_max: 64 }
    }
}

/// Ordered tables in one LMDB environment.
#[derive(Debug, Clone)]
pub struct LmdbTable {
    inner: Arc<Inner>,
}

#[derive(Debug)]
struct Inner {
    /// The file of the data.
    path: PathBuf,
    /// Of the caller's tables.
    names: Vec<String>,
    options: LmdbOptions,
    map_bytes_max: usize,
    /// Held shared by every transaction, exclusively while the map is replaced. Growth only *tries*
    /// for it: a queued writer would block a reader that is already inside and starts another read.
    /// `None` once closed.
    opened: RwLock<Option<Opened>>,
    writing: Mutex<Writing>,
    /// Held for a whole defragmentation.
    defragmenting: Mutex<()>,
    is_short_of_space: AtomicBool,
    is_nearly_full: AtomicBool,
    has_files_beside: AtomicBool,
    is_suspect: AtomicBool,
    room_bytes: AtomicU64,
    cluster_version: AtomicU32,
}

/// Locked by whoever changes the file.
#[derive(Debug, Default)]
struct Writing {
    /// Bytes from the start of the file whose blocks are known to be reserved.
    reserved: u64,
    /// The new file, while one is written.
    rewrite: Option<Result<Rewrite, StorageError>>,
}

/// The rows that a transaction has changed.
type Changed = Vec<(TableId, Vec<u8>)>;

/// The open handles. Dropped in this order.
#[derive(Debug)]
struct Opened {
    env: Env<WithoutTls>,
    tables: Vec<Rows>,
    /// Bytes of a page, of which the environment decides at its creation.
    page_bytes: u64,
    file: File,
    /// The id of this process's last commit.
    committed: AtomicU64,
    /// The data directory stays locked as long as an environment in it is open.
    lock: Option<Arc<DirectoryLock>>,
}

/// An environment that stays open, on the same map, until this is dropped.
#[derive(Debug)]
struct Inside<'a>(RwLockReadGuard<'a, Option<Opened>>);

impl Deref for Inside<'_> {
    type Target = Opened;

    fn deref(&self) -> &Opened {
        self.0.as_ref().expect("it was open on entry")
    }
}

impl LmdbTable {
    /// Opens or creates the environment in `path`, an existing directory, with the given tables.
    ///
    /// # Errors
    /// [`StorageError::Io`] if it cannot be opened; [`StorageError::Full`] if there is no space.
    pub fn open(
        path: &Path,
        tables: &[&str],
        options: &LmdbOptions,
        lock: Option<Arc<DirectoryLock>>,
    ) -> Result<Self, StorageError> {
        let data = path.join("data.mdb");
        let data = std::path::absolute(&data).unwrap_or(data);
        let names = tables.iter().map(|name| (*name).to_owned()).collect();
        if !data.exists() {
            platform::overwrite_in_place(path);
        }
        let readers = platform::prepare_lock_file(&path.join("lock.mdb"));
        let mut open = EnvOpenOptions::new().read_txn_without_tls();
        open.map_size(options.map_bytes.next_multiple_of(MAP_STEP_BYTES));
        open.max_readers(options.readers_max);
        let tables = [tables, &[ADVANCE_TABLE]].concat();
        open.max_dbs(u32::try_from(tables.len()).expect("a handful of tables"));
        // SAFETY: the map is undefined if its file is changed from outside. The data directory is
        // locked exclusively by its owner, and no flag that weakens LMDB's own locking is set.
        let env = unsafe { open.open(path) };
        drop(readers);
        let env = env.map_err(|e| failed("opening the environment", e))?;
        let file = env.try_clone_inner_file().map_err(|e| failed("opening the environment", e))?;
        let page_bytes = env.unnamed_database_stat().page_size.into();
        check_length(&file, (env.info().last_page_number as u64 + 1) * page_bytes)
            .map_err(|e| failed_io("opening the environment", e))?;
        let tables = create_tables(&env, &tables)?;
        finish_commit(&file)?;
        defragment::remove_leftovers(path);
        let inner = Inner {
            path: data,
            names,
            options: options.clone(),
            map_bytes_max: options.map_bytes_max.next_multiple_of(MAP_STEP_BYTES),
            opened: RwLock::new(Some(Opened {
                env,
                tables,
                page_bytes,
                file,
                committed: AtomicU64::new(0),
                lock,
            })),
            writing: Mutex::default(),
            defragmenting: Mutex::default(),
            is_short_of_space: AtomicBool::new(false),
            is_nearly_full: AtomicBool::new(false),
            has_files_beside: AtomicBool::new(false),
            is_suspect: AtomicBool::new(false),
            room_bytes: AtomicU64::new(u64::MAX),
            cluster_version: AtomicU32::new(0),
        };
        Ok(Self { inner: Arc::new(inner) })
    }

    /// Raises [`TableStore::cluster_version`]. It never falls, although a new registry begins at version 1.
    pub fn set_cluster_version(&self, version: u32) {
        self.inner.cluster_version.fetch_max(version, Relaxed);
    }

    /// Checks the pages of the last commit, while reads and writes go on. It is one long read: meanwhile no freed page is
    /// used again, and the map cannot grow. So it is cancelled once the file has grown by 1 GiB, or by a quarter of its room. Blocks.
    ///
    /// # Errors
    /// [`StorageError::Io`] if the check was cancelled or could not be made.
    pub fn check_pages(
        &self,
        is_cancelled: &dyn Fn() -> bool,
    ) -> Result<Option<PageDamage>, StorageError> {
        self.inner.is_suspect.store(false, Relaxed);
        // With no commit in between, the transaction protects the pages that this meta page leads to.
        let writing = self.writing();
        let read = self.read_unchecked()?;
        let file = &read.inside.file;
        let meta = Meta::read(file);
        drop(writing);
        let names: Vec<&str> =
            self.inner.names.iter().map(String::as_str).chain([ADVANCE_TABLE]).collect();
        let walked = meta.and_then(|meta| {
            read.inside.check_root()?;
            check_length(file, read.inside.extent())?;
            let extent_max = read.inside.extent()
                + CHECK_GROWTH_BYTES_MAX.min(self.inner.room_bytes.load(Relaxed) / 4);
            pages::walk(file, &meta, &names, &|| {
                is_cancelled() || read.inside.extent() > extent_max
            })
        });
        pages::verdict(self.path(), walked).map_err(|e| failed_io("checking the pages", e))
    }

    /// Whether its file is too short, or there was another sign of damage since the last [check](Self::check_pages). May block.
    pub fn is_suspect(&self) -> bool {
        self.inner.is_suspect.load(Relaxed)
            || self.enter().is_ok_and(|inside| check_length(&inside.file, inside.extent()).is_err())
    }

    /// Notes a sign of damage.
    pub(crate) fn suspect(&self) {
        self.inner.is_suspect.store(true, Relaxed);
    }

    /// Closes the environment for every handle of it, once the transactions inside have ended: others
    /// may open it from now on. Calls that come later fail.
    pub fn close(&self) {
        let mut writing = self.writing();
        writing.rewrite = None;
        drop(self.inner.opened.write().unwrap_or_else(PoisonError::into_inner).take());
    }

    /// The size of the data file in bytes, with blocks reserved ahead. Also once it is closed.
    ///
    /// # Errors
    /// [`StorageError::Io`] if the file cannot be asked.
    pub fn file_bytes(&self) -> Result<u64, StorageError> {
        let data = fs::metadata(&self.inner.path);
        data.map(|data| data.len()).map_err(|e| failed_io("sizing the file", e))
    }

    /// The file of the data.
    pub fn path(&self) -> &Path {
        &self.inner.path
    }

    /// Whether its path leads to another file than the open one, or to none. May block.
    pub(crate) fn is_replaced(&self) -> bool {
        self.enter().is_ok_and(|inside| inside.is_replaced(self.path()))
    }

    /// Bytes of the map, as grown so far; 0 once it is closed.
    pub fn map_bytes(&self) -> usize {
        self.enter().map_or(0, |inside| inside.env.info().map_size)
    }

    /// Bytes of the pages that hold data, without free ones.
    ///
    /// # Errors
    /// [`StorageError::Io`] if the tables cannot be asked.
    pub fn used_bytes(&self) -> Result<u64, StorageError> {
        let inside = self.enter()?;
        let txn = inside.env.read_txn().map_err(|e| failed("starting a read", e))?;
        let mut pages = 0;
        for rows in &inside.tables {
            let stat = rows.stat(&txn).map_err(|e| failed("asking for a table's size", e))?;
            pages += stat.branch_pages + stat.leaf_pages + stat.overflow_pages;
        }
        Ok(pages as u64 * inside.page_bytes)
    }

    fn enter(&self) -> Result<Inside<'_>, StorageError> {
        let opened = self.inner.opened.read().unwrap_or_else(PoisonError::into_inner);
        match opened.is_some() {
            true => Ok(Inside(opened)),
            false => Err(failed_io("using a store that was closed", Errno::BADF.into())),
        }
    }

    fn read_unchecked(&self) -> Result<LmdbRead<'_>, StorageError> {
        let inside = self.enter()?;
        let env = inside.env.clone();
        let txn = env.static_read_txn().map_err(|e| failed("starting a read", e))?;
        Ok(LmdbRead { txn, inside, store: self })
    }

    fn writing(&self) -> MutexGuard<'_, Writing> {
        self.inner.writing.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Runs a transaction, and again if the map had to grow.
    fn write_growing(
        &self,
        body: &mut dyn FnMut(&mut dyn TableWrite) -> Result<(), StorageError>,
        mut changed: Option<&mut Changed>,
    ) -> Result<(), StorageError> {
        let mut has_advanced = false;
        loop {
            match self.try_write(body, changed.as_deref_mut()) {
                Ok(()) => return Ok(()),
                Err(WriteFailure::Other(error)) => return Err(error),
                Err(WriteFailure::MapFull) => match self.grow() {
                    Err(StorageError::Full { .. }) if !has_advanced && self.advance() => {
                        has_advanced = true;
                    }
                    grown => grown?,
                },
            }
        }
    }

    fn try_write(
        &self,
        body: &mut dyn FnMut(&mut dyn TableWrite) -> Result<(), StorageError>,
        changed: Option<&mut Changed>,
    ) -> Result<(), WriteFailure> {
        let inside = self.enter()?;
        inside.check_root().map_err(|e| failed_io("starting a write", e))?;
        let txn = inside.env.write_txn().map_err(|e| failed("starting a write", e))?;
        let mut write = LmdbWrite { txn, tables: &inside.tables, map_full: false, changed };
        if let Err(error) = body(&mut write) {
            return Err(if write.map_full { WriteFailure::MapFull } else { error.into() });
        }
        write.txn.commit().map_err(|error| match error {
            heed::Error::Mdb(MdbError::MapFull) => WriteFailure::MapFull,
            error if inside.is_full_disk(&error) => {
                StorageError::Full { what: "the disk, in a commit".into() }.into()
            }
            error => failed("committing", error).into(),
        })?;
        inside.committed.store(inside.env.info().last_txn_id as u64, SeqCst);
        Ok(finish_commit(&inside.file)?)
    }

    /// Commits a transaction of one small row. LMDB reuses pages only two transactions after they
    /// were freed, so that a write that fails, and is aborted, would fail in the same way for ever.
    fn advance(&self) -> bool {
        let Ok(tables) = self.enter().map(|inside| inside.tables.len()) else { return false };
        let id = TableId(tables - 1);
        self.try_write(&mut |write| write.put(id, b"advanced", &[]), None).is_ok()
    }

    /// Doubles the map up to its limit, once every transaction inside has left.
    fn grow(&self) -> Result<(), StorageError> {
        for _ in 0..GROW_ATTEMPTS {
            if let Ok(alone) = self.inner.opened.try_write()
                && let Some(opened) = &*alone
            {
                let bytes = opened.env.info().map_size;
                let max = self.inner.map_bytes_max + ROOM_BYTES;
                if bytes >= max {
                    return Err(StorageError::Full { what: format!("the map, {bytes} bytes") });
                }
                let bytes = bytes.saturating_mul(2).min(max);
                // SAFETY: no transaction may be active; each holds the lock shared, and we hold it
                // exclusively.
                let resized = unsafe { opened.env.resize(bytes) };
                return resized.map_err(|e| failed("growing the map", e));
            }
            #[expect(clippy::disallowed_methods, reason = "the writer's thread blocks by design")]
            std::thread::sleep(GROW_PAUSE);
        }
        Err(StorageError::Full { what: "the map, and a reader that stays keeps it so".into() })
    }
}

impl TableStore for LmdbTable {
    type Read<'a> = LmdbRead<'a>;

    fn read(&self) -> Result<LmdbRead<'_>, StorageError> {
        let read = self.read_unchecked()?;
        let checked = read.inside.check_root().inspect_err(|_| self.suspect());
        checked.map(|()| read).map_err(|e| failed_io("starting a read", e))
    }

    fn write(
        &self,
        size: WriteSize,
        body: &mut dyn FnMut(&mut dyn TableWrite) -> Result<(), StorageError>,
    ) -> Result<(), StorageError> {
        self.check_room(size)?;
        let mut writing = self.writing();
        let is_reserved = self.reserve(&mut writing.reserved, size)?;
        let mut changed = writing.rewrite.is_some().then(Changed::new);
        let written = self.write_growing(body, changed.as_mut());
        if !is_reserved {
            self.cut_to(writing.reserved);
        }
        if let (Ok(()), Some(changed)) = (&written, changed) {
            self.repeat_in_rewrite(&mut writing, changed);
        }
        if (size.operations >= NOTED_ROWS || size.bytes >= NOTED_BYTES)
            && let Ok(disk) = self.enter().map(|inside| inside.disk())
        {
            self.note_space(&disk);
        }
        written
    }

    fn cluster_version(&self) -> u32 {
        self.inner.cluster_version.load(Relaxed)
    }

    fn note_damage(&self) {
        self.suspect();
    }

    fn note_files_beside(&self) {
        self.inner.has_files_beside.store(true, Relaxed);
    }

    fn has_room_to_spare(&self, size: WriteSize) -> bool {
        self.enter().is_ok_and(|inside| {
            let disk = inside.disk();
            inside.extent_max_after(size) + disk.short <= disk.free + disk.own
        })
    }

    /// Pages are counted only where the file has once been as long as the limit.
    fn check_room(&self, size: WriteSize) -> Result<(), StorageError> {
        let limit = self.inner.map_bytes_max as u64;
        // Rows fill at least half of their pages.
        let rows = size.bytes + ROW_BYTES * size.operations;
        let (extent, page_bytes) = {
            let inside = self.enter()?;
            (inside.extent(), inside.page_bytes)
        };
        let needed = RESERVE_PAGES * page_bytes + 2 * rows;
        let has_room =
            size.makes_room || extent + needed <= limit || self.used_bytes()? + needed <= limit;
        match has_room {
            true => Ok(()),
            false => Err(StorageError::Full { what: format!("the map, {limit} bytes") }),
        }
    }
}

impl Opened {
    /// Bytes of the file up to the last page that was ever used.
    fn extent(&self) -> u64 {
        (self.env.info().last_page_number as u64 + 1) * self.page_bytes
    }

    /// A stale meta page takes LMDB back to an earlier commit, in which everything is sound.
    fn check_root(&self) -> io::Result<()> {
        let committed = self.committed.load(SeqCst);
        match self.env.info().last_txn_id as u64 >= committed {
            true => Ok(()),
            false => Err(io::Error::new(io::ErrorKind::InvalidData, "its last commit is gone")),
        }
    }

    fn is_replaced(&self, path: &Path) -> bool {
        match (path.metadata(), self.file.metadata()) {
            (Ok(there), Ok(own)) => (there.dev(), there.ino()) != (own.dev(), own.ino()),
            (there, _) => there.is_err_and(|error| error.kind() == io::ErrorKind::NotFound),
        }
    }

    /// Whether a commit failed for want of disk space, and left nothing. LMDB tells a write that ended
    /// half-way as an I/O error. After one that failed in its root it takes no other.
    fn is_full_disk(&self, error: &heed::Error) -> bool {
        let heed::Error::Io(error) = error else { return false };
        let is_full = match Errno::from_io_error(error) {
            Some(Errno::NOSPC | Errno::DQUOT) => true,
            Some(Errno::IO) => rustix::fs::fstatvfs(&self.file)
                .is_ok_and(|disk| disk.f_bavail * disk.f_frsize < *AHEAD_BYTES.start()),
            _ => false,
        };
        is_full && self.env.write_txn().is_ok()
    }
}

/// Why a transaction did not commit.
enum WriteFailure {
    /// Nothing was written: grow and try again.
    MapFull,
    Other(StorageError),
}

impl From<StorageError> for WriteFailure {
    fn from(error: StorageError) -> Self {
        Self::Other(error)
    }
}

/// A read transaction of LMDB.
pub struct LmdbRead<'a> {
    // Dropped in this order: the transaction ends before growth may start.
    txn: RoTxn<'static, WithoutTls>,
    inside: Inside<'a>,
    store: &'a LmdbTable,
}

impl TableRead for LmdbRead<'_> {
    fn get(&self, table: TableId, key: &[u8]) -> Result<Option<&[u8]>, StorageError> {
        let value = self.inside.tables[table.0].get(&self.txn, key);
        value.map_err(|e| failed("reading", e)).inspect_err(|_| self.store.suspect())
    }

    fn scan(
        &self,
        table: TableId,
        from: Bound<&[u8]>,
        to: Bound<&[u8]>,
        reverse: bool,
        visit: &mut dyn FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<(), StorageError> {
        scan_rows(self.inside.tables[table.0], &self.txn, (from, to), reverse, visit)
            .inspect_err(|_| self.store.suspect())
    }
}

struct LmdbWrite<'a> {
    txn: RwTxn<'a>,
    tables: &'a [Rows],
    map_full: bool,
    changed: Option<&'a mut Changed>,
}

impl LmdbWrite<'_> {
    fn note(&mut self, table: TableId, key: &[u8]) {
        if let Some(changed) = &mut self.changed {
            changed.push((table, key.to_vec()));
        }
    }

    fn checked(&mut self, result: heed::Result<()>) -> Result<(), StorageError> {
        result.map_err(|error| {
            self.map_full |= matches!(error, heed::Error::Mdb(MdbError::MapFull));
            match error {
                // Found before the commit: the transaction is aborted and leaves nothing.
                heed::Error::Mdb(MdbError::TxnFull) => {
                    StorageError::Full { what: "a single transaction".into() }
                }
                error => failed("writing", error),
            }
        })
    }
}

impl TableRead for LmdbWrite<'_> {
    fn get(&self, table: TableId, key: &[u8]) -> Result<Option<&[u8]>, StorageError> {
        self.tables[table.0].get(&self.txn, key).map_err(|e| failed("reading", e))
    }

    fn scan(
        &self,
        table: TableId,
        from: Bound<&[u8]>,
        to: Bound<&[u8]>,
        reverse: bool,
        visit: &mut dyn FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<(), StorageError> {
        scan_rows(self.tables[table.0], &self.txn, (from, to), reverse, visit)
    }
}

impl TableWrite for LmdbWrite<'_> {
    fn put(&mut self, table: TableId, key: &[u8], value: &[u8]) -> Result<(), StorageError> {
        self.note(table, key);
        let result = self.tables[table.0].put(&mut self.txn, key, value);
        self.checked(result)
    }

    fn append(&mut self, table: TableId, key: &[u8], value: &[u8]) -> Result<(), StorageError> {
        self.note(table, key);
        let rows = self.tables[table.0];
        let result = rows.put_with_flags(&mut self.txn, PutFlags::APPEND, key, value);
        self.checked(result)
    }

    fn put_parts(
        &mut self,
        table: TableId,
        key: &[u8],
        parts: &[&[u8]],
    ) -> Result<(), StorageError> {
        self.note(table, key);
        let rows = self.tables[table.0];
        let result = rows.put_reserved(&mut self.txn, key, bytes_of(parts), |to| fill(to, parts));
        self.checked(result)
    }

    fn append_parts(
        &mut self,
        table: TableId,
        key: &[u8],
        parts: &[&[u8]],
    ) -> Result<(), StorageError> {
        self.note(table, key);
        let (rows, txn, bytes) = (self.tables[table.0], &mut self.txn, bytes_of(parts));
        // For a key out of order, heed would decode a value that LMDB has not set.
        let result = rows.last(txn).map(|last| last.is_none_or(|(last, _)| last < key));
        let result = result.and_then(|is_greatest| match is_greatest {
            true => rows
                .get_or_put_reserved_with_flags(txn, PutFlags::APPEND, key, bytes, |to| {
                    fill(to, parts)
                })
                .map(drop),
            false => Err(MdbError::KeyExist.into()),
        });
        self.checked(result)
    }

    fn delete(&mut self, table: TableId, key: &[u8]) -> Result<(), StorageError> {
        self.note(table, key);
        let result = self.tables[table.0].delete(&mut self.txn, key).map(|_| ());
        self.checked(result)
    }
}

/// Checks the pages of the environment in `path`, which nobody writes.
pub(crate) fn check_closed(
    path: &Path,
    tables: &[&str],
) -> Result<Option<PageDamage>, StorageError> {
    let tables = [tables, &[ADVANCE_TABLE]].concat();
    pages::check_file(&path.join("data.mdb"), &tables)
        .map_err(|e| failed_io("checking the pages", e))
}

fn fill(space: &mut ReservedSpace<'_>, parts: &[&[u8]]) -> io::Result<()> {
    parts.iter().try_for_each(|part| space.write_all(part))
}

/// Makes the last commit durable, where LMDB does not. A failure is never `Full`: the transaction is visible already.
fn finish_commit(file: &File) -> Result<(), StorageError> {
    platform::finish_write(file).map_err(|errno| failed_io("syncing a commit", errno.into()))
}

fn create_tables(env: &Env<WithoutTls>, names: &[&str]) -> Result<Vec<Rows>, StorageError> {
    let mut tables = Vec::with_capacity(names.len());
    for name in names {
        let txn = env.write_txn().map_err(|e| failed("creating tables", e))?;
        let created = env.create_databases_and_commit(txn, |opener, txn| {
            opener.create_database::<Raw, Raw>(txn, Some(name)).map(CommitOrAbort::<_, ()>::Commit)
        });
        tables.push(created.map_err(|e| failed("creating tables", e))?.unwrap_commit());
    }
    Ok(tables)
}

/// Refuses a file that ends before its last page: to read beyond its end would kill the process.
fn check_length(file: &File, needed: u64) -> io::Result<()> {
    let length = file.metadata()?.len();
    // Where blocks cannot be reserved ahead, the last pages may be free ones that were never written.
    if length >= needed || !platform::can_allocate(file) {
        return Ok(());
    }
    let what = format!(
        "data.mdb was cut short, to {length} of {needed} bytes: bring it back whole, or start with an empty directory"
    );
    Err(io::Error::new(io::ErrorKind::InvalidData, what))
}

fn scan_rows(
    rows: Rows,
    txn: &RoTxn<'_, WithoutTls>,
    range: (Bound<&[u8]>, Bound<&[u8]>),
    reverse: bool,
    visit: &mut dyn FnMut(&[u8], &[u8]) -> bool,
) -> Result<(), StorageError> {
    if is_empty_range(range.0, range.1) {
        return Ok(());
    }
    let scan_failed = |e| failed("scanning", e);
    if reverse {
        for row in rows.rev_range(txn, &range).map_err(scan_failed)? {
            let (key, value) = row.map_err(scan_failed)?;
            if !visit(key, value) {
                break;
            }
        }
    } else {
        for row in rows.range(txn, &range).map_err(scan_failed)? {
            let (key, value) = row.map_err(scan_failed)?;
            if !visit(key, value) {
                break;
            }
        }
    }
    Ok(())
}

fn failed(doing: &'static str, source: heed::Error) -> StorageError {
    StorageError::Io { doing, source: Box::new(source) }
}

fn failed_io(doing: &'static str, source: io::Error) -> StorageError {
    StorageError::Io { doing, source: Box::new(source) }
}

#[cfg(test)]
mod tests;
