//! Probes, metrics, commands and clients show that a node has started on an older copy of its data directory.
//! Such a node ends and heals at its next start, as does one whose store is damaged.

use std::path::Path;

use polyraft_server::admin_client;
use tonic::Code;

use crate::cluster::Cluster;
use crate::process::{get, wait_for};

fn copy(from: &Path, to: &Path) {
    std::fs::create_dir(to).expect("the node has stopped");
    for entry in std::fs::read_dir(from).expect("the node has stopped").flatten() {
        match entry.file_type().expect("the node has stopped").is_dir() {
            true => copy(&entry.path(), &to.join(entry.file_name())),
            false => {
                _ = std::fs::copy(entry.path(), to.join(entry.file_name()))
                    .expect("the node has stopped")
            }
        }
    }
}

#[tokio::test]
async fn an_older_copy_serves_nobody_and_returns_at_its_next_start() {
    let mut cluster = Cluster::of_three();
    let (data, backup) = (cluster.path("data-3"), cluster.path("backup"));
    let (admin, client) = (cluster.nodes[2].admin, cluster.nodes[2].client.to_string());
    cluster.stop(3);
    copy(&data, &backup);
    cluster.start(3, &[1, 2, 3]);
    // Both peers meet the later state.
    cluster.succeeds(3, "cluster check --wait", "safe");
    cluster.stop(3);
    std::fs::remove_dir_all(&data).unwrap();
    std::fs::rename(&backup, &data).unwrap();
    // After another set-aside on the same day, the node waits for an operator.
    std::fs::create_dir(data.join("stale-0")).unwrap();
    cluster.start(3, &[1, 2, 3]);

    let is_told = |answer: &String| answer.contains("503") && answer.contains("an older copy");
    wait_for("the fence", || get(admin, "/readyz").err().map(|e| e.to_string()).filter(is_told));
    let is_set = |line: &str| line.starts_with("polyraft_node_fenced") && line.ends_with(" 1");
    wait_for("the metric", || get(admin, "/metrics").ok().filter(|all| all.lines().any(is_set)));
    assert_eq!(cluster.read(3, "default").await, Code::Unavailable);
    let unready = admin_client::get(&client, "/readyz").await.unwrap_err().to_string();
    assert!(unready.contains("[-]serializable_read failed"), "{unready}");
    admin_client::get(&client, "/livez").await.expect("a restart is for a person to decide");
    cluster.fails(3, "cluster check", "node 3 is fenced");

    wait_for("the fence's file", || data.join("fenced").exists().then_some(()));
    std::fs::remove_dir(data.join("stale-0")).unwrap();
    cluster.wait_for_failure(3);
    cluster.start(3, &[1, 2, 3]);
    cluster.succeeds(3, "cluster check --wait 2m", "safe");
    assert_eq!(cluster.read(3, "default").await, Code::Ok);
}

#[tokio::test]
async fn a_node_with_a_flawed_state_ends_once_and_returns_with_new_replicas() {
    let mut cluster = Cluster::of_three();
    cluster.succeeds(3, "cluster check --wait", "safe");
    cluster.stop(3);
    // A table's record follows its name. With a wrong count of rows there, the table seems to hide one.
    let (name, rows_at) = (b"advance", 32usize);
    let file = cluster.path("data-3/state/data.mdb");
    let mut bytes = std::fs::read(&file).unwrap();
    let places: Vec<_> = (0..bytes.len()).filter(|at| bytes[*at..].starts_with(name)).collect();
    places.into_iter().for_each(|at| bytes[at + name.len() + rows_at] ^= 1);
    std::fs::write(file, bytes).unwrap();
    cluster.start(3, &[1, 2, 3]);
    cluster.wait_for_failure(3);
    cluster.start(3, &[1, 2, 3]);
    cluster.succeeds(3, "cluster check --wait 2m", "safe");
    assert!(cluster.path("data-3/stale-1/damaged").exists(), "nothing is deleted");
    assert_eq!(cluster.read(3, "default").await, Code::Ok);
}
