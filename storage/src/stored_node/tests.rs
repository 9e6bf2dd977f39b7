//! Goal: a stopped node's data is described truly and left as it is, whatever is damaged. Method: real files of two groups.

use std::collections::BTreeMap;

use polyraft_core::entry::{HardState, Member};
use polyraft_core::ports::GroupAppend;
use polyraft_core::proposals::batch::Unit;
use tempfile::TempDir;

use super::*;
use crate::{Storage, StorageOptions};

const NODE: NodeId = NodeId::new(7);
const GROUPS: [GroupId; 2] = [GroupId::new(1), GroupId::new(2)];

/// Each group has three entries, which are only in the redo file, and has applied two.
fn written() -> TempDir {
    let dir = tempfile::tempdir().unwrap();
    let Storage { mut journal, state, .. } =
        Storage::open(dir.path(), &StorageOptions::tiny(), "blue", NODE).unwrap();
    let (term, replica) = (Term::new(4), ReplicaId::new(9));
    for group in GROUPS {
        let entry = |index| LogEntry {
            index: LogIndex::new(index),
            term,
            kind: EntryKind::Normal,
            data: batch::encode(50, [Unit::single(format!("add {group}.{index}").into())].iter()),
        };
        let append = GroupAppend {
            create: Some(GroupIdentity { name: format!("g{group}"), replica }),
            hard_state: Some(HardState { term, vote: Some(replica), commit: LogIndex::new(1) }),
            configuration: Some(Configuration::initial(vec![Member { replica, node: NODE }])),
            entries: (1..=3).map(entry).collect(),
            ..GroupAppend::empty(group)
        };
        journal.commit(&[append]).unwrap();
        let mut rows = state.open(group).unwrap();
        rows.put(b"a", "small".into()).unwrap();
        rows.put(b"b", format!("large {group}{:300}", "").into()).unwrap();
        rows.set_applied(LogIndex::new(2), term);
        state.flush(&[rows.freeze().unwrap()]).unwrap();
    }
    dir
}

fn files(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let entries = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    let read = |path: PathBuf| match path.is_dir() {
        true => files(&path),
        false => [(path.clone(), fs::read(path).unwrap())].into(),
    };
    entries.flat_map(read).collect()
}

/// Changes a bit wherever the file has `text`.
fn spoil(file: PathBuf, text: &str) {
    let mut bytes = fs::read(&file).unwrap();
    let places = (0..bytes.len()).filter(|at| bytes[*at..].starts_with(text.as_bytes()));
    let places: Vec<_> = places.collect();
    assert!(!places.is_empty(), "{text} is not in {file:?}");
    places.into_iter().for_each(|at| bytes[at] ^= 1);
    fs::write(file, bytes).unwrap();
}

fn damage(replicas: impl Iterator<Item = StoredReplica>) -> Vec<String> {
    replicas.map(|replica| replica.damage.concat()).collect()
}

#[test]
fn logs_states_and_entries_are_read_and_no_byte_changes() {
    let dir = written();
    // The thread that writes it may outlast the storage by a moment.
    let _ = std::fs::remove_file(dir.path().join("state/log-end"));
    let before = files(dir.path());
    let node = StoredNode::open(dir.path()).unwrap();
    assert_eq!((node.owner(), node.damage()), (Some(("blue", NODE)), &[][..]));
    assert_eq!(node.groups(), GROUPS.map(|group| (group, format!("g{group}"))));
    let replica = node.verify(|group| group == GROUPS[1]).next().unwrap();
    let (log, state) = (replica.log.unwrap(), replica.state.unwrap());
    assert_eq!([log.compacted, log.commit, log.last].map(LogIndex::get), [0, 2, 3]);
    assert_eq!((log.term.get(), log.last_term.get(), log.bytes), (4, 4, Some(3 * 24)));
    assert_eq!((state.applied.get(), state.rows, state.bytes), (2, 2, 6 + 308));
    assert!(node.replicas(|_| true).all(|it| it.state == Some(state) && it.damage.is_empty()));
    let entry = node.entry(GROUPS[1], LogIndex::new(3)).unwrap();
    assert_eq!((entry.time_ms, entry.commands), (Some(50), vec!["add 2.3".into()]));
    for index in [0, 4, u64::MAX] {
        let error = node.entry(GROUPS[1], LogIndex::new(index)).unwrap_err().to_string();
        assert!(error.ends_with("its log has those after 0, up to 3"), "{error}");
    }
    drop(node);
    assert!(files(dir.path()) == before);
}

#[test]
fn a_running_node_and_a_reader_keep_each_other_out() {
    let dir = written();
    let start = || Storage::open(dir.path(), &StorageOptions::tiny(), "blue", NODE);
    let reader = StoredNode::open(dir.path()).unwrap();
    assert!(start().unwrap_err().to_string().contains("in use"));
    drop(reader);
    let _running = start().unwrap();
    assert!(StoredNode::open(dir.path()).unwrap_err().to_string().contains("in use"));
    let error = StoredNode::open(&dir.path().join("elsewhere")).unwrap_err();
    assert!(matches!(error, InspectError::NoData(_)), "{error}");
}

#[test]
fn verification_names_the_damaged_entry_and_row_and_spares_other_groups() {
    let dir = written();
    // A start moves the entries into the table.
    drop(Storage::open(dir.path(), &StorageOptions::tiny(), "blue", NODE).unwrap());
    spoil(dir.path().join("log/data.mdb"), "add 1.2");
    spoil(dir.path().join("state/data.mdb"), "large 2");
    let node = StoredNode::open(dir.path()).unwrap();
    assert_eq!(damage(node.replicas(|group| group == GROUPS[1])), [""]);
    let found = damage(node.verify(|_| true));
    assert!(found[0].starts_with("log: ") && !found[0].contains("state"), "{found:?}");
    assert!(found[1].starts_with("state: after 1 rows, behind the key \"a\""), "{found:?}");
    assert!(node.entry(GROUPS[0], LogIndex::new(2)).is_err());
}

#[test]
fn a_row_with_a_damaged_group_id_is_found() {
    let dir = written();
    let verified = || {
        let mut node = StoredNode::open(dir.path()).unwrap();
        node.verify_keys();
        node.damage().concat()
    };
    assert_eq!(verified(), "");
    spoil(dir.path().join("state/data.mdb"), "\0\0\0\0\0\0\0\x02b");
    assert!(verified().contains("follows those of group 2"), "{}", verified());
}

#[test]
fn a_lost_or_truncated_file_is_named_and_the_others_are_read() {
    for (file, groups) in
        [("identity", 2), ("state/data.mdb", 2), ("log/data.mdb", 0), ("log/redo", 0)]
    {
        for kept in [None, Some(0), Some(20), Some(8192)] {
            let dir = written();
            let (path, whole) = (dir.path().join(file), fs::read(dir.path().join(file)).unwrap());
            match kept {
                Some(bytes) => fs::write(path, &whole[..bytes.min(whole.len() - 3)]).unwrap(),
                None => fs::remove_file(path).unwrap(),
            }
            let node = StoredNode::open(dir.path()).unwrap();
            assert!(node.damage().concat().contains(file), "{file} {kept:?}: {:?}", node.damage());
            assert_eq!(node.verify(|_| true).filter(|it| it.log.is_some()).count(), groups);
        }
    }
}

#[test]
fn a_state_that_is_ahead_of_its_log_is_damage() {
    let dir = written();
    let storage = Storage::open(dir.path(), &StorageOptions::tiny(), "blue", NODE).unwrap();
    let mut rows = storage.state.open(GROUPS[0]).unwrap();
    rows.set_applied(LogIndex::new(8), Term::new(4));
    storage.state.flush(&[rows.freeze().unwrap()]).unwrap();
    drop((rows, storage));
    let found = damage(StoredNode::open(dir.path()).unwrap().replicas(|_| true));
    assert_eq!(found, ["the state ends at 8, outside the log (0, 3]", ""]);
}
