//! `HashKV`: a checksum of the history that clients can still read.
//!
//! Equal on all replicas at one revision and one compacted revision, however far each has freed the
//! compacted rows. Not etcd's number: rows are ours.

use std::ops::Bound;

use crc_fast::CrcAlgorithm::Crc32Iscsi;
use crc_fast::Digest;
use polyraft::ApplyError;

use super::reader::Reader;
use super::refused::Refused;
use super::rows::{self, KeyRange};
use crate::messages::etcdserverpb::HashKvResponse;
use crate::messages::keyspace::Slice;

/// Hashes every readable version up to `revision`; 0 or less: the newest. Slices of different compacted revisions do not
/// add up.
pub(super) fn hash(
    reader: &Reader<'_>,
    revision: i64,
    slice: &Slice,
) -> Result<(HashKvResponse, Option<Slice>), Refused> {
    let revision = reader.resolve(if slice.from.is_empty() { revision } else { slice.revision })?;
    let (hash, rest) = checksum(reader, revision, slice)?;
    let response = HashKvResponse {
        header: super::writer::header(reader.revision),
        hash,
        compact_revision: reader.compacted,
        hash_revision: revision,
    };
    Ok((response, rest.map(|from| Slice { from: from.into(), revision, hash, ..Slice::default() })))
}

/// The sum, and the row at which to go on.
fn checksum(
    reader: &Reader<'_>,
    upto: i64,
    slice: &Slice,
) -> Result<(u32, Option<Vec<u8>>), ApplyError> {
    let (first, to) = KeyRange::all().rows().expect("all keys are a range");
    let from = if slice.from.is_empty() { &first[..] } else { &slice.from };
    // CRC-32C, which goes on from the inverse of its result.
    let mut sum = Digest::new_with_init_state(Crc32Iscsi, (!slice.hash).into());
    let (mut rest, mut base_of) = (None, Vec::new());
    reader.state.scan(Bound::Included(from), Bound::Excluded(&to), false, &mut |row, value| {
        let (prefix, revision) = rows::split_version_row(row);
        // Of the compacted versions only the newest is readable, and only if it is no deletion.
        let is_superseded = base_of == prefix;
        if reader.budget.is_spent() {
            rest = Some(if is_superseded { rows::after_key(prefix) } else { row.to_vec() });
            return false;
        }
        reader.budget.visit_row();
        reader.budget.read(value.len());
        let is_compacted = revision.main <= reader.compacted;
        if is_compacted {
            prefix.clone_into(&mut base_of);
        }
        if revision.main <= upto && !(is_compacted && (is_superseded || value.is_empty())) {
            sum.update(&(row.len() as u32).to_be_bytes());
            sum.update(row);
            sum.update(&(value.len() as u32).to_be_bytes());
            sum.update(value);
        }
        true
    })?;
    Ok((sum.finalize() as u32, rest))
}
