//! `Events`: what happened in a keyspace after a revision, for those who watch it.
//!
//! ```text
//! the index of events, or the versions of a few keys ─→ keys that were written ─→ their events, while they fit
//! ```
//!
//! Answers are whole transactions: the caller continues after their last revision. Only a transaction that is larger than an
//! answer comes in slices.

use std::ops::Bound;
use std::time::Duration;

use bytes::Bytes;
use polyraft::ApplyError;

use super::budget::PAIR_BYTES;
use super::reader::{Reader, pair_of};
use super::refused::Refused;
use super::rows::{self, KeyRange, Revision};
use crate::messages::keyspace::{Events, History, Slice};
use crate::messages::mvccpb::event::EventType;
use crate::messages::mvccpb::{Event, KeyValue};

/// Bytes of events after which an answer ends.
const BYTES_MAX: u64 = 512 << 10;
/// Events looked at, wanted or not, after which it does.
const LOOKED_AT_MAX: usize = 8_192;
/// Events of the index between two checks of the clock: about a page.
const CLOCK_EVENTS: usize = 64;
/// Versions of the wanted keys that are looked at instead.
const VERSIONS_MAX: usize = 16_384;
/// Time after which they count as too many, because they come from the disk.
const VERSIONS_TIME_MAX: Duration = Duration::from_millis(20);

/// Keys that were written, oldest first.
struct Written {
    keys: Vec<(Revision, Bytes)>,
    /// The first write that was not looked at.
    next: Option<Revision>,
}

/// Answers `request` from what `reader` sees. Without a slice, an answer ends only with a transaction.
pub(super) fn history(
    reader: &Reader<'_>,
    request: &Events,
    slice: Option<&Slice>,
) -> Result<(History, Option<Slice>), Refused> {
    let range = match request.key.is_empty() {
        true => KeyRange::all(),
        false => KeyRange::new(&request.key, &request.range_end),
    };
    let first = match slice.filter(|slice| !slice.from.is_empty()) {
        Some(slice) => rows::event_revision(&slice.from),
        None => Revision { main: request.after.max(0).saturating_add(1), sub: 0 },
    };
    let may_end = |next: Revision| slice.is_some() || next.sub == 0;
    let of_keys = request.by_keys.then(|| versions(reader, range, first)).transpose()?.flatten();
    let by_keys = of_keys.is_some();
    let Written { keys, mut next } =
        of_keys.map_or_else(|| written(reader, range, first, may_end), Ok)?;
    let bytes_max =
        if request.bytes_max == 0 { BYTES_MAX } else { request.bytes_max.min(BYTES_MAX) };
    let mut events = Vec::new();
    for (revision, key) in keys {
        reader.budget.visit_row();
        let is_late = reader.budget.is_late() || revision > first && reader.budget.is_overdue();
        if (reader.budget.held() > bytes_max || is_late) && may_end(revision) {
            next = Some(revision);
            break;
        }
        let event = event(reader, revision, &key, request.prev_kv)?;
        let pairs = event.iter().flat_map(|event| event.kv.iter().chain(&event.prev_kv));
        reader.budget.hold(
            PAIR_BYTES + pairs.map(|kv| PAIR_BYTES + kv.key.len() + kv.value.len()).sum::<usize>(),
        );
        events.extend(event);
    }
    let upto = next.map_or(reader.revision, |next| next.main - 1);
    let rest = next.filter(|next| next.main == first.main);
    if rest.is_none() {
        events.retain(|event| event.kv.as_ref().is_some_and(|kv| kv.mod_revision <= upto));
    }
    let (revision, compacted) = (reader.revision, reader.compacted.max(0));
    let rest = rest.map(|next| Slice { from: rows::event_row(next).into(), ..Slice::default() });
    Ok((History { events, upto, revision, compacted, by_keys, auth_revision: 0 }, rest))
}

/// Finds the writes from `first` on in the index of all events.
fn written(
    reader: &Reader<'_>,
    range: KeyRange<'_>,
    first: Revision,
    may_end: impl Fn(Revision) -> bool,
) -> Result<Written, Refused> {
    let (mut written, mut visited) = (Written { keys: Vec::new(), next: None }, 0_usize);
    let (from, (_, to)) = (rows::event_row(first), rows::event_bounds());
    reader.state.scan(Bound::Included(&from), to, false, &mut |row, key| {
        let revision = rows::event_revision(row);
        visited += 1;
        reader.budget.step();
        let is_enough = visited > LOOKED_AT_MAX
            || written.keys.len() >= LOOKED_AT_MAX / 8
            || visited.is_multiple_of(CLOCK_EVENTS) && reader.budget.is_overdue();
        if is_enough && may_end(revision) {
            written.next = Some(revision);
        } else if range.contains(key) {
            written.keys.push((revision, key.clone()));
        }
        written.next.is_none()
    })?;
    Ok(written)
}

/// Finds them among the versions of the range's keys; `None` if those are too many.
fn versions(
    reader: &Reader<'_>,
    range: KeyRange<'_>,
    first: Revision,
) -> Result<Option<Written>, Refused> {
    let (mut keys, mut visited) = (Vec::new(), 0_usize);
    let mut are_too_many = false;
    if let Some((from, to)) = range.rows() {
        reader.state.scan_keys(
            Bound::Included(&from),
            Bound::Excluded(&to),
            false,
            &mut |row, _| {
                let (prefix, revision) = rows::split_version_row(row);
                if revision >= first {
                    keys.push((revision, rows::key_of(prefix)));
                }
                visited += 1;
                reader.budget.step();
                are_too_many = visited > VERSIONS_MAX
                    || visited.is_multiple_of(CLOCK_EVENTS)
                        && reader.budget.has_taken(VERSIONS_TIME_MAX);
                // A key's versions come newest first.
                !are_too_many && (revision >= first || !matches!(range, KeyRange::One(_)))
            },
        )?;
    }
    // Each slice repeats this search, so it must leave time for the events.
    reader.budget.restart_clock();
    if are_too_many {
        return Ok(None);
    }
    keys.retain(|(_, key)| range.contains(key));
    keys.sort_unstable();
    let keys = keys.into_iter().map(|(revision, key)| (revision, key.into()));
    Ok(Some(Written { keys: keys.collect(), next: None }))
}

/// What was done to `key` at `revision`; `None` if a compaction has freed it.
fn event(
    reader: &Reader<'_>,
    revision: Revision,
    key: &Bytes,
    with_previous: bool,
) -> Result<Option<Event>, ApplyError> {
    let own = rows::version_row(key, revision);
    let Some(row) = reader.state.get(&own)? else { return Ok(None) };
    let (kind, kv) = match row.is_empty() {
        true => {
            let (key, mod_revision) = (key.clone(), revision.main);
            (EventType::Delete, KeyValue { key, mod_revision, ..KeyValue::default() })
        }
        false => (EventType::Put, pair_of(key.clone(), revision.main, &row)?),
    };
    // What the compacted revision has replaced is compacted, whether it is freed yet or not.
    let has_previous = with_previous && revision.main > reader.compacted;
    let prev_kv = if has_previous { previous(reader, key, &own)? } else { None };
    Ok(Some(Event { r#type: kind.into(), kv: Some(kv), prev_kv }))
}

/// The pair as it was before the version in row `own`.
fn previous(reader: &Reader<'_>, key: &Bytes, own: &[u8]) -> Result<Option<KeyValue>, ApplyError> {
    let end = rows::after_key(&rows::key_prefix(key));
    let mut before = None;
    reader.state.scan(Bound::Excluded(own), Bound::Excluded(&end), false, &mut |row, value| {
        before = Some((rows::split_version_row(row).1.main, value.clone()));
        false
    })?;
    let before = before.filter(|(_, row)| !row.is_empty());
    before.map(|(revision, row)| pair_of(key.clone(), revision, &row)).transpose()
}

#[cfg(test)]
mod tests {
    use super::super::budget::Budget;
    use super::super::testing::Store;
    use super::*;
    use crate::messages::keyspace::answer::Kind as AnswerKind;
    use crate::messages::keyspace::query::Kind as QueryKind;

    fn ask(store: &Store, request: Events) -> History {
        match store.query(QueryKind::Events(request)) {
            Ok(AnswerKind::History(history)) => history,
            other => panic!("{other:?}"),
        }
    }

    /// `+key=value@revision`, `-key@revision`, each with `(previous value)` if it was asked for.
    fn shown(history: &History) -> String {
        let one = |event: &Event| {
            let kv = event.kv.as_ref().expect("always there");
            let sign = if event.r#type() == EventType::Put { '+' } else { '-' };
            let before = event.prev_kv.as_ref().map(|kv| format!("({})", kv.value.escape_ascii()));
            let (key, value) = (kv.key.escape_ascii(), kv.value.escape_ascii());
            format!("{sign}{key}={value}@{}{}", kv.mod_revision, before.unwrap_or_default())
        };
        history.events.iter().map(one).collect::<Vec<_>>().join(" ")
    }

    fn after(after: i64) -> Events {
        Events { after, ..Events::default() }
    }

    #[test]
    fn events_come_in_order_with_what_was_there_before() {
        let mut store = Store::default();
        store.put(b"a", b"1");
        store.put(b"b", b"1");
        store.put(b"a", b"2");
        store.delete(b"a", b"c");
        store.put(b"a", b"3");
        let all = ask(&store, after(0));
        assert_eq!(shown(&all), "+a=1@2 +b=1@3 +a=2@4 -a=@5 -b=@5 +a=3@6");
        assert_eq!((all.upto, all.revision, all.compacted), (6, 6, 0));
        let with_previous = Events { prev_kv: true, key: "a".into(), ..after(2) };
        assert_eq!(shown(&ask(&store, with_previous)), "+a=2@4(1) -a=@5(2) +a=3@6");
        assert_eq!(shown(&ask(&store, after(6))), "");
    }

    #[test]
    fn an_answer_ends_with_a_transaction_and_the_next_goes_on() {
        let mut store = Store::default();
        for n in 0..5_000 {
            store.put(format!("{n}").as_bytes(), b"x");
        }
        let (mut upto, mut events, mut answers) = (1, 0, 0);
        while upto < 5_001 {
            let history = ask(&store, after(upto));
            (upto, events, answers) = (history.upto, events + history.events.len(), answers + 1);
            assert_eq!(events as i64, upto - 1);
        }
        assert_eq!(answers, 5);
        let large = vec![b'x'; BYTES_MAX as usize / 2];
        for _ in 0..4 {
            store.put(b"large", &large);
        }
        let large = ask(&store, after(5_001));
        assert_eq!((large.events.len(), large.upto), (2, 5_003));
        assert_eq!(ask(&store, Events { bytes_max: 1, ..after(5_001) }).upto, 5_002);
    }

    #[test]
    fn an_overdue_slice_ends_early_but_gets_ahead() {
        let mut store = Store::default();
        for _ in 0..100 {
            store.put(b"a", b"1");
        }
        let slice = |key: &'static str, budget: &Budget| {
            let reader =
                Reader { state: &store.state, revision: 101, compacted: 0, budget, answers: true };
            let request = Events { key: key.into(), ..after(1) };
            let Ok((found, None)) = history(&reader, &request, Some(&Slice::default())) else {
                panic!("it ends with a transaction");
            };
            (found.events.len(), found.upto)
        };
        assert_eq!(slice("a", &Budget::of_slice()), (100, 101));
        assert_eq!(slice("a", &Budget::of_overdue_slice()), (1, 2));
        // The search in the index ends too, although it has found nothing.
        assert_eq!(slice("b", &Budget::of_overdue_slice()), (0, CLOCK_EVENTS as i64));
        let is_by_keys = |budget: &Budget| {
            let reader =
                Reader { state: &store.state, revision: 101, compacted: 0, budget, answers: true };
            let request = Events { key: "a".into(), by_keys: true, ..after(1) };
            history(&reader, &request, Some(&Slice::default())).is_ok_and(|(it, _)| it.by_keys)
        };
        assert!(is_by_keys(&Budget::of_slice()) && !is_by_keys(&Budget::of_overdue_slice()));
    }

    /// Goal: a client that watches from the compacted revision on misses nothing, as in etcd.
    #[test]
    fn events_of_the_compacted_revision_stay() {
        let mut store = Store::default();
        for value in ["1", "2", "3", "4"] {
            store.put(b"a", value.as_bytes());
        }
        store.compact(4).unwrap();
        let left = ask(&store, after(3));
        assert_eq!((shown(&left).as_str(), left.compacted), ("+a=3@4 +a=4@5", 4));
        store.compact(5).unwrap();
        assert_eq!(shown(&ask(&store, after(4))), "+a=4@5");
    }
}
