//! `serve-alone`: an operator's word that a node may serve without having met most nodes. It counts once.

use std::path::Path;
use std::{fs, io};

/// Deletes the file, and returns whether it was there.
///
/// # Errors
/// The disk's error.
pub fn take(dir: &Path) -> io::Result<bool> {
    match fs::remove_file(dir.join("serve-alone")) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        removed => removed.map(|()| true),
    }
}
