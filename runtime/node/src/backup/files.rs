//! The calls to the file system that all parts of a backup share. All of it blocks.

use std::cell::Cell;
use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use polyraft_core::cluster::registry::{Registry, codec};
use polyraft_core::crc;

use super::{Backup, BackupError};

pub(super) const REGISTRY_FILE: &str = "registry";
/// Between two syncs of a file. A large one would delay the syncs of a log on the same disk.
pub(super) const SYNC_BYTES: u64 = 2 << 20;

pub(super) fn failed(path: &Path) -> impl Fn(io::Error) -> BackupError + '_ {
    |source| BackupError::Io { path: path.into(), source }
}

thread_local! {
    /// Set by the simulator, whose runs must repeat.
    pub(super) static BLOCKS_IN_PLACE: Cell<bool> = const { Cell::new(false) };
}

/// Runs `job` where blocking is allowed.
pub(super) async fn blocking<T: Send + 'static>(
    job: impl FnOnce() -> Result<T, BackupError> + Send + 'static,
) -> Result<T, BackupError> {
    if BLOCKS_IN_PLACE.get() {
        return job();
    }
    let ended = |error: tokio::task::JoinError| BackupError::Options(error.to_string());
    tokio::task::spawn_blocking(job).await.map_err(ended)?
}

/// A new file that only its owner may read. An old one is unlinked, never overwritten: it may be another backup's, too.
pub(super) fn create(path: &Path) -> Result<File, BackupError> {
    let _ = fs::remove_file(path);
    File::options().write(true).create_new(true).mode(0o600).open(path).map_err(failed(path))
}

/// Writes a file durably.
pub(super) fn write(path: &Path, bytes: &[u8]) -> Result<(), BackupError> {
    create(path)?.write_all(bytes).map_err(failed(path))?;
    sync(path)
}

/// Makes a file or a folder durable.
pub(super) fn sync(path: &Path) -> Result<(), BackupError> {
    File::open(path).and_then(|file| file.sync_all()).map_err(failed(path))
}

/// Takes over a file of an earlier backup: as a link, or else as a copy.
pub(super) fn link(from: &Path, to: &Path) -> Result<(), BackupError> {
    if from == to {
        return Ok(());
    }
    let _ = fs::remove_file(to);
    let copy = |_| fs::copy(from, to).and_then(|_| File::open(to)?.sync_all());
    fs::hard_link(from, to).or_else(copy).map_err(failed(to))
}

pub(super) fn damaged(path: &Path, what: impl Into<String>) -> BackupError {
    BackupError::Damaged { path: path.into(), what: what.into() }
}

pub(super) fn open(path: &Path) -> Result<File, BackupError> {
    File::open(path).map_err(|error| match error.kind() {
        io::ErrorKind::NotFound => damaged(path, "it is missing"),
        _ => failed(path)(error),
    })
}

/// The registry of a backup; an empty one if its cluster had none.
pub(super) fn read_registry(backup: &Backup) -> Result<Registry, BackupError> {
    let (path, mut bytes) = (backup.dir.join(REGISTRY_FILE), Vec::new());
    open(&path)?.read_to_end(&mut bytes).map_err(failed(&path))?;
    if crc::of(&bytes) != backup.manifest.registry_crc32c {
        return Err(damaged(&path, "it does not match its checksum"));
    }
    if bytes.is_empty() {
        return Ok(Registry::default());
    }
    codec::decode_registry(&bytes).map_err(|error| damaged(&path, error.to_string()))
}
