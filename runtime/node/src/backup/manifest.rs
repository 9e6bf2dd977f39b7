//! The manifest: what a backup holds, as JSON with a checksum. It is written last, so a folder without one is no backup.

use std::collections::BTreeMap;
use std::path::Path;

use polyraft_core::cluster::cluster_version::{NEWEST, WITH_MOMENTS};
use polyraft_core::crc;
use polyraft_core::maintenance::proto::Version;
use polyraft_core::ports::files::FileEnd;
use serde::{Deserialize, Serialize};

use super::BackupError;
use super::files::failed;

pub(super) const FILE: &str = "manifest.json";
/// Stands for the registry among the groups that a backup lacks.
pub(crate) const REGISTRY_TITLE: &str = "(registry)";
/// Raised when an earlier build would misread a backup.
const FORMAT: u64 = 3;
/// More than a million groups take.
const BYTES_MAX: u64 = 512 << 20;

/// What a backup holds. Times are in milliseconds since the Unix epoch.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Manifest {
    /// The name of the cluster.
    pub cluster: String,
    /// The cluster version when the backup ended. Builds that do not support it refuse the backup.
    pub cluster_version: u32,
    /// Confirmed groups have every write that was acknowledged before this time.
    pub began_ms: u64,
    /// When the backup was complete.
    pub ended_ms: u64,
    /// Whether all groups of the cluster were asked for.
    pub is_of_all_groups: bool,
    /// The CRC-32C of the file `registry`, which has topics and placement. The file is empty if the cluster had none.
    pub registry_crc32c: u32,
    /// Ascending by id.
    pub groups: Vec<SavedGroup>,
    /// Those that were asked for, and could not be saved.
    pub missing: Vec<MissingGroup>,
    /// The moment of the groups that are [at it](SavedGroup::is_at_moment); `None` if none is.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub moment_ms: Option<u64>,
    /// The public keys to which its groups are encrypted; empty if they are not.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub recipients: Vec<String>,
}

/// One group of a backup. Its file is named by its id: `ID.chunks`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct SavedGroup {
    /// Its id.
    pub group: u64,
    /// Its name.
    pub name: String,
    /// Its name in messages: `TOPIC/INDEX` for a partition.
    pub title: String,
    /// The last entry whose effects are saved.
    pub index: u64,
    /// That entry's term.
    pub term: u64,
    /// When it was last written to, as of the start of its turn; 0 if never.
    pub written_ms: u64,
    /// Whether it had a quorum. If not, acknowledged writes may be missing.
    pub is_confirmed: bool,
    /// Whether its file is that of the backup before.
    pub is_unchanged: bool,
    /// The length of its file.
    pub bytes: u64,
    /// The CRC-32C of its file.
    pub crc32c: u32,
    /// Whether it is saved as of [`Manifest::moment_ms`]. If not, its entry is one of its own.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_at_moment: bool,
    /// For each state file, its length and its checksum at the end of each part.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) files: BTreeMap<u64, Vec<(u64, u32)>>,
    /// The fingerprint of the recipients, if its files are encrypted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) encrypted_to: Option<u32>,
}

/// Bytes of a state file that a backup keeps in one file.
#[derive(Debug, Clone, Copy)]
pub(super) struct Part {
    pub file: u64,
    pub start: FileEnd,
    pub end: FileEnd,
}

/// A group that a backup lacks.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct MissingGroup {
    /// Its name in messages.
    pub title: String,
    /// What the last attempt has met.
    pub why: String,
}

impl SavedGroup {
    /// The length of its file, and of the parts of its state files.
    pub fn total_bytes(&self) -> u64 {
        self.file_ends().map(|(_, end)| end.stored).fold(self.bytes, u64::saturating_add)
    }

    pub(super) fn is_encrypted(&self) -> bool {
        self.encrypted_to.is_some()
    }

    pub(super) fn parts(&self) -> impl Iterator<Item = Part> {
        self.files.keys().flat_map(|file| self.parts_of(*file))
    }

    pub(super) fn parts_of(&self, file: u64) -> impl Iterator<Item = Part> {
        let ends = self.files.get(&file).into_iter().flatten();
        let ends = ends.map_while(|(stored, crc)| FileEnd::checked(*stored, *crc));
        ends.scan(FileEnd::empty(file), move |start, end| {
            Some(Part { file, start: std::mem::replace(start, end), end })
        })
    }

    pub(super) fn file_ends(&self) -> impl Iterator<Item = (u64, FileEnd)> {
        self.files.keys().filter_map(|file| Some((*file, self.parts_of(*file).last()?.end)))
    }

    pub(super) fn names(&self) -> (u64, &str, &str) {
        (self.group, &self.name, &self.title)
    }

    /// Whether `asked`, as in [`RestoreOptions::groups`](super::RestoreOptions::groups), means this group.
    pub fn is_named(&self, asked: &str) -> bool {
        is_named(asked, self.names())
    }

    pub(super) fn version(&self) -> Version {
        Version { index: self.index, term: self.term, time_ms: self.written_ms }
    }

    /// What tells its file from others; never 0.
    pub(super) fn source(&self) -> u64 {
        (u64::from(self.crc32c) << 32 ^ self.index).max(1)
    }
}

/// Whether a group is the one that a person has named: by its name, its title, `id:ID`, or its topic, also as `TOPIC/`.
pub(crate) fn is_named(asked: &str, (group, name, title): (u64, &str, &str)) -> bool {
    let topic = title.rsplit_once('/').filter(|_| title != name).map(|(topic, _)| topic);
    [name, title, &format!("id:{group}")].contains(&asked)
        || topic == Some(asked.strip_suffix('/').unwrap_or(asked))
}

/// Refuses a name that means both a keyspace and partitions.
pub(crate) fn check_unambiguous<'g>(
    asked: &str,
    groups: impl Iterator<Item = (u64, &'g str, &'g str)>,
) -> Result<(), String> {
    let named = Vec::from_iter(groups.filter(|group| is_named(asked, *group)));
    match named.iter().find(|(_, name, title)| name == title).filter(|_| named.len() > 1) {
        Some((group, ..)) => Err(format!(
            "{asked:?} means several groups: name the keyspace as id:{group}, a topic as TOPIC/, or a partition by its id"
        )),
        None => Ok(()),
    }
}

#[derive(Serialize, Deserialize)]
struct Sealed {
    polyraft_backup: u64,
    crc32c: u32,
    backup: Manifest,
}

/// What every later format begins with, too.
#[derive(Deserialize)]
struct Head {
    polyraft_backup: u64,
}

impl Manifest {
    /// Whether its cluster had a registry, of which no replica answered.
    pub(super) fn lacks_registry(&self) -> bool {
        self.missing.iter().any(|it| it.title == REGISTRY_TITLE)
    }

    /// Whether it has every group of its cluster, each with every acknowledged write.
    pub fn is_complete(&self) -> bool {
        self.is_of_all_groups
            && self.missing.is_empty()
            && self.groups.iter().all(|it| it.is_confirmed)
    }

    /// Whether its groups together are as a crash of all nodes could have left them.
    pub fn is_of_one_moment(&self) -> bool {
        self.groups.len() == 1 || self.groups.iter().all(|it| it.is_at_moment)
    }

    /// Of the values, so that white space and line ends may change.
    fn crc32c(&self) -> u32 {
        crc::of(&serde_json::to_vec(self).expect("it is plain data"))
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        let format = match self.recipients.is_empty() {
            false => FORMAT,
            true if self.cluster_version >= WITH_MOMENTS => 2,
            true => 1,
        };
        let sealed =
            Sealed { polyraft_backup: format, crc32c: self.crc32c(), backup: self.clone() };
        (serde_json::to_string_pretty(&sealed).expect("it is plain data") + "\n").into_bytes()
    }

    pub(super) fn read(dir: &Path) -> Result<Self, BackupError> {
        let path = dir.join(FILE);
        let damaged = |what: String| BackupError::Damaged { path: path.clone(), what };
        if path.metadata().map_err(failed(&path))?.len() > BYTES_MAX {
            return Err(damaged("it is far too long".into()));
        }
        let bytes = std::fs::read(&path).map_err(failed(&path))?;
        let text = bytes.strip_prefix("\u{feff}".as_bytes()).unwrap_or(&bytes);
        let unreadable = |error: serde_json::Error| damaged(error.to_string());
        let newer = |what: &str, has: u64, reads: u64| BackupError::Unfit {
            dir: dir.into(),
            why: format!(
                "a newer polyraft wrote this backup: it has {what} {has}, and this build reads up to {reads}"
            ),
        };
        let Head { polyraft_backup: format } = serde_json::from_slice(text).map_err(unreadable)?;
        if format > FORMAT {
            return Err(newer("format", format, FORMAT));
        }
        let Sealed { crc32c, backup, .. } = serde_json::from_slice(text).map_err(unreadable)?;
        if backup.cluster_version > NEWEST {
            return Err(newer("cluster version", backup.cluster_version.into(), NEWEST.into()));
        }
        match crc32c == backup.crc32c() {
            true => Ok(backup),
            false => Err(damaged("it does not match its checksum".into())),
        }
    }
}
