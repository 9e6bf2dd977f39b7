//! What a keyspace does and answers about leases.

use std::ops::Bound;

use polyraft::{ApplyError, State};

use super::budget::PAIR_BYTES;
use super::leases::Leases;
use super::reader::Reader;
use super::refused::Refused;
use super::rows::{self, KeyRange};
use super::writer::{Writer, header};
use crate::messages::etcdserverpb::{
    LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveResponse, LeaseLeasesResponse,
    LeaseRevokeResponse, LeaseStatus, LeaseTimeToLiveRequest, LeaseTimeToLiveResponse,
};
use crate::messages::keyspace::answer::Kind as AnswerKind;
use crate::messages::keyspace::{LeasedKeys, Refusal, Slice, Swept};

/// Shortest lease in seconds, as in etcd: one that ends before a new leader is elected would be of no use.
const SECONDS_MIN: i64 = 2;
/// Longest one, as in etcd.
const SECONDS_MAX: i64 = 9_000_000_000;

/// Leases, or keys of a lease, in one slice.
const SLICE_LEN: usize = 2_048;

/// Ids and lengths of all leases.
pub(super) fn all(state: &dyn State) -> Result<Vec<(i64, i64)>, ApplyError> {
    let (mut leases, (from, to)) = (Vec::new(), rows::lease_bounds());
    state.scan(from, to, false, &mut |row, seconds| {
        let seconds = seconds[..].try_into().map_or(SECONDS_MIN, i64::from_be_bytes);
        leases.push((rows::lease_of(row), seconds));
        true
    })?;
    Ok(leases)
}

/// Visits the keys that end with a lease, ascending, until `visit` returns false. Returns whether it never did.
pub(super) fn visit_keys(
    state: &dyn State,
    lease: i64,
    mut visit: impl FnMut(Vec<u8>) -> bool,
) -> Result<bool, ApplyError> {
    let (mut goes_on, (from, to)) = (true, rows::leased_bounds(lease));
    state.scan_keys(Bound::Included(&from), Bound::Excluded(&to), false, &mut |row, _| {
        goes_on = visit(rows::leased_key(row));
        goes_on
    })?;
    Ok(goes_on)
}

/// The leases that one slice has, and the next one. Without a slice, all of them.
pub(super) fn some_ids(
    state: &dyn State,
    slice: Option<&Slice>,
) -> Result<(Vec<i64>, Option<Slice>), ApplyError> {
    some_rows(state, rows::lease_bounds(), slice, rows::lease_of)
}

/// The keys of a lease that one slice has, and the next one. Without a slice, all of them.
pub(super) fn some_keys_of(
    state: &dyn State,
    lease: i64,
    slice: Option<&Slice>,
) -> Result<(Vec<Vec<u8>>, Option<Slice>), ApplyError> {
    let (from, to) = rows::leased_bounds(lease);
    some_rows(state, (Bound::Included(&from), Bound::Excluded(&to)), slice, rows::leased_key)
}

fn some_rows<T>(
    state: &dyn State,
    (first, to): (Bound<&[u8]>, Bound<&[u8]>),
    slice: Option<&Slice>,
    read: impl Fn(&[u8]) -> T,
) -> Result<(Vec<T>, Option<Slice>), ApplyError> {
    let from = slice.filter(|it| !it.from.is_empty()).map_or(first, |it| Bound::Included(&it.from));
    let (mut found, mut rest) = (Vec::new(), None);
    state.scan_keys(from, to, false, &mut |row, _| {
        polyraft::yield_core_at(found.len() as u64);
        match slice.is_some() && found.len() == SLICE_LEN {
            true => rest = Some(Slice { from: row.to_vec().into(), ..Slice::default() }),
            false => found.push(read(row)),
        }
        rest.is_none()
    })?;
    Ok((found, rest))
}

/// The rows that tie a key of `range` to a lease.
pub(super) fn rows_within(
    state: &dyn State,
    range: KeyRange<'_>,
) -> Result<Vec<Vec<u8>>, ApplyError> {
    let (mut found, Some((first, end))) = (Vec::new(), range.rows()) else { return Ok(Vec::new()) };
    for (lease, _) in all(state)? {
        let (start, _) = rows::leased_bounds(lease);
        let (from, to) = ([&start[..], &first].concat(), [&start[..], &end].concat());
        state.scan_keys(Bound::Included(&from), Bound::Excluded(&to), false, &mut |row, _| {
            polyraft::yield_core_at(found.len() as u64);
            found.extend(range.contains(&rows::leased_key(row)).then(|| row.to_vec()));
            true
        })?;
    }
    Ok(found)
}

/// The least key of a lease from `key` on.
pub(super) fn first_key_from(
    state: &dyn State,
    lease: i64,
    key: &[u8],
) -> Result<Option<Vec<u8>>, ApplyError> {
    let (from, (_, to), mut first) =
        (rows::leased_row(lease, key), rows::leased_bounds(lease), None);
    // A permission's end may be longer than any row. Rows that equal its beginning are before it.
    let from = match from.split_at_checked(polyraft::limits::STATE_KEY_BYTES_MAX) {
        Some((start, [_, ..])) => Bound::Excluded(start),
        _ => Bound::Included(&from[..]),
    };
    state.scan_keys(from, Bound::Excluded(&to), false, &mut |row, _| {
        first = Some(rows::leased_key(row));
        false
    })?;
    Ok(first)
}

/// Begins a lease. Its id was chosen before.
pub(super) fn grant(
    writer: &mut Writer<'_>,
    leases: &Leases,
    request: &LeaseGrantRequest,
) -> Result<AnswerKind, Refused> {
    if request.ttl > SECONDS_MAX {
        return Err(Refusal::LeaseTooLong.into());
    }
    let (id, ttl) = (request.id, request.ttl.max(SECONDS_MIN));
    writer.grant(id, ttl)?;
    leases.granted(id, ttl);
    let header = header(writer.revision());
    Ok(AnswerKind::LeaseGrant(LeaseGrantResponse { header, id, ttl, error: String::new() }))
}

/// Ends a lease with its keys, or deletes as many of them as one command may. Its length is 0 then: nobody can keep it alive,
/// and the leader deletes the rest.
pub(super) fn revoke(
    writer: &mut Writer<'_>,
    leases: &Leases,
    lease: i64,
) -> Result<AnswerKind, Refused> {
    let is_all = writer.revoke(lease)?;
    leases.revoked(lease);
    if !is_all {
        leases.granted(lease, 0);
        return Ok(AnswerKind::Swept(Swept { more: true }));
    }
    Ok(AnswerKind::LeaseRevoke(LeaseRevokeResponse { header: header(writer.revision()) }))
}

/// The ids of all leases.
pub(super) fn list(
    reader: &Reader<'_>,
    slice: Option<&Slice>,
) -> Result<(AnswerKind, Option<Slice>), Refused> {
    let (ids, rest) = some_ids(reader.state, slice)?;
    let leases: Vec<_> = ids.into_iter().map(|id| LeaseStatus { id }).collect();
    reader.budget.hold(size_of_val(&leases[..]));
    Ok((AnswerKind::Leases(LeaseLeasesResponse { header: header(reader.revision), leases }), rest))
}

/// Counts what the end of `leases` would delete, as far as one slice goes.
pub(super) fn count_keys(
    Reader { state, budget, .. }: &Reader<'_>,
    leases: &[i64],
    slice: &Slice,
) -> Result<(AnswerKind, Option<Slice>), Refused> {
    let mut rest = None;
    for (found, lease) in (0..).zip(leases).skip(slice.found as usize) {
        let (first, to) = rows::leased_bounds(*lease);
        let from = if found == slice.found { first.max(slice.from.to_vec()) } else { first };
        let mut goes_on = |row: &[u8]| {
            budget.visit_row();
            rest = budget.is_spent().then(|| Slice {
                from: row.to_vec().into(),
                found,
                ..Slice::default()
            });
            rest.is_none()
        };
        if goes_on(&from) {
            state.scan_keys(
                Bound::Included(&from),
                Bound::Excluded(&to),
                false,
                &mut |row, _| {
                    let is_counted = goes_on(row);
                    is_counted.then(|| budget.delete(&rows::leased_key(row))).is_some()
                },
            )?;
        }
        if rest.is_some() {
            break;
        }
    }
    let counted = LeasedKeys { leases: Vec::new(), keys: budget.deleted_keys() };
    Ok((AnswerKind::LeasedKeys(counted), rest))
}

/// How long a lease goes on. To be asked of the leader.
pub(super) fn time_to_live(
    reader: &Reader<'_>,
    leases: &Leases,
    request: &LeaseTimeToLiveRequest,
    slice: Option<&Slice>,
) -> Result<(AnswerKind, Option<Slice>), Refused> {
    let (id, header, mut rest) = (request.id, header(reader.revision), None);
    let answer = match leases.time_to_live(id) {
        Some((ttl, granted_ttl)) => {
            let mut keys = Vec::new();
            if request.keys {
                (keys, rest) = some_keys_of(reader.state, id, slice)?;
            }
            reader.budget.hold(keys.iter().map(|key| PAIR_BYTES / 2 + key.len()).sum());
            let keys = keys.into_iter().map(Into::into).collect();
            LeaseTimeToLiveResponse { header, id, ttl, granted_ttl, keys }
        }
        None => LeaseTimeToLiveResponse { header, id, ttl: -1, ..Default::default() },
    };
    Ok((AnswerKind::TimeToLive(answer), rest))
}

/// Begins a lease's time anew. To be asked of the leader.
pub(super) fn keep_alive(reader: &Reader<'_>, leases: &Leases, id: i64) -> AnswerKind {
    let ttl = leases.keep_alive(id).unwrap_or(0);
    AnswerKind::KeepAlive(LeaseKeepAliveResponse { header: header(reader.revision), id, ttl })
}

#[cfg(test)]
mod tests {
    use super::super::budget::SLICE_ROWS;
    use super::super::testing::{Store, put_request};
    use super::*;
    use crate::messages::etcdserverpb::{LeaseLeasesRequest, LeaseRevokeRequest, PutRequest};
    use crate::messages::keyspace::Expire;
    use crate::messages::keyspace::command::Kind as CommandKind;
    use crate::messages::keyspace::query::Kind as QueryKind;

    fn granted(store: &mut Store, id: i64, ttl: i64) -> Result<i64, Refusal> {
        match store.command(CommandKind::LeaseGrant(LeaseGrantRequest { id, ttl }))? {
            AnswerKind::LeaseGrant(response) => Ok(response.ttl),
            other => panic!("{other:?}"),
        }
    }

    fn put(store: &mut Store, key: &[u8], lease: i64) -> Result<(), Refusal> {
        store.put_with(PutRequest { lease, ..put_request(key, b"x") }).map(drop)
    }

    fn revoked(store: &mut Store, id: i64) -> Result<i64, Refusal> {
        match store.command(CommandKind::LeaseRevoke(LeaseRevokeRequest { id }))? {
            AnswerKind::LeaseRevoke(response) => Ok(response.header.unwrap().revision),
            other => panic!("{other:?}"),
        }
    }

    fn keys(store: &Store, id: i64) -> Vec<String> {
        let request = LeaseTimeToLiveRequest { id, keys: true };
        match store.query(QueryKind::TimeToLive(request)).unwrap() {
            AnswerKind::TimeToLive(response) => {
                response.keys.iter().map(|key| key.escape_ascii().to_string()).collect()
            }
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn a_lease_ends_with_its_keys_in_one_revision() {
        let mut store = Store::default();
        assert_eq!(granted(&mut store, 7, 1), Ok(SECONDS_MIN));
        assert_eq!(granted(&mut store, 7, 1), Err(Refusal::LeaseExists));
        assert_eq!(granted(&mut store, 8, SECONDS_MAX + 1), Err(Refusal::LeaseTooLong));
        assert_eq!(put(&mut store, b"a", 8), Err(Refusal::LeaseNotFound));
        for key in [&b"b"[..], b"a\0", b"a", b"kept"] {
            put(&mut store, key, 7).unwrap();
        }
        put(&mut store, b"kept", 0).unwrap();
        assert_eq!(keys(&store, 7), ["a", "a\\x00", "b"]);
        store.reopen();
        assert_eq!(revoked(&mut store, 7), Ok(7));
        assert_eq!(store.show(b"\0", b"\0", 0), "kept=x@6.5.2 n=1");
        assert_eq!(revoked(&mut store, 7), Err(Refusal::LeaseNotFound));
        assert_eq!(store.put(b"a", b"1"), 8);
    }

    #[test]
    fn a_key_belongs_to_the_lease_of_its_last_write() {
        let mut store = Store::default();
        granted(&mut store, 1, 10).unwrap();
        granted(&mut store, -2, 10).unwrap();
        put(&mut store, b"a", 1).unwrap();
        put(&mut store, b"a", -2).unwrap();
        let kept = PutRequest { ignore_lease: true, ..put_request(b"a", b"y") };
        store.put_with(kept).unwrap();
        assert_eq!((keys(&store, 1), keys(&store, -2)), (vec![], vec!["a".to_owned()]));
        store.delete(b"a", b"");
        assert_eq!(keys(&store, -2), [""; 0]);
        let AnswerKind::Leases(listed) =
            store.query(QueryKind::Leases(LeaseLeasesRequest {})).unwrap()
        else {
            panic!("not a list")
        };
        assert_eq!(listed.leases.iter().map(|lease| lease.id).collect::<Vec<_>>(), [1, -2]);
    }

    #[test]
    fn the_keys_of_leases_are_counted_once_over_all_slices() {
        let (mut store, many) = (Store::default(), SLICE_ROWS + 10);
        for (lease, keys) in [(5, 3), (-1, many), (2, 4), (3, 100)] {
            granted(&mut store, lease, 10).unwrap();
            (0..keys).for_each(|key| {
                put(&mut store, format!("{lease} {key}").as_bytes(), lease).unwrap()
            });
        }
        put(&mut store, &[b'k'; 300], 2).unwrap();
        let counts = |leases: Vec<i64>| {
            let slices = store.slices(&QueryKind::LeasedKeys(LeasedKeys { leases, keys: 0 }));
            let keys = slices.iter().map(|slice| match slice {
                AnswerKind::LeasedKeys(counted) => counted.keys,
                other => panic!("{other:?}"),
            });
            (keys.sum::<u64>(), slices.len())
        };
        assert_eq!(counts(vec![5, -1, 9, 2]), (3 + many + 4 + 3, 2));
        assert_eq!(counts((10..).take(many as usize).chain([5]).collect()), (3, 2));
    }

    /// Goal: only the leader that has counted ends a lease. Method: an entry of another term than it names.
    #[test]
    fn what_an_earlier_leader_counted_ends_no_lease() {
        let mut store = Store::default();
        granted(&mut store, 1, 10).unwrap();
        let expire = |term| CommandKind::Expire(Expire { lease: 1, term });
        assert_eq!(store.command(expire(9)), Err(Refusal::LeaseNotFound));
        assert!(store.command(expire(1)).is_ok(), "the store's entries are of term 1");
        assert_eq!(revoked(&mut store, 1), Err(Refusal::LeaseNotFound));
    }
}
