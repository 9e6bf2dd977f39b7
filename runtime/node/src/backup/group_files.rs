//! One group's files in a backup: written pass by pass, and read as one snapshot with every checksum. All of it blocks.
//!
//! ```text
//! GROUP.chunks             the chunks of all passes; the last cut counts
//! GROUP.FILE.START.part    bytes of a state file. The next backup links them, and adds a part with what is new
//! ```
//!
//! Format 1 has no parts: its chunks hold the state files too. In format 3 both kinds of files are [encrypted](super::encryption).

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::Write;
use std::ops::RangeBounds;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use polyraft_core::crc;
use polyraft_core::maintenance::PART_BYTES_MAX;
use polyraft_core::maintenance::frames::{self, Decoder};
use polyraft_core::ports::files::{BLOCK_BYTES, FileEnd, file_of, piece_key, piece_of};
use polyraft_core::ports::{Chunk, Cut};

use super::encryption::{self, Encrypt, Frame, Key, Place, read_exact};
use super::files::{self, SYNC_BYTES, damaged, failed};
use super::manifest::Part;
use super::{BackupError, SavedGroup};

/// Bytes of a state file in one chunk of a restore.
const PIECE_BYTES: u64 = 16 * BLOCK_BYTES;

pub(super) fn chunks_path(dir: &Path, group: u64) -> PathBuf {
    dir.join(format!("{group}.chunks"))
}

pub(super) fn part_path(dir: &Path, group: u64, part: &Part) -> PathBuf {
    dir.join(format!("{group}.{}.{}.part", part.file, part.start.stored))
}

/// Adds chunks to a group's files.
pub(super) struct Writer {
    dir: PathBuf,
    /// The content of the files. Its index is 0 while they show no one entry.
    pub saved: SavedGroup,
    has_parts: bool,
    encryption: Option<Arc<dyn Encrypt>>,
    /// The parts that it has created. Others may be links, and never grow.
    own: BTreeSet<PathBuf>,
    unsynced: BTreeSet<PathBuf>,
    unsynced_bytes: u64,
}

impl Writer {
    /// Goes on with the files in `dir` that `saved` describes. Without `has_parts` it writes format 1.
    pub fn new(
        dir: PathBuf,
        saved: SavedGroup,
        has_parts: bool,
        encryption: Option<Arc<dyn Encrypt>>,
    ) -> Self {
        let (own, unsynced) = Default::default();
        Self { dir, saved, has_parts, encryption, own, unsynced, unsynced_bytes: 0 }
    }

    /// Drops the rows so far, and keeps the parts.
    pub fn clear_rows(&mut self) -> Result<(), BackupError> {
        let saved = &mut self.saved;
        (saved.index, saved.bytes, saved.crc32c, saved.is_unchanged) = (0, 0, 0, false);
        files::create(&chunks_path(&self.dir, saved.group)).map(drop)
    }

    pub fn add(&mut self, mut chunk: Chunk) -> Result<(), BackupError> {
        if self.has_parts {
            for (key, value) in &chunk.rows {
                match (piece_of(key), file_of(key), value) {
                    (Some(place), _, Some(piece)) => self.add_piece(place, piece)?,
                    (_, Some(file), None) => drop(self.saved.files.remove(&file)),
                    _ => {}
                }
            }
            chunk.rows.retain(|(key, _)| piece_of(key).is_none());
        }
        let entry = chunk.cut.as_ref().map(|cut| (cut.applied.get(), cut.term.get()));
        (self.saved.index, self.saved.term) = entry.unwrap_or_default();
        if chunk == Chunk::default() {
            return Ok(());
        }
        let frame = frames::encode(chunk);
        let frame = self.stored(Place::Rows, &frame)?;
        self.saved.bytes += frame.len() as u64;
        self.saved.crc32c = crc::append(self.saved.crc32c, &frame);
        self.append(chunks_path(&self.dir, self.saved.group), &frame)
    }

    fn add_piece(&mut self, (file, offset): (u64, u64), piece: &[u8]) -> Result<(), BackupError> {
        if offset == 0 {
            self.saved.files.remove(&file);
        }
        let path_of = |part: &Part| part_path(&self.dir, self.saved.group, part);
        let last = self.saved.parts_of(file).last();
        let start = last.map_or(FileEnd::empty(file), |last| last.end);
        let misfit =
            || damaged(&self.dir, format!("bytes of {:?} came in disorder", self.saved.title));
        let end = start.after(piece).filter(|_| start.stored == offset).ok_or_else(misfit)?;
        let growing = last.as_ref().map(path_of).filter(|path| self.own.contains(path));
        let path = growing.clone().unwrap_or_else(|| path_of(&Part { file, start, end }));
        let ends = self.saved.files.entry(file).or_default();
        if growing.is_some() {
            ends.pop();
        } else {
            files::create(&path)?;
            self.own.insert(path.clone());
        }
        ends.push((end.stored, end.crc));
        let place = Place::Part { group: self.saved.group, file, offset };
        self.append(path, &self.stored(place, piece)?)
    }

    fn stored<'a>(&self, place: Place, plain: &'a [u8]) -> Result<Cow<'a, [u8]>, BackupError> {
        let Some(encryption) = &self.encryption else { return Ok(plain.into()) };
        encryption::frames(&**encryption, place, plain).map(Cow::from).map_err(failed(&self.dir))
    }

    /// Opens the file each time: thousands of groups wait for their next pass.
    fn append(&mut self, path: PathBuf, bytes: &[u8]) -> Result<(), BackupError> {
        let file = File::options().append(true).open(&path);
        file.and_then(|mut file| file.write_all(bytes)).map_err(failed(&path))?;
        self.unsynced.insert(path);
        self.unsynced_bytes += bytes.len() as u64;
        if self.unsynced_bytes >= SYNC_BYTES { self.sync() } else { Ok(()) }
    }

    /// Makes all that was added durable.
    pub fn sync(&mut self) -> Result<(), BackupError> {
        self.unsynced_bytes = 0;
        std::mem::take(&mut self.unsynced).iter().try_for_each(|path| files::sync(path))
    }
}

/// The chunks of `GROUP.chunks`. Its end follows only a checksum that matches.
struct Rows {
    path: PathBuf,
    file: File,
    saved: SavedGroup,
    key: Key,
    decoder: Decoder,
    left: u64,
    crc: u32,
    cut: Option<Cut>,
}

impl Rows {
    fn open(dir: &Path, saved: &SavedGroup, key: &Key) -> Result<Self, BackupError> {
        let path = chunks_path(dir, saved.group);
        let file = files::open(&path)?;
        let left = file.metadata().map_err(failed(&path))?.len();
        if left != saved.bytes {
            let what = format!("it has {left} bytes of {:?}, not {}", saved.title, saved.bytes);
            return Err(damaged(&path, what));
        }
        Ok(Self {
            path,
            file,
            saved: saved.clone(),
            key: key.clone(),
            decoder: Decoder::default(),
            left,
            crc: 0,
            cut: None,
        })
    }

    /// The next one, without its cut.
    fn next(&mut self) -> Result<Option<Chunk>, BackupError> {
        loop {
            let broken =
                |error| damaged(&self.path, format!("a chunk of {:?}: {error}", self.saved.title));
            if let Some(mut chunk) = self.decoder.take().map_err(broken)? {
                self.cut = chunk.cut.take();
                return Ok(Some(chunk));
            }
            if self.left == 0 {
                break;
            }
            let part = self.read()?;
            self.decoder.push(&part);
        }
        let SavedGroup { index, term, .. } = self.saved;
        let entry = self.cut.as_ref().map(|cut| (cut.applied.get(), cut.term.get()));
        match self.decoder.is_empty() && entry == Some((index, term)) {
            true => Ok(None),
            false => Err(damaged(&self.path, format!("it does not end with entry {index}"))),
        }
    }

    /// Some more of the file's plain bytes; none if it is encrypted and there is no key.
    fn read(&mut self) -> Result<Vec<u8>, BackupError> {
        if !self.saved.is_encrypted() {
            let mut part = vec![0; self.left.min(PART_BYTES_MAX as u64) as usize];
            read_exact(&mut self.file, &self.path, &mut part)?;
            return self.count(&part).map(|()| part);
        }
        let frame = Frame::read(&mut self.file, &self.path, Place::Rows)?;
        self.count(&frame.0)?;
        self.key.as_ref().map_or(Ok(Vec::new()), |key| frame.decrypt(&**key, &self.path))
    }

    fn count(&mut self, stored: &[u8]) -> Result<(), BackupError> {
        self.left = self.left.saturating_sub(stored.len() as u64);
        self.crc = crc::append(self.crc, stored);
        if self.left == 0 && self.crc != self.saved.crc32c {
            let what = format!("the data of {:?} does not match its checksum", self.saved.title);
            return Err(damaged(&self.path, what));
        }
        Ok(())
    }
}

/// A part's bytes, as chunks. Its file may be longer, after an interrupted backup. It has a `key` only if it is encrypted.
fn pieces(
    path: PathBuf,
    group: u64,
    part: Part,
    key: Key,
) -> impl Iterator<Item = Result<Chunk, BackupError>> {
    let (mut reached, mut file, mut decrypted) = (part.start, None, Vec::new());
    let mut read = move || {
        let from = reached.stored;
        if from >= part.end.stored {
            return Ok(None);
        }
        let file = match &mut file {
            Some(file) => file,
            None => file.insert(files::open(&path)?),
        };
        let length =
            (part.end.stored.min((from + 1).next_multiple_of(PIECE_BYTES)) - from) as usize;
        let piece = match &key {
            Some(key) => {
                while decrypted.len() < length {
                    let place = Place::Part {
                        group,
                        file: part.file,
                        offset: from + decrypted.len() as u64,
                    };
                    decrypted.extend(Frame::read(file, &path, place)?.decrypt(&**key, &path)?);
                }
                let rest = decrypted.split_off(length);
                std::mem::replace(&mut decrypted, rest)
            }
            None => {
                let mut piece = vec![0; length];
                read_exact(file, &path, &mut piece).map(|()| piece)?
            }
        };
        let next =
            reached.after(&piece).filter(|it| it.stored < part.end.stored || *it == part.end);
        reached = next.ok_or_else(|| damaged(&path, "it does not match its checksums"))?;
        let key = Bytes::copy_from_slice(&piece_key(part.file, from));
        Ok(Some(Chunk { rows: vec![(key, Some(piece.into()))], ..Chunk::default() }))
    };
    std::iter::from_fn(move || read().transpose())
}

/// A group as one snapshot. The caller stops at the first error.
pub(super) fn snapshot(
    dir: PathBuf,
    saved: SavedGroup,
    key: Key,
) -> impl Iterator<Item = Result<Chunk, BackupError>> {
    assert!(key.is_some() || !saved.is_encrypted(), "{:?} needs a key", saved.title);
    let of_parts = key.clone().filter(|_| saved.is_encrypted());
    let parts = Vec::from_iter(saved.parts().map(|it| (part_path(&dir, saved.group, &it), it)));
    let group = saved.group;
    let mut pieces =
        parts.into_iter().flat_map(move |(path, part)| pieces(path, group, part, of_parts.clone()));
    let (mut rows, mut has_rows) = (None, true);
    let mut next = move || {
        let rows = match &mut rows {
            Some(rows) => rows,
            None => rows.insert(Rows::open(&dir, &saved, &key)?),
        };
        if has_rows && let Some(chunk) = rows.next()? {
            return Ok(Some(chunk));
        }
        has_rows = false;
        // Behind the rows: an early pass may say of a file that it does not exist, which deletes it.
        let last = || Some(Ok(Chunk { cut: Some(rows.cut.take()?), ..Chunk::default() }));
        pieces.next().or_else(last).transpose()
    };
    std::iter::from_fn(move || next().transpose())
}

/// Checks a group's chunks, and that their rows name exactly its parts.
pub(super) fn check_rows(dir: &Path, saved: &SavedGroup, key: &Key) -> Result<(), BackupError> {
    let (mut rows, mut ends, mut has_pieces) =
        (Rows::open(dir, saved, key)?, BTreeMap::new(), false);
    if saved.is_encrypted() && key.is_none() {
        while rows.left > 0 {
            rows.read()?;
        }
        return Ok(());
    }
    while let Some(chunk) = rows.next()? {
        if let Some(range) = &chunk.range {
            ends.retain(|key: &Vec<u8>, _| {
                !RangeBounds::<[u8]>::contains(&range.bounds(), &key[..])
            });
        }
        has_pieces |= chunk.rows.iter().any(|(key, _)| piece_of(key).is_some());
        let of_files = chunk.rows.iter().filter(|(key, _)| file_of(key).is_some());
        ends.extend(
            of_files.map(|(key, end)| (key.to_vec(), end.as_deref().map(Bytes::copy_from_slice))),
        );
    }
    let named = ends.into_iter().filter_map(|(key, end)| file_of(&key).zip(end));
    match has_pieces || named.eq(saved.file_ends().map(|(file, end)| (file, end.encode()))) {
        true => Ok(()),
        false => Err(damaged(&rows.path, "it names other state files than the manifest")),
    }
}

pub(super) fn check_part(
    dir: &Path,
    saved: &SavedGroup,
    part: Part,
    key: &Key,
) -> Result<(), BackupError> {
    let path = part_path(dir, saved.group, &part);
    if !saved.is_encrypted() || key.is_some() {
        let key = key.clone().filter(|_| saved.is_encrypted());
        return pieces(path, saved.group, part, key).try_for_each(|piece| piece.map(drop));
    }
    let (mut file, mut reached) = (files::open(&path)?, part.start.stored);
    while reached < part.end.stored {
        let place = Place::Part { group: saved.group, file: part.file, offset: reached };
        reached += Frame::read(&mut file, &path, place)?.plain_bytes();
    }
    match reached == part.end.stored {
        true => Ok(()),
        false => Err(damaged(&path, "it does not end where the manifest says")),
    }
}

/// Checks all files of a group.
pub(super) fn check(dir: &Path, saved: &SavedGroup, key: &Key) -> Result<(), BackupError> {
    check_rows(dir, saved, key)?;
    saved.parts().try_for_each(|part| check_part(dir, saved, part, key))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug)]
    struct Reversal;

    impl Encrypt for Reversal {
        fn recipients(&self) -> Vec<String> {
            vec!["anybody".into()]
        }

        fn encrypt(&self, plain: &[u8]) -> std::io::Result<Vec<u8>> {
            Ok(plain.iter().rev().copied().collect())
        }
    }

    #[test]
    fn an_encrypted_part_in_the_place_of_another_is_found_without_the_key() {
        let dir = tempfile::tempdir().unwrap();
        let saved = SavedGroup { encrypted_to: Some(1), ..SavedGroup::default() };
        let mut writer = Writer::new(dir.path().into(), saved, true, Some(Arc::new(Reversal)));
        for file in [1, 2] {
            writer.add_piece((file, 0), &[file as u8; 1_000]).unwrap();
        }
        let (dir, saved) = (dir.path(), &writer.saved);
        let [first, second] = Vec::from_iter(saved.parts()).try_into().unwrap();
        check_part(dir, saved, second, &None).unwrap();
        let [from, to] = [first, second].map(|part| part_path(dir, saved.group, &part));
        std::fs::copy(from, to).unwrap();
        assert!(matches!(check_part(dir, saved, second, &None), Err(BackupError::Damaged { .. })));
    }
}
