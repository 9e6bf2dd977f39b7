//! What the producers were told, and what readers must therefore see.

use std::collections::{BTreeMap, BTreeSet};

/// A producer, and the number of one of its transactions, from 1.
pub type Id = (u8, i64);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fate {
    /// Its producer has not asked to commit it, or knows that it is aborted.
    Aborted,
    /// It has asked, and does not know the outcome.
    Unknown,
    Committed,
    /// A restore of the topic alone may have left any part of it.
    Torn,
}

#[derive(Debug, Clone)]
struct Transaction {
    fate: Fate,
    partitions: BTreeSet<i32>,
}

#[derive(Clone, Default)]
pub struct Ledger {
    transactions: BTreeMap<Id, Transaction>,
    /// Whether the offsets are ahead of the records, after a restore of the topic alone.
    pub has_other_offsets: bool,
    /// Whether compaction or a restore may have removed some.
    pub may_lack_markers: bool,
}

impl Ledger {
    pub fn begin(&mut self, producer: u8, partitions: &[i32]) -> Id {
        let id = (producer, self.of(producer).next_back().map_or(1, |(id, _)| id.1 + 1));
        let partitions = partitions.iter().copied().collect();
        self.transactions.insert(id, Transaction { fate: Fate::Aborted, partitions });
        id
    }

    pub fn set(&mut self, id: Id, fate: Fate) {
        self.transactions.get_mut(&id).expect("it has begun").fate = fate;
    }

    fn of(&self, producer: u8) -> impl DoubleEndedIterator<Item = (&Id, &Transaction)> {
        self.transactions.range((producer, 0)..(producer + 1, 0))
    }

    /// A reader has got a record of it.
    pub fn seen(&mut self, id: Id) {
        let fate = &mut self.transactions.get_mut(&id).expect("it has begun").fate;
        assert_ne!(*fate, Fate::Aborted, "a record of {id:?} is read");
        if *fate == Fate::Unknown {
            *fate = Fate::Committed;
        }
    }

    /// Each transaction commits its number as an offset. A producer without an open one has fetched this `offset`.
    pub fn fetched(&mut self, producer: u8, offset: i64) {
        if self.has_other_offsets {
            return;
        }
        if offset > 0 {
            self.seen((producer, offset));
        }
        for (id, it) in self.transactions.range_mut((producer, offset + 1)..(producer + 1, 0)) {
            assert_ne!(
                it.fate,
                Fate::Committed,
                "the offset is {offset} after {id:?} has committed"
            );
            it.fate = Fate::Aborted;
        }
    }

    /// A backup is restored that began with the ledger `earlier`.
    pub fn go_back_to(&mut self, earlier: &Self, is_whole: bool) {
        self.has_other_offsets = !is_whole;
        self.may_lack_markers |= !is_whole;
        for (id, it) in self.transactions.iter_mut().filter(|(_, it)| it.fate == Fate::Committed) {
            it.fate = match earlier.transactions.get(id).map(|it| it.fate) {
                // Its markers may not have reached the topic.
                _ if !is_whole => Fate::Torn,
                Some(Fate::Committed) => Fate::Committed,
                _ => Fate::Unknown,
            };
        }
    }

    /// With the transactions that are `visible` in each partition, and each producer's offset.
    pub fn check(&mut self, visible: &[BTreeSet<Id>], offsets: &[i64]) {
        for (id, it) in self.transactions.iter_mut().filter(|(_, it)| it.fate != Fate::Torn) {
            let found: BTreeSet<i32> =
                (0..).zip(visible).filter(|(_, all)| all.contains(id)).map(|(at, _)| at).collect();
            match it.fate {
                Fate::Committed => assert_eq!(found, it.partitions, "the partitions of {id:?}"),
                _ => it.fate = Fate::Aborted,
            }
        }
        for (producer, offset) in (0..).zip(offsets) {
            let last = self.of(producer).rfind(|(_, it)| it.fate == Fate::Committed);
            assert_eq!(
                last.map_or(-1, |(id, _)| id.1),
                *offset,
                "the offset of producer {producer}"
            );
        }
    }
}
