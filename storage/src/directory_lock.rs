//! Directory lock: a data directory takes it, and its stores hold it for as long as they are open.

use std::fs::File;

use rustix::fs::{FlockOperation, flock};

/// Keeps other nodes out of a data directory, until dropped.
#[derive(Debug)]
pub struct DirectoryLock {
    file: File,
}

impl DirectoryLock {
    pub(crate) fn take(file: File, how: FlockOperation) -> rustix::io::Result<Self> {
        flock(&file, how).map(|()| Self { file })
    }
}

impl Drop for DirectoryLock {
    fn drop(&mut self) {
        // Closing is not enough: a child process shares the descriptor between its fork and its exec.
        let _ = flock(&self.file, FlockOperation::Unlock);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lock_ends_although_its_descriptor_has_a_copy() {
        let dir = tempfile::tempdir().unwrap();
        let take = || {
            let folder = File::open(dir.path()).unwrap();
            DirectoryLock::take(folder, FlockOperation::NonBlockingLockExclusive)
        };
        let lock = take().unwrap();
        let _of_child = lock.file.try_clone().unwrap();
        assert!(take().is_err());
        drop(lock);
        take().unwrap();
    }
}
