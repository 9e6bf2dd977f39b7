//! Executor: one group's machine and state, and what it takes to apply an entry to them.
//!
//! ```text
//! entry → batch → units → sessions → StateMachine::apply → responses, changes → feed
//!                                    └ rejected → rollback
//! ```
//!
//! This is the applier's work without its actor: it blocks, it is deterministic, and it moves to a
//! worker and back as one value.
//!
//! Promise: entries are applied in index order, each once per state. Conf entries and no-ops advance
//! the index and never reach the machine (AP-6). A fault leaves the applied index behind, and the
//! executor must then be dropped: its buffer may hold half an entry. A damaged row that a machine meets
//! ends what met it, whatever the machine makes of the error (ST-7): nothing is answered that may depend
//! on it.
//!
//! The time that a machine sees never falls (AP-3): the last one is part of the state, under a key
//! that the machine cannot reach, so that replicas, replays and restarts agree on it.

mod maintenance;
mod scrub;

pub use maintenance::Job;
pub use scrub::ScrubStep;

use crate::apply::feed::{Cursor, Feed};
use crate::apply::files::{self, FileAnswer, FileQuery};
use crate::apply::gate::{ApplyGate, GateCursor, GateFault};
use crate::apply::machine_state::MachineState;
use crate::apply::required_version;
use crate::apply::sessions::{Outcome, Sessions};
use crate::cluster::fence::ReplicaFence;
use crate::entry::{EntryKind, LogEntry};
use crate::error::ProposeError;
use crate::failpoint::{self, Step};
use crate::ids::{GroupId, LogIndex};
use crate::limits::{STATE_KEY_BYTES_MAX, STATE_KEY_RESERVED};
use crate::ports::own_storage::OwnStorage;
use crate::ports::state_machine::{ApplyContext, ApplyError, Response, StateError, StateMachine};
use crate::ports::{GroupState, StateFlush, StorageError};
use crate::prefetch;
use crate::proposals::batch::{BatchDecodeError, CheckedBatch};
use crate::proposals::stamp::Stamp;
use crate::wire::message::AppliedUnit;
use bytes::Bytes;
use prost::Message;

/// Holds the last entry's time, in milliseconds, big-endian.
const TIME_KEY: &[u8] = &[STATE_KEY_RESERVED, b't'];
/// Exists from the first batch on that allows long keys. A later leader may not know yet that the cluster has them.
const LONG_KEYS_KEY: &[u8] = &[STATE_KEY_RESERVED, b'k'];

/// As many as an entry has where many groups share the load.
const FEW_COMMANDS: usize = 4;

/// Why a group cannot apply any further.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ApplyFault {
    /// The machine could not open its state.
    #[error("the state machine cannot open its state")]
    Open(#[source] ApplyError),
    /// The entry's bytes are not a batch.
    #[error("the entry is not a batch")]
    Batch(#[from] BatchDecodeError),
    /// The machine could not apply a command.
    #[error("the state machine cannot apply a command")]
    Machine(#[source] ApplyError),
    /// The machine has panicked twice at one index, or the command is held.
    #[error(transparent)]
    Gate(#[from] GateFault),
    /// The runtime's own part of the state could not be read or written.
    #[error("the runtime's own state cannot be accessed")]
    State(#[from] StateError),
    /// The machine's own storage has less than it reported to the runtime: it was replaced or lost.
    #[error("the machine's own storage ends at {durable}, but entries up to {applied} were in it")]
    OwnStorageBehind {
        /// What the storage has.
        durable: LogIndex,
        /// What it had when the applied index became durable.
        applied: LogIndex,
    },
    /// The machine's own storage has entries that this replica never had: it is left over from another one.
    #[error(
        "the machine's own storage ends at {durable}, beyond this replica's log: it is another replica's"
    )]
    OwnStorageAhead {
        /// What the storage has.
        durable: LogIndex,
        /// What the runtime has applied.
        applied: LogIndex,
    },
    /// The machine's own storage says that it belongs to another group.
    #[error("the machine's own storage belongs to group {group}")]
    OwnStorageOfOther {
        /// That group.
        group: GroupId,
    },
    /// The machine's own storage could not be made durable.
    #[error("the state machine cannot persist")]
    Persist(#[source] ApplyError),
    /// The machine is older than the group requires.
    #[error(transparent)]
    MachineTooOld(#[from] required_version::MachineTooOld),
    /// A row of the state is not what was written.
    #[error("the state is damaged: {0}")]
    Damaged(#[source] StorageError),
}

/// Why a query has no answer.
#[derive(Debug, thiserror::Error)]
pub enum QueryError {
    /// The machine refused it.
    #[error("the state machine cannot answer")]
    Machine(#[source] ApplyError),
    /// It met damage. The executor may go on: each read that meets it fails.
    #[error("the state is damaged: {0}")]
    Damaged(#[source] StorageError),
}

/// The units of an entry that their sessions kept from the machine: each one's first position, and what its caller gets.
pub type NotApplied = Vec<(u32, Result<AppliedUnit, ProposeError>)>;

/// One group's machine over its state.
pub struct Executor {
    group: GroupId,
    machine: Box<dyn StateMachine>,
    cursor: GateCursor,
    state: MachineState,
    /// Whether somebody waits for the entry that is being applied.
    is_awaited: bool,
    /// Whether the machine has left out a response of the unit that is being applied.
    lacks_answer: bool,
    sessions: Sessions,
    feed: Feed,
    time_ms: u64,
    /// Whether the state has an earlier time. It is written for a flush, not with each entry.
    is_time_new: bool,
    /// What the machine's own storage has durable; `None` if it has none.
    own_durable: Option<LogIndex>,
    /// The end of the log when the replica was restored, and the replica's fence.
    restored: Option<(LogIndex, Option<ReplicaFence>)>,
    pending: Option<Box<maintenance::Pending>>,
    /// Of a persist for an export. The next regular one reports it.
    persist_fault: Option<Box<ApplyFault>>,
}

impl Executor {
    /// Puts a machine on its state. [`Executor::open`] comes next, where blocking is allowed.
    pub fn new(group: GroupId, machine: Box<dyn StateMachine>, state: Box<dyn GroupState>) -> Self {
        Self {
            group,
            machine,
            cursor: GateCursor::default(),
            state: MachineState::new(group, state),
            is_awaited: true,
            lacks_answer: false,
            sessions: Sessions::default(),
            feed: Feed::default(),
            time_ms: 0,
            is_time_new: false,
            own_durable: None,
            restored: None,
            pending: None,
            persist_fault: None,
        }
    }

    /// Holds the machine's own storage to a log that ends at `last`: only durable entries are applied. `fence` is what
    /// an earlier start has found.
    #[must_use]
    pub fn behind_log(self, last: LogIndex, fence: Option<ReplicaFence>) -> Self {
        Self { restored: Some((last, fence)), ..self }
    }

    /// Calls the machine through the gate of its replica.
    #[must_use]
    pub fn behind_gate(mut self, gate: ApplyGate) -> Self {
        self.cursor.gate = gate;
        self
    }

    /// Lets the machine build what it keeps in memory, or open its own storage.
    ///
    /// # Errors
    /// The group must be faulted.
    pub fn open(&mut self) -> Result<(), ApplyFault> {
        let gate = self.cursor.gate.clone();
        let opened = gate.call("open", self.applied(), || {
            if self.machine.missing_machine_reason().is_none() {
                gate.set_version(self.machine.machine_version());
            }
            self.open_machine()
        });
        self.unless_damaged(opened.unwrap_or_else(|fault| Err(fault.into())))?;
        gate.begin(self.applied().max(self.own_durable.unwrap_or_default()));
        Ok(())
    }

    fn open_machine(&mut self) -> Result<(), ApplyFault> {
        let stored = self.state.noted(self.state.state.get(TIME_KEY))?;
        self.time_ms =
            stored.and_then(|v| Some(u64::from_be_bytes(v[..].try_into().ok()?))).unwrap_or(0);
        if self.state.noted(self.state.state.get(LONG_KEYS_KEY))?.is_some() {
            self.state.key_bytes_max = STATE_KEY_BYTES_MAX;
        }
        self.feed = self.state.reserved(|state| Feed::load(state))?;
        self.state.last_restore = self.feed.last_restore();
        let required = self.state.reserved(|state| required_version::load(state))?;
        required_version::check(&*self.machine, required)?;
        self.state.reported(self.machine.open(&self.state)).map_err(ApplyFault::Open)?;
        let applied = self.applied();
        self.own_durable = self.machine.own_storage().map(|own| own.durable());
        self.state.is_read_only = self.own_durable.is_some();
        // Restored storage may name the group that the backup was taken of.
        let is_restored = self.open_restored()?;
        let owner = self.machine.own_storage().and_then(|own| own.group()).filter(|_| !is_restored);
        if let Some(group) = owner.filter(|owner| *owner != self.group) {
            return Err(ApplyFault::OwnStorageOfOther { group });
        }
        let is_ahead = |durable| {
            self.restored.is_some_and(|(last, fence)| {
                durable > last || fence == Some(ReplicaFence::StorageAhead { applied, durable })
            })
        };
        match self.own_durable {
            Some(durable) if durable < applied => {
                Err(ApplyFault::OwnStorageBehind { durable, applied })
            }
            Some(durable) if is_ahead(durable) => {
                Err(ApplyFault::OwnStorageAhead { durable, applied })
            }
            _ => Ok(()),
        }
    }

    /// Asks the processor for the machine and its state, without what they point to.
    pub fn prefetch(&self) {
        prefetch::value(&*self.machine);
        prefetch::value(&*self.state.state);
        self.cursor.prefetch();
        self.sessions.prefetch(FEW_COMMANDS);
    }

    /// The size of the state, if the machine reports it.
    pub fn state_bytes(&self) -> Option<u64> {
        self.machine.state_bytes()
    }

    /// Whether the machine keeps its state in storage of its own.
    pub fn has_own_storage(&self) -> bool {
        self.own_durable.is_some()
    }

    /// Whether the state may not be flushed yet: [`Executor::persist`] comes first, where blocking
    /// is allowed.
    pub fn must_persist(&self) -> bool {
        self.own_durable.is_some_and(|durable| durable < self.applied())
    }

    /// Makes the machine's own storage durable, if it has one, up to the applied index.
    ///
    /// # Errors
    /// The group must be faulted and this executor dropped.
    pub fn persist(&mut self) -> Result<(), ApplyFault> {
        self.persist_fault.take().map_or(Ok(()), |fault| Err(*fault))?;
        let applied = self.applied();
        if self.must_persist()
            && let Some(own) = self.machine.own_storage()
        {
            let persisted = self.cursor.gate.call("persist", applied, || own.persist(applied))?;
            persisted.map_err(ApplyFault::Persist)?;
            self.own_durable = Some(applied);
        }
        Ok(())
    }

    /// The machine's own storage, if it can be brought to have exactly the applied entries durable.
    pub(super) fn persisted_storage(&mut self) -> Option<&mut dyn OwnStorage> {
        self.persist_fault = self.persist().err().map(Box::new);
        let is_level = self.own_durable == Some(self.applied());
        self.machine.own_storage().filter(|_| is_level)
    }

    /// The last applied index.
    pub fn applied(&self) -> LogIndex {
        self.state.state.applied().0
    }

    /// The group's time, as of the last applied batch.
    pub fn time_ms(&self) -> u64 {
        self.time_ms
    }

    /// Bytes in the state's write buffer.
    pub fn buffered_bytes(&self) -> usize {
        self.state.state.buffered_bytes()
    }

    /// Whether the machine has appended to a state file since [`Self::freeze`], and has removed none.
    pub fn has_only_appended(&self) -> bool {
        self.state.only_appends == Some(true)
    }

    /// [`GroupState::freeze`] of [`Self::state`].
    pub fn freeze(&mut self) -> Option<StateFlush> {
        let flush = self.state().freeze()?;
        self.state.only_appends = None;
        Some(flush)
    }

    /// The group's state, for flushing.
    pub fn state(&mut self) -> &mut dyn GroupState {
        let state = &mut *self.state.state;
        if std::mem::take(&mut self.is_time_new) || !self.sessions.is_stored() {
            let (index, term) = state.applied();
            let time = Bytes::copy_from_slice(&self.time_ms.to_be_bytes());
            let stored = state.put(TIME_KEY, time).and_then(|()| self.sessions.store(state));
            stored.expect("only sizes are refused, and these are bounded");
            state.set_applied(index, term);
        }
        state
    }

    /// The last flush is durable. Unlike [`Self::state`], this leaves the sessions in memory.
    pub fn flushed(&mut self) {
        self.state.state.flushed();
    }

    /// Applies one entry and returns one response per applied command, in order.
    ///
    /// # Errors
    /// The group must be faulted and this executor dropped.
    ///
    /// # Panics
    /// If `entry` is not the next one: applying it would corrupt the state.
    pub fn apply(&mut self, entry: &LogEntry) -> Result<Vec<Response>, ApplyFault> {
        Ok(self.apply_for(entry, true)?.0)
    }

    /// As [`Self::apply`]. Unless the entry `is_awaited`, the bodies of the responses may be empty.
    ///
    /// # Errors
    /// As there.
    pub fn apply_for(
        &mut self,
        entry: &LogEntry,
        is_awaited: bool,
    ) -> Result<(Vec<Response>, NotApplied), ApplyFault> {
        self.is_awaited = is_awaited;
        let (group, applied) = (self.group, self.applied());
        assert!(
            entry.index == applied.next(),
            "{group}: entry {} after applied {applied}",
            entry.index
        );
        failpoint::hit(Step::ApplyStart).map_err(StateError::from)?;
        if self.pending.is_some() {
            let told = self.before_entry(entry);
            self.unless_damaged(told)?;
        }
        // Ends the unit of work before, so that no rollback reaches behind this entry.
        self.begin();
        let is_batch = entry.kind == EntryKind::Normal && !entry.data.is_empty();
        let responses = if is_batch { self.apply_batch(entry) } else { Ok(Default::default()) };
        let responses = self.unless_damaged(responses)?;
        self.state.state.set_applied(entry.index, entry.term);
        if self.pending.is_some() {
            self.after_entry();
        }
        Ok(responses)
    }

    /// Answers a query from the applied state.
    ///
    /// # Errors
    /// The machine's own, or damage that it met.
    pub fn query(&self, query: &[u8]) -> Result<Bytes, QueryError> {
        self.answered(self.machine.query(&self.state, query))
    }

    /// Answers an encoded [`Cursor`] with a page of the feed, or a [`FileQuery`] with a [`FileAnswer`].
    ///
    /// # Errors
    /// It is no cursor, or the state cannot be read.
    pub fn read_feed(&self, cursor: &[u8]) -> Result<Bytes, QueryError> {
        if let Ok(FileQuery { file: Some(file), position, bytes_max }) = FileQuery::decode(cursor) {
            let bytes_max = bytes_max.try_into().unwrap_or(usize::MAX);
            let (file, asked) = ((self.group, file), (position, bytes_max));
            let data = files::read_for(files::Reader::Client, &*self.state.state, file, asked);
            let data = self.state.noted(data);
            let answer = data.map(|data| FileAnswer { data }.encode_to_vec().into());
            return self.answered(answer.map_err(ApplyError::from));
        }
        self.answered(Cursor::decode(cursor).map_err(ApplyError::other).and_then(|cursor| {
            let page =
                self.feed.page(&*self.state.state, cursor, self.applied(), self.untold_restore());
            Ok(self.state.noted(page)?.encode_to_vec().into())
        }))
    }

    /// The damage that a query has met before it panicked.
    pub fn take_damage(&self) -> Option<StorageError> {
        self.state.damage.take()
    }

    fn answered<T>(&self, answer: Result<T, ApplyError>) -> Result<T, QueryError> {
        let answer = self.state.reported(answer);
        match self.state.damage.take() {
            Some(damage) => Err(QueryError::Damaged(damage)),
            None => answer.map_err(QueryError::Machine),
        }
    }

    /// `result`, unless damage was met on the way to it.
    fn unless_damaged<T>(&self, result: Result<T, ApplyFault>) -> Result<T, ApplyFault> {
        self.state.damage.take().map_or(result, |damage| Err(ApplyFault::Damaged(damage)))
    }

    fn apply_batch(&mut self, entry: &LogEntry) -> Result<(Vec<Response>, NotApplied), ApplyFault> {
        let batch = CheckedBatch::new(entry.data.clone())?;
        let commands = batch.parse()?;
        self.state.entry = batch.plain.clone();
        self.advance_time(batch.time_ms);
        if batch.has_long_keys {
            self.allow_long_keys()?;
        }
        let (group, time_ms, LogEntry { index, term, .. }) = (self.group, self.time_ms, entry);
        let mut at = ApplyContext { group, index: *index, term: *term, sub_index: 0, time_ms };
        let (mut responses, mut not_applied) = (Vec::with_capacity(commands.all.len()), Vec::new());
        if commands.all.len() > FEW_COMMANDS {
            self.sessions.prefetch(commands.all.len());
        }
        let mut stamps = commands.stamps();
        for unit in commands.units() {
            if let Some(outcome) = self.apply_once(stamps.next()?, &at, unit, &mut responses)? {
                not_applied.push((at.sub_index, outcome));
            }
            at.sub_index += unit.1.len() as u32;
        }
        stamps.end()?;
        self.state.entry = Bytes::new();
        self.extend_feed(at.index)?;
        Ok((responses, not_applied))
    }

    /// Applies a unit, unless its session has another outcome for it.
    #[inline]
    fn apply_once(
        &mut self,
        stamp: Option<&Stamp>,
        at: &ApplyContext,
        (is_atomic, unit): (bool, &[&[u8]]),
        responses: &mut Vec<Response>,
    ) -> Result<Option<Outcome>, ApplyFault> {
        if let Some(stamp) = stamp
            && !self.sessions.admit_next(stamp, at)
            && let Some(outcome) = self
                .state
                .reserved(|state| self.sessions.admit(state, stamp, at, (is_atomic, unit)))?
        {
            if let Some(required) = required_version::of_unit(stamp, unit) {
                required_version::check(&*self.machine, required)?;
                self.state.reserved(|state| required_version::raise(state, required))?;
            }
            return Ok(Some(outcome));
        }
        let start = responses.len();
        self.lacks_answer = false;
        match is_atomic {
            _ if self.is_in_own_storage(at.index) => {}
            true => self.apply_together(at, unit, responses)?,
            false => self.apply_each(at, unit, responses)?,
        }
        if let Some(stamp) = stamp {
            self.sessions.record(stamp, if self.lacks_answer { &[] } else { &responses[start..] });
        }
        Ok(None)
    }

    /// Whether an earlier incarnation has applied and persisted the entry.
    fn is_in_own_storage(&self, index: LogIndex) -> bool {
        self.own_durable.is_some_and(|durable| index <= durable)
    }

    fn extend_feed(&mut self, index: LogIndex) -> Result<(), StateError> {
        if self.is_in_own_storage(index) {
            self.state.reserved(|state| self.feed.miss(state, index))?;
        } else if !self.state.emitted.is_empty() {
            let (changes, max) =
                (std::mem::take(&mut self.state.emitted), self.machine.feed_bytes_max());
            self.state.reserved(|state| self.feed.append(state, index, changes, max))?;
        }
        Ok(())
    }

    fn begin(&mut self) {
        self.state.begin();
        if let Some(own) = self.machine.own_storage() {
            own.begin();
        }
    }

    #[inline]
    fn allow_long_keys(&mut self) -> Result<(), StateError> {
        if self.state.key_bytes_max < STATE_KEY_BYTES_MAX {
            self.state.state.put(LONG_KEYS_KEY, Bytes::new())?;
            self.state.key_bytes_max = STATE_KEY_BYTES_MAX;
        }
        Ok(())
    }

    fn advance_time(&mut self, time_ms: u64) {
        self.is_time_new |= time_ms > self.time_ms;
        self.time_ms = self.time_ms.max(time_ms);
    }

    fn apply_each(
        &mut self,
        first: &ApplyContext,
        unit: &[&[u8]],
        responses: &mut Vec<Response>,
    ) -> Result<(), ApplyFault> {
        let mut context = *first;
        for command in unit {
            self.begin();
            let (response, was_interrupted) = self.apply_command(&context, command)?;
            if !response.is_accepted() {
                self.undo(was_interrupted)?;
            }
            responses.push(response);
            context.sub_index += 1;
        }
        Ok(())
    }

    /// All or nothing: the first rejection ends the unit and undoes it. It keeps its reason; the
    /// unit's other commands are rejected with an empty body.
    fn apply_together(
        &mut self,
        first: &ApplyContext,
        unit: &[&[u8]],
        responses: &mut Vec<Response>,
    ) -> Result<(), ApplyFault> {
        let (mut context, start) = (*first, responses.len());
        self.begin();
        for command in unit {
            let (response, was_interrupted) = self.apply_command(&context, command)?;
            if !response.is_accepted() {
                let accepted = responses.len() - start;
                responses.truncate(start);
                responses.resize(start + unit.len(), Response::Rejected(Bytes::new()));
                responses[start + accepted] = response;
                return self.undo(was_interrupted || accepted > 0);
            }
            responses.push(response);
            context.sub_index += 1;
        }
        Ok(())
    }

    /// The response, and whether it is a rejection that the machine has not made itself.
    fn apply_command(
        &mut self,
        context: &ApplyContext,
        command: &[u8],
    ) -> Result<(Response, bool), ApplyFault> {
        use StateError::{File, KeySize, ReservedKey, ValueSize};
        let applied = self.cursor.apply(context, || match self.is_awaited {
            true => self.machine.apply(&mut self.state, context, command).map(Some),
            false => self.machine.apply_unanswered(&mut self.state, context, command),
        })?;
        match applied {
            Ok(Some(response)) => Ok((response, false)),
            Ok(None) => {
                self.lacks_answer = true;
                Ok((Response::Accepted(Bytes::new()), false))
            }
            Err(ApplyError::Rejected { reason }) => Ok((Response::Rejected(reason.into()), false)),
            // Every replica meets these alike, so a fault would stop all of them for good.
            Err(ApplyError::State(
                error @ (KeySize { .. } | ValueSize { .. } | ReservedKey | File { .. }),
            )) => Ok((Response::Rejected(error.to_string().into()), true)),
            Err(error) => {
                self.cursor.stop(context);
                Err(ApplyFault::Machine(error))
            }
        }
    }

    /// Rolls the unit of work back. `has_derived`: the machine's memory may hold what never happened.
    fn undo(&mut self, has_derived: bool) -> Result<(), ApplyFault> {
        self.state.rollback();
        match self.machine.own_storage() {
            Some(own) => own.rollback(),
            None if has_derived => {
                let (applied, open) = (self.applied(), || self.machine.open(&self.state));
                self.cursor.gate.call("open", applied, open)?.map_err(ApplyFault::Open)?;
            }
            None => {}
        }
        Ok(())
    }
}
