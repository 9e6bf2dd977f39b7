//! Sessions: the table by which a unit that is in the log twice is applied once.
//!
//! ```text
//! stamp → its session's slot ─┬ a higher sequence → apply, and record the answer
//!                             ├ the same one      → the recorded answer
//!                             └ a lower one, or a session that may have expired → refused
//! ```
//!
//! Promise: whether a unit is applied depends on the log alone. Recorded answers are a cache, which may differ between
//! replicas. Sessions in use stay in memory until [`Sessions::store`], so that a unit writes no row.
//! Sources: Raft thesis §6.3; slots as in NFS 4.1 (RFC 8881 §2.10.6).

use std::ops::Bound::{Excluded, Included};

use bytes::Bytes;
use prost::Message;
use smallvec::SmallVec;

use crate::apply::rows::{self, Kind};
use crate::crc;
use crate::error::ProposeError;
use crate::ids::{LogIndex, Term};
use crate::limits::{NAMED_SESSIONS_MAX, SESSION_ANSWER_BYTES_MAX};
use crate::mutation::Mutation;
use crate::ports::state_machine::{ApplyContext, Response, State, StateError};
use crate::prefetch;
use crate::proposals::stamp::{Client, Stamp};
use crate::varint;
use crate::wire::message::AppliedUnit;

const HOUR_MS: u64 = 3_600_000;
/// Of nodes' sessions, then of named ones: how many a group keeps, and for how long while they are unused.
const CLASSES: [(u64, u64); 2] = [(1_024, HOUR_MS), (NAMED_SESSIONS_MAX as u64, 7 * 24 * HOUR_MS)];
/// Sessions that one new session expires at most.
const EXPIRED_AT_ONCE: usize = 8;
/// Sessions in memory.
const CACHED_MAX: usize = 32;
/// Bytes of one session's answers.
const ANSWERS_BYTES_MAX: usize = 4 << 20;
/// An answer is dropped once its session has been in use for this much longer.
const ANSWER_AGE_MAX_MS: u64 = 60_000;
/// Memory that a slot keeps for its next answer.
const ANSWER_BUFFER_BYTES: usize = 256;

/// The row of a class of sessions.
#[derive(Message)]
struct Class {
    #[prost(uint64, tag = "1")]
    count: u64,
    /// The last entry in which a session was used that has expired since.
    #[prost(uint64, tag = "2")]
    expired_upto: u64,
}

/// The row of a session.
#[derive(Message)]
struct Session {
    /// `expired_upto` when it was opened: it knows nothing of units up to this entry.
    #[prost(uint64, tag = "1")]
    floor: u64,
    /// The entry of its last use.
    #[prost(uint64, tag = "2")]
    index: u64,
    #[prost(uint64, tag = "3")]
    time_ms: u64,
    #[prost(message, repeated, tag = "4")]
    slots: Vec<StoredSlot>,
}

/// The last unit of a slot.
#[derive(Message)]
struct StoredSlot {
    #[prost(uint64, tag = "1")]
    sequence: u64,
    #[prost(uint64, tag = "2")]
    index: u64,
    #[prost(uint64, tag = "3")]
    term: u64,
    #[prost(uint32, tag = "4")]
    sub_index: u32,
    #[prost(uint64, tag = "5")]
    time_ms: u64,
    /// Of a named client's commands, with the lowest bit flipped if they are atomic.
    #[prost(fixed32, tag = "6")]
    checksum: u32,
    /// For each response a varint, twice its length plus 1 if accepted, and its body. Empty if they are not kept.
    #[prost(bytes = "vec", tag = "7")]
    answer: Vec<u8>,
}

/// A [`StoredSlot`] in one cache line, with its answer if that is short.
#[derive(Default)]
#[repr(align(64))]
struct Slot {
    sequence: u64,
    index: u64,
    term: u64,
    sub_index: u32,
    time_ms: u64,
    checksum: u32,
    answer: SmallVec<[u8; 16]>,
}

struct Cached {
    client: Client,
    /// Without its slots.
    session: Session,
    slots: Vec<Slot>,
    /// The index under which it is listed in the order of use.
    listed: u64,
    answers_bytes: usize,
}

/// What the caller of a unit gets that is not applied now.
pub(super) type Outcome = Result<AppliedUnit, ProposeError>;

/// The sessions that were used since they were last stored. The latest is first.
#[derive(Default)]
pub(super) struct Sessions(SmallVec<[Cached; 1]>);

impl Sessions {
    /// Asks the processor for the slots of the latest session, if an entry of this many commands is likely to use many.
    pub fn prefetch(&self, commands: usize) {
        if let Some(latest) = self.0.first().filter(|it| it.slots.len() <= 4 * commands) {
            latest.slots.iter().for_each(prefetch::value);
        }
    }

    /// The usual case of [`Self::admit`]: a node's next unit, in the session of the unit before. False decides nothing.
    #[inline]
    pub fn admit_next(&mut self, stamp: &Stamp, at: &ApplyContext) -> bool {
        let Some(Cached { client: Client::Node(id), session, slots, .. }) = self.0.first_mut()
        else {
            return false;
        };
        let Some(slot) = slots.get_mut(stamp.slot as usize) else { return false };
        let is_next = matches!(stamp.client, Client::Node(of) if of == *id)
            && session.index == at.index.get()
            && stamp.since.get() >= session.floor
            && stamp.sequence > slot.sequence
            && stamp.term == Term::default();
        if is_next {
            slot.advance(stamp, at, 0);
        }
        is_next
    }

    /// `None` if the unit at `at` is to be applied; [`Self::record`] follows then.
    pub fn admit(
        &mut self,
        state: &mut dyn State,
        stamp: &Stamp,
        at: &ApplyContext,
        (is_atomic, commands): (bool, &[&[u8]]),
    ) -> Result<Option<Outcome>, StateError> {
        let is_latest = self.0.first().is_some_and(|cached| cached.client == stamp.client);
        let is_open = is_latest || self.fetch(state, stamp, at)?;
        let is_node = matches!(stamp.client, Client::Node(_));
        if !is_open || predates(stamp, self.0[0].session.floor) {
            return Ok(Some(Err(ProposeError::SessionExpired {
                group: at.group,
                index: at.index,
            })));
        }
        let (Cached { session, slots, .. }, slot) = (&mut self.0[0], stamp.slot as usize);
        (session.index, session.time_ms) = (at.index.get(), at.time_ms);
        if slot >= slots.len() {
            slots.resize_with(slot + 1, Slot::default);
        }
        let checksum = if is_node { 0 } else { crc(commands) ^ u32::from(is_atomic) };
        Ok(slots[slot].admit(stamp, at, commands, checksum))
    }

    /// Keeps the responses of the unit that was admitted last; none if they were not built.
    #[inline]
    pub fn record(&mut self, stamp: &Stamp, responses: &[Response]) {
        let Cached { slots, answers_bytes, .. } = &mut self.0[0];
        let answer = &mut slots[stamp.slot as usize].answer;
        *answers_bytes -= answer.len();
        answer.clear();
        if answer.capacity() > ANSWER_BUFFER_BYTES {
            answer.shrink_to_fit();
        }
        let bytes: usize = responses.iter().map(|response| response.body().len()).sum();
        if bytes <= SESSION_ANSWER_BYTES_MAX && *answers_bytes + bytes <= ANSWERS_BYTES_MAX {
            for response in responses {
                let body = response.body();
                let header = 2 * body.len() as u64 + u64::from(response.is_accepted());
                varint::put(header, |byte| answer.push(byte));
                if !body.is_empty() {
                    answer.extend_from_slice(body);
                }
            }
        }
        *answers_bytes += answer.len();
    }

    pub fn is_stored(&self) -> bool {
        self.0.is_empty()
    }

    /// Writes the sessions in memory to the state, and frees their memory.
    pub fn store(&mut self, state: &mut dyn State) -> Result<(), StateError> {
        std::mem::take(&mut self.0).into_iter().try_for_each(|cached| cached.store(state))
    }

    /// Puts a stamp's session first. False if there is none, and this stamp cannot open one.
    fn fetch(
        &mut self,
        state: &mut dyn State,
        stamp: &Stamp,
        at: &ApplyContext,
    ) -> Result<bool, StateError> {
        if let Some(found) = self.0.iter().position(|cached| cached.client == stamp.client) {
            self.0[..=found].rotate_right(1);
            return Ok(true);
        }
        let (class, id) = identify(&stamp.client);
        let session = match rows::get(state, &rows::key(Kind::Session, &[&[class], &id]))? {
            None if class == 0 || stamp.sequence == 0 => self.open(state, class, stamp, at)?,
            None if Mutation::ExpiredSessionAccepted.is_on() => {
                self.open(state, class, stamp, at)?
            }
            stored => stored,
        };
        let Some(session) = session else { return Ok(false) };
        if self.0.len() == CACHED_MAX {
            self.0.remove(CACHED_MAX - 1).store(state)?;
        }
        self.0.insert(0, Cached::new(stamp.client.clone(), session));
        Ok(true)
    }

    /// A new session, in the place of those that have been unused for longest.
    fn open(
        &mut self,
        state: &mut dyn State,
        class: u8,
        stamp: &Stamp,
        at: &ApplyContext,
    ) -> Result<Option<Session>, StateError> {
        let key = rows::key(Kind::SessionClass, &[&[class]]);
        let mut row: Class = rows::get(state, &key)?.unwrap_or_default();
        let floor = row.expired_upto;
        if predates(stamp, floor) {
            return Ok(None);
        }
        // The order of use must not depend on when this replica has flushed.
        self.store(state)?;
        row.count += 1;
        row.expire(state, class, at.time_ms)?;
        rows::put(state, &key, &row)?;
        Ok(Some(Session { floor, ..Session::default() }))
    }
}

impl Class {
    fn expire(&mut self, state: &mut dyn State, class: u8, now_ms: u64) -> Result<(), StateError> {
        let (count_max, idle_max_ms) = CLASSES[usize::from(class)];
        let (from, to) = (order_key(class, self.expired_upto, &[]), order_key(class + 1, 0, &[]));
        let mut expired = Vec::new();
        state.scan(Included(&from), Excluded(&to), false, &mut |key, used_ms| {
            let is_due = self.count - expired.len() as u64 > count_max
                || now_ms.saturating_sub(rows::number_at(used_ms, 0)) > idle_max_ms;
            expired.extend(is_due.then(|| key.to_vec()));
            is_due && expired.len() < EXPIRED_AT_ONCE
        })?;
        for key in expired {
            (self.count, self.expired_upto) = (self.count - 1, rows::number_at(&key, 3));
            state.delete(&rows::key(Kind::Session, &[&[class], &key[from.len()..]]))?;
            state.delete(&key)?;
        }
        Ok(())
    }
}

impl Cached {
    fn new(client: Client, mut session: Session) -> Self {
        let mut slots: Vec<_> =
            std::mem::take(&mut session.slots).into_iter().map(Slot::from).collect();
        // A burst of calls leaves slots that are not used again.
        let is_old = |slot: &&mut Slot| session.time_ms - slot.time_ms > ANSWER_AGE_MAX_MS;
        for slot in slots.iter_mut().skip(1).filter(is_old) {
            *slot = Slot { sequence: slot.sequence, index: slot.index, ..Slot::default() };
        }
        let answers_bytes = slots.iter().map(|slot| slot.answer.len()).sum();
        Self { client, listed: session.index, session, slots, answers_bytes }
    }

    fn store(self, state: &mut dyn State) -> Result<(), StateError> {
        let slots = self.slots.into_iter().map(StoredSlot::from).collect();
        let ((class, id), session) = (identify(&self.client), &Session { slots, ..self.session });
        state.delete(&order_key(class, self.listed, &id))?;
        let used_ms = Bytes::copy_from_slice(&session.time_ms.to_be_bytes());
        state.put(&order_key(class, session.index, &id), used_ms)?;
        rows::put(state, &rows::key(Kind::Session, &[&[class], &id]), session)
    }
}

impl From<StoredSlot> for Slot {
    fn from(stored: StoredSlot) -> Self {
        let StoredSlot { sequence, index, term, sub_index, time_ms, checksum, answer } = stored;
        let answer = SmallVec::from_slice(&answer);
        Self { sequence, index, term, sub_index, time_ms, checksum, answer }
    }
}

impl From<Slot> for StoredSlot {
    fn from(slot: Slot) -> Self {
        let Slot { sequence, index, term, sub_index, time_ms, checksum, answer } = slot;
        Self { sequence, index, term, sub_index, time_ms, checksum, answer: answer.into_vec() }
    }
}

impl Slot {
    fn admit(
        &mut self,
        stamp: &Stamp,
        at: &ApplyContext,
        commands: &[&[u8]],
        checksum: u32,
    ) -> Option<Outcome> {
        let ApplyContext { group, index, term, sub_index, .. } = *at;
        if stamp.sequence == 0 {
            let next = Response::Accepted(Bytes::copy_from_slice(&self.sequence.to_be_bytes()));
            let responses = vec![next; commands.len()];
            return Some(Ok(AppliedUnit { index, term, first_sub_index: sub_index, responses }));
        }
        if stamp.sequence <= self.sequence && !Mutation::DuplicatesApplied.is_on() {
            let (sequence, next) = (stamp.sequence - 1, self.sequence);
            let lost = ProposeError::AnswerLost { group, index: LogIndex::new(self.index) };
            return Some(match (stamp.sequence, checksum) == (self.sequence, self.checksum) {
                true => self.answer(commands.len()).ok_or(lost),
                false => Err(ProposeError::StaleSequence { group, sequence, next }),
            });
        }
        if stamp.term != Term::default() && stamp.term != term && !Mutation::TermIgnored.is_on() {
            return Some(Err(ProposeError::Deposed { group, term: stamp.term }));
        }
        self.advance(stamp, at, checksum);
        None
    }

    #[inline]
    fn advance(&mut self, stamp: &Stamp, at: &ApplyContext, checksum: u32) {
        (self.sequence, self.checksum, self.time_ms) = (stamp.sequence, checksum, at.time_ms);
        (self.index, self.term, self.sub_index) = (at.index.get(), at.term.get(), at.sub_index);
    }

    fn answer(&self, commands: usize) -> Option<AppliedUnit> {
        let mut rest = &self.answer[..];
        let next = |_| {
            let header = varint::take(&mut rest)? as usize;
            let body = Bytes::copy_from_slice(rest.split_off(..header / 2)?);
            Some(if header % 2 == 1 { Response::Accepted(body) } else { Response::Rejected(body) })
        };
        let responses = (0..commands).map(next).collect::<Option<_>>()?;
        let (index, term) = (LogIndex::new(self.index), Term::new(self.term));
        Some(AppliedUnit { index, term, first_sub_index: self.sub_index, responses })
    }
}

/// Whether an earlier attempt may have been applied at an entry up to `floor`.
fn predates(stamp: &Stamp, floor: u64) -> bool {
    stamp.since.get() < floor && !Mutation::ExpiredSessionAccepted.is_on()
}

/// A client's place in [`CLASSES`], and its bytes in keys.
fn identify(client: &Client) -> (u8, Vec<u8>) {
    match client {
        Client::Node(id) => (0, id.to_be_bytes().to_vec()),
        Client::Named(name) => (1, name.as_bytes().to_vec()),
    }
}

fn order_key(class: u8, index: u64, id: &[u8]) -> Vec<u8> {
    rows::key(Kind::SessionOrder, &[&[class], &index.to_be_bytes(), id])
}

fn crc(commands: &[&[u8]]) -> u32 {
    commands.iter().fold(0, |crc, command| crc::append(!crc, command))
}

#[cfg(test)]
mod tests;
