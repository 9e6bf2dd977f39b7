//! Fence file: what is out of service in this data directory, across restarts.
//!
//! ```text
//! DIR/fenced        one line per fence, checksum; replaced atomically, absent without fences
//! ```
//!
//! Not here: what fences are for (`polyraft_core::cluster::fence`).

use std::fmt::Write;
use std::io;
use std::path::{Path, PathBuf};

use polyraft_core::cluster::fence::{FenceStore, Fences, NodeFence, ReplicaFence};
use polyraft_core::cluster::skip::Mark;
use polyraft_core::ids::{GroupId, LogIndex, NodeId, ReplicaId};

use crate::data_dir::identity::{IdentityError, io_error, load_file};
use crate::data_dir::small_file::{self, replace_file, with_sum, without_sum};
use crate::data_dir::starts_file::last_boot;

pub(crate) const FILE: &str = "fenced";
const MAGIC: &str = "polyraft fenced\n";

/// The fence file of a data directory.
#[derive(Debug)]
pub struct FenceFile {
    dir: PathBuf,
}

impl FenceFile {
    /// The file in the directory `dir`, which this process has claimed.
    pub fn new(dir: &Path) -> Self {
        Self { dir: dir.to_owned() }
    }

    /// The fences that were saved last; none in a directory without the file.
    ///
    /// # Errors
    /// The file cannot be read, or is damaged.
    pub fn load(&self) -> Result<Fences, IdentityError> {
        Ok(load_file(&self.dir, FILE, decode)?.0)
    }

    /// Whether the directory is fenced as an older copy, or as given up. That is taken back if other data was put there since, and
    /// this file was left.
    pub(crate) fn is_older_copy(&self) -> Result<bool, IdentityError> {
        let (fences, judged) = load_file(&self.dir, FILE, decode)?;
        if !fences.node.is_some_and(NodeFence::sets_data_aside) {
            return Ok(false);
        }
        let is_other = judged.zip(last_boot(&self.dir)?).is_some_and(|(then, now)| then != now);
        if is_other {
            let saved = self.save(&Fences { node: None, ..fences });
            saved.map_err(|error| io_error(&self.dir.join(FILE), error))?;
        }
        Ok(!is_other)
    }
}

impl FenceStore for FenceFile {
    fn save(&self, fences: &Fences) -> io::Result<()> {
        let mut fences = fences.clone();
        // Earlier releases cannot read these lines. They refuse a directory with copies.
        let has_copies = small_file::has_copies(&self.dir);
        fences.damaged.retain(|_| has_copies);
        fences.removed_by.retain(|_| has_copies);
        if fences != Fences::default() {
            let boot = last_boot(&self.dir).ok().flatten();
            let mut text = encode(&fences, boot);
            text.extend(has_copies.then(|| small_file::next_write(&self.dir, FILE)));
            return replace_file(&self.dir, FILE, with_sum(text).as_bytes());
        }
        // If a crash brings it back, its lines are about replicas that are gone, or holds that end again.
        small_file::remove(&self.dir, FILE)
    }
}

fn encode(fences: &Fences, boot: Option<u64>) -> String {
    let mut text = MAGIC.to_owned();
    text.extend(boot.map(|boot| format!("start {boot}\n")));
    let _ = match fences.node {
        Some(NodeFence::OlderCopy { by }) => writeln!(text, "older-copy {by}"),
        Some(NodeFence::FoundedBeside { by }) => writeln!(text, "founded-beside {by}"),
        Some(NodeFence::GivenUp { by }) => writeln!(text, "given-up {by}"),
        None => Ok(()),
    };
    for (group, (replica, fence)) in &fences.replicas {
        let _ = match fence {
            ReplicaFence::Lost => writeln!(text, "lost {group} {replica}"),
            ReplicaFence::Diverged => writeln!(text, "diverged {group} {replica}"),
            ReplicaFence::Differs => writeln!(text, "differs {group} {replica}"),
            ReplicaFence::StorageAhead { applied, durable } => {
                writeln!(text, "storage-ahead {group} {replica} {applied} {durable}")
            }
        };
    }
    for (group, marks) in &fences.marks {
        for ((index, sub_index), mark) in marks {
            let _ = match mark {
                Mark::Held(generation) => {
                    writeln!(text, "held {group} {index} {sub_index} {generation}")
                }
                Mark::Skipped => writeln!(text, "skipped {group} {index} {sub_index}"),
            };
        }
    }
    text.extend(fences.damaged.iter().map(|group| format!("damaged {group}\n")));
    text.extend(fences.removed_by.iter().map(|node| format!("removed-by {node}\n")));
    text
}

/// The fences, and the start in which they were written.
fn decode(text: &str) -> Option<(Fences, Option<u64>)> {
    let (mut fences, mut start) = (Fences::default(), None);
    for line in without_sum(text)?.strip_prefix(MAGIC)?.split_terminator('\n') {
        let (what, rest) = line.split_once(' ')?;
        let numbers: Vec<u64> = rest.split(' ').map(|n| n.parse().ok()).collect::<Option<_>>()?;
        let mut replica = |group, replica, fence| {
            fences.replicas.insert(GroupId::new(group), (ReplicaId::new(replica), fence));
        };
        let mut command = |group, index, sub_index: u64, mark| {
            let at = (LogIndex::new(index), u32::try_from(sub_index).ok()?);
            fences.marks.entry(GroupId::new(group)).or_default().insert(at, mark);
            Some(())
        };
        match (what, &numbers[..]) {
            ("start", &[boot]) => start = Some(boot),
            (small_file::WRITE, &[_]) => {}
            ("damaged", &[group]) => _ = fences.damaged.insert(GroupId::new(group)),
            ("removed-by", &[node]) => _ = fences.removed_by.insert(NodeId::new(node)),
            ("lost", &[group, id]) => replica(group, id, ReplicaFence::Lost),
            ("diverged", &[group, id]) => replica(group, id, ReplicaFence::Diverged),
            ("differs", &[group, id]) => replica(group, id, ReplicaFence::Differs),
            ("given-up", &[by]) => fences.node = Some(NodeFence::GivenUp { by: NodeId::new(by) }),
            ("storage-ahead", &[group, id, applied, durable]) => {
                let (applied, durable) = (LogIndex::new(applied), LogIndex::new(durable));
                replica(group, id, ReplicaFence::StorageAhead { applied, durable });
            }
            ("held", &[group, index, at, generation]) => {
                command(group, index, at, Mark::Held(generation))?
            }
            ("skipped", &[group, index, at]) => command(group, index, at, Mark::Skipped)?,
            ("older-copy", &[by]) => {
                fences.node = Some(NodeFence::OlderCopy { by: NodeId::new(by) })
            }
            ("founded-beside", &[by]) => {
                fences.node = Some(NodeFence::FoundedBeside { by: NodeId::new(by) });
            }
            _ => return None,
        }
    }
    Some((fences, start))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_was_saved_is_loaded() {
        let dir = tempfile::tempdir().unwrap();
        let (file, by) = (FenceFile::new(dir.path()), NodeId::new(2));
        small_file::keep_copies(dir.path()).unwrap();
        let (applied, durable) = (LogIndex::new(3), LogIndex::new(20));
        let kinds = [
            ReplicaFence::Lost,
            ReplicaFence::Diverged,
            ReplicaFence::Differs,
            ReplicaFence::StorageAhead { applied, durable },
        ];
        let replicas =
            (1..).zip(kinds).map(|(id, kind)| (GroupId::new(id), (ReplicaId::new(9), kind)));
        let nodes = [
            NodeFence::OlderCopy { by },
            NodeFence::FoundedBeside { by },
            NodeFence::GivenUp { by },
        ];
        for node in nodes.map(Some).into_iter().chain([None]) {
            let marks = [((applied, 0), Mark::Skipped), ((durable, 2), Mark::Held(7))];
            let marks = [(GroupId::new(1), marks.into())].into();
            let damaged = [GroupId::new(5)].into();
            let (replicas, removed_by) = (replicas.clone().collect(), [by].into());
            let fences = Fences { node, replicas, marks, damaged, removed_by };
            file.save(&fences).unwrap();
            assert_eq!(file.load().unwrap(), fences);
        }
        file.save(&Fences::default()).unwrap();
        assert!(!dir.path().join(FILE).exists());
    }

    #[test]
    fn damage_is_noted_only_where_earlier_releases_do_not_start() {
        let dir = tempfile::tempdir().unwrap();
        let fences = Fences { damaged: [GroupId::new(1)].into(), ..Fences::default() };
        FenceFile::new(dir.path()).save(&fences).unwrap();
        assert!(!dir.path().join(FILE).exists());
    }

    #[test]
    fn a_stale_file_or_copy_forgets_no_fence() {
        for stale in ["fenced", "copies/fenced"] {
            let dir = tempfile::tempdir().unwrap();
            small_file::keep_copies(dir.path()).unwrap();
            let (file, stale) = (FenceFile::new(dir.path()), dir.path().join(stale));
            let of = |group| Fences { damaged: [GroupId::new(group)].into(), ..Fences::default() };
            file.save(&of(100)).unwrap();
            let earlier = std::fs::read(&stale).unwrap();
            file.save(&of(2)).unwrap();
            std::fs::write(&stale, earlier).unwrap();
            assert_eq!(file.load().unwrap(), of(2));
            small_file::mend(dir.path()).unwrap();
            assert_eq!(file.load().unwrap(), of(2));
        }
    }
}
