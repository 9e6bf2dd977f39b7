//! Goal: no request does more at once than its budget allows, and slices add up to the whole. Method: a keyspace in memory
//! that counts the rows and bytes that are read.

use bytes::Bytes;

use super::Selection;
use super::budget::{SLICE_BYTES, SLICE_ROWS};
use super::testing::*;
use crate::messages::authpb::Permission;
use crate::messages::etcdserverpb::range_request::{SortOrder, SortTarget};
use crate::messages::etcdserverpb::request_op::Request;
use crate::messages::etcdserverpb::*;
use crate::messages::keyspace::answer::Kind as AnswerKind;
use crate::messages::keyspace::command::Kind as CommandKind;
use crate::messages::keyspace::query::Kind as QueryKind;
use crate::messages::keyspace::{Count, Events, Limits, Refusal, Sweep};

const KEYS: usize = 3 * SLICE_ROWS as usize / 2;
const VALUE_BYTES: usize = 100;
const WIDE: Limits = Limits { answer_bytes: 1 << 30, deleted_keys: 1 << 30, rows: 1 << 30 };

fn key(number: usize) -> Vec<u8> {
    format!("k{number:05}").into_bytes()
}

fn op(request: Request) -> RequestOp {
    RequestOp { request: Some(request) }
}

/// Keys that were written in another order than theirs, some twice, some deleted.
fn filled() -> Store {
    let mut store = Store { limits: Some(WIDE), ..Store::default() };
    let numbers: Vec<_> = (0..KEYS + 2_000).map(|at| at * 7_919 % KEYS).collect();
    for some in numbers.chunks(4_000) {
        let put = |number: &usize| {
            op(Request::RequestPut(put_request(&key(*number), &[(number % 13) as u8; VALUE_BYTES])))
        };
        store
            .txn(TxnRequest { success: some.iter().map(put).collect(), ..TxnRequest::default() })
            .unwrap();
    }
    store.delete(&key(100), &key(200));
    store
}

fn all() -> RangeRequest {
    range_request(b"k", b"l")
}

/// What the server makes of the slices, and how many they are.
fn in_slices(store: &Store, request: &RangeRequest) -> (RangeResponse, usize) {
    let slices = store.slices(&QueryKind::Range(request.clone()));
    let mut whole = RangeResponse::default();
    for slice in &slices {
        let AnswerKind::Range(slice) = slice else { panic!("{slice:?}") };
        assert!(slice.kvs.len() * VALUE_BYTES < SLICE_BYTES as usize);
        whole.kvs.extend(slice.kvs.iter().cloned());
        (whole.header, whole.count) = (slice.header, whole.count + slice.count);
    }
    Selection::finish(request, &mut whole);
    (whole, slices.len())
}

#[test]
fn the_slices_of_a_range_add_up_in_every_order() {
    let store = filled();
    let pairs = store.range(all()).unwrap().kvs;
    for target in [SortTarget::Key, SortTarget::Mod, SortTarget::Create, SortTarget::Value] {
        for (order, limit, min_mod_revision) in [
            (SortOrder::None, 3, 0),
            (SortOrder::Ascend, 0, 3),
            (SortOrder::Descend, 1, 0),
            (SortOrder::Descend, 3_000, 3),
        ] {
            let (sort_target, sort_order, keys_only) = (target.into(), order.into(), limit == 1);
            let request = RangeRequest {
                sort_target,
                sort_order,
                limit,
                min_mod_revision,
                keys_only,
                ..all()
            };
            // As etcd does it, on all pairs.
            let kept = if order == SortOrder::None { limit as usize + 1 } else { usize::MAX };
            let kvs = pairs.iter().take(kept).filter(|kv| kv.mod_revision >= min_mod_revision);
            let (got, slices) = in_slices(&store, &request);
            let mut expected = RangeResponse {
                kvs: kvs.cloned().collect(),
                count: pairs.len() as i64,
                ..got.clone()
            };
            Selection::finish(&request, &mut expected);
            expected.kvs.iter_mut().filter(|_| keys_only).for_each(|kv| kv.value = Bytes::new());
            assert!(slices > 1 && got == expected, "{request:?}");
            assert!(store.range(request.clone()).unwrap() == expected, "{request:?}");
        }
    }
}

#[test]
fn values_that_no_answer_needs_are_not_read() {
    let mut store = filled();
    let newest = RangeRequest {
        limit: 1,
        sort_order: SortOrder::Descend.into(),
        sort_target: SortTarget::Mod.into(),
        ..all()
    };
    for request in
        [RangeRequest { count_only: true, ..all() }, RangeRequest { limit: 5, ..all() }, newest]
    {
        READ.set(0);
        in_slices(&store, &request);
        assert!(READ.get() < 20 * VALUE_BYTES, "{} bytes for {request:?}", READ.get());
    }
    READ.set(0);
    store
        .command(CommandKind::DeleteRange(DeleteRangeRequest {
            prev_kv: false,
            ..delete_request(b"k", b"l")
        }))
        .unwrap();
    assert_eq!(READ.get(), 0);
}

#[test]
fn the_slices_of_a_hash_add_up() {
    let mut store = filled();
    store.compact(4).unwrap();
    let slices = store.slices(&QueryKind::Hash(HashKvRequest { revision: 5 }));
    assert!(slices.len() > 1);
    assert_eq!(slices.last(), Some(&AnswerKind::Hash(store.hash(5).unwrap())));
}

/// A follower builds only the answers that a retry may get.
#[test]
fn a_command_beyond_its_limits_is_refused_alike_on_every_replica() {
    let range = |request| op(Request::RequestRange(request));
    let count = range(RangeRequest { count_only: true, ..all() });
    let delete = op(Request::RequestDeleteRange(DeleteRangeRequest {
        prev_kv: false,
        ..delete_request(b"k", b"l")
    }));
    let cases = [
        (vec![range(range_request(&key(1), b"")); 3], Limits { answer_bytes: 800, ..WIDE }, None),
        (
            vec![range(range_request(&key(1), b"")); 4],
            Limits { answer_bytes: 800, ..WIDE },
            Some(Refusal::AnswerTooLarge),
        ),
        (vec![count.clone()], Limits { rows: 2 * KEYS as u64, ..WIDE }, None),
        (vec![count; 2], Limits { rows: 2 * KEYS as u64, ..WIDE }, Some(Refusal::TooManyRows)),
        (
            vec![delete.clone()],
            Limits { deleted_keys: KEYS as u64 - 101, ..WIDE },
            Some(Refusal::DeletionTooLarge),
        ),
        (vec![delete], Limits { deleted_keys: KEYS as u64 - 100, ..WIDE }, None),
    ];
    let (mut leader, mut follower) = (filled(), Store { is_unanswered: true, ..filled() });
    let large = CommandKind::Txn(TxnRequest { success: vec![range(all())], ..Default::default() });
    READ.set(0);
    assert!(matches!(follower.command(large), Ok(AnswerKind::Done(_))) && READ.get() == 0);
    for (ops, limits, refusal) in cases {
        let success = [vec![op(Request::RequestPut(put_request(b"a", b"")))], ops].concat();
        let command = CommandKind::Txn(TxnRequest { success, ..TxnRequest::default() });
        (leader.limits, follower.limits) = (Some(limits), Some(limits));
        let answer = leader.command(command.clone());
        assert_eq!(answer.as_ref().err(), refusal.as_ref());
        READ.set(0);
        assert_eq!(follower.command(command), answer);
        assert!(READ.get() < 10 * VALUE_BYTES && leader.state.0 == follower.state.0);
    }
}

#[test]
fn a_lease_that_has_lost_some_keys_cannot_be_kept_alive() {
    let mut store = Store::default();
    store.command(CommandKind::LeaseGrant(LeaseGrantRequest { id: 1, ttl: 9 })).unwrap();
    for number in 0..3 {
        store.put_with(PutRequest { lease: 1, ..put_request(&key(number), b"") }).unwrap();
    }
    store.limits = Some(Limits { deleted_keys: 2, ..WIDE });
    let revoked = store.command(CommandKind::LeaseRevoke(LeaseRevokeRequest { id: 1 }));
    assert!(matches!(revoked, Ok(AnswerKind::Swept(swept)) if swept.more));
    for _ in 0..2 {
        let kept = store.slices(&QueryKind::KeepAlive(LeaseKeepAliveRequest { id: 1 }));
        assert!(matches!(&kept[..], [AnswerKind::KeepAlive(kept)] if kept.ttl == 0), "{kept:?}");
        store.reopen();
    }
}

#[test]
fn a_deletion_takes_its_keys_out_of_their_leases() {
    for deleted_until in [2, 9] {
        let mut store = Store::default();
        for id in [1, 2] {
            store.command(CommandKind::LeaseGrant(LeaseGrantRequest { id, ttl: 9 })).unwrap();
        }
        for number in 0..10 {
            store
                .put_with(PutRequest { lease: number as i64 % 3, ..put_request(&key(number), b"") })
                .unwrap();
        }
        store.delete(&key(1), &key(deleted_until));
        let leased = |lease| super::lease::some_keys_of(&store.state, lease, None).unwrap().0;
        let left = |lease| {
            (deleted_until..10).filter(|number| number % 3 == lease).map(key).collect::<Vec<_>>()
        };
        assert_eq!([leased(1), leased(2)], [left(1), left(2)]);
    }
}

#[test]
fn a_large_transaction_is_watched_in_slices_and_a_quiet_key_without_its_neighbours() {
    let mut store = filled();
    let after = store.delete(b"k", b"l").header.unwrap().revision - 1;
    let slices =
        store.slices(&QueryKind::Events(Events { after, prev_kv: true, ..Events::default() }));
    let histories = slices.into_iter().map(|slice| match slice {
        AnswerKind::History(history) => (history.upto - after, history.events.len()),
        other => panic!("{other:?}"),
    });
    let (ends, events): (Vec<_>, Vec<_>) = histories.unzip();
    assert!(ends.len() > 5 && ends.iter().sum::<i64>() == 1 && ends.ends_with(&[1]));
    assert_eq!(events.iter().sum::<usize>(), KEYS - 100);
    SCANNED.set(0);
    let of_one = Events { key: key(7).into(), by_keys: true, ..Events::default() };
    let [AnswerKind::History(history)] = &store.slices(&QueryKind::Events(of_one))[..] else {
        panic!("slices")
    };
    assert!(history.upto == after + 1 && history.events.len() >= 2 && SCANNED.get() < 10);
}

#[test]
fn a_compaction_frees_what_its_own_revision_has_deleted() {
    let mut store = filled();
    let revision = store.delete(b"k", b"l").header.unwrap().revision;
    store.compact(revision).unwrap();
    while matches!(store.command(CommandKind::Sweep(Sweep {})), Ok(AnswerKind::Swept(swept)) if swept.more)
    {
        store.reopen();
    }
    assert!(store.state.0.values().all(|value| value.len() < VALUE_BYTES));
    let events =
        store.query(QueryKind::Events(Events { after: revision - 1, ..Events::default() }));
    assert!(
        matches!(events, Ok(AnswerKind::History(history)) if history.events.len() == KEYS - 100)
    );
}

#[test]
fn roles_and_leases_count_for_the_quota() {
    let mut store = Store { limits: Some(WIDE), quota: 1_000, ..Store::default() };
    let role = |name: &str| CommandKind::AddRole(AuthRoleAddRequest { name: name.into() });
    let lease = |id| CommandKind::LeaseGrant(LeaseGrantRequest { id, ttl: 9 });
    let perm = Some(Permission { key: vec![b'k'; 1_000].into(), ..Permission::default() });
    store.command(role("a")).unwrap();
    store
        .command(CommandKind::GrantPermission(AuthRoleGrantPermissionRequest {
            name: "a".into(),
            perm,
        }))
        .unwrap();
    store.reopen();
    assert_eq!(
        [role("b"), lease(1)].map(|command| store.command(command).err()),
        [Some(Refusal::NoSpace); 2]
    );
    store.command(CommandKind::DeleteRole(AuthRoleDeleteRequest { role: "a".into() })).unwrap();
    assert_eq!((1..100).take_while(|id| store.command(lease(*id)).is_ok()).count(), 8);
}

/// Keys whose values are large, with a lease on the first.
fn large(is_old: bool) -> Store {
    let mut store = Store { is_old, ..Store::default() };
    store.command(CommandKind::LeaseGrant(LeaseGrantRequest { id: 7, ttl: 60 })).unwrap();
    for number in (0..10).chain(0..5) {
        let request = put_request(&key(number), &[number as u8; 4_000]);
        store.put_with(PutRequest { lease: if number == 0 { 7 } else { 0 }, ..request }).unwrap();
    }
    store
}

#[test]
fn keys_are_listed_without_reading_large_values() {
    let listed = |store: &Store| {
        READ.set(0);
        (store.range(RangeRequest { keys_only: true, ..all() }).unwrap(), READ.get())
    };
    let (mut new, old) = (large(false), large(true));
    let ((keys, bytes), (old_keys, old_bytes)) = (listed(&new), listed(&old));
    assert!(keys == old_keys && (keys.kvs[0].lease, keys.kvs[0].version) == (7, 2));
    assert!(bytes < 200 && old_bytes > 40_000, "{bytes}, {old_bytes}");
    assert_eq!(new.hash(0), old.hash(0));
    new.delete(b"k", b"l");
    let revision = new.put(b"z", b"");
    new.compact(revision).unwrap();
    assert!(!new.state.0.keys().any(|row| row[0] == b'h'), "heads go with their versions");
}

/// Goal: a sorted range gives the right pairs or none. Method: a budget that the scan passes, and its ranked pairs do not.
#[test]
fn a_sorted_range_of_a_transaction_is_whole_or_refused() {
    let last = RangeRequest { limit: 1, sort_order: SortOrder::Descend.into(), ..all() };
    let success =
        vec![op(Request::RequestPut(put_request(b"a", b""))), op(Request::RequestRange(last))];
    let mut outcomes = std::collections::BTreeSet::new();
    for answer_bytes in (4_000..24_000).step_by(1_000) {
        let mut store = Store { limits: Some(Limits { answer_bytes, ..WIDE }), ..large(false) };
        let answer = store.txn(TxnRequest { success: success.clone(), ..TxnRequest::default() });
        outcomes.insert(answer.map(|mut answer| match answer.responses.remove(1).response {
            Some(response_op::Response::ResponseRange(found)) => {
                (found.kvs[0].key.to_vec(), found.count)
            }
            other => panic!("{other:?}"),
        }));
    }
    assert_eq!(outcomes, [Ok((key(9), 10)), Err(Refusal::AnswerTooLarge)].into());
}

#[test]
fn a_lease_with_more_keys_than_one_command_deletes_ends_in_steps() {
    for (is_old, steps) in [(false, 3), (true, 1)] {
        let limits = Some(Limits { deleted_keys: 4, ..WIDE });
        let mut store = Store { limits, is_old, ..Store::default() };
        store.command(CommandKind::LeaseGrant(LeaseGrantRequest { id: 7, ttl: 60 })).unwrap();
        for number in 0..10 {
            store.put_with(PutRequest { lease: 7, ..put_request(&key(number), b"") }).unwrap();
        }
        let revoke = || store.command(CommandKind::LeaseRevoke(LeaseRevokeRequest { id: 7 })).ok();
        let answers: Vec<_> = std::iter::from_fn(revoke).collect();
        assert!(answers.len() == steps && matches!(answers[steps - 1], AnswerKind::LeaseRevoke(_)));
        assert_eq!(store.range(all()).unwrap().count, 0);
    }
}

#[test]
fn an_earlier_count_gives_a_write_the_same_answer_without_a_scan() {
    let counting = RangeRequest { count_only: true, ..all() };
    let count = op(Request::RequestRange(counting.clone()));
    let success = vec![
        count.clone(),
        op(Request::RequestPut(put_request(b"k-own", b""))),
        op(Request::RequestRange(RangeRequest { limit: 2, ..all() })),
        op(Request::RequestDeleteRange(delete_request(&key(300), &key(310)))),
        count,
    ];
    let answer = |has_count: bool, is_compacted: bool| {
        let mut store = filled();
        let RangeResponse { count: keys, header, .. } = store.range(counting.clone()).unwrap();
        for changed in [&key(1)[..], &key(150), b"k-brief", b"outside"] {
            store.put(changed, b"");
        }
        store.delete(b"k-brief", b"");
        let last = store.delete(&key(5), &key(9)).header.unwrap().revision;
        if is_compacted {
            store.compact(last).unwrap();
        }
        let (RangeRequest { key, range_end, .. }, revision) = (all(), header.unwrap().revision);
        store.counts.extend(has_count.then_some(Count { key, range_end, revision, keys }));
        SCANNED.set(0);
        let txn = TxnRequest { success: success.clone(), ..TxnRequest::default() };
        (store.txn(txn).unwrap(), SCANNED.get() > KEYS)
    };
    let (scanned, _) = answer(false, false);
    assert_eq!(answer(true, false), (scanned.clone(), false));
    assert_eq!(answer(true, true), (scanned, true));
}
