//! Machine state: a group's state as its machine sees it, without the runtime's own keys.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::ops::Bound;

use bytes::Bytes;

use crate::apply::files;
use crate::ids::GroupId;
use crate::limits::{STATE_KEY_BYTES_MAX_BEFORE_3, STATE_KEY_RESERVED, STATE_VALUE_BYTES_MAX};
use crate::mutation::Mutation;
use crate::ports::state_machine::Restore;
use crate::ports::state_machine::{ApplyError, State, StateError};
use crate::ports::{GroupState, StorageError};

pub(super) struct MachineState {
    group: GroupId,
    pub state: Box<dyn GroupState>,
    /// The commands that are being applied. Files share large parts of them.
    pub entry: Bytes,
    /// Whether the write buffer has appends to files and no removal; `None` if it has neither.
    pub only_appends: Option<bool>,
    /// For machines with storage of their own.
    pub is_read_only: bool,
    pub key_bytes_max: usize,
    pub last_restore: Option<Restore>,
    /// What a read met, as the machine may not pass it on.
    pub damage: RefCell<Option<StorageError>>,
    /// The changes of the entry that is being applied.
    pub emitted: Vec<Bytes>,
    /// How many there were when the unit of work began.
    emitted_before: usize,
}

impl MachineState {
    pub fn new(group: GroupId, state: Box<dyn GroupState>) -> Self {
        let key_bytes_max = STATE_KEY_BYTES_MAX_BEFORE_3;
        let (entry, damage, emitted, emitted_before) = Default::default();
        Self {
            group,
            state,
            entry,
            only_appends: None,
            is_read_only: false,
            last_restore: None,
            key_bytes_max,
            damage,
            emitted,
            emitted_before,
        }
    }

    #[inline]
    pub fn begin(&mut self) {
        self.state.begin();
        self.emitted_before = self.emitted.len();
    }

    pub fn rollback(&mut self) {
        self.state.rollback();
        if !Mutation::RejectedChangesKept.is_on() {
            self.emitted.truncate(self.emitted_before);
        }
    }

    /// Works on the runtime's own rows.
    pub fn reserved<T>(
        &mut self,
        work: impl FnOnce(&mut dyn State) -> Result<T, StateError>,
    ) -> Result<T, StateError> {
        let done = work(&mut *self.state);
        self.noted(done)
    }

    /// Remembers the damage that a read met, if any.
    pub fn noted<T>(&self, read: Result<T, StateError>) -> Result<T, StateError> {
        match &read {
            Err(StateError::Storage(StorageError::Corrupt { group, what })) => {
                let damage = StorageError::Corrupt { group: *group, what: what.clone() };
                self.damage.replace(Some(damage));
            }
            // It must not hide a damaged row, which takes the replica out of service.
            Err(StateError::Storage(StorageError::BadBlock { group, file, block })) => {
                let damage = StorageError::BadBlock { group: *group, file: *file, block: *block };
                self.damage.borrow_mut().get_or_insert(damage);
            }
            _ => {}
        }
        read
    }

    /// The same for damage that the machine has found by itself, and returns.
    pub fn reported<T>(&self, result: Result<T, ApplyError>) -> Result<T, ApplyError> {
        match result {
            Err(ApplyError::State(error)) => Ok(self.noted(Err(error))?),
            result => result,
        }
    }

    fn check_length(&self, key: &[u8]) -> Result<(), StateError> {
        let bytes = key.len();
        if bytes > self.key_bytes_max { Err(StateError::KeySize { bytes }) } else { Ok(()) }
    }

    fn check_write(&self, key: &[u8]) -> Result<(), StateError> {
        match is_reserved(key) {
            true => Err(StateError::ReservedKey),
            false if self.is_read_only => Err(StateError::OwnStorage),
            false => self.check_length(key),
        }
    }
}

fn is_reserved(key: &[u8]) -> bool {
    key.first() == Some(&STATE_KEY_RESERVED)
}

impl State for MachineState {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StateError> {
        if is_reserved(key) {
            return Ok(None);
        }
        self.check_length(key)?;
        self.noted(self.state.get(key))
    }

    fn put(&mut self, key: &[u8], value: Bytes) -> Result<(), StateError> {
        self.check_write(key)?;
        self.state.put(key, value)
    }

    fn delete(&mut self, key: &[u8]) -> Result<(), StateError> {
        self.check_write(key)?;
        self.state.delete(key)
    }

    fn scan(
        &self,
        from: Bound<&[u8]>,
        to: Bound<&[u8]>,
        reverse: bool,
        visit: &mut dyn FnMut(&[u8], &Bytes) -> bool,
    ) -> Result<(), StateError> {
        let visit = &mut |key: &[u8], value: &Bytes| is_reserved(key) || visit(key, value);
        self.noted(self.state.scan(from, to, reverse, visit))
    }

    fn scan_keys(
        &self,
        from: Bound<&[u8]>,
        to: Bound<&[u8]>,
        reverse: bool,
        visit: &mut dyn FnMut(&[u8], usize) -> bool,
    ) -> Result<(), StateError> {
        let visit = &mut |key: &[u8], bytes| is_reserved(key) || visit(key, bytes);
        self.noted(self.state.scan_keys(from, to, reverse, visit))
    }

    fn newest_version(
        &self,
        from: Bound<&[u8]>,
        to: Bound<&[u8]>,
        visit: &mut dyn FnMut(&[u8], &Bytes),
    ) -> Result<(), StateError> {
        let mut is_hidden = false;
        self.noted(self.state.newest_version(
            from,
            to,
            &mut |key, value| match is_reserved(key) {
                true => is_hidden = true,
                false => visit(key, value),
            },
        ))?;
        if !is_hidden {
            return Ok(());
        }
        self.scan(from, to, false, &mut |key, value| {
            visit(key, value);
            false
        })
    }

    fn emit(&mut self, change: Bytes) -> Result<(), StateError> {
        if change.len() > STATE_VALUE_BYTES_MAX {
            return Err(StateError::ValueSize { bytes: change.len() });
        }
        self.emitted.push(change);
        Ok(())
    }

    fn append_to_file(&mut self, file: u64, parts: &[&[u8]]) -> Result<u64, StateError> {
        if self.is_read_only {
            return Err(StateError::OwnStorage);
        }
        self.only_appends.get_or_insert(true);
        let position = files::append(&mut *self.state, (self.group, file), parts, &self.entry);
        self.noted(position)
    }

    fn remove_file(&mut self, file: u64) -> Result<(), StateError> {
        self.only_appends = Some(false);
        let removed = files::remove(&mut *self.state, file);
        self.noted(removed)
    }

    fn read_file(
        &self,
        file: u64,
        position: u64,
        bytes_max: usize,
    ) -> Result<Option<Bytes>, StateError> {
        self.noted(files::read(&*self.state, (self.group, file), position, bytes_max))
    }

    fn file_length(&self, file: u64) -> Result<Option<u64>, StateError> {
        Ok(self.noted(files::end(&*self.state, self.group, file))?.map(|end| end.length()))
    }

    fn file_lengths(&self) -> Result<BTreeMap<u64, u64>, StateError> {
        let ends = self.noted(files::ends(&*self.state, self.group, 0, usize::MAX))?;
        Ok(ends.into_iter().map(|(file, end)| (file, end.length())).collect())
    }

    fn last_restore(&self) -> Option<Restore> {
        self.last_restore
    }

    fn key_bytes_max(&self) -> usize {
        self.key_bytes_max
    }
}
