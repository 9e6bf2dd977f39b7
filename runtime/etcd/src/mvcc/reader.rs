//! Reads of a keyspace at one revision.

use std::ops::Bound;

use bytes::Bytes;
use polyraft::{ApplyError, State, StateError};
use prost::Message;

use super::budget::Budget;
use super::refused::Refused;
use super::rows::{self, KeyRange, Revision};
use crate::messages::keyspace::{Refusal, StoredVersion};
use crate::messages::mvccpb::KeyValue;

/// Superseded versions stepped over one by one before a scan seeks past the rest of them.
const STEPS_BEFORE_SEEK: usize = 8;

/// A keyspace as a request sees it.
#[derive(Clone, Copy)]
pub(super) struct Reader<'a> {
    pub state: &'a dyn State,
    /// The newest revision visible: within a transaction that has written, its own.
    pub revision: i64,
    /// Reads below this are refused.
    pub compacted: i64,
    pub budget: &'a Budget,
    /// Whether somebody waits for the answer. Otherwise it is built only while it is small.
    pub answers: bool,
}

/// Whether a visit reads values.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Values {
    Read,
    Skipped,
}

impl Values {
    pub fn read_if(is_needed: bool) -> Self {
        if is_needed { Self::Read } else { Self::Skipped }
    }
}

/// One live key at the revision asked for; its value is decoded only when it is wanted.
pub(super) struct Live<'s> {
    pub prefix: &'s [u8],
    pub mod_revision: i64,
    /// Which write of its transaction it is.
    pub sub: u32,
    /// Of the stored version: its value, and a few more.
    pub bytes: usize,
    row: Option<&'s Bytes>,
}

impl Live<'_> {
    /// The pair as clients see it. If values are skipped, it has only its key and its last revision.
    pub fn decode(&self) -> Result<KeyValue, ApplyError> {
        let (key, mod_revision) = (rows::key_of(self.prefix).into(), self.mod_revision);
        match self.row {
            Some(row) => pair_of(key, mod_revision, row),
            None => Ok(KeyValue { key, mod_revision, ..KeyValue::default() }),
        }
    }
}

/// Gets each key, and says whether to go on.
type Visit<'v> = dyn FnMut(Live<'_>) -> Result<bool, ApplyError> + 'v;
/// Gets each row, the length of its value, and the value if it is read.
type VisitRow<'v> = dyn FnMut(&[u8], usize, Option<&Bytes>) -> bool + 'v;

/// The pair that is stored in `row`, a version that is no deletion.
pub(super) fn pair_of(key: Bytes, mod_revision: i64, row: &Bytes) -> Result<KeyValue, ApplyError> {
    let stored = StoredVersion::decode(row.clone())
        .map_err(|error| ApplyError::Decode { what: format!("a stored version: {error}") })?;
    let StoredVersion { create_revision, version, value, lease } = stored;
    Ok(KeyValue { key, create_revision, mod_revision, version, value, lease })
}

impl Reader<'_> {
    /// The revision a request means: the newest for 0 and less.
    pub fn resolve(&self, requested: i64) -> Result<i64, Refused> {
        if requested <= 0 {
            return Ok(self.revision);
        }
        if requested > self.revision {
            return Err(Refusal::FutureRevision.into());
        }
        if requested < self.compacted {
            return Err(Refusal::Compacted.into());
        }
        Ok(requested)
    }

    /// `key` now, if it exists.
    pub fn get(&self, key: &[u8]) -> Result<Option<KeyValue>, Refused> {
        let mut found = None;
        self.visit_one(key, self.revision, Values::Read, &mut |live| {
            found = Some(live.decode()?);
            Ok(false)
        })?;
        Ok(found)
    }

    /// The whole pair of a key that was visited without its value.
    pub fn load(&self, key: Bytes, revision: Revision) -> Result<KeyValue, ApplyError> {
        let row = self.state.get(&rows::version_row(&key, revision))?;
        pair_of(key, revision.main, &row.unwrap_or_default())
    }

    /// The same without its value, which is not read if the version has a head row. The version's row has `bytes`.
    pub fn load_head(
        &self,
        key: Bytes,
        revision: Revision,
        bytes: usize,
    ) -> Result<KeyValue, ApplyError> {
        if bytes >= rows::LARGE_BYTES
            && let Some(head) =
                self.state.get(&rows::head_row(rows::version_row(&key, revision)))?
        {
            return pair_of(key, revision.main, &head);
        }
        Ok(KeyValue { value: Bytes::new(), ..self.load(key, revision)? })
    }

    /// Whether the first value in `range` is large, of whatever revision. Costs nothing of the budget.
    pub fn begins_large(&self, range: KeyRange<'_>) -> Result<bool, StateError> {
        let (Some((from, to)), mut is_large) = (range.rows(), false) else { return Ok(false) };
        self.scan((&from, &to), Values::Skipped, &mut |_, bytes, _| {
            is_large = bytes >= rows::LARGE_BYTES;
            false
        })?;
        Ok(is_large)
    }

    /// Visits the keys of `range` that exist at revision `at`, in key order, until `visit` returns `false`. If the budget is
    /// spent before, returns the key at which to go on.
    pub fn visit(
        &self,
        range: KeyRange<'_>,
        at: i64,
        values: Values,
        visit: &mut Visit<'_>,
    ) -> Result<Option<Vec<u8>>, Refused> {
        if let KeyRange::One(key) = range {
            return self.visit_one(key, at, values, visit).map(|()| None);
        }
        let Some((mut from, to)) = range.rows() else { return Ok(None) };
        let may_have_others = rows::is_clipped(&from) || rows::is_clipped(&to);
        let mut walk = Walk { at, prefix: Vec::new(), steps: 0 };
        loop {
            let (mut seek, mut rest, mut goes_on) = (None, None, Ok(true));
            self.scan((&from, &to), values, &mut |row, bytes, value| {
                let (prefix, revision) = rows::split_version_row(row);
                let is_meant = || !may_have_others || range.contains(&rows::key_of(prefix));
                if self.budget.is_spent() && prefix != walk.prefix && is_meant() {
                    rest = Some(rows::key_of(prefix));
                    return false;
                }
                self.budget.visit_row();
                match walk.step(prefix, revision) {
                    Step::Seek(to) => seek = Some(to),
                    Step::Found if bytes > 0 && is_meant() => {
                        let Revision { main: mod_revision, sub } = revision;
                        goes_on = visit(Live { prefix, mod_revision, sub, bytes, row: value });
                    }
                    Step::Found | Step::Next => {}
                }
                seek.is_none() && matches!(goes_on, Ok(true))
            })?;
            goes_on?;
            match seek {
                Some(row) => from = row,
                None => return Ok(rest),
            }
        }
    }

    /// One seek finds the version, however many the key has.
    fn visit_one(
        &self,
        key: &[u8],
        at: i64,
        values: Values,
        visit: &mut Visit<'_>,
    ) -> Result<(), Refused> {
        if !rows::can_store(key) {
            return Ok(());
        }
        let from = rows::version_row(key, Revision::end_of(at));
        let (prefix, _) = rows::split_version_row(&from);
        let mut visited = Ok(false);
        self.budget.visit_row();
        let mut found = |row: &[u8], bytes: usize, value: Option<&Bytes>| {
            let Revision { main: mod_revision, sub } = rows::split_version_row(row).1;
            if bytes > 0 {
                visited = visit(Live { prefix, mod_revision, sub, bytes, row: value });
            }
            false
        };
        let to = rows::after_key(prefix);
        match values {
            Values::Read => self.state.newest_version(
                Bound::Included(&from),
                Bound::Excluded(&to),
                &mut |row, value| _ = found(row, value.len(), Some(value)),
            )?,
            Values::Skipped => self.scan((&from, &to), values, &mut found)?,
        }
        Ok(visited.map(drop)?)
    }

    fn scan(
        &self,
        (from, to): (&[u8], &[u8]),
        values: Values,
        visit: &mut VisitRow<'_>,
    ) -> Result<(), StateError> {
        let (from, to) = (Bound::Included(from), Bound::Excluded(to));
        match values {
            Values::Read => self
                .state
                .scan(from, to, false, &mut |row, value| visit(row, value.len(), Some(value))),
            Values::Skipped => {
                self.state.scan_keys(from, to, false, &mut |row, bytes| visit(row, bytes, None))
            }
        }
    }
}

/// Finds each key's newest version at a revision, in a scan over all versions of all keys.
struct Walk {
    at: i64,
    /// The key whose version was found last: its older ones are of no interest.
    prefix: Vec<u8>,
    steps: usize,
}

enum Step {
    Next,
    Seek(Vec<u8>),
    Found,
}

impl Walk {
    fn step(&mut self, prefix: &[u8], revision: Revision) -> Step {
        let older = prefix == self.prefix;
        let newer = revision.main > self.at;
        if !older && !newer {
            self.steps = 0;
            self.prefix.clear();
            self.prefix.extend_from_slice(prefix);
            return Step::Found;
        }
        self.steps += 1;
        if self.steps <= STEPS_BEFORE_SEEK {
            return Step::Next;
        }
        self.steps = 0;
        Step::Seek(if older {
            rows::after_key(prefix)
        } else {
            rows::seek_row(prefix, Revision::end_of(self.at))
        })
    }
}
