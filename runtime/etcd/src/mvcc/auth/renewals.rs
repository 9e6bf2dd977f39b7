//! Renewals: the later ends of tokens that are in use, so that every node accepts them, also after a restart.
//!
//! Promise: a keyspace keeps [`TOKENS_MAX`] at most. They count for no quota, and have no token, only its digest.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use bytes::Bytes;
use polyraft::{ApplyError, State};

use crate::auth::token_uses::TOKENS_MAX;
use crate::mvcc::rows::TOKEN_TAG;

/// Rows that one renewal deletes at most.
const DELETED_MAX: usize = 16;

/// Follows the state. Ends are in seconds after 1970.
#[derive(Debug, Default)]
pub(in crate::mvcc) struct Renewals {
    by_digest: BTreeMap<Bytes, u64>,
    by_end: BTreeSet<(u64, Bytes)>,
}

fn row(digest: &[u8]) -> Vec<u8> {
    [&[TOKEN_TAG], digest].concat()
}

impl Renewals {
    pub fn load(state: &dyn State) -> Result<Self, ApplyError> {
        let (from, to, mut by_digest) = ([TOKEN_TAG], [TOKEN_TAG + 1], BTreeMap::new());
        state.scan(Bound::Included(&from), Bound::Excluded(&to), false, &mut |row, end| {
            let end = end[..].try_into().map_or(0, u64::from_be_bytes);
            by_digest.insert(Bytes::copy_from_slice(&row[1..]), end);
            true
        })?;
        let by_end = by_digest.iter().map(|(digest, end)| (*end, digest.clone())).collect();
        Ok(Self { by_digest, by_end })
    }

    /// 0 for a token that was not renewed.
    pub fn end_of(&self, digest: &[u8]) -> u64 {
        self.by_digest.get(digest).copied().unwrap_or(0)
    }

    /// Never shortens a token's time. Also deletes some that have ended, or that end first among too many.
    pub fn renew(
        &mut self,
        state: &mut dyn State,
        digest: &[u8],
        end: u64,
        now: u64,
    ) -> Result<(), ApplyError> {
        let (digest, before) = (Bytes::copy_from_slice(digest), self.end_of(digest));
        if end > before {
            state.put(&row(&digest), Bytes::copy_from_slice(&end.to_be_bytes()))?;
            self.by_end.remove(&(before, digest.clone()));
            self.by_end.insert((end, digest.clone()));
            self.by_digest.insert(digest, end);
        }
        for _ in 0..DELETED_MAX {
            let is_due = |(end, _): &&(u64, Bytes)| *end <= now || self.by_end.len() > TOKENS_MAX;
            let Some(first) = self.by_end.first().filter(is_due).cloned() else { break };
            state.delete(&row(&first.1))?;
            self.by_digest.remove(&first.1);
            self.by_end.remove(&first);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mvcc::testing::Store;

    #[test]
    fn renewals_are_stored_until_they_end_and_are_bounded() {
        let (mut state, mut renewals) = (Store::default().state, Renewals::default());
        for (digest, end, now) in [("a", 100, 0), ("b", 300, 0), ("b", 200, 0), ("c", 400, 100)] {
            renewals.renew(&mut state, digest.as_bytes(), end, now).unwrap();
        }
        let loaded = Renewals::load(&state).unwrap();
        assert_eq!([b"a", b"b", b"c"].map(|it| loaded.end_of(it)), [0, 300, 400]);
        for number in 1..TOKENS_MAX {
            renewals.renew(&mut state, &number.to_be_bytes(), 500, 100).unwrap();
        }
        assert_eq!([b"b", b"c"].map(|it| renewals.end_of(it)), [0, 400]);
        assert_eq!(Renewals::load(&state).unwrap().by_end.len(), TOKENS_MAX);
    }
}
