//! The files of one backup: written durably, and read with every checksum. All of it blocks.

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use polyraft_core::cluster::registry::{Registry, codec};
use polyraft_core::maintenance::PART_BYTES_MAX;
use polyraft_core::maintenance::frames::Decoder;

use super::{Backup, BackupError, SavedGroup};

pub(super) const REGISTRY_FILE: &str = "registry";
/// Between two syncs of a file. A large one would delay the syncs of a log on the same disk.
const SYNC_BYTES: u64 = 2 << 20;

pub(super) fn failed(path: &Path) -> impl Fn(io::Error) -> BackupError + '_ {
    |source| BackupError::Io { path: path.into(), source }
}

pub(super) fn path_of(dir: &Path, group: u64) -> PathBuf {
    dir.join(format!("{group}.chunks"))
}

/// Runs `job` where blocking is allowed.
pub(super) async fn blocking<T: Send + 'static>(
    job: impl FnOnce() -> Result<T, BackupError> + Send + 'static,
) -> Result<T, BackupError> {
    let ended = |error: tokio::task::JoinError| BackupError::Options(error.to_string());
    tokio::task::spawn_blocking(job).await.map_err(ended)?
}

/// A new file that only its owner may read. An old one is unlinked, never overwritten: it may be another backup's, too.
pub(super) fn create(path: &Path) -> Result<File, BackupError> {
    let _ = fs::remove_file(path);
    File::options().write(true).create_new(true).mode(0o600).open(path).map_err(failed(path))
}

/// Writes a file durably. Returns its length and its checksum.
pub(super) fn write(
    path: &Path,
    parts: impl Iterator<Item = Bytes>,
) -> Result<(u64, u32), BackupError> {
    let (mut file, mut bytes, mut synced, mut crc) = (create(path)?, 0, 0, 0);
    for part in parts {
        file.write_all(&part).map_err(failed(path))?;
        (bytes, crc) = (bytes + part.len() as u64, crc32c::crc32c_append(crc, &part));
        if bytes >= synced + SYNC_BYTES {
            file.sync_data().map_err(failed(path))?;
            synced = bytes;
        }
    }
    file.sync_all().map_err(failed(path)).map(|()| (bytes, crc))
}

fn damaged(path: &Path, what: impl Into<String>) -> BackupError {
    BackupError::Damaged { path: path.into(), what: what.into() }
}

fn open(path: &Path) -> Result<File, BackupError> {
    File::open(path).map_err(|error| match error.kind() {
        io::ErrorKind::NotFound => damaged(path, "it is missing"),
        _ => failed(path)(error),
    })
}

/// Hands a group's file to `visit` in parts, until that returns false. The last part follows only a checksum that matches.
pub(super) fn read(
    dir: &Path,
    group: &SavedGroup,
    mut visit: impl FnMut(Bytes) -> Result<bool, BackupError>,
) -> Result<(), BackupError> {
    let (path, title) = (path_of(dir, group.group), &group.title);
    let mut file = open(&path)?;
    let bytes = file.metadata().map_err(failed(&path))?.len();
    if bytes != group.bytes {
        return Err(damaged(
            &path,
            format!("it has {bytes} bytes of {title:?}, not {}", group.bytes),
        ));
    }
    let (mut left, mut crc) = (bytes, 0);
    while left > 0 {
        let mut part = vec![0; left.min(PART_BYTES_MAX as u64) as usize];
        file.read_exact(&mut part).map_err(failed(&path))?;
        (left, crc) = (left - part.len() as u64, crc32c::crc32c_append(crc, &part));
        if left == 0 && crc != group.crc32c {
            return Err(damaged(
                &path,
                format!("the data of {title:?} does not match its checksum"),
            ));
        }
        if !visit(part.into())? {
            break;
        }
    }
    Ok(())
}

/// Checks a group's file, and each of its chunks.
pub(super) fn check(dir: &Path, group: &SavedGroup) -> Result<(), BackupError> {
    let (mut decoder, mut cut, path) = (Decoder::default(), None, path_of(dir, group.group));
    let broken = |error| damaged(&path, format!("a chunk of {:?}: {error}", group.title));
    read(dir, group, |part| {
        decoder.push(&part);
        while let Some(chunk) = decoder.take().map_err(broken)? {
            cut = chunk.cut.map(|cut| (cut.applied.get(), cut.term.get()));
        }
        Ok(true)
    })?;
    match decoder.is_empty() && cut == Some((group.index, group.term)) {
        true => Ok(()),
        false => Err(damaged(&path, format!("it does not end with entry {}", group.index))),
    }
}

/// The registry of a backup; an empty one if its cluster had none.
pub(super) fn read_registry(backup: &Backup) -> Result<Registry, BackupError> {
    let (path, mut bytes) = (backup.dir.join(REGISTRY_FILE), Vec::new());
    open(&path)?.read_to_end(&mut bytes).map_err(failed(&path))?;
    if crc32c::crc32c(&bytes) != backup.manifest.registry_crc32c {
        return Err(damaged(&path, "it does not match its checksum"));
    }
    if bytes.is_empty() {
        return Ok(Registry::default());
    }
    codec::decode_registry(&bytes).map_err(|error| damaged(&path, error.to_string()))
}
