//! One group's files in a backup: written pass by pass, and read as one snapshot with every checksum. All of it blocks.
//!
//! ```text
//! GROUP.chunks             the chunks of all passes; the last cut counts
//! GROUP.FILE.START.part    bytes of a state file. The next backup links them, and adds a part with what is new
//! ```
//!
//! Format 1 has no parts: its chunks hold the state files too.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{Read, Write};
use std::ops::RangeBounds;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use polyraft_core::crc;
use polyraft_core::maintenance::PART_BYTES_MAX;
use polyraft_core::maintenance::frames::{self, Decoder};
use polyraft_core::ports::files::{BLOCK_BYTES, FileEnd, file_of, piece_key, piece_of};
use polyraft_core::ports::{Chunk, Cut};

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
    /// The parts that it has created. Others may be links, and never grow.
    own: BTreeSet<PathBuf>,
    unsynced: BTreeSet<PathBuf>,
    unsynced_bytes: u64,
}

impl Writer {
    /// Goes on with the files in `dir` that `saved` describes. Without `has_parts` it writes format 1.
    pub fn new(dir: PathBuf, saved: SavedGroup, has_parts: bool) -> Self {
        let (own, unsynced) = Default::default();
        Self { dir, saved, has_parts, own, unsynced, unsynced_bytes: 0 }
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
        self.append(path, piece)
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
    decoder: Decoder,
    left: u64,
    crc: u32,
    cut: Option<Cut>,
}

impl Rows {
    fn open(dir: &Path, saved: &SavedGroup) -> Result<Self, BackupError> {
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
            decoder: Decoder::default(),
            left,
            crc: 0,
            cut: None,
        })
    }

    /// The next one, without its cut.
    fn next(&mut self) -> Result<Option<Chunk>, BackupError> {
        let (path, SavedGroup { title, index, term, crc32c, .. }) = (&self.path, &self.saved);
        loop {
            let broken = |error| damaged(path, format!("a chunk of {title:?}: {error}"));
            if let Some(mut chunk) = self.decoder.take().map_err(broken)? {
                self.cut = chunk.cut.take();
                return Ok(Some(chunk));
            }
            if self.left == 0 {
                break;
            }
            let mut part = vec![0; self.left.min(PART_BYTES_MAX as u64) as usize];
            self.file.read_exact(&mut part).map_err(failed(path))?;
            self.left -= part.len() as u64;
            self.crc = crc::append(self.crc, &part);
            if self.left == 0 && self.crc != *crc32c {
                return Err(damaged(
                    path,
                    format!("the data of {title:?} does not match its checksum"),
                ));
            }
            self.decoder.push(&part);
        }
        let entry = self.cut.as_ref().map(|cut| (cut.applied.get(), cut.term.get()));
        match self.decoder.is_empty() && entry == Some((*index, *term)) {
            true => Ok(None),
            false => Err(damaged(path, format!("it does not end with entry {index}"))),
        }
    }
}

/// A part's bytes, as chunks. Its file may be longer, after an interrupted backup.
fn pieces(path: PathBuf, part: Part) -> impl Iterator<Item = Result<Chunk, BackupError>> {
    let mut reached = part.start;
    let mut read = move || {
        let from = reached.stored;
        if from >= part.end.stored {
            return Ok(None);
        }
        let upto = part.end.stored.min((from + 1).next_multiple_of(PIECE_BYTES));
        let mut piece = vec![0; (upto - from) as usize];
        let read = files::open(&path)?.read_exact_at(&mut piece, from - part.start.stored);
        read.map_err(|error| match error.kind() {
            std::io::ErrorKind::UnexpectedEof => damaged(&path, "it is too short"),
            _ => failed(&path)(error),
        })?;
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
) -> impl Iterator<Item = Result<Chunk, BackupError>> {
    let parts = Vec::from_iter(saved.parts().map(|it| (part_path(&dir, saved.group, &it), it)));
    let mut pieces = parts.into_iter().flat_map(|(path, part)| pieces(path, part));
    let (mut rows, mut has_rows) = (None, true);
    let mut next = move || {
        let rows = match &mut rows {
            Some(rows) => rows,
            None => rows.insert(Rows::open(&dir, &saved)?),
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
pub(super) fn check_rows(dir: &Path, saved: &SavedGroup) -> Result<(), BackupError> {
    let (mut rows, mut ends, mut has_pieces) = (Rows::open(dir, saved)?, BTreeMap::new(), false);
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

pub(super) fn check_part(dir: &Path, group: u64, part: Part) -> Result<(), BackupError> {
    pieces(part_path(dir, group, &part), part).try_for_each(|piece| piece.map(drop))
}

/// Checks all files of a group.
pub(super) fn check(dir: &Path, saved: &SavedGroup) -> Result<(), BackupError> {
    check_rows(dir, saved)?;
    saved.parts().try_for_each(|part| check_part(dir, saved.group, part))
}
