//! Goal: a snapshot that is received changes nothing before it is installed, and is the group's state from then on,
//! whatever happens in between. Method: a model of both sides, on memory and on LMDB.

use std::collections::BTreeMap;

use polyraft_core::cluster::cluster_version::WITH_DIGESTS;
use polyraft_core::entry::{Configuration, Member};
use polyraft_core::ids::{NodeId, ReplicaId};
use polyraft_core::ports::KeyRange;
use polyraft_core::ports::{GroupState, StateStore};
use proptest::prelude::*;

use super::*;
use crate::state::state_store::STATE_TABLES;
use crate::table::lmdb::{LmdbOptions, LmdbTable};
use crate::table::memory::MemoryTable;

const GROUP: GroupId = GroupId::new(7);
/// Its rows lie beside the other's.
const NEIGHBOUR: GroupId = GroupId::new(8);

type Rows = BTreeMap<Bytes, Bytes>;

#[derive(Debug, Clone)]
enum Step {
    /// Rows within a range, or of changed keys.
    Receive(Option<(u8, Option<u8>)>, Vec<(u8, Option<u8>)>),
    /// The group applies an entry of its log meanwhile.
    Apply(u8, Option<u8>),
    Install,
    Clear,
    Restart,
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let key = || 1_u8..20;
    let value = || prop::option::weighted(0.8, any::<u8>());
    let rows = || prop::collection::vec((key(), value()), 0..8);
    let range = || (0_u8..20, prop::option::of(key()));
    let step = prop_oneof![
        4 => (prop::option::of(range()), rows()).prop_map(|(range, rows)| Step::Receive(range, rows)),
        4 => (key(), value()).prop_map(|(key, value)| Step::Apply(key, value)),
        2 => Just(Step::Install),
        1 => Just(Step::Clear),
        1 => Just(Step::Restart),
    ];
    prop::collection::vec(step, 1..40)
}

/// A key of one byte; none for 0, which is before all keys.
fn key(byte: u8) -> Bytes {
    if byte == 0 { Bytes::new() } else { vec![byte].into() }
}

fn value(byte: u8) -> Bytes {
    vec![byte; 3].into()
}

/// A chunk as a sender makes it: rows of a range are within it, ascending and there.
fn chunk(range: Option<(u8, Option<u8>)>, rows: &[(u8, Option<u8>)]) -> Chunk {
    let rows: BTreeMap<u8, Option<u8>> = rows.iter().copied().collect();
    let is_within = |key: u8| {
        range.is_none_or(|(after, upto)| key > after && upto.is_none_or(|upto| key <= upto))
    };
    let rows = rows
        .into_iter()
        .filter(|(key, value)| is_within(*key) && (range.is_none() || value.is_some()));
    let rows = rows.map(|(k, v)| (key(k), v.map(value))).collect();
    let range = range.map(|(after, upto)| KeyRange { after: key(after), upto: upto.map(key) });
    Chunk { range, rows, cut: None }
}

fn receive(beside: &mut Rows, chunk: &Chunk) {
    if let Some(range) = &chunk.range {
        let is_within =
            |key: &Bytes| *key > range.after && range.upto.as_ref().is_none_or(|upto| key <= upto);
        beside.retain(|key, _| !is_within(key));
    }
    for (key, value) in &chunk.rows {
        match value {
            Some(value) => beside.insert(key.clone(), value.clone()),
            None => beside.remove(key),
        };
    }
}

fn cut(applied: u64) -> Cut {
    let member = Member { replica: ReplicaId::new(101), node: NodeId::new(1) };
    let configuration = Configuration::initial(vec![member]);
    Cut { applied: LogIndex::new(applied), term: Term::new(2), configuration }
}

fn rows_of(state: &dyn GroupState) -> Rows {
    let mut rows = Rows::new();
    let visit = &mut |key: &[u8], value: &Bytes| {
        rows.insert(Bytes::copy_from_slice(key), value.clone());
        true
    };
    state.scan(Bound::Unbounded, Bound::Unbounded, false, visit).unwrap();
    rows
}

fn apply<T: TableStore>(
    store: &TableStateStore<T>,
    state: &mut dyn GroupState,
    at: u64,
    (k, v): (u8, Option<u8>),
) {
    state.begin();
    match v {
        Some(v) => state.put(&key(k), value(v)).unwrap(),
        None => state.delete(&key(k)).unwrap(),
    }
    state.set_applied(LogIndex::new(at), Term::new(1));
    let frozen = state.freeze().unwrap();
    store.flush(&[frozen]).unwrap();
    state.flushed();
}

/// What a sender reads is what is durable.
fn check_reads<T: TableStore>(store: &TableStateStore<T>, rows: &Rows, applied: u64) {
    let snapshots = store.copies();
    assert_eq!(snapshots.applied(GROUP).unwrap().0, LogIndex::new(applied));
    let (mut read, mut after, mut is_end) = (Rows::new(), Bytes::new(), false);
    while !is_end {
        let (piece, was_last) = snapshots.rows_after(GROUP, &after, 10).unwrap();
        assert!(was_last || !piece.is_empty(), "it goes on for ever");
        after = piece.last().map_or(after, |(key, _)| key.clone());
        read.extend(piece);
        is_end = was_last;
    }
    assert_eq!(read, *rows);
    for k in 1..20 {
        assert_eq!(snapshots.value_of(GROUP, &key(k)).unwrap().as_ref(), rows.get(&key(k)));
    }
}

/// `before` is called with the number of each step.
fn run_steps<T: TableStore>(table: &T, steps: &[Step], before: impl Fn(usize)) {
    let mut store = TableStateStore::new(table.clone());
    apply(&store, &mut *store.open(NEIGHBOUR).unwrap(), 1, (1, Some(1)));
    let mut state = store.open(GROUP).unwrap();
    let (mut rows, mut beside, mut applied) = (Rows::new(), Rows::new(), 0);
    for (number, step) in steps.iter().enumerate() {
        before(number);
        match step {
            Step::Receive(range, changed) => {
                let chunk = chunk(*range, changed);
                store.copies().receive(GROUP, &chunk).unwrap();
                receive(&mut beside, &chunk);
            }
            Step::Apply(k, v) => {
                applied += 1;
                apply(&store, &mut *state, applied, (*k, *v));
                match v {
                    Some(v) => rows.insert(key(*k), value(*v)),
                    None => rows.remove(&key(*k)),
                };
            }
            Step::Install => {
                applied += 10;
                store.copies().install(GROUP, &cut(applied)).unwrap();
                std::mem::swap(&mut rows, &mut beside);
                state = store.open(GROUP).unwrap();
                assert_eq!(state.cut(), Some(cut(applied)), "the log has yet to begin there");
            }
            Step::Clear => {
                while store.copies().clear(GROUP).unwrap() {}
                beside.clear();
                assert!(!store.copies().leftovers().contains(&GROUP));
            }
            Step::Restart => {
                store = TableStateStore::new(table.clone());
                state = store.open(GROUP).unwrap();
            }
        }
        assert_eq!((rows_of(&*state), state.applied().0.get()), (rows.clone(), applied));
        assert!(beside.is_empty() || store.copies().leftovers().contains(&GROUP), "never cleared");
        check_reads(&store, &rows, applied);
    }
    store.reset(GROUP).unwrap();
    assert_eq!(rows_of(&*store.open(GROUP).unwrap()), Rows::new());
    assert_eq!(rows_of(&*store.open(NEIGHBOUR).unwrap()), Rows::from([(key(1), value(1))]));
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 400, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn snapshots_replace_the_state_at_once_and_only_when_installed(steps in steps(), raised in 0..20_usize) {
        let table = MemoryTable::new(STATE_TABLES.len());
        run_steps(&table, &steps, |step| table.set_cluster_version(if step < raised { 0 } else { WITH_DIGESTS }));
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 16, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn snapshots_replace_the_state_at_once_and_only_when_installed_on_lmdb(steps in steps()) {
        let dir = tempfile::tempdir().unwrap();
        let table = LmdbTable::open(dir.path(), &STATE_TABLES, &LmdbOptions::tiny(), None).unwrap();
        run_steps(&table, &steps, |_| table.set_cluster_version(WITH_DIGESTS));
    }
}
