//! State files in memory, on a disk that fails when told to. Every clone is a handle of the same disk.
//!
//! Promise: without a fault it behaves as `DiskFiles` does, second names included.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind};
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use polyraft_core::ids::GroupId;
use polyraft_core::ports::files::OpenFile;

use super::{FileStore, FileWrite, Folder};

/// Where files are set aside.
const ASIDE: &str = "nowhere: the disk is in memory";

/// A disk in memory, with a fault switch.
#[derive(Debug, Clone, Default)]
pub struct MemoryFiles {
    disk: Arc<Mutex<Disk>>,
}

#[derive(Debug, Clone, Default)]
struct Disk {
    /// Each to a key of `contents`.
    names: BTreeMap<(Folder, u64), u64>,
    contents: BTreeMap<u64, Vec<u8>>,
    made: u64,
    accepted: BTreeMap<(GroupId, u64), Vec<u8>>,
    next_write: Option<(usize, ErrorKind)>,
    /// With the system's error number.
    unreadable: Option<(Folder, i32)>,
}

impl MemoryFiles {
    /// Makes the next write fail with this error, after `bytes` at most.
    pub fn fail_next_write(&self, bytes: usize, error: ErrorKind) {
        self.lock().next_write = Some((bytes, error));
    }

    /// Makes all reads in `folder` fail with the system's error `number`.
    pub fn fail_reads(&self, folder: Folder, number: i32) {
        self.lock().unreadable = Some((folder, number));
    }

    /// Plays an operator who accepts `bytes` as this file of `group`.
    pub fn accept(&self, group: GroupId, file: u64, bytes: Vec<u8>) {
        self.lock().accepted.insert((group, file), bytes);
    }

    /// Takes back all faults.
    pub fn heal(&self) {
        let mut disk = self.lock();
        (disk.next_write, disk.unreadable) = (None, None);
    }

    /// A disk of its own with the same files and no fault.
    #[must_use]
    pub fn copy(&self) -> Self {
        let disk = Disk { next_write: None, unreadable: None, ..self.lock().clone() };
        Self { disk: Arc::new(Mutex::new(disk)) }
    }

    fn lock(&self) -> MutexGuard<'_, Disk> {
        self.disk.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Disk {
    fn content(&mut self, name: (Folder, u64)) -> io::Result<&mut Vec<u8>> {
        Ok(self.contents.entry(*self.names.get(&name).ok_or(ErrorKind::NotFound)?).or_default())
    }

    fn forget_unnamed(&mut self) {
        let named = BTreeSet::from_iter(self.names.values().copied());
        self.contents.retain(|content, _| named.contains(content));
    }
}

/// A copy of a file.
#[derive(Debug)]
struct KeptFile(Vec<u8>);

impl OpenFile for KeptFile {
    fn read(&self, range: Range<u64>) -> io::Result<Vec<u8>> {
        let bytes = self.0.get(range.start as usize..range.end as usize);
        Ok(bytes.ok_or(ErrorKind::UnexpectedEof)?.to_vec())
    }
}

impl FileStore for MemoryFiles {
    fn write(&self, writes: &[FileWrite]) -> io::Result<()> {
        let disk = &mut *self.lock();
        let fault = disk.next_write.take_if(|_| !writes.is_empty());
        let mut bytes_left = fault.map_or(usize::MAX, |(bytes, _)| bytes);
        for FileWrite { folder, file, offset, pieces } in writes {
            if *offset == 0 {
                disk.made += 1;
                disk.names.insert((*folder, *file), disk.made);
                disk.forget_unnamed();
            }
            let (content, bytes) = (disk.content((*folder, *file))?, pieces.concat());
            if (content.len() as u64) < *offset {
                return Err(ErrorKind::UnexpectedEof.into());
            }
            let range = *offset as usize..*offset as usize + bytes.len().min(bytes_left);
            content.resize(content.len().max(range.end), 0);
            bytes_left -= range.len();
            content[range.clone()].copy_from_slice(&bytes[..range.len()]);
        }
        fault.map_or(Ok(()), |(_, error)| Err(error.into()))
    }

    fn overwrite(&self, folder: Folder, file: u64, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let disk = &mut *self.lock();
        disk.made += 1;
        disk.names.entry((folder, file)).or_insert(disk.made);
        let range = offset as usize..offset as usize + bytes.len();
        let content = disk.content((folder, file))?;
        content.resize(content.len().max(range.end), 0);
        content[range].copy_from_slice(bytes);
        Ok(())
    }

    fn read(&self, folder: Folder, file: u64, range: Range<u64>) -> io::Result<Vec<u8>> {
        let mut disk = self.lock();
        if let Some((_, number)) = disk.unreadable.filter(|(of, _)| *of == folder) {
            return Err(io::Error::from_raw_os_error(number));
        }
        let bytes = disk.content((folder, file))?.get(range.start as usize..range.end as usize);
        Ok(bytes.ok_or(ErrorKind::UnexpectedEof)?.to_vec())
    }

    fn keep_open(&self, folder: Folder, file: u64) -> io::Result<Box<dyn OpenFile>> {
        Ok(Box::new(KeptFile(self.lock().content((folder, file))?.clone())))
    }

    fn length(&self, folder: Folder, file: u64) -> io::Result<u64> {
        Ok(self.lock().content((folder, file)).map_or(0, |content| content.len() as u64))
    }

    fn folders(&self) -> io::Result<Vec<Folder>> {
        let folders = BTreeSet::from_iter(self.lock().names.keys().map(|(folder, _)| *folder));
        Ok(folders.into_iter().collect())
    }

    fn list(&self, folder: Folder) -> io::Result<BTreeMap<u64, u64>> {
        let disk = self.lock();
        let length = |content| disk.contents.get(content).map_or(0, Vec::len) as u64;
        let names = disk.names.range((folder, 0)..=(folder, u64::MAX));
        Ok(names.map(|((_, file), content)| (*file, length(content))).collect())
    }

    fn link(&self, from: Folder, to: Folder, files: &[u64]) -> io::Result<()> {
        let mut disk = self.lock();
        for file in files {
            let content = *disk.names.get(&(from, *file)).ok_or(ErrorKind::NotFound)?;
            disk.names.insert((to, *file), content);
        }
        disk.forget_unnamed();
        Ok(())
    }

    fn set_aside(&self, folder: Folder, file: u64) -> io::Result<String> {
        self.remove(folder, &[file]).map(|()| ASIDE.into())
    }

    fn read_accepted(
        &self,
        group: GroupId,
        file: u64,
        range: Range<u64>,
    ) -> io::Result<Option<Vec<u8>>> {
        let read =
            |bytes: &Vec<u8>| range.map(|at| *bytes.get(at as usize).unwrap_or(&0)).collect();
        Ok(self.lock().accepted.get(&(group, file)).map(read))
    }

    fn end_acceptance(&self, group: GroupId, file: u64, _: bool) -> io::Result<String> {
        self.lock().accepted.remove(&(group, file));
        Ok(ASIDE.into())
    }

    fn truncate(&self, folder: Folder, file: u64, bytes: u64) -> io::Result<()> {
        self.lock().content((folder, file)).map(|content| content.truncate(bytes as usize))
    }

    fn remove(&self, folder: Folder, files: &[u64]) -> io::Result<()> {
        let mut disk = self.lock();
        disk.names.retain(|(of, file), _| *of != folder || !files.contains(file));
        disk.forget_unnamed();
        Ok(())
    }

    fn bytes(&self) -> u64 {
        self.lock().contents.values().map(|content| content.len() as u64).sum()
    }
}
