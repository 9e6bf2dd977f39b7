//! Runs a test in a process of its own, beside the other tests of this program.
//!
//! A test needs that if it uses process-wide state: the metrics recorder, the log, the panic hook, or counts of threads and files.

use std::process::Command;

/// Set in the child process.
const CHILD: &str = "TEST_HAS_OWN_PROCESS";

/// Runs the calling test again in a child process, and returns true once it has passed there. In the child it returns false.
///
/// # Panics
/// If the test fails in the child, or does not run.
#[must_use = "the parent must not run the test too"]
pub fn passed_in_child() -> bool {
    if std::env::var_os(CHILD).is_some() {
        return false;
    }
    let thread = std::thread::current();
    let test = thread.name().expect("the test harness names a thread after its test");
    let mut command = Command::new(std::env::current_exe().expect("this program has a path"));
    command.args([test, "--exact", "--nocapture", "--color=never"]).env(CHILD, "1");
    let child = command.output().expect("this program can be started");
    let output = String::from_utf8_lossy(&[child.stdout, child.stderr].concat()).into_owned();
    println!("{output}");
    assert!(child.status.success(), "{test} has failed in its own process: {}", child.status);
    assert!(output.contains("test result: ok. 1 passed"), "no test is called {test}");
    true
}

#[test]
fn a_failure_in_the_child_reaches_the_parent() {
    let outcome = std::panic::catch_unwind(passed_in_child);
    assert!(outcome.is_err(), "the child fails here, and so its parent panics");
}
