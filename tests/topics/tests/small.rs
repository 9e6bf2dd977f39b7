//! Goal: an embedder's topics work on real processes. Method: the shortest scenario; `.ci/run` has the others.

use std::process::Command;

#[test]
fn topics_are_created_written_and_deleted() {
    let run = Command::new(env!("CARGO_BIN_EXE_topic-checks"))
        .args(["--small", "create"])
        .output()
        .unwrap();
    assert!(
        run.status.success(),
        "{}",
        String::from_utf8_lossy(&[run.stdout, run.stderr].concat())
    );
}
