//! Whether permissions together cover a range.

use crate::messages::authpb::Permission;
use crate::messages::authpb::permission::Type;

/// The end of the keys that `key` and `range_end` mean; `None`: there is no end.
fn end_of(key: &[u8], range_end: &[u8]) -> Option<Vec<u8>> {
    match range_end {
        [] => Some([key, &[0]].concat()),
        [0] => None,
        end => Some(end.to_vec()),
    }
}

/// The ranges that may be read, or written, ascending by their first keys.
fn ranges_of<'p>(permissions: &[&'p Permission], wanted: Type) -> Vec<(&'p [u8], Option<Vec<u8>>)> {
    let mut ranges: Vec<_> = permissions
        .iter()
        .filter(|permission| [wanted, Type::Readwrite].contains(&permission.perm_type()))
        .map(|permission| (&permission.key[..], end_of(&permission.key, &permission.range_end)))
        .collect();
    ranges.sort();
    ranges
}

/// Whether every key of a set may be read, or written. `first_from` finds the set's least key from a given one on, and is asked
/// at most once for each permission, however large the set is.
pub(crate) fn may_all<E>(
    permissions: &[&Permission],
    wanted: Type,
    first_from: impl Fn(&[u8]) -> Result<Option<Vec<u8>>, E>,
) -> Result<bool, E> {
    let mut unchecked = first_from(&[])?;
    for (from, to) in ranges_of(permissions, wanted) {
        match (&unchecked, to) {
            (None, _) => break,
            (Some(key), _) if from > &key[..] => break,
            (_, None) => return Ok(true),
            (Some(key), Some(to)) if to > *key => unchecked = first_from(&to)?,
            _ => {}
        }
    }
    Ok(unchecked.is_none())
}

/// Whether every key of the range may be read, or written, by one permission or another.
pub(crate) fn may(permissions: &[&Permission], wanted: Type, key: &[u8], range_end: &[u8]) -> bool {
    let (mut reached, end) = (key.to_vec(), end_of(key, range_end));
    for (from, to) in ranges_of(permissions, wanted) {
        if end.as_ref().is_some_and(|end| reached >= *end) || from > &reached[..] {
            break;
        }
        match to {
            None => return true,
            Some(to) => reached = reached.max(to),
        }
    }
    end.is_some_and(|end| reached >= end)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_are_covered_by_all_permissions_together() {
        let permission = |kind: Type, key: &'static str, end: &'static [u8]| Permission {
            perm_type: kind.into(),
            key: key.into(),
            range_end: end.into(),
        };
        let all = [
            permission(Type::Read, "m", b"p"),
            permission(Type::Readwrite, "a", b"c"),
            permission(Type::Read, "c", b"e"),
            permission(Type::Write, "x", b""),
            permission(Type::Read, "t", b"\0"),
        ];
        let all: Vec<_> = all.iter().collect();
        let read = |key: &str, end: &[u8]| may(&all, Type::Read, key.as_bytes(), end);
        let write = |key: &str, end: &[u8]| may(&all, Type::Write, key.as_bytes(), end);
        assert!(read("a", b"") && read("a", b"e") && read("b", b"d") && read("dzz", b""));
        assert!(read("u", b"\0") && read("x", b"y") && read("m", b"p"));
        assert!(!read("e", b"") && !read("a", b"f") && !read("a", b"\0") && !read("l", b"n"));
        assert!(write("a", b"c") && write("x", b"") && !write("c", b"") && !write("x", b"y"));
        assert!(!may(&[], Type::Read, b"a", b""));
        let keys = ["a", "c", "dzz", "e", "m", "p", "u", "x", "x0"];
        for (set, wanted) in
            (0..1 << keys.len()).flat_map(|set| [(set, Type::Read), (set, Type::Write)])
        {
            let set = (0..).zip(keys).filter(|(at, _)| set >> at & 1 == 1);
            let set: Vec<_> = set.map(|(_, key)| key.as_bytes().to_vec()).collect();
            let first_from =
                |from: &[u8]| Ok::<_, ()>(set.iter().find(|key| ***key >= *from).cloned());
            let each = set.iter().all(|key| may(&all, wanted, key, b""));
            assert_eq!(may_all(&all, wanted, first_from), Ok(each), "{set:?}");
        }
    }
}
