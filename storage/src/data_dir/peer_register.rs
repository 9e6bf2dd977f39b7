//! Peer register: the data that each peer has shown, one small file per peer (ST-9).
//!
//! ```text
//! DIR/peers/ID      data, incarnation, boot, sequence, checksum; replaced atomically
//! DIR/peers/given-up   the directories that recoveries have given up
//! DIR/peers/registry   the registry as peers gave it, while that has no quorum
//! ```
//!
//! Promise: a peer's first mark is durable before it is admitted; without its file a peer is met for
//! the first time. Removing the file is how an operator allows a node to come back with other data: it is
//! read at every connection, so no restart is needed. A node without groups depends on nobody's memory: it
//! holds its peers to nothing, until it bootstraps groups with them.
//! Not here: what is refused and why (`polyraft_core::cluster::peer_data`).

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering::SeqCst};
use std::sync::{Mutex, MutexGuard, PoisonError};

use polyraft_core::cluster::peer_data::{
    DataMark, ForeignData, Hello, PeerRegister, Replacement, Seen, Starts,
};
use polyraft_core::crc;
use polyraft_core::failpoint::{self, Step};
use polyraft_core::ids::NodeId;

use crate::data_dir::identity::{IdentityError, load_file};
use crate::data_dir::small_file::{replace_file, with_sum, without_sum};
use crate::data_dir::{bootstrap_file, cluster_file, starts_file};
use crate::file_store::unless_absent;

const GIVEN_UP_FILE: &str = "peers/given-up";
const REGISTRY_FILE: &str = "registry";

/// The register in a data directory.
#[derive(Debug)]
pub struct FilePeerRegister {
    dir: PathBuf,
    /// Whether peers are held to their data. Two connections of one peer may be judged at once.
    is_binding: Mutex<bool>,
    /// Peers that came with an empty directory.
    refused: Mutex<BTreeMap<NodeId, Replacement>>,
    /// Sequences that peers have reported and their files may lack. Never held while a file is written.
    reported: Mutex<BTreeMap<NodeId, Reported>>,
    /// The marks that peers showed while they were held to nothing: their connections outlast that time.
    shown: Mutex<BTreeMap<NodeId, DataMark>>,
    /// As on the disk. Never held while a file is written.
    given_up: Mutex<BTreeSet<(NodeId, u64)>>,
    has_groups: AtomicBool,
    cluster_version: AtomicU32,
    starts: Starts,
}

/// The last durable record of a peer's journal, in one start of one directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Reported {
    of: (u64, u64),
    sequence: u64,
    is_saved: bool,
}

/// A file that is no record of a peer.
#[derive(Debug, thiserror::Error)]
#[error("{} is damaged", path.display())]
struct Damaged {
    path: PathBuf,
}

impl FilePeerRegister {
    /// The register of the data directory `dir`, which this process has claimed.
    pub fn new(dir: &Path) -> Self {
        Self { is_binding: Mutex::new(true), has_groups: true.into(), ..Self::unbound(dir) }
    }

    /// The register of a node without groups: it admits every peer, and remembers none, until [`Self::bind`].
    pub fn unbound(dir: &Path) -> Self {
        let (is_binding, refused, reported, shown, given_up) = Default::default();
        let (has_groups, cluster_version, starts) = Default::default();
        let dir = dir.join("peers");
        Self {
            dir,
            is_binding,
            refused,
            reported,
            shown,
            given_up,
            has_groups,
            cluster_version,
            starts,
        }
    }

    /// Adds the present start to those of the directory, durably. `sequence` is the last record of its journal.
    ///
    /// # Errors
    /// The file of starts is damaged, or cannot be read or written.
    pub fn started(self, incarnation: u64, sequence: u64) -> Result<Self, IdentityError> {
        let dir = self.data_dir();
        let given_up = Mutex::new(load_file(dir, GIVEN_UP_FILE, decode_given_up)?);
        let starts = starts_file::add(dir, incarnation, sequence)?;
        Ok(Self { starts, given_up, ..self })
    }

    /// From now on this node counts as one with groups. Peers are held to their data, and `peers` to these directories.
    /// Durable once it returns.
    ///
    /// # Errors
    /// The disk's error; the register binds nobody yet.
    pub fn bind(&self, peers: impl IntoIterator<Item = (NodeId, u64)>) -> io::Result<()> {
        self.hold(peers)?;
        *self.is_binding.lock().unwrap_or_else(PoisonError::into_inner) = true;
        self.has_groups.store(true, SeqCst);
        Ok(())
    }

    /// Writes down the directories that `peers` are held to. A node without groups still admits any: it has nothing to
    /// protect, and all of them may be replaced before it gets some.
    pub(crate) fn hold(&self, peers: impl IntoIterator<Item = (NodeId, u64)>) -> io::Result<()> {
        let _one_at_a_time = self.is_binding.lock().unwrap_or_else(PoisonError::into_inner);
        let mut shown = self.shown.lock().unwrap_or_else(PoisonError::into_inner);
        for (peer, data) in peers {
            if !matches!(self.read(peer), Ok(Some(known)) if known.mark.data == data) {
                let met = shown.get(&peer).copied().filter(|mark| mark.data == data);
                // Without a meeting, any incarnation of the directory follows this one.
                self.write(peer, met.unwrap_or(DataMark { data, incarnation: 0, boot: 0 }).into())?;
            }
            shown.remove(&peer);
        }
        Ok(())
    }

    pub(crate) fn set_cluster_version(&self, version: u32) {
        self.cluster_version.fetch_max(version, SeqCst);
    }

    /// Whether `peer` is known by this data directory, or not at all.
    pub fn knows(&self, peer: NodeId, data: u64) -> bool {
        let _one_at_a_time = self.is_binding.lock().unwrap_or_else(PoisonError::into_inner);
        self.read(peer).is_ok_and(|known| known.is_none_or(|known| known.mark.data == data))
    }

    fn refused(&self) -> MutexGuard<'_, BTreeMap<NodeId, Replacement>> {
        self.refused.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn reported(&self) -> MutexGuard<'_, BTreeMap<NodeId, Reported>> {
        self.reported.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn data_dir(&self) -> &Path {
        self.dir.parent().unwrap_or(&self.dir)
    }

    /// Stands in for a damaged file: the peer's directory as the registry or else the bootstrap knows it, in any incarnation.
    fn mapped(&self, peer: NodeId) -> Option<Seen> {
        let map = load_file(self.data_dir(), cluster_file::FILE, cluster_file::decode).ok()?;
        let data = if map.has_registry() {
            map.nodes.get(&peer).map(|node| node.data).filter(|data| *data != 0)?
        } else {
            let record = load_file(self.data_dir(), bootstrap_file::FILE, bootstrap_file::decode);
            *record.ok()?.agreement.founders.get(&peer)?
        };
        tracing::warn!(%peer, "a peer's file is damaged; its earlier starts are forgotten");
        Some(DataMark { data, incarnation: 0, boot: 0 }.into())
    }

    /// The peer's file, with what the peer has reported since.
    fn read(&self, peer: NodeId) -> Result<Option<Seen>, ForeignData> {
        let path = self.dir.join(peer.to_string());
        match fs::read(&path) {
            Ok(bytes) => {
                match decode(&String::from_utf8_lossy(&bytes)).or_else(|| self.mapped(peer)) {
                    Some(Seen { mark, sequence }) => {
                        let reported = self.reported().get(&peer).copied();
                        let since = reported.filter(|it| it.of == (mark.data, mark.incarnation));
                        let sequence = since.map_or(0, |it| it.sequence).max(sequence);
                        Ok(Some(Seen { mark, sequence }))
                    }
                    None => Err(ForeignData::Unusable(Box::new(Damaged { path }))),
                }
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(ForeignData::Unusable(Box::new(error))),
        }
    }

    fn write(&self, peer: NodeId, seen: Seen) -> io::Result<()> {
        failpoint::hit(Step::RegisterWrite)?;
        fs::create_dir_all(&self.dir)?;
        replace_file(&self.dir, &peer.to_string(), encode(seen).as_bytes())?;
        failpoint::pass(Step::RegisterWritten);
        Ok(())
    }
}

impl PeerRegister for FilePeerRegister {
    fn has_groups(&self) -> bool {
        self.has_groups.load(SeqCst)
    }

    fn seen(&self, peer: NodeId) -> Option<Seen> {
        let is_binding = self.is_binding.lock().unwrap_or_else(PoisonError::into_inner);
        self.read(peer).ok().flatten().filter(|_| *is_binding)
    }

    fn give_up(&self, directories: &BTreeSet<(NodeId, u64)>) -> io::Result<()> {
        let _one_at_a_time = self.is_binding.lock().unwrap_or_else(PoisonError::into_inner);
        let all = &self.given_up() | directories;
        let lines = all.iter().map(|(node, data)| format!("{node} {data:016x}\n"));
        fs::create_dir_all(&self.dir)?;
        replace_file(self.data_dir(), GIVEN_UP_FILE, with_sum(lines.collect()).as_bytes())?;
        *self.given_up.lock().unwrap_or_else(PoisonError::into_inner) = all;
        Ok(())
    }

    fn given_up(&self) -> BTreeSet<(NodeId, u64)> {
        self.given_up.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    fn save_registry(&self, copy: Option<&[u8]>) -> io::Result<()> {
        let Some(copy) = copy else {
            let removed = fs::remove_file(self.dir.join(REGISTRY_FILE));
            return unless_absent(removed).map(drop);
        };
        fs::create_dir_all(&self.dir)?;
        replace_file(&self.dir, REGISTRY_FILE, &[copy, &crc::of(copy).to_le_bytes()].concat())
    }

    fn saved_registry(&self) -> io::Result<Option<Vec<u8>>> {
        let path = self.dir.join(REGISTRY_FILE);
        let Some(bytes) = unless_absent(fs::read(&path))? else { return Ok(None) };
        match bytes.split_last_chunk() {
            Some((copy, sum)) if *sum == crc::of(copy).to_le_bytes() => Ok(Some(copy.to_vec())),
            _ => Err(io::Error::new(io::ErrorKind::InvalidData, Damaged { path })),
        }
    }

    fn starts(&self) -> Starts {
        self.starts.clone()
    }

    fn cluster_version(&self) -> u32 {
        self.cluster_version.load(SeqCst)
    }

    fn note_sequence(&self, peer: NodeId, of: (u64, u64), sequence: u64) {
        let mut reported = self.reported();
        if reported.get(&peer).is_none_or(|known| known.of != of || known.sequence < sequence) {
            reported.insert(peer, Reported { of, sequence, is_saved: false });
        }
    }

    fn save_sequences(&self) {
        let is_new = |(peer, reported): (&NodeId, &mut Reported)| {
            (!std::mem::replace(&mut reported.is_saved, true)).then_some(*peer)
        };
        let peers: Vec<NodeId> = self.reported().iter_mut().filter_map(is_new).collect();
        for peer in peers {
            let _one_at_a_time = self.is_binding.lock().unwrap_or_else(PoisonError::into_inner);
            if let Ok(Some(seen)) = self.read(peer)
                && let Err(error) = self.write(peer, seen)
            {
                tracing::debug!(%peer, %error, "a peer's progress cannot be recorded");
            }
        }
    }

    fn refused_empty(&self, replacement: Replacement) {
        self.refused().insert(replacement.peer, replacement);
    }

    fn replacements(&self) -> Vec<Replacement> {
        self.refused().values().copied().collect()
    }

    fn admit(&self, peer: NodeId, hello: &Hello) -> Result<(), ForeignData> {
        let shown = hello.mark;
        let is_binding = self.is_binding.lock().unwrap_or_else(PoisonError::into_inner);
        if self.given_up().contains(&(peer, shown.data)) {
            return Err(ForeignData::GivenUp);
        }
        if !*is_binding {
            self.shown.lock().unwrap_or_else(PoisonError::into_inner).insert(peer, shown);
            return Ok(());
        }
        let Some(known) = self.read(peer)? else {
            return self.write(peer, shown.into()).map_err(|e| ForeignData::Unusable(Box::new(e)));
        };
        hello.continues(known)?;
        self.refused().remove(&peer);
        if shown != known.mark {
            // A full disk must not keep a peer out that is known; an older record refuses less.
            if let Err(error) = self.write(peer, shown.into()) {
                tracing::warn!(%peer, %error, "a peer's new incarnation cannot be recorded");
            }
        }
        Ok(())
    }
}

fn decode_given_up(text: &str) -> Option<BTreeSet<(NodeId, u64)>> {
    let directory = |line: &str| {
        let (node, data) = line.split_once(' ')?;
        Some((NodeId::new(node.parse().ok()?), u64::from_str_radix(data, 16).ok()?))
    };
    without_sum(text)?.split_terminator('\n').map(directory).collect()
}

pub(crate) fn encode(Seen { mark, sequence }: Seen) -> String {
    let DataMark { data, incarnation, boot } = mark;
    with_sum(format!(
        "data {data:016x}\nincarnation {incarnation}\nboot {boot:016x}\nsequence {sequence}\n"
    ))
}

pub(crate) fn decode(text: &str) -> Option<Seen> {
    let mut lines = without_sum(text)?.split('\n');
    let mut field = |name: &str| lines.next()?.strip_prefix(name);
    let hex = |text: &str| u64::from_str_radix(text, 16).ok();
    let data = hex(field("data ")?)?;
    let incarnation = field("incarnation ")?.parse().ok()?;
    let mark = DataMark { data, incarnation, boot: hex(field("boot ")?)? };
    // Earlier versions write no such line.
    let sequence = field("sequence ").map_or(Some(0), |sequence| sequence.parse().ok())?;
    Some(Seen { mark, sequence })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mark(data: u64, incarnation: u64, boot: u64) -> Hello {
        DataMark { data, incarnation, boot }.into()
    }

    /// Goal: a snapshot of a running peer is refused, by this process and the next. Method: the peer reports record 50;
    /// its next start finds 49.
    #[test]
    fn what_a_peer_reported_of_its_journal_is_remembered() {
        let (dir, of_peer) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let start = |incarnation, sequence| {
            let own = FilePeerRegister::new(of_peer.path()).started(incarnation, sequence);
            let starts = own.unwrap().starts();
            let hello = mark(7, incarnation, starts.0[&incarnation].boot);
            Hello { starts, ..hello }
        };
        let (register, peer) = (FilePeerRegister::new(dir.path()), NodeId::new(3));
        register.admit(peer, &start(1, 0)).unwrap();
        register.note_sequence(peer, (7, 1), 50);
        assert!(matches!(register.admit(peer, &start(2, 49)), Err(ForeignData::Older { .. })));
        register.save_sequences();
        let next = FilePeerRegister::new(dir.path());
        assert!(matches!(next.admit(peer, &start(2, 49)), Err(ForeignData::Older { .. })));
        next.admit(peer, &start(2, 50)).expect("it has all that it reported");
    }

    #[test]
    fn a_directory_that_was_given_up_is_refused_across_restarts() {
        let (dir, peer) = (tempfile::tempdir().unwrap(), NodeId::new(3));
        let start =
            |incarnation| FilePeerRegister::new(dir.path()).started(incarnation, 0).unwrap();
        start(1).give_up(&[(peer, 7)].into()).unwrap();
        assert!(matches!(start(2).admit(peer, &mark(7, 1, 10)), Err(ForeignData::GivenUp)));
        start(3).admit(peer, &mark(8, 1, 10)).expect("it is another directory");
    }

    #[test]
    fn a_copy_of_the_registry_is_checked_and_can_be_deleted() {
        let dir = tempfile::tempdir().unwrap();
        let register = || FilePeerRegister::new(dir.path());
        register().save_registry(None).unwrap();
        register().save_registry(Some(b"topics")).unwrap();
        assert_eq!(register().saved_registry().unwrap().unwrap(), b"topics");
        for damaged in [&b""[..], b"topics1234"] {
            fs::write(dir.path().join("peers/registry"), damaged).unwrap();
            let error = register().saved_registry().unwrap_err().to_string();
            assert!(error.ends_with("peers/registry is damaged"), "{error}");
        }
        register().save_registry(None).unwrap();
        assert_eq!(register().saved_registry().unwrap(), None);
    }

    #[test]
    fn what_a_peer_showed_is_remembered_across_restarts() {
        let dir = tempfile::tempdir().unwrap();
        let peer = NodeId::new(3);
        let admit = |shown| FilePeerRegister::new(dir.path()).admit(peer, &shown);
        admit(mark(7, 1, 10)).unwrap();
        admit(mark(7, 1, 10)).unwrap();
        admit(mark(7, 2, 11)).unwrap();
        assert!(matches!(admit(mark(7, 1, 10)), Err(ForeignData::Older { known: 2, shown: 1 })));
        assert!(matches!(admit(mark(8, 5, 12)), Err(ForeignData::Replaced { .. })));
        FilePeerRegister::new(dir.path()).admit(NodeId::new(4), &mark(8, 5, 12)).unwrap();
        fs::remove_file(dir.path().join("peers/3")).unwrap();
        admit(mark(8, 5, 12)).expect("its record was removed: it is met for the first time");
    }

    #[test]
    fn a_register_that_binds_nobody_remembers_nobody_until_groups_are_bootstrapped() {
        let dir = tempfile::tempdir().unwrap();
        let register = FilePeerRegister::unbound(dir.path());
        let peer = NodeId::new(3);
        register.admit(peer, &mark(7, 1, 10)).unwrap();
        register.admit(peer, &mark(8, 1, 11)).unwrap();
        assert!(register.knows(peer, 7) && register.knows(peer, 8));
        register.bind([(peer, 8)]).unwrap();
        assert_eq!(register.seen(peer), Some(mark(8, 1, 11).mark.into()), "its link stays up");
        assert!(matches!(register.admit(peer, &mark(7, 1, 10)), Err(ForeignData::Replaced { .. })));
        register.admit(peer, &mark(8, 1, 11)).expect("it is the incarnation that was there");
        register.bind([(peer, 8)]).unwrap();
        let older = FilePeerRegister::new(dir.path()).admit(peer, &mark(8, 1, 10));
        assert!(matches!(older, Err(ForeignData::Older { .. })), "what was known stays known");
        assert!(register.knows(peer, 8) && !register.knows(peer, 7));
    }

    #[test]
    fn every_damaged_byte_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let register = FilePeerRegister::new(dir.path());
        let (peer, shown) = (NodeId::new(3), mark(7, 1, 10));
        register.admit(peer, &shown).unwrap();
        let path = dir.path().join("peers/3");
        let good = fs::read(&path).unwrap();
        for bit in 0..good.len() * 8 {
            let mut bad = good.clone();
            bad[bit / 8] ^= 1 << (bit % 8);
            fs::write(&path, bad).unwrap();
            assert!(
                matches!(register.admit(peer, &shown), Err(ForeignData::Unusable(_))),
                "bit {bit}"
            );
        }
    }

    #[test]
    fn without_a_registry_the_bootstrap_stands_in_for_a_damaged_file() {
        let dir = tempfile::tempdir().unwrap();
        let (register, peer) = (FilePeerRegister::new(dir.path()), NodeId::new(3));
        register.admit(peer, &mark(7, 1, 10)).unwrap();
        let record = with_sum("polyraft founding\nfounder 3 0000000000000007\n".to_owned());
        fs::write(dir.path().join(bootstrap_file::FILE), record).unwrap();
        fs::write(dir.path().join("peers/3"), "garbage").unwrap();
        assert!(matches!(register.admit(peer, &mark(8, 1, 10)), Err(ForeignData::Replaced { .. })));
        register.admit(peer, &mark(7, 1, 10)).unwrap();
    }
}
