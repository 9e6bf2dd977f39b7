//! `Dump`: all pairs at a revision, in pieces, for snapshots.

use prost::Message;

use super::budget::{PAIR_BYTES, SLICE_BYTES};
use super::range::charge;
use super::reader::{Reader, Values, pair_of};
use super::refused::Refused;
use super::rows::{self, KeyRange, Revision};
use crate::messages::keyspace::{Dump, Dumped, DumpedPair, Refusal, Slice};

/// Answers `request` from what `reader` sees. An asker without slices goes on behind the last pair.
pub(super) fn dump(
    reader: &Reader<'_>,
    request: &Dump,
    slice: &Slice,
) -> Result<(Dumped, Option<Slice>), Refused> {
    if !request.wanted.is_empty() {
        return Ok((load(reader, &request.wanted)?, None));
    }
    let at = reader.resolve(request.revision)?;
    let behind = [&request.after[..], &[0]].concat();
    let range = KeyRange::From(if slice.from.is_empty() { &behind } else { &slice.from });
    let (mut pairs, mut is_full) = (Vec::new(), false);
    let has_values = !request.measures;
    let rest = reader.visit(range, at, Values::read_if(has_values), &mut |live| {
        is_full = reader.budget.held() > SLICE_BYTES;
        if !is_full {
            reader.budget.hold(charge(&live, has_values));
            let kv = live.decode()?;
            let mut bytes = 0;
            if request.measures {
                reader.budget.look_up_later();
                // The stored version has the other fields, and encodes them alike.
                bytes = (kv.encoded_len() + live.bytes) as u32;
            }
            pairs.push(DumpedPair { kv: Some(kv), sub: live.sub, bytes });
        }
        Ok(!is_full)
    })?;
    for DumpedPair { kv, sub, bytes } in pairs.iter_mut().filter(|_| request.measures) {
        let Some(kv) = kv else { continue };
        let stored_bytes = *bytes as usize - kv.encoded_len();
        let revision = Revision { main: kv.mod_revision, sub: *sub };
        *kv = reader.load_head(kv.key.clone(), revision, stored_bytes)?;
    }
    let dumped = Dumped { pairs, more: is_full || rest.is_some(), auth: None };
    Ok((dumped, rest.map(|from| Slice { from: from.into(), ..Slice::default() })))
}

/// The first of the `wanted` versions: one at least. A compaction matters only if it has freed one of them.
fn load(reader: &Reader<'_>, wanted: &[DumpedPair]) -> Result<Dumped, Refused> {
    let mut pairs = Vec::new();
    for DumpedPair { kv, sub, .. } in wanted {
        let is_spent = reader.budget.held() > SLICE_BYTES || reader.budget.is_overdue();
        if is_spent && !pairs.is_empty() {
            break;
        }
        let (key, main) =
            kv.as_ref().map(|kv| (kv.key.clone(), kv.mod_revision)).unwrap_or_default();
        if main > reader.revision {
            return Err(Refusal::FutureRevision.into());
        }
        let row = reader.state.get(&rows::version_row(&key, Revision { main, sub: *sub }))?;
        let row = row.ok_or(Refusal::Compacted)?;
        reader.budget.step();
        reader.budget.hold(PAIR_BYTES + key.len() + row.len());
        pairs.push(DumpedPair { kv: Some(pair_of(key, main, &row)?), sub: *sub, bytes: 0 });
    }
    Ok(Dumped { more: pairs.len() < wanted.len(), pairs, auth: None })
}

#[cfg(test)]
mod tests {
    use super::super::testing::Store;
    use super::*;
    use crate::messages::keyspace::answer::Kind as AnswerKind;
    use crate::messages::keyspace::query::Kind as QueryKind;

    #[test]
    fn pieces_add_up_to_the_pairs_of_one_revision() {
        let mut store = Store::default();
        let large = vec![1; SLICE_BYTES as usize / 2];
        for key in [&b"a"[..], b"a\0", b"b", b"c", b"d"] {
            store.put(key, &large);
        }
        let revision = store.put(b"a", b"new");
        store.delete(b"b", b"");
        let (mut after, mut found, mut pieces) = (bytes::Bytes::new(), Vec::new(), 0);
        loop {
            let query = QueryKind::Dump(Dump { revision, after, ..Dump::default() });
            let AnswerKind::Dumped(piece) = store.query(query).unwrap() else { panic!("no piece") };
            pieces += 1;
            found.extend(piece.pairs.into_iter().map(|pair| pair.kv.unwrap()));
            after = found.last().unwrap().key.clone();
            if !piece.more {
                break;
            }
        }
        let keys: Vec<_> = found.iter().map(|kv| kv.key.escape_ascii().to_string()).collect();
        assert_eq!((keys, pieces), (["a", "a\\x00", "b", "c", "d"].map(String::from).to_vec(), 2));
        assert_eq!(found[0].value, "new");
    }

    #[test]
    fn measured_pairs_are_loaded_until_a_compaction_frees_one() {
        let mut store = Store::default();
        store.put(b"b", &[1; 3_000]);
        let revision = store.put(b"a", b"small");
        let ask = |store: &Store, dump| match store.query(QueryKind::Dump(dump))? {
            AnswerKind::Dumped(piece) => Ok(piece.pairs),
            other => panic!("{other:?}"),
        };
        let whole = ask(&store, Dump { revision, ..Dump::default() }).unwrap();
        let measured = ask(&store, Dump { revision, measures: true, ..Dump::default() }).unwrap();
        assert_eq!(measured.len(), 2);
        for (measured, whole) in measured.iter().zip(&whole) {
            let mut kv = whole.kv.clone().unwrap();
            assert_eq!(measured.bytes as usize, kv.encoded_len());
            kv.value.clear();
            assert_eq!(measured.kv, Some(kv));
        }
        let load = Dump { revision, wanted: measured, ..Dump::default() };
        let other = store.put(b"c", b"");
        store.compact(other).unwrap();
        assert_eq!(ask(&store, load.clone()), Ok(whole));
        store.put(b"b", b"");
        let later = store.put(b"c", b"");
        store.compact(later).unwrap();
        assert_eq!(ask(&store, load), Err(Refusal::Compacted));
    }
}
