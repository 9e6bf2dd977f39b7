//! Cluster file: the nodes of the cluster as this node remembers them, once there is a registry.
//!
//! ```text
//! DIR/cluster       revision, one line per node, checksum; replaced atomically
//! ```
//!
//! Promise: once a map is saved, peers are held to its cluster version; by a node with groups also to the data that it
//! gives them.
//!
//! Not here: what follows from it (`polyraft_core::cluster::cluster_map`).

use std::fmt::Write;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use polyraft_core::cluster::cluster_map::{ClusterMap, ClusterMapStore, MappedNode};
use polyraft_core::cluster::cluster_version::{NEWEST, WITH_REGISTRY};
use polyraft_core::ids::NodeId;

use crate::data_dir::identity::{IdentityError, load_file, raise_format};
use crate::data_dir::peer_register::FilePeerRegister;
use crate::data_dir::small_file::{replace_file, with_sum, without_sum};

pub(super) const FILE: &str = "cluster";
const MAGIC: &str = "polyraft cluster";

/// The cluster file of a data directory, and the register of its peers.
#[derive(Debug)]
pub struct ClusterFile {
    dir: PathBuf,
    node: NodeId,
    register: Arc<FilePeerRegister>,
}

impl ClusterFile {
    /// The file in the directory `dir`, which this process has claimed for `node`.
    pub fn new(dir: &Path, node: NodeId, register: Arc<FilePeerRegister>) -> Self {
        Self { dir: dir.to_owned(), node, register }
    }

    /// The map that was saved last; an empty map in a directory without the file.
    ///
    /// # Errors
    /// The file cannot be read, is damaged, or names a cluster version that this build does not support.
    pub fn load(&self) -> Result<ClusterMap, IdentityError> {
        let map = load_file(&self.dir, FILE, decode)?;
        if map.version > NEWEST {
            let dir = self.dir.clone();
            return Err(IdentityError::NewerCluster {
                dir,
                stored: map.version,
                supported: NEWEST,
            });
        }
        self.register.set_cluster_version(map.version);
        Ok(map)
    }
}

impl ClusterMapStore for ClusterFile {
    fn save(&self, map: &ClusterMap) -> io::Result<()> {
        raise_format(&self.dir, map.version)?;
        replace_file(&self.dir, FILE, encode(map).as_bytes())?;
        self.register.set_cluster_version(map.version);
        let has_data =
            |(node, place): &(&NodeId, &MappedNode)| **node != self.node && place.data != 0;
        let peers = map.nodes.iter().filter(has_data);
        self.register.hold(peers.map(|(node, place)| (*node, place.data)))
    }
}

pub(crate) fn encode(map: &ClusterMap) -> String {
    let mut text = format!("{MAGIC}\nrevision {}\n", map.revision);
    if map.version > WITH_REGISTRY {
        let _ = writeln!(text, "version {}", map.version);
    }
    for (node, MappedNode { address, data, has_registry }) in &map.nodes {
        let what = if *has_registry { "registry" } else { "node" };
        let _ = writeln!(text, "{what} {node} {data:016x} {address}");
    }
    with_sum(text)
}

pub(crate) fn decode(text: &str) -> Option<ClusterMap> {
    let mut lines = without_sum(text)?
        .strip_prefix(MAGIC)?
        .strip_prefix('\n')?
        .split_terminator('\n')
        .peekable();
    let revision = lines.next()?.strip_prefix("revision ")?.parse().ok()?;
    let version = lines.next_if(|line| line.starts_with("version "));
    let version = version.map_or(Some(0), |line| line.split_once(' ')?.1.parse().ok())?;
    let node = |line: &str| {
        let mut words = line.splitn(4, ' ');
        let has_registry = match words.next()? {
            "registry" => true,
            "node" => false,
            _ => return None,
        };
        let node = NodeId::new(words.next()?.parse().ok()?);
        let data = u64::from_str_radix(words.next()?, 16).ok()?;
        Some((node, MappedNode { address: words.next()?.to_owned(), data, has_registry }))
    };
    let version = WITH_REGISTRY.max(version);
    Some(ClusterMap { revision, version, nodes: lines.map(node).collect::<Option<_>>()? })
}

#[cfg(test)]
mod tests {
    use std::fs;

    use polyraft_core::cluster::peer_data::{DataMark, PeerRegister};

    use super::*;

    fn map() -> ClusterMap {
        let place = |address: &str, data, has_registry| {
            let address = address.to_owned();
            MappedNode { address, data, has_registry }
        };
        let nodes = [(1, place("db-1:7400", 7, true)), (20, place("[::1]:7400", u64::MAX, false))];
        ClusterMap {
            revision: 7,
            version: 2,
            nodes: nodes.map(|(id, place)| (NodeId::new(id), place)).into(),
        }
    }

    fn file(dir: &Path) -> ClusterFile {
        ClusterFile::new(dir, NodeId::new(1), Arc::new(FilePeerRegister::new(dir)))
    }

    #[test]
    fn what_was_saved_is_loaded() {
        let dir = tempfile::tempdir().unwrap();
        let file = file(dir.path());
        assert_eq!(file.load().unwrap(), ClusterMap::default());
        file.save(&map()).unwrap();
        assert_eq!(file.load().unwrap(), map());
    }

    #[test]
    fn a_later_cluster_version_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let file = file(dir.path());
        file.save(&ClusterMap { version: NEWEST, ..map() }).unwrap();
        file.load().expect("this build's version");
        file.save(&ClusterMap { version: NEWEST + 1, ..map() }).unwrap();
        let error = file.load().unwrap_err();
        assert!(matches!(error, IdentityError::NewerCluster { supported: NEWEST, .. }), "{error}");
    }

    #[test]
    fn a_peer_is_held_to_the_data_that_the_registry_knows() {
        let dir = tempfile::tempdir().unwrap();
        let file = file(dir.path());
        let (peer, mark) =
            (NodeId::new(20), |data| DataMark { data, incarnation: 3, boot: 4 }.into());
        file.register.admit(peer, &mark(5)).expect("it is met for the first time");
        file.register.admit(peer, &mark(u64::MAX)).expect_err("it lost its data");
        file.save(&map()).unwrap();
        file.register.admit(peer, &mark(u64::MAX)).expect("the registry has taken it back");
        file.register.admit(peer, &mark(5)).expect_err("its old data is void");
    }

    #[test]
    fn a_node_without_groups_is_not_cut_off_by_an_old_map() {
        let dir = tempfile::tempdir().unwrap();
        let register = Arc::new(FilePeerRegister::unbound(dir.path()));
        ClusterFile::new(dir.path(), NodeId::new(1), register.clone()).save(&map()).unwrap();
        let (peer, other) = (NodeId::new(20), DataMark { data: 5, incarnation: 3, boot: 4 }.into());
        register.admit(peer, &other).expect("the cluster may have taken a new disk in since");
        register.bind([]).unwrap();
        register.admit(peer, &other).expect_err("now the map counts");
    }

    #[test]
    fn every_damaged_byte_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let file = file(dir.path());
        let good = encode(&map());
        for bit in 0..good.len() * 8 {
            let mut bad = good.clone().into_bytes();
            bad[bit / 8] ^= 1 << (bit % 8);
            fs::write(dir.path().join(FILE), bad).unwrap();
            assert!(matches!(file.load(), Err(IdentityError::Damaged { .. })), "bit {bit}");
        }
    }
}
