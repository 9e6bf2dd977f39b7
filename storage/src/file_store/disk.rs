//! State files on a file system: `files/GROUP-SIDE/ID`.
//!
//! Only removed files keep a descriptor between two calls, and a write has few at a time.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, ErrorKind, IoSlice};
use std::ops::Range;
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering::Relaxed};
use std::time::Duration;

use polyraft_core::ids::GroupId;
use polyraft_core::ports::files::OpenFile;
use rustix::io::Errno;
use rustix::process::{Resource, getrlimit};

use super::{FileStore, FileWrite, Folder};
use crate::platform;

/// Files that are written before the first of them is synced. They share a commit of the file system's journal.
const OPEN_MAX: usize = 32;
/// Files that are kept open for snapshots and backups take one in this many of the descriptors that the process may have.
const KEPT_SHARE: u64 = 16;
/// Tries to open a file while the process has no descriptor left, and the pause after each.
const OPEN_TRIES: usize = 100;
const OPEN_PAUSE: Duration = Duration::from_millis(50);
/// Buffers that one system call takes (`IOV_MAX` of Linux and macOS).
const VECTORS_MAX: usize = 1024;
/// The largest page size of any platform.
const PAGE_BYTES_MAX: u64 = 64 << 10;

/// The state files below one directory, which is made with the first of them.
#[derive(Debug)]
pub struct DiskFiles {
    root: PathBuf,
    is_read_only: bool,
    bytes: AtomicI64,
    /// Each [`KeptFile`] has a clone.
    kept: Arc<()>,
    kept_max: u64,
}

#[derive(Debug)]
struct KeptFile {
    file: File,
    _counted: Arc<()>,
}

impl OpenFile for KeptFile {
    fn read(&self, range: Range<u64>) -> io::Result<Vec<u8>> {
        read_range(&self.file, range)
    }
}

fn read_range(file: &File, range: Range<u64>) -> io::Result<Vec<u8>> {
    let mut bytes = vec![0; (range.end - range.start) as usize];
    file.read_exact_at(&mut bytes, range.start)?;
    Ok(bytes)
}

impl DiskFiles {
    /// Opens the files below `root`, and adds up their sizes.
    ///
    /// # Errors
    /// A folder cannot be listed.
    pub fn open(root: &Path) -> io::Result<Self> {
        let files = Self { is_read_only: false, ..Self::read_only(root) };
        let mut sizes = BTreeMap::new();
        for folder in files.folders()? {
            for entry in entries(&files.folder(folder))? {
                let file = entry.metadata()?;
                sizes.insert(file.ino(), file.len());
            }
        }
        files.count(0, sizes.values().sum());
        Ok(files)
    }

    /// The same for an inspection, which shortens and deletes nothing.
    pub(crate) fn read_only(root: &Path) -> Self {
        let root = std::path::absolute(root).unwrap_or_else(|_| root.into());
        let kept_max = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX) / KEPT_SHARE;
        Self { root, is_read_only: true, bytes: AtomicI64::new(0), kept: Arc::default(), kept_max }
    }

    fn folder(&self, Folder { group, is_second }: Folder) -> PathBuf {
        self.root.join(format!("{}-{}", group.get(), 1 + u8::from(is_second)))
    }

    fn path(&self, folder: Folder, file: u64) -> PathBuf {
        self.folder(folder).join(file.to_string())
    }

    fn accepted_path(&self, group: GroupId, file: u64) -> PathBuf {
        self.root.join(format!("accept-{group}-{file}"))
    }

    fn free_path_aside(&self, prefix: &str, group: GroupId, file: u64) -> PathBuf {
        let name = |number| self.root.join(format!("{prefix}-{group}-{file}-{number}"));
        (1..).map(name).find(|name| !name.exists()).expect("numbers do not end")
    }

    fn count(&self, before: u64, after: u64) {
        self.bytes.fetch_add(after.wrapping_sub(before) as i64, Relaxed);
    }

    /// Frees a name in a folder that exists then. Notes the directories that have to be synced.
    fn make_room(
        &self,
        folder: Folder,
        file: u64,
        changed: &mut BTreeSet<PathBuf>,
    ) -> io::Result<()> {
        let path = self.folder(folder);
        if !changed.contains(&path) {
            fs::create_dir_all(&path)?;
            // An earlier call may have made them and failed.
            changed.extend(path.ancestors().take(3).map(Path::to_owned));
        }
        self.unlink(folder, file)
    }

    fn unlink(&self, folder: Folder, file: u64) -> io::Result<()> {
        let path = self.path(folder, file);
        let Some(found) = unless_absent(path.symlink_metadata())? else { return Ok(()) };
        fs::remove_file(path)?;
        self.count(if found.nlink() == 1 { found.len() } else { 0 }, 0);
        Ok(())
    }

    fn begin_write(&self, write: &FileWrite, changed: &mut BTreeSet<PathBuf>) -> io::Result<File> {
        let FileWrite { folder, file, offset, .. } = *write;
        let path = self.path(folder, file);
        let named = |error: io::Error| match error.kind() {
            ErrorKind::NotFound | ErrorKind::UnexpectedEof | ErrorKind::IsADirectory => {
                io::Error::new(error.kind(), format!("{}: {error}", path.display()))
            }
            _ => error,
        };
        if offset == 0 {
            self.make_room(folder, file, changed).map_err(named)?;
        }
        let file =
            File::options().write(true).create(offset == 0).truncate(false).mode(0o600).open(&path);
        let file = file.map_err(named)?;
        let before = file.metadata()?.len();
        if before < offset {
            return Err(named(ErrorKind::UnexpectedEof.into()));
        }
        let written = write_all(&file, write);
        self.count(before, file.metadata()?.len());
        platform::start_writeback(&file, offset..written?);
        Ok(file)
    }
}

/// Returns where the write has ended.
fn write_all(file: &File, write: &FileWrite) -> io::Result<u64> {
    let mut offset = write.offset;
    for pieces in write.pieces.chunks(VECTORS_MAX) {
        let mut vectors = Vec::from_iter(pieces.iter().map(|piece| IoSlice::new(piece)));
        let mut rest = &mut vectors[..];
        while !rest.is_empty() {
            let bytes = rustix::io::retry_on_intr(|| rustix::io::pwritev(file, rest, offset))?;
            IoSlice::advance_slices(&mut rest, bytes);
            offset += bytes as u64;
            if bytes == 0 && !rest.is_empty() {
                return Err(ErrorKind::WriteZero.into());
            }
        }
    }
    Ok(offset)
}

pub(crate) fn unless_absent<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

fn entries(directory: &Path) -> io::Result<Vec<fs::DirEntry>> {
    // Most groups have no folder, and need no descriptor to find that out.
    if !directory.try_exists()? {
        return Ok(Vec::new());
    }
    unless_absent(with_patience(|| fs::read_dir(directory)))?.into_iter().flatten().collect()
}

/// Waits a while for a descriptor if there is none: a read that fails takes its group out of service.
#[allow(clippy::disallowed_methods)] // Every call here may block.
fn with_patience<T>(open: impl Fn() -> io::Result<T>) -> io::Result<T> {
    for _ in 0..OPEN_TRIES {
        match open() {
            Err(error)
                if matches!(Errno::from_io_error(&error), Some(Errno::MFILE | Errno::NFILE)) =>
            {
                std::thread::sleep(OPEN_PAUSE);
            }
            opened => return opened,
        }
    }
    open()
}

/// Names that the runtime does not give are somebody else's, and are left alone.
fn number(name: &str) -> Option<u64> {
    name.parse().ok().filter(|number: &u64| number.to_string() == name)
}

fn sync_all(directories: BTreeSet<PathBuf>) -> io::Result<()> {
    directories.iter().rev().try_for_each(|directory| File::open(directory)?.sync_all())
}

impl FileStore for DiskFiles {
    fn write(&self, writes: &[FileWrite]) -> io::Result<()> {
        let mut changed = BTreeSet::new();
        for writes in writes.chunks(OPEN_MAX) {
            let files = writes.iter().map(|write| self.begin_write(write, &mut changed));
            files.collect::<io::Result<Vec<_>>>()?.iter().try_for_each(File::sync_data)?;
        }
        sync_all(changed)
    }

    fn evict(&self, folder: Folder, file: u64, appended: Range<u64>) {
        // The next append would have to read the last page again.
        let end = appended.end / PAGE_BYTES_MAX * PAGE_BYTES_MAX;
        if end > appended.start
            && let Ok(file) = File::open(self.path(folder, file))
        {
            platform::evict(&file, 0..end);
        }
    }

    fn overwrite(&self, folder: Folder, file: u64, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let path = self.path(folder, file);
        fs::create_dir_all(self.folder(folder))?;
        let file =
            File::options().write(true).create(true).truncate(false).mode(0o600).open(&path)?;
        let before = file.metadata()?.len();
        if before == 0 {
            // Its name may be new, and so may those of its folder and the root.
            sync_all(path.ancestors().skip(1).take(3).map(Path::to_owned).collect())?;
        }
        file.write_all_at(bytes, offset)?;
        self.count(before, before.max(offset + bytes.len() as u64));
        file.sync_data()
    }

    fn read(&self, folder: Folder, file: u64, range: Range<u64>) -> io::Result<Vec<u8>> {
        read_range(&with_patience(|| File::open(self.path(folder, file)))?, range)
    }

    fn keep_open(&self, folder: Folder, file: u64) -> io::Result<Box<dyn OpenFile>> {
        if Arc::strong_count(&self.kept) as u64 > self.kept_max {
            return Err(Errno::MFILE.into());
        }
        let file = File::open(self.path(folder, file))?;
        Ok(Box::new(KeptFile { file, _counted: self.kept.clone() }))
    }

    fn first_hole(&self, folder: Folder, file: u64) -> Option<u64> {
        let file = File::open(self.path(folder, file)).ok()?;
        rustix::fs::seek(file, rustix::fs::SeekFrom::Hole(0)).ok()
    }

    fn length(&self, folder: Folder, file: u64) -> io::Result<u64> {
        match unless_absent(self.path(folder, file).metadata())? {
            Some(found) if found.is_dir() => Err(ErrorKind::IsADirectory.into()),
            found => Ok(found.map_or(0, |found| found.len())),
        }
    }

    fn folders(&self) -> io::Result<Vec<Folder>> {
        let folder = |entry: fs::DirEntry| {
            let name = entry.file_name().into_string().ok().filter(|_| entry.path().is_dir())?;
            let (group, side) =
                name.split_once('-').filter(|(_, side)| matches!(*side, "1" | "2"))?;
            Some(Folder { group: GroupId::new(number(group)?), is_second: side == "2" })
        };
        Ok(entries(&self.root)?.into_iter().filter_map(folder).collect())
    }

    fn list(&self, folder: Folder) -> io::Result<BTreeMap<u64, u64>> {
        let file = |entry: fs::DirEntry| {
            let file = number(entry.file_name().to_str()?)?;
            Some(entry.metadata().map(|found| found.is_file().then_some((file, found.len()))))?
                .transpose()
        };
        entries(&self.folder(folder))?.into_iter().filter_map(file).collect()
    }

    fn link(&self, from: Folder, to: Folder, files: &[u64]) -> io::Result<()> {
        let mut changed = BTreeSet::new();
        for file in files {
            self.make_room(to, *file, &mut changed)?;
            fs::hard_link(self.path(from, *file), self.path(to, *file))?;
        }
        sync_all(changed)
    }

    fn set_aside(&self, folder: Folder, file: u64) -> io::Result<String> {
        let target = self.free_path_aside("unknown", folder.group, file);
        let path = self.path(folder, file);
        if let Some(found) = unless_absent(path.symlink_metadata())? {
            fs::rename(path, &target)?;
            self.count(if found.nlink() == 1 { found.len() } else { 0 }, 0);
            sync_all([self.folder(folder), self.root.clone()].into())?;
        }
        Ok(target.display().to_string())
    }

    fn read_accepted(
        &self,
        group: GroupId,
        file: u64,
        range: Range<u64>,
    ) -> io::Result<Option<Vec<u8>>> {
        let opened = unless_absent(File::open(self.accepted_path(group, file)))?;
        let Some(accepted) = opened else { return Ok(None) };
        let mut bytes = vec![0; (range.end - range.start) as usize];
        let present = accepted.metadata()?.len().min(range.end).saturating_sub(range.start);
        accepted.read_exact_at(&mut bytes[..present as usize], range.start)?;
        Ok(Some(bytes))
    }

    fn has_aside(&self, group: GroupId, file: u64) -> io::Result<bool> {
        let prefix = format!("unknown-{group}-{file}-");
        Ok(entries(&self.root)?
            .iter()
            .any(|it| it.file_name().to_string_lossy().starts_with(&prefix)))
    }

    fn end_acceptance(&self, group: GroupId, file: u64, is_taken: bool) -> io::Result<String> {
        let target =
            self.free_path_aside(if is_taken { "accepted" } else { "refused" }, group, file);
        fs::rename(self.accepted_path(group, file), &target)?;
        sync_all([self.root.clone()].into())?;
        Ok(target.display().to_string())
    }

    fn truncate(&self, folder: Folder, file: u64, bytes: u64) -> io::Result<()> {
        if !self.is_read_only {
            let file = File::options().write(true).open(self.path(folder, file))?;
            let before = file.metadata()?.len();
            file.set_len(bytes)?;
            self.count(before, bytes);
        }
        Ok(())
    }

    fn remove(&self, folder: Folder, files: &[u64]) -> io::Result<()> {
        if !self.is_read_only {
            files.iter().try_for_each(|file| self.unlink(folder, *file))?;
            // It fails while files are left.
            let _ = fs::remove_dir(self.folder(folder));
        }
        Ok(())
    }

    fn bytes(&self) -> u64 {
        self.bytes.load(Relaxed).max(0) as u64
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[test]
    fn an_overwrite_brings_back_a_file_and_its_folders() {
        let dir = tempfile::tempdir().unwrap();
        let files = DiskFiles::open(&dir.path().join("files")).unwrap();
        let folder = Folder { group: GroupId::new(1), is_second: false };
        assert_eq!(files.length(folder, 7).unwrap(), 0);
        files.overwrite(folder, 7, 2, b"c").unwrap();
        files.overwrite(folder, 7, 0, b"a").unwrap();
        assert_eq!(files.read(folder, 7, 0..3).unwrap(), b"a\0c");
        assert_eq!((files.length(folder, 7).unwrap(), files.bytes()), (3, 3));
    }

    #[test]
    fn a_few_files_stay_readable_after_their_removal() {
        let dir = tempfile::tempdir().unwrap();
        let files = DiskFiles { kept_max: 2, ..DiskFiles::open(dir.path()).unwrap() };
        let folder = Folder { group: GroupId::new(1), is_second: false };
        files.overwrite(folder, 7, 0, b"abc").unwrap();
        let mut kept = Vec::from_iter((0..2).map(|_| files.keep_open(folder, 7).unwrap()));
        assert!(files.keep_open(folder, 7).is_err());
        kept.pop();
        assert!(files.keep_open(folder, 7).is_ok());
        files.remove(folder, &[7]).unwrap();
        assert_eq!(kept[0].read(1..3).unwrap(), b"bc");
        assert!(kept[0].read(1..4).is_err());
    }

    #[test]
    fn an_accepted_file_is_read_beyond_its_end_and_is_kept_afterwards() {
        let dir = tempfile::tempdir().unwrap();
        let files = DiskFiles::open(dir.path()).unwrap();
        let read = |range| files.read_accepted(GroupId::new(1), 7, range).unwrap();
        fs::write(dir.path().join("accept-1-7"), "abc").unwrap();
        assert_eq!([read(1..4).unwrap(), read(5..8).unwrap()], [b"bc\0", b"\0\0\0"]);
        let kept = files.end_acceptance(GroupId::new(1), 7, false).unwrap();
        fs::write(dir.path().join("unknown-1-70-1"), "").unwrap();
        assert_eq!(
            [7, 70].map(|file| files.has_aside(GroupId::new(1), file).unwrap()),
            [false, true]
        );
        assert_eq!((read(0..1), fs::read(kept).unwrap()), (None, b"abc".to_vec()));
    }

    #[test]
    fn only_a_lack_of_descriptors_is_waited_for() {
        let errors = Cell::new(&[Errno::MFILE, Errno::NFILE, Errno::ACCESS, Errno::IO][..]);
        let open = || Err::<(), _>(errors.replace(&errors.get()[1..])[0].into());
        assert_eq!(with_patience(open).unwrap_err().kind(), ErrorKind::PermissionDenied);
    }
}
