//! The state machine by itself, on a state in memory.

mod restores;
mod transactions;

use polyraft::testing::MemoryState;
use polyraft::{ApplyContext, GroupId, LogIndex, State, StateMachine, Term, TopicId};
use proptest::prelude::*;

use super::*;
use crate::protocol::ErrorCode;
use crate::records::testing::{Producer, batch};

const DAY_MS: u64 = 86_400_000;
const NEVER: Roll = Roll { bytes: u64::MAX, ms: u64::MAX };
const RELEASED: AppendMode = AppendMode {
    may_be_first: false,
    indexes_blocks: false,
    skips_lost: false,
    keeps_checksum: false,
};
const OUT_OF_ORDER: Result<i64, ErrorCode> = Err(ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER);

struct Log {
    machine: PartitionMachine,
    state: MemoryState,
    term: u64,
    time_ms: u64,
}

fn machine() -> PartitionMachine {
    PartitionMachine::new(Tails::default().open(GroupId::new(1), TopicId::new(1), 0))
}

impl Log {
    fn new() -> Self {
        Self { machine: machine(), state: MemoryState::default(), term: 1, time_ms: 1_000 }
    }

    /// As after a restart or a snapshot.
    fn reopen(&mut self) {
        self.machine = machine();
        self.machine.open(&self.state).unwrap();
    }

    fn restore(&mut self, lost_until: u64) {
        let (group, index, term) =
            (GroupId::new(1), LogIndex::new(lost_until + 1), Term::new(self.term));
        let at = ApplyContext { group, index, term, sub_index: 0, time_ms: self.time_ms };
        self.machine.after_restore(&mut self.state, &at).unwrap();
    }

    fn apply(&mut self, command: &[u8]) -> Result<Outcome, ErrorCode> {
        let (group, index, term) = (GroupId::new(1), LogIndex::new(1), Term::new(self.term));
        let at = ApplyContext { group, index, term, sub_index: 0, time_ms: self.time_ms };
        let response = self.machine.apply(&mut self.state, &at, command).unwrap();
        let outcome = Outcome::decode(&response.body()[..]).unwrap();
        response.is_accepted().then_some(outcome).ok_or(ErrorCode(outcome.error as i16))
    }

    fn produce(&mut self, producer: Producer, records: usize) -> Result<i64, ErrorCode> {
        let batch = batch(Some(producer), &vec![(1, &b"x"[..]); records]);
        self.apply(&NEVER.append(&batch, RELEASED)).map(|outcome| outcome.base_offset)
    }

    fn ask(&self, query: Query) -> Answer {
        Answer::decode(self.machine.query(&self.state, &query.encode_to_vec()).unwrap()).unwrap()
    }

    /// The batches that begin within an index interval of the place.
    fn near(&self, place: Place) -> Vec<BatchHeader> {
        let data = self
            .state
            .read_file(place.segment.file(), place.position, usize::MAX)
            .unwrap()
            .unwrap();
        batches(&data)
            .take_while(|(at, _)| *at < INDEX_INTERVAL_BYTES as usize)
            .map(|(_, it)| it)
            .collect()
    }

    fn files(&self) -> Vec<u64> {
        self.state.file_lengths().unwrap().into_keys().collect()
    }
}

#[test]
fn a_repeated_batch_gets_its_first_offset_also_after_a_restart_and_retention() {
    let mut log = Log::new();
    for sequence in 0..6 {
        assert_eq!(log.produce((7, 0, 2 * sequence), 2), Ok(2 * i64::from(sequence)));
    }
    log.apply(&Trim { offset: -1, ..Trim::default() }.command()).unwrap();
    log.reopen();
    assert_eq!(log.produce((7, 0, 2), 2), Ok(2));
    assert_eq!(log.produce((7, 0, 0), 2), OUT_OF_ORDER, "only five are kept");
    assert_eq!(log.produce((7, 0, 10), 3), OUT_OF_ORDER, "another length is another batch");
    assert_eq!(log.produce((7, 0, 13), 1), OUT_OF_ORDER);
    assert_eq!(log.produce((7, 0, 12), 1), Ok(12));
}

#[test]
fn a_producer_and_each_of_its_epochs_begin_at_sequence_0() {
    let mut log = Log::new();
    assert_eq!(log.produce((7, 0, 1), 1), Err(ErrorCode::UNKNOWN_PRODUCER_ID));
    assert_eq!(log.produce((7, 0, 0), 1), Ok(0));
    assert_eq!(log.produce((7, 1, 1), 1), OUT_OF_ORDER);
    assert_eq!(log.produce((7, 1, 0), 1), Ok(1), "not a duplicate of the earlier epoch's");
    assert_eq!(log.produce((7, 0, 1), 1), Err(ErrorCode::INVALID_PRODUCER_EPOCH));
}

#[test]
fn expired_producers_lose_their_rows_and_may_resume() {
    let mut log = Log::new();
    (0..100).for_each(|id| assert_eq!(log.produce((id, 0, 0), 1), Ok(id)));
    log.time_ms += DAY_MS + 1;
    (200..250).for_each(|id| assert!(log.produce((id, 0, 0), 1).is_ok()));
    assert_eq!(log.state.rows().keys().filter(|key| key[0] == b'p').count(), 50);
    let resumed = batch(Some((99, 0, i32::MAX - 1)), &[(1, &b"x"[..]); 3]);
    assert_eq!(
        log.apply(&NEVER.append(&resumed, AppendMode { may_be_first: true, ..RELEASED }))
            .unwrap()
            .base_offset,
        150
    );
    assert_eq!(log.produce((99, 0, 1), 1), Ok(153), "sequences wrap to 0");
}

#[test]
fn retention_removes_whole_segments_with_their_rows() {
    let mut log = Log::new();
    let of_time = |timestamp| batch(None, &[(timestamp, &[0; 1_000][..])]);
    let bytes = of_time(0).len() as u64;
    for timestamp in 1..=10 {
        log.term += 1;
        log.apply(&Roll { bytes: 2 * bytes, ..NEVER }.append(&of_time(timestamp), RELEASED))
            .unwrap();
    }
    let mut trim = |trim: Trim| log.apply(&trim.command()).map(|it| (it.start, log.files()));
    assert_eq!(trim(Trim { before_ms: 4, ..Trim::default() }), Ok((2, vec![2, 4, 6, 8])));
    assert_eq!(
        trim(Trim { bytes_kept: Some(5 * bytes), ..Trim::default() }),
        Ok((4, vec![4, 6, 8]))
    );
    assert_eq!(trim(Trim { offset: 7, ..Trim::default() }), Ok((7, vec![6, 8])));
    assert_eq!(trim(Trim { offset: 11, ..Trim::default() }), Err(ErrorCode::OFFSET_OUT_OF_RANGE));
    assert_eq!(trim(Trim { before_ms: 11, ..Trim::default() }), Ok((10, vec![])));
    let kinds: Vec<_> = log.state.rows().keys().map(|key| key[0]).collect();
    assert_eq!((kinds, log.machine.state_bytes()), (b"eh".to_vec(), Some(0)));
    assert_eq!(log.apply(&NEVER.append(&of_time(11), RELEASED)).unwrap().base_offset, 10);
}

#[test]
fn segments_roll_by_the_logs_time_and_at_an_eighth_of_retention() {
    let settings = crate::topic_settings::TopicSettings {
        retention_ms: Some(80_000),
        retention_bytes: Some(80 << 20),
        ..Default::default()
    };
    let (mut log, roll) = (Log::new(), Roll::of(&settings));
    assert_eq!(roll, Roll { bytes: 10 << 20, ms: 10_000 });
    for _ in 0..5 {
        log.apply(&roll.append(&batch(None, &[(1, b"x")]), RELEASED)).unwrap();
        log.time_ms += 6_000;
    }
    assert_eq!(log.files(), [0, 2, 4]);
}

/// The bytes of stored rows and commands are a released format.
#[test]
fn the_stored_form_does_not_change() {
    let (mut log, hex) =
        (Log::new(), |it: &[u8]| it.iter().map(|it| format!("{it:02x}")).collect::<String>());
    let batch = batch(Some((7, 1, 0)), &[(5, b"x")]);
    (0..2).for_each(|_| assert!(log.apply(&NEVER.append(&batch, RELEASED)).is_ok()));
    log.apply(
        &Roll { bytes: 1, ms: 2 }
            .append(&crate::records::testing::batch(None, &[(6, b"y")]), RELEASED),
    )
    .unwrap();
    let rows: Vec<_> =
        log.state.rows().iter().map(|(key, row)| format!("{} {}", hex(key), hex(row))).collect();
    let stored = [
        "650000000000000001 ",
        "68 10021801220e080110021845200c28e80730e807",
        "690000000000000000 1001",
        "690000000000000001 1001",
        "700000000000000007 080110e8071a02200a",
        "730000000000000000 10011845200a28e80730e807",
    ];
    assert_eq!(rows, stored);
    assert_eq!(
        hex(&Roll { bytes: 1, ms: 2 }.append(b"", RELEASED)),
        "0100000000000000010000000000000002"
    );
    let kinds =
        [(true, false), (false, true), (true, true)].map(|(may_be_first, indexes_blocks)| {
            NEVER.append(b"", AppendMode { may_be_first, indexes_blocks, ..RELEASED })[0]
        });
    assert_eq!(kinds, [3, 5, 7]);
    assert_eq!(NEVER.append(b"", AppendMode { keeps_checksum: true, ..RELEASED })[0], 33);
    assert_eq!(
        hex(&Trim { offset: -1, before_ms: 2, bytes_kept: Some(0), ..Trim::default() }.command()),
        "02080110021800"
    );
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    /// Goal: the index leads near to every offset and time. Method: random batches, against a list of their records.
    #[test]
    fn every_offset_and_time_is_found(
        shapes in prop::collection::vec((prop::collection::vec(0..500i64, 1..4), 0..30_000usize), 1..60),
        reopened_at in 0..60usize,
        upgraded_at in 0..60usize,
    ) {
        let (mut log, mut times) = (Log::new(), Vec::new());
        for (at, (timestamps, bytes)) in shapes.iter().enumerate() {
            let value = vec![7; *bytes];
            let records: Vec<_> = timestamps.iter().map(|time| (time + 10 * at as i64, &value[..])).collect();
            let mode = AppendMode { indexes_blocks: at >= upgraded_at, ..RELEASED };
            let outcome = log.apply(&Roll { bytes: 400_000, ..NEVER }.append(&batch(None, &records), mode)).unwrap();
            prop_assert_eq!(outcome.base_offset, times.len() as i64);
            times.extend(records.iter().map(|(time, _)| *time));
            if at == reopened_at {
                log.reopen();
            }
        }
        let has = |place, offset: i64| log.near(place).iter().any(|it| (it.base_offset..=it.last_offset()).contains(&offset));
        for (offset, time) in (0..).zip(&times) {
            let query = Query { offset: Some(offset), ..Query::default() };
            prop_assert!(has(log.ask(query).place.unwrap(), offset), "offset {}", offset);
            let first = times.iter().position(|it| it > time);
            let place = log.ask(Query { offset: Some(0), timestamp: Some(time + 1), ..query }).place;
            prop_assert_eq!(place.is_some(), first.is_some());
            prop_assert!(place.zip(first).is_none_or(|(place, first)| has(place, first as i64)), "time {}", time);
        }
    }
}

#[test]
fn a_hold_stops_retention_by_age_and_by_size() {
    let stored =
        [("retention.ms", "1"), ("retention.bytes", "1"), (crate::RETENTION_HOLD_SETTING, "100")];
    let settings = crate::topic_settings::TopicSettings::from_stored(
        &stored.map(|(key, value)| (key.into(), value.into())).into(),
    );
    assert_eq!(Trim::of(&settings, 99), Trim::default());
    let Trim { before_ms, bytes_kept, .. } = Trim::of(&settings, 100);
    assert_eq!((before_ms, bytes_kept), (99, Some(1)));
}

#[test]
fn records_with_old_timestamps_stay_for_five_minutes_unless_the_logs_time_is_wrong() {
    const NOW_MS: u64 = 1_000 * DAY_MS;
    let is_kept = |appended_ms| {
        let mut log = Log { time_ms: appended_ms, ..Log::new() };
        log.apply(&NEVER.append(&batch(None, &[(1, b"x")]), RELEASED)).unwrap();
        log.apply(&Trim::of(&Default::default(), NOW_MS).command()).unwrap().start == 0
    };
    let appended_ms = [NOW_MS - 300_000, NOW_MS - 299_999, NOW_MS + 4_000, NOW_MS + DAY_MS];
    assert_eq!(appended_ms.map(is_kept), [false, true, true, false]);
}

#[test]
fn a_clean_that_does_not_fit_its_segment_changes_nothing() {
    let (mut log, one) = (Log::new(), batch(None, &[(1, b"x")]));
    (0..3).for_each(|_| assert!(log.apply(&NEVER.append(&one, RELEASED)).is_ok()));
    let bytes = one.len() as u64;
    let first = Clean { to: 1, next_front: bytes, ..Clean::default() };
    assert!(log.apply(&first.command(&one)).is_err(), "the segment is active");
    log.apply(&Close { file: 0 }.command()).unwrap();
    let rows = log.state.rows().clone();
    for (clean, survivors) in [
        (Clean { file: 1, ..first }, &one[..]),
        (Clean { front: 1, ..first }, &one),
        (Clean { to: 3, ..first }, &one),
        (Clean { next_front: 4 * bytes, ..first }, &one),
        (first, &one[..one.len() - 1]),
        (first, &[&one[..], &one].concat()),
    ] {
        assert!(log.apply(&clean.command(survivors)).is_err(), "{clean:?}");
    }
    assert_eq!((log.state.rows(), log.files()), (&rows, vec![0]));
    log.apply(&first.command(&one)).unwrap();
    assert!(log.apply(&first.command(&one)).is_err(), "a repetition");
    log.reopen();
    log.apply(&NEVER.append(&one, RELEASED)).unwrap();
    assert_eq!((log.files(), log.machine.state_bytes()), (vec![0, 3, 4], Some(4 * bytes)));
}

#[test]
fn a_long_command_counts_only_whole_and_leaves_no_rows() {
    let parts = |value: u8| {
        let command = NEVER.append(&batch(None, &[(1, &[value; 100][..])]), RELEASED);
        long_commands::LongCommands::above(100).parts(&command)
    };
    let waiting =
        |log: &Log| rows::PARTS.first::<rows::PartRow>(&log.state, 0..9, 9).unwrap().len();
    let mut log = Log::new();
    parts(1)[..3].iter().for_each(|part| assert!(log.apply(part).is_ok()));
    for part in parts(2) {
        log.reopen();
        assert_eq!((log.ask(Query::default()).end, log.apply(&part).is_ok()), (0, true));
    }
    assert_eq!((log.ask(Query::default()).end, waiting(&log)), (1, 0));
    assert!(log.state.read_file(0, 0, usize::MAX).unwrap().unwrap().ends_with(&[2, 2, 0]));

    log.apply(&parts(3)[0]).unwrap();
    assert_eq!(log.apply(&parts(3)[3]), Err(ErrorCode::CORRUPT_MESSAGE), "two are missing");

    let short = NEVER.append(&batch(None, &[(1, &b"x"[..])]), RELEASED);
    for (term_of_part, term, left) in [(2, 2, 1), (2, 3, 0)] {
        log.term = term_of_part;
        log.apply(&parts(4)[0]).unwrap();
        log.term = term;
        log.apply(&short).unwrap();
        assert_eq!(waiting(&log), left, "only a later leader removes it");
    }
}
