//! Read-only tables: a stopped node's environment, of which no byte changes.
//!
//! Every write is refused as [`StorageError::Full`], which tells the stores above that nothing was written and that they
//! can still be read.

use std::ops::Bound;
use std::path::Path;
use std::sync::Arc;

use heed::{CommitOrAbort, Env, EnvFlags, EnvOpenOptions, RoTxn, WithoutTls};
use polyraft_core::ports::StorageError;

use super::{MAP_STEP_BYTES, Raw, Rows, failed, scan_rows};
use crate::table::{TableId, TableRead, TableStore, TableWrite, WriteSize};

/// Ordered tables in an environment that nobody writes.
#[derive(Debug, Clone)]
pub(crate) struct ReadOnlyTable {
    env: Env<WithoutTls>,
    /// `None` for a table that the version which wrote the file did not have.
    tables: Arc<[Option<Rows>]>,
}

/// The error of every write.
pub(crate) fn refusal() -> StorageError {
    StorageError::Full { what: "a store that is open for reading only".into() }
}

impl ReadOnlyTable {
    /// Opens the environment in `path`. The caller keeps writers out, and has checked the length of the file.
    pub fn open(path: &Path, names: &[&str]) -> Result<Self, StorageError> {
        let opening = |error| failed("opening the environment", error);
        let mut options = EnvOpenOptions::new().read_txn_without_tls();
        // LMDB raises it to what is in use. Otherwise it would take the writer's, which a small machine may refuse.
        options.map_size(MAP_STEP_BYTES).max_dbs(names.len() as u32);
        // SAFETY: without LMDB's lock, and for any map, the file must not change. The caller holds the directory's lock.
        let env = unsafe { options.flags(EnvFlags::READ_ONLY | EnvFlags::NO_LOCK).open(path) };
        let env = env.map_err(opening)?;
        let table = |name: &&str| {
            let opened = env.open_databases_and_commit(env.read_txn()?, |opener, txn| {
                opener
                    .open_database::<Raw, Raw>(txn, Some(name))
                    .map(CommitOrAbort::<_, ()>::Commit)
            });
            opened.map(CommitOrAbort::unwrap_commit)
        };
        let tables = names.iter().map(table).collect::<heed::Result<_>>().map_err(opening)?;
        Ok(Self { env, tables })
    }
}

impl TableStore for ReadOnlyTable {
    type Read<'a> = Reading<'a>;

    fn read(&self) -> Result<Reading<'_>, StorageError> {
        let txn = self.env.read_txn().map_err(|e| failed("starting a read", e))?;
        Ok(Reading { txn, tables: &self.tables })
    }

    fn write(
        &self,
        _: WriteSize,
        _: &mut dyn FnMut(&mut dyn TableWrite) -> Result<(), StorageError>,
    ) -> Result<(), StorageError> {
        Err(refusal())
    }

    fn check_room(&self, _: WriteSize) -> Result<(), StorageError> {
        Err(refusal())
    }
}

/// A read transaction.
pub(crate) struct Reading<'a> {
    txn: RoTxn<'a, WithoutTls>,
    tables: &'a [Option<Rows>],
}

impl TableRead for Reading<'_> {
    fn get(&self, table: TableId, key: &[u8]) -> Result<Option<&[u8]>, StorageError> {
        let Some(rows) = self.tables[table.0] else { return Ok(None) };
        rows.get(&self.txn, key).map_err(|e| failed("reading", e))
    }

    fn scan(
        &self,
        table: TableId,
        from: Bound<&[u8]>,
        to: Bound<&[u8]>,
        reverse: bool,
        visit: &mut dyn FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<(), StorageError> {
        let Some(rows) = self.tables[table.0] else { return Ok(()) };
        scan_rows(rows, &self.txn, (from, to), reverse, visit)
    }
}
