//! Probes, metrics, commands and clients show that a node has started on an older copy of its data directory.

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
    cluster.stop(3);
    cluster.start(3, &[1, 2, 3]);
    cluster.succeeds(3, "cluster check --wait 2m", "safe");
    assert_eq!(cluster.read(3, "default").await, Code::Ok);
}
