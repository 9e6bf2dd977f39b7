//! Small file: text with a checksum that is replaced as a whole, and kept twice from cluster version 12 on.
//!
//! ```text
//! write:  DIR/NAME, then DIR/copies/NAME        read:  DIR/NAME, unless it is damaged or older than its copy
//! ```
//!
//! Promise: a write returns once both are durable. After a crash between the two, the next start [mends](mend) the copy
//! before anything depends on the file.
//! Not here: copies of `peers/ID`. An operator may delete those, and `cluster` has their essence.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::path::{Path, PathBuf};

use polyraft_core::crc;
use polyraft_core::failpoint::{self, Step};
use rustix::fs::FlockOperation;

use crate::directory_lock::DirectoryLock;

/// The folder of the copies. They are kept if it exists.
pub(super) const COPIES: &str = "copies";
/// The files that have a copy.
const FILES: [&str; 6] = ["identity", "cluster", "fenced", "founding", "peers/given-up", "starts"];

/// Begins the line that numbers a file's writes. Of a file and its copy, the one with the lower number is stale.
pub(super) const WRITE: &str = "write";

/// The file's bytes; those of its copy if only that is whole, or if it is newer.
pub(super) fn read(dir: &Path, name: &str) -> io::Result<Vec<u8>> {
    let path = dir.join(name);
    let first = fs::read(&path);
    let is_lost = match &first {
        Ok(bytes) => !is_whole(bytes),
        Err(error) => error.kind() != ErrorKind::PermissionDenied,
    };
    let is_stale =
        |copy: &[u8]| first.as_ref().is_ok_and(|it| recency(name, it) < recency(name, copy));
    if let Ok(copy) = fs::read(copy_of(dir, name))
        && is_whole(&copy)
        && (is_lost || is_stale(&copy))
    {
        tracing::warn!(file = %path.display(), "a file is damaged or missing; its copy is used");
        return Ok(copy);
    }
    first
}

/// The line that numbers the next write of a file.
pub(super) fn next_write(dir: &Path, name: &str) -> String {
    format!("{WRITE} {}\n", read(dir, name).map_or(0, |bytes| recency(name, &bytes)) + 1)
}

/// Grows with each write of a file; 0 if the file does not tell.
fn recency(name: &str, bytes: &[u8]) -> u64 {
    // Lines are only ever added to this one.
    if name == "peers/given-up" {
        return bytes.len() as u64;
    }
    let text = String::from_utf8_lossy(bytes);
    text.lines().find_map(|line| line.strip_prefix(WRITE)?.trim().parse().ok()).unwrap_or(0)
}

/// Replaces the file `name` so that a crash leaves the old or the new one, durably the new one once
/// this returns.
pub(crate) fn replace_file(dir: &Path, name: &str, bytes: &[u8]) -> io::Result<()> {
    let _alone = lock(dir)?;
    write(&dir.join(name), bytes)?;
    if FILES.contains(&name) && has_copies(dir) {
        write(&copy_of(dir, name), bytes)?;
    }
    Ok(())
}

/// Removes the file and its copy. A crash may bring them back.
pub(super) fn remove(dir: &Path, name: &str) -> io::Result<()> {
    let _alone = lock(dir)?;
    [copy_of(dir, name), dir.join(name)].iter().try_for_each(|path| match fs::remove_file(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        removed => removed,
    })
}

/// Whether the directory keeps copies.
pub(super) fn has_copies(dir: &Path) -> bool {
    dir.join(COPIES).is_dir()
}

/// From now on the directory has copies.
pub(super) fn keep_copies(dir: &Path) -> io::Result<()> {
    if !has_copies(dir) {
        fs::create_dir_all(dir.join(COPIES))?;
        File::open(dir)?.sync_all()?;
    }
    mend(dir)
}

/// Makes each file and its copy the same, if one of them is whole. Otherwise the file's reader reports it.
pub(super) fn mend(dir: &Path) -> io::Result<()> {
    if !has_copies(dir) {
        return Ok(());
    }
    let _alone = lock(dir)?;
    for name in FILES {
        let Some(bytes) = read(dir, name).ok().filter(|bytes| is_whole(bytes)) else { continue };
        for path in [dir.join(name), copy_of(dir, name)] {
            if fs::read(&path).ok().as_ref() != Some(&bytes) {
                fs::create_dir_all(path.parent().unwrap_or(dir))?;
                write(&path, &bytes)?;
            }
        }
    }
    Ok(())
}

/// `text` with a last line that holds its checksum.
pub(crate) fn with_sum(text: String) -> String {
    let sum = crc::of(text.as_bytes());
    text + &format!("crc32c {sum:08x}\n")
}

/// The text that [`with_sum`] was given; `None` if anything of it has changed.
pub(crate) fn without_sum(text: &str) -> Option<&str> {
    let (body, sum) = text.rsplit_once("crc32c ")?;
    (sum == format!("{:08x}\n", crc::of(body.as_bytes()))).then_some(body)
}

fn is_whole(bytes: &[u8]) -> bool {
    std::str::from_utf8(bytes).ok().and_then(without_sum).is_some()
}

fn copy_of(dir: &Path, name: &str) -> PathBuf {
    dir.join(COPIES).join(name.replace('/', "-"))
}

/// Keeps [`mend`] from putting back what another thread has just replaced.
fn lock(dir: &Path) -> io::Result<DirectoryLock> {
    Ok(DirectoryLock::take(File::open(dir)?, FlockOperation::LockExclusive)?)
}

fn write(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let staged = path.with_extension("new");
    let mut file = File::create(&staged)?;
    file.write_all(bytes)?;
    file.sync_all()?;
    failpoint::hit(Step::FileRename)?;
    fs::rename(&staged, path)?;
    File::open(path.parent().unwrap_or(path))?.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn either_of_the_two_brings_the_other_back_until_the_file_is_removed() {
        let root = tempfile::tempdir().unwrap();
        let dir = root.path();
        fs::create_dir(dir.join("peers")).unwrap();
        let [old, new] = ["old\n", "new\n"].map(|text| with_sum(text.into()).into_bytes());
        keep_copies(dir).unwrap();
        for name in FILES {
            replace_file(dir, name, &old).unwrap();
            assert_eq!(fs::read(copy_of(dir, name)).unwrap(), old);
            // A crash between the two writes, and a start.
            write(&dir.join(name), &new).and_then(|()| mend(dir)).unwrap();
            for path in [dir.join(name), copy_of(dir, name)] {
                fs::write(&path, "garbage").unwrap();
                assert_eq!(read(dir, name).unwrap(), new);
                fs::remove_file(&path).and_then(|()| mend(dir)).unwrap();
                assert_eq!(fs::read(&path).unwrap(), new);
            }
            remove(dir, name).and_then(|()| mend(dir)).unwrap();
            assert!(read(dir, name).is_err());
        }
    }

    #[test]
    fn a_stale_list_of_given_up_directories_yields_to_its_copy() {
        let (root, name) = (tempfile::tempdir().unwrap(), "peers/given-up");
        let dir = root.path();
        fs::create_dir(dir.join("peers")).and_then(|()| keep_copies(dir)).unwrap();
        let [old, new] = ["2 a\n", "1 b\n2 a\n"].map(|text| with_sum(text.into()).into_bytes());
        replace_file(dir, name, &new).unwrap();
        fs::write(dir.join(name), old).and_then(|()| mend(dir)).unwrap();
        assert_eq!(fs::read(dir.join(name)).unwrap(), new);
    }
}
