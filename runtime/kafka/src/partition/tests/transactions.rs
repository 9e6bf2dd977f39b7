//! A partition as a participant: the orders of events that are too rare for the simulator.

use super::*;
use crate::participant::{self, End, OPEN_MAX, Ticket};
use crate::records::testing::transactional_batch;

const LATE: Result<i64, ErrorCode> = Err(ErrorCode::CONCURRENT_TRANSACTIONS);

impl Log {
    fn write(&mut self, id: i64, number: u64, sequence: i32) -> Result<i64, ErrorCode> {
        let ticket =
            Ticket { producer: participant::Producer::new(id, 0), number, ..Ticket::default() };
        let command = NEVER.append_with(&ticket, &transactional_batch((id, 0, sequence)), RELEASED);
        self.apply(&command).map(|it| it.base_offset)
    }

    fn end(&mut self, id: i64, number: u64, commits: bool) {
        let end = End { producer: participant::Producer::new(id, 0), number, commits, time_ms: 1 };
        self.apply(&end_command(&end)).unwrap();
    }

    /// The last stable offset and the end.
    fn ends(&self) -> (i64, i64) {
        let answer = self.ask(Query::default());
        (answer.stable(), answer.end)
    }

    fn aborts_among(&self, place: Place, read: &[BatchHeader]) -> Aborts {
        let query =
            AbortsQuery::of((place.segment.file(), place.position), read.iter().copied(), i64::MAX)
                .unwrap();
        let answer =
            self.machine.query(&self.state, &[vec![ABORTS_QUERY], query.encode_to_vec()].concat());
        Aborts::decode(answer.unwrap()).unwrap()
    }

    /// The first offsets of the aborts among the batches of `read`.
    fn aborts(&self, place: Place, read: &[BatchHeader]) -> Option<Vec<i64>> {
        let Aborts { is_confirmed, aborts } = self.aborts_among(place, read);
        is_confirmed.then(|| aborts.iter().map(|it| it.first_offset).collect())
    }

    fn start_place(&self) -> Place {
        self.ask(Query { offset: Some(0), ..Query::default() }).place.unwrap()
    }
}

#[test]
fn a_late_batch_does_not_open_a_transaction_that_has_ended_without_it() {
    let mut log = Log::new();
    log.end(1, 10, false);
    log.reopen();
    assert_eq!((log.write(1, 10, 0), log.ends()), (LATE, (1, 1)));
    assert_eq!((log.write(1, 11, 0), log.ends()), (Ok(1), (1, 2)));
}

#[test]
fn a_late_marker_does_not_end_the_next_transaction() {
    let mut log = Log::new();
    log.write(1, 10, 0).unwrap();
    log.end(1, 10, true);
    log.write(1, 12, 1).unwrap();
    log.reopen();
    [10, 11].into_iter().for_each(|number| log.end(1, number, true));
    assert_eq!(log.ends(), (2, 3));
}

#[test]
fn the_end_of_a_later_transaction_aborts_one_that_a_restore_has_left_open() {
    let mut log = Log::new();
    log.write(1, 10, 0).unwrap();
    assert_eq!(log.write(1, 20, 1), LATE);
    assert_eq!(log.produce((1, 0, 1), 1), Err(ErrorCode::INVALID_TXN_STATE));
    log.end(1, 20, true);
    let place = log.start_place();
    assert_eq!((log.ends(), log.aborts(place, &log.near(place))), ((2, 2), Some(vec![0])));
}

#[test]
fn aborts_last_as_long_as_their_batches_and_do_not_count_for_removed_ones() {
    let mut log = Log::new();
    for (number, commits) in [(0, false), (1, true), (2, false)] {
        log.write(1, 10 + number as u64, number).unwrap();
        log.end(1, 10 + number as u64, commits);
    }
    let place = log.start_place();
    let read = log.near(place);
    assert_eq!(log.aborts(place, &read[2..3]), Some(vec![]));
    log.apply(&Trim { offset: 3, ..Trim::default() }.command()).unwrap();
    assert_eq!(log.aborts(place, &read), Some(vec![0, 4]));
    log.apply(&Trim { offset: -1, ..Trim::default() }.command()).unwrap();
    assert_eq!(log.aborts(place, &read), None);
    assert!(rows::ABORTS.first::<aborts::Abort>(&log.state, 0..i64::MAX, 1).unwrap().is_empty());
}

#[test]
fn a_consumer_gets_no_aborted_batch_and_a_marker_for_a_last_one() {
    let mut log = Log::new();
    for (id, sequence) in [(1, 0), (2, 0), (3, 0), (3, 1), (1, 1), (3, 2)] {
        log.write(id, 10, sequence).unwrap();
    }
    (1..=3).for_each(|id| log.end(id, 10, false));
    for (id, sequence, commits) in [(2, 1, true), (3, 3, false)] {
        log.write(id, 11, sequence).unwrap();
        log.end(id, 11, commits);
    }
    let place = log.start_place();
    let data = log.state.read_file(place.segment.file(), 0, usize::MAX).unwrap().unwrap();
    let starts = Vec::from_iter(batches(&data).map(|(at, _)| at).chain([data.len()]));
    // Offsets, and whether each has a marker.
    let sent = |from: usize, to: usize| {
        let mut records = Records::from(data.slice(starts[from]..starts[to]));
        records.withhold(&log.aborts_among(place, &records.headers()));
        Vec::from_iter(records.headers().iter().map(|it| (it.base_offset, it.is_marker())))
    };
    assert_eq!(sent(0, 4), [(3, true)]);
    assert_eq!(sent(3, 8), [(6, true), (7, true)]);
    assert_eq!(sent(9, 12), [(9, false), (10, true), (11, true)]);
    assert_eq!(sent(9, 13), [(9, false), (10, true), (12, true)]);
}

#[test]
fn the_stable_offset_is_never_below_the_start_and_open_producers_do_not_expire() {
    let mut log = Log::new();
    (0..2).for_each(|sequence| assert!(log.write(1, 10, sequence).is_ok()));
    log.apply(&Trim { offset: 1, ..Trim::default() }.command()).unwrap();
    assert_eq!(log.ends(), (1, 2));
    log.time_ms += 2 * DAY_MS;
    log.produce((2, 0, 0), 1).unwrap();
    assert_eq!(log.write(1, 10, 2), Ok(3));
}

#[test]
fn a_lag_ends_at_the_first_open_transaction() {
    let lag = |log: &Log| log.ask(Query { counted_from: Some(0), ..Query::default() }).records;
    let mut log = Log::new();
    log.produce((2, 0, 0), 1).unwrap();
    log.write(1, 10, 0).unwrap();
    log.produce((2, 0, 1), 1).unwrap();
    assert_eq!(lag(&log), Some(1));
    log.end(1, 10, true);
    assert_eq!(lag(&log), Some(4));
}

#[test]
fn open_transactions_are_bounded() {
    let mut log = Log::new();
    (0..OPEN_MAX as i64).for_each(|id| assert!(log.write(id, 10, 0).is_ok()));
    assert_eq!(log.write(i64::from(i32::MAX), 10, 0), Err(ErrorCode::THROTTLING_QUOTA_EXCEEDED));
    assert!(log.write(0, 10, 1).is_ok());
}

#[test]
fn a_plain_batch_takes_neither_the_sequence_nor_the_epoch_of_a_transactional_producer() {
    let mut log = Log::new();
    log.produce((1, 0, 0), 1).unwrap();
    log.produce((2, i16::MAX, 0), 1).unwrap();
    log.end(2, 10, false);
    assert_eq!((log.write(1, 10, 0), log.write(2, 11, 0)), (Ok(3), Ok(4)));
    log.end(1, 10, true);
    for plain in [(1, 0, 1), (1, i16::MAX, 0)] {
        assert_eq!(log.produce(plain, 1), Err(ErrorCode::INVALID_TXN_STATE));
    }
    assert_eq!(log.write(1, 11, 1), Ok(6));
}
