//! Stale disks: what an operator does with backups of real nodes. For clusters of three with one group.

use std::fs;
use std::path::{Path, PathBuf};

use crate::harness::cluster::{Cluster, DEADLINE, insist, wait_until};
use crate::harness::machines::add;

/// Copies a directory with all that is in it. Files that vanish meanwhile are left out.
///
/// # Panics
/// `to` is there already.
pub fn copy_dir(from: &Path, to: &Path) {
    fs::create_dir(to).expect("a new directory");
    for entry in fs::read_dir(from).expect("it is there") {
        let entry = entry.expect("it can be read");
        let target = to.join(entry.file_name());
        if entry.path().is_dir() {
            copy_dir(&entry.path(), &target);
        } else if let Err(error) = fs::copy(entry.path(), target) {
            assert_eq!(error.kind(), std::io::ErrorKind::NotFound);
        }
    }
}

fn backup_of(cluster: &Cluster, node: u64) -> PathBuf {
    cluster.data_dir(node).with_extension("backup")
}

/// Takes a backup of a node, whether it runs or not.
pub fn back_up(cluster: &Cluster, node: u64) {
    copy_dir(&cluster.data_dir(node), &backup_of(cluster, node));
}

/// Puts its backup in the place of a stopped node's data.
///
/// # Panics
/// There is none.
pub fn restore(cluster: &Cluster, node: u64) {
    fs::remove_dir_all(cluster.data_dir(node)).expect("the node has stopped");
    fs::rename(backup_of(cluster, node), cluster.data_dir(node)).expect("a backup was taken");
}

/// Waits until a node is linked to all its peers.
pub async fn meet_all(cluster: &Cluster, node: u64) {
    let is_linked = || cluster.node(node).status().peers.iter().all(|link| link.connected);
    wait_until(DEADLINE, "a node's links", is_linked).await;
}

/// Leaves node 3 stopped, on a copy that lacks a start and the key "late".
pub async fn restore_an_older_copy(cluster: &mut Cluster) {
    cluster.stop(3).await;
    back_up(cluster, 3);
    cluster.start_all().await;
    meet_all(cluster, 3).await;
    insist(&cluster.group(3, 1), add("late")).await;
    cluster.stop(3).await;
    restore(cluster, 3);
}

/// Brings nodes 1 and 2 back from backups, and makes all forget their peers. Node 3 then runs with committed entries that
/// the others have replaced.
///
/// # Panics
/// A node has no record of its peers.
pub async fn diverge(cluster: &mut Cluster) {
    cluster.stop_all().await;
    (1..=2).for_each(|node| back_up(cluster, node));
    cluster.start_all().await;
    for _ in 0..20 {
        insist(&cluster.group(3, 1), add("lost")).await;
    }
    cluster.group(3, 1).read(crate::harness::machines::total()).await.expect("a healthy cluster");
    let term = cluster.group(3, 1).status().term;
    cluster.stop_all().await;
    (1..=2).for_each(|node| restore(cluster, node));
    for node in 1..=3 {
        fs::remove_dir_all(cluster.data_dir(node).join("peers")).expect("it has met them");
    }
    for node in 1..=2 {
        cluster.start_node(node).await;
    }
    // Only another term at the same index shows it.
    while cluster.leading(1).await.status().term <= term {
        let leader = cluster.leader(1).await;
        cluster.stop(leader).await;
        cluster.start_node(leader).await;
    }
    insist(&cluster.group(1, 1), add("kept")).await;
    cluster.start_node(3).await;
}
