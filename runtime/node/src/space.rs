//! Space: whether the node's disk runs short, and how the state gives free space back.

use std::path::Path;
use std::thread::{Builder, JoinHandle};
use std::time::{Duration, Instant};

use polyraft_actors::messages::store_kind::StoreKind;
use polyraft_core::error::with_causes;
use polyraft_core::ports::StorageError;
use polyraft_storage::table::lmdb::LmdbTable;

/// Between two defragmentations that nobody has asked for. Space that is used again by then stays.
const AUTOMATIC_AFTER: Duration = Duration::from_secs(60);

/// The log needs less room than the state: it cannot use the state's free pages, and should not keep those from being used.
pub(crate) fn is_short(store: StoreKind, table: &LmdbTable) -> bool {
    match store {
        StoreKind::Log => table.is_nearly_full(),
        StoreKind::State => table.is_short_of_space(),
    }
}

/// The size of the file system that holds `path`, or would hold it.
pub(crate) fn disk_bytes(path: &Path) -> Option<u64> {
    let path = std::path::absolute(path).ok()?;
    let disk = path.ancestors().find_map(|folder| rustix::fs::statvfs(folder).ok())?;
    Some(disk.f_blocks.saturating_mul(disk.f_frsize)).filter(|bytes| *bytes > 0)
}

/// Blocks until the file is defragmented.
pub(crate) fn defragment(state: &LmdbTable) -> Result<(), StorageError> {
    let before = state.file_bytes()?;
    state.defragment()?;
    let bytes = state.file_bytes()?;
    if bytes < before {
        tracing::info!(before, bytes, "the state's file was defragmented");
    }
    Ok(())
}

/// Defragments the state when that is due.
#[derive(Default)]
pub(crate) struct Defragmenter {
    fragmented_since: Option<Instant>,
    /// Ends by itself when the store is closed.
    thread: Option<JoinHandle<()>>,
}

impl Defragmenter {
    /// May block for a moment.
    pub fn poll(&mut self, state: &LmdbTable) {
        let is_running = self.thread.as_ref().is_some_and(|thread| !thread.is_finished());
        let since = self.fragmented_since.unwrap_or_else(Instant::now);
        self.fragmented_since = (!is_running && state.is_fragmented()).then_some(since);
        if self.fragmented_since.take_if(|since| since.elapsed() >= AUTOMATIC_AFTER).is_some() {
            let state = state.clone();
            let work = move || {
                if let Err(error) = defragment(&state) {
                    tracing::warn!(
                        error = with_causes(&error),
                        "the state's file keeps its free space"
                    );
                }
            };
            self.thread = Builder::new().name("polyraft-defrag".to_owned()).spawn(work).ok();
        }
    }
}
