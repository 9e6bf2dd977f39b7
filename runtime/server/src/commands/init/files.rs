//! Writes new files, and names them in commands.

use std::fs::{DirBuilder, File, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::Path;

use crate::commands::error::CommandError;

/// A path within a folder, and the file's text.
pub(super) type NamedText = (String, String);

/// Fails at a file that exists. New folders are for their owner alone.
pub(super) fn write_all(folder: &Path, files: &[NamedText], mode: u32) -> Result<(), CommandError> {
    for (name, text) in files {
        let path = folder.join(name);
        let write = || {
            DirBuilder::new()
                .recursive(true)
                .mode(0o700)
                .create(path.parent().unwrap_or(folder))?;
            let mut file = File::create_new(&path)?;
            file.set_permissions(Permissions::from_mode(mode))?;
            file.write_all(text.as_bytes())?;
            file.sync_all()
        };
        write().map_err(failed(&path))?;
    }
    Ok(())
}

pub(super) fn failed(path: &Path) -> impl FnOnce(io::Error) -> CommandError {
    move |error| CommandError::failed(format!("{}: {error}", path.display()))
}

/// As one word of a POSIX shell.
pub(super) fn shell_word(path: &Path) -> String {
    let text = path.to_string_lossy();
    match text.chars().all(|c| c.is_ascii_alphanumeric() || "/._-".contains(c)) {
        true => text.into_owned(),
        false => format!("'{}'", text.replace('\'', "'\\''")),
    }
}
