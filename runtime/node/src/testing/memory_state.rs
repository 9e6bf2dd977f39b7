//! Memory state: a [`State`] for tests without a node.

use std::collections::BTreeMap;
use std::ops::Bound::{self, Excluded, Included};

use bytes::Bytes;
use polyraft_core::apply::files::check_append;

use crate::limits::{STATE_KEY_BYTES_MAX, STATE_KEY_RESERVED, STATE_VALUE_BYTES_MAX};
use crate::{Restore, State, StateError};

/// An ordered state in memory, with the runtime's limits on keys, values and files. It rolls nothing back.
///
/// # Examples
/// ```
/// # use polyraft::{State, testing::MemoryState};
/// let mut state = MemoryState::default();
/// state.put(b"job/1", "resize".into())?;
/// state.emit("added job 1".into())?;
/// assert_eq!(state.emitted(), ["added job 1"]);
/// # Ok::<(), polyraft::StateError>(())
/// ```
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct MemoryState {
    rows: BTreeMap<Bytes, Bytes>,
    pub(super) emitted: Vec<Bytes>,
    pub(super) files: Files,
    pub(super) last_restore: Option<Restore>,
}

/// State files. A clone shares their bytes.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Files {
    data: BTreeMap<u64, Bytes>,
    highest: Option<u64>,
}

impl Files {
    /// Those of another state, which does not tell which ids it has used up.
    pub fn of(state: &dyn State) -> Result<Self, StateError> {
        let mut files = Self::default();
        for (file, length) in state.file_lengths()? {
            let positions = (0..length).step_by(STATE_VALUE_BYTES_MAX);
            let parts =
                positions.map(|at| Ok(state.read_file(file, at, usize::MAX)?.unwrap_or_default()));
            files.data.insert(file, parts.collect::<Result<Vec<_>, StateError>>()?.concat().into());
            files.highest = Some(file);
        }
        Ok(files)
    }
}

impl MemoryState {
    /// All keys with their values.
    pub fn rows(&self) -> &BTreeMap<Bytes, Bytes> {
        &self.rows
    }

    /// The changes passed to [`State::emit`], in order.
    pub fn emitted(&self) -> &[Bytes] {
        &self.emitted
    }

    /// Sets what [`State::last_restore`] answers, for a test that calls `after_restore` itself.
    pub fn set_last_restore(&mut self, restore: Restore) {
        self.last_restore = Some(restore);
    }
}

impl State for MemoryState {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StateError> {
        match check_key(key) {
            Ok(()) | Err(StateError::ReservedKey) => Ok(self.rows.get(key).cloned()),
            Err(error) => Err(error),
        }
    }

    fn put(&mut self, key: &[u8], value: Bytes) -> Result<(), StateError> {
        check_key(key)?;
        if value.len() > STATE_VALUE_BYTES_MAX {
            return Err(StateError::ValueSize { bytes: value.len() });
        }
        self.rows.insert(Bytes::copy_from_slice(key), value);
        Ok(())
    }

    fn delete(&mut self, key: &[u8]) -> Result<(), StateError> {
        check_key(key)?;
        self.rows.remove(key);
        Ok(())
    }

    fn scan(
        &self,
        from: Bound<&[u8]>,
        to: Bound<&[u8]>,
        reverse: bool,
        visit: &mut dyn FnMut(&[u8], &Bytes) -> bool,
    ) -> Result<(), StateError> {
        // `range` panics on bounds that cross.
        let mut rows = match (from, to) {
            (Excluded(from), Excluded(to)) if from == to => return Ok(()),
            (Included(from) | Excluded(from), Included(to) | Excluded(to)) if from > to => {
                return Ok(());
            }
            bounds => self.rows.range::<[u8], _>(bounds),
        };
        let _ = match reverse {
            true => rows.rev().all(|(key, value)| visit(key, value)),
            false => rows.all(|(key, value)| visit(key, value)),
        };
        Ok(())
    }

    fn emit(&mut self, change: Bytes) -> Result<(), StateError> {
        if change.len() > STATE_VALUE_BYTES_MAX {
            return Err(StateError::ValueSize { bytes: change.len() });
        }
        self.emitted.push(change);
        Ok(())
    }

    fn append_to_file(&mut self, file: u64, parts: &[&[u8]]) -> Result<u64, StateError> {
        let Files { data, highest } = &mut self.files;
        let before = data.get(&file).cloned().unwrap_or_default();
        check_append(file, parts, before.is_empty().then_some((data.len() as u64, *highest)))?;
        if parts.iter().any(|part| !part.is_empty()) {
            data.insert(file, [&[&before[..]], parts].concat().concat().into());
            *highest = (*highest).max(Some(file));
        }
        Ok(before.len() as u64)
    }

    fn remove_file(&mut self, file: u64) -> Result<(), StateError> {
        self.files.data.remove(&file);
        Ok(())
    }

    fn read_file(
        &self,
        file: u64,
        position: u64,
        bytes_max: usize,
    ) -> Result<Option<Bytes>, StateError> {
        Ok(self.files.data.get(&file).map(|data| {
            let from = position.min(data.len() as u64) as usize;
            data.slice(from..data.len().min(from + bytes_max.min(STATE_VALUE_BYTES_MAX)))
        }))
    }

    fn file_lengths(&self) -> Result<BTreeMap<u64, u64>, StateError> {
        Ok(self.files.data.iter().map(|(file, data)| (*file, data.len() as u64)).collect())
    }

    fn last_restore(&self) -> Option<Restore> {
        self.last_restore
    }
}

fn check_key(key: &[u8]) -> Result<(), StateError> {
    match key.len() {
        _ if key.first() == Some(&STATE_KEY_RESERVED) => Err(StateError::ReservedKey),
        1..=STATE_KEY_BYTES_MAX => Ok(()),
        bytes => Err(StateError::KeySize { bytes }),
    }
}
