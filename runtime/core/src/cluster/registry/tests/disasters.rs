//! Restores and recoveries.

use super::*;

fn states(log: &Log, group: GroupId) -> Vec<(u64, ReplicaState)> {
    log.replicas(group).into_iter().map(|(_, node, state)| (node, state)).collect()
}

#[test]
fn a_restore_retires_every_replica_unless_its_caller_is_behind() {
    let mut log = bootstrapped(3);
    log.apply(&Command::RaiseVersion { version: 8, nodes: ids(&[1, 2, 3]) })
        .expect("all nodes support it");
    let group = log.apply(&add("a", on(&[1, 2]))).unwrap().group.unwrap();
    let nodes = RestoreNodes { running: ids(&[2, 3]), ..RestoreNodes::default() };
    let restoration =
        Restoration::new(group, "a".into(), 7).fitted(log.registry(), &nodes, |_, kept| kept);
    let restore = Command::Restore(Box::new(restoration));
    assert_eq!(log.apply(&restore).unwrap().group, Some(group));
    assert_eq!(states(&log, group), [(1, Retired), (2, Retired), (2, Wished), (1, Wished)]);
    let (source, seed) = log.registry().restored_from(group);
    assert_eq!((source, seed.map(|it| it.node)), (7, Some(node(2))));
    assert_eq!(log.apply(&restore), Err(Refusal::Outdated));
}

#[test]
fn the_origin_of_a_backup_is_neither_stored_nor_told_below_its_cluster_version() {
    let newest = crate::cluster::cluster_version::WITH_RESTORE_SOURCE;
    for (version, is_own) in
        [(newest - 1, true), (newest - 1, false), (newest, true), (newest, false)]
    {
        let mut log = bootstrapped(3);
        log.apply(&Command::RaiseVersion { version, nodes: ids(&[1, 2, 3]) }).unwrap();
        let group = log.apply(&add("a", on(&[1, 2]))).unwrap().group.unwrap();
        let nodes = RestoreNodes { running: ids(&[1, 2, 3]), ..RestoreNodes::default() };
        let saved = if is_own { group } else { group.next() };
        let restoration = Restoration::new(saved, "a".into(), 7).in_same_cluster(true).fitted(
            log.registry(),
            &nodes,
            |_, kept| kept,
        );
        log.apply(&Command::Restore(Box::new(restoration))).unwrap();
        assert_eq!(log.registry().layout(group).is_own_source, version == newest && is_own);
        assert_eq!(log.registry().is_source_other_group(group), version == newest && !is_own);
    }
}

#[test]
fn a_cluster_knows_its_backups_after_all_of_its_disks_are_replaced() {
    let replace_disks = |log: &mut Log, base: u64| {
        for id in 1..=3 {
            let replaces = log.registry().nodes()[&node(id)].data;
            log.apply(&Command::JoinNode { node: node(id), data: base + id, replaces }).unwrap();
        }
    };
    let version = crate::cluster::cluster_version::WITH_RESTORE_SOURCE;
    let raise = |version| Command::RaiseVersion { version, nodes: ids(&[1, 2, 3]) };
    let (mut log, mut other) = (bootstrapped(3), bootstrapped(3));
    log.apply(&raise(version - 1)).unwrap();
    let older = log.registry().clone();
    assert_eq!(older.identity, 0, "earlier releases would drop it");
    log.apply(&raise(version)).unwrap();
    replace_disks(&mut log, 100);
    let newer = log.registry().clone();
    replace_disks(&mut log, 200);
    replace_disks(&mut other, 300);
    other.apply(&raise(version)).unwrap();
    assert!(log.registry().is_same_cluster(&newer));
    assert!(!other.registry().is_same_cluster(&newer));
    // Its topics may have been deleted and restored since, without a record of that.
    assert!(!log.registry().is_same_cluster(&older) && !older.is_same_cluster(&older));
}

#[test]
fn a_recovery_keeps_a_retired_replica_that_is_the_last() {
    let mut log = bootstrapped(3);
    let group = log.apply(&add("a", on(&[1]))).unwrap().group.unwrap();
    let lost = log.apply(&add("b", on(&[2]))).unwrap().group.unwrap();
    let members = log.group(group).first.clone();
    log.apply(&Command::MoveGroup { group, placement: on(&[2]) }).unwrap();
    log.settle(group).unwrap();
    assert_eq!(states(&log, group), [(1, Retired), (2, Wished)]);
    let recovery = Recovery {
        dead: [(node(2), 2), (node(3), 3)].into(),
        survivors: [(node(1), ("host1:7400".into(), 1))].into(),
        held: vec![StoredGroup { group, name: "a".into(), members, is_everywhere: true }],
        ..Recovery::default()
    };
    log.apply(&Command::Recover(Box::new(recovery))).unwrap();
    assert_eq!(states(&log, group), [(1, Leaving)]);
    assert!(log.registry().is_forgotten(lost));
    assert_eq!(Vec::from_iter(log.registry().given_up()), [(node(2), 2), (node(3), 3)]);
}
