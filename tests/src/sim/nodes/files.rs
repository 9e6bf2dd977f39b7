//! The machine of the workload `files`, which is otherwise that of snapshots: a ledger that also writes state files.
//!
//! Each command checks all files against the rows, so a replica that has lost, kept or mixed up bytes is faulted.

use bytes::Bytes;
use polyraft::{ApplyContext, ApplyError, GroupId, Response, State, StateMachine};
use polyraft_core::ports::files::{BLOCK_BYTES, FileEnd};
use polyraft_storage::file_store::FileStore;

use crate::harness::ledger::Ledger;
use crate::harness::memory_node::MemoryNode;

/// The row with the number of records so far.
const RECORDS: &[u8] = b"records";
const FILE_RECORDS: u64 = 16;
/// Files that are kept.
const FILES: u64 = 4;

pub(super) struct FileLedger;

/// Now and then one that crosses a block.
fn record(number: u64) -> Vec<u8> {
    number.to_be_bytes().repeat(if number % 50 == 49 { 9_000 } else { 1 + number as usize % 9 })
}

/// Returns the number of records.
fn checked(state: &dyn State) -> Result<u64, ApplyError> {
    let row = state.get(RECORDS)?.and_then(|row| row[..].try_into().ok());
    let records = row.map_or(0, u64::from_be_bytes);
    let end = records.div_ceil(FILE_RECORDS);
    let files = end.saturating_sub(FILES)..end;
    let is_right = |file: u64| {
        let numbers = file * FILE_RECORDS..records.min((file + 1) * FILE_RECORDS);
        let expected = Vec::from_iter(numbers.map(record)).concat();
        state.read_file(file, 0, usize::MAX).is_ok_and(|it| it.is_some_and(|it| it == expected))
    };
    match state.file_lengths()?.into_keys().eq(files.clone()) && files.into_iter().all(is_right) {
        true => Ok(records),
        false => Err(ApplyError::other(format!("the files do not have {records} records"))),
    }
}

/// Fails if the first checksum of one of the group's files is plain. That one is masked last.
pub(super) fn assert_masked(node: &MemoryNode, group: GroupId) {
    let disk = node.remains.disks.state.files();
    let state = node.parts.state.copies().files().expect("the store has files");
    for folder in disk.folders().expect("it is in memory") {
        for file in disk.list(folder).expect("it is in memory").into_keys() {
            let end = state.end(group, file).expect("it is in memory");
            if end.is_some_and(|end| end.stored >= BLOCK_BYTES) {
                let first = state.stored(group, file, 0..BLOCK_BYTES).expect("it is in memory");
                let is_plain = FileEnd::empty(file).after(&first).is_some();
                assert!(!is_plain, "file {file} of n{} has no mask", node.id);
            }
        }
    }
}

impl StateMachine for FileLedger {
    fn open(&mut self, state: &dyn State) -> Result<(), ApplyError> {
        checked(state).map(drop)
    }

    fn apply(
        &mut self,
        state: &mut dyn State,
        at: &ApplyContext,
        command: &[u8],
    ) -> Result<Response, ApplyError> {
        let number = checked(state)?;
        state.append_to_file(number / FILE_RECORDS, &[&record(number)])?;
        if let Some(old) = (number / FILE_RECORDS).checked_sub(FILES) {
            state.remove_file(old)?;
        }
        state.put(RECORDS, Bytes::copy_from_slice(&(number + 1).to_be_bytes()))?;
        Ledger::default().apply(state, at, command)
    }

    fn query(&self, state: &dyn State, query: &[u8]) -> Result<Bytes, ApplyError> {
        Ledger::default().query(state, query)
    }
}
