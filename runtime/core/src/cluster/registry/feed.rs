//! Feed: how nodes and watchers follow the registry without reading all of it.
//!
//! ```text
//! Reader ─Position→ a replica ─News→ the changes since the reader's revision
//!                                 └→ if those are gone: all rows in pages, each behind the changes since the last page
//! ```
//!
//! Promise: what a reader has in the end equals the registry at one revision. The bytes for one change do not depend on the
//! registry's size. A replica keeps nothing for a reader, so any replica can answer the next page.

use std::collections::VecDeque;
use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use prost::Message;

use super::Registry;
use super::codec::{self, CodecError, proto};
use super::row_hashes::RowHashes;
use super::rows::Key;
use crate::cluster::topic::{Topic, TopicId};
use crate::ids::{GroupId, NodeId};
use crate::ports::state_machine::{State, StateError};

/// Bytes of the latest changes that are kept in memory.
const HISTORY_BYTES_MAX: usize = 16 << 20;
/// The same for a small registry, of which all rows are cheaper to read than many changes.
const HISTORY_BYTES_MIN: usize = 512 << 10;
/// Between the two, for each group.
const HISTORY_BYTES_PER_GROUP: usize = 4 << 10;
/// What a kept row takes beside its bytes.
const ROW_OVERHEAD_BYTES: usize = 128;
/// An answer ends with the change or the row that reaches this size.
const PAGE_BYTES: usize = if cfg!(test) { 200 } else { 1 << 20 };
/// A larger change might not fit a frame. Its readers begin again.
const CHANGE_BYTES_MAX: usize = 6 << 20;

/// The changes of one revision of the registry. A cheap clone.
#[derive(Debug, Clone, PartialEq)]
pub struct MetadataChange(Arc<proto::Delta>);

impl MetadataChange {
    pub(super) fn new(revision: u64, rows: Vec<proto::Row>) -> Self {
        Self(Arc::new(proto::Delta { revision, rows }))
    }

    /// The registry's revision with this change.
    pub fn revision(&self) -> u64 {
        self.0.revision
    }

    /// The topics that were created, altered or, with `None`, deleted.
    pub fn topics(&self) -> impl Iterator<Item = (TopicId, Option<Topic>)> {
        self.0.rows.iter().filter_map(|row| {
            let Key::Topic(id) = Key::parse(&row.key)? else { return None };
            Some((id, row.value.clone().map(codec::layouts::decode_topic).transpose().ok()?))
        })
    }

    /// The groups whose records, assignments or spreads have changed. [`Registry::update`] shows how.
    pub fn groups(&self) -> impl Iterator<Item = GroupId> {
        self.keys().filter_map(|key| if let Key::Group(id) = key { Some(id) } else { None })
    }

    /// The nodes whose records or labels have changed.
    pub fn nodes(&self) -> impl Iterator<Item = NodeId> {
        self.keys().filter_map(|key| if let Key::Node(id) = key { Some(id) } else { None })
    }

    fn keys(&self) -> impl Iterator<Item = Key> {
        self.0.rows.iter().filter_map(|row| Key::parse(&row.key))
    }

    fn bytes(&self) -> usize {
        self.0.encoded_len() + self.0.rows.len() * ROW_OVERHEAD_BYTES
    }
}

impl Registry {
    /// Brings a copy of the registry to the next revision. Returns false, and does nothing, if `change` is of any other.
    pub fn update(&mut self, change: &MetadataChange) -> bool {
        change.revision() == self.revision + 1 && self.read_rows(&change.0.rows).is_ok()
    }
}

/// The latest changes, without a gap.
#[derive(Debug, Default)]
pub struct History {
    changes: VecDeque<MetadataChange>,
    bytes: usize,
}

impl History {
    /// Adds the next change.
    pub fn push(&mut self, change: MetadataChange) {
        let bytes = change.bytes();
        if bytes > CHANGE_BYTES_MAX {
            return *self = Self::default();
        }
        // The revision jumps in a recovery.
        if self.changes.back().is_some_and(|last| last.revision() + 1 != change.revision()) {
            *self = Self::default();
        }
        self.bytes += bytes;
        self.changes.push_back(change);
        self.keep(HISTORY_BYTES_MAX);
    }

    /// Forgets the oldest changes beyond what the size of `registry` justifies. The last one stays.
    pub fn fit(&mut self, registry: &Registry) {
        self.keep(HISTORY_BYTES_MIN.max(registry.groups.len() * HISTORY_BYTES_PER_GROUP));
    }

    fn keep(&mut self, bytes_max: usize) {
        while self.bytes > bytes_max && self.changes.len() > 1 {
            self.bytes -= self.changes.pop_front().map_or(self.bytes, |oldest| oldest.bytes());
        }
    }

    /// The changes after `since` of a registry that is at `revision`; `None` if some are gone.
    pub fn between(
        &self,
        since: u64,
        revision: u64,
    ) -> Option<impl Iterator<Item = &MetadataChange>> {
        let count = usize::try_from(revision.checked_sub(since)?).ok()?;
        Some(self.changes.range(self.changes.len().checked_sub(count)?..))
    }

    /// The first changes after `since`, and their bytes. It says `is_reset` if some are gone.
    fn changes_page(&self, since: u64, revision: u64) -> (proto::News, usize) {
        let changes = self.between(since, revision).filter(|_| since > 0);
        let is_reset = changes.is_none() && since < revision;
        let (mut news, mut bytes) = (proto::News { revision, is_reset, ..Default::default() }, 0);
        for change in changes.into_iter().flatten() {
            news.has_more = bytes >= PAGE_BYTES;
            if news.has_more {
                break;
            }
            bytes += change.0.encoded_len();
            news.deltas.push((*change.0).clone());
        }
        (news, bytes)
    }

    /// The answer to a reader from a node's copy of the registry, whose latest changes these are. `None` if the copy has nothing
    /// new, or the reader needs pages of rows, which only a replica has.
    pub fn answer_from_copy(&self, copy: &Registry, at: &Position) -> Option<Bytes> {
        if at.since >= copy.revision || !at.after.is_empty() {
            return None;
        }
        let (news, _) = self.changes_page(at.since, copy.revision);
        if !news.is_reset {
            return Some(
                proto::Snapshot { news: Some(news), ..Default::default() }.encode_to_vec().into(),
            );
        }
        let may_fit = copy.groups.len() * ROW_OVERHEAD_BYTES <= CHANGE_BYTES_MAX;
        may_fit.then(|| codec::encode_registry(copy)).filter(|it| it.len() <= CHANGE_BYTES_MAX)
    }

    /// The answer to a reader, of a registry that is at `revision` and has the rows of `state`.
    pub(super) fn answer(
        &self,
        state: &dyn State,
        hashes: &RowHashes,
        revision: u64,
        at: &Position,
    ) -> Result<Bytes, StateError> {
        let (mut news, mut bytes) = self.changes_page(at.since, revision);
        let is_reset = news.is_reset;
        if is_reset || !at.after.is_empty() && !news.has_more {
            let from = if is_reset { Bound::Unbounded } else { Bound::Excluded(&at.after[..]) };
            state.scan(from, Bound::Unbounded, false, &mut |key, value| {
                bytes += key.len() + value.len();
                news.rows.push(proto::Row {
                    key: Bytes::copy_from_slice(key),
                    value: Some(value.clone()),
                });
                news.has_more = bytes >= PAGE_BYTES;
                !news.has_more
            })?;
            hashes.check_page(from, &news.rows, news.has_more)?;
        }
        Ok(proto::Snapshot { news: Some(news), ..Default::default() }.encode_to_vec().into())
    }
}

/// How far a reader is.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Position {
    /// The revision that it has.
    pub since: u64,
    /// The last key that it has, while it reads pages; otherwise empty.
    pub after: Bytes,
}

impl Position {
    pub(crate) fn to_proto(&self) -> proto::Query {
        proto::Query {
            since: self.since,
            takes_news: true,
            after: self.after.clone(),
            is_unconfirmed: false,
        }
    }

    /// As a query for the registry's machine.
    pub fn encode(&self) -> Bytes {
        self.to_proto().encode_to_vec().into()
    }
}

/// The changes, or the whole registry, in one answer.
#[derive(Debug)]
pub enum Update {
    /// The next revisions, if any.
    Changes(Vec<MetadataChange>),
    /// A whole registry.
    Reset(Box<Registry>),
}

/// Reads until it is as far as the replica that answers.
#[derive(Debug)]
pub struct Reader {
    /// `None` at the end.
    position: Option<Position>,
    /// The pages so far.
    partial: Option<Box<Registry>>,
}

impl Reader {
    /// For a caller that has this revision.
    pub fn new(since: u64) -> Self {
        Self { position: Some(Position { since, after: Bytes::new() }), partial: None }
    }

    /// What to ask next; `None` at the end.
    pub fn position(&self) -> Option<Position> {
        self.position.clone()
    }

    /// Takes the answer to [`Self::position`]. Nodes before cluster version 6 answer with the whole registry.
    ///
    /// # Errors
    /// The answer is invalid, or from a replica that is behind the reader.
    pub fn take(&mut self, answer: Bytes) -> Result<Update, CodecError> {
        let Position { mut since, mut after } =
            self.position.take().ok_or(CodecError::Missing("a query"))?;
        if answer.is_empty() && self.partial.is_none() {
            return Ok(Update::Changes(Vec::new()));
        }
        let mut snapshot = proto::Snapshot::decode(answer)?;
        let Some(news) = snapshot.news.take() else {
            return Ok(Update::Reset(Box::new(codec::registry_from_proto(snapshot)?)));
        };
        if news.revision < since {
            return Err(CodecError::Missing("the reader's revision"));
        }
        if news.is_reset {
            (self.partial, since) = (Some(Box::default()), news.revision);
        }
        let mut changes = Vec::new();
        for delta in news.deltas {
            since = delta.revision;
            // Without pages the rows are only checked, so that a later update cannot fail halfway.
            self.partial
                .as_deref_mut()
                .unwrap_or(&mut Registry::default())
                .read_rows(&delta.rows)?;
            changes.extend(self.partial.is_none().then(|| MetadataChange(Arc::new(delta))));
        }
        if let (Some(partial), Some(last)) = (&mut self.partial, news.rows.last()) {
            partial.read_rows(&news.rows)?;
            after = last.key.clone();
        }
        self.position = news.has_more.then_some(Position { since, after });
        Ok(self.partial.take_if(|_| !news.has_more).map_or(Update::Changes(changes), Update::Reset))
    }
}
