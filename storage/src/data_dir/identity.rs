//! Whose data directory this is: one cluster, one node, one process at a time (ST-9).
//!
//! ```text
//! DIR/lock      held exclusively while a process uses the directory
//! DIR/identity  format, cluster, node, incarnation, data, checksum; replaced atomically at every open
//! ```
//!
//! Promise: a directory is never used under another cluster's or node's name, nor by two processes,
//! and its incarnation is greater at every open.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};

use polyraft_core::cluster::cluster_version::{WITH_CHECKS, WITH_DIGESTS, WITH_REGISTRY_SUM};
use polyraft_core::failpoint::{self, Step};
use polyraft_core::ids::NodeId;
use rustix::fs::FlockOperation;
use rustix::io::Errno;

use crate::data_dir::fence_file::FenceFile;
use crate::data_dir::small_file::{self, replace_file, with_sum, without_sum};
use crate::data_dir::{set_aside, starts_file};
pub use crate::directory_lock::DirectoryLock;
use crate::platform::overwrite_in_place;

/// The version of everything on disk, raised when a format changes incompatibly.
pub const FORMAT_VERSION: u32 = 1;
/// The format of a directory whose cluster has version 2. Its records are the same, but earlier versions, which keep
/// neither its starts nor its fences, refuse it.
pub const FORMAT_WITH_STARTS: u32 = 2;
/// The format of a directory whose cluster has version 11. Release 0.1.2, which does not check the cluster version, refuses it.
pub const FORMAT_WITH_VERSION_CHECK: u32 = 3;

const MAGIC: &str = "polyraft data directory";
const CLUSTER_BYTES_MAX: usize = 255;
/// The log's data file in the directory.
pub(super) const LOG_FILE: &str = "log/data.mdb";
/// The state's data file.
pub(super) const STATE_FILE: &str = "state/data.mdb";
/// The redo log. It is created after both data files are durable.
pub(crate) const REDO_FILE: &str = "log/redo";

/// Whose data a directory holds.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DataIdentity {
    /// The cluster's name: 1 to 255 bytes without line breaks.
    pub cluster: String,
    /// The node.
    pub node: NodeId,
    /// How often the directory was opened, from 1.
    pub incarnation: u64,
    /// Drawn at random when the directory was made: tells it from one that took its place.
    pub data: u64,
}

/// Why a data directory is refused.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum IdentityError {
    /// Another process, or this one, uses the directory.
    #[error("{} is in use by another process", dir.display())]
    Locked {
        /// The directory.
        dir: PathBuf,
    },
    /// The directory belongs to another cluster.
    #[error("{} belongs to cluster {stored:?}, not {configured:?}", dir.display())]
    ClusterMismatch {
        /// The directory.
        dir: PathBuf,
        /// The cluster on disk.
        stored: String,
        /// The cluster asked for.
        configured: String,
    },
    /// The directory belongs to another node.
    #[error("{} belongs to node {stored}, not {configured}", dir.display())]
    NodeMismatch {
        /// The directory.
        dir: PathBuf,
        /// The node on disk.
        stored: NodeId,
        /// The node asked for.
        configured: NodeId,
    },
    /// The directory was written by an incompatible version.
    #[error("{} has format {stored}; this version reads {supported}", path.display())]
    FormatMismatch {
        /// The identity file.
        path: PathBuf,
        /// The format on disk.
        stored: u32,
        /// The format this version reads.
        supported: u32,
    },
    /// The cluster version was raised by a later release.
    #[error(
        "{} has cluster version {stored}, and this release supports up to {supported}: start a later release",
        dir.display()
    )]
    NewerCluster {
        /// The directory.
        dir: PathBuf,
        /// The cluster version on disk.
        stored: u32,
        /// The newest one that this build supports.
        supported: u32,
    },
    /// The identity file is damaged.
    #[error("{} is damaged: bring the newest data back, or start with an empty directory", path.display())]
    Damaged {
        /// The file.
        path: PathBuf,
    },
    /// There is data but no identity file.
    #[error("{} holds data but no identity: bring that file back, or start with an empty directory", dir.display())]
    Missing {
        /// The directory.
        dir: PathBuf,
    },
    /// There is an identity, but the log that belongs to it is gone: the node has forgotten whom it voted for.
    #[error(
        "{} is missing or empty: bring it back (is its disk mounted?), or start with an empty directory",
        path.display()
    )]
    LogMissing {
        /// Where the log should be.
        path: PathBuf,
    },
    /// The cluster's name or the node's id cannot be stored.
    #[error("cluster {cluster:?} and node {node} are no valid identity")]
    Invalid {
        /// The cluster asked for.
        cluster: String,
        /// The node asked for.
        node: NodeId,
    },
    /// The directory cannot be read or written.
    #[error("{} cannot be used", path.display())]
    Io {
        /// The file or directory.
        path: PathBuf,
        /// The system's error.
        #[source]
        source: io::Error,
    },
    /// There is a log, but the state is gone. A compacted log cannot rebuild it.
    #[error(
        "{} is missing or empty: bring it back (is its disk mounted?), or start with an empty directory",
        path.display()
    )]
    StateMissing {
        /// Where the state should be.
        path: PathBuf,
    },
    /// A store's data file ends before its last page.
    #[error(
        "{} was cut short, to {bytes} of {needed} bytes: bring it back whole, or start with an empty directory",
        path.display()
    )]
    Truncated {
        /// The file.
        path: PathBuf,
        /// Its length.
        bytes: u64,
        /// The length that its header requires.
        needed: u64,
    },
    /// A store's data file has no valid header.
    #[error("{} is not an LMDB file: bring the newest data back, or start with an empty directory", path.display())]
    NotLmdb {
        /// The file.
        path: PathBuf,
    },
    /// The log is on a disk of its own, and is another node's or an older copy.
    #[error(
        "{} is not the log that this node's state was last used with: is the right disk mounted? If that log is lost, see \"A wrong log\" in deploy/INCIDENTS.md",
        path.display()
    )]
    OtherLog {
        /// The log's folder.
        path: PathBuf,
    },
    /// The log lacks commits that the node has made.
    #[error(
        "{} is an older copy, and lacks the last {commits} of this node's commits: is the right disk mounted? If the true log is lost, see \"A wrong log\" in deploy/INCIDENTS.md",
        path.display()
    )]
    OlderLog {
        /// The log's folder.
        path: PathBuf,
        /// How many commits it lacks at least.
        commits: u64,
    },
}

/// Locks `dir`, creating it if it is missing, and checks or creates its identity. The incarnation is
/// durably raised before this returns. Data that was found to be damaged or an older copy is set aside first.
///
/// # Errors
/// See [`IdentityError`]; nothing was changed but the directory's existence.
pub fn claim(
    dir: &Path,
    cluster: &str,
    node: NodeId,
) -> Result<(DirectoryLock, DataIdentity), IdentityError> {
    let is_name =
        (1..=CLUSTER_BYTES_MAX).contains(&cluster.len()) && !cluster.contains(['\n', '\r']);
    if !is_name || node.get() == 0 {
        return Err(IdentityError::Invalid { cluster: cluster.into(), node });
    }
    fs::create_dir_all(dir).map_err(|e| io_error(dir, e))?;
    let lock = lock(dir)?;
    super::reserve::release_for_start(dir);
    let log = dir.join(LOG_FILE);
    small_file::mend(dir).map_err(|e| io_error(dir, e))?;
    if dir.join(set_aside::DAMAGED_FILE).exists() || FenceFile::new(dir).is_older_copy()? {
        // Without an identity, an earlier start has begun to.
        read_file(dir)?.map(|(stored, _)| check(dir, stored, cluster, node)).transpose()?;
        set_aside::set_aside(dir).map_err(|e| io_error(dir, e))?;
    }
    let ((incarnation, data), format) = match read(dir)? {
        Some((stored, format)) => (check(dir, stored, cluster, node)?, format),
        None => {
            // From now on an identity without this file is one whose log was lost.
            create_empty(&log).map_err(|e| io_error(&log, e))?;
            ((0, draw_data()), FORMAT_VERSION)
        }
    };
    if incarnation > 0
        && let Some(error) = lost_stores(dir).next()
    {
        return Err(error);
    }
    // With a repeated incarnation, peers would take the whole directory for an older copy.
    let started = starts_file::last_incarnation(dir)?;
    if started > incarnation {
        tracing::warn!(incarnation, started, "the identity is stale; it is written anew");
    }
    let incarnation = incarnation.max(started) + 1;
    let identity = DataIdentity { cluster: cluster.into(), node, incarnation, data };
    failpoint::hit(Step::IdentityWrite).map_err(|e| io_error(dir, e.into()))?;
    replace_file(dir, "identity", &encode(&identity, format))
        .map_err(|e| io_error(&dir.join("identity"), e))?;
    failpoint::pass(Step::IdentityWritten);
    Ok((lock, identity))
}

/// The stores that a directory with an identity has lost. Without a redo file or a recorded start, its first start was
/// interrupted: the log's file may then be empty, and the state's absent.
pub(super) fn lost_stores(dir: &Path) -> impl Iterator<Item = IdentityError> {
    let is_complete = dir.join(REDO_FILE).exists() || dir.join("starts").exists();
    let (log, state) = (dir.join(LOG_FILE), dir.join(STATE_FILE));
    let is_log_lost = is_missing_or_empty(&log) && (is_complete || !log.exists());
    let is_state_lost = is_complete && is_missing_or_empty(&state);
    let log = is_log_lost.then_some(IdentityError::LogMissing { path: log });
    let state = is_state_lost.then_some(IdentityError::StateMissing { path: state });
    let other = super::pairing::mismatch(dir).filter(|_| !is_log_lost && !is_state_lost);
    [log, state, other].into_iter().flatten()
}

/// A file that this user may not inspect is neither; opening it reports that.
pub(crate) fn is_missing_or_empty(path: &Path) -> bool {
    match path.metadata() {
        Ok(file) => file.len() == 0,
        Err(error) => error.kind() != io::ErrorKind::PermissionDenied,
    }
}

/// Gives a directory that this process has claimed the format of its cluster's version, durably. From version 12 on it
/// also keeps copies of its small files.
///
/// # Errors
/// The disk's error. The call may be repeated.
pub fn raise_format(dir: &Path, cluster_version: u32) -> io::Result<()> {
    // Of two threads, the one with the lower version could otherwise write last.
    static RAISING: Mutex<()> = Mutex::new(());
    let _alone = RAISING.lock().unwrap_or_else(PoisonError::into_inner);
    let needed = match cluster_version {
        WITH_REGISTRY_SUM.. => FORMAT_WITH_VERSION_CHECK,
        WITH_CHECKS.. => FORMAT_WITH_STARTS,
        _ => return Ok(()),
    };
    if let Some((identity, format)) = read_file(dir).map_err(io::Error::other)?
        && format < needed
    {
        replace_file(dir, "identity", &encode(&identity, needed))?;
    }
    if cluster_version >= WITH_DIGESTS {
        small_file::keep_copies(dir)?;
    }
    Ok(())
}

/// Whether [`raise_format`] has given the directory the format of cluster version 12.
///
/// # Errors
/// The identity cannot be read, or is damaged.
pub fn has_digest_format(dir: &Path) -> Result<bool, IdentityError> {
    let is_raised = read_file(dir)?.is_some_and(|(_, format)| format >= FORMAT_WITH_VERSION_CHECK);
    Ok(is_raised && small_file::has_copies(dir))
}

pub(crate) fn lock(dir: &Path) -> Result<DirectoryLock, IdentityError> {
    let path = dir.join("lock");
    let file = OpenOptions::new().create(true).truncate(false).write(true).open(&path);
    let file = file.map_err(|e| io_error(&path, e))?;
    take_lock(dir, file, FlockOperation::NonBlockingLockExclusive)
}

/// Keeps nodes out of a directory, and writes nothing. `None` for a copy without the file.
pub(crate) fn lock_shared(dir: &Path) -> Result<Option<DirectoryLock>, IdentityError> {
    let path = dir.join("lock");
    match File::open(&path) {
        Ok(file) => take_lock(dir, file, FlockOperation::NonBlockingLockShared).map(Some),
        Err(error)
            if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) =>
        {
            Ok(None)
        }
        Err(error) => Err(io_error(&path, error)),
    }
}

fn take_lock(dir: &Path, file: File, how: FlockOperation) -> Result<DirectoryLock, IdentityError> {
    match DirectoryLock::take(file, how) {
        Ok(lock) => Ok(lock),
        Err(Errno::WOULDBLOCK) => Err(IdentityError::Locked { dir: dir.into() }),
        Err(errno) => Err(io_error(&dir.join("lock"), errno.into())),
    }
}

/// The stored identity and its format; `None` for a directory that holds nothing yet.
pub(crate) fn read(dir: &Path) -> Result<Option<(DataIdentity, u32)>, IdentityError> {
    let stored = read_file(dir)?;
    if stored.is_none() && ["log", "state"].iter().any(|sub| holds_data(&dir.join(sub))) {
        return Err(IdentityError::Missing { dir: dir.into() });
    }
    Ok(stored)
}

fn read_file(dir: &Path) -> Result<Option<(DataIdentity, u32)>, IdentityError> {
    let path = dir.join("identity");
    match small_file::read(dir, "identity") {
        Ok(bytes) => decode(&bytes, &path).map(Some),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(io_error(&path, error)),
    }
}

/// Whether a file of `dir` has content: that of the log is empty before there is an identity. A disk of its own may have
/// a folder `lost+found` there.
fn holds_data(dir: &Path) -> bool {
    let files = fs::read_dir(dir).into_iter().flatten().flatten();
    files.filter_map(|file| file.metadata().ok()).any(|file| file.is_file() && file.len() > 0)
}

/// Durably creates a file without content, which LMDB takes for a new one, and its directory.
fn create_empty(path: &Path) -> io::Result<()> {
    let dir = path.parent().unwrap_or(path);
    fs::create_dir_all(dir)?;
    overwrite_in_place(dir);
    File::options().write(true).create(true).truncate(true).mode(0o600).open(path)?;
    File::open(dir)?.sync_all()
}

/// The incarnation and the data of an identity that is the one asked for.
fn check(
    dir: &Path,
    stored: DataIdentity,
    cluster: &str,
    node: NodeId,
) -> Result<(u64, u64), IdentityError> {
    let dir = dir.into();
    if stored.cluster != cluster {
        let configured = cluster.into();
        return Err(IdentityError::ClusterMismatch { dir, stored: stored.cluster, configured });
    }
    if stored.node != node {
        return Err(IdentityError::NodeMismatch { dir, stored: stored.node, configured: node });
    }
    Ok((stored.incarnation, stored.data))
}

/// Never 0, which stands for no data.
fn draw_data() -> u64 {
    rand::random_range(1..=u64::MAX)
}

pub(crate) fn encode(identity: &DataIdentity, format: u32) -> Vec<u8> {
    let DataIdentity { cluster, node, incarnation, data } = identity;
    let text = format!(
        "{MAGIC}\nformat {format}\ncluster {cluster}\nnode {node}\nincarnation {incarnation}\n\
         data {data:016x}\n"
    );
    with_sum(text).into_bytes()
}

pub(crate) fn decode(bytes: &[u8], path: &Path) -> Result<(DataIdentity, u32), IdentityError> {
    let damaged = || IdentityError::Damaged { path: path.into() };
    let text = std::str::from_utf8(bytes).map_err(|_| damaged())?;
    let mut lines = without_sum(text).ok_or_else(damaged)?.split('\n');
    let mut field = |name: &str| lines.next().and_then(|line| line.strip_prefix(name));
    field(MAGIC).ok_or_else(damaged)?;
    let stored: u32 = field("format ").and_then(|v| v.parse().ok()).ok_or_else(damaged)?;
    if !(FORMAT_VERSION..=FORMAT_WITH_VERSION_CHECK).contains(&stored) {
        let path = path.into();
        return Err(IdentityError::FormatMismatch {
            path,
            stored,
            supported: FORMAT_WITH_VERSION_CHECK,
        });
    }
    let cluster = field("cluster ").ok_or_else(damaged)?.to_owned();
    let node = field("node ").and_then(|v| v.parse().ok()).ok_or_else(damaged)?;
    let incarnation = field("incarnation ").and_then(|v| v.parse().ok()).ok_or_else(damaged)?;
    // Directories of before this line was written get theirs now.
    let data = match field("data ") {
        Some(data) => u64::from_str_radix(data, 16).map_err(|_| damaged())?,
        None => draw_data(),
    };
    Ok((DataIdentity { cluster, node: NodeId::new(node), incarnation, data }, stored))
}

/// A decoded file of the directory; the default value without the file.
pub(crate) fn load_file<T: Default>(
    dir: &Path,
    name: &str,
    decode: impl Fn(&str) -> Option<T>,
) -> Result<T, IdentityError> {
    let path = dir.join(name);
    match small_file::read(dir, name) {
        Ok(bytes) => {
            let text = std::str::from_utf8(&bytes).ok();
            text.and_then(decode).ok_or(IdentityError::Damaged { path })
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(T::default()),
        Err(source) => Err(IdentityError::Io { path, source }),
    }
}

pub(crate) fn io_error(path: &Path, source: io::Error) -> IdentityError {
    IdentityError::Io { path: path.into(), source }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn incarnation_rises_at_every_open() {
        let dir = tempfile::tempdir().unwrap();
        let mut data = None;
        for incarnation in 1..=3 {
            let (_lock, identity) = claim(dir.path(), "blue", NodeId::new(7)).unwrap();
            let cluster = "blue".to_owned();
            let data = *data.get_or_insert(identity.data);
            assert_eq!(identity, DataIdentity { cluster, node: NodeId::new(7), incarnation, data });
        }
    }

    #[test]
    fn another_directory_holds_other_data() {
        let dirs = [tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap()];
        let data = dirs.map(|dir| claim(dir.path(), "blue", NodeId::new(7)).unwrap().1.data);
        assert_ne!(data[0], data[1]);
    }

    #[test]
    fn another_cluster_or_node_is_refused_with_both_names() {
        let dir = tempfile::tempdir().unwrap();
        drop(claim(dir.path(), "blue", NodeId::new(7)).unwrap());
        let error = claim(dir.path(), "green", NodeId::new(7)).unwrap_err();
        let shown = dir.path().display();
        let expected = format!(r#"{shown} belongs to cluster "blue", not "green""#);
        assert_eq!(error.to_string(), expected);
        let error = claim(dir.path(), "blue", NodeId::new(8)).unwrap_err();
        assert_eq!(error.to_string(), format!("{shown} belongs to node 7, not 8"));
        let (_lock, identity) = claim(dir.path(), "blue", NodeId::new(7)).unwrap();
        assert_eq!(identity.incarnation, 2, "refusals do not count as opens");
    }

    #[test]
    fn a_second_user_is_refused_while_the_first_lives() {
        let dir = tempfile::tempdir().unwrap();
        let first = claim(dir.path(), "blue", NodeId::new(7)).unwrap();
        let second = claim(dir.path(), "blue", NodeId::new(7));
        assert!(matches!(second, Err(IdentityError::Locked { .. })));
        drop(first);
        assert!(claim(dir.path(), "blue", NodeId::new(7)).is_ok());
    }

    #[test]
    fn every_damaged_byte_is_refused() {
        let identity =
            DataIdentity { cluster: "blue".into(), node: NodeId::new(7), incarnation: 12, data: 5 };
        let good = encode(&identity, 1);
        let path = Path::new("identity");
        assert_eq!(decode(&good, path).unwrap(), (identity, 1));
        for bit in 0..good.len() * 8 {
            let mut bad = good.clone();
            bad[bit / 8] ^= 1 << (bit % 8);
            assert!(matches!(decode(&bad, path), Err(IdentityError::Damaged { .. })), "bit {bit}");
        }
    }

    /// Goal: what is read is what was written, byte by byte.
    #[test]
    fn a_carriage_return_is_no_end_of_a_line() {
        let node = NodeId::new(7);
        let written = DataIdentity { cluster: "blue\r".into(), node, incarnation: 12, data: 5 };
        assert_eq!(decode(&encode(&written, 1), Path::new("identity")).unwrap().0, written);
    }

    #[test]
    fn data_without_identity_and_bad_names_are_refused() {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir(dir.path().join("log")).unwrap();
        fs::write(dir.path().join(LOG_FILE), "a log").unwrap();
        let missing = claim(dir.path(), "blue", NodeId::new(7));
        assert!(matches!(missing, Err(IdentityError::Missing { .. })));
        for (cluster, node) in [("", 1), ("a\nb", 1), ("blue", 0)] {
            let invalid = claim(dir.path(), cluster, NodeId::new(node));
            assert!(matches!(invalid, Err(IdentityError::Invalid { .. })));
        }
    }

    /// Goal: a node that has lost its log alone does not vote again. Method: the log's directory is gone, as that of a
    /// disk which was not mounted; a start that ended before the identity was written is no such loss.
    #[test]
    fn a_directory_without_its_log_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        create_empty(&dir.path().join(LOG_FILE)).unwrap();
        fs::create_dir_all(dir.path().join("state/lost+found")).unwrap();
        drop(claim(dir.path(), "blue", NodeId::new(7)).unwrap());
        drop(claim(dir.path(), "blue", NodeId::new(7)).unwrap());
        fs::remove_dir_all(dir.path().join("log")).unwrap();
        let error = claim(dir.path(), "blue", NodeId::new(7)).unwrap_err();
        assert!(matches!(error, IdentityError::LogMissing { .. }), "{error}");
    }

    #[test]
    fn a_file_of_a_store_that_was_cut_to_nothing_is_refused() {
        for file in [LOG_FILE, REDO_FILE, STATE_FILE] {
            let (dir, options) = (tempfile::tempdir().unwrap(), crate::StorageOptions::tiny());
            let open = || crate::Storage::open(dir.path(), &options, "blue", NodeId::new(7));
            drop(open().unwrap());
            File::create(dir.path().join(file)).unwrap();
            let error = polyraft_core::error::with_causes(&open().map(drop).unwrap_err());
            assert!(error.contains(file) && error.contains("is missing or empty"), "{error}");
        }
    }

    #[test]
    fn a_directory_without_its_state_is_refused_unless_its_first_start_was_interrupted() {
        let (dir, options) = (tempfile::tempdir().unwrap(), crate::StorageOptions::tiny());
        let open = || crate::Storage::open(dir.path(), &options, "blue", NodeId::new(7)).map(drop);
        drop(claim(dir.path(), "blue", NodeId::new(7)).unwrap());
        open().unwrap();
        let (state, away) = (dir.path().join("state"), dir.path().join("away"));
        fs::rename(&state, &away).unwrap();
        let error = open().unwrap_err().to_string();
        assert!(error.contains("state/data.mdb is missing or empty"), "{error}");
        assert!(!state.exists());
        fs::rename(&away, &state).unwrap();
        open().unwrap();
    }

    #[test]
    fn empty_stores_after_a_recorded_start_are_refused() {
        let dir = tempfile::tempdir().unwrap();
        let open = || claim(dir.path(), "blue", NodeId::new(7)).map(drop);
        open().and_then(|()| open()).unwrap();
        starts_file::add(dir.path(), 2, 0).unwrap();
        assert!(matches!(open(), Err(IdentityError::LogMissing { .. })));
    }

    #[test]
    fn a_raised_format_stays() {
        let dir = tempfile::tempdir().unwrap();
        let format = || read_file(dir.path()).unwrap().unwrap().1;
        let (lock, first) = claim(dir.path(), "blue", NodeId::new(7)).unwrap();
        assert_eq!(format(), 1);
        raise_format(dir.path(), WITH_REGISTRY_SUM - 1).unwrap();
        drop(lock);
        let (_lock, second) = claim(dir.path(), "blue", NodeId::new(7)).unwrap();
        assert_eq!((format(), second.data), (2, first.data));
        for version in [WITH_REGISTRY_SUM, WITH_CHECKS] {
            raise_format(dir.path(), version).unwrap();
            assert_eq!(format(), 3);
        }
        assert!(!has_digest_format(dir.path()).unwrap());
        raise_format(dir.path(), WITH_DIGESTS).unwrap();
        assert!(has_digest_format(dir.path()).unwrap());
    }

    #[test]
    fn a_newer_format_is_refused() {
        let mut text = format!("{MAGIC}\nformat 9\ncluster blue\nnode 7\nincarnation 1\n");
        text.push_str(&format!("crc32c {:08x}\n", crc32c::crc32c(text.as_bytes())));
        let error = decode(text.as_bytes(), Path::new("identity")).unwrap_err();
        assert!(matches!(error, IdentityError::FormatMismatch { stored: 9, supported: 3, .. }));
    }
}
