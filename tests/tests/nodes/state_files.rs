//! Goal: state files are part of a group's state: read, kept, copied, backed up, compared and inspected with it.
//! Method: a model with faults at every step, and real nodes in this process. The simulator's workload `files` has whole nodes
//! under faults, and `polyraft-storage` cuts the power of a real file system.

mod full_disk;
mod model;
mod repair;
mod segments;

use std::fs;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use polyraft::backup::{BackupOptions, RestoreOptions};
use polyraft::inspection::StoredNode;
use polyraft::testing::{Simulation, check};
use polyraft::{GroupHandle, GroupId, Health, LocalCluster, NodeId, ReadError, Response};
use polyraft_core::cluster::cluster_version::WITH_DIGESTS;
use polyraft_tests::harness::cluster::{Cluster, DEADLINE, Shape, wait_for, wait_until};
use polyraft_tests::harness::memory_node::keep_short_logs;
use segments::{APPEND, REGRET, REMOVE, SIGN, Segments, command, data};

async fn start(shape: Shape) -> Cluster {
    let mut cluster =
        Cluster::prepare(shape, Arc::new(|node, _| Box::new(Segments(node.get() as u8)))).await;
    cluster.start_all().await;
    cluster
}

async fn propose(group: &GroupHandle, kind: u8, file: u64, data: &[u8]) -> Response {
    group
        .with_deadline(DEADLINE)
        .propose(command(kind, file, data))
        .await
        .expect("a healthy group")
        .response
}

async fn until_durable(group: &GroupHandle) {
    // A read fails while a snapshot takes the place of the state.
    wait_for(DEADLINE, "a read", || async { group.read("").await.ok() }).await;
    let applied = group.status().commit;
    wait_until(DEADLINE, "a flush", || group.durable() >= Some(applied)).await;
}

/// Where a node has a file of group 1, in either folder.
fn paths(cluster: &Cluster, node: u64, file: u64) -> Vec<PathBuf> {
    let path = |side| cluster.data_dir(node).join(format!("state/files/1-{side}/{file}"));
    [1, 2].map(path).into_iter().filter(|path| path.exists()).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_read_joins_the_disk_and_the_buffer_and_a_removal_frees_the_disk() {
    let mut cluster = start(Shape::new(3, 1)).await;
    let (group, whole) = (cluster.group(2, 1), data(1, 300_000));
    assert_eq!(group.read_file(5, 0, 10).await, Ok(None));
    assert_eq!(propose(&group, APPEND, 5, &whole[..200_000]).await.body(), "0");
    until_durable(&group).await;
    assert!(!propose(&group, REGRET, 5, b"never").await.is_accepted());
    assert_eq!(propose(&group, APPEND, 5, &whole[200_000..]).await.body(), "200000");
    for (from, most) in
        [(0_usize, usize::MAX), (199_990, 20), (250_000, 0), (300_000, 1), (7, 70_000)]
    {
        let read = group.read_file(5, from as u64, most).await.unwrap().unwrap();
        assert!(
            read == whole[from..whole.len().min(from.saturating_add(most))],
            "{most} from {from}"
        );
    }
    let low = propose(&group, APPEND, 4, b"x").await;
    assert_eq!(low.body(), "state file 4: it does not exist, and a new file needs an id above 5");
    let applied = group.status().commit;
    assert_eq!(
        group.with_deadline(Duration::from_millis(50)).applied_after(applied.next()).await,
        Ok(false)
    );
    let patient = group.with_deadline(DEADLINE);
    let (woken, _) = tokio::join!(patient.applied_after(applied), propose(&group, APPEND, 6, b"y"));
    assert_eq!(woken, Ok(true));

    cluster.stop_all().await;
    cluster.start_all().await;
    let group = cluster.group(3, 1);
    until_durable(&group).await;
    assert!(group.read_file(5, 0, usize::MAX).await.unwrap().unwrap() == whole);
    propose(&group, REMOVE, 5, b"").await;
    assert_eq!(group.read_file(5, 0, 10).await, Ok(None));
    wait_until(DEADLINE, "it is deleted", || {
        (1..=3).all(|node| paths(&cluster, node, 5).is_empty())
    })
    .await;
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_that_was_away_keeps_its_files_and_gets_their_tails() {
    let mut cluster = start(Shape::new(3, 1).settings(|it| keep_short_logs(it, 4 << 10))).await;
    for file in 1..=2 {
        propose(&cluster.group(3, 1), APPEND, file, &data(file, 100_000)).await;
    }
    until_durable(&cluster.group(3, 1)).await;
    let (inode, last) =
        (fs::metadata(&paths(&cluster, 3, 2)[0]).unwrap().ino(), cluster.group(3, 1).status().last);
    cluster.stop(3).await;
    propose(&cluster.group(1, 1), REMOVE, 1, b"").await;
    while cluster.everywhere(1).iter().any(|it| it.status().compacted <= last.next().next()) {
        propose(&cluster.group(1, 1), APPEND, 2, &data(3, 10_000)).await;
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    cluster.start_node(3).await;
    until_durable(&cluster.group(3, 1)).await;
    assert_eq!(cluster.group(3, 1).read("").await, cluster.group(1, 1).read("").await);
    wait_until(DEADLINE, "the old state is deleted", || {
        paths(&cluster, 3, 1).is_empty() && paths(&cluster, 3, 2).len() == 1
    })
    .await;
    let now = paths(&cluster, 3, 2).remove(0);
    assert!(now.ends_with("1-2/2") && fs::metadata(&now).unwrap().ino() == inode, "{now:?}");
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_that_cannot_read_its_file_for_a_snapshot_repairs_it() {
    let mut cluster = start(Shape::new(3, 1).settings(|it| keep_short_logs(it, 4 << 10))).await;
    until_durable(&cluster.group(3, 1)).await;
    let last = cluster.group(3, 1).status().last;
    cluster.stop(3).await;
    propose(&cluster.group(1, 1), APPEND, 1, &data(1, 100_000)).await;
    while cluster.everywhere(1).iter().any(|it| it.status().compacted <= last.next().next().next())
    {
        propose(&cluster.group(1, 1), APPEND, 1, &data(3, 50_000)).await;
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    let leader = cluster.leader(1).await;
    let file = fs::File::options().write(true).open(&paths(&cluster, leader, 1)[0]).unwrap();
    file.write_all_at(b"rot", 10).unwrap();
    cluster.start_node(3).await;
    until_durable(&cluster.group(3, 1)).await;
    assert_eq!(cluster.group(3, 1).read("").await, cluster.group(3 - leader, 1).read("").await);
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn damage_is_found_by_inspection_and_by_a_read_and_never_served() {
    let mut cluster = start(Shape::new(1, 1)).await;
    propose(&cluster.group(1, 1), APPEND, 1, &data(1, 200_000)).await;
    until_durable(&cluster.group(1, 1)).await;
    cluster.stop(1).await;
    let (dir, path) = (cluster.data_dir(1), paths(&cluster, 1, 1).remove(0));
    let inspect =
        || StoredNode::open(&dir).unwrap().verify(|it| it == GroupId::new(1)).next().unwrap();
    assert_eq!(inspect().state.map(|it| (it.files, it.file_bytes)), Some((1, 200_000)));
    let file = fs::File::options().write(true).open(path).unwrap();
    file.write_all_at(b"rot", 100_000).unwrap();
    assert!(inspect().damage[0].contains("state file 1: a checksum"), "{:?}", inspect());

    cluster.start_all().await;
    let group = cluster.group(1, 1);
    assert!(group.read_file(1, 0, 1_000).await.is_ok());
    let read = group.read_file(1, 70_000, 10).await;
    assert!(matches!(read, Err(ReadError::Damaged { .. })), "{read:?}");
    wait_until(DEADLINE, "a report", || cluster.node(1).damage(group.id()).is_some()).await;
    assert!(group.read_file(1, 140_000, 1_000).await.is_ok());
    assert_eq!(group.status().health, Health::Healthy);
    cluster.stop_all().await;
    file.set_len(10).unwrap();
    assert!(inspect().damage[0].contains("state file 1: a checksum of block 3"), "{:?}", inspect());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn files_are_backed_up_moved_read_from_afar_and_deleted_with_their_group() {
    let (cluster, dir) =
        (LocalCluster::start(3, || Segments(0)).await.unwrap(), tempfile::tempdir().unwrap());
    let (node, whole) = (cluster.node(1), data(1, 2_500_000));
    propose(&node.ensure_group("log").await.unwrap(), APPEND, 9, &whole).await;
    node.backup(&dir, BackupOptions::default()).await.unwrap();
    let mut options = RestoreOptions::default();
    options.rename = Some("copy".into());
    node.restore(&dir, options).await.unwrap();
    let copy = node.ensure_group("copy").await.unwrap().with_deadline(DEADLINE);
    assert_eq!(propose(&copy, APPEND, 9, b"!").await.body(), "2500000");
    node.move_group(copy.id(), [2, 3].map(NodeId::new)).await.unwrap();
    wait_until(DEADLINE, "the replica leaves", || !copy.is_here()).await;
    assert!(copy.read_file(9, 0, whole.len()).await.unwrap().unwrap() == whole);
    assert_eq!(copy.read_file(8, 0, 1).await, Ok(None));
    let folders = || fs::read_dir(node.config().data_dir().join("state/files")).unwrap().count();
    wait_until(DEADLINE, "its files are deleted", || folders() == 1).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_that_meets_damage_takes_another_replica() {
    let (cluster, dir) =
        (LocalCluster::start(3, || Segments(0)).await.unwrap(), tempfile::tempdir().unwrap());
    let (node, group) = (cluster.node(1), cluster.node(1).ensure_group("log").await.unwrap());
    propose(&group, APPEND, 9, &data(1, 300_000)).await;
    wait_until(DEADLINE, "a replica", || group.is_here()).await;
    until_durable(&group).await;
    let path = node.config().data_dir().join(format!("state/files/{}-1/9", group.id().get()));
    fs::File::options().write(true).open(path).unwrap().write_all_at(b"rot", 10).unwrap();
    let backup = node.backup(&dir, BackupOptions::default()).await.unwrap();
    assert!(backup.manifest.missing.is_empty(), "{:?}", backup.manifest.missing);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_comparison_names_the_file_and_the_place_that_differ() {
    let cluster = start(Shape::new(3, 1)).await;
    let group = cluster.leading(1).await;
    for file in 1..=2 {
        propose(&group, APPEND, file, &data(file, 700_000)).await;
    }
    let compare =
        async || cluster.node(cluster.leader(1).await).compare_replicas(group.id()).await.unwrap();
    let equal = compare().await;
    assert!(equal.difference.is_none() && equal.bytes > 1_400_000, "{equal:?}");
    propose(&group, SIGN, 2, b"").await;
    let found = compare().await.difference.expect("they differ").to_string();
    assert!(found.contains("state file 2 differs in the 64 KiB from byte 655320"), "{found}");
}

#[test]
fn the_test_kit_follows_files() {
    let commands = || {
        let kinds = [APPEND, APPEND, REGRET, APPEND, REMOVE].into_iter().cycle();
        (0..40)
            .zip(kinds)
            .map(|(at, kind)| command(kind, at / 4 + 1 - u64::from(kind == REMOVE), b"record"))
    };
    check(|| Segments(0), commands()).expect("it is deterministic");
    let made = std::sync::atomic::AtomicU8::new(0);
    let signing = || Segments(made.fetch_add(1, std::sync::atomic::Ordering::Relaxed));
    let failure = check(signing, [command(SIGN, 1, b"")]).expect_err("it is not").to_string();
    assert!(failure.contains("to file 1"), "{failure}");
    Simulation::new(|| Segments(0)).seeds(0..3).run(async |group: GroupHandle| {
        for command in commands() {
            group.propose(command).await?;
        }
        Ok(())
    });
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_foreign_file_from_before_the_masks_is_not_served_while_it_waits_for_its_repair() {
    let shape = Shape::new(3, 2).settings(|it| it.hold_version = Some(WITH_DIGESTS - 1));
    let mut cluster = start(shape).await;
    for group in 1..=2 {
        propose(&cluster.group(1, group), APPEND, 1, &[group as u8; 200_000]).await;
        for node in 1..=3 {
            until_durable(&cluster.group(node, group)).await;
        }
    }
    cluster.stop_all().await;
    let foreign = cluster.data_dir(1).join("state/files/2-1/1");
    fs::copy(foreign, paths(&cluster, 1, 1).remove(0)).unwrap();
    cluster.start_node(1).await;
    let group = cluster.group(1, 1);
    wait_until(DEADLINE, "a report", || cluster.node(1).damage(group.id()).is_some()).await;
    let read = group.read_file(1, 70_000, 1).await;
    assert!(matches!(read, Err(ReadError::Damaged { .. })), "{read:?}");
    cluster.start_node(2).await;
    let read =
        wait_for(DEADLINE, "the repair", || async { group.read_file(1, 70_000, 1).await.ok() });
    assert_eq!(read.await, Some(vec![1].into()));
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_sole_replica_does_not_serve_a_foreign_file_from_before_the_masks() {
    let shape = Shape::new(1, 2).settings(|it| it.hold_version = Some(WITH_DIGESTS - 1));
    let mut cluster = start(shape).await;
    for group in 1..=2 {
        for file in 1..=2 {
            propose(&cluster.group(1, group), APPEND, file, &[group as u8; 200_000]).await;
        }
        until_durable(&cluster.group(1, group)).await;
    }
    cluster.stop_all().await;
    let foreign = cluster.data_dir(1).join("state/files/2-1/1");
    fs::copy(foreign, paths(&cluster, 1, 1).remove(0)).unwrap();
    // A bad block before the end costs only itself.
    let other = fs::File::options().write(true).open(&paths(&cluster, 1, 2)[0]).unwrap();
    other.write_all_at(b"rot", 70_000).unwrap();
    cluster.start_all().await;
    let group = cluster.group(1, 1);
    wait_until(DEADLINE, "a report", || cluster.node(1).damage(group.id()).is_some()).await;
    for (file, position) in [(1, 0), (1, 70_000), (2, 70_000)] {
        let read = group.read_file(file, position, 1).await;
        assert!(matches!(read, Err(ReadError::Damaged { .. })), "{file} {position}: {read:?}");
    }
    assert_eq!(group.read_file(2, 0, 1).await, Ok(Some(vec![1].into())));
    cluster.stop_all().await;
}
