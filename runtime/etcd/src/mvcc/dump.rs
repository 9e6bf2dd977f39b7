//! `Dump`: all pairs at a revision, in pieces, for snapshots.

use super::budget::SLICE_BYTES;
use super::range::charge;
use super::reader::{Reader, Values};
use super::refused::Refused;
use super::rows::KeyRange;
use crate::messages::keyspace::{Dump, Dumped, DumpedPair, Slice};

/// Answers `request` from what `reader` sees. An asker without slices goes on behind the last pair.
pub(super) fn dump(
    reader: &Reader<'_>,
    request: &Dump,
    slice: &Slice,
) -> Result<(Dumped, Option<Slice>), Refused> {
    let at = reader.resolve(request.revision)?;
    let behind = [&request.after[..], &[0]].concat();
    let range = KeyRange::From(if slice.from.is_empty() { &behind } else { &slice.from });
    let (mut pairs, mut is_full) = (Vec::new(), false);
    let rest = reader.visit(range, at, Values::Read, &mut |live| {
        is_full = reader.budget.held() > SLICE_BYTES;
        if !is_full {
            reader.budget.hold(charge(&live, true));
            pairs.push(DumpedPair { kv: Some(live.decode()?), sub: live.sub });
        }
        Ok(!is_full)
    })?;
    let dumped = Dumped { pairs, more: is_full || rest.is_some(), auth: None };
    Ok((dumped, rest.map(|from| Slice { from: from.into(), ..Slice::default() })))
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
            let query = QueryKind::Dump(Dump { revision, after });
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
}
