//! Space: the disk blocks that a store keeps ahead of its data, and whether it runs short of them.
//!
//! A store is short of space well before it is full. Its user then stops adding, and the rest is left for what makes room.

use std::ops::RangeInclusive;
use std::os::unix::fs::MetadataExt;
use std::sync::atomic::Ordering::Relaxed;

use polyraft_core::ports::StorageError;
use rustix::fs::fstatvfs;
use rustix::io::Errno;

use super::{LmdbTable, Opened, RESERVE_PAGES, ROW_BYTES, failed_io};
use crate::platform;
use crate::table::WriteSize;

/// Blocks are reserved ahead for an eighth of the file, within these bounds.
pub(super) const AHEAD_BYTES: RangeInclusive<u64> = (1 << 20)..=(128 << 20);
/// With less room than this, or than a quarter of a small disk or a sixteenth of a small map, a store is short of space.
const SHORT_BYTES: u64 = 64 << 20;

/// The file system's report of its space.
pub(super) struct Disk {
    /// Bytes that nobody uses.
    pub free: u64,
    /// Bytes that the file has.
    pub own: u64,
    /// Fewer than these are too few.
    pub short: u64,
}

impl Opened {
    /// A file system that tells nothing has room for everything.
    pub(super) fn disk(&self) -> Disk {
        let own = self.file.metadata().map_or(0, |file| file.len().min(512 * file.blocks()));
        match fstatvfs(&self.file).ok().filter(|disk| disk.f_blocks > 0) {
            Some(disk) => {
                let bytes = |blocks: u64| blocks.saturating_mul(disk.f_frsize).min(u64::MAX / 4);
                let short = SHORT_BYTES.min(bytes(disk.f_blocks) / 4);
                Disk { free: bytes(disk.f_bavail), own, short }
            }
            None => Disk { free: u64::MAX / 4, own, short: 0 },
        }
    }

    pub(super) fn ahead(&self) -> u64 {
        (self.extent() / 8).clamp(*AHEAD_BYTES.start(), *AHEAD_BYTES.end())
    }

    /// The most that the extent can be after a transaction of `size`.
    pub(super) fn extent_max_after(&self, size: WriteSize) -> u64 {
        let (extent, rows) = (self.extent(), size.bytes + ROW_BYTES * size.operations);
        // Each row may copy a page and split it.
        let scattered = 2 * size.operations * self.page_bytes + size.bytes + size.bytes / 2;
        // But no page is copied twice, and new rows fill a quarter of their pages at least.
        extent + RESERVE_PAGES * self.page_bytes + scattered.min(2 * extent + 4 * rows)
    }

    /// Returns whether the file has blocks up to `target` now.
    fn allocate(&self, reserved: &mut u64, target: u64) -> Result<bool, StorageError> {
        let target = target.next_multiple_of(self.page_bytes);
        if target > *reserved {
            match platform::allocate(&self.file, *reserved..target) {
                // Where blocks cannot be reserved, a full disk is met in the commit.
                Ok(()) | Err(Errno::OPNOTSUPP | Errno::NOSYS) => *reserved = target,
                Err(Errno::NOSPC | Errno::DQUOT | Errno::FBIG) => return Ok(false),
                Err(errno) => return Err(failed_io("reserving disk space", errno.into())),
            }
        }
        Ok(true)
    }
}

impl LmdbTable {
    /// Whether little room was left on its disk or in its map at the last [check](Self::check_space), or when the file
    /// last grew. Never blocks.
    pub fn is_short_of_space(&self) -> bool {
        self.inner.is_short_of_space.load(Relaxed)
    }

    /// The same for a quarter of that room.
    pub fn is_nearly_full(&self) -> bool {
        self.inner.is_nearly_full.load(Relaxed)
    }

    /// Bytes by which its data could grow then; [`u64::MAX`] before the first check or write. Never blocks.
    pub fn room_bytes(&self) -> u64 {
        self.inner.room_bytes.load(Relaxed)
    }

    /// Finds out whether the store is short of space. On a disk that is nearly full it gives back what one large transaction
    /// has reserved. May block.
    pub fn check_space(&self) {
        let Ok((disk, kept)) = self.enter().map(|it| (it.disk(), it.extent() + it.ahead())) else {
            return;
        };
        if disk.free < disk.short
            && let Ok(mut writing) = self.inner.writing.try_lock()
            && disk.own > kept + *AHEAD_BYTES.end()
        {
            writing.reserved = writing.reserved.min(self.cut_to(kept));
        }
        self.note_space(&disk);
    }

    /// On a disk that fills up, reserves enough blocks not to be [nearly full](Self::is_nearly_full). Another store may take
    /// the rest then, and keep it as free pages. May block.
    pub fn claim_room(&self) {
        let (Ok(used), Ok(mut writing)) = (self.used_bytes(), self.inner.writing.try_lock()) else {
            return;
        };
        let Ok(inside) = self.enter() else { return };
        let disk = inside.disk();
        let target = used + disk.short * 3 / 8;
        if disk.free < 2 * disk.short && (disk.own..disk.own + disk.free).contains(&target) {
            // The next write meets an error again, and reports it.
            let _ = inside.allocate(&mut writing.reserved, target);
        }
    }

    pub(super) fn note_space(&self, disk: &Disk) {
        let Ok(used) = self.used_bytes() else { return };
        let map = self.inner.map_bytes_max as u64;
        let own = if self.inner.has_files_beside.load(Relaxed) { used } else { disk.own };
        let (on_disk, in_map) = ((disk.free + own).saturating_sub(used), map.saturating_sub(used));
        let is_below =
            |part: u64| on_disk < disk.short / part || in_map < SHORT_BYTES.min(map / 16) / part;
        self.inner.room_bytes.store(on_disk.min(in_map), Relaxed);
        self.inner.is_short_of_space.store(is_below(1), Relaxed);
        self.inner.is_nearly_full.store(is_below(4), Relaxed);
    }

    /// Reserves disk blocks for a transaction of `size`, whatever pages LMDB will choose. Returns false if the disk has
    /// room only for what it will probably need: the file then has a hole at its end, until [`Self::cut_to`].
    pub(super) fn reserve(
        &self,
        reserved: &mut u64,
        size: WriteSize,
    ) -> Result<bool, StorageError> {
        let inside = self.enter()?;
        let (extent, page_bytes, ahead) = (inside.extent(), inside.page_bytes, inside.ahead());
        let (base, rows) =
            (extent + RESERVE_PAGES * page_bytes, size.bytes + ROW_BYTES * size.operations);
        let most = inside.extent_max_after(size);
        if most + ahead / 2 <= *reserved {
            return Ok(true);
        }
        let (disk, likely) = (inside.disk(), most.min(base + 2 * rows));
        let had = disk.own.max(*reserved);
        let room = disk.free + had;
        let mut has_room = false;
        for target in [most + ahead, likely + ahead] {
            has_room =
                has_room || target + disk.short <= room && inside.allocate(reserved, target)?;
        }
        // Tried whatever the disk says: btrfs counts freed blocks late.
        has_room = has_room || inside.allocate(reserved, likely)?;
        drop(inside);
        if !has_room {
            // A reservation that fails may keep all that was free.
            self.cut_to(had);
        }
        self.note_space(&disk);
        if most <= *reserved {
            return Ok(true);
        }
        if !has_room && self.used_bytes()? + (likely - extent) > room {
            return Err(StorageError::Full {
                what: format!("the disk, {likely} bytes into the file"),
            });
        }
        // LMDB may count pages that it never writes, and a file that ends before them is refused at the next start.
        let full =
            |error| StorageError::Full { what: format!("the file, at {most} bytes: {error}") };
        let length = self.file_bytes()?;
        self.enter()?.file.set_len(most.max(length)).map_err(full)?;
        *reserved = had;
        Ok(false)
    }

    /// Shortens the file to `bytes`, or to its last page if that is later. Returns its length. For whoever has locked
    /// `writing`.
    pub(super) fn cut_to(&self, bytes: u64) -> u64 {
        let Ok(inside) = self.enter() else { return bytes };
        let length = bytes.max(inside.extent());
        // A file that stays longer does no harm.
        let _ = inside.file.set_len(length);
        length
    }
}
