//! The rules of one transactional id. The simulator's workload `transactions` has the rest.

use super::commands::{Add, Decide, Init};
use super::duty::expired;
use super::machine::IDS_MAX;
use super::row::{AMBIGUOUS, Moment, PARTICIPANTS_MAX, Phase, Row};
use crate::participant::{PartitionId, Producer};
use crate::protocol::ErrorCode;

const AT: Moment = Moment { index: 10, now_ms: 1, spare: None };
const WITH_SPARE: Moment = Moment { spare: Some(8), ..AT };

fn init(had: Option<Producer>) -> Init {
    Init { timeout_ms: 1, had }
}

fn add(producer: Producer, partitions: usize) -> Add {
    Add {
        producer,
        participants: (0..partitions as u32).map(|it| PartitionId::new(1, it)).collect(),
    }
}

fn decide(producer: Producer, commits: bool) -> Decide {
    Decide { producer, commits, number_max: None }
}

/// With a transaction of producer 7 in this epoch.
fn open(epoch: i32) -> (Row, Producer) {
    let (mut row, producer) = (Row::new(), Producer { id: 7, epoch });
    row.init(init(None), Moment { spare: Some(7), ..AT }).unwrap();
    row.producer = producer;
    row.add(add(producer, 1), AT).unwrap();
    (row, producer)
}

#[test]
fn a_commit_is_recognised_again_across_the_overflow_of_its_epoch() {
    let (mut row, old) = open(i32::from(i16::MAX) - 1);
    assert_eq!(row.decide(decide(old, true), AT), Err(ErrorCode::UNKNOWN_PRODUCER_ID));
    assert_eq!(row.phase(), Phase::Open);
    for at in [WITH_SPARE, AT] {
        assert_eq!(
            (row.decide(decide(old, true), at), row.producer),
            (Ok(()), Producer::new(8, 0))
        );
    }
    assert_eq!(
        row.end.map(|it| (it.producer, it.commits)),
        Some((Producer::new(7, i16::MAX), true))
    );
    assert_eq!(row.decide(decide(old, false), AT), Err(ErrorCode::INVALID_TXN_STATE));
}

#[test]
fn a_producer_goes_on_after_its_timeout_but_commits_nothing() {
    for epoch in [0, i32::from(i16::MAX) - 1] {
        let (mut row, old) = open(epoch);
        row.time_out(row.number, AT);
        row.complete(row.number);
        assert_eq!(row.add(add(old, 1), AT), Err(ErrorCode::PRODUCER_FENCED));
        assert_eq!(row.decide(decide(old, true), AT), Err(ErrorCode::PRODUCER_FENCED));
        row.decide(decide(old, false), WITH_SPARE).unwrap();
        assert!(row.producer != old && row.producer.epoch < i16::MAX.into());
    }
}

#[test]
fn a_new_producer_fences_the_old_one_for_good() {
    let (mut row, old) = open(0);
    assert_eq!(row.init(init(None), AT), Err(ErrorCode::CONCURRENT_TRANSACTIONS));
    row.complete(row.number);
    for _ in 0..2 {
        assert_eq!(row.init(init(Some(old)), AT), Err(ErrorCode::PRODUCER_FENCED));
        assert_eq!(row.decide(decide(old, false), AT), Err(ErrorCode::PRODUCER_FENCED));
        row.init(init(None), AT).unwrap();
    }
}

#[test]
fn an_older_client_ends_no_transaction_that_began_after_its_request() {
    let (mut row, producer) = open(0);
    let up_to = |number| Decide { producer, commits: true, number_max: Some(number) };
    assert_eq!(row.decide(up_to(row.number - 1), AT), Err(AMBIGUOUS));
    assert_eq!((row.decide(up_to(row.number), AT), row.producer), (Ok(()), producer));
}

#[test]
fn a_transaction_has_a_bounded_number_of_participants() {
    let (mut row, producer) = open(0);
    assert_eq!(row.add(add(producer, PARTICIPANTS_MAX + 1), AT), Err(ErrorCode::POLICY_VIOLATION));
    assert_eq!(row.add(add(producer, PARTICIPANTS_MAX), AT), Ok(()));
}

#[test]
fn a_restore_fences_the_producer_and_its_successor_gets_another_id() {
    let (mut row, old) = open(0);
    row.is_outdated = true;
    assert_eq!(row.decide(decide(old, true), AT), Err(ErrorCode::PRODUCER_FENCED));
    assert_eq!(row.init(init(None), AT), Err(ErrorCode::CONCURRENT_TRANSACTIONS));
    row.complete(row.number);
    assert_eq!((row.init(init(None), WITH_SPARE), row.producer), (Ok(()), Producer::new(8, 0)));
}

#[test]
fn idle_ids_last_a_week_unless_their_coordinator_fills() {
    const HOUR_MS: u64 = 3_600_000;
    const NOW_MS: u64 = 1_000 * HOUR_MS;
    let forgotten = |fresh: usize| {
        let hours = [2, 169, 167].into_iter().chain(std::iter::repeat_n(1, fresh));
        let idle = hours.map(|hours| (NOW_MS - hours * HOUR_MS, hours)).collect();
        Vec::from_iter(expired(idle, NOW_MS).into_iter().map(|(_, hours)| hours))
    };
    assert_eq!(forgotten(0), [169]);
    assert_eq!(forgotten(IDS_MAX / 2 - 1), [169, 167]);
    assert_eq!(forgotten(IDS_MAX), [169, 167, 2]);
}
