//! A snapshot of etcd's, as an operator may hand it to a restore.

use std::collections::BTreeSet;
use std::io::Write;

use polyraft::limits::STATE_KEY_BYTES_MAX;
use polyraft_server::mvcc::import::{ImportError, Snapshot};
use polyraft_server::proto::mvccpb::KeyValue;
use prost::Message;

/// The smallest that is read, so that a whole file is a short input.
const PAGE_BYTES: usize = 512;
const HEAD_BYTES: usize = 16;
const META_BYTES: usize = 56;
const BRANCH: u16 = 1;
const LEAF: u16 = 2;

/// A file that is opened can be imported: its rows can be read, fit a state, and have keys of their own.
pub fn run(bytes: &[u8]) {
    let Ok(snapshot) = open(bytes) else { return };
    let mut keys = BTreeSet::new();
    for row in snapshot.rows() {
        let (key, _) = row.expect("it was checked");
        assert!((1..=STATE_KEY_BYTES_MAX).contains(&key.len()), "a key of {} bytes", key.len());
        assert!(keys.insert(key.clone()), "{key:?} comes twice");
    }
}

/// Corrects the checksums first.
fn open(bytes: &[u8]) -> Result<Snapshot, ImportError> {
    let mut bytes = bytes.to_vec();
    let (pages, _) = bytes.as_chunks_mut::<PAGE_BYTES>();
    for meta in pages.iter_mut().take(2).map(|page| &mut page[HEAD_BYTES..]) {
        // FNV-1a.
        let sum = meta[..META_BYTES].iter().fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| {
            (hash ^ u64::from(*byte)).wrapping_mul(0x0000_0100_0000_01b3)
        });
        meta[META_BYTES..][..8].copy_from_slice(&sum.to_le_bytes());
    }
    let mut file = tempfile::NamedTempFile::new().expect("a temporary file");
    file.write_all(&bytes).expect("it has room");
    Snapshot::open(file.path())
}

fn page(id: u64, kind: u16, count: usize, body: &[u8]) -> Vec<u8> {
    let count = (count as u16).to_le_bytes();
    [&id.to_le_bytes()[..], &kind.to_le_bytes(), &count, &[0; 4], body].concat()
}

fn leaf(id: u64, pairs: &[(&[u8], &[u8])]) -> Vec<u8> {
    let (mut elements, mut data) = (Vec::new(), Vec::<u8>::new());
    for (at, (key, value)) in pairs.iter().enumerate() {
        let place = (pairs.len() - at) * HEAD_BYTES + data.len();
        elements.extend(
            [0, place, key.len(), value.len()].iter().flat_map(|it| (*it as u32).to_le_bytes()),
        );
        data.extend(key.iter().chain(*value));
    }
    page(id, LEAF, pairs.len(), &[elements, data].concat())
}

/// One file: two keys below a branch, of which one has a lease and one is deleted again, and a user with a role.
pub fn seeds() -> Vec<Vec<u8>> {
    let revision = |main: u64| [&main.to_be_bytes()[..], b"_", &[0; 8]].concat();
    let pair = |key: &'static str, at, lease| {
        let (key, value) = (key.into(), "v".into());
        KeyValue { key, create_revision: at, mod_revision: at, version: 1, value, lease }
            .encode_to_vec()
    };
    let inline =
        |key: &[u8], value: &[u8]| [vec![0; HEAD_BYTES], leaf(0, &[(key, value)])].concat();
    let buckets: [(&[u8], &[u8]); 5] = [
        (b"auth", &inline(b"authEnabled", &[1])),
        (b"authRoles", &inline(b"r", b"\x0a\x01r\x12\x03\x12\x01a")),
        (b"authUsers", &inline(b"u", b"\x0a\x01u\x1a\x01r")),
        (b"key", &[3u64, 0].map(u64::to_le_bytes).concat()),
        (b"lease", &inline(&7u64.to_be_bytes(), &[8, 7, 16, 60])),
    ];
    let meta = |id: u64| {
        let numbers = [0xED0C_DAED | 2 << 32, PAGE_BYTES as u64, 2, 0, 0, 5, id];
        page(id, 4, 0, &numbers.map(u64::to_le_bytes).concat())
    };
    let versions: [(&[u8], &[u8]); 3] = [
        (&revision(2), &pair("a", 2, 7)),
        (&revision(3), &pair("b", 3, 0)),
        (&[revision(4), b"t".into()].concat(), &pair("b", 0, 0)),
    ];
    let branch = page(3, BRANCH, 1, &[0u64, 4].map(u64::to_le_bytes).concat());
    let pages = [meta(0), meta(1), leaf(2, &buckets), branch, leaf(4, &versions)];
    let padded = |page: Vec<u8>| [&page[..], &[0; PAGE_BYTES][page.len()..]].concat();
    let file = pages.map(padded).concat();
    assert_eq!(open(&file).expect("it is valid").counts, [1; 4]);
    vec![file]
}
