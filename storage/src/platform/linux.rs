//! Linux: direct I/O, blocks that are reserved without a write, and LMDB's lock file in memory.
//!
//! Source: open(2), statx(2), fallocate(2), memfd_create(2), ioctl_iflags(2).

use std::fs::{self, File};
use std::num::NonZeroU64;
use std::ops::Range;
use std::os::fd::{AsRawFd, OwnedFd};
use std::path::{Path, PathBuf};

use rustix::fs::{Advice, AtFlags, CWD, FallocateFlags, IFlags, MemfdFlags, Mode, OFlags};
use rustix::fs::{StatxAttributes, StatxFlags, statx};
use rustix::io::Errno;

/// Opens a file for writes that are durable after [`finish_write`]. `block` is a scratch buffer with their size and alignment.
///
/// Some file systems refuse direct I/O when a file is opened, others at the first use; some demand that
/// more than a block is written at a time. There `O_DSYNC` alone has the same promise.
pub(crate) fn open_for_blocks(path: &Path, block: &mut [u8]) -> Result<File, Errno> {
    let open = |flags| {
        rustix::fs::open(
            path,
            OFlags::RDWR | OFlags::DSYNC | OFlags::CLOEXEC | flags,
            Mode::empty(),
        )
    };
    let direct = open(OFlags::DIRECT).and_then(|file| {
        rustix::io::pread(&file, &mut *block, 0)?;
        if takes_blocks(&file, block.len()) { Ok(file) } else { Err(Errno::INVAL) }
    });
    match direct {
        Err(Errno::INVAL | Errno::OPNOTSUPP) => Ok(open(OFlags::empty())?.into()),
        opened => Ok(opened?.into()),
    }
}

/// Whether direct I/O takes single blocks. Kernels before 6.1 do not say.
fn takes_blocks(file: &OwnedFd, block_bytes: usize) -> bool {
    let Ok(told) = statx(file, "", AtFlags::EMPTY_PATH, StatxFlags::DIOALIGN) else { return true };
    let alignments = [told.stx_dio_offset_align, told.stx_dio_mem_align];
    let is_told = StatxFlags::from_bits_retain(told.stx_mask).contains(StatxFlags::DIOALIGN);
    !is_told || alignments.iter().all(|bytes| (1..=block_bytes as u32).contains(bytes))
}

/// Follows a write of blocks, or a commit of LMDB. Both end with an `O_DSYNC` write, which is durable already.
pub(crate) fn finish_write(_file: &File) -> Result<(), Errno> {
    Ok(())
}

/// Reserves disk blocks for `bytes`, and extends the file to their end. Its content stays.
pub(crate) fn allocate(file: &File, bytes: Range<u64>) -> Result<(), Errno> {
    rustix::fs::fallocate(file, FallocateFlags::empty(), bytes.start, bytes.end - bytes.start)
}

/// Whether the file system supports [`allocate`]. The file must not be empty.
pub(crate) fn can_allocate(file: &File) -> bool {
    allocate(file, 0..1).is_ok()
}

/// Starts the writeback without waiting for it. Dirty pages stay in the cache.
pub(crate) fn start_writeback(file: &File, bytes: Range<u64>) {
    evict(file, bytes);
}

/// Drops the clean pages of `bytes` from the cache, and starts the writeback of the others.
pub(crate) fn evict(file: &File, bytes: Range<u64>) {
    let length = NonZeroU64::new(bytes.end - bytes.start);
    let _ = rustix::fs::fadvise(file, bytes.start, length, Advice::DontNeed);
}

/// Turns copy-on-write off in a new directory of btrfs, so that reserved blocks can be written on a full disk.
/// Rows have checksums of their own. Other file systems refuse the flag.
pub(crate) fn overwrite_in_place(directory: &Path) {
    let Ok(directory) = File::open(directory) else { return };
    if let Ok(flags) = rustix::fs::ioctl_getflags(&directory) {
        let _ = rustix::fs::ioctl_setflags(&directory, flags | IFlags::NOCOW);
    }
}

/// Whether the kernel reports a mount at `path`. A bind mount may have the device number of its parent.
pub(crate) fn is_known_mount(path: &Path) -> bool {
    statx(CWD, path, AtFlags::empty(), StatxFlags::empty())
        .is_ok_and(|it| it.stx_attributes.contains(StatxAttributes::MOUNT_ROOT))
}

/// Puts LMDB's lock file into memory while the environment is opened. Readers write to a map of it, which
/// on a full disk would end the process by a signal where the file system has no room for that. It is
/// there for other processes, and the directory's own lock keeps those out.
pub(crate) fn prepare_lock_file(path: &Path) -> Option<LockFile> {
    let memory = rustix::fs::memfd_create("lmdb-readers", MemfdFlags::CLOEXEC).ok()?;
    let target = PathBuf::from(format!("/proc/self/fd/{}", memory.as_raw_fd()));
    // Without it the file stays where it was.
    fs::metadata(&target).ok()?;
    let _ = fs::remove_file(path);
    std::os::unix::fs::symlink(&target, path).ok()?;
    Some(LockFile { _memory: memory, link: path.into() })
}

/// A file in memory under a name, which ends when this is dropped.
pub(crate) struct LockFile {
    _memory: OwnedFd,
    link: PathBuf,
}

impl Drop for LockFile {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.link);
    }
}
