//! Chunks: what a snapshot consists of.
//!
//! A chunk says what rows hold now. Receiving one twice is harmless, and so is receiving a row again.
//! Not here: its bytes ([`crate::wire`]).

use std::ops::Bound;

use bytes::Bytes;

use crate::entry::Configuration;
use crate::ids::{LogIndex, Term};

/// Part of a snapshot.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Chunk {
    /// If set, the chunk has every row of this range: others in it are gone.
    pub range: Option<KeyRange>,
    /// Key and value, or `None` for a row that is gone.
    pub rows: Vec<(Bytes, Option<Bytes>)>,
    /// Set in the last chunk.
    pub cut: Option<Cut>,
}

/// Keys after `after`, up to and including `upto`.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct KeyRange {
    /// Empty for all from the first key on.
    pub after: Bytes,
    /// `None` for all up to the last one.
    pub upto: Option<Bytes>,
}

impl KeyRange {
    /// As bounds.
    pub fn bounds(&self) -> (Bound<&[u8]>, Bound<&[u8]>) {
        let upto = self.upto.as_deref().map_or(Bound::Unbounded, Bound::Included);
        (Bound::Excluded(&self.after), upto)
    }
}

/// The entry that a snapshot ends with.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Cut {
    /// The last entry whose effects the snapshot holds.
    pub applied: LogIndex,
    /// Its term.
    pub term: Term,
    /// A configuration of the group that is in force at `applied`, or came later.
    pub configuration: Configuration,
}
