//! A group's row in the table `applied`: how far its state is durable, and where the state is.
//!
//! A group with a digest has a copy of the row in the table `state`. A stale row would have entries applied twice.

use std::ops::Bound::Unbounded;

use polyraft_core::crc;
use polyraft_core::entry::Configuration;
use polyraft_core::ids::{GroupId, LogIndex, Term};
use polyraft_core::ports::StorageError;

use crate::field_reader::{FieldReader, Malformed};
use crate::journal::block::{decode_configuration, encode_configuration};
use crate::state::digest::{self, Rows};
use crate::state::parts;
use crate::state::state_store::{
    APPLIED, BaseRange, FullKey, STATE, STATE_2, checked_value, put_value,
};
use crate::table::{TableRead, TableWrite};

/// The version of groups that never had a snapshot, and the one of others.
const PLAIN: u8 = 1;
const PLACED: u8 = 2;
/// Version, checksum and kind come before the index.
const INDEX_AT: usize = 6;

/// Which of the two tables holds a group's state: a snapshot is received in the other one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum Side {
    #[default]
    First = 0,
    Second = 1,
}

impl Side {
    pub fn other(self) -> Self {
        match self {
            Self::First => Self::Second,
            Self::Second => Self::First,
        }
    }
}

/// Where a group's rows are.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Placement {
    pub side: Side,
    /// Whether the other side may have rows: part of a snapshot, or the state that one replaced.
    pub has_leftovers: bool,
}

/// What the row says.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum AppliedRow {
    Applied {
        index: LogIndex,
        term: Term,
        placement: Placement,
        /// From the installation of a snapshot until the next flush: the snapshot's configuration.
        installed: Option<Configuration>,
        /// Whether some of the state is still in the parts of its last flush.
        has_parts: bool,
    },
    /// The group's state is being deleted.
    Resetting,
}

impl AppliedRow {
    pub fn encode(&self, group: GroupId) -> Vec<u8> {
        let (kind, index, term) = match self {
            Self::Applied { index, term, has_parts, .. } => {
                (if *has_parts { 2 } else { 0 }, index.get(), term.get())
            }
            Self::Resetting => (1, 0, 0),
        };
        let mut out = vec![PLAIN, 0, 0, 0, 0, kind];
        out.extend_from_slice(&index.to_le_bytes());
        out.extend_from_slice(&term.to_le_bytes());
        if let Self::Applied { placement, installed, .. } = self
            && (*placement != Placement::default() || installed.is_some())
        {
            out[0] = PLACED;
            out.push(u8::from(placement.side == Side::Second));
            out.push(u8::from(placement.has_leftovers));
            out.push(u8::from(installed.is_some()));
            installed
                .iter()
                .for_each(|configuration| encode_configuration(&mut out, configuration));
        }
        let crc = crc(group, &out);
        out[1..5].copy_from_slice(&crc.to_le_bytes());
        out
    }

    pub fn decode(group: GroupId, row: &[u8]) -> Result<Self, Malformed> {
        let mut reader = FieldReader::new(row);
        let version = reader.u8()?;
        if reader.u32()? != crc(group, row) {
            return Err(Malformed("applied row checksum"));
        }
        let kind = reader.u8()?;
        let (index, term) = (LogIndex::new(reader.u64()?), Term::new(reader.u64()?));
        let (placement, installed) = match version {
            PLAIN => Default::default(),
            PLACED => decode_placement(&mut reader)?,
            _ => return Err(Malformed("applied row version")),
        };
        reader.finish()?;
        match kind {
            0 | 2 => Ok(Self::Applied { index, term, placement, installed, has_parts: kind == 2 }),
            1 => Ok(Self::Resetting),
            _ => Err(Malformed("applied row kind")),
        }
    }
}

/// The group's row; that of an empty state if there is none. It is written with the first rows and deleted after the last, so
/// rows without it are damage.
pub(super) fn load(read: &dyn TableRead, group: GroupId) -> Result<AppliedRow, StorageError> {
    let corrupt = |rule: Malformed| StorageError::Corrupt { group, what: rule.to_string() };
    let Some(stored) = read.get(APPLIED, &group.get().to_be_bytes())? else {
        if has_rows(read, group)? || digest::exists(read, group)? {
            return Err(corrupt(Malformed("state: it has rows, and no applied index")));
        }
        let (index, term, placement) = (LogIndex::ZERO, Term::default(), Placement::default());
        return Ok(AppliedRow::Applied {
            index,
            term,
            placement,
            installed: None,
            has_parts: false,
        });
    };
    let row = AppliedRow::decode(group, stored).map_err(corrupt)?;
    let is_confirmed = row == AppliedRow::Resetting
        || copy(read, group)?.is_some_and(|(_, copy)| copy == stored)
        || !digest::exists(read, group)?;
    is_confirmed
        .then_some(row)
        .ok_or_else(|| corrupt(Malformed("state: its applied index differs from its copy")))
}

/// Fails if the row is absent or sound, and has not reached `index`. Every read asks, so a row that has is not decoded.
pub(super) fn check_reached(
    read: &dyn TableRead,
    group: GroupId,
    index: LogIndex,
) -> Result<(), StorageError> {
    let row = read.get(APPLIED, &group.get().to_be_bytes())?;
    let stored = row.and_then(|row| row.get(INDEX_AT..)?.first_chunk());
    let is_before = stored.map_or(0, |bytes| u64::from_le_bytes(*bytes)) < index.get();
    match is_before && row.is_none_or(|row| AppliedRow::decode(group, row).is_ok()) {
        true => Err(StorageError::Corrupt {
            group,
            what: "state: it has gone back to an earlier flush".into(),
        }),
        false => Ok(()),
    }
}

/// Writes the row and its copy. With `has_digests`, a group without a digest gets one. The number of its parts stays.
pub(super) fn store(
    write: &mut dyn TableWrite,
    group: GroupId,
    row: &AppliedRow,
    has_digests: bool,
) -> Result<(), StorageError> {
    let parts = match row {
        AppliedRow::Applied { index, has_parts: true, .. } => {
            parts_left(write, group)?.map_or_else(|| parts::count(write, group, *index), Ok)?
        }
        _ => 0,
    };
    store_with_parts(write, group, (row, parts), has_digests)
}

/// The same, with a new number of parts.
pub(super) fn store_with_parts(
    write: &mut dyn TableWrite,
    group: GroupId,
    (row, parts): (&AppliedRow, u64),
    has_digests: bool,
) -> Result<(), StorageError> {
    let (key, encoded) = (FullKey::new(group, &[]), row.encode(group));
    write.put(APPLIED, key.as_slice(), &encoded)?;
    match row {
        _ if digest::exists(write, group)? => {}
        AppliedRow::Applied { placement, .. } if has_digests => {
            Rows::begin_digest(write, group, *placement)?
        }
        _ => return Ok(()),
    }
    put_value(write, STATE, &key, Some(&[&parts.to_le_bytes()[..], &encoded].concat())).map(drop)
}

/// How many parts the group's last flush must still have. Only a group with a digest knows.
pub(super) fn parts_left(
    read: &dyn TableRead,
    group: GroupId,
) -> Result<Option<u64>, StorageError> {
    Ok(copy(read, group)?.map(|(parts, _)| parts))
}

/// The number of parts and the row's bytes, unless the copy is absent or damaged.
fn copy(read: &dyn TableRead, group: GroupId) -> Result<Option<(u64, &[u8])>, StorageError> {
    let key = group.get().to_be_bytes();
    let copy = read.get(STATE, &key)?.and_then(|stored| checked_value(&key, stored).ok());
    Ok(copy
        .and_then(<[u8]>::split_first_chunk)
        .map(|(parts, row)| (u64::from_le_bytes(*parts), row)))
}

fn has_rows(read: &dyn TableRead, group: GroupId) -> Result<bool, StorageError> {
    let (all, mut has_rows) = (BaseRange::new(group, Unbounded, Unbounded), false);
    for table in [STATE, STATE_2] {
        read.scan(table, all.from(), all.to(), false, &mut |_, _| {
            has_rows = true;
            false
        })?;
    }
    Ok(has_rows)
}

fn decode_placement(
    reader: &mut FieldReader<'_>,
) -> Result<(Placement, Option<Configuration>), Malformed> {
    let mut flag = || match reader.u8()? {
        0 => Ok(false),
        1 => Ok(true),
        _ => Err(Malformed("applied row flag")),
    };
    let side = if flag()? { Side::Second } else { Side::First };
    let (has_leftovers, is_installed) = (flag()?, flag()?);
    let installed = is_installed.then(|| decode_configuration(reader)).transpose()?;
    Ok((Placement { side, has_leftovers }, installed))
}

/// Covers the group and everything but the checksum itself.
fn crc(group: GroupId, row: &[u8]) -> u32 {
    let crc = crc::append(crc::of(&group.get().to_be_bytes()), &row[..1]);
    crc::append(crc, row.get(5..).unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use polyraft_core::entry::Member;
    use polyraft_core::ids::{NodeId, ReplicaId};

    use super::*;

    #[test]
    fn rows_are_read_as_they_were_written_and_any_other_bit_is_noticed() {
        let member = Member { replica: ReplicaId::new(101), node: NodeId::new(1) };
        let group = GroupId::new(7);
        let row = |side, has_leftovers, installed| AppliedRow::Applied {
            index: LogIndex::new(5),
            term: Term::new(2),
            placement: Placement { side, has_leftovers },
            installed,
            has_parts: has_leftovers,
        };
        let rows = [
            (row(Side::First, false, None), PLAIN),
            (row(Side::Second, false, None), PLACED),
            (row(Side::First, true, None), PLACED),
            (row(Side::Second, true, Some(Configuration::initial(vec![member]))), PLACED),
            (AppliedRow::Resetting, PLAIN),
        ];
        for (row, version) in rows {
            let bytes = row.encode(group);
            assert_eq!((AppliedRow::decode(group, &bytes), bytes[0]), (Ok(row), version));
            assert!(AppliedRow::decode(GroupId::new(8), &bytes).is_err(), "another group's");
            for bit in 0..bytes.len() * 8 {
                let mut changed = bytes.clone();
                changed[bit / 8] ^= 1 << (bit % 8);
                assert!(AppliedRow::decode(group, &changed).is_err(), "bit {bit}");
            }
        }
    }
}
