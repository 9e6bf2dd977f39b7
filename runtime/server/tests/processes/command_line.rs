//! The binary is a good neighbour on a command line.

use std::process::{Output, Stdio};

use crate::process::polyraft;

fn run(args: &[&str], stdout: impl Into<Stdio>) -> (Output, String) {
    let output = polyraft(args).stdout(stdout).output().expect("it starts");
    let complaint = String::from_utf8(output.stderr.clone()).expect("it speaks UTF-8");
    (output, complaint)
}

/// A pipe whose reader has enough.
fn closed() -> std::io::PipeWriter {
    std::io::pipe().expect("a pipe").1
}

fn full() -> std::fs::File {
    std::fs::File::create("/dev/full").expect("Linux has one")
}

#[test]
fn a_reader_that_has_enough_is_no_error_to_tell_of_and_a_full_disk_is() {
    let (output, complaint) = run(&["man"], closed());
    assert!(!output.status.success());
    assert_eq!(complaint, "");
    let (output, complaint) = run(&["man"], full());
    assert!(!output.status.success());
    assert!(complaint.contains("cannot write the output"), "{complaint}");
}

/// Goal: a command that does more than to print does it, wherever its words go.
#[test]
fn certificates_are_made_whoever_reads_of_it() {
    let dir = tempfile::tempdir().unwrap();
    let at = dir.path().to_str().unwrap();
    let (output, complaint) = run(&["certs", "init", "--cluster", "demo", "--dir", at], closed());
    assert!(output.status.success() && complaint.is_empty(), "{complaint}");
    let (output, complaint) = run(&["certs", "issue", "--node", "1", "--dir", at], full());
    assert!(output.status.success(), "{complaint}");
    assert!(complaint.contains("cannot write to the standard output"), "{complaint}");
    assert!(dir.path().join("node-1.pem").exists() && dir.path().join("node-1.key").exists());
}

/// Goal: a command whose steps may take hours does not wait in silence for a node that hangs. Method: a port that never answers.
#[test]
fn a_backup_ends_when_its_node_hangs() {
    let (dir, hung) = (tempfile::tempdir().unwrap(), std::net::TcpListener::bind("127.0.0.1:0"));
    let (hung, token) = (hung.unwrap(), dir.path().join("token"));
    polyraft_harness::layout::write_secret(&token, crate::cluster::TOKEN).unwrap();
    let admin = hung.local_addr().unwrap().to_string();
    let mut command = polyraft(&["cluster", "backup", "--admin", &admin, "--token-file"]);
    let output = command.arg(token).arg(dir.path().join("backups")).output().unwrap();
    let said = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(1), "{said}");
    assert!(said.contains("waiting for") && said.contains("has stopped answering"), "{said}");
}
