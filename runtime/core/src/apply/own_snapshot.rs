//! Own snapshots: a machine's export as chunks of rows, and its import from them.
//!
//! ```text
//! sender:   the runtime's rows, then the export in pieces ─→ chunks, as of one entry
//! receiver: installed like any snapshot ─→ destroy, open, import, persist ─→ the pieces are deleted
//! ```
//!
//! Promise: the pieces stay durable until the machine has persisted them, so an interrupted import begins anew.
//! Everything here blocks. A panic of the machine is returned as an error.

use std::collections::VecDeque;
use std::error::Error;
use std::io::{self, Read};
use std::ops::Bound::{Excluded, Unbounded};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use bytes::{Buf, Bytes};

use crate::apply::executor::Executor;
use crate::apply::machine_state::MachineState;
use crate::apply::required_version;
use crate::error::panic_text;
use crate::ids::{GroupId, LogIndex, Term};
use crate::limits::STATE_KEY_RESERVED;
use crate::ports::own_storage::OwnStorage;
use crate::ports::state_machine::{ApplyError, StateError, StateMachine};
use crate::ports::{BufferedKey, Chunk, GroupState, StateFlush, StorageError};

/// Holds the number of pieces, big-endian. It is also the prefix of their keys.
const PIECES_KEY: &[u8] = &[STATE_KEY_RESERVED, b'i'];
/// Of one piece and one chunk. With its framing, a piece fills two parts on the wire.
const PIECE_BYTES: usize = (1 << 20) - 256;

/// Makes a machine that has not been opened.
pub type NewMachine<'a> = &'a dyn Fn() -> Box<dyn StateMachine>;

/// A snapshot of a group with its own storage, which is read while the group goes on applying.
pub struct Export {
    cut: (LogIndex, Term),
    /// The runtime's rows that are not sent yet.
    rows: VecDeque<(Bytes, Bytes)>,
    reader: Box<dyn Read + Send>,
    pieces: u64,
}

impl Export {
    /// Begins a snapshot as of the applied index. The machine persists first.
    ///
    /// # Errors
    /// The machine's or the state's. The executor is unharmed, and the call may be repeated.
    pub fn begin(executor: &mut Executor) -> Result<Self, ApplyError> {
        let (state, mut rows) = (executor.state(), VecDeque::new());
        let cut = state.applied();
        state.scan(Unbounded, Unbounded, false, &mut |key, value| {
            rows.push_back((Bytes::copy_from_slice(key), value.clone()));
            true
        })?;
        let own = executor.persisted_storage().filter(|_| cut.0 > LogIndex::ZERO);
        let own = own.ok_or_else(|| {
            failed("export", "it has failed to persist, or the log is still being replayed")
        })?;
        Ok(Self { cut, rows, reader: contained("export", || own.export())?, pieces: 0 })
    }

    /// Reads the next chunk, with the snapshot's entry if it is the last one.
    ///
    /// # Errors
    /// The reader's. The export must be dropped.
    pub fn next_chunk(&mut self) -> Result<(Chunk, Option<(LogIndex, Term)>), ApplyError> {
        let (mut chunk, mut bytes) = (Chunk::default(), 0);
        while bytes < PIECE_BYTES
            && let Some((key, value)) = self.rows.pop_front()
        {
            bytes += key.len() + value.len();
            chunk.rows.push((key, Some(value)));
        }
        if bytes > 0 {
            return Ok((chunk, None));
        }
        let mut piece = Vec::with_capacity(PIECE_BYTES);
        let mut next = self.reader.by_ref().take(PIECE_BYTES as u64);
        contained("export", || next.read_to_end(&mut piece).map_err(|it| failed("export", it)))?;
        let is_last = piece.len() < PIECE_BYTES;
        chunk.rows.push((piece_key(self.cut.0, self.pieces).to_vec().into(), Some(piece.into())));
        self.pieces += 1;
        if is_last {
            chunk.rows.push((PIECES_KEY.into(), Some(self.pieces.to_be_bytes().to_vec().into())));
        }
        Ok((chunk, is_last.then_some(self.cut)))
    }
}

impl Drop for Export {
    fn drop(&mut self) {
        let reader = std::mem::replace(&mut self.reader, Box::new(io::empty()));
        let _ = catch_unwind(AssertUnwindSafe(|| drop(reader)));
    }
}

/// An export that was installed in a group's state, and that its machine has yet to import.
#[derive(Debug, Clone, Copy)]
pub struct Import {
    group: GroupId,
    pieces: u64,
    /// The entry that it was exported at. A restored state goes on from a later one.
    cut: LogIndex,
}

impl Import {
    /// The import that a state needs, if any. The state was just opened.
    ///
    /// # Errors
    /// The state cannot be read.
    pub fn pending(group: GroupId, state: &dyn GroupState) -> Result<Option<Self>, ApplyError> {
        let row = if state.cut().is_some() { state.get(PIECES_KEY)? } else { None };
        let Some(row) = row else { return Ok(None) };
        let pieces = row[..].try_into().map_err(|_| incomplete(group))?;
        let mut cut = None;
        state.scan_keys(Excluded(PIECES_KEY), Unbounded, false, &mut |key, _| {
            cut = key.strip_prefix(PIECES_KEY).and_then(<[u8]>::first_chunk).copied();
            false
        })?;
        let cut = LogIndex::new(u64::from_be_bytes(cut.ok_or_else(|| incomplete(group))?));
        Ok(Some(Self { group, pieces: u64::from_be_bytes(pieces), cut }))
    }

    /// Replaces the machine's storage. Returns the state, whose buffer deletes the pieces with the next entry, and a
    /// flush that deletes them at once.
    ///
    /// # Errors
    /// The machine's or the state's, or `is_cancelled` returned true. The import stays pending.
    pub fn run(
        self,
        state: Box<dyn GroupState>,
        new_machine: NewMachine<'_>,
        is_cancelled: &dyn Fn() -> bool,
    ) -> Result<(Box<dyn GroupState>, StateFlush), ApplyError> {
        let (state, group) = (MachineState::new(self.group, state), self.group);
        let required = required_version::load(&*state.state)?;
        contained("destroy", || {
            let mut machine = new_machine();
            importer(&mut *machine)?;
            // An older machine might drop what it does not know, and the pieces are gone afterwards.
            let checked = required_version::check(&*machine, required);
            checked.map_err(|too_old| failed("import", too_old))?;
            importer(&mut *machine)?.destroy()
        })?;
        contained("import", || self.fill(&mut *new_machine(), &state, is_cancelled))?;
        let mut state = state.state;
        let (applied, applied_term) = state.applied();
        let keys = (0..self.pieces).map(|n| piece_key(self.cut, n)).chain([PIECES_KEY.into()]);
        keys.clone().try_for_each(|key| state.delete(&key))?;
        state.set_applied(applied, applied_term);
        let writes = Arc::new(keys.map(|key| (key, None)).collect());
        Ok((state, StateFlush { group, applied, applied_term, writes, is_unread: false }))
    }

    fn fill(
        self,
        machine: &mut dyn StateMachine,
        state: &MachineState,
        is_cancelled: &dyn Fn() -> bool,
    ) -> Result<(), ApplyError> {
        machine.open(state)?;
        let (own, state) = (importer(machine)?, &*state.state);
        let (left, applied) = (own.durable(), state.applied().0);
        if left > LogIndex::ZERO {
            return Err(failed("destroy", format!("it still has the entries up to {left}")));
        }
        let rest = (0..self.pieces).map(|number| match is_cancelled() {
            true => Err(failed("import", "the replica has stopped")),
            false => state.get(&piece_key(self.cut, number))?.ok_or_else(|| incomplete(self.group)),
        });
        let mut reader = PieceReader { rest, piece: Bytes::new(), error: None };
        let imported = own.import(&mut reader);
        reader.error.map_or(imported, Err)?;
        own.persist(applied)
    }
}

/// Deletes the storage of a machine that has not been opened, if it has any.
///
/// # Errors
/// The machine's. The call may be repeated with a new one.
pub fn destroy(mut machine: Box<dyn StateMachine>) -> Result<(), ApplyError> {
    contained("destroy", move || machine.own_storage().map_or(Ok(()), OwnStorage::destroy))
}

/// Joins pieces, and keeps the first error: a machine may take it for the end of its input.
struct PieceReader<I> {
    rest: I,
    piece: Bytes,
    error: Option<ApplyError>,
}

impl<I: Iterator<Item = Result<Bytes, ApplyError>>> Read for PieceReader<I> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        while self.piece.is_empty() {
            if let Some(error) = &self.error {
                return Err(io::Error::other(error.to_string()));
            }
            match self.rest.next() {
                Some(Ok(piece)) => self.piece = piece,
                Some(Err(error)) => self.error = Some(error),
                None => return Ok(0),
            }
        }
        let len = into.len().min(self.piece.len());
        self.piece.copy_to_slice(&mut into[..len]);
        Ok(len)
    }
}

fn piece_key(cut: LogIndex, number: u64) -> BufferedKey {
    [PIECES_KEY, &cut.get().to_be_bytes(), &number.to_be_bytes()].concat()[..].into()
}

fn importer(machine: &mut dyn StateMachine) -> Result<&mut dyn OwnStorage, ApplyError> {
    if let Some(why) = machine.missing_machine_reason() {
        return Err(failed("import", why));
    }
    let own = machine.own_storage().filter(|own| own.supports_snapshots());
    own.ok_or_else(|| failed("import", "this node's machine does not support snapshots"))
}

fn incomplete(group: GroupId) -> ApplyError {
    let what = "state: the snapshot of its own storage is incomplete".into();
    StateError::from(StorageError::Corrupt { group, what }).into()
}

fn failed(doing: &'static str, source: impl Into<Box<dyn Error + Send + Sync>>) -> ApplyError {
    ApplyError::OwnStorage { doing, source: source.into() }
}

fn contained<T>(
    doing: &'static str,
    call: impl FnOnce() -> Result<T, ApplyError>,
) -> Result<T, ApplyError> {
    catch_unwind(AssertUnwindSafe(call)).unwrap_or_else(|panic| {
        Err(failed(doing, format!("it panicked: {:.200}", panic_text(&*panic))))
    })
}
