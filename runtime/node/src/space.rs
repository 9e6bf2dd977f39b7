//! Space: whether the node's disk runs short, and how the stores give free space back.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::{Builder, JoinHandle};
use std::time::{Duration, Instant};

use polyraft_actors::messages::store_kind::StoreKind;
use polyraft_core::error::with_causes;
use polyraft_core::ports::StorageError;
use polyraft_storage::table::lmdb::LmdbTable;

/// Between two defragmentations that nobody has asked for. Space that is used again by then stays.
const AUTOMATIC_AFTER: Duration = Duration::from_secs(60);
/// That time doubles after each failure in a row, this often at most.
const DOUBLINGS_MAX: u32 = 6;
/// Under load, the log's file needs about three times the journal's limit. Only entries for absent members make it this large.
const LOG_FILE_JOURNALS: u64 = 4;

/// The kinds of topics that leave a margin of the disk free.
pub(crate) type MarginKinds = Arc<Mutex<BTreeSet<String>>>;

/// Free bytes below which a disk of this size takes no bulk data: 5 %, but from 256 MiB to 4 GiB, and a quarter at most.
pub(crate) fn margin(disk_bytes: u64) -> u64 {
    (disk_bytes / 20).clamp(256 << 20, 4 << 30).min(disk_bytes / 4)
}

/// The size of a disk for the balancer, which relieves it at 85 %. On a small one the margin would begin before that.
pub(crate) fn balanced_bytes(disk_bytes: u64, kinds: &MarginKinds) -> u64 {
    match kinds.lock().unwrap_or_else(PoisonError::into_inner).is_empty() {
        true => disk_bytes,
        false => disk_bytes.min((disk_bytes - margin(disk_bytes)) / 9 * 10),
    }
}

/// The log needs less room than the state: it cannot use the state's free pages, and should not keep those from being used.
pub(crate) fn is_short(store: StoreKind, table: &LmdbTable) -> bool {
    match store {
        StoreKind::Log => table.is_nearly_full(),
        StoreKind::State => table.is_short_of_space(),
    }
}

/// The size of the file system that holds `path`, or would hold it.
pub(crate) fn disk_bytes(path: &Path) -> Option<u64> {
    disk_and_free_bytes(path).map(|(bytes, _)| bytes)
}

/// The same, and how much of it any user may still fill.
pub(crate) fn disk_and_free_bytes(path: &Path) -> Option<(u64, u64)> {
    let path = std::path::absolute(path).ok()?;
    let disk = path.ancestors().find_map(|folder| rustix::fs::statvfs(folder).ok())?;
    let [bytes, free] = [disk.f_blocks, disk.f_bavail].map(|it| it.saturating_mul(disk.f_frsize));
    (bytes > 0).then_some((bytes, free))
}

/// Blocks until the file is defragmented, or `bytes_max` of rows were copied.
pub(crate) fn defragment(
    store: StoreKind,
    table: &LmdbTable,
    bytes_max: u64,
) -> Result<(), StorageError> {
    let before = table.file_bytes()?;
    match store {
        StoreKind::Log => table.defragment_if_sound(bytes_max)?,
        StoreKind::State => table.defragment_within(bytes_max)?,
    }
    let bytes = table.file_bytes()?;
    if bytes < before {
        tracing::info!(file = %table.path().display(), before, bytes, "a store's file was defragmented");
    }
    Ok(())
}

/// Whether the log should give its free pages back. It keeps those that a load would soon need again, unless the disk is short.
pub(crate) fn is_log_oversized(log: &LmdbTable, journal_bytes_max: u64, is_short: bool) -> bool {
    let usual = journal_bytes_max.saturating_mul(LOG_FILE_JOURNALS);
    (is_short || log.file_bytes().is_ok_and(|bytes| bytes > usual)) && log.is_fragmented()
}

/// Defragments one store when that is due.
#[derive(Default)]
pub(crate) struct Defragmenter {
    fragmented_since: Option<Instant>,
    /// Ends by itself when the store is closed, and tells whether it has succeeded.
    thread: Option<JoinHandle<bool>>,
    failures: u32,
}

impl Defragmenter {
    /// May block for a moment.
    pub fn poll(
        &mut self,
        store: StoreKind,
        table: &LmdbTable,
        is_fragmented: impl FnOnce() -> bool,
    ) {
        if let Some(ended) = self.thread.take_if(|thread| thread.is_finished()) {
            self.failures = if ended.join().unwrap_or(false) { 0 } else { self.failures + 1 };
        }
        let since = self.fragmented_since.unwrap_or_else(Instant::now);
        self.fragmented_since = (self.thread.is_none() && is_fragmented()).then_some(since);
        let pause = AUTOMATIC_AFTER * (1 << self.failures.min(DOUBLINGS_MAX));
        if self.fragmented_since.take_if(|since| since.elapsed() >= pause).is_some() {
            let table = table.clone();
            let work = move || {
                // Half of the file is free. A copy that takes all of its size does not catch up with the writes.
                let done = table.file_bytes().and_then(|bytes| defragment(store, &table, bytes));
                if let Err(error) = &done {
                    let (file, error) = (table.path().display(), with_causes(error));
                    tracing::warn!(%file, error, "a store's file keeps its free space");
                }
                done.is_ok()
            };
            self.thread = Builder::new().name("polyraft-defrag".to_owned()).spawn(work).ok();
        }
    }
}
