//! Scratch files: large temporary files that keep the disk available to the log.
//!
//! A file system writes, and frees, all that is pending in one go, and every sync waits for that. So these files do both
//! in small steps.

use std::fs::File;
use std::io::{self, Seek, SeekFrom, Write};
use std::sync::Arc;

/// Bytes that are written between two syncs.
const WRITE_BYTES: usize = 1 << 20;
/// Bytes that are freed between two syncs.
const FREE_BYTES: u64 = 4 << 20;

/// A file without a name. Writes may block; a drop does not.
pub(super) struct Scratch {
    file: Arc<File>,
    unsynced: usize,
}

impl Scratch {
    pub fn new() -> io::Result<Self> {
        Ok(Self { file: Arc::new(tempfile::tempfile()?), unsynced: 0 })
    }

    /// To read from.
    pub fn file(&self) -> &Arc<File> {
        &self.file
    }
}

impl Write for Scratch {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.unsynced >= WRITE_BYTES {
            self.file.sync_data()?;
            self.unsynced = 0;
        }
        self.file.write(bytes).inspect(|written| self.unsynced += written)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Seek for Scratch {
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        self.file.seek(to)
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        let file = self.file.clone();
        let free = move || {
            let mut left = file.metadata()?.len();
            while left > FREE_BYTES {
                left -= FREE_BYTES;
                file.set_len(left)?;
                file.sync_data()?;
            }
            io::Result::Ok(())
        };
        // After any failure the rest is freed at once.
        let _ = std::thread::Builder::new().name("polyraft-free".to_owned()).spawn(free);
    }
}
