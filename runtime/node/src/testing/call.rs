//! One call of a state machine, and its outcome.
//!
//! Promise: an outcome holds net effects only. The order of writes, writes that change nothing, and the writes of a rejected
//! command are not in it, since replicas may differ in those.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::Bound;
use std::panic::{AssertUnwindSafe, catch_unwind};

use bytes::Bytes;
use polyraft_core::error::panic_text;

use super::memory_state::Files;
use crate::{
    ApplyContext, ApplyError, Response, Restore, State, StateError, StateMachine, with_causes,
};

/// Keys with their values; `None` for an absent key.
pub(super) type Rows = BTreeMap<Bytes, Option<Bytes>>;

pub(super) enum Call {
    /// With the rows that the runtime has loaded or rolled back before it, all files, and the last restore.
    Open(Rows, Files, Option<Restore>),
    Apply(ApplyContext, Bytes),
    AfterRestore(ApplyContext, Option<Restore>),
    Query(Bytes),
}

#[derive(PartialEq, Eq)]
pub(super) enum Verdict {
    Ok,
    Rejected,
    /// A panic, or an error that faults the group.
    Failed(String),
}

#[derive(PartialEq, Eq)]
pub(super) struct Outcome {
    pub verdict: Verdict,
    pub body: Bytes,
    pub writes: Rows,
    pub emitted: Vec<Bytes>,
    /// What was appended to each file; `None` for one that was removed.
    pub files: FileChanges,
}

type FileChanges = BTreeMap<u64, Option<Vec<u8>>>;

/// What a call returns to the runtime, and what is compared.
type Observed<T> = (Result<T, ApplyError>, Outcome);

impl Outcome {
    pub fn of_open(open: impl FnOnce() -> Result<(), ApplyError>) -> Observed<()> {
        observe(open, |result| {
            result.as_ref().map_or_else(Self::failed, |()| Self::new(Verdict::Ok, ""))
        })
    }

    pub fn of_query(query: impl FnOnce() -> Result<Bytes, ApplyError>) -> Observed<Bytes> {
        observe(query, |result| match result {
            Ok(answer) => Self::new(Verdict::Ok, answer.clone()),
            Err(error) => Self::new(Verdict::Rejected, with_causes(error)),
        })
    }

    /// Also undoes the writes of a command that is not accepted, but for those to files.
    pub fn of_apply(
        state: &mut dyn State,
        apply: impl FnOnce(&mut dyn State) -> Result<Response, ApplyError>,
    ) -> Observed<Response> {
        let mut tracked = TrackedState {
            state,
            before: Rows::new(),
            emitted: Vec::new(),
            files: FileChanges::new(),
        };
        let (result, mut outcome) = observe(|| apply(&mut tracked), Self::of_response);
        let TrackedState { state, before, emitted, files } = tracked;
        if outcome.verdict == Verdict::Ok {
            outcome.writes = read_rows(state, before.keys().cloned());
            outcome.writes.retain(|key, value| before[key] != *value);
            (outcome.emitted, outcome.files) = (emitted, files);
        } else {
            write_rows(state, &before);
        }
        (result, outcome)
    }

    pub fn of_restore(
        machine: &mut dyn StateMachine,
        state: &mut dyn State,
        context: &ApplyContext,
    ) -> Observed<()> {
        let (result, outcome) = Self::of_apply(state, |state| {
            // Every error faults the group here, also one that would reject a command.
            machine.after_restore(state, context).map_err(ApplyError::other)?;
            Ok(Response::Accepted(Bytes::new()))
        });
        (result.map(drop), outcome)
    }

    fn of_response(result: &Result<Response, ApplyError>) -> Self {
        match result {
            Ok(Response::Accepted(body)) => Self::new(Verdict::Ok, body.clone()),
            Ok(Response::Rejected(body)) => Self::new(Verdict::Rejected, body.clone()),
            Err(ApplyError::Rejected { reason }) => Self::new(Verdict::Rejected, reason.clone()),
            Err(ApplyError::State(refusal))
                if !matches!(refusal, StateError::Storage(_) | StateError::OwnStorage) =>
            {
                Self::new(Verdict::Rejected, refusal.to_string())
            }
            Err(error) => Self::failed(error),
        }
    }

    fn failed(error: &ApplyError) -> Self {
        let why = format!("returned an error, which faults the group: {}", with_causes(error));
        Self::new(Verdict::Failed(why), "")
    }

    fn new(verdict: Verdict, body: impl Into<Bytes>) -> Self {
        Self {
            verdict,
            body: body.into(),
            writes: Rows::new(),
            emitted: Vec::new(),
            files: FileChanges::new(),
        }
    }

    pub fn has_failed(&self) -> bool {
        matches!(self.verdict, Verdict::Failed(_))
    }
}

fn observe<T>(
    call: impl FnOnce() -> Result<T, ApplyError>,
    outcome: impl FnOnce(&Result<T, ApplyError>) -> Outcome,
) -> Observed<T> {
    match catch_panic(call) {
        Ok(result) => {
            let outcome = outcome(&result);
            (result, outcome)
        }
        Err(what) => {
            (Err(ApplyError::other(what.clone())), Outcome::new(Verdict::Failed(what), ""))
        }
    }
}

/// Turns a panic into "panicked: " and its message.
pub(super) fn catch_panic<T>(call: impl FnOnce() -> T) -> Result<T, String> {
    catch_unwind(AssertUnwindSafe(call))
        .map_err(|panic| format!("panicked: {}", panic_text(&*panic)))
}

pub(super) fn read_rows(state: &dyn State, keys: impl Iterator<Item = Bytes>) -> Rows {
    keys.map(|key| (key.clone(), state.get(&key).expect("the key was written before"))).collect()
}

pub(super) fn write_rows(state: &mut dyn State, rows: &Rows) {
    for (key, value) in rows {
        let written = match value {
            Some(value) => state.put(key, value.clone()),
            None => state.delete(key),
        };
        written.expect("a state has taken the row before");
    }
}

impl fmt::Display for Call {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Open(..) => f.write_str("`open`"),
            Self::Apply(ApplyContext { index, sub_index, .. }, command) => {
                write!(
                    f,
                    "command {} at index {index}.{sub_index}",
                    excerpt(&format!("{command:?}"), 0)
                )
            }
            Self::AfterRestore(..) => f.write_str("`after_restore`"),
            Self::Query(query) => write!(f, "query {}", excerpt(&format!("{query:?}"), 0)),
        }
    }
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.verdict {
            Verdict::Ok => write!(f, "answered {:?}", self.body)?,
            Verdict::Rejected => write!(f, "rejected with {:?}", self.body)?,
            Verdict::Failed(why) => f.write_str(why)?,
        }
        for (key, value) in &self.writes {
            match value {
                Some(value) => write!(f, ", put {key:?} = {value:?}")?,
                None => write!(f, ", deleted {key:?}")?,
            }
        }
        for (file, appended) in &self.files {
            match appended {
                Some(data) => write!(f, ", appended \"{}\" to file {file}", data.escape_ascii())?,
                None => write!(f, ", removed file {file}")?,
            }
        }
        self.emitted.iter().try_for_each(|change| write!(f, ", emitted {change:?}"))
    }
}

/// The part of a long text around the character `at`.
pub(super) fn excerpt(text: &str, at: usize) -> String {
    const CHARS_MAX: usize = 300;
    let start = at.saturating_sub(CHARS_MAX / 2);
    let mut rest = text.chars().skip(start);
    let part: String = rest.by_ref().take(CHARS_MAX).collect();
    let dots = |is_cut| if is_cut { "…" } else { "" };
    format!("{}{part}{}", dots(start > 0), dots(rest.next().is_some()))
}

/// A state that tracks what one command does to it.
struct TrackedState<'a> {
    state: &'a mut dyn State,
    /// The written rows, as they were before the command.
    before: Rows,
    emitted: Vec<Bytes>,
    files: FileChanges,
}

impl TrackedState<'_> {
    fn write(
        &mut self,
        key: &[u8],
        write: impl FnOnce(&mut dyn State) -> Result<(), StateError>,
    ) -> Result<(), StateError> {
        let before = self.state.get(key)?;
        write(self.state)?;
        self.before.entry(Bytes::copy_from_slice(key)).or_insert(before);
        Ok(())
    }
}

#[warn(clippy::missing_trait_methods)]
impl State for TrackedState<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StateError> {
        self.state.get(key)
    }

    fn put(&mut self, key: &[u8], value: Bytes) -> Result<(), StateError> {
        self.write(key, |state| state.put(key, value))
    }

    fn delete(&mut self, key: &[u8]) -> Result<(), StateError> {
        self.write(key, |state| state.delete(key))
    }

    fn scan(
        &self,
        from: Bound<&[u8]>,
        to: Bound<&[u8]>,
        reverse: bool,
        visit: &mut dyn FnMut(&[u8], &Bytes) -> bool,
    ) -> Result<(), StateError> {
        self.state.scan(from, to, reverse, visit)
    }

    fn scan_keys(
        &self,
        from: Bound<&[u8]>,
        to: Bound<&[u8]>,
        reverse: bool,
        visit: &mut dyn FnMut(&[u8], usize) -> bool,
    ) -> Result<(), StateError> {
        self.state.scan_keys(from, to, reverse, visit)
    }

    fn newest_version(
        &self,
        from: Bound<&[u8]>,
        to: Bound<&[u8]>,
        visit: &mut dyn FnMut(&[u8], &Bytes),
    ) -> Result<(), StateError> {
        self.state.newest_version(from, to, visit)
    }

    fn append_to_file(&mut self, file: u64, parts: &[&[u8]]) -> Result<u64, StateError> {
        let position = self.state.append_to_file(file, parts)?;
        self.files.entry(file).or_default().get_or_insert_default().extend(parts.concat());
        Ok(position)
    }

    fn remove_file(&mut self, file: u64) -> Result<(), StateError> {
        self.files.extend(self.state.file_length(file)?.map(|_| (file, None)));
        self.state.remove_file(file)
    }

    fn read_file(
        &self,
        file: u64,
        position: u64,
        bytes_max: usize,
    ) -> Result<Option<Bytes>, StateError> {
        self.state.read_file(file, position, bytes_max)
    }

    fn file_length(&self, file: u64) -> Result<Option<u64>, StateError> {
        self.state.file_length(file)
    }

    fn file_lengths(&self) -> Result<BTreeMap<u64, u64>, StateError> {
        self.state.file_lengths()
    }

    fn last_restore(&self) -> Option<Restore> {
        self.state.last_restore()
    }

    fn key_bytes_max(&self) -> usize {
        self.state.key_bytes_max()
    }

    fn emit(&mut self, change: Bytes) -> Result<(), StateError> {
        self.state.emit(change.clone())?;
        self.emitted.push(change);
        Ok(())
    }
}
