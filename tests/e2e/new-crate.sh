#!/usr/bin/env bash
# Goal: the example of README.md runs as it stands in a new crate, which depends on polyraft by path and by git URL.
# Needs: cargo, git and the registry of crates; minutes for the builds. The binary itself is not run.
# Usage: tests/e2e/new-crate.sh PATH/TO/polyraft
set -euo pipefail
# shellcheck source=tests/e2e/setup.sh
source "$(dirname "$0")/setup.sh"

root="$PWD"
export CARGO_TARGET_DIR="$scratch/target" CARGO_PROFILE_DEV_DEBUG=none CARGO_INCREMENTAL=0

# try NAME ARGUMENT...: the example in a crate that gets polyraft by `cargo add` with these arguments.
try() (
    cargo new --quiet --vcs none "$scratch/$1"
    cd "$scratch/$1"
    cargo add --quiet "${@:2}"
    cargo add --quiet tokio --features full
    awk '/^```/ { inside = /^```rust/; next } inside' "$root/README.md" >src/main.rs
    timeout "$SLICE_MAX_S" cargo run --quiet | grep hello
)
try by-path --path "$root/runtime/node"
try by-git polyraft --git "file://$root"
