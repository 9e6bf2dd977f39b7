//! A stop, whatever clients do.

use std::io::{ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream};

use polyraft_server::report::NodeReport;
use rustix::process::Signal;

use crate::cluster::Cluster;
use crate::process::{NodeFiles, Process, free_address, get, polyraft, wait_for};

/// A connection whose client speaks HTTP/2, and then no more.
fn mute_client(address: SocketAddr) -> TcpStream {
    let mut client = TcpStream::connect(address).expect("it listens");
    let hello = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
    client.write_all(hello).expect("it is open");
    client.read_exact(&mut [0; 9]).expect("the node says hello too");
    client
}

/// Goal: no client keeps a node from stopping. Method: connections that say nothing, on both ports, and one
/// that speaks HTTP/2 and then no more.
#[test]
fn silent_clients_do_not_keep_a_node_from_stopping() {
    let files = NodeFiles::new(1, "");
    let mut node = Process::start(&mut files.command());
    wait_for("the node", || get(files.addresses.admin, "/livez").ok());
    let connect = |address| TcpStream::connect(address).expect("it listens");
    let _silent = [files.addresses.client, files.addresses.admin].map(connect);
    let _mute = mute_client(files.addresses.client);
    assert!(node.stop().success());
}

/// Goal: a stopping node transfers its leaderships first, whatever its clients do. Method: of two nodes one can
/// lead only with the other's vote; the stopping one is kept busy by a client until the other leads.
#[test]
fn leaderships_are_transferred_before_clients_are_waited_for() {
    let files = NodeFiles::pair();
    let mut nodes = [&files[0], &files[1]].map(|files| Process::start(&mut files.command()));
    let leader_by = |node: usize| {
        let body = get(files[node].addresses.admin, "/status").ok()?;
        let report: NodeReport = serde_json::from_str(&body).expect("a node of this version");
        report.groups.first()?.leader
    };
    let leader =
        wait_for("a leader", || leader_by(0).filter(|leader| leader_by(1) == Some(*leader)));
    let [stopping, other] = if leader == 1 { [0, 1] } else { [1, 0] };
    let mut mute = mute_client(files[stopping].addresses.client);
    nodes[stopping].signal(Signal::TERM);
    wait_for("the other's leadership", || leader_by(other).filter(|now| *now != leader));
    mute.set_nonblocking(true).expect("it is a socket");
    let waits = loop {
        match mute.read(&mut [0; 64]) {
            Ok(1..) => {}
            end => break end.is_err_and(|error| error.kind() == ErrorKind::WouldBlock),
        }
    };
    assert!(waits, "the node still waits for its client");
    drop(mute);
    assert!(nodes[stopping].0.wait().expect("it is ours").success());
}

/// Goal: a signal ends a start. Method: a node that looks for members in vain, and would fail after a minute.
#[test]
fn a_node_that_is_starting_stops() {
    let mut cluster = Cluster::new();
    cluster.start_joining(polyraft(&[]), 2, &free_address().to_string());
    wait_for("its data directory", || cluster.path("data-2/lock").exists().then_some(()));
    cluster.stop(2);
}
