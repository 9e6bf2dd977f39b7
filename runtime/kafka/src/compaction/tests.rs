//! The plan and the filter, without a cluster.

mod stops;

use std::ops::ControlFlow;

use super::filter::Filter;
use super::plan::Plan;
use crate::partition::{Aborts, Closed, Segment, Summary, batches};
use crate::records::testing::{Codec, keyed_batch};
use crate::records::{each_key, first_at_or_after};
use crate::topic_settings::TopicSettings;

/// Four segments of ten offsets and 100 bytes, written at 0, 1, 2 and 3 s. The first `clean` are compacted, with tombstones, since 3 s.
fn plan(clean: i64, setting: (&str, &str), now_ms: u64) -> Plan {
    let segment = |at: i64| {
        let (base, end, time_ms) = (10 * at, 10 * at + 10, 1_000 * at as u64);
        Segment {
            base,
            end,
            bytes: 100,
            created_ms: time_ms,
            appended_ms: time_ms,
            ..Segment::default()
        }
    };
    let mut closed = Closed { segments: (0..4).map(segment).collect(), ..Closed::default() };
    closed.cleaned.until = 10 * clean;
    closed.cleaned.marks.push(Default::default());
    (closed.cleaned.marks[0].limit, closed.cleaned.marks[0].time_ms) = (10 * clean, 3_000);
    let stored =
        [("cleanup.policy", "compact"), setting].map(|(name, value)| (name.into(), value.into()));
    let summary =
        Summary { end: 50, active: Some(segment(4)), can_roll: true, ..Summary::default() };
    Plan::of((&summary, &closed), &TopicSettings::from_stored(&stored.into()), now_ms)
}

#[test]
fn a_pass_is_due_by_the_ratio_the_longest_lag_or_ripe_tombstones() {
    let ratio = ("min.cleanable.dirty.ratio", "0.5");
    assert_eq!([2, 3, 4].map(|clean| plan(clean, ratio, 9_000).is_due), [true, false, false]);
    let lag = |now_ms| plan(3, ("max.compaction.lag.ms", "2000"), now_ms);
    let by_lag = [5_000, 5_001, 6_001].map(lag).map(|it| (it.is_due, it.closes.is_some()));
    assert_eq!(by_lag, [(false, false), (true, false), (true, true)]);
    let tombstones = |now_ms| plan(4, ("delete.retention.ms", "2000"), now_ms);
    assert_eq!(
        [4_999, 5_000].map(tombstones).map(|it| (it.is_due, it.ripe_until)),
        [(false, 0), (true, 40)]
    );
    let held = |now_ms| plan(4, (crate::RETENTION_HOLD_SETTING, "90000000"), now_ms).ripe_until;
    assert_eq!([89_999_999, 90_000_000].map(held), [0, 40]);
}

#[test]
fn the_shortest_lag_limits_a_pass_and_a_doubtful_clock_ripens_nothing() {
    let limit = |now_ms| plan(0, ("min.compaction.lag.ms", "2000"), now_ms).limit;
    assert_eq!([0, 1_999, 2_000, 3_500, 9_000].map(limit), [0, 0, 10, 20, 40]);
    let without_clock = plan(1, ("delete.retention.ms", "0"), 0);
    assert_eq!((without_clock.limit, without_clock.ripe_until), (40, 0));
}

#[test]
fn the_longest_lag_closes_no_segment_behind_an_open_transaction() {
    let stored = [("cleanup.policy", "compact"), ("max.compaction.lag.ms", "1000")];
    let settings = TopicSettings::from_stored(&stored.map(|(a, b)| (a.into(), b.into())).into());
    let closes = |open_from| {
        let active = Some(Segment { base: 40, end: 50, ..Segment::default() });
        let summary = Summary { active, open_from, can_roll: true, ..Summary::default() };
        Plan::of((&summary, &Closed::default()), &settings, 9_000).closes.is_some()
    };
    assert_eq!([None, Some(39), Some(40)].map(closes), [true, false, true]);
}

#[test]
fn ages_are_those_within_a_log_whose_time_is_far_ahead() {
    let segment = |at: i64| {
        let appended_ms = 1_000_000 + 1_000 * at as u64;
        Segment { base: at, end: at + 1, bytes: 1, appended_ms, ..Segment::default() }
    };
    let closed = Closed { segments: (0..4).map(segment).collect(), ..Closed::default() };
    let summary = Summary { newest: Some(segment(4)), ..Summary::default() };
    let stored = [("cleanup.policy", "compact"), ("min.compaction.lag.ms", "3000")];
    let settings = TopicSettings::from_stored(&stored.map(|(a, b)| (a.into(), b.into())).into());
    let limit = |now_ms| Plan::of((&summary, &closed), &settings, now_ms).limit;
    assert_eq!([0, 5_000, 996_000].map(limit), [0, 2, 0]);
}

fn offsets(data: &[u8]) -> Vec<i64> {
    let mut offsets = Vec::new();
    for (at, header) in batches(data) {
        let note = |record: crate::records::Keyed<'_>| {
            offsets.push(record.offset);
            ControlFlow::<()>::Continue(())
        };
        each_key(&header, &data[at..at + header.bytes], note).unwrap();
    }
    offsets
}

#[test]
fn survivors_keep_their_offsets_timestamps_and_codec() {
    let (a, b, large) = (Some(&b"a"[..]), Some(&b"b"[..]), vec![7; 200_000]);
    let value = Some(&large[..]);
    let records = [(9, a, value), (5, None, value), (6, b, value), (7, a, None), (8, None, None)];
    for codec in [Codec::None, Codec::Gzip, Codec::Snappy, Codec::Lz4, Codec::Zstd] {
        let batch = keyed_batch(codec, &records);
        let survivors = |limit, ripe_until, memory_bytes| {
            let mut filter =
                Filter::new(&Plan { limit, ripe_until, ..Plan::default() }, memory_bytes);
            filter.map(&batch, &Aborts::none()).unwrap();
            (filter.survivors(&batch, &Aborts::none()).unwrap(), filter.checkpoint)
        };
        let (left, checkpoint) = survivors(6, 0, 1 << 20);
        let (_, header) = batches(&left).next().unwrap();
        assert_eq!((offsets(&left), checkpoint.has_tombstones), (vec![2, 3], true), "{codec:?}");
        assert_eq!(
            (header.attributes, header.last_offset(), header.max_timestamp),
            (codec as i16, 3, 7)
        );
        assert_eq!(first_at_or_after(&left, 7, 0), Some((3, 7)));
        assert_eq!(offsets(&survivors(6, 5, 1 << 20).0), [2], "a ripe tombstone");
        let (left, checkpoint) = survivors(5, 0, 0);
        assert_eq!(
            (offsets(&left), checkpoint.limit),
            (vec![0, 1, 2, 3, 4], 2),
            "a map of one key"
        );
    }
}

#[test]
fn the_last_record_of_a_pass_stays_until_another_follows() {
    let batch = keyed_batch(Codec::Zstd, &[(1, Some(b"a"), None), (1, Some(b"b"), None)]);
    let filter = |dirty_from, limit| {
        Filter::new(&Plan { dirty_from, limit, ripe_until: 2, ..Plan::default() }, 1 << 20)
    };
    let left = filter(2, 2).survivors(&batch, &Aborts::none()).unwrap();
    assert_eq!(offsets(&left), [1]);
    assert!(!filter(2, 2).changes(&left, &Aborts::none()).unwrap());
    let mut later = filter(2, 3);
    later.map(&left, &Aborts::none()).unwrap();
    assert!(later.checkpoint.has_tombstones, "it must become ripe again");
    assert!(later.survivors(&left, &Aborts::none()).unwrap().is_empty());
}
