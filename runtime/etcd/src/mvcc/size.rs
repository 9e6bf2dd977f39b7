//! The size of a keyspace: the bytes of all versions of its keys, and of the history's index.
//!
//! Every write updates it, and a row stores it, so that opening a keyspace does not read all rows. Data of earlier
//! versions has no such row, and is counted once. Users, roles and leases are in memory, and are added to it from there.

use std::ops::Bound;

use bytes::Bytes;
use polyraft::{ApplyError, State};

use super::rows::{self, KeyRange};
use crate::messages::etcdserverpb::request_op::Request;
use crate::messages::etcdserverpb::{PutRequest, TxnRequest};
use crate::messages::keyspace::command::Kind as CommandKind;

/// Charged for a lease: about what it takes in memory.
pub(super) const LEASE_BYTES: u64 = 128;

/// Reads the size, or counts it if it was never stored.
pub(super) fn load(state: &dyn State) -> Result<u64, ApplyError> {
    if let Some(row) = state.get(rows::SIZE_ROW)? {
        let raw = row
            .as_ref()
            .try_into()
            .map_err(|_| ApplyError::Decode { what: format!("a size of {} bytes", row.len()) })?;
        return Ok(u64::from_be_bytes(raw));
    }
    let mut bytes = 0;
    let mut count = |from: Bound<&[u8]>, to: Bound<&[u8]>| {
        state.scan(from, to, false, &mut |row, value| {
            bytes += of_row(row, value);
            true
        })
    };
    let (from, to) = rows::event_bounds();
    count(from, to)?;
    let (from, to) = KeyRange::all().rows().expect("all keys are a range");
    count(Bound::Included(&from), Bound::Excluded(&to))?;
    Ok(bytes)
}

/// Stores the size.
pub(super) fn store(state: &mut dyn State, bytes: u64) -> Result<(), ApplyError> {
    Ok(state.put(rows::SIZE_ROW, Bytes::copy_from_slice(&bytes.to_be_bytes()))?)
}

/// Bytes of one row.
pub(super) fn of_row(row: &[u8], value: &[u8]) -> u64 {
    (row.len() + value.len()) as u64
}

/// Whether a command makes a keyspace larger. etcd refuses the same commands when it is out of space.
pub(crate) fn is_grown_by(command: &CommandKind) -> bool {
    matches!(command, CommandKind::LeaseGrant(_)) || has_put(command, |_| true)
}

/// Whether a command makes the users or the roles larger.
pub(super) fn adds_to_users(command: &CommandKind) -> bool {
    use CommandKind::{AddRole, AddUser, GrantPermission, GrantRole};
    matches!(command, AddRole(_) | AddUser(_) | GrantPermission(_) | GrantRole(_))
}

/// Whether a command has such a put, in any branch.
pub(crate) fn has_put(command: &CommandKind, is_such: fn(&PutRequest) -> bool) -> bool {
    fn in_txn(txn: &TxnRequest, is_such: fn(&PutRequest) -> bool) -> bool {
        txn.success.iter().chain(&txn.failure).any(|op| match &op.request {
            Some(Request::RequestPut(put)) => is_such(put),
            Some(Request::RequestTxn(nested)) => in_txn(nested, is_such),
            _ => false,
        })
    }
    match command {
        CommandKind::Put(put) => is_such(put),
        CommandKind::Txn(txn) => in_txn(txn, is_such),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::{Store, put_request, txn_of_puts};
    use super::*;
    use crate::messages::keyspace::Refusal;

    fn counted(store: &Store) -> u64 {
        let mut uncounted = store.state.clone();
        uncounted.0.remove(rows::SIZE_ROW);
        load(&uncounted).unwrap()
    }

    /// Goal: the size that is kept is that of the rows. Method: every kind of change, then a count.
    #[test]
    fn the_size_follows_every_change() {
        let mut store = Store::default();
        for n in 0..300_u32 {
            store.put(format!("k{}", n % 7).as_bytes(), &vec![b'x'; n as usize]);
        }
        store.delete(b"k1", b"k3");
        assert_eq!(load(&store.state).unwrap(), counted(&store));
        let before = counted(&store);
        store.compact(302).unwrap();
        store.delete(b"k5", b"");
        assert_eq!(load(&store.state).unwrap(), counted(&store));
        assert!(counted(&store) < before / 10, "{} of {before}", counted(&store));
        store.reopen();
        store.put(b"a", b"1");
        assert_eq!(load(&store.state).unwrap(), counted(&store));
    }

    /// Entries of earlier versions must free what they always did: the size decides about the quota.
    #[test]
    fn a_put_frees_few_versions_from_version_5_on() {
        for (is_old, versions) in [(true, 64), (false, 2)] {
            let mut store = Store { is_old, ..Store::default() };
            (0..2_000).for_each(|_| _ = store.put(b"a", b"1"));
            store.compact(2_000).unwrap();
            let rows = store.state.0.len();
            store.put(b"a", b"1");
            assert_eq!(store.state.0.len(), rows + 2 - 2 * versions);
        }
    }

    /// Goal: a full keyspace refuses what makes it larger, serves the rest, and takes puts again once there is room.
    #[test]
    fn a_full_keyspace_refuses_puts_until_there_is_room() {
        let mut store = Store { quota: 2_000, ..Store::default() };
        let value = [b'x'; 100];
        let refused = (0..).find(|_| store.put_with(put_request(b"a", &value)).is_err()).unwrap();
        assert!((10..20).contains(&refused), "{refused} puts of some 140 bytes");
        assert_eq!(store.put_with(put_request(b"b", b"")), Err(Refusal::NoSpace));
        assert_eq!(store.txn(txn_of_puts(&[b"b"])), Err(Refusal::NoSpace));
        assert!(store.txn(txn_of_puts(&[])).is_ok(), "it writes nothing");
        assert_eq!(store.delete(b"c", b"").deleted, 0);
        let newest = refused as i64 + 1;
        assert_eq!(store.compact(newest), Ok(newest));
        store.put(b"b", b"there is room");
    }
}
