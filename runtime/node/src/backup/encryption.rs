//! Encryption of the groups' files. The cipher is the caller's; `polyraft` has age.
//!
//! ```text
//! a file: frame, frame, …      a frame: u32 CRC-32C of its place and the rest | u32 plain bytes | u32 encrypted bytes | those bytes
//! ```
//!
//! Promise: a backup is taken, continued, linked and checked for damage without the private key, and no plain byte of a
//! group reaches its folder.

use std::fmt::Debug;
use std::fs::File;
use std::io::{self, Read};
use std::path::Path;
use std::sync::Arc;

use polyraft_core::crc;

use super::BackupError;
use super::files::{damaged, failed};
use super::folder::unfit;

const HEAD_BYTES: usize = 12;
/// Plain bytes of one frame.
const PLAIN_BYTES_MAX: usize = 1 << 20;
/// The same once encrypted.
const ENCRYPTED_BYTES_MAX: usize = 2 * PLAIN_BYTES_MAX;

/// Encrypts a backup to public keys. Its calls may block.
pub trait Encrypt: Debug + Send + Sync {
    /// The public keys as text, at least one. The manifest lists them, and files are linked only between backups with equal lists.
    fn recipients(&self) -> Vec<String>;

    /// Up to 1 MiB, as one message of up to 2 MiB that needs no other to be decrypted.
    ///
    /// # Errors
    /// Any error ends the backup.
    fn encrypt(&self, plain: &[u8]) -> io::Result<Vec<u8>>;
}

/// Decrypts a backup with private keys. Its calls may block.
pub trait Decrypt: Debug + Send + Sync {
    /// The reverse of [`Encrypt::encrypt`].
    ///
    /// # Errors
    /// No key fits, or the message was changed.
    fn decrypt(&self, encrypted: &[u8]) -> io::Result<Vec<u8>>;
}

/// `None` can read plain files, and check encrypted ones for damage.
pub(super) type Key = Option<Arc<dyn Decrypt>>;

/// Tells one list of recipients from another.
pub(super) fn fingerprint(encryption: &dyn Encrypt) -> u32 {
    crc::of(encryption.recipients().join("\n").as_bytes())
}

/// Where a frame belongs. Its checksum covers this, so one in the wrong place is found without the key.
#[derive(Debug, Clone, Copy)]
pub(super) enum Place {
    /// The manifest has a checksum of that whole file.
    Rows,
    /// From this plain byte of a state file on.
    Part { group: u64, file: u64, offset: u64 },
}

impl Place {
    fn after(self, bytes: usize) -> Self {
        match self {
            Self::Rows => self,
            Self::Part { group, file, offset } => {
                Self::Part { group, file, offset: offset + bytes as u64 }
            }
        }
    }

    fn crc(self) -> u32 {
        match self {
            Self::Rows => crc::of(&[]),
            Self::Part { group, file, offset } => {
                crc::of(&[group, file, offset].map(u64::to_le_bytes).concat())
            }
        }
    }
}

/// What a file gets for these bytes.
pub(super) fn frames(
    encryption: &dyn Encrypt,
    mut place: Place,
    plain: &[u8],
) -> io::Result<Vec<u8>> {
    let mut frames = Vec::with_capacity(plain.len() + 1_024);
    for plain in plain.chunks(PLAIN_BYTES_MAX) {
        let encrypted = encryption.encrypt(plain)?;
        if encrypted.len() > ENCRYPTED_BYTES_MAX {
            return Err(io::Error::other("an encrypted message has more than 2 MiB"));
        }
        let lengths = [plain.len(), encrypted.len()].map(|it| (it as u32).to_le_bytes()).concat();
        frames.extend(crc::append(crc::append(place.crc(), &lengths), &encrypted).to_le_bytes());
        place = place.after(plain.len());
        frames.extend(lengths);
        frames.extend(encrypted);
    }
    Ok(frames)
}

/// A frame whose checksum matches, as it is stored.
pub(super) struct Frame(pub Vec<u8>);

impl Frame {
    pub fn read(file: &mut File, path: &Path, place: Place) -> Result<Self, BackupError> {
        let mut frame = Self(vec![0; HEAD_BYTES]);
        read_exact(file, path, &mut frame.0)?;
        let broken = || damaged(path, "an encrypted part does not match its checksum");
        let length = Some(frame.number(2) as usize).filter(|it| *it <= ENCRYPTED_BYTES_MAX);
        frame.0.resize(HEAD_BYTES + length.ok_or_else(broken)?, 0);
        read_exact(file, path, &mut frame.0[HEAD_BYTES..])?;
        if crc::append(place.crc(), &frame.0[4..]) == frame.number(0) {
            Ok(frame)
        } else {
            Err(broken())
        }
    }

    pub fn plain_bytes(&self) -> u64 {
        self.number(1).into()
    }

    pub fn decrypt(&self, key: &dyn Decrypt, path: &Path) -> Result<Vec<u8>, BackupError> {
        let failed = |error| unfit(path, format!("it cannot be decrypted: {error}"));
        key.decrypt(&self.0[HEAD_BYTES..]).map_err(failed)
    }

    fn number(&self, at: usize) -> u32 {
        u32::from_le_bytes(self.0.as_chunks().0[at])
    }
}

/// A file that ends early is damaged.
pub(super) fn read_exact(
    file: &mut File,
    path: &Path,
    bytes: &mut [u8],
) -> Result<(), BackupError> {
    file.read_exact(bytes).map_err(|error| match error.kind() {
        io::ErrorKind::UnexpectedEof => damaged(path, "it is too short"),
        _ => failed(path)(error),
    })
}
