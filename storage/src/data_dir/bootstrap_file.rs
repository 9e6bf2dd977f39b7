//! Bootstrap file: what a node without groups agreed to, and which groups its program asked for.
//!
//! ```text
//! DIR/founding      bootstrap nodes with their data, left-out nodes, desired groups, checksum; replaced atomically
//! ```
//!
//! Promise: what is saved is durable, and peers are held to their data before the first group is created.
//! Not here: when to agree and when to bootstrap (`polyraft_core::cluster::bootstrap`).

use std::fmt::Write;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use polyraft_core::cluster::bootstrap::{BootstrapRecord, BootstrapStore, DesiredGroup};
use polyraft_core::entry::Member;
use polyraft_core::ids::{GroupId, NodeId, ReplicaId};

use crate::data_dir::identity::{IdentityError, load_file};
use crate::data_dir::peer_register::FilePeerRegister;
use crate::data_dir::small_file::{replace_file, with_sum, without_sum};

pub(super) const FILE: &str = "founding";
const MAGIC: &str = "polyraft founding";

/// The bootstrap file of a data directory, and the register of its peers.
#[derive(Debug)]
pub struct FileBootstrapStore {
    dir: PathBuf,
    node: NodeId,
    register: Arc<FilePeerRegister>,
}

impl FileBootstrapStore {
    /// The file in the directory `dir`, which this process has claimed for `node`.
    pub fn new(dir: &Path, node: NodeId, register: Arc<FilePeerRegister>) -> Self {
        Self { dir: dir.to_owned(), node, register }
    }

    /// The record that was saved last; nothing in a directory without the file.
    ///
    /// # Errors
    /// The file cannot be read, or is damaged.
    pub fn load(&self) -> Result<BootstrapRecord, IdentityError> {
        load_file(&self.dir, FILE, decode)
    }
}

impl BootstrapStore for FileBootstrapStore {
    fn save(&self, record: &BootstrapRecord) -> io::Result<()> {
        replace_file(&self.dir, FILE, encode(record).as_bytes())
    }

    fn found(&self, record: &BootstrapRecord) -> io::Result<()> {
        // A node that bootstraps alone has agreed with nobody.
        if record.agreement.founders.len() > 1 || !record.agreement.without.is_empty() {
            self.save(record)?;
        }
        let founders = record.agreement.founders.iter().map(|(node, data)| (*node, *data));
        self.register.bind(founders.filter(|(node, _)| *node != self.node))
    }

    fn knows(&self, peer: NodeId, data: u64) -> bool {
        self.register.knows(peer, data)
    }
}

fn encode(record: &BootstrapRecord) -> String {
    let mut text = format!("{MAGIC}\n");
    for (node, data) in &record.agreement.founders {
        let _ = writeln!(text, "founder {node} {data:016x}");
    }
    for node in &record.agreement.without {
        let _ = writeln!(text, "without {node}");
    }
    for DesiredGroup { group, name, members } in &record.wishes {
        let _ = write!(text, "group {group} ");
        name.bytes().for_each(|byte| text.push_str(&format!("{byte:02x}")));
        for Member { replica, node } in members {
            let _ = write!(text, " {replica}@{node}");
        }
        text.push('\n');
    }
    with_sum(text)
}

pub(super) fn decode(text: &str) -> Option<BootstrapRecord> {
    let body = without_sum(text)?;
    let mut record = BootstrapRecord::default();
    for line in body.strip_prefix(MAGIC)?.strip_prefix('\n')?.split_terminator('\n') {
        let (what, rest) = line.split_once(' ')?;
        match what {
            "founder" => {
                let (node, data) = rest.split_once(' ')?;
                let data = u64::from_str_radix(data, 16).ok()?;
                record.agreement.founders.insert(node_id(node)?, data);
            }
            "without" => {
                record.agreement.without.insert(node_id(rest)?);
            }
            "group" => record.wishes.push(desired_group(rest)?),
            _ => return None,
        }
    }
    Some(record)
}

fn desired_group(text: &str) -> Option<DesiredGroup> {
    let mut words = text.split(' ');
    let group = GroupId::new(words.next()?.parse().ok()?);
    let name = words.next()?.as_bytes();
    let byte = |pair: &[u8]| u8::from_str_radix(std::str::from_utf8(pair).ok()?, 16).ok();
    let name = name.chunks(2).map(byte).collect::<Option<_>>()?;
    let member = |word: &str| {
        let (replica, node) = word.split_once('@')?;
        Some(Member { replica: ReplicaId::new(replica.parse().ok()?), node: node_id(node)? })
    };
    Some(DesiredGroup {
        group,
        name: String::from_utf8(name).ok()?,
        members: words.map(member).collect::<Option<_>>()?,
    })
}

fn node_id(text: &str) -> Option<NodeId> {
    text.parse().ok().map(NodeId::new)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use polyraft_core::cluster::bootstrap::Agreement;
    use polyraft_core::cluster::peer_data::{DataMark, PeerRegister};

    use super::*;

    fn record() -> BootstrapRecord {
        let id = NodeId::new;
        let member = |node: u64| Member { replica: ReplicaId::new(100 + node), node: id(node) };
        let desired_group = |group, name: &str| DesiredGroup {
            group: GroupId::new(group),
            name: name.to_owned(),
            members: vec![member(1), member(2)],
        };
        BootstrapRecord {
            agreement: Agreement {
                founders: [(id(1), 7), (id(2), u64::MAX)].into(),
                without: [id(3)].into(),
            },
            wishes: vec![desired_group(1, "größe\n crc32c 1"), desired_group(2, "b")],
        }
    }

    fn store(dir: &Path) -> FileBootstrapStore {
        let register = Arc::new(FilePeerRegister::unbound(dir));
        FileBootstrapStore::new(dir, NodeId::new(1), register)
    }

    #[test]
    fn what_was_saved_is_loaded_and_binds_bootstrap_nodes_once_groups_are_bootstrapped() {
        let dir = tempfile::tempdir().unwrap();
        let store = store(dir.path());
        assert_eq!(store.load().unwrap(), BootstrapRecord::default());
        store.save(&record()).unwrap();
        assert_eq!(store.load().unwrap(), record());
        let (peer, other) = (NodeId::new(2), &DataMark { data: 9, incarnation: 1, boot: 1 }.into());
        store.register.admit(peer, other).expect("nothing depends on it yet");
        store.found(&record()).unwrap();
        assert!(store.register.admit(peer, other).is_err());
        assert!(store.knows(peer, u64::MAX) && !store.knows(peer, 9));
        assert!(!dir.path().join("peers/1").exists(), "a node is no peer of its own");
    }

    #[test]
    fn every_damaged_byte_is_refused() {
        let good = encode(&record());
        assert_eq!(decode(&good), Some(record()));
        for bit in 0..good.len() * 8 {
            let mut bad = good.clone().into_bytes();
            bad[bit / 8] ^= 1 << (bit % 8);
            let read = String::from_utf8(bad).ok().and_then(|text| decode(&text));
            assert_eq!(read, None, "bit {bit}");
        }
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join(FILE), [0xff, 0]).unwrap();
        assert!(matches!(store(dir.path()).load(), Err(IdentityError::Damaged { .. })));
    }
}
