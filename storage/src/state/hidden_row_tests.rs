//! Goal: a start deletes no state file because a row is missing. Method: the row is hidden on a disk in memory.

use std::sync::Arc;

use bytes::Bytes;
use polyraft_core::apply::executor::Executor;
use polyraft_core::entry::{EntryKind, LogEntry};
use polyraft_core::ids::{GroupId, LogIndex, Term};
use polyraft_core::ports::StateStore;
use polyraft_core::ports::files::end_key;
use polyraft_core::ports::state_machine::{
    ApplyContext, ApplyError, Response, State, StateMachine,
};
use polyraft_core::proposals::batch::{self, Unit};

use crate::state::state_store::{APPLIED, FullKey, STATE, STATE_TABLES, TableStateStore};
use crate::table::memory::MemoryTable;
use crate::table::{TableId, TableStore, WriteSize};

const GROUP: GroupId = GroupId::new(1);

/// Appends each command to two files.
struct TwoFiles;

impl StateMachine for TwoFiles {
    fn apply(
        &mut self,
        state: &mut dyn State,
        _: &ApplyContext,
        command: &[u8],
    ) -> Result<Response, ApplyError> {
        state.append_to_file(1, &[command])?;
        state.append_to_file(2, &[command])?;
        Ok(Response::Accepted(Bytes::new()))
    }

    fn query(&self, _: &dyn State, _: &[u8]) -> Result<Bytes, ApplyError> {
        Ok(Bytes::new())
    }
}

fn is_damage_and_keeps_the_files(table: TableId, hidden: &[u8]) {
    let disk = MemoryTable::new(STATE_TABLES.len());
    let start = || TableStateStore::with_files(disk.clone(), Arc::new(disk.files()));
    let store = start();
    let mut executor = Executor::new(GROUP, Box::new(TwoFiles), store.open(GROUP).unwrap());
    executor.open().unwrap();
    let (index, term) = (LogIndex::new(1), Term::new(1));
    let data = batch::encode(1, [Unit::single("a record".into())].iter());
    executor.apply(&LogEntry { index, term, kind: EntryKind::Normal, data }).unwrap();
    store.flush(&[executor.state().freeze().unwrap()]).unwrap();
    let bytes = store.file_bytes();
    assert!(bytes > 0);

    disk.write(WriteSize::default(), &mut |write| write.delete(table, hidden)).unwrap();
    let store = start();
    store.remove_unused_files(|_| Some(LogIndex::ZERO)).unwrap();
    assert!(store.open(GROUP).is_err_and(|error| error.is_damage()));
    assert_eq!(store.file_bytes(), bytes);

    store.reset(GROUP).unwrap();
    assert_eq!((store.open(GROUP).unwrap().applied().0, store.file_bytes()), (LogIndex::ZERO, 0));
}

#[test]
fn a_state_without_its_applied_index_is_not_taken_for_a_new_one() {
    is_damage_and_keeps_the_files(APPLIED, &GROUP.get().to_be_bytes());
}

#[test]
fn a_file_without_its_row_is_not_taken_for_a_removed_one() {
    for file in [1, 2] {
        is_damage_and_keeps_the_files(STATE, FullKey::new(GROUP, &end_key(file)).as_slice());
    }
}
