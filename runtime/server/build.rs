//! Gives `polyraft --version` the commit of a release build.
//!
//! A debug build has none: it would rebuild this crate and all tests after every commit.

use std::env;
use std::process::Command;

fn main() {
    println!("cargo::rerun-if-env-changed=BUILD_COMMIT");
    let is_release = env::var("PROFILE").is_ok_and(|profile| profile == "release");
    let given = env::var("BUILD_COMMIT").ok().filter(|commit| !commit.is_empty());
    let commit = given.or_else(|| is_release.then(commit_of_checkout).flatten());
    let suffix = commit.map(|commit| format!(" ({commit})")).unwrap_or_default();
    println!("cargo::rustc-env=VERSION_AND_COMMIT={}{suffix}", env!("CARGO_PKG_VERSION"));
}

/// The commit, with `-dirty` if files have changed since. `None` without git, or in a copy inside another repository.
fn commit_of_checkout() -> Option<String> {
    git(&["rev-parse", "--show-prefix"]).filter(|folder| folder == "runtime/server/")?;
    println!("cargo::rerun-if-changed={}", git(&["rev-parse", "--git-path", "logs/HEAD"])?);
    for source in ["Cargo.toml", "Cargo.lock", "actors", "runtime", "storage", "transport"] {
        println!("cargo::rerun-if-changed=../../{source}");
    }
    git(&["describe", "--always", "--dirty", "--exclude=*"])
}

fn git(arguments: &[&str]) -> Option<String> {
    let output = Command::new("git").args(arguments).output().ok()?;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
}
