//! The inner port under state files: folders of files that are written at an offset, durably.
//!
//! ```text
//! TableStateStore ──┬─ DiskFiles    (production)
//!                   └─ MemoryFiles  (tests, simulation)
//! ```
//!
//! Not here: what the bytes mean, and which of them count (`files`).

mod disk;
mod memory;

pub(crate) use disk::unless_absent;

use std::collections::BTreeMap;
use std::ops::Range;
use std::{fmt, io};

use bytes::Bytes;
use polyraft_core::ids::GroupId;
use polyraft_core::ports::files::OpenFile;

pub use self::disk::DiskFiles;
pub use self::memory::MemoryFiles;

/// The files of one state. A group has two: its own, and the snapshot that it receives or the state that one has replaced.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Folder {
    /// The group.
    pub group: GroupId,
    /// Whether the state's rows are in the second table.
    pub is_second: bool,
}

/// Bytes for one file.
#[derive(Debug, Clone)]
pub struct FileWrite {
    /// Where it is.
    pub folder: Folder,
    /// Its id.
    pub file: u64,
    /// Where the first piece goes. At 0 a new file takes the place of any earlier one.
    pub offset: u64,
    /// One after the other.
    pub pieces: Vec<Bytes>,
}

impl FileWrite {
    /// The offset after its last byte.
    pub fn end(&self) -> u64 {
        self.offset + self.pieces.iter().map(|piece| piece.len() as u64).sum::<u64>()
    }
}

/// A disk with folders of files. Every call may block, and returns the system's error.
#[allow(clippy::missing_errors_doc)]
pub trait FileStore: fmt::Debug + Send + Sync {
    /// Makes all `writes` durable, with the names of new files. After an error any part of them may be written.
    /// A file that is missing, or ends before its write's offset, is an error.
    fn write(&self, writes: &[FileWrite]) -> io::Result<()>;
    /// Lets the page cache drop a file to which `appended` was just written. It is only advice.
    fn evict(&self, _folder: Folder, _file: u64, _appended: Range<u64>) {}
    /// Replaces bytes of a file, durably and under all of its names. A short or missing file gets zeros before them.
    /// Without it, no block is repaired.
    fn overwrite(
        &self,
        _folder: Folder,
        _file: u64,
        _offset: u64,
        _bytes: &[u8],
    ) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }
    /// All bytes of `range`.
    fn read(&self, folder: Folder, file: u64, range: Range<u64>) -> io::Result<Vec<u8>>;
    /// Opens a file, so that it stays readable after its removal. A store may refuse that.
    fn keep_open(&self, _folder: Folder, _file: u64) -> io::Result<Box<dyn OpenFile>> {
        Err(io::ErrorKind::Unsupported.into())
    }
    /// The length of a file; 0 if it is missing.
    fn length(&self, folder: Folder, file: u64) -> io::Result<u64> {
        Ok(self.list(folder)?.get(&file).copied().unwrap_or(0))
    }

    /// Where the first range of a file begins that was never written, or else its length. `None` if the store cannot tell.
    fn first_hole(&self, _folder: Folder, _file: u64) -> Option<u64> {
        None
    }
    /// The folders that exist.
    fn folders(&self) -> io::Result<Vec<Folder>>;
    /// The files of a folder with their lengths; none if it does not exist.
    fn list(&self, folder: Folder) -> io::Result<BTreeMap<u64, u64>>;
    /// Gives files of `from` a second name in `to`, durably, in the place of what is there. Both names may show later writes.
    fn link(&self, from: Folder, to: Folder, files: &[u64]) -> io::Result<()>;
    /// Durably takes a file out of its folder, and keeps it for an operator. Returns where.
    fn set_aside(&self, _folder: Folder, _file: u64) -> io::Result<String> {
        Err(io::ErrorKind::Unsupported.into())
    }
    /// Bytes of the file that an operator has accepted as this one of `group`, with zeros for those that it lacks. `None` if there
    /// is no such file.
    fn read_accepted(
        &self,
        _group: GroupId,
        _file: u64,
        _range: Range<u64>,
    ) -> io::Result<Option<Vec<u8>>> {
        Ok(None)
    }
    /// Whether a file of this group and id is still [set aside](Self::set_aside).
    fn has_aside(&self, _group: GroupId, _file: u64) -> io::Result<bool> {
        Ok(false)
    }
    /// Durably gives the accepted file a name that tells its outcome, so that it counts once. Returns that.
    fn end_acceptance(&self, _group: GroupId, _file: u64, _is_taken: bool) -> io::Result<String> {
        Err(io::ErrorKind::Unsupported.into())
    }
    /// Shortens a file. A crash may undo it.
    fn truncate(&self, folder: Folder, file: u64, bytes: u64) -> io::Result<()>;
    /// Deletes files, and their folder with the last one. An absent file is fine. A crash may undo it.
    fn remove(&self, folder: Folder, files: &[u64]) -> io::Result<()>;
    /// Bytes of all files, each counted once. Never blocks.
    fn bytes(&self) -> u64;
}
