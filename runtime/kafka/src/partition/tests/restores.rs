//! A partition after a restore or a recovery: its offsets, and its producers.

use super::*;
use crate::participant::{self, End, Ticket};
use crate::records::testing::transactional_batch;
use crate::records::with_append_time;

const NEWEST: AppendMode = AppendMode { skips_lost: true, keeps_checksum: true, ..RELEASED };
/// The leader has refused the batch once, and no earlier one has come.
const AGAIN: AppendMode = AppendMode { may_be_first: true, ..NEWEST };
const UNKNOWN: Result<i64, ErrorCode> = Err(ErrorCode::UNKNOWN_PRODUCER_ID);
/// The first offset after a restore.
const NEW: i64 = 5_000;

impl Log {
    /// With `count` batches of [`sent`], at time 1.
    fn with_batches(count: i32, mode: AppendMode) -> Self {
        let mut log = Self::new();
        for sequence in 0..count {
            log.append(&sent(sequence, 1, b"old"), mode).unwrap();
        }
        log
    }

    fn resume(&mut self, after: i64, is_of_other_group: bool) {
        let mut restore = polyraft::Restore::new(LogIndex::new(1), LogIndex::new(after as u64));
        restore.is_of_other_group = is_of_other_group;
        self.state.set_last_restore(restore);
        self.restore(after as u64);
        self.reopen();
    }

    fn append(&mut self, batch: &[u8], mode: AppendMode) -> Result<i64, ErrorCode> {
        self.apply(&NEVER.append(batch, mode)).map(|it| it.base_offset)
    }

    fn remove_records(&mut self) {
        self.apply(&Trim { offset: -1, ..Trim::default() }.command()).unwrap();
    }
}

fn sent(sequence: i32, timestamp: i64, value: &[u8]) -> Bytes {
    batch(Some((7, 1, sequence)), &[(timestamp, value)])
}

/// Goal: a consumer whose position was lost gets every later record.
#[test]
fn offsets_jump_over_those_that_a_restore_may_have_lost() {
    let mut log = Log::new();
    let produce = |log: &mut Log, sequence| {
        let batch = batch(Some((7, 0, sequence)), &[(1, &b"x"[..]); 10]);
        log.apply(&NEVER.append(&batch, AppendMode { skips_lost: true, ..RELEASED }))
            .map(|it| it.base_offset)
    };
    assert_eq!(produce(&mut log, 0), Ok(0));
    log.restore(5_000);
    assert_eq!(produce(&mut log, 50), Err(ErrorCode::UNKNOWN_PRODUCER_ID));
    assert_eq!(
        log.ask(Query::default()).end,
        10,
        "a reader reaches the end until there is a new record"
    );
    assert_eq!(
        [10, 10, 20].map(|sequence| produce(&mut log, sequence)),
        [Ok(5_000), Ok(5_000), Ok(5_010)]
    );
    for trim in [0, 10] {
        log.apply(&Trim { offset: trim, ..Trim::default() }.command()).unwrap();
        let found = log.ask(Query { offset: Some(50), counted_from: Some(4), ..Query::default() });
        assert_eq!((found.start, found.place.unwrap().segment.base), (trim, 5_000));
        assert_eq!(found.records, Some(if trim == 0 { 26 } else { 20 }));
    }
}

#[test]
fn a_producer_may_skip_the_batches_that_a_restore_has_lost_but_no_others() {
    let mut log = Log::new();
    let produce = |log: &mut Log, sequence| {
        let mode = AppendMode { may_be_first: true, skips_lost: true, ..RELEASED };
        let batch = batch(Some((7, 0, sequence)), &[(1, &b"x"[..])]);
        log.apply(&NEVER.append(&batch, mode)).map(|it| it.base_offset)
    };
    assert_eq!([3, 9].map(|sequence| produce(&mut log, sequence)), [Ok(0), OUT_OF_ORDER]);
    log.restore(5_000);
    assert_eq!(
        [2, 3, 9, 9, 11].map(|sequence| produce(&mut log, sequence)),
        [OUT_OF_ORDER, Ok(0), Ok(5_000), Ok(5_000), OUT_OF_ORDER]
    );
}

/// Goal: a producer loses no batch in a restored topic, where it begins at sequence 0 again.
#[test]
fn producers_count_as_new_in_the_state_of_another_group() {
    // The row has the first batch, or has dropped it. The new records differ in their values or their timestamps.
    for (old_batches, time, value) in [(3, 1, b"new"), (3, 2, b"old"), (20, 1, b"old")] {
        let mut log = Log::with_batches(old_batches, NEWEST);
        log.resume(4_000, true);
        log.resume(NEW, false);
        let earlier_epoch = batch(Some((7, 0, 0)), &[(time, value)]);
        assert_eq!(log.append(&earlier_epoch, NEWEST), Err(ErrorCode::INVALID_PRODUCER_EPOCH));
        let produce = |log: &mut Log, sequence| log.append(&sent(sequence, time, value), NEWEST);
        for overtaking in [old_batches - 1, old_batches] {
            assert_eq!(produce(&mut log, overtaking), UNKNOWN);
        }
        let offsets = [0, 0, 1, 2, 1].map(|sequence| produce(&mut log, sequence));
        assert_eq!(offsets, [NEW, NEW, NEW + 1, NEW + 2, NEW + 1].map(Ok));
        log.resume(7_000, false);
        assert_eq!([0, 3].map(|sequence| produce(&mut log, sequence)), [Ok(NEW), Ok(7_000)]);
    }
}

#[test]
fn a_retry_from_before_the_backup_is_stored_once_even_if_its_records_are_removed() {
    let mut log = Log::with_batches(3, NEWEST);
    log.remove_records();
    log.resume(NEW, true);
    assert_eq!(log.append(&sent(0, 1, b"old"), NEWEST), Ok(0));
    assert_eq!(log.append(&sent(1, 1, b"old"), NEWEST), UNKNOWN, "it may overtake a new batch");
    assert_eq!(log.append(&sent(1, 1, b"old"), AGAIN), Ok(1));
    assert_eq!(log.append(&sent(2, 9, b"old"), AGAIN), Ok(NEW), "equal values are no proof");
}

#[test]
fn a_retry_may_get_another_append_time() {
    let stamped = |time_ms| with_append_time(sent(0, 1, b"old"), time_ms);
    let mut log = Log::new();
    log.append(&stamped(10), NEWEST).unwrap();
    log.resume(NEW, true);
    let outcome = log.apply(&NEVER.append(&stamped(20), NEWEST)).unwrap();
    assert_eq!((outcome.base_offset, outcome.timestamp), (0, 10));
}

#[test]
fn a_copy_under_another_name_stores_the_batches_of_its_original_again() {
    let mut log = Log::with_batches(1, NEWEST);
    log.resume(NEW, true);
    log.machine = PartitionMachine::new(Tails::default().open(GroupId::new(2), TopicId::new(2), 0));
    log.machine.open(&log.state).unwrap();
    assert_eq!(log.append(&sent(0, 1, b"old"), NEWEST), Ok(NEW));
}

/// A restore below cluster version 16 does not say that the state is another group's.
#[test]
fn batches_of_earlier_cluster_versions_are_compared_with_the_log() {
    for (is_of_other_group, is_removed) in [(true, false), (false, false), (true, true)] {
        let mut log = Log::with_batches(3, RELEASED);
        log.resume(NEW, is_of_other_group);
        assert_eq!(log.append(&sent(0, 1, b"old"), NEWEST), Ok(0));
        assert_eq!(log.append(&sent(2, 1, b"old"), AGAIN), Ok(2));
        if is_removed {
            log.remove_records();
        }
        assert_eq!(log.append(&sent(0, 1, b"new"), NEWEST), Ok(NEW));
    }
}

#[test]
fn only_a_batch_of_the_open_transaction_is_a_duplicate() {
    let producer = participant::Producer::new(7, 0);
    let write = |log: &mut Log, number| {
        let ticket = Ticket { producer, number, ..Ticket::default() };
        let command = NEVER.append_with(&ticket, &transactional_batch((7, 0, 0)), NEWEST);
        log.apply(&command).map(|it| it.base_offset)
    };
    let mut log = Log::new();
    write(&mut log, 10).unwrap();
    log.resume(NEW, true);
    assert_eq!(write(&mut log, 10), Ok(0));
    log.apply(&end_command(&End { producer, number: 10, commits: false, time_ms: 1 })).unwrap();
    assert_eq!(write(&mut log, 11), Ok(NEW + 1), "behind the marker");
}
