//! A block: one group's part of a record, and the bytes of its fields (see FORMAT.md).
//!
//! Not here: where they lie in a record (`record`), and what they do to a group's log (`index`).

use std::ops::Range;

use polyraft_core::entry::{CompactionPoint, Configuration, HardState, Member};
use polyraft_core::ids::{GroupId, LogIndex, NodeId, ReplicaId, Term};
use polyraft_core::ports::{GroupAppend, GroupIdentity};
use smallvec::SmallVec;

use crate::field_reader::{FieldReader, Malformed, len_u32};

const HAS_CREATE: u8 = 1;
const HAS_HARD_STATE: u8 = 1 << 1;
const HAS_CONFIGURATION: u8 = 1 << 2;
const HAS_ENTRIES: u8 = 1 << 3;
const HAS_COMPACT: u8 = 1 << 4;
const RESETS_LOG: u8 = 1 << 5;
const KNOWN_FLAGS: u8 = (1 << 6) - 1;

/// One group's part of a record, without the entries' data.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Block {
    pub group: GroupId,
    pub create: Option<GroupIdentity>,
    pub hard_state: Option<HardState>,
    pub configuration: Option<Configuration>,
    pub entries: Option<EntryRun>,
    pub compact: Option<Compaction>,
}

/// Contiguous entries within a record.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct EntryRun {
    /// The indexes, half-open.
    pub range: Range<LogIndex>,
    /// Where the first one starts, in bytes from the start of the record.
    pub offset: u32,
    /// The first index of each term, ascending.
    pub terms: Terms,
}

impl EntryRun {
    pub fn indexes(&self) -> impl Iterator<Item = LogIndex> + use<> {
        (self.range.start.get()..self.range.end.get()).map(LogIndex::new)
    }

    /// Notes the term of the next entry.
    pub fn push_term(&mut self, index: LogIndex, term: Term) {
        if self.terms.last().is_none_or(|(_, last)| *last != term) {
            self.terms.push((index, term));
        }
    }
}

/// Nearly always one.
type Terms = SmallVec<[(LogIndex, Term); 1]>;

/// A compaction as decided when it was written; replay must not decide again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Compaction {
    pub point: CompactionPoint,
    /// Whether the whole log is dropped: it ended before the point, or had another term there.
    pub resets: bool,
}

impl Block {
    /// Writes the fields of `append`, up to the count of its entries. The result's entries lack their offset.
    pub fn encode(out: &mut Vec<u8>, append: &GroupAppend, resets: bool) -> Self {
        let flags = [
            (append.create.is_some(), HAS_CREATE),
            (append.hard_state.is_some(), HAS_HARD_STATE),
            (append.configuration.is_some(), HAS_CONFIGURATION),
            (!append.entries.is_empty(), HAS_ENTRIES),
            (append.compact.is_some(), HAS_COMPACT),
            (resets, RESETS_LOG),
        ];
        out.push(flags.iter().filter(|(set, _)| *set).fold(0, |all, (_, flag)| all | flag));
        if let Some(identity) = &append.create {
            encode_identity(out, identity);
        }
        if let Some(hard_state) = &append.hard_state {
            encode_hard_state(out, hard_state);
        }
        if let Some(configuration) = &append.configuration {
            encode_configuration(out, configuration);
        }
        if let Some(point) = append.compact {
            encode_point(out, point);
        }
        let entries = append.entries.first().map(|first| {
            out.extend_from_slice(&first.index.get().to_le_bytes());
            out.extend_from_slice(&len_u32(append.entries.len()).to_le_bytes());
            let end = LogIndex::new(first.index.get() + append.entries.len() as u64);
            let mut run = EntryRun { range: first.index..end, offset: 0, terms: Terms::new() };
            append.entries.iter().for_each(|entry| run.push_term(entry.index, entry.term));
            run
        });
        Self {
            group: append.group,
            create: append.create.clone(),
            hard_state: append.hard_state,
            configuration: append.configuration.clone(),
            entries,
            compact: append.compact.map(|point| Compaction { point, resets }),
        }
    }

    /// Reads what [`Self::encode`] has written. The result's entries lack their offset and their terms.
    pub fn decode(reader: &mut FieldReader<'_>, group: GroupId) -> Result<Self, Malformed> {
        let flags = reader.u8()?;
        if flags & !KNOWN_FLAGS != 0 {
            return Err(Malformed("unknown block flags"));
        }
        let has = |flag| flags & flag != 0;
        let create = has(HAS_CREATE).then(|| decode_identity(reader)).transpose()?;
        let hard_state = has(HAS_HARD_STATE).then(|| decode_hard_state(reader)).transpose()?;
        let configuration =
            has(HAS_CONFIGURATION).then(|| decode_configuration(reader)).transpose()?;
        let compact = has(HAS_COMPACT).then(|| decode_point(reader)).transpose()?;
        let compact = compact.map(|point| Compaction { point, resets: has(RESETS_LOG) });
        let entries = has(HAS_ENTRIES).then(|| decode_run(reader)).transpose()?;
        Ok(Self { group, create, hard_state, configuration, entries, compact })
    }
}

fn decode_run(reader: &mut FieldReader<'_>) -> Result<EntryRun, Malformed> {
    // Each entry has at least its length in what follows.
    let (first, count) = (reader.ordinal()?, reader.count(size_of::<u32>())? as u64);
    if first == 0 || count == 0 {
        return Err(Malformed("entry index"));
    }
    let range = LogIndex::new(first)..LogIndex::new(first + count);
    Ok(EntryRun { range, offset: 0, terms: Terms::new() })
}

pub(crate) fn encode_identity(out: &mut Vec<u8>, identity: &GroupIdentity) {
    out.extend_from_slice(&identity.replica.get().to_le_bytes());
    out.extend_from_slice(&len_u32(identity.name.len()).to_le_bytes());
    out.extend_from_slice(identity.name.as_bytes());
}

pub(crate) fn decode_identity(reader: &mut FieldReader<'_>) -> Result<GroupIdentity, Malformed> {
    let replica = ReplicaId::new(reader.u64()?);
    let len = reader.count(1)?;
    let name = std::str::from_utf8(reader.bytes(len)?).map_err(|_| Malformed("group name"))?;
    Ok(GroupIdentity { name: name.to_owned(), replica })
}

pub(crate) fn encode_hard_state(out: &mut Vec<u8>, state: &HardState) {
    let vote = state.vote.map_or(0, ReplicaId::get);
    for field in [state.term.get(), vote, state.commit.get()] {
        out.extend_from_slice(&field.to_le_bytes());
    }
}

pub(crate) fn decode_hard_state(reader: &mut FieldReader<'_>) -> Result<HardState, Malformed> {
    let term = Term::new(reader.u64()?);
    let vote = Some(reader.u64()?).filter(|vote| *vote != 0).map(ReplicaId::new);
    Ok(HardState { term, vote, commit: LogIndex::new(reader.u64()?) })
}

pub(crate) fn encode_point(out: &mut Vec<u8>, point: CompactionPoint) {
    out.extend_from_slice(&point.index.get().to_le_bytes());
    out.extend_from_slice(&point.term.get().to_le_bytes());
}

pub(crate) fn decode_point(reader: &mut FieldReader<'_>) -> Result<CompactionPoint, Malformed> {
    Ok(CompactionPoint { index: LogIndex::new(reader.ordinal()?), term: Term::new(reader.u64()?) })
}

pub(crate) fn encode_configuration(out: &mut Vec<u8>, configuration: &Configuration) {
    out.extend_from_slice(&configuration.index.get().to_le_bytes());
    out.push(u8::from(configuration.auto_leave));
    out.extend_from_slice(&len_u32(configuration.members.len()).to_le_bytes());
    for member in &configuration.members {
        out.extend_from_slice(&member.replica.get().to_le_bytes());
        out.extend_from_slice(&member.node.get().to_le_bytes());
    }
    let Configuration { voters, learners, voters_outgoing, learners_next, .. } = configuration;
    for list in [voters, learners, voters_outgoing, learners_next] {
        out.extend_from_slice(&len_u32(list.len()).to_le_bytes());
        for replica in list {
            out.extend_from_slice(&replica.get().to_le_bytes());
        }
    }
}

pub(crate) fn decode_configuration(
    reader: &mut FieldReader<'_>,
) -> Result<Configuration, Malformed> {
    let index = LogIndex::new(reader.u64()?);
    let auto_leave = match reader.u8()? {
        0 => false,
        1 => true,
        _ => return Err(Malformed("auto-leave flag")),
    };
    let members = (0..reader.count(16)?)
        .map(|_| {
            let replica = ReplicaId::new(reader.u64()?);
            Ok(Member { replica, node: NodeId::new(reader.u64()?) })
        })
        .collect::<Result<_, _>>()?;
    let mut replicas = || -> Result<Vec<ReplicaId>, Malformed> {
        (0..reader.count(8)?).map(|_| reader.u64().map(ReplicaId::new)).collect()
    };
    let (voters, learners) = (replicas()?, replicas()?);
    let (voters_outgoing, learners_next) = (replicas()?, replicas()?);
    Ok(Configuration {
        index,
        members,
        voters,
        learners,
        voters_outgoing,
        learners_next,
        auto_leave,
    })
}
