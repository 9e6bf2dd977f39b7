//! Directory lock: a data directory takes it, and its stores hold it for as long as they are open.

use std::fs::File;

/// Keeps other nodes out of a data directory, until dropped.
#[derive(Debug)]
pub struct DirectoryLock {
    pub(crate) _file: File,
}
