//! One group's state as its machine sees it: the active buffer, the frozen one and the durable rows, read as one.

use std::collections::btree_map;
use std::iter::Peekable;
use std::ops::{Bound, Range, RangeBounds};
use std::sync::Arc;

use bytes::Bytes;
use polyraft_core::ids::{GroupId, LogIndex, Term};
use polyraft_core::limits::{STATE_KEY_BYTES_MAX, STATE_VALUE_BYTES_MAX};
use polyraft_core::ports::files::Block;
use polyraft_core::ports::state_machine::{State, StateError};
use polyraft_core::ports::{BufferedKey, Cut, GroupState, StateFlush, StorageError};

use crate::field_reader::Malformed;
use crate::file_store::{FileStore, Folder};
use crate::state::applied_row::{self, AppliedRow};
use crate::state::digest::{Rows, StoredRow};
use crate::state::open_groups::{OpenGroup, OpenGroups};
use crate::state::state_store::TableStateStore;
use crate::state::unflushed::Unflushed;
use crate::state::write_buffer::{self, WriteBuffer};
use crate::state::{files, masked_row, parts};
use crate::table::{TableStore, is_empty_range};

/// One group's state: two buffers over the durable base.
#[derive(Debug)]
pub(super) struct BufferedState<T> {
    table: T,
    rows: Rows,
    open: Arc<OpenGroup>,
    groups: Arc<OpenGroups>,
    files: (Arc<dyn FileStore>, Folder),
    cut: Option<Cut>,
    group: GroupId,
    applied: (LogIndex, Term),
    active: WriteBuffer,
    frozen: Option<StateFlush>,
    /// The applied index as of the last freeze.
    frozen_applied: LogIndex,
    /// The buffers have the rest of an interrupted flush, so the base may have newer rows than they.
    has_parts: bool,
    unflushed: Unflushed,
}

impl<T: TableStore> BufferedState<T> {
    pub fn open(store: &TableStateStore<T>, group: GroupId) -> Result<Self, StorageError> {
        let (read, mut active) = (store.table.read()?, WriteBuffer::default());
        let AppliedRow::Applied { index, term, placement, installed, has_parts } =
            applied_row::load(&read, group)?
        else {
            let what = "state: its reset was interrupted".into();
            return Err(StorageError::Corrupt { group, what });
        };
        if has_parts {
            parts::load(&read, group, index, &mut active)?;
        }
        let rows = Rows { group, side: placement.side };
        let is_listed = rows.is_listed(&read)? || index == LogIndex::ZERO && store.has_digests();
        store.groups.set_placement(group, placement);
        Ok(Self {
            table: store.table.clone(),
            rows,
            open: store.groups.open(group, index, is_listed),
            groups: store.groups.clone(),
            files: (store.files.clone(), files::folder(group, placement.side)),
            cut: installed.map(|configuration| Cut { applied: index, term, configuration }),
            group,
            applied: (index, term),
            active,
            frozen: None,
            frozen_applied: index,
            has_parts,
            unflushed: Unflushed::of(store.unflushed.clone()),
        })
    }

    pub fn folder(&self) -> Folder {
        self.files.1
    }

    /// A transaction that has all that was flushed.
    fn read(&self) -> Result<T::Read<'_>, StateError> {
        let read = self.table.read()?;
        applied_row::check_reached(&read, self.group, self.open.durable())?;
        Ok(read)
    }

    fn corrupt(&self, rule: Malformed) -> StateError {
        StorageError::Corrupt { group: self.group, what: rule.to_string() }.into()
    }

    /// Visits the rows of the buffers and of the base as one, while `visit` returns true.
    fn scan_rows(
        &self,
        (from, to): (Bound<&[u8]>, Bound<&[u8]>),
        reverse: bool,
        visit: &mut impl FnMut(&[u8], Row<'_>) -> Result<bool, Malformed>,
    ) -> Result<(), StateError> {
        if is_empty_range(from, to) {
            return Ok(());
        }
        let frozen = self.frozen.as_ref().map(|frozen| frozen.writes.range::<[u8], _>((from, to)));
        let mut buffered = Layers {
            upper: Directed { range: self.active.writes().range::<[u8], _>((from, to)), reverse }
                .peekable(),
            lower: Directed { range: frozen.unwrap_or_default(), reverse }.peekable(),
            reverse,
        }
        .peekable();
        let mut wants_more = true;
        self.rows.scan(&self.read()?, (from, to), reverse, &mut |row| {
            let key = row.key();
            while let Some((next, value)) =
                buffered.next_if(|(next, _)| !is_after(next, key, reverse))
            {
                wants_more =
                    value.as_ref().map_or(Ok(true), |it| visit(next, Row::Buffered(it)))?;
                if !wants_more || **next == *key {
                    return Ok(wants_more);
                }
            }
            wants_more = visit(key, Row::Stored(row))?;
            Ok(wants_more)
        })?;
        while wants_more && let Some((key, value)) = buffered.next() {
            let visited = value.as_ref().map_or(Ok(true), |it| visit(key, Row::Buffered(it)));
            wants_more = visited.map_err(|rule| self.corrupt(rule))?;
        }
        Ok(())
    }
}

/// A value as a scan finds it.
enum Row<'r> {
    Buffered(&'r Bytes),
    Stored(StoredRow<'r>),
}

impl<T: TableStore> State for BufferedState<T> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StateError> {
        check_key(key)?;
        if let Some(value) = self.active.writes().get(key) {
            return Ok(value.clone());
        }
        if let Some(value) = self.frozen.as_ref().and_then(|frozen| frozen.writes.get(key)) {
            return Ok(value.clone());
        }
        Ok(self.rows.get(&self.read()?, key)?)
    }

    fn put(&mut self, key: &[u8], value: Bytes) -> Result<(), StateError> {
        check_key(key)?;
        if value.len() > STATE_VALUE_BYTES_MAX {
            return Err(StateError::ValueSize { bytes: value.len() });
        }
        self.active.write(key, Some(value));
        Ok(())
    }

    fn delete(&mut self, key: &[u8]) -> Result<(), StateError> {
        check_key(key)?;
        self.active.write(key, None);
        Ok(())
    }

    fn scan(
        &self,
        from: Bound<&[u8]>,
        to: Bound<&[u8]>,
        reverse: bool,
        visit: &mut dyn FnMut(&[u8], &Bytes) -> bool,
    ) -> Result<(), StateError> {
        self.scan_rows((from, to), reverse, &mut |key, row| {
            Ok(match row {
                Row::Buffered(value) => visit(key, value),
                Row::Stored(row) => visit(key, &Bytes::copy_from_slice(row.value()?)),
            })
        })
    }

    fn scan_keys(
        &self,
        from: Bound<&[u8]>,
        to: Bound<&[u8]>,
        reverse: bool,
        visit: &mut dyn FnMut(&[u8], usize) -> bool,
    ) -> Result<(), StateError> {
        self.scan_rows((from, to), reverse, &mut |key, row| {
            let bytes = match row {
                Row::Buffered(value) => value.len(),
                Row::Stored(row) => row.value_bytes()?,
            };
            Ok(visit(key, bytes))
        })
    }

    fn newest_version(
        &self,
        from: Bound<&[u8]>,
        to: Bound<&[u8]>,
        visit: &mut dyn FnMut(&[u8], &Bytes),
    ) -> Result<(), StateError> {
        let mut buffers = [Some(self.active.writes()), self.frozen.as_ref().map(|it| &*it.writes)]
            .into_iter()
            .flatten();
        let buffered = buffers.find_map(|writes| {
            let first = writes.range::<[u8], _>((from, Bound::Unbounded)).next();
            first
                .filter(|(key, _)| RangeBounds::<[u8]>::contains(&(Bound::Unbounded, to), &key[..]))
        });
        match buffered {
            Some((key, Some(value))) if !self.has_parts => {
                visit(key, value);
                Ok(())
            }
            // The buffers need no second search.
            None if !is_empty_range(from, to) => {
                Ok(self.rows.scan(&self.read()?, (from, to), false, &mut |row| {
                    visit(row.key(), &Bytes::copy_from_slice(row.value()?));
                    Ok(false)
                })?)
            }
            _ => self.scan(from, to, false, &mut |key, value| {
                visit(key, value);
                false
            }),
        }
    }
}

impl<T: TableStore> GroupState for BufferedState<T> {
    fn applied(&self) -> (LogIndex, Term) {
        self.applied
    }

    fn durable_applied(&self) -> LogIndex {
        self.open.durable()
    }

    fn cut(&self) -> Option<Cut> {
        self.cut.clone()
    }

    fn check_applied(&self) -> Result<(), StorageError> {
        applied_row::load(&self.table.read()?, self.group).map(drop)
    }

    fn stored_file(&self, file: u64, range: Range<u64>) -> Result<Vec<u8>, StorageError> {
        files::read(&*self.files.0, self.files.1, file, range)
    }

    fn report_plain(&self, block: Block) -> Result<bool, StorageError> {
        let stores = (&self.table, &*self.files.0);
        masked_row::report_plain(stores, &self.groups.unmasked, self.rows, block)
    }

    fn set_applied(&mut self, index: LogIndex, term: Term) {
        let (group, applied) = (self.group, self.applied.0);
        assert!(index >= applied, "group {group}: applied {index} after {applied}");
        self.applied = (index, term);
        self.active.mark_applied();
        self.unflushed.applied(self.active.bytes());
    }

    fn begin(&mut self) {
        self.active.begin();
    }

    fn rollback(&mut self) {
        self.active.rollback();
    }

    fn buffered_bytes(&self) -> usize {
        self.active.bytes()
    }

    fn freeze(&mut self) -> Option<StateFlush> {
        let (applied, applied_term) = self.applied;
        if self.frozen.is_some() || applied == self.frozen_applied {
            return None;
        }
        let writes = Arc::new(self.active.freeze());
        let flush =
            StateFlush { group: self.group, applied, applied_term, writes, is_unread: false };
        self.frozen_applied = applied;
        self.unflushed.freeze();
        self.frozen = Some(flush.clone());
        Some(flush)
    }

    fn unflushed(&self) -> Option<(LogIndex, StateFlush)> {
        let (applied, applied_term) = self.applied;
        let writes = Arc::new(self.active.writes().clone());
        Some((
            self.frozen_applied,
            StateFlush { group: self.group, applied, applied_term, writes, is_unread: false },
        ))
    }

    fn flushed(&mut self) {
        if let Some(frozen) = self.frozen.take() {
            self.open.set_durable(frozen.applied);
            self.has_parts = false;
            self.unflushed.flushed();
            write_buffer::free(frozen.writes);
        }
    }
}

/// A buffer's range, in either direction.
struct Directed<'a> {
    range: btree_map::Range<'a, BufferedKey, Option<Bytes>>,
    reverse: bool,
}

impl<'a> Iterator for Directed<'a> {
    type Item = (&'a BufferedKey, &'a Option<Bytes>);

    fn next(&mut self) -> Option<Self::Item> {
        if self.reverse { self.range.next_back() } else { self.range.next() }
    }
}

/// The active buffer over the frozen one.
struct Layers<'a> {
    upper: Peekable<Directed<'a>>,
    lower: Peekable<Directed<'a>>,
    reverse: bool,
}

impl<'a> Iterator for Layers<'a> {
    type Item = (&'a BufferedKey, &'a Option<Bytes>);

    fn next(&mut self) -> Option<Self::Item> {
        let (Some((upper, _)), Some((lower, _))) = (self.upper.peek(), self.lower.peek()) else {
            return self.upper.next().or_else(|| self.lower.next());
        };
        if upper == lower {
            self.lower.next();
        } else if is_after(upper, lower, self.reverse) {
            return self.lower.next();
        }
        self.upper.next()
    }
}

/// Whether `key` comes after `other` in the direction of the scan.
fn is_after(key: &[u8], other: &[u8], reverse: bool) -> bool {
    if reverse { key < other } else { key > other }
}

fn check_key(key: &[u8]) -> Result<(), StateError> {
    match key.len() {
        1..=STATE_KEY_BYTES_MAX => Ok(()),
        bytes => Err(StateError::KeySize { bytes }),
    }
}
