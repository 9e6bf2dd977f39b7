//! Space: whether the node's disk runs short, and how the state gives free space back.

use std::path::Path;
use std::thread::{Builder, JoinHandle};
use std::time::{Duration, Instant};

use polyraft_actors::node::store_kind::StoreKind;
use polyraft_core::error::with_causes;
use polyraft_core::ids::LogIndex;
use polyraft_core::ports::StorageError;
use polyraft_storage::table::lmdb::LmdbTable;

use crate::group_handle::GroupHandle;
use crate::node::Node;

/// Between two defragmentations that nobody has asked for. Space that is used again by then stays.
const AUTOMATIC_AFTER: Duration = Duration::from_secs(60);

impl GroupHandle {
    /// The last entry whose effect is in this node's state file; the log has the later ones. `None` without a running replica
    /// here. Never waits.
    pub fn durable(&self) -> Option<LogIndex> {
        Some(self.cell()?.addrs()?.desk.durable())
    }

    /// Whether this node is writing the group's state to its file. Background work should pause meanwhile: once 8 MiB more
    /// are written, all commands of the group wait for that. Never waits.
    pub fn is_flushing(&self) -> bool {
        self.cell().and_then(|cell| cell.addrs()).is_some_and(|addrs| addrs.desk.is_flushing())
    }
}

impl Node {
    /// Whether the state has less than 64 MiB of room, on its disk or in its map, or the log less than a quarter of that. On a
    /// small disk the figure is a quarter of the disk, and in a small map a sixteenth. The node works on. A service should now
    /// refuse what adds data: once a store is full, the deletions that would make room wait too. At most a second old; never
    /// waits.
    ///
    /// # Examples
    /// ```
    /// # async fn run(node: polyraft::Node, group: polyraft::GroupHandle) -> Result<(), Box<dyn std::error::Error>> {
    /// if node.is_short_of_space() {
    ///     return Err(format!("only deletions are accepted: {} bytes left", node.room_bytes()).into());
    /// }
    /// group.propose("add apple").await?;
    /// # Ok(()) }
    /// ```
    pub fn is_short_of_space(&self) -> bool {
        let [log, state] = self.tables();
        is_short(StoreKind::Log, log) || is_short(StoreKind::State, state)
    }

    /// Bytes by which the state of all groups can still grow: free pages in its file, and what its disk and its map have left.
    /// What was applied within the last seconds may not be counted yet: see [`GroupHandle::durable`]. Never waits.
    pub fn room_bytes(&self) -> u64 {
        self.tables()[1].room_bytes()
    }

    /// Returns the free space in the state's file to the file system, while all groups go on. It copies the state of all
    /// of them, and needs room for that. Less than 16 MiB, or an eighth of what is in use, is left where it is. What was
    /// applied within the last seconds may not be in the file yet: see [`GroupHandle::durable`].
    ///
    /// A node does this by itself when more than half of the file, and more than 256 MiB, has been free for a minute.
    ///
    /// # Errors
    /// [`StorageError::Full`] if there is no room for the copy; [`StorageError::Io`] if it fails, or the node stops.
    /// Nothing is lost.
    ///
    /// # Cancellation
    /// Dropping the future is safe; the work goes on.
    ///
    /// # Examples
    /// ```
    /// # use polyraft::StorageError;
    /// # async fn run(node: polyraft::Node) -> Result<(), Box<dyn std::error::Error>> {
    /// match node.defragment().await {
    ///     Ok(()) => println!("{} bytes on disk", node.storage_bytes()),
    ///     Err(StorageError::Full { .. }) => println!("no room for the copy; free some disk space first"),
    ///     Err(error) => return Err(error.into()),
    /// }
    /// # Ok(()) }
    /// ```
    pub async fn defragment(&self) -> Result<(), StorageError> {
        let [_, state] = self.tables().clone();
        let done = tokio::task::spawn_blocking(move || defragment(&state)).await;
        done.unwrap_or_else(|error| {
            Err(StorageError::Io { doing: "defragmenting", source: error.into() })
        })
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
    let path = std::path::absolute(path).ok()?;
    let disk = path.ancestors().find_map(|folder| rustix::fs::statvfs(folder).ok())?;
    Some(disk.f_blocks.saturating_mul(disk.f_frsize)).filter(|bytes| *bytes > 0)
}

fn defragment(state: &LmdbTable) -> Result<(), StorageError> {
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
    pub fn look(&mut self, state: &LmdbTable) {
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
