//! Interest: which events a watcher wants, and who wants a given one.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use bytes::Bytes;

use crate::messages::mvccpb::Event;
use crate::messages::mvccpb::event::EventType;
use crate::mvcc::KeyRange;

/// The events that a watcher wants.
#[derive(Debug, Clone, Default)]
pub(crate) struct Interest {
    /// The first key.
    pub key: Bytes,
    /// As in a range: empty for the one key, a zero byte for all from there on, else where it ends.
    pub range_end: Bytes,
    /// Leaves puts out.
    pub no_puts: bool,
    /// Leaves deletions out.
    pub no_deletions: bool,
    /// Whether events come with what was there before.
    pub previous: bool,
    /// Whether a large response may be cut.
    pub may_be_cut: bool,
}

impl Interest {
    /// Every event of one key.
    pub fn in_key(key: Bytes) -> Self {
        Self { key, ..Self::default() }
    }

    /// Every event of the keys that begin with `prefix`.
    pub fn in_prefix(prefix: &[u8]) -> Self {
        let range_end = end_of_prefix(prefix);
        Self { key: Bytes::copy_from_slice(prefix), range_end, ..Self::default() }
    }

    /// Its keys.
    pub fn range(&self) -> KeyRange<'_> {
        KeyRange::new(&self.key, &self.range_end)
    }

    /// What all keys of its range begin with.
    fn stem(&self) -> Bytes {
        let pairs = self.key.iter().zip(&self.range_end);
        let shared = match &self.range_end[..] {
            [0] => 0,
            end if *end == end_of_prefix(&self.key) => self.key.len(),
            _ => pairs.take_while(|(first, end)| first == end).count(),
        };
        self.key.slice(..shared)
    }

    /// Whether it wants events of this one's type.
    pub fn wants(&self, event: &Event) -> bool {
        match event.r#type() {
            EventType::Put => !self.no_puts,
            EventType::Delete => !self.no_deletions,
        }
    }
}

/// The least key behind all that begin with `prefix`; a zero byte if there is none.
pub(crate) fn end_of_prefix(prefix: &[u8]) -> Bytes {
    let mut end = prefix.to_vec();
    while let Some(last) = end.pop() {
        if last < 0xFF {
            end.push(last + 1);
            return end.into();
        }
    }
    Bytes::from_static(&[0])
}

/// Finds the watchers of a key, without a look at those of other keys and prefixes.
#[derive(Debug, Default)]
pub(super) struct Index {
    keys: HashMap<Bytes, BTreeSet<u64>>,
    /// By the length of their stem, then by their stem.
    ranges: BTreeMap<usize, HashMap<Bytes, BTreeMap<u64, Box<Interest>>>>,
}

impl Index {
    pub fn insert(&mut self, id: u64, interest: &Interest) {
        if interest.range_end.is_empty() {
            self.keys.entry(interest.key.clone()).or_default().insert(id);
        } else {
            let stem = interest.stem();
            let stems = self.ranges.entry(stem.len()).or_default();
            stems.entry(stem).or_default().insert(id, Box::new(interest.clone()));
        }
    }

    pub fn remove(&mut self, id: u64, interest: &Interest) {
        if let Some(ids) = self.keys.get_mut(&interest.key) {
            ids.remove(&id);
            if ids.is_empty() {
                self.keys.remove(&interest.key);
            }
        }
        let stem = interest.stem();
        if let Some(stems) = self.ranges.get_mut(&stem.len())
            && let Some(ranges) = stems.get_mut(&stem)
        {
            ranges.remove(&id);
            if ranges.is_empty() {
                stems.remove(&stem);
            }
            if stems.is_empty() {
                self.ranges.remove(&stem.len());
            }
        }
    }

    /// Those that watch `key`.
    pub fn watchers_of(&self, key: &Bytes) -> impl Iterator<Item = u64> {
        let of_key = self.keys.get(key).into_iter().flatten().copied();
        let ranges = self.candidates(key).filter(|(_, interest)| interest.range().contains(key));
        of_key.chain(ranges.map(|(id, _)| *id))
    }

    /// The ranges with whose stem `key` begins.
    fn candidates(&self, key: &Bytes) -> impl Iterator<Item = (&u64, &Box<Interest>)> {
        let lengths = self.ranges.range(..=key.len());
        lengths.filter_map(|(length, stems)| stems.get(&key[..*length])).flatten()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn interest(key: &'static str, range_end: &'static [u8]) -> Interest {
        Interest { key: key.into(), range_end: range_end.into(), ..Interest::default() }
    }

    #[test]
    fn watchers_are_found_by_key_and_by_range() {
        let all = [
            interest("b", b""),
            interest("a", b"c"),
            interest("b", b"\0"),
            interest("b", b"b"),
            Interest::in_prefix(b"b"),
            Interest::in_prefix(b""),
        ];
        let mut index = Index::default();
        for (id, interest) in (0..).zip(&all) {
            index.insert(id, interest);
        }
        let found = |index: &Index, key: &'static str| -> Vec<u64> {
            let mut found: Vec<_> = index.watchers_of(&key.into()).collect();
            found.sort();
            found
        };
        assert_eq!(found(&index, "b"), [0, 1, 2, 4, 5]);
        assert_eq!(found(&index, "ba"), [1, 2, 4, 5]);
        assert_eq!(found(&index, "c"), [2, 5]);
        assert_eq!(found(&index, "a"), [1, 5]);
        assert!(all[3].range().is_empty());
        assert!(!all[1].range().is_empty() && !all[5].range().is_empty());
        for (id, interest) in (0..).zip(&all) {
            index.remove(id, interest);
        }
        assert!(index.keys.is_empty() && index.ranges.is_empty());
    }

    /// Goal: stems hide no watcher. Method: every range over all keys of up to three bytes from the edges.
    #[test]
    fn the_index_finds_what_a_look_at_every_watcher_finds() {
        let mut keys = vec![Bytes::new()];
        for at in 0..1 + 4 + 16 {
            keys.extend(
                [0, 1, 0xFE, 0xFF].map(|last| Bytes::from([&keys[at][..], &[last]].concat())),
            );
        }
        let (mut index, mut all) = (Index::default(), Vec::new());
        for (key, end) in keys.iter().flat_map(|key| keys.iter().map(move |end| (key, end))) {
            let interest = Interest { range_end: end.clone(), ..Interest::in_key(key.clone()) };
            index.insert(all.len() as u64, &interest);
            all.push(interest);
        }
        for key in &keys[1..] {
            let meant = (0..).zip(&all).filter(|(_, interest)| interest.range().contains(key));
            let meant: BTreeSet<u64> = meant.map(|(id, _)| id).collect();
            assert_eq!(index.watchers_of(key).collect::<BTreeSet<_>>(), meant, "{key:?}");
        }
    }

    #[test]
    fn watchers_of_other_prefixes_cost_an_event_nothing() {
        let mut index = Index::default();
        for id in 0..1_000 {
            index.insert(id, &Interest::in_prefix(format!("pods/{id}/").as_bytes()));
        }
        assert_eq!(index.candidates(&"pods/999/a".into()).count(), 1);
    }

    #[test]
    fn a_prefix_ends_before_the_next_one() {
        assert_eq!(end_of_prefix(b"a\xFF"), "b");
        assert_eq!(end_of_prefix(b"\xFF\xFF"), &[0][..]);
    }
}
