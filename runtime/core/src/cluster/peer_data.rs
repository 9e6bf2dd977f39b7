//! Peer data: which data directory a node works on, and whether its peers still know it by that one.
//!
//! ```text
//! Hello ─→ PeerRegister ─→ the data this peer had before, with all that it had written?  → welcome
//!                       └→ other data, an older copy, a second copy                      → refused
//! ```
//!
//! A vote counts once per term only while voters remember theirs. A node whose directory was wiped, or
//! replaced by an older copy, has forgotten votes and entries that it acknowledged; under its old id it
//! could help to elect a leader that lacks what was acknowledged. So peers remember which data each of
//! them showed, and refuse the id with any other (ST-9) until the registry has given up the replicas of the old
//! data, or an operator allows it. The registry takes only an empty directory for a new one.
//!
//! A count of starts cannot tell a copy from its original: the copy's own starts raise it. So each start draws a random
//! number, and a directory shows the numbers of its starts. A copy lacks the start that a peer saw last. A snapshot of a
//! running node has that start, but its journal ends before the record that the peer heard of.
//!
//! Source: Ongaro's thesis §11.7.2 (a server that loses its disk must not come back as itself).

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use crate::ids::NodeId;

/// Starts that a directory remembers. A peer that has missed more of them can only compare their number.
pub const STARTS_MAX: usize = 4_096;

/// What a node says of its data when it connects.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct DataMark {
    /// Drawn at random when the data directory was made. 0: the node has none.
    pub data: u64,
    /// How often the directory was opened, from 1.
    pub incarnation: u64,
    /// Drawn at random when the process started.
    pub boot: u64,
}

impl DataMark {
    /// Whether a peer that was last seen as `known` may be what shows this mark.
    ///
    /// # Errors
    /// It cannot have the memory that it had.
    pub fn follows(self, known: Self) -> Result<(), ForeignData> {
        let Self { data, incarnation, boot } = self;
        if data != known.data {
            return Err(ForeignData::Replaced { known: known.data, shown: data });
        }
        let is_later = incarnation > known.incarnation;
        let is_same = incarnation == known.incarnation && boot == known.boot;
        if is_later || is_same {
            return Ok(());
        }
        Err(ForeignData::Older { known: known.incarnation, shown: incarnation })
    }
}

/// One start of a data directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Start {
    /// Drawn at random.
    pub boot: u64,
    /// The last record that it found in the journal.
    pub sequence: u64,
}

/// The last starts of a data directory, by incarnation. Those that an earlier version made are missing.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Starts(pub BTreeMap<u64, Start>);

impl Starts {
    /// Adds the present start, and forgets the oldest ones beyond [`STARTS_MAX`].
    pub fn add(&mut self, incarnation: u64, start: Start) {
        self.0.split_off(&incarnation);
        self.0.insert(incarnation, start);
        while self.0.len() > STARTS_MAX {
            self.0.pop_first();
        }
    }
}

/// What a node knows of a peer's data.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Seen {
    /// What the peer showed last. Incarnation 0: only its directory's number is known.
    pub mark: DataMark,
    /// The last durable record of its journal that it has reported since; 0 if none.
    pub sequence: u64,
}

impl From<DataMark> for Seen {
    fn from(mark: DataMark) -> Self {
        Self { mark, sequence: 0 }
    }
}

/// What a node tells a peer before anything else.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Hello {
    /// Its data, in its present start.
    pub mark: DataMark,
    /// Whether it has groups, or had some.
    pub has_groups: bool,
    /// Its starts; none from a node of an earlier version.
    pub starts: Starts,
    /// What it knows of the receiver's data.
    pub seen: Option<Seen>,
}

impl From<DataMark> for Hello {
    /// That of a node with groups and without a history.
    fn from(mark: DataMark) -> Self {
        Self { mark, has_groups: true, starts: Starts::default(), seen: None }
    }
}

impl Hello {
    /// Whether the sender has everything that it had when it was `seen`.
    ///
    /// # Errors
    /// It is other data, or an older copy.
    pub fn continues(&self, seen: Seen) -> Result<(), ForeignData> {
        self.mark.follows(seen.mark)?;
        let known = seen.mark.incarnation;
        let mut since = self.starts.0.range(known..);
        let Some((_, start)) = since.next().filter(|(first, _)| **first == known) else {
            return Ok(());
        };
        let has_records = since.next().is_none_or(|(_, next)| next.sequence >= seen.sequence);
        if start.boot == seen.mark.boot && has_records {
            return Ok(());
        }
        Err(ForeignData::Older { known, shown: self.mark.incarnation })
    }

    /// Whether the sender's directory is an older copy of the one that was `seen`.
    pub fn is_older_than(&self, seen: Option<Seen>) -> bool {
        seen.is_some_and(|seen| matches!(self.continues(seen), Err(ForeignData::Older { .. })))
    }
}

/// Why a peer's data is refused.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ForeignData {
    /// It is another directory than before: wiped, or another's.
    #[error("the peer had data {known:016x} and now has {shown:016x}")]
    Replaced {
        /// The data it had.
        known: u64,
        /// The data it shows.
        shown: u64,
    },
    /// The directory was open later than this: it is an old copy, or a second one.
    #[error(
        "the peer was in incarnation {known} of its data and now shows another incarnation {shown}"
    )]
    Older {
        /// The last incarnation seen.
        known: u64,
        /// The incarnation shown.
        shown: u64,
    },
    /// A recovery has gone on without this directory.
    #[error("the cluster was recovered without the peer's data")]
    GivenUp,
    /// What is known of the peer cannot be read or written.
    #[error("what is known of the peer cannot be read or written")]
    Unusable(#[source] Box<dyn std::error::Error + Send + Sync>),
}

/// A peer that came with an empty directory in the place of the one that it had, and was refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Replacement {
    /// The peer.
    pub peer: NodeId,
    /// The data that it had.
    pub known: u64,
    /// The data that it has now.
    pub shown: u64,
}

/// Remembers which data each peer has shown, across restarts of this node.
pub trait PeerRegister: Send + Sync + 'static {
    /// Admits a peer that shows what it must; the first mark of a peer is remembered durably before
    /// this returns. May block for a sync.
    ///
    /// # Errors
    /// [`ForeignData`]: nothing that the peer says may be used.
    fn admit(&self, peer: NodeId, hello: &Hello) -> Result<(), ForeignData>;

    /// Refuses these directories, each of its node, for good. Durable once it returns; may block for a sync.
    ///
    /// # Errors
    /// What the disk said.
    fn give_up(&self, _directories: &BTreeSet<(NodeId, u64)>) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    /// The directories that are refused so.
    fn given_up(&self) -> BTreeSet<(NodeId, u64)> {
        BTreeSet::new()
    }

    /// Keeps an encoded copy of the registry that peers have given this node, or deletes it for `None`. May block for a sync.
    ///
    /// # Errors
    /// What the disk said; the old or the new copy is there.
    fn save_registry(&self, _copy: Option<&[u8]>) -> io::Result<()> {
        Ok(())
    }

    /// That copy, if there is one. May block.
    ///
    /// # Errors
    /// It is damaged, or cannot be read.
    fn saved_registry(&self) -> io::Result<Option<Vec<u8>>> {
        Ok(None)
    }

    /// What is known of a peer's data. May block.
    fn seen(&self, _: NodeId) -> Option<Seen> {
        None
    }

    /// The starts of this node's own directory, the present one included.
    fn starts(&self) -> Starts {
        Starts::default()
    }

    /// The cluster version that this node has written down: peers of an earlier one are refused.
    fn cluster_version(&self) -> u32 {
        0
    }

    /// A peer reports the last durable record of its journal, in this start of this directory. Never blocks.
    fn note_sequence(&self, _peer: NodeId, _data_and_incarnation: (u64, u64), _sequence: u64) {}

    /// Writes down what [`Self::note_sequence`] was given. May block for syncs.
    fn save_sequences(&self) {}

    /// Whether this node has groups, or had some: then peers are held to their data.
    fn has_groups(&self) -> bool {
        true
    }

    /// A peer was refused for its data, and its directory is empty.
    fn refused_empty(&self, _: Replacement) {}

    /// The peers that were refused so, and not admitted since.
    fn replacements(&self) -> Vec<Replacement> {
        Vec::new()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mark(data: u64, incarnation: u64, boot: u64) -> DataMark {
        DataMark { data, incarnation, boot }
    }

    #[test]
    fn only_the_same_incarnation_or_a_later_one_follows() {
        let known = mark(7, 3, 100);
        assert!(known.follows(known).is_ok(), "it reconnects");
        assert!(mark(7, 4, 101).follows(known).is_ok(), "it restarted");
        assert!(matches!(mark(8, 9, 101).follows(known), Err(ForeignData::Replaced { .. })));
        assert!(matches!(mark(7, 2, 101).follows(known), Err(ForeignData::Older { .. })));
        // A copy of the directory, opened as often as the original.
        assert!(matches!(mark(7, 3, 101).follows(known), Err(ForeignData::Older { .. })));
    }

    /// The hello of directory 7 after these starts, each a boot and the journal's last record.
    fn after(starts: &[(u64, u64)]) -> Hello {
        let mut all = Starts::default();
        for (incarnation, &(boot, sequence)) in (1..).zip(starts) {
            all.add(incarnation, Start { boot, sequence });
        }
        let mark = mark(7, starts.len() as u64, starts[starts.len() - 1].0);
        Hello { mark, has_groups: true, starts: all, seen: None }
    }

    #[test]
    fn an_older_copy_is_refused_however_often_it_is_started() {
        let seen = Some(Seen::from(mark(7, 2, 102)));
        assert!(!after(&[(101, 0), (102, 5), (103, 9)]).is_older_than(seen));
        let mut copy = vec![(101, 0)];
        for boot in 202..220 {
            copy.push((boot, 5));
            assert!(after(&copy).is_older_than(seen), "start {}", copy.len());
        }
    }

    #[test]
    fn a_snapshot_of_a_running_node_lacks_records_that_were_reported() {
        let seen = Some(Seen { mark: mark(7, 1, 101), sequence: 50 });
        assert!(!after(&[(101, 0)]).is_older_than(seen), "it still runs");
        assert!(!after(&[(101, 0), (102, 50)]).is_older_than(seen));
        assert!(after(&[(101, 0), (102, 49)]).is_older_than(seen));
        assert!(after(&[(101, 0), (102, 49), (103, 80)]).is_older_than(seen), "it wrote on alone");
    }

    #[test]
    fn starts_that_are_not_remembered_are_only_counted() {
        let many: Vec<_> = (0..STARTS_MAX as u64 + 2).map(|boot| (boot, 0)).collect();
        let hello = after(&many);
        assert_eq!(hello.starts.0.len(), STARTS_MAX);
        assert!(!hello.is_older_than(Some(mark(7, 2, 999).into())));
        assert!(hello.is_older_than(Some(mark(7, 3, 999).into())));
    }

    #[test]
    fn a_refusal_tells_what_was_known_and_what_is_shown() {
        let refused = |shown: DataMark| shown.follows(mark(7, 3, 100)).expect_err("foreign");
        let replaced = "the peer had data 0000000000000007 and now has 00000000000000ff";
        assert_eq!(refused(mark(255, 3, 100)).to_string(), replaced);
        let older = "the peer was in incarnation 3 of its data and now shows another incarnation 2";
        assert_eq!(refused(mark(7, 2, 100)).to_string(), older);
    }

    #[test]
    fn data_that_was_replaced_is_told_before_an_incarnation_that_is_too_old() {
        let refused = mark(8, 1, 100).follows(mark(7, 3, 100));
        assert!(
            matches!(refused, Err(ForeignData::Replaced { known: 7, shown: 8 })),
            "{refused:?}"
        );
    }

    #[test]
    fn a_register_that_cannot_be_read_keeps_the_cause() {
        let error = ForeignData::Unusable(Box::new(std::io::Error::other("unplugged")));
        let cause = std::error::Error::source(&error).map(ToString::to_string);
        assert_eq!(error.to_string(), "what is known of the peer cannot be read or written");
        assert_eq!(cause.as_deref(), Some("unplugged"));
    }
}
