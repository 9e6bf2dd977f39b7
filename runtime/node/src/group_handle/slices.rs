//! Slices: a query that is answered bit by bit, with commands and other queries in between.
//!
//! ```text
//! Slices::next ─query→ StateMachine::query ─Slice { answer, next query }→ Slices::next ─next query→ …
//! ```
//!
//! The machine keeps nothing between two slices: all that it needs to go on is in the next query. So a read goes on
//! across elections and moves, and costs nothing once its caller has gone.

use bytes::{Buf, Bytes};
use polyraft_core::error::ReadError;

use crate::group_handle::GroupHandle;

/// The first byte of an encoded slice: whether another one follows.
const LAST: u8 = 0xF0;
const NOT_LAST: u8 = 0xF1;

/// What a machine answers to a query of [`GroupHandle::read_slices`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Slice {
    answer: Bytes,
    next: Option<Bytes>,
}

impl Slice {
    /// Part of an answer, and the query that asks for the rest, if there is any.
    ///
    /// # Examples
    /// See [`GroupHandle::read_slices`].
    pub fn new(answer: impl Into<Bytes>, next: Option<Bytes>) -> Self {
        Self { answer: answer.into(), next }
    }

    /// What [`StateMachine::query`](crate::StateMachine::query) returns.
    ///
    /// # Examples
    /// See [`GroupHandle::read_slices`].
    pub fn encode(self) -> Bytes {
        let kind = [if self.next.is_some() { NOT_LAST } else { LAST }];
        let next = self.next.unwrap_or_default();
        [&kind[..], &(next.len() as u64).to_le_bytes(), &next, &self.answer].concat().into()
    }

    fn decode(mut bytes: Bytes) -> Option<Self> {
        let kind = bytes.try_get_u8().ok().filter(|kind| [LAST, NOT_LAST].contains(kind))?;
        let length = usize::try_from(bytes.try_get_u64_le().ok()?).ok()?;
        let next = (length <= bytes.len()).then(|| bytes.split_to(length))?;
        Some(Self { answer: bytes, next: (kind == NOT_LAST).then_some(next) })
    }
}

/// The slices of one read, in order.
pub struct Slices {
    group: GroupHandle,
    next: Option<Bytes>,
}

impl Slices {
    /// The next part of the answer; `None` after the last one. Each has the handle's deadline.
    ///
    /// # Errors
    /// See [`ReadError`]; [`ReadError::Query`] also if the machine's answer is no [`Slice`]. The next call asks for the
    /// same part again.
    ///
    /// # Cancellation
    /// Dropping the future is safe, and loses no part.
    ///
    /// # Examples
    /// See [`GroupHandle::read_slices`].
    pub async fn next(&mut self) -> Result<Option<Bytes>, ReadError> {
        let Some(query) = self.next.clone() else { return Ok(None) };
        let Some(Slice { answer, next }) = Slice::decode(self.group.read(query).await?) else {
            let what = "the answer was not made by Slice::encode".to_owned();
            return Err(ReadError::Query { group: self.group.id(), what });
        };
        self.next = next;
        Ok(Some(answer))
    }
}

impl GroupHandle {
    /// Begins a read that is too large for one query. The machine answers each query with a [`Slice`] of a millisecond or
    /// two, and the group applies commands between them.
    ///
    /// Each slice is a [`GroupHandle::read`] of its own, and sees a state at least as new as the one before. A machine that
    /// keeps versions gets the answer of one moment by naming the version in the next query.
    ///
    /// ```
    /// # use std::ops::Bound;
    /// # use bytes::Bytes;
    /// # use polyraft::{ApplyError, GroupHandle, ReadError, Slice, State};
    /// // In `StateMachine::query`: counts the keys behind `after`, a thousand at a time.
    /// fn count_some(state: &dyn State, after: &[u8]) -> Result<Bytes, ApplyError> {
    ///     let (mut count, mut next) = (0u16, None);
    ///     state.scan_keys(Bound::Excluded(after), Bound::Unbounded, false, &mut |key, _| {
    ///         count += 1;
    ///         next = (count == 1_000).then(|| Bytes::copy_from_slice(key));
    ///         next.is_none()
    ///     })?;
    ///     Ok(Slice::new(count.to_be_bytes().to_vec(), next).encode())
    /// }
    ///
    /// async fn count(group: &GroupHandle) -> Result<u64, ReadError> {
    ///     let (mut slices, mut all) = (group.read_slices(""), 0);
    ///     while let Some(count) = slices.next().await? {
    ///         all += u64::from(u16::from_be_bytes([count[0], count[1]]));
    ///     }
    ///     Ok(all)
    /// }
    /// ```
    pub fn read_slices(&self, query: impl Into<Bytes>) -> Slices {
        Slices { group: self.clone(), next: Some(query.into()) }
    }
}
