//! The state machine: an embedder's deterministic code, fed by the applier.
//!
//! ```text
//! committed entry → commands → StateMachine::apply(State) → response → caller
//! ```
//!
//! Promise: every replica calls `apply` with the same commands, positions and times in the same
//! order, exactly once per state. The runtime makes `State` durable together with the applied index.
//! Not here: a handle that could propose, wait or reach the network (AP-9).

use std::collections::BTreeMap;
use std::ops::Bound;

use bytes::Bytes;

use crate::ids::{GroupId, LogIndex, Term};
use crate::ports::own_storage::OwnStorage;

/// Where in the log a command stands.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ApplyContext {
    /// The group.
    pub group: GroupId,
    /// Index of the entry that carries the command.
    pub index: LogIndex,
    /// Term of that entry.
    pub term: Term,
    /// Position of the command within the entry, from 0.
    pub sub_index: u32,
    /// Milliseconds since the Unix epoch as the proposer saw them, clamped so that it never falls
    /// from one entry to the next. The only clock that `apply` may use.
    pub time_ms: u64,
}

/// A restore or a recovery of a group. Whatever clients have seen between its two entries is lost.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct Restore {
    /// The last entry whose effects were kept.
    pub kept_upto: LogIndex,
    /// The log went on behind this index: about the time in microseconds since the Unix epoch. It rises with each restore.
    pub resumed_after: LogIndex,
    /// Whether the state was another group's: one with another name, of another cluster, or one that was deleted. What it knows of
    /// clients, such as their sequence numbers, may then not be what they know. False after a recovery, after a restore of the
    /// group's own backup, and below cluster version 16. From that version on, a backup of an earlier one counts as another group's.
    pub is_of_other_group: bool,
}

impl Restore {
    /// One with these entries, of the group's own state.
    pub fn new(kept_upto: LogIndex, resumed_after: LogIndex) -> Self {
        Self { kept_upto, resumed_after, is_of_other_group: false }
    }
}

/// What a command answers its caller. Replicated like the state: equal on every replica.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Response {
    /// The command took effect.
    Accepted(Bytes),
    /// The command was refused by the machine's own rules; whatever it wrote is rolled back.
    Rejected(Bytes),
}

impl Response {
    /// The body, whichever way it was decided.
    pub fn body(&self) -> &Bytes {
        match self {
            Self::Accepted(body) | Self::Rejected(body) => body,
        }
    }

    /// Whether the command took effect.
    pub fn is_accepted(&self) -> bool {
        matches!(self, Self::Accepted(_))
    }
}

/// An embedder's deterministic code over one group's state.
///
/// A rejection is not an error: return [`Response::Rejected`]. An error faults this group on this
/// node without advancing, and leaves every other group alone.
///
/// # Examples
/// A command reserves a name, and a query returns the time of the reservation:
///
/// ```
/// # use bytes::Bytes;
/// # use polyraft_core::ports::state_machine::{ApplyContext, ApplyError, Response, State, StateMachine};
/// # struct Names;
/// impl StateMachine for Names {
///     fn apply(&mut self, state: &mut dyn State, at: &ApplyContext, name: &[u8]) -> Result<Response, ApplyError> {
///         if state.get(name)?.is_some() {
///             return Ok(Response::Rejected("taken".into())); // Not an `Err`, which would fault the group.
///         }
///         state.put(name, at.time_ms.to_string().into())?;
///         Ok(Response::Accepted(Bytes::new()))
///     }
///     fn query(&self, state: &dyn State, name: &[u8]) -> Result<Bytes, ApplyError> {
///         Ok(state.get(name)?.unwrap_or_default())
///     }
/// }
/// ```
pub trait StateMachine: Send + 'static {
    /// Called before anything else, with the state as it was last made durable, and again after
    /// accepted commands were rolled back with the rejected one of their atomic proposal: a machine
    /// that keeps derived data in memory builds it here, from scratch. A machine with storage of its
    /// own opens it here, and is called once.
    ///
    /// # Errors
    /// Faults the group.
    fn open(&mut self, state: &dyn State) -> Result<(), ApplyError> {
        let _ = state;
        Ok(())
    }

    /// Applies one command and returns the response for its caller.
    ///
    /// A machine that will reject must do so before it changes derived data of its own.
    ///
    /// Must depend on nothing but `state`, `context` and `command`: no clock, no randomness, no map
    /// order, no I/O.
    ///
    /// # Errors
    /// [`ApplyError::Rejected`] rejects the command. So does a key, a value or an append that [`State`] has refused, with the error's text as the body; the machine
    /// is then [opened](Self::open) again, unless it has storage of its own. Any other error faults the group, and its
    /// applied index does not advance. That includes [`ApplyError::Decode`], since a newer replica may understand the
    /// command: answer a client's malformed command with [`Response::Rejected`].
    fn apply(
        &mut self,
        state: &mut dyn State,
        context: &ApplyContext,
        command: &[u8],
    ) -> Result<Response, ApplyError>;

    /// Applies a command whose response nobody waits for: on a follower, and in a replay. It must change the state
    /// exactly as [`Self::apply`] does, and answer alike: a retry may get this response. But for an
    /// accepted command it may return `None` in the place of a body above [`crate::limits::SESSION_ANSWER_BYTES_MAX`].
    ///
    /// # Errors
    /// As for [`Self::apply`].
    fn apply_unanswered(
        &mut self,
        state: &mut dyn State,
        context: &ApplyContext,
        command: &[u8],
    ) -> Result<Option<Response>, ApplyError> {
        self.apply(state, context, command).map(Some)
    }

    /// Answers a query from the applied state, between two entries. The group applies nothing meanwhile: cut
    /// work of more than a few milliseconds into slices, as `GroupHandle::read_slices` describes.
    ///
    /// # Errors
    /// Returned to the caller as is; faults nothing, and neither does a panic. But a damaged row of the state
    /// that was met faults the group, whatever is returned.
    fn query(&self, state: &dyn State, query: &[u8]) -> Result<Bytes, ApplyError>;

    /// The version of this machine's code; 0 by default. Raise it with each new command, and propose that command only
    /// once `Node::machine_version` says that every replica has it. Called before [`Self::open`].
    // Not `version`: a call of another trait's method of that name would become ambiguous in existing programs.
    fn machine_version(&self) -> u32 {
        0
    }

    /// About how many bytes the state has, for balancing by size; `None`, the default, if unknown.
    ///
    /// Called after [`Self::open`] and at each flush. Return a counter: it must not block or scan. A panic counts as `None`.
    fn state_bytes(&self) -> Option<u64> {
        None
    }

    /// How many bytes of [emitted](State::emit) changes the group keeps, with 64 more counted for each; 16 MiB by default.
    /// Those of the latest entry are always kept.
    fn feed_bytes_max(&self) -> u64 {
        crate::limits::FEED_BYTES_DEFAULT
    }

    /// Called once on every replica, like a command, after the state was restored from a backup or its group was recovered.
    ///
    /// Writes that clients have seen may be gone. Move counters ahead here that must not repeat: `context.index` is higher than
    /// any entry that was lost, and [`State::last_restore`] says which were kept. A machine that wraps another must pass the call on.
    ///
    /// # Errors
    /// Faults the group.
    fn after_restore(
        &mut self,
        state: &mut dyn State,
        context: &ApplyContext,
    ) -> Result<(), ApplyError> {
        let _ = (state, context);
        Ok(())
    }

    /// Whether the service writes this row by itself at its start, and would write it again; none by default. A restore takes a
    /// state of up to 4,096 such rows for empty.
    fn is_disposable_row(&self, key: &[u8]) -> bool {
        let _ = key;
        false
    }

    /// Whether the row with this key counts when replicas are compared; all do by default. Leave out rows that may differ by design.
    fn compares_row(&self, key: &[u8]) -> bool {
        let _ = key;
        true
    }

    /// Why this only stands in for the group's machine, and says nothing about that one's storage.
    #[doc(hidden)]
    fn missing_machine_reason(&self) -> Option<&str> {
        None
    }

    /// The storage of its own, if the machine has one; always, or never. Without one all of its state
    /// is in [`State`], which is what most machines want.
    fn own_storage(&mut self) -> Option<&mut dyn OwnStorage> {
        None
    }
}

/// A group's ordered key-value state. Keys have 1 to 1,960 bytes ([`State::key_bytes_max`])
/// and do not start with byte 0, which is the runtime's; values are up to 16 MiB.
///
/// # Examples
/// Remove and return the first value under the prefix `job/`. For `get` and `put`, see [`StateMachine`].
///
/// ```
/// # use std::ops::Bound::{Excluded, Included};
/// # use bytes::Bytes;
/// # use polyraft_core::ports::state_machine::{State, StateError};
/// # fn pop(state: &mut dyn State) -> Result<Option<Bytes>, StateError> {
/// let mut first = None;
/// // `0` is the byte after `/`, so the range holds every key with the prefix.
/// state.scan(Included(&b"job/"[..]), Excluded(&b"job0"[..]), false, &mut |key, value| {
///     first = Some((key.to_vec(), value.clone()));
///     false // Stop the scan.
/// })?;
/// let Some((key, job)) = first else { return Ok(None) };
/// state.delete(&key)?;
/// Ok(Some(job))
/// # }
/// ```
pub trait State {
    /// The value of `key`.
    ///
    /// # Errors
    /// The durable base cannot be read.
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StateError>;

    /// Sets `key` to `value`.
    ///
    /// # Errors
    /// The key or the value is too large, or the key is the runtime's.
    fn put(&mut self, key: &[u8], value: Bytes) -> Result<(), StateError>;

    /// Removes `key`; absent keys are fine.
    ///
    /// # Errors
    /// The key is too large, or the runtime's.
    fn delete(&mut self, key: &[u8]) -> Result<(), StateError>;

    /// Visits the pairs within the bounds in key order (descending if `reverse`), until `visit`
    /// returns `false`.
    ///
    /// # Errors
    /// The durable base cannot be read.
    fn scan(
        &self,
        from: Bound<&[u8]>,
        to: Bound<&[u8]>,
        reverse: bool,
        visit: &mut dyn FnMut(&[u8], &Bytes) -> bool,
    ) -> Result<(), StateError>;

    /// As [`Self::scan`], with each value's length in its place. Large values are not read from the disk, and so
    /// their rows' checksums are not checked.
    ///
    /// # Errors
    /// The durable base cannot be read.
    fn scan_keys(
        &self,
        from: Bound<&[u8]>,
        to: Bound<&[u8]>,
        reverse: bool,
        visit: &mut dyn FnMut(&[u8], usize) -> bool,
    ) -> Result<(), StateError> {
        self.scan(from, to, reverse, &mut |key, value| visit(key, value.len()))
    }

    /// Visits the first row within the bounds, if there is one. It is for a range that holds the versions of one item, newest first:
    /// **each row there must sort before all that were put earlier, and must be put only once.** Rows may be deleted in any order.
    /// A version that was written recently is then found without a read of the disk. For any other range the result is unspecified, and
    /// may differ between replicas.
    ///
    /// # Errors
    /// The durable base cannot be read.
    fn newest_version(
        &self,
        from: Bound<&[u8]>,
        to: Bound<&[u8]>,
        visit: &mut dyn FnMut(&[u8], &Bytes),
    ) -> Result<(), StateError> {
        self.scan(from, to, false, &mut |key, value| {
            visit(key, value);
            false
        })
    }

    /// Adds a change to the group's feed, which any node can follow by `GroupHandle::feed`. It is rolled back with a
    /// rejected command. Machines with their own storage may emit too. The default, for states without a feed, drops it.
    ///
    /// # Errors
    /// The change is larger than a value may be.
    fn emit(&mut self, change: Bytes) -> Result<(), StateError> {
        drop(change);
        Ok(())
    }

    /// Appends `parts`, one after the other, to the state file with the id `file`. Returns the position of their first byte.
    ///
    /// Files suit bulk data that is written once and removed as a whole, such as the segments of a log. They are part of the state:
    /// rolled back, made durable, copied, backed up and compared with its rows. The first bytes create a file, whose id must be
    /// above all that the group has had. Large parts that are slices of the command are not copied.
    ///
    /// # Errors
    /// [`StateError::File`], which rejects the command: a new file's id is too low, the group has 16,384 files, or the parts have
    /// more than 16 MiB.
    ///
    /// # Examples
    /// ```
    /// # use polyraft_core::ports::state_machine::{State, StateError};
    /// # fn run(state: &mut dyn State, record: &[u8]) -> Result<(), StateError> {
    /// let position = state.append_to_file(1, &[&(record.len() as u32).to_le_bytes(), record])?;
    /// assert_eq!(state.read_file(1, position + 4, record.len())?.as_deref(), Some(record));
    /// # Ok(()) }
    /// ```
    fn append_to_file(&mut self, file: u64, parts: &[&[u8]]) -> Result<u64, StateError> {
        let _ = parts;
        Err(StateError::File { file, rule: "this state has no files".into() })
    }

    /// Removes a state file; an absent one is fine. Its space is free after the next flush, and its id is never used again.
    ///
    /// # Errors
    /// The durable base cannot be read.
    fn remove_file(&mut self, file: u64) -> Result<(), StateError> {
        let _ = file;
        Ok(())
    }

    /// Reads a state file from `position` on: `bytes_max` bytes, or up to its end, and 16 MiB at most. `None` if there is no such
    /// file. The group applies nothing while this waits for the disk; `GroupHandle::read_file` does not hold it up.
    ///
    /// # Errors
    /// The file cannot be read, or does not match its checksums.
    fn read_file(
        &self,
        file: u64,
        position: u64,
        bytes_max: usize,
    ) -> Result<Option<Bytes>, StateError> {
        let _ = (file, position, bytes_max);
        Ok(None)
    }

    /// The length of a state file in bytes; `None` if there is no such file.
    ///
    /// # Errors
    /// The durable base cannot be read.
    fn file_length(&self, file: u64) -> Result<Option<u64>, StateError> {
        Ok(self.file_lengths()?.remove(&file))
    }

    /// The lengths of all state files, by id. It reads a row for each.
    ///
    /// # Errors
    /// The durable base cannot be read.
    fn file_lengths(&self) -> Result<BTreeMap<u64, u64>, StateError> {
        Ok(BTreeMap::new())
    }

    /// The group's last restore or recovery, from [`StateMachine::after_restore`] on. It is the same on every replica.
    fn last_restore(&self) -> Option<Restore> {
        None
    }

    /// Bytes of the longest key: 480 until every node of the cluster runs a version with long keys, and 1,960 from
    /// then on. It changes at the same entry on every replica.
    fn key_bytes_max(&self) -> usize {
        crate::limits::STATE_KEY_BYTES_MAX
    }
}

/// Why state could not be read or written.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StateError {
    /// A key is longer than [`State::key_bytes_max`] or empty.
    #[error(
        "a state key has {bytes} bytes; 1 to {max} are allowed, or {before} while older nodes are in the cluster",
        max = crate::limits::STATE_KEY_BYTES_MAX,
        before = crate::limits::STATE_KEY_BYTES_MAX_BEFORE_3
    )]
    KeySize {
        /// The key's length.
        bytes: usize,
    },
    /// A value is longer than [`crate::limits::STATE_VALUE_BYTES_MAX`].
    #[error("a state value has {bytes} bytes; at most {max} are allowed", max = crate::limits::STATE_VALUE_BYTES_MAX)]
    ValueSize {
        /// The value's length.
        bytes: usize,
    },
    /// A key starts with [`crate::limits::STATE_KEY_RESERVED`].
    #[error(
        "state keys that start with byte {} belong to the runtime",
        crate::limits::STATE_KEY_RESERVED
    )]
    ReservedKey,
    /// An append to a state file breaks a rule.
    #[error("state file {file}: {rule}")]
    File {
        /// The file's id.
        file: u64,
        /// The rule, with its numbers.
        rule: String,
    },
    /// A machine with storage of its own wrote to the runtime's, which would not be replayed.
    #[error("a machine with storage of its own writes nothing to the runtime's")]
    OwnStorage,
    /// The durable base cannot be read.
    #[error("the durable state cannot be read")]
    Storage(#[from] crate::ports::StorageError),
}

/// Why a command or a query could not be carried out.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ApplyError {
    /// The bytes are not a command or query of this machine.
    #[error("cannot decode: {what}")]
    Decode {
        /// What is wrong with them.
        what: String,
    },
    /// The state could not be read or written.
    #[error("state access failed")]
    State(#[from] StateError),
    /// The machine's own storage failed.
    #[error("the machine's own storage failed to {doing}")]
    OwnStorage {
        /// What it was to do, as in "open" or "persist".
        doing: &'static str,
        /// What it said.
        #[source]
        source: Box<dyn std::error::Error + Send + Sync>,
    },
    /// The machine's rules refuse the command: the same as [`Response::Rejected`] with this text. It faults nothing.
    #[error("{reason}")]
    Rejected {
        /// For the caller.
        reason: String,
    },
    /// Any other error of the machine. In `apply` it faults the group on this node.
    #[error(transparent)]
    Other(Box<dyn std::error::Error + Send + Sync>),
}

impl ApplyError {
    /// For errors that every replica meets alike, such as a client's bad input: `.map_err(ApplyError::reject)?`.
    pub fn reject(reason: impl std::fmt::Display) -> Self {
        Self::Rejected { reason: reason.to_string() }
    }

    /// For errors after which this replica must not go on: `.map_err(ApplyError::other)?`.
    pub fn other(error: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> Self {
        Self::Other(error.into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_response_has_a_body_whichever_way_it_was_decided() {
        let body = Bytes::from_static(b"body");
        assert_eq!(Response::Accepted(body.clone()).body(), &body);
        assert_eq!(Response::Rejected(body.clone()).body(), &body);
    }

    #[test]
    fn only_the_accepted_is_accepted() {
        assert!(Response::Accepted(Bytes::new()).is_accepted());
        assert!(!Response::Rejected(Bytes::new()).is_accepted());
    }

    #[test]
    fn state_errors_say_what_is_allowed() {
        let texts = [
            StateError::KeySize { bytes: 481 },
            StateError::ValueSize { bytes: 16_777_217 },
            StateError::ReservedKey,
            StateError::OwnStorage,
        ]
        .map(|error| error.to_string());
        let expected = [
            "a state key has 481 bytes; 1 to 1960 are allowed, or 480 while older nodes are in the cluster",
            "a state value has 16777217 bytes; at most 16777216 are allowed",
            "state keys that start with byte 0 belong to the runtime",
            "a machine with storage of its own writes nothing to the runtime's",
        ];
        assert_eq!(texts, expected);
    }

    #[test]
    fn a_machine_passes_on_why_the_state_failed() {
        let error = ApplyError::from(StateError::ReservedKey);
        let cause = std::error::Error::source(&error).map(ToString::to_string);
        assert_eq!(error.to_string(), "state access failed");
        assert_eq!(cause, Some(StateError::ReservedKey.to_string()));
    }

    #[test]
    fn a_machine_passes_on_why_its_own_storage_failed() {
        let disk = std::io::Error::from(std::io::ErrorKind::StorageFull);
        let said = disk.to_string();
        let error = ApplyError::OwnStorage { doing: "persist", source: disk.into() };
        let cause = std::error::Error::source(&error).map(ToString::to_string);
        assert_eq!(error.to_string(), "the machine's own storage failed to persist");
        assert_eq!(cause, Some(said));
    }
}
