//! `polyraft dev`, as a newcomer meets it.

use std::io::{BufRead, BufReader};
use std::net::TcpListener;
use std::process::{Command, Stdio};

use polyraft_server::chaos::endpoint::{KeyspaceEndpoint, connection};
use polyraft_server::chaos::nodes::NodeAddresses;
use polyraft_server::proto::etcdserverpb::RangeRequest;

use crate::process::{DEADLINE, Process, dev, free_address, polyraft};

/// Goal: a port that is taken costs a newcomer one more option, and nothing has to be cleaned up.
#[test]
fn a_taken_port_is_named_with_its_option_and_leaves_nothing_behind() {
    let dir = tempfile::tempdir().unwrap();
    let (mut command, port) = dev(dir.path());
    let admin_of_node_3 = port + 202;
    let _taken = TcpListener::bind(("127.0.0.1", admin_of_node_3)).expect("it was free");
    let output = command.output().expect("it starts");
    let told = String::from_utf8(output.stderr).expect("text");
    assert!(!output.status.success());
    let address = format!("node 3 cannot have 127.0.0.1:{admin_of_node_3}");
    assert!(told.contains(&address) && told.contains("--client-port"), "{told}");
    assert!(!dir.path().join("data").exists(), "a directory that takes no other numbers");
}

/// Goal: what `dev` says to try works as it is printed. Method: its line about the status, in a shell.
#[test]
fn the_printed_command_shows_the_status() {
    let dir = tempfile::tempdir().unwrap();
    let (mut command, _) = dev(dir.path());
    let mut process = Process::start(command.stdout(Stdio::piped()));
    let banner = BufReader::new(process.0.stdout.take().expect("asked for"));
    let mut lines = banner.lines().map(|line| line.expect("text"));
    let printed = lines.find(|line| line.contains(" status --admin ")).expect("it forms");
    let output = Command::new("sh").arg("-c").arg(printed.trim()).output().expect("a shell");
    let (shown, told) = (String::from_utf8_lossy(&output.stdout), output.stderr);
    assert!(shown.contains("default"), "{printed}: {shown} {}", String::from_utf8_lossy(&told));
    assert!(process.stop().success());
}

/// Goal: `bench` measures servers that run, and takes its keys away again.
#[tokio::test]
async fn running_servers_are_measured() {
    let (dir, out) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let (mut command, port) = dev(dir.path());
    let mut process = Process::start(command.stdout(Stdio::piped()));
    let banner = BufReader::new(process.0.stdout.take().expect("asked for"));
    let mut lines = banner.lines().map(|line| line.expect("text"));
    lines.find(|line| line.contains(" status --admin ")).expect("it forms");
    let server = format!("http://127.0.0.1:{port}");
    let measure = |seconds| {
        let mut bench =
            polyraft(&["bench", "--in-flight", "4", "--seconds", seconds, "--reads", "50"]);
        bench.args(["--endpoint", &server, "--out"]).arg(out.path()).output().expect("it starts")
    };
    let mut output = measure("1");
    // A busy machine can stall for the whole second.
    if String::from_utf8_lossy(&output.stderr).contains("no call succeeded") {
        output = measure("30");
    }
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let row = std::fs::read(out.path().join("servers-4.json")).expect("it was written");
    let row: serde_json::Value = serde_json::from_slice(&row).expect("JSON");
    assert!(row["ops"].as_u64().is_some_and(|ops| ops > 0) && row["failed_calls"] == 0, "{row}");
    let node =
        NodeAddresses { node: 1, client: ([127, 0, 0, 1], port).into(), admin: free_address() };
    let mut server = KeyspaceEndpoint::new(1, &connection(&node), "default");
    // From the first key on.
    let all = RangeRequest { key: "\0".into(), range_end: "\0".into(), ..RangeRequest::default() };
    let (_, left) = server.range(all, DEADLINE).await.expect("it serves");
    assert!(left.kvs.is_empty(), "{left:?}");
    drop(server);
    assert!(process.stop().success());
}
