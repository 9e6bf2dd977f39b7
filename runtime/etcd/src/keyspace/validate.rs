//! What can be refused from the request alone, before anything is proposed.

use std::collections::{BTreeMap, BTreeSet};

use tonic::Status;

use crate::limits::statuses;
use crate::messages::authpb::Permission;
use crate::messages::etcdserverpb::range_request::{SortOrder, SortTarget};
use crate::messages::etcdserverpb::request_op::Request;
use crate::messages::etcdserverpb::{
    DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest,
};
use crate::messages::keyspace::Refusal;
use crate::mvcc::KeyRange;

/// Deepest nesting of transactions. etcd has no such limit, but decoders do: what passes here must
/// decode on every replica.
const TXN_DEPTH_MAX: usize = 24;

/// Refuses what no range can mean.
pub fn check_range(request: &RangeRequest) -> Result<(), Status> {
    check_key(&request.key)?;
    let known = SortOrder::try_from(request.sort_order).is_ok()
        && SortTarget::try_from(request.sort_target).is_ok();
    if known { Ok(()) } else { Err(Status::invalid_argument("etcdserver: invalid sort option")) }
}

/// Refuses contradictory puts.
pub fn check_put(request: &PutRequest) -> Result<(), Status> {
    check_key(&request.key)?;
    if request.ignore_value && !request.value.is_empty() {
        return Err(Status::invalid_argument("etcdserver: value is provided"));
    }
    if request.ignore_lease && request.lease != 0 {
        return Err(Status::invalid_argument("etcdserver: lease is provided"));
    }
    Ok(())
}

/// Refuses a deletion without a key.
pub fn check_delete_range(request: &DeleteRangeRequest) -> Result<(), Status> {
    check_key(&request.key)
}

/// Refuses a permission for a range without keys.
pub(crate) fn check_permission(permission: &Permission) -> Result<(), Status> {
    let range = KeyRange::new(&permission.key, &permission.range_end);
    match permission.key.is_empty() || range.is_empty() {
        true => Err(statuses::of_refusal(Refusal::AuthManagement)),
        false => Ok(()),
    }
}

/// Refuses a transaction as a node with the default limits does.
#[cfg(any(test, feature = "fuzzing"))]
pub fn check_txn(request: &TxnRequest) -> Result<(), Status> {
    check_txn_within(request, crate::limits::Bounds::DEFAULT.txn_ops_max)
}

/// Refuses transactions with more than `ops_max` comparisons or operations in a branch, with a bad operation, or that
/// could write a key twice.
pub(crate) fn check_txn_within(request: &TxnRequest, ops_max: usize) -> Result<(), Status> {
    check_txn_ops(request, ops_max, TXN_DEPTH_MAX)?;
    Touched::of(&request.success)?;
    Touched::of(&request.failure)?;
    Ok(())
}

/// Whether a transaction, nested ones included, only reads.
pub fn is_read_only(txn: &TxnRequest) -> bool {
    txn.success.iter().chain(&txn.failure).all(|op| match &op.request {
        Some(Request::RequestTxn(nested)) => is_read_only(nested),
        Some(request) => matches!(request, Request::RequestRange(_)),
        None => true,
    })
}

/// Whether a transaction that only reads may be answered from a stale state: each operation is a range that
/// allows it. As in etcd, a nested transaction never does.
pub(crate) fn is_serializable(txn: &TxnRequest) -> bool {
    txn.success
        .iter()
        .chain(&txn.failure)
        .all(|op| matches!(&op.request, Some(Request::RequestRange(range)) if range.serializable))
}

fn check_key(key: &[u8]) -> Result<(), Status> {
    if key.is_empty() {
        return Err(Status::invalid_argument("etcdserver: key is not provided"));
    }
    Ok(())
}

fn check_txn_ops(txn: &TxnRequest, ops_max: usize, depth_max: usize) -> Result<(), Status> {
    let ops = txn.compare.len().max(txn.success.len()).max(txn.failure.len());
    if depth_max == 0 {
        return Err(Status::invalid_argument(format!(
            "polyraft: a transaction has at most {TXN_DEPTH_MAX} levels, its own included"
        )));
    }
    if ops > ops_max {
        return Err(Status::invalid_argument("etcdserver: too many operations in txn request"));
    }
    txn.compare.iter().try_for_each(|compare| check_key(&compare.key))?;
    txn.success.iter().chain(&txn.failure).try_for_each(|op| match &op.request {
        Some(Request::RequestRange(range)) => check_range(range),
        Some(Request::RequestPut(put)) => check_put(put),
        Some(Request::RequestDeleteRange(delete)) => check_delete_range(delete),
        Some(Request::RequestTxn(nested)) => check_txn_ops(nested, ops_max - ops, depth_max - 1),
        None => Err(Status::invalid_argument("etcdserver: key not found")),
    })
}

/// Keys that a list of operations may put, and ranges that it may delete.
///
/// A key must not be put twice, nor put and deleted, on any path through the nested transactions;
/// the two branches of one transaction exclude each other. As in etcd, a deletion "to the end", with
/// a `range_end` of one zero byte, is taken for a range without keys here.
#[derive(Default)]
struct Touched<'t> {
    puts: BTreeSet<&'t [u8]>,
    deleted_keys: BTreeSet<&'t [u8]>,
    /// The ends of ranges that do not overlap, by their first keys.
    deleted_ranges: BTreeMap<&'t [u8], &'t [u8]>,
}

impl<'t> Touched<'t> {
    fn of(ops: &'t [RequestOp]) -> Result<Self, Status> {
        let mut touched = Self::default();
        let requests = || ops.iter().filter_map(|op| op.request.as_ref());
        for request in requests() {
            if let Request::RequestDeleteRange(delete) = request {
                touched.add_delete(&delete.key, &delete.range_end);
            }
        }
        for request in requests() {
            if let Request::RequestTxn(txn) = request {
                touched.add_branches(Self::of(&txn.success)?, Self::of(&txn.failure)?)?;
            }
        }
        for request in requests() {
            if let Request::RequestPut(put) = request {
                touched.add_put(&put.key)?;
            }
        }
        Ok(touched)
    }

    fn add_branches(&mut self, success: Self, failure: Self) -> Result<(), Status> {
        for key in &success.puts {
            self.add_put(key)?;
        }
        for key in failure.puts {
            if !success.puts.contains(key) {
                self.add_put(key)?;
            }
        }
        self.deleted_keys.extend(success.deleted_keys.into_iter().chain(failure.deleted_keys));
        for (first, end) in success.deleted_ranges.into_iter().chain(failure.deleted_ranges) {
            self.add_delete(first, end);
        }
        Ok(())
    }

    fn add_delete(&mut self, mut first: &'t [u8], mut end: &'t [u8]) {
        if end.is_empty() {
            self.deleted_keys.insert(first);
        } else if first < end {
            while let Some((&from, &to)) = self.deleted_ranges.range::<&[u8], _>(..=end).next_back()
                && to >= first
            {
                self.deleted_ranges.remove(from);
                (first, end) = (first.min(from), end.max(to));
            }
            self.deleted_ranges.insert(first, end);
        }
    }

    fn add_put(&mut self, key: &'t [u8]) -> Result<(), Status> {
        let before = self.deleted_ranges.range::<&[u8], _>(..=key).next_back();
        let is_deleted =
            self.deleted_keys.contains(key) || before.is_some_and(|(_, end)| key < *end);
        if is_deleted || !self.puts.insert(key) {
            return Err(Status::invalid_argument("etcdserver: duplicate key given in txn request"));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use prost::Message;

    use super::*;
    use crate::messages::etcdserverpb::Compare;
    use crate::messages::keyspace::{Command, command};

    const DUPLICATE: &str = "etcdserver: duplicate key given in txn request";
    const TOO_MANY: &str = "etcdserver: too many operations in txn request";

    fn put(key: &'static str) -> RequestOp {
        let put = PutRequest { key: key.into(), ..PutRequest::default() };
        RequestOp { request: Some(Request::RequestPut(put)) }
    }

    fn delete(key: &'static str, range_end: &'static str) -> RequestOp {
        let delete = DeleteRangeRequest {
            key: key.into(),
            range_end: range_end.into(),
            ..DeleteRangeRequest::default()
        };
        RequestOp { request: Some(Request::RequestDeleteRange(delete)) }
    }

    fn nested(success: Vec<RequestOp>, failure: Vec<RequestOp>) -> RequestOp {
        RequestOp { request: Some(Request::RequestTxn(txn(success, failure))) }
    }

    fn txn(success: Vec<RequestOp>, failure: Vec<RequestOp>) -> TxnRequest {
        TxnRequest { compare: vec![], success, failure }
    }

    fn message(result: Result<(), Status>) -> String {
        result.map_or_else(|status| status.message().to_owned(), |()| "ok".to_owned())
    }

    #[test]
    fn keys_and_contradictions_are_checked() {
        let empty = "etcdserver: key is not provided";
        assert_eq!(message(check_range(&RangeRequest::default())), empty);
        assert_eq!(message(check_put(&PutRequest::default())), empty);
        assert_eq!(message(check_delete_range(&DeleteRangeRequest::default())), empty);
        let key = Bytes::from_static(b"k");
        let put = PutRequest { key: key.clone(), ignore_value: true, ..PutRequest::default() };
        assert_eq!(message(check_put(&put)), "ok");
        let valued = PutRequest { value: "v".into(), ..put };
        assert_eq!(message(check_put(&valued)), "etcdserver: value is provided");
        let leased = PutRequest { key, ignore_lease: true, lease: 1, ..PutRequest::default() };
        assert_eq!(message(check_put(&leased)), "etcdserver: lease is provided");
        let unsorted = RangeRequest { key: "k".into(), sort_order: 9, ..RangeRequest::default() };
        assert_eq!(message(check_range(&unsorted)), "etcdserver: invalid sort option");
    }

    #[test]
    fn a_key_is_written_once_on_every_path() {
        for (txn, expected) in [
            (txn(vec![put("a"), put("b")], vec![put("a")]), "ok"),
            (txn(vec![put("a"), put("a")], vec![]), DUPLICATE),
            (txn(vec![], vec![put("a"), delete("a", "")]), DUPLICATE),
            (txn(vec![delete("a", "c"), put("b")], vec![]), DUPLICATE),
            (txn(vec![delete("a", "c"), put("c")], vec![]), "ok"),
            (txn(vec![delete("a", "\0"), put("z")], vec![]), "ok"),
            (txn(vec![delete("a", "c"), delete("b", "")], vec![]), "ok"),
            (txn(vec![put("a"), nested(vec![put("a")], vec![])], vec![]), DUPLICATE),
            (txn(vec![nested(vec![put("a")], vec![put("a")])], vec![]), "ok"),
            (
                txn(vec![nested(vec![put("a")], vec![]), nested(vec![], vec![put("a")])], vec![]),
                DUPLICATE,
            ),
            (txn(vec![put("a"), nested(vec![delete("a", "")], vec![])], vec![]), DUPLICATE),
            (txn(vec![delete("a", "b"), nested(vec![put("a")], vec![])], vec![]), DUPLICATE),
        ] {
            assert_eq!(message(check_txn(&txn)), expected, "{txn:?}");
        }
    }

    #[test]
    fn transactions_are_limited_in_width() {
        let many = |n: usize| vec![delete("a", ""); n];
        assert_eq!(message(check_txn(&txn(many(128), many(128)))), "ok");
        assert_eq!(message(check_txn(&txn(many(129), vec![]))), TOO_MANY);
        assert_eq!(message(check_txn(&txn(vec![], many(129)))), TOO_MANY);
        let compare = vec![Compare { key: "a".into(), ..Compare::default() }; 129];
        let wide = TxnRequest { compare, ..TxnRequest::default() };
        assert_eq!(message(check_txn(&wide)), TOO_MANY);
        // What an outer level uses up, an inner one cannot have.
        assert_eq!(message(check_txn(&txn(vec![nested(many(127), vec![])], vec![]))), "ok");
        assert_eq!(message(check_txn(&txn(vec![nested(many(128), vec![])], vec![]))), TOO_MANY);
        let none = TxnRequest { success: vec![RequestOp::default()], ..TxnRequest::default() };
        assert_eq!(message(check_txn(&none)), "etcdserver: key not found");
    }

    /// Goal: whatever is proposed decodes on every replica. Method: the deepest allowed transaction
    /// goes through the log's encoding; one level more is refused.
    #[test]
    fn transactions_are_limited_in_depth() {
        let mut deep = txn(vec![put("a")], vec![]);
        for _ in 1..TXN_DEPTH_MAX {
            deep = txn(vec![RequestOp { request: Some(Request::RequestTxn(deep)) }], vec![]);
        }
        assert_eq!(message(check_txn(&deep)), "ok");
        let command =
            Command { kind: Some(command::Kind::Txn(deep.clone())), ..Command::default() };
        let decoded = Command::decode(&command.encode_to_vec()[..]).unwrap();
        assert_eq!(decoded, command);
        let deeper = txn(vec![RequestOp { request: Some(Request::RequestTxn(deep)) }], vec![]);
        assert!(message(check_txn(&deeper)).contains("at most 24 levels"));
    }

    #[test]
    fn reads_are_told_from_writes() {
        let range = |serializable| RequestOp {
            request: Some(Request::RequestRange(RangeRequest {
                serializable,
                ..RangeRequest::default()
            })),
        };
        assert!(is_read_only(&txn(vec![range(false)], vec![nested(vec![range(true)], vec![])])));
        assert!(!is_read_only(&txn(vec![range(false)], vec![nested(vec![put("a")], vec![])])));
        assert!(is_serializable(&txn(vec![range(true)], vec![])));
        assert!(!is_serializable(&txn(vec![range(true)], vec![range(false)])));
        // As in etcd, whatever the nested transaction holds, nothing included.
        assert!(!is_serializable(&txn(vec![nested(vec![], vec![])], vec![])));
        assert!(!is_serializable(&txn(vec![nested(vec![range(true)], vec![])], vec![])));
    }

    #[test]
    fn a_put_is_found_in_deleted_ranges_that_overlap_or_touch() {
        let mut touched = Touched::default();
        for (first, end) in [("d", "f"), ("b", "c"), ("a", "e"), ("f", "g"), ("k", ""), ("z", "m")]
        {
            touched.add_delete(first.as_bytes(), end.as_bytes());
        }
        let keys = ["a", "c", "e", "f", "g", "k", "ka", "n", "z"];
        let free = keys.into_iter().filter(|key| touched.add_put(key.as_bytes()).is_ok());
        assert_eq!(free.collect::<Vec<_>>(), ["g", "ka", "n", "z"]);
    }

    #[test]
    fn permissions_are_for_ranges_that_may_have_keys() {
        let checked = |key: &'static str, range_end: &'static str| {
            let (key, range_end) = (key.into(), range_end.into());
            check_permission(&Permission { key, range_end, ..Permission::default() })
        };
        for (key, range_end) in [("a", ""), ("a", "b"), ("a", "\0"), ("\0", "\0")] {
            assert!(checked(key, range_end).is_ok(), "{key:?} {range_end:?}");
        }
        for (key, range_end) in [("", ""), ("", "\0"), ("", "b"), ("b", "a"), ("a", "a")] {
            let status = checked(key, range_end).unwrap_err();
            assert_eq!(status.code(), tonic::Code::InvalidArgument, "{key:?} {range_end:?}");
            assert_eq!(status.message(), "etcdserver: invalid auth management");
        }
    }
}
