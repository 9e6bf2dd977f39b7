//! The table's bounds and its queue, without a log.

use super::*;
use crate::consumers::rows::{Protocol, StoredMember};

const OUTSIDER: (Identity<'static>, i32) = (Identity { member_id: "", instance_id: None }, -1);

fn join_with(metadata_bytes: usize) -> Join {
    let protocols =
        vec![Protocol { name: "range".into(), metadata: vec![0; metadata_bytes].into() }];
    let (session_timeout_ms, rebalance_timeout_ms) = (6_000, 6_000);
    let member = StoredMember {
        id: "a".into(),
        session_timeout_ms,
        rebalance_timeout_ms,
        protocols,
        ..Default::default()
    };
    Join {
        may_skip_assignment: false,
        member,
        is_id_fresh: true,
        is_id_required: false,
        protocol_type: "consumer".into(),
    }
}

fn commit(table: &mut Table, id: &str, bytes: usize, is_disk_full: bool) -> Option<ErrorCode> {
    table.commit(id, OUTSIDER, (vec![0; bytes].into(), false), is_disk_full, Instant::now()).err()
}

#[test]
fn a_group_that_never_got_a_member_leaves_nothing() {
    let (mut table, now) = (Table::default(), Instant::now());
    table.join("g", Join { is_id_required: true, ..join_with(0) }, false, now).unwrap();
    table.join("h", Join { protocol_type: String::new(), ..join_with(0) }, false, now).unwrap();
    assert_eq!(table.groups().count(), 1);
    table.on_time(table.wake().unwrap());
    assert_eq!((table.groups().count(), table.bytes, table.wake()), (0, 0, None));
    assert!(!table.has_writes() && table.joins.is_empty());
}

#[test]
fn limits_refuse_new_groups_and_serve_the_existing_ones() {
    let mut table = Table::default();
    assert_eq!(commit(&mut table, "0", 0, true), Some(ErrorCode::COORDINATOR_NOT_AVAILABLE));
    let mut is_added = |number: &usize| {
        let is_added = commit(&mut table, &number.to_string(), 0, false).is_none();
        table.take_writes();
        assert_eq!(table.is_crowded(), table.bytes >= 6 << 20);
        is_added
    };
    assert!((20_000..30_000).contains(&(0..).take_while(|it| is_added(it)).count()));
    assert_eq!(commit(&mut table, "new", 0, false), Some(ErrorCode::GROUP_MAX_SIZE_REACHED));
    assert_eq!(commit(&mut table, "0", 0, true), None);
    table.delete("0", DeleteGroup::default()).unwrap();
    assert_eq!(commit(&mut table, "new", 0, false), None);
}

#[test]
fn the_bytes_of_all_groups_are_bounded() {
    let (mut table, now) = (Table::default(), Instant::now());
    let admitted =
        (0..32).filter(|n| table.join(&n.to_string(), join_with(1 << 20), false, now).is_ok());
    assert_eq!(admitted.count(), NEW_GROUPS_BYTES_MAX >> 20);
    let mut grow = |id| {
        let join = Join { is_id_fresh: false, ..join_with(5 << 19) };
        table.join(id, join, false, now).unwrap().try_recv().unwrap().error_code
    };
    assert_eq!(
        ["0", "1", "2"].map(&mut grow),
        [ErrorCode::NONE, ErrorCode::NONE, ErrorCode::GROUP_MAX_SIZE_REACHED]
    );
}

#[test]
fn a_full_queue_refuses_calls_until_a_batch_is_taken() {
    let mut table = Table::default();
    assert!((0..QUEUE_BYTES_MAX >> 20).all(|_| commit(&mut table, "g", 1 << 20, false).is_none()));
    assert_eq!(commit(&mut table, "g", 0, false), Some(ErrorCode::COORDINATOR_LOAD_IN_PROGRESS));
    assert_eq!(table.take_writes().len(), 2);
    assert_eq!(commit(&mut table, "g", 0, false), None);
}

#[test]
fn a_write_of_a_deleted_group_does_not_complete_its_successor_s_rebalance() {
    let (mut table, now) = (Table::default(), Instant::now());
    table.join("g", join_with(0), false, now).unwrap();
    let sync = SyncGroupRequest {
        group_id: "g".into(),
        generation_id: 1,
        member_id: "a".into(),
        ..Default::default()
    };
    table.sync(&sync, now).unwrap();
    table.step("g", now, |group, step| {
        group.leave(&[Identity { member_id: "a", instance_id: None }], step)
    });
    table.delete("g", DeleteGroup::default()).unwrap();
    table.join("g", join_with(0), false, now).unwrap();
    for write in table.take_writes() {
        table.on_written(write, Response::Accepted(Bytes::new()), now);
    }
    assert_eq!(table.group("g").unwrap().phase(), Phase::CompletingRebalance);
}
